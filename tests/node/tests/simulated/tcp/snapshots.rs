//! Tests snapshot transfer between two transports.

use std::{
    io::{self, Read},
    path::Path,
};

use quorate_consensus::{
    Envelope, Membership, Message, Ready, Snapshot, SnapshotData, SnapshotSource, Storage as _,
    StorageWriter as _, Term,
};
use quorate_log::{DiskLog, DiskOptions, FileSystem as _};

use super::*;

const SIZE: usize = 1_000_000;

/// Returns bytes that repeat after 251, which is a prime, so that no piece looks like another.
fn pattern(size: usize) -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(size / 251 + 1)[..size].to_vec()
}

/// Waits for a snapshot, which must be the only message.
fn arrived(endpoint: &Endpoint) -> Box<Snapshot> {
    let [envelope] = endpoint.receive(1).try_into().unwrap_or_else(|_| panic!("more has arrived"));
    let Message::SnapshotRequest { snapshot, .. } = envelope.message else { panic!("it is no snapshot") };
    snapshot
}

/// Checks the data without `assert_eq`, which would print all of it.
#[track_caller]
fn expect_data(snapshot: &Snapshot, data: &[u8]) {
    assert!(snapshot.data.to_bytes().unwrap() == data, "the snapshot has other data");
}

/// Starts to send a snapshot that needs a second, and returns when half of it has arrived.
fn send_half(one: &Endpoint) {
    throttle(SIZE as u64);
    one.send(snapshot(1, 2, 5, pattern(SIZE)));
    sleep(SECOND / 2);
}

/// Sends half of a snapshot, and breaks the connection.
fn interrupt(one: &Endpoint) {
    send_half(one);
    reset();
    assert!(!one.snapshot_report());
}

/// The directory of arriving snapshots. Both machines have the same disk, so that the test can read them.
const DIRECTORY: &str = "/arriving";

/// Like [`apart`]. The receiver keeps snapshots in files if `in_files` is set, and otherwise in memory.
fn apart_with(in_files: bool) -> (Endpoint, Endpoint) {
    let (machine, disk) = (machine(2), Process::current().machine().disk());
    disk.create_directories(Path::new(DIRECTORY)).unwrap();
    machine.replace_disk(disk);
    let snapshot_directory = in_files.then(|| DIRECTORY.into());
    apart_on(&machine, defaults(), TcpOptions { snapshot_directory, ..defaults() })
}

fn arriving_files() -> usize {
    Process::current().machine().disk().list(Path::new(DIRECTORY)).unwrap().len()
}

#[test]
fn snapshot_arrives_whole_and_is_acknowledged() {
    simulate(|| {
        for (one, two) in [defaults(), secured()].iter().map(Endpoint::pair) {
            for (index, size) in (1..).zip([0, 1, 4095, 4096, 4097, SIZE]) {
                one.send(snapshot(1, 2, index, pattern(size)));
                expect_data(&arrived(&two), &pattern(size));
                assert!(one.snapshot_report());
            }
            assert_eq!((one.peer(2).snapshots_sent, two.peer(1).snapshots_received), (6, 6));
        }
    });
}

#[test]
fn dropping_snapshot_deletes_its_file() {
    simulate(|| {
        let (one, two) = apart_with(true);
        one.send(snapshot(1, 2, 1, pattern(SIZE)));
        let snapshot = arrived(&two);
        assert_eq!(arriving_files(), 1);
        expect_data(&snapshot, &pattern(SIZE));
        drop(snapshot);
        assert_eq!(arriving_files(), 0);
    });
}

#[test]
fn partial_snapshot_is_discarded_after_ten_minutes_without_its_sender() {
    simulate(|| {
        let (one, _two) = apart_with(true);
        interrupt(&one);
        drop(one);
        sleep(599 * SECOND);
        assert_eq!(arriving_files(), 1);
        // The receiver looks for old snapshots once in each `TcpOptions::timeout`.
        sleep(SECOND + defaults().timeout);
        assert_eq!(arriving_files(), 0);
    });
}

