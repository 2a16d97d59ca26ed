//! Tests for scheduling and isolation between nodes that share a writer thread.

use std::time::Duration;

use super::*;
use crate::{
    consensus::{
        Entries, Entry, EntryId, MemStorage, Membership, NodeId, Ready, Snapshot, SnapshotData,
        SnapshotSaver, StorageError, StorageWriter,
    },
    env::channel::bounded,
    error::StopReason,
    host::event::{Event, LoopSender, NodeKey},
    util::latch::Latch,
    writer::Writer,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// All nodes' storage calls, in order.
type Calls = Arc<Mutex<Vec<String>>>;

/// A mock storage that records its calls. Its first sync or snapshot copy notifies the test and blocks until
/// the test resumes it.
struct Disk {
    name: &'static str,
    calls: Calls,
    pause: Option<(Sender<()>, Receiver<()>)>,
    sync_result: fn() -> Result<(), StorageError>,
}

impl Disk {
    fn pause_once(&mut self) {
        if let Some((told, resumed)) = self.pause.take() {
            told.send(()).unwrap();
            resumed.recv().unwrap();
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.calls.lock().push(format!("{} ends", self.name));
    }
}

impl StorageWriter for Disk {
    type Reader = MemStorage;

    fn reader(&self) -> MemStorage {
        MemStorage::with_voters([NodeId(1)])
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        if ready.snapshot.is_some() {
            self.pause_once();
        }
        self.calls.lock().push(format!("{} stages {}", self.name, ready.number));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.pause_once();
        self.calls.lock().push(format!("{} syncs", self.name));
        (self.sync_result)()
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        self.reader().snapshot_saver()
    }

    fn compact(&mut self, _snapshot: Snapshot, _keep: u64) -> Result<(), StorageError> {
        Ok(())
    }
}

/// Returns a write job for one entry of `bytes` bytes.
fn write(number: u64, bytes: usize) -> WriteJob {
    let entry = Entry::command(EntryId::new(1, number), vec![0; bytes]);
    let entries = vec![Entries::try_from(vec![entry]).unwrap()];
    WriteJob::Write(Box::new(Ready { number, must_sync: true, entries, ..Ready::default() }))
}

struct Bench {
    thread: WriterThread,
    calls: Calls,
}

type Events = Receiver<(NodeKey, Event)>;

/// Drives a node's write task as the main loop would.
struct Node {
    task: Arc<WriteTask>,
    ended: Latch,
}

impl Node {
    fn send(&self, jobs: impl IntoIterator<Item = WriteJob>) {
        self.schedule_if(self.task.queue.push(&mut jobs.into_iter().collect()));
    }

    fn close(self) -> Latch {
        self.schedule_if(self.task.queue.close());
        self.ended
    }

    fn schedule_if(&self, is_due: bool) {
        self.task.thread.schedule(is_due.then(|| Arc::clone(&self.task)).into_iter().collect());
    }
}

impl Bench {
    fn new() -> Self {
        let pool = BlockingPool::new("test".to_owned(), 1);
        Self {
            thread: WriterThread::start("test".to_owned(), pool, Arc::new(NodeMetrics::new())).unwrap(),
            calls: Calls::default(),
        }
    }

    fn disk(&self, name: &'static str) -> Disk {
        Disk { name, calls: Arc::clone(&self.calls), pause: None, sync_result: || Ok(()) }
    }

    fn add(&self, disk: Disk) -> (Node, Events) {
        let ((events, receiver), (alive, ended)) = (unbounded(), LatchGuard::new());
        let task = self.thread.task(
            Box::new(Writer::new(disk)),
            LoopSender { node: NodeKey(0), events }.reporter(Event::Written),
            alive,
        );
        (Node { task, ended }, receiver)
    }

    /// Adds a node whose first write blocks the thread until the test resumes it.
    fn add_slow(&self, name: &'static str) -> (Node, Sender<()>) {
        let ((told, has_begun), (resume, resumed)) = (bounded(1), bounded(1));
        let mut disk = self.disk(name);
        disk.pause = Some((told, resumed));
        let (node, _) = self.add(disk);
        node.send([write(1, 1)]);
        has_begun.recv().unwrap();
        self.calls.lock().clear();
        (node, resume)
    }
}

/// Returns the number of the last `Ready` in the next report, or the reason why the node must stop.
fn told(events: &Events) -> Result<u64, StopReason> {
    match events.recv_timeout(TIMEOUT) {
        Ok((_, Event::Written(report))) => Ok(report.number),
        Ok((_, Event::Stop(reason))) => Err(reason),
        _ => panic!("no report arrived"),
    }
}

#[test]
fn all_waiting_nodes_stage_before_any_of_them_syncs() {
    let bench = Bench::new();
    let (_slow, resume) = bench.add_slow("slow");
    let nodes = ["a", "b", "c"].map(|name| bench.add(bench.disk(name)));
    for number in 1..=2 {
        nodes.iter().for_each(|(node, _)| node.send([write(number, 1)]));
    }
    resume.send(()).unwrap();
    nodes.iter().for_each(|(_, control)| assert_eq!(told(control).unwrap(), 2));
    let staged =
        ["a", "b", "c"].map(|name| [format!("{name} stages 1"), format!("{name} stages 2")]).concat();
    let synced = ["a syncs", "b syncs", "c syncs"].map(str::to_owned).to_vec();
    let calls = bench.calls.lock().clone();
    let calls: Vec<_> = calls.into_iter().filter(|call| !call.starts_with("slow")).collect();
    assert_eq!(calls, [staged, synced].concat());
}

#[test]
fn storage_failure_does_not_affect_other_nodes() {
    let bench = Bench::new();
    let [mut broken, mut panicking] = ["broken", "panicking"].map(|name| bench.disk(name));
    broken.sync_result = || Err(StorageError::Io(io::Error::other("on fire")));
    panicking.sync_result = || panic!("ouch");
    let ((broken, broken_control), (panicking, panic_control)) = (bench.add(broken), bench.add(panicking));
    let (sound, control) = bench.add(bench.disk("sound"));
    for number in 1..=3 {
        [&broken, &panicking, &sound].iter().for_each(|node| node.send([write(number, 1)]));
        assert_eq!(told(&control).unwrap(), number);
    }
    assert!(told(&broken_control).unwrap_err().to_string().contains("on fire"));
    assert!(told(&panic_control).unwrap_err().to_string().contains("ouch"));
    assert!(broken.close().wait(TIMEOUT) && panicking.close().wait(TIMEOUT));
    let count = |call: &str| bench.calls.lock().iter().filter(|other| *other == call).count();
    assert_eq!((count("broken syncs"), count("panicking syncs"), count("sound syncs")), (1, 1, 3));
    assert_eq!((count("broken ends"), count("panicking ends"), count("sound ends")), (1, 1, 0));
}

#[test]
fn close_flushes_queued_writes_and_then_drops_the_storage() {
    let bench = Bench::new();
    let (_slow, resume) = bench.add_slow("slow");
    let (node, _control) = bench.add(bench.disk("a"));
    node.send([write(7, 1)]);
    let closed = node.close();
    resume.send(()).unwrap();
    assert!(closed.wait(TIMEOUT));
    let calls = bench.calls.lock().clone();
    assert!(calls.ends_with(&["a stages 7", "a syncs", "a ends"].map(str::to_owned)), "{calls:?}");

    let (idle, _control) = bench.add(bench.disk("idle"));
    assert!(idle.close().wait(TIMEOUT));
    assert_eq!(bench.calls.lock().last().map(String::as_str), Some("idle ends"));
}

#[test]
fn busy_node_does_not_starve_other_writers() {
    let bench = Bench::new();
    let (_slow, resume) = bench.add_slow("slow");
    let (busy, busy_control) = bench.add(bench.disk("busy"));
    busy.send((1..=4).map(|number| write(number, ROUND_BYTES / 2 - 1_000)));
    let (quiet, control) = bench.add(bench.disk("quiet"));
    quiet.send([write(1, 1)]);
    resume.send(()).unwrap();
    assert_eq!((told(&busy_control).unwrap(), told(&control).unwrap()), (2, 1));
    assert_eq!(told(&busy_control).unwrap(), 4);
}

#[test]
fn copying_a_snapshot_does_not_block_other_nodes() {
    let bench = Bench::new();
    let ((begun, has_begun), (resume, resumed)) = (bounded(1), bounded(1));
    let mut disk = bench.disk("lagging");
    disk.pause = Some((begun, resumed));
    let (lagging, lagging_control) = bench.add(disk);
    let last = EntryId::new(1, 9);
    let snapshot = Snapshot { last, membership: Membership::default(), data: SnapshotData::default() };
    let ready = Ready { number: 1, must_sync: true, snapshot: Some(Box::new(snapshot)), ..Ready::default() };
    lagging.send([WriteJob::Write(Box::new(ready))]);
    has_begun.recv().unwrap();

    let (other, control) = bench.add(bench.disk("other"));
    other.send([write(1, 1)]);
    assert_eq!(told(&control).unwrap(), 1);
    // Jobs that arrive meanwhile keep their order.
    lagging.send([write(2, 1)]);
    resume.send(()).unwrap();
    while told(&lagging_control).unwrap() < 2 {}
    let calls = bench.calls.lock().clone();
    let of_lagging: Vec<_> = calls.iter().filter(|call| call.starts_with("lagging stages")).collect();
    assert_eq!(of_lagging, ["lagging stages 1", "lagging stages 2"]);
}
