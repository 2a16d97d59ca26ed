//! Snapshots between two transports.

use std::{
    fs,
    io::{self, Read},
    path::PathBuf,
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender, unbounded};
use quorate::{
    GroupId, NodeId,
    consensus::{EntryId, Envelope, Membership, Message, Snapshot, SnapshotData, SnapshotSource, Term},
    transport::tcp::TcpOptions,
};

use crate::tcp::{
    support::{
        proxy::Proxy,
        recorder::{Endpoint, Record, envelope, notice},
    },
    wait::eventually,
};

pub(crate) fn snapshot(from: u64, to: u64, index: u64, data: impl Into<SnapshotData>) -> Envelope {
    let membership = Membership::of_voters([1, 2].map(NodeId));
    let snapshot = Snapshot { last: EntryId::new(1, index), membership, data: data.into() };
    envelope(from, to, Message::SnapshotRequest { snapshot: Box::new(snapshot) })
}

/// The data of the first snapshot that has come.
pub(crate) fn arrived(record: &Record) -> Option<SnapshotData> {
    record.messages.iter().find_map(|envelope| {
        let Message::SnapshotRequest { snapshot } = &envelope.message else { return None };
        Some(snapshot.data.clone())
    })
}

pub(crate) fn pattern(bytes: usize) -> Vec<u8> {
    // 251 is a prime: no piece looks like another.
    (0..=250).cycle().take(bytes).collect()
}

/// What became of the snapshots to node 2.
pub(crate) fn reports(record: &Record) -> Option<Vec<bool>> {
    let reports: Vec<_> = record.snapshots.iter().map(|(_, arrived)| *arrived).collect();
    (!reports.is_empty()).then_some(reports)
}

struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("quorate-snapshots-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

#[test]
fn a_snapshot_arrives_whole_and_is_acknowledged() {
    let (mut one, two) = Endpoint::pair(&TcpOptions::default());
    for (number, size) in [0, 1, 4095, 4096, 4097, 1_000_000].into_iter().enumerate() {
        one.send(snapshot(1, 2, 1 + number as u64, pattern(size)));
        let data = two.until("it comes", arrived);
        assert_eq!(data.to_bytes().unwrap(), pattern(size));
        assert_eq!(one.until("it is acknowledged", reports), [true]);
        two.record(|record| record.messages.clear());
        one.record(|record| record.snapshots.clear());
    }
    assert_eq!((one.peer(2).snapshots_sent, two.peer(1).snapshots_received), (6, 6));
}

#[test]
fn a_snapshot_arrives_in_a_file_that_is_removed_when_nobody_needs_it() {
    let folder = Folder::new("file");
    let tcp = TcpOptions { snapshot_directory: Some(folder.0.clone()), ..TcpOptions::default() };
    let (mut one, two) = Endpoint::pair(&tcp);
    one.send(snapshot(1, 2, 1, pattern(1_000_000)));
    let data = two.until("it comes", arrived);
    assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 1);
    assert_eq!(data.to_bytes().unwrap(), pattern(1_000_000));
    drop(data);
    two.record(|record| record.messages.clear());
    assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 0);
}

#[test]
fn d14_a_snapshot_for_which_there_is_no_room_is_refused_before_it_is_sent() {
    let small = TcpOptions { max_snapshot_bytes: 1000, ..TcpOptions::default() };
    let (mut one, two) = (Endpoint::new(1, TcpOptions::default()), Endpoint::new(2, small));
    one.knows(2, &two);
    one.send(snapshot(1, 2, 1, pattern(1001)));
    assert_eq!(one.until("it is refused", reports), [false]);
    assert!(one.peer(2).bytes_sent < 1000);
    one.send(snapshot(1, 2, 2, pattern(1000)));
    one.until("the next arrives", |record| (reports(record)? == [false, true]).then_some(()));
}

