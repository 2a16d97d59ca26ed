//! Measures the server-side cost of idle connections.

use std::{
    env, fs,
    io::{self, BufRead as _, BufReader, Read as _},
    process::{self, Stdio},
    time::Duration,
};

use quorate::{internals::RawClient, tcp::TcpOptions};

use crate::support::*;

/// The variable that tells the other process where the server is.
const ADDRESS: &str = "QUORATE_TEST_IDLE_AT";

/// Another process has the other ends of the connections, because each end needs a file descriptor.
///
/// `cargo test --test system ten_thousand -- --ignored --nocapture`
#[test]
#[ignore = "needs 10,100 file descriptors (`ulimit -n`), and prints what it measures"]
fn ten_thousand_idle_connections_do_not_block_clients() {
    const COUNT: usize = 10_000;
    if let Ok(address) = env::var(ADDRESS) {
        let options = TcpOptions { secret: Some(secret()), ..TcpOptions::default() };
        let connect = |_| RawClient::connect(&address, &options, REAL_TIMEOUT).unwrap();
        let _idle: Vec<_> = (0..COUNT).map(connect).collect();
        println!("connected");
        // Wait until the other process closes the pipe.
        return drop(io::stdin().read_to_end(&mut Vec::new()));
    }
    let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
    let builder = server_in(data.path(), &address).configure(|config| config.max_clients = Some(COUNT + 10));
    let (_server, client) = (builder.start(Words::default()).unwrap(), client::<Words>(&[&address]));
    let measure = |what: &str| {
        let begin = Instant::now();
        (0..1_000).for_each(|_| assert_eq!(client.query(count("a")), Ok(0)));
        let (read, busy) = (begin.elapsed() / 1_000, cpu_time());
        sleep(5 * SECOND);
        let (busy, mebibytes) = ((cpu_time() - busy) / 5, memory_bytes() >> 20);
        println!("{what}: {read:.0?} a read, {busy:.1?} of a processor each idle second, {mebibytes} MiB");
    };
    measure("no idle connection");
    let mut other = process::Command::new(env::current_exe().unwrap());
    other.args(["ten_thousand_idle_connections", "--ignored", "--nocapture"]).env(ADDRESS, &address);
    let mut other = other.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(other.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("connected")));
    measure("10,000 idle connections");
    drop(other.stdin.take());
    assert!(other.wait().unwrap().success());
}

/// Returns the processor time that this process has used.
fn cpu_time() -> Duration {
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
    Duration::from_millis(fields.map(|ticks| ticks.parse::<u64>().unwrap() * 10).sum())
}

fn memory_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm").unwrap();
    pages.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * 4_096
}