#[test]
fn oversized_snapshot_is_rejected_before_transfer() {
    simulate(|| {
        let (one, _two) = apart(defaults(), TcpOptions { max_snapshot_bytes: 1000, ..defaults() });
        one.send(snapshot(1, 2, 1, pattern(1001)));
        assert!(!one.snapshot_report());
        assert!(one.peer(2).bytes_sent < 1000);
        one.send(snapshot(1, 2, 2, pattern(1000)));
        assert!(one.snapshot_report());
    });
}

#[test]
fn snapshot_whose_connection_breaks_is_reported() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        send_half(&one);
        reset();
        // The report comes after the first pause of the backoff.
        assert!(!takes(25 * MILLISECOND..56 * MILLISECOND, || one.snapshot_report()));
        assert!(two.messages().is_empty());
    });
}

#[test]
fn stalled_snapshot_times_out_and_messages_flow_meanwhile() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        // The first piece would take four seconds, and the handshake takes a fifth of a second.
        throttle(1_000);
        one.send(snapshot(1, 2, 1, pattern(SIZE)));
        takes(3 * SECOND..3400 * MILLISECOND, || {
            // The piece stays in the queue of the slow link.
            sleep(500 * MILLISECOND);
            throttle(1_000_000);
            while one.record(|record| record.snapshots.is_empty()) {
                one.send(notice(1, 2, 1));
                assert_eq!(takes(Duration::ZERO..2 * TICK, || two.receive(1)), [notice(1, 2, 1)]);
                sleep(TICK);
            }
        });
        assert!(!one.snapshot_report());
    });
}

/// The transfer takes longer than the timeout of a silent connection.
#[test]
fn slow_snapshot_arrives_and_its_progress_is_reported() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        throttle(SIZE as u64 / 4);
        one.send(snapshot(1, 2, 1, pattern(SIZE)));
        assert!(takes(4 * SECOND..4 * SECOND + TICK, || one.snapshot_report()));
        expect_data(&arrived(&two), &pattern(SIZE));
        // There is at most one report in 100 ms.
        let reports = one.record(|record| record.snapshot_progress);
        assert!((30..=41).contains(&reports), "{reports} reports");
    });
}

#[test]
fn snapshot_is_resumed_where_its_connection_broke() {
    for in_files in [false, true] {
        simulate(|| {
            let (one, two) = apart_with(in_files);
            interrupt(&one);
            one.send(snapshot(1, 2, 5, pattern(SIZE)));
            assert!(takes(SECOND / 2..SECOND / 2 + TICK, || one.snapshot_report()));
            expect_data(&arrived(&two), &pattern(SIZE));
            let sent_again = one.peer(2).bytes_sent - SIZE as u64;
            assert!(sent_again < SIZE as u64 / 4, "{sent_again} bytes were sent again");
        });
    }
}

/// The transfer of a snapshot was interrupted. Some of its chunks became part of the next snapshot, which was not
/// detected because the checksum covered only the last chunk.
/// <https://github.com/deventlab/d-engine/issues/368>
/// <https://github.com/camunda/camunda/issues/57874>
#[test]
fn chunks_of_different_snapshots_never_mix() {
    // The next snapshot has the same size. It is a later one, or claims to be the same, or is from the next leader or term.
    for (from, index, term, in_files) in
        [(1, 9, 1, false), (1, 5, 1, false), (3, 5, 2, true), (1, 9, 2, true)]
    {
        simulate(|| {
            let ((one, two), three, data) = (apart_with(in_files), Endpoint::with_defaults(3), vec![1; SIZE]);
            three.knows(2, &two);
            interrupt(&one);
            let sender = if from == 1 { &one } else { &three };
            sender.send(Envelope { term: Term(term), ..snapshot(from, 2, index, data.clone()) });
            let snapshot = arrived(&two);
            expect_data(&snapshot, &data);

            let open = || {
                let options = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
                let log = DiskLog::open("/data", options, log::to_trace()).unwrap();
                log.group(GroupId::DEFAULT, N2, Membership::of_voters([N1, N2])).unwrap()
            };
            open().write(&Ready { snapshot: Some(snapshot), must_sync: true, ..Ready::default() }).unwrap();
            expect_data(&open().reader().snapshot().unwrap().unwrap(), &data);
        });
    }
}

#[test]
fn newer_snapshot_does_not_cancel_one_in_flight() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        send_half(&one);
        one.send(snapshot(1, 2, 6, pattern(1000)));
        assert!(one.snapshot_report());
        expect_data(&arrived(&two), &pattern(SIZE));
    });
}