#[test]
fn d1_a_snapshot_whose_connection_breaks_is_reported() {
    let (mut one, two) = (Endpoint::new(1, TcpOptions::default()), Endpoint::new(2, TcpOptions::default()));
    let proxy = Proxy::new(two.transport.local_address());
    one.transport.set_peer(NodeId(2), proxy.address.to_string());
    proxy.delay_snapshots(20);
    one.send(snapshot(1, 2, 1, pattern(8 << 20)));
    eventually("it is under way", || (one.peer(2).bytes_sent > 100_000).then_some(()));
    proxy.cut();
    assert_eq!(one.until("it fails", reports), [false]);
    assert!(two.record(|record| arrived(record).is_none()), "half a snapshot is none");
}

#[test]
fn a_snapshot_that_stands_still_is_given_up_and_messages_flow_meanwhile() {
    let tcp = TcpOptions { timeout: Duration::from_secs(1), ..TcpOptions::default() };
    let (mut one, two) = (Endpoint::new(1, tcp.clone()), Endpoint::new(2, tcp));
    let proxy = Proxy::new(two.transport.local_address());
    one.transport.set_peer(NodeId(2), proxy.address.to_string());
    proxy.delay_snapshots(3_600_000);
    one.wait_until_connected(2);
    one.send(snapshot(1, 2, 1, pattern(1 << 20)));
    let (mut number, mut flowed) = (0, 0);
    let reported = eventually("it fails", || {
        number += 1;
        one.send(notice(1, 2, number));
        let reported = one.record(|record| reports(record));
        if reported.is_none() {
            flowed = two.record(|record| record.messages.len());
        }
        reported
    });
    assert_eq!(reported, [false]);
    assert!(flowed > 0, "messages came while the snapshot stood still");
}

#[test]
fn a_snapshot_that_trickles_arrives_and_its_progress_is_reported() {
    let tcp = TcpOptions { timeout: Duration::from_secs(1), ..TcpOptions::default() };
    let (mut one, two, proxy) = with_proxy(&tcp);
    // 32 KiB at a time: this takes longer than the time after which a silent connection is given up.
    proxy.delay_snapshots(40);
    one.send(snapshot(1, 2, 1, pattern(2 << 20)));
    assert_eq!(one.until("it is acknowledged", reports), [true]);
    assert_eq!(two.until("it comes", arrived).to_bytes().unwrap(), pattern(2 << 20));
    let progress = one.record(|record| record.snapshot_progress);
    assert!(progress > 5, "reported {progress} times");
}

/// Endpoints 1 and 2, and the proxy through which 1 calls 2.
fn with_proxy(tcp: &TcpOptions) -> (Endpoint, Endpoint, Proxy) {
    let (one, two) = (Endpoint::new(1, tcp.clone()), Endpoint::new(2, tcp.clone()));
    let proxy = Proxy::new(two.transport.local_address());
    one.transport.set_peer(NodeId(2), proxy.address.to_string());
    (one, two, proxy)
}

/// Breaks the connection when about half of a snapshot of `size` bytes has come, and waits until the sender is told.
fn interrupt_half_way(one: &Endpoint, two: &Endpoint, proxy: &Proxy, size: usize) {
    two.knows(1, one);
    eventually("half of it has come", || (two.peer(1).bytes_received > size as u64 / 2).then_some(()));
    proxy.reset();
    assert_eq!(one.until("it is interrupted", reports), [false]);
    proxy.heal();
}

