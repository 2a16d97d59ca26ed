//! Compatibility tests for the backup format.

use std::fs;

use quorate::{Server, ServerBuilder, logging, recovery};

use crate::{files, server::Counter};

/// Golden backups, oldest first. Each is from a single-server cluster whose counter is 7 in both the main
/// group and the `more` group.
const FILES: [&str; 1] = ["backup-1"];

fn server(directory: &std::path::Path) -> ServerBuilder<Counter> {
    Server::builder(directory)
        .logger(logging::discard())
        .configure(|config| config.disk.segment_bytes = 1 << 20)
}

#[test]
fn backups_of_every_version_can_be_restored() {
    let latest = files::path(FILES[FILES.len() - 1]);
    if files::may_add() && !latest.exists() {
        let made = tempfile::tempdir().unwrap();
        let server = server(made.path()).start(Counter::default()).unwrap();
        assert_eq!((server.call(3).unwrap(), server.call(4).unwrap()), (3, 7));
        assert_eq!(server.group("more").start(Counter::default()).unwrap().call(7).unwrap(), 7);
        let file = made.path().join("backup");
        server.admin().backup(&file).wait(std::time::Duration::from_secs(60)).unwrap();
        fs::copy(file, &latest).unwrap();
    }
    for name in FILES {
        let directory = tempfile::tempdir().unwrap();
        recovery::Backup::open(files::path(name)).unwrap().restore(directory.path(), |_| {}).unwrap();
        let server = server(directory.path()).start(Counter::default()).unwrap();
        assert_eq!(server.read(|counter| counter.0).unwrap(), 7, "{name}");
        let more = server.group("more").start(Counter::default()).unwrap();
        assert_eq!(more.call(1).unwrap(), 8, "{name}");
    }
}
