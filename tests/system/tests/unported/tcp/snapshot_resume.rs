//! Transfers of snapshots that break off, and what comes after them.

use std::{
    fs::{self, DirEntry},
    io,
};

use quorate::{
    GroupId, NodeId,
    consensus::{Envelope, Membership, Message, Ready, Snapshot, Storage as _, StorageWriter as _, Term},
    log::{DiskLog, DiskOptions},
    transport::tcp::TcpOptions,
};

use crate::tcp::{
    snapshots::snapshot,
    support::{
        cluster::logger,
        proxy::Proxy,
        recorder::{Endpoint, Record},
    },
    wait::eventually,
};

const SIZE: usize = 8 << 20;

/// A snapshot up to this index, all bytes of which are the same.
fn snapshot_of(byte: u8, from: u64, index: u64) -> Envelope {
    snapshot(from, 2, index, vec![byte; SIZE])
}

/// Sends a part of a snapshot from endpoint 1 to endpoint 2, which keeps what comes in a file.
fn break_off() -> (Endpoint, Endpoint, Proxy, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let in_files = TcpOptions { snapshot_directory: Some(folder.path().to_owned()), ..TcpOptions::default() };
    let (mut one, two) = (Endpoint::new(1, TcpOptions::default()), Endpoint::new(2, in_files));
    let proxy = Proxy::new(two.transport.local_address());
    one.transport.set_peer(NodeId(2), proxy.address.to_string());
    proxy.delay_snapshots(20);
    one.send(snapshot_of(1, 1, 5));
    let is_begun =
        |file: io::Result<DirEntry>| file.is_ok_and(|file| file.metadata().unwrap().len() > 100_000);
    eventually("some of it has come", || fs::read_dir(folder.path()).unwrap().any(is_begun).then_some(()));
    proxy.cut();
    (one, two, proxy, folder)
}

/// The snapshot from `leader`, if it has come.
fn arrived(record: &Record, leader: u64, term: u64) -> Option<Box<Snapshot>> {
    record.messages.iter().find_map(|envelope| {
        let Message::SnapshotRequest { snapshot } = &envelope.message else { return None };
        ((envelope.from, envelope.term) == (NodeId(leader), Term(term))).then(|| snapshot.clone())
    })
}

/// Fails unless this is a snapshot of nothing but `byte`, also when it was stored and is read after a restart.
fn assert_whole(snapshot: Box<Snapshot>, byte: u8) {
    let is_whole = |data: &[u8]| data.len() == SIZE && data.iter().all(|found| *found == byte);
    assert!(is_whole(&snapshot.data.to_bytes().unwrap()), "pieces of another snapshot are in it");
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        let initial_members = Membership::of_voters([1, 2].map(NodeId));
        let log = DiskLog::open(folder.path(), DiskOptions::default(), logger()).unwrap();
        log.group(GroupId::DEFAULT, NodeId(2), initial_members).unwrap()
    };
    let ready = Ready { snapshot: Some(snapshot), must_sync: true, ..Ready::default() };
    open().write(&ready).unwrap();
    let stored = open().reader().snapshot().unwrap().unwrap();
    assert!(is_whole(&stored.data.to_bytes().unwrap()), "it does not load after a restart");
}

/// In another implementation, chunks of an interrupted transfer became part of the next one. Here, the next leader's
/// snapshot has the same last entry and the same size, but different contents.
#[test]
fn j17_snapshot_of_the_next_leader_after_a_broken_off_one() {
    let (_one, two, _proxy, _folder) = break_off();
    let mut three = Endpoint::new(3, TcpOptions::default());
    three.knows(2, &two);
    let mut next = snapshot_of(3, 3, 5);
    next.term = Term(2);
    three.send(next);
    assert_whole(two.until("it comes", |record| arrived(record, 3, 2)), 3);
}

/// The same with the next snapshot of the same leader, which contains more.
#[test]
fn j17_newer_snapshot_after_a_broken_off_one() {
    let (mut one, two, proxy, _folder) = break_off();
    proxy.heal();
    let mut newer = snapshot_of(2, 1, 9);
    newer.term = Term(2);
    let came = eventually("it comes", || {
        // It may find the first one still in progress, and be left out.
        one.send(newer.clone());
        two.record(|record| arrived(record, 1, 2))
    });
    assert_whole(came, 2);
}