#[test]
fn a_snapshot_goes_on_where_its_connection_broke() {
    let folder = Folder::new("resumed");
    let in_file = TcpOptions { snapshot_directory: Some(folder.0.clone()), ..TcpOptions::default() };
    let size = 4 << 20;
    for tcp in [TcpOptions::default(), in_file] {
        let (mut one, two) = (Endpoint::new(1, TcpOptions::default()), Endpoint::new(2, tcp));
        let proxy = Proxy::new(two.transport.local_address());
        one.transport.set_peer(NodeId(2), proxy.address.to_string());
        proxy.delay_snapshots(5);
        one.send(snapshot(1, 2, 1, pattern(size)));
        interrupt_half_way(&one, &two, &proxy, size);
        one.send(snapshot(1, 2, 1, pattern(size)));
        one.until("it arrives", |record| (reports(record)? == [false, true]).then_some(()));
        assert_eq!(two.until("it comes", arrived).to_bytes().unwrap(), pattern(size));
        let sent_again = one.peer(2).bytes_sent - size as u64;
        println!("of {size} bytes, {sent_again} were sent twice or are not data");
        assert!(sent_again < size as u64 / 4, "{sent_again} bytes of {size} were sent again");
    }
}

/// In another implementation, chunks of an interrupted transfer became part of the next one, because the checksum
/// covered only the last chunk.
#[test]
fn j17_pieces_of_two_snapshots_never_mix() {
    let size = 4 << 20;
    let other: Vec<u8> = pattern(size).iter().map(|byte| byte ^ 1).collect();
    // Another snapshot of the same size; and one that even claims to be the same.
    for index in [2, 1] {
        let (mut one, two, proxy) = with_proxy(&TcpOptions::default());
        proxy.delay_snapshots(5);
        one.send(snapshot(1, 2, 1, pattern(size)));
        interrupt_half_way(&one, &two, &proxy, size);
        one.send(snapshot(1, 2, index, other.clone()));
        let data = two.until("it comes", arrived);
        assert!(data.to_bytes().unwrap() == other, "nothing of the first is in it");
    }
}

#[test]
fn a_newer_snapshot_does_not_cancel_one_that_is_on_its_way() {
    let (mut one, two, proxy) = with_proxy(&TcpOptions::default());
    proxy.delay_snapshots(5);
    let older = snapshot(1, 2, 1, pattern(8 << 20));
    one.send(older.clone());
    eventually("it is under way", || (one.peer(2).bytes_sent > 100_000).then_some(()));
    one.send(snapshot(1, 2, 2, pattern(1000)));
    assert_eq!(one.until("one arrives", reports), [true]);
    let came = two.record(|record| std::mem::take(&mut record.messages));
    // Without `assert_eq`, which would print all of it.
    assert!(came == [older], "the one that was on its way arrives");
}

#[test]
fn d13_a_snapshot_of_a_newer_term_takes_the_place_of_an_older_one() {
    let (mut one, two, proxy) = with_proxy(&TcpOptions::default());
    proxy.delay_snapshots(20);
    one.send(snapshot(1, 2, 1, pattern(8 << 20)));
    eventually("it is under way", || (one.peer(2).bytes_sent > 100_000).then_some(()));
    let mut newer = snapshot(1, 2, 2, pattern(1000));
    newer.term = Term(2);
    one.send(newer.clone());
    assert_eq!(one.until("one arrives", reports), [true]);
    assert_eq!(two.record(|record| std::mem::take(&mut record.messages)), [newer]);
    assert_eq!(one.peer(2).dropped("superseded"), 1);
}

/// One that leads no more would else take half of a slow link for a snapshot that nobody needs.
#[test]
fn a_snapshot_of_a_new_leader_ends_that_of_the_one_before() {
    let (mut one, two, proxy) = with_proxy(&TcpOptions::default());
    let mut three = Endpoint::new(3, TcpOptions::default());
    three.knows(2, &two);
    proxy.delay_snapshots(20);
    one.send(snapshot(1, 2, 1, pattern(8 << 20)));
    eventually("it is under way", || (one.peer(2).bytes_sent > 100_000).then_some(()));
    three.send(snapshot(3, 2, 1, pattern(1000)));
    assert_eq!(three.until("the new leader's arrives", reports), [true]);
    assert_eq!(one.until("the other ends", reports), [false]);
    assert_eq!(two.until("it comes", arrived).to_bytes().unwrap(), pattern(1000));
}

