//! Tests the ledger in a cluster.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use quorate::{
    ServerBuilder, logging, recovery,
    server::ServerError,
    state::{Commit, DatabaseSnapshot, OnDiskStateMachine as _},
};

use super::{ledger::Query, *};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a server that syncs the database, and compacts its log, after every few postings.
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

/// Waits until `is_so`, since a status is as of the last tick.
fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let begin = Instant::now();
    while !is_so() {
        assert!(begin.elapsed() < TIMEOUT, "waited in vain until {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn the_ledger_survives_restarts_and_loses_nothing_that_was_not_committed() {
    let directory = tempfile::tempdir().unwrap();
    let mut balance = 0;
    for _ in 0..3 {
        let server = start(builder(directory.path())).unwrap();
        assert_eq!(server.read(|ledger| ledger.balance("ada").unwrap()).unwrap(), balance);
        for amount in 1..=100 {
            balance += amount;
            assert_eq!(post(&server, amount), balance);
        }
        wait_until("the log is cut", || server.status().unwrap().counters.snapshots_created > 0);
    }
}

#[test]
fn a_server_that_joins_gets_the_ledger() {
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [one, two] = directories.each_ref().map(|directory| builder(directory.path()).listen("127.0.0.1:0"));
    let initial_member = start(one).unwrap();
    for _ in 1..=100 {
        post(&initial_member, 1);
    }
    let address = initial_member.addresses()[0].1.clone().unwrap();
    let joined = start(two.join(address)).unwrap();
    assert_eq!(post(&joined, 0), 100);
    assert_eq!(joined.query(Query::Balance("ada".into())).unwrap(), 100);
    assert_eq!(joined.read(|ledger| ledger.balance("ada").unwrap()).unwrap(), 100);
    // The log was compacted, so the new server needs a snapshot of the ledger.
    wait_until("the state has come from the leader", || {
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
    assert!(error.contains("the state machine has lost data"), "{error}");
}

/// The snapshot is read only after the database has overwritten much of its file.
#[test]
fn a_copy_of_the_file_is_the_ledger_as_it_was_when_the_copy_began() {
    let directory = tempfile::tempdir().unwrap();
    let mut ledger = Ledger::open(directory.path()).unwrap();
    let write = |ledger: &mut Ledger| {
        for _ in 0..20 {
            let posting = Posting { account: "ada".into(), amount: 1, purpose: "x".repeat(30_000) };
            ledger.apply(Command::Post(posting)).unwrap();
            assert_eq!(ledger.commit(0, b"metadata").unwrap(), Commit::Done);
        }
        ledger.sync().unwrap();
    };
    write(&mut ledger);
    let path = directory.path().join("ledger.redb");
    let before = std::fs::read(&path).unwrap();
    let DatabaseSnapshot::Files(files) = ledger.snapshot().unwrap() else { panic!("it has files") };
    (0..3).for_each(|_| write(&mut ledger));
    assert!(std::fs::read(&path).unwrap()[..before.len()] != before);
    let mut copy = vec![0; before.len()];
    for (number, piece) in copy.chunks_mut(10_000).enumerate() {
        files[0].read_at(piece, number as u64 * 10_000).unwrap();
    }
    assert!(copy == before);
    let path = directory.path().join("copy");
    std::fs::write(&path, copy).unwrap();
    let opened = redb::Database::builder().set_repair_callback(redb::RepairSession::abort).open(path);
    assert!(opened.is_ok(), "the copy can be opened without reading all of it: {opened:?}");
}

#[test]
fn a_backup_of_the_ledger_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let [old, file, new] = ["old", "backup", "new"].map(|name| directory.path().join(name));
    let server = start(builder(&old)).unwrap();
    post(&server, 7);
    server.admin().backup(&file).wait(TIMEOUT).unwrap();
    recovery::Backup::open(&file).unwrap().restore(&new, |_| {}).unwrap();
    assert_eq!(post(&start(builder(&new)).unwrap(), 1), 8);
}
