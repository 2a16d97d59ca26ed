//! Compatibility tests for the file in which a transport records its peers' incarnations.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use quorate::{
    NodeId, logging,
    tcp::{Identity, TcpOptions, TcpTransport},
};

use crate::files;

/// Golden files, each of which records incarnation 1002 for node 2.
const FILES: [&str; 1] = ["incarnations-1"];

fn bind(node: u64, incarnation: u64, mut options: TcpOptions) -> TcpTransport {
    let identity = Identity { cluster: 7, node: NodeId(node), incarnation };
    options.overrides.incarnations_in_memory = true;
    TcpTransport::bind("127.0.0.1:0", identity, options, logging::discard()).unwrap()
}

fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < Duration::from_secs(60), "waited in vain until {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Writes a file in the current format.
fn add(path: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("incarnations");
    let one = bind(1, 1001, TcpOptions { incarnations: Some(file.clone()), ..TcpOptions::default() });
    let two = bind(2, 1002, TcpOptions::default());
    one.set_peer(NodeId(2), two.local_address().to_string());
    wait_until("node 1 knows node 2", || one.connected_peers() == [NodeId(2)]);
    fs::copy(file, path).unwrap();
}

#[test]
fn files_of_every_version_detect_a_peer_that_lost_its_data() {
    let latest = FILES[FILES.len() - 1];
    if files::releases_with(latest).is_empty()
        && let Some(file) = files::to_add(latest)
    {
        add(&file);
    }
    for file in FILES.into_iter().flat_map(files::all) {
        let directory = tempfile::tempdir().unwrap();
        let copy = directory.path().join("incarnations");
        fs::copy(file, &copy).unwrap();
        let one = bind(1, 1001, TcpOptions { incarnations: Some(copy), ..TcpOptions::default() });
        let (same, other) = (bind(2, 1002, TcpOptions::default()), bind(2, 9999, TcpOptions::default()));
        one.set_peer(NodeId(2), other.local_address().to_string());
        wait_until("node 2 is refused, because it has another store", || {
            let is_counted = |line: &str| line.contains("reason=\"incarnation\"") && !line.ends_with(" 0");
            one.metrics().to_string().lines().any(is_counted)
        });
        one.set_peer(NodeId(2), same.local_address().to_string());
        wait_until("node 2 is let in", || one.connected_peers() == [NodeId(2)]);
    }
}
