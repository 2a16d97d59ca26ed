//! Tests the ledger in a cluster.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use quorate::{ServerBuilder, logging, recovery, server::ServerError};

use super::{ledger::Query, *};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Configures a server to fsync the database and compact its log every few postings.
fn builder(directory: &Path) -> ServerBuilder<OnDisk<Ledger>> {
    Server::builder(directory).logger(logging::discard()).timeout(TIMEOUT).configure(|config| {
        config.disk.segment_bytes = 1 << 20;
        config.raft.max_log_bytes_in_memory = 1;
        config.node.compact_after_bytes = 2_000;
    })
}

fn start(builder: ServerBuilder<OnDisk<Ledger>>) -> Result<Server<OnDisk<Ledger>>, ServerError> {
    Ok(builder.start(OnDisk::new(Ledger::open))?.with_timeout(TIMEOUT))
}

fn post(server: &Server<OnDisk<Ledger>>, amount: i64) -> i64 {
    let posting = Posting { account: "ada".into(), amount, purpose: "a test".into() };
    server.call(Command::Post(posting)).unwrap()
}

/// Polls until `condition` holds. Needed because a server's status is updated only once per tick.
fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn ledger_survives_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let mut balance = 0;
    for _ in 0..3 {
        let server = start(builder(directory.path())).unwrap();
        assert_eq!(server.read(|ledger| ledger.balance("ada").unwrap()).unwrap(), balance);
        for amount in 1..=100 {
            balance += amount;
            assert_eq!(post(&server, amount), balance);
        }
        wait_until("the log is compacted", || server.status().unwrap().counters.snapshots_created > 0);
    }
}

#[test]
fn joining_server_receives_snapshot() {
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let open = |index: usize| builder(directories[index].path()).listen("127.0.0.1:0");
    let first_address = start(open(0)).unwrap().address().unwrap();
    // A server accepts others only if it would not create a new cluster after losing its directory.
    let initial_member = start(open(0).join(first_address)).unwrap();
    for _ in 1..=100 {
        post(&initial_member, 1);
    }
    let joined = start(open(1).join(initial_member.address().unwrap())).unwrap();
    assert_eq!(post(&joined, 0), 100);
    assert_eq!(joined.query(Query::Balance("ada".into())).unwrap(), 100);
    assert_eq!(joined.read(|ledger| ledger.balance("ada").unwrap()).unwrap(), 100);
    // The log was compacted, so the new server needs a snapshot of the ledger.
    wait_until("the leader's snapshot is restored", || {
        joined.status().unwrap().counters.snapshots_restored > 0
    });
}

#[test]
fn start_fails_if_the_ledger_file_was_lost() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(builder(directory.path())).unwrap();
    for _ in 1..=100 {
        post(&server, 1);
    }
    server.stop().unwrap();
    std::fs::remove_dir_all(directory.path().join("states")).unwrap();
    let error = start(builder(directory.path())).unwrap_err().to_string();
    assert!(error.contains("is missing (is a volume not mounted?)"), "{error}");
}

#[test]
fn ledger_is_restored_from_backup() {
    let directory = tempfile::tempdir().unwrap();
    let [old, file, new] = ["old", "backup", "new"].map(|name| directory.path().join(name));
    let server = start(builder(&old)).unwrap();
    post(&server, 7);
    server.admin().backup(&file).wait(TIMEOUT).unwrap();
    recovery::Backup::open(&file).unwrap().restore(&new, |_| {}).unwrap();
    assert_eq!(post(&start(builder(&new)).unwrap(), 1), 8);
}