#[test]
fn a_snapshot_to_nobody_is_reported() {
    let mut one = Endpoint::new(1, TcpOptions::default());
    one.send(snapshot(1, 9, 1, pattern(10)));
    assert_eq!(one.record(|record| record.snapshots.clone()), [(NodeId(9), false)]);
}

#[test]
fn a_snapshot_for_which_no_node_is_attached_is_not_acknowledged() {
    let (mut one, two) = Endpoint::pair(&TcpOptions::default());
    two.transport.detach_group(GroupId::DEFAULT);
    one.send(snapshot(1, 2, 1, pattern(10)));
    assert_eq!(one.until("it fails", reports), [false]);
}

/// A snapshot whose data are read only when the test allows it.
struct Held(Sender<()>, Receiver<()>);

impl SnapshotSource for Held {
    fn size(&self) -> u64 {
        1
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.send(()).unwrap();
        let _released = self.1.recv();
        Ok(Box::new(io::repeat(7)))
    }
}

#[test]
fn the_waiting_snapshots_of_a_removed_peer_are_not_sent() {
    let (mut one, two) = Endpoint::pair(&TcpOptions::default());
    let mut replica = one.replica(GroupId(1), NodeId(1));
    let ((opened, is_opened), (release, released)) = (unbounded(), unbounded());
    one.send(snapshot(1, 2, 1, SnapshotData::from_source(Held(opened.clone(), released.clone()))));
    is_opened.recv().unwrap();
    replica.send(snapshot(1, 2, 1, SnapshotData::from_source(Held(opened, released))));
    one.transport.remove_peer(NodeId(2));
    drop(release);
    assert!(is_opened.recv().is_err(), "the second snapshot is dropped without being read");
    assert!(two.record(|record| arrived(record).is_none()));
}

/// A disk that fails after some bytes.
struct Broken;

impl SnapshotSource for Broken {
    fn size(&self) -> u64 {
        1_000_000
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::repeat(7).take(500_000)))
    }
}

#[test]
fn a_snapshot_that_cannot_be_read_to_its_end_does_not_arrive() {
    let (mut one, two) = Endpoint::pair(&TcpOptions::default());
    one.send(snapshot(1, 2, 1, SnapshotData::from_source(Broken)));
    assert_eq!(one.until("it fails", reports), [false]);
    assert!(two.record(|record| arrived(record).is_none()));
}

/// Reading it panics.
struct Panicking;

impl SnapshotSource for Panicking {
    fn size(&self) -> u64 {
        1
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        std::panic::resume_unwind(Box::new("reading panics"));
    }
}

#[test]
fn a_thread_that_panics_over_a_snapshot_reports_it_and_sends_the_next() {
    let (mut one, two) = Endpoint::pair(&TcpOptions::default());
    one.send(snapshot(1, 2, 1, SnapshotData::from_source(Panicking)));
    assert_eq!(one.until("it fails", reports), [false]);
    assert_eq!(one.statistics().panics, 1);
    one.send(snapshot(1, 2, 1, pattern(10)));
    one.until("the next arrives", |record| (reports(record)? == [false, true]).then_some(()));
    assert!(two.record(|record| arrived(record).is_some()));
}

/// A state machine that needs longer than `TcpOptions::timeout` for the first byte.
struct Slow;

impl SnapshotSource for Slow {
    fn size(&self) -> u64 {
        1
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let (reader, mut writer) = io::pipe()?;
        std::thread::spawn(move || {
            std::thread::sleep(TcpOptions::default().timeout + Duration::from_secs(1));
            io::Write::write_all(&mut writer, &[7])
        });
        Ok(Box::new(reader))
    }
}

#[test]
fn a_snapshot_arrives_although_its_source_is_slow() {
    let (mut one, _two) = Endpoint::pair(&TcpOptions::default());
    one.send(snapshot(1, 2, 1, SnapshotData::from_source(Slow)));
    assert_eq!(one.until("it is acknowledged", reports), [true]);
}