#[test]
fn snapshot_from_newer_term_replaces_one_in_flight() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        send_half(&one);
        let newer = Envelope { term: Term(2), ..snapshot(1, 2, 6, pattern(1000)) };
        one.send(newer.clone());
        assert!(one.snapshot_report());
        assert_eq!(two.messages(), [newer]);
        assert_eq!(one.peer(2).dropped("superseded"), 1);
    });
}

/// Otherwise, the former leader would use half of a slow link for a snapshot that nobody needs.
#[test]
fn snapshot_from_new_leader_cancels_old_transfer() {
    simulate(|| {
        let ((one, two), three) = (apart(defaults(), defaults()), Endpoint::with_defaults(3));
        three.knows(2, &two);
        send_half(&one);
        three.send(snapshot(3, 2, 1, pattern(1000)));
        assert_eq!((three.snapshot_report(), one.snapshot_report()), (true, false));
        expect_data(&arrived(&two), &pattern(1000));
    });
}

#[test]
fn snapshot_for_an_unknown_peer_is_reported_at_once() {
    simulate(|| {
        let one = Endpoint::with_defaults(1);
        one.send(snapshot(1, 9, 1, pattern(10)));
        assert_eq!(one.record(|record| record.snapshots.clone()), [(NodeId(9), false)]);
    });
}

#[test]
fn snapshot_without_an_inbox_is_not_acknowledged() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        two.transport.detach_group(GroupId::DEFAULT);
        one.send(snapshot(1, 2, 1, pattern(10)));
        assert!(!one.snapshot_report());
    });
}

/// Returns a snapshot for node 2 that claims to have `size` bytes, and whose data `open` provides.
fn from_source<R: Read + Send + 'static>(
    size: u64,
    open: impl Fn() -> R + Send + Sync + 'static,
) -> Envelope {
    struct Source<F>(u64, F);

    impl<R: Read + Send + 'static, F: Fn() -> R + Send + Sync + 'static> SnapshotSource for Source<F> {
        fn size(&self) -> u64 {
            self.0
        }

        fn open(&self) -> io::Result<Box<dyn Read + Send>> {
            Ok(Box::new(self.1()))
        }
    }

    snapshot(1, 2, 1, SnapshotData::from_source(Source(size, open)))
}

#[test]
fn waiting_snapshots_of_a_removed_peer_are_not_sent() {
    simulate(|| {
        let ((one, two), gates) = (Endpoint::pair(&defaults()), [Gate::default(), Gate::default()]);
        let held = |gate: Gate| {
            from_source(1, move || {
                gate.pass();
                io::repeat(7)
            })
        };
        gates[0].close();
        one.send(held(gates[0].clone()));
        gates[0].wait_until_it_blocks();
        one.replica(GroupId(1), 1).send(held(gates[1].clone()));
        one.transport.remove_peer(N2);
        gates[0].open();
        sleep(SECOND);
        assert!(gates[1].threads().is_empty(), "the second snapshot is not read");
        assert!(two.messages().is_empty());
    });
}

#[test]
fn truncated_snapshot_is_not_delivered() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        one.send(from_source(100_000, || io::repeat(7).take(50_000)));
        assert!(!one.snapshot_report());
        assert!(two.messages().is_empty());
    });
}

#[test]
fn snapshot_whose_source_panics_is_reported_and_the_next_one_is_sent() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        one.send(from_source::<io::Empty>(1, || std::panic::resume_unwind(Box::new("reading panics"))));
        assert!(!one.snapshot_report());
        assert_eq!(one.statistics().panics, 1);
        one.send(snapshot(1, 2, 1, pattern(10)));
        assert!(one.snapshot_report());
        expect_data(&arrived(&two), &pattern(10));
    });
}

/// Needs longer than `TcpOptions::timeout` for each read.
struct Slow;

impl Read for Slow {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        sleep(4 * SECOND);
        Ok(buffer.len())
    }
}

#[test]
fn snapshot_arrives_although_its_source_is_slow() {
    simulate(|| {
        let (one, _two) = Endpoint::pair(&defaults());
        one.send(from_source(1, || Slow.take(1)));
        assert!(takes(4 * SECOND..4 * SECOND + TICK, || one.snapshot_report()));
    });
}
