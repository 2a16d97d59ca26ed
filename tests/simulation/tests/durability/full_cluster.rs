//! Tests running clusters whose disks fill up. Reads must continue, writes must be rejected with the reason,
//! and both must work once space is freed.

use std::{
    collections::BTreeMap,
    io::Read,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate::{
    GroupId, NodeId,
    consensus::{EntryId, Membership, StateRole, WriteSnapshotFn},
    log::{DiskLog, DiskOptions},
    node::{BoxError, Handle, Node, Options, Outcome, RejectionReason, StateMachine},
    transport::MemNetwork,
};
use quorate_simulator::disk::SimulatedFileSystem;
use slog::{Discard, Logger, o};

/// Generous enough for a busy machine. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Counts commands.
struct Count(u64);

impl StateMachine for Count {
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _id: EntryId, _command: &Bytes) -> Result<u64, BoxError> {
        self.0 += 1;
        Ok(self.0)
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let count = self.0;
        Box::new(move |output| output.write_all(&count.to_be_bytes()))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let mut count = [0; 8];
        snapshot.read_exact(&mut count)?;
        self.0 = u64::from_be_bytes(count);
        Ok(())
    }
}

struct Cluster {
    nodes: BTreeMap<usize, Node<Count>>,
    disks: Vec<SimulatedFileSystem>,
    /// How many commands were answered.
    count: u64,
}

impl Cluster {
    fn of_three() -> Self {
        let (network, logger) = (MemNetwork::new(), Logger::root(Discard, o!()));
        let voters = [1, 2, 3].map(NodeId);
        let disks: Vec<_> = voters.iter().map(|node| SimulatedFileSystem::new(node.0)).collect();
        let start = |(node, disk): (NodeId, &SimulatedFileSystem)| {
            let (segment_bytes, file_system) = (4 * DiskOptions::SEGMENT_BYTES_MIN, Arc::new(disk.clone()));
            let log = DiskLog::open(
                "/log",
                DiskOptions { segment_bytes, file_system, ..DiskOptions::default() },
                logger.clone(),
            );
            let storage = log.unwrap().group(GroupId::DEFAULT, node, Membership::of_voters(voters)).unwrap();
            let options = Options { tick: Duration::from_millis(10), ..Options::default() };
            let builder =
                Node::builder(node).logger(logger.clone()).configure(|config| config.node = options);
            let started = builder.start(Count(0), storage, network.transport(node)).unwrap();
            network.attach(node, started.handle());
            started
        };
        let nodes = (0..).zip(voters.into_iter().zip(&disks).map(start)).collect();
        Self { nodes, disks, count: 0 }
    }

    /// Leaves no room for new data on the disks of these nodes.
    fn fill(&self, which: &[usize]) {
        for &at in which {
            self.disks[at].set_capacity(Some(self.disks[at].used_bytes()));
        }
    }

    fn make_room(&self) {
        self.disks.iter().for_each(|disk| disk.set_capacity(None));
    }

    fn handle(&self, at: usize) -> Handle<Count> {
        self.nodes[&at].handle()
    }

    fn leader(&self) -> usize {
        let leads = |at: &usize| self.handle(*at).status().core.role == StateRole::Leader;
        eventually("somebody leads", || self.nodes.keys().copied().find(leads))
    }

    /// Sends a command to the leader. Returns the reason if it is rejected.
    fn try_to_write(&mut self) -> Result<(), RejectionReason> {
        let outcome = self.handle(self.leader()).propose(vec![7; 500]).wait(TIMEOUT).unwrap();
        match outcome {
            Outcome::Applied(count) => {
                self.count = count;
                Ok(())
            }
            Outcome::Rejected(rejection) => Err(rejection.reason),
            Outcome::Unknown(reason) => panic!("command outcome is unknown: {reason}"),
        }
    }

    /// Writes until a command is rejected because a disk is full.
    fn write_until_full(&mut self) {
        eventually("a command is rejected because a disk is full", || {
            (self.try_to_write() == Err(RejectionReason::StorageFull)).then_some(())
        });
    }

    /// Checks that every node answers a linearizable query.
    fn assert_reads(&self) {
        for &at in self.nodes.keys() {
            eventually("a linearizable query is answered", || {
                self.handle(at)
                    .query(())
                    .wait(TIMEOUT)
                    .unwrap()
                    .applied()
                    .filter(|count| *count == self.count)
            });
        }
    }

    fn assert_writes(&mut self) {
        let before = self.count;
        eventually("a command is applied", || self.try_to_write().ok());
        assert_eq!(self.count, before + 1, "rejected commands must not be applied");
    }

    fn assert_alive(&self) {
        for &at in self.nodes.keys() {
            assert!(self.handle(at).stop_reason().is_none(), "n{} has stopped", at + 1);
        }
    }
}

/// Retries `attempt` until it succeeds.
fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(begin.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn cluster_with_full_disks_rejects_only_writes_until_there_is_room() {
    let mut cluster = Cluster::of_three();
    cluster.assert_writes();
    cluster.fill(&[0, 1, 2]);
    cluster.write_until_full();
    cluster.assert_reads();
    // An election needs a little room for the votes and an entry.
    let leader = cluster.leader();
    cluster.nodes.remove(&leader);
    cluster.assert_reads();
    cluster.write_until_full();
    cluster.make_room();
    cluster.assert_writes();
    cluster.assert_reads();
    cluster.assert_alive();
}

#[test]
fn leader_with_full_disk_transfers_leadership() {
    let mut cluster = Cluster::of_three();
    cluster.assert_writes();
    let leader = cluster.leader();
    cluster.fill(&[leader]);
    // If the leadership transfer completes before the next command, no client learns that the disk is full.
    eventually("another node leads", || {
        let _rejected = cluster.try_to_write();
        (cluster.leader() != leader).then_some(())
    });
    cluster.assert_writes();
    cluster.assert_alive();
}

#[test]
fn follower_with_full_disk_does_not_block_writes_and_catches_up() {
    let mut cluster = Cluster::of_three();
    cluster.assert_writes();
    let follower = (cluster.leader() + 1) % 3;
    cluster.fill(&[follower]);
    // This is more than the follower's segment has room for.
    for _ in 0..300 {
        cluster.assert_writes();
    }
    let applied = |cluster: &Cluster| {
        cluster.handle(follower).query_at((), quorate::node::Consistency::Local).wait(TIMEOUT).unwrap()
    };
    let behind = applied(&cluster).applied().unwrap();
    assert!(behind < cluster.count, "a full disk has taken {behind} entries of {}", cluster.count);
    cluster.assert_alive();
    cluster.make_room();
    cluster.assert_reads();
    cluster.assert_alive();
}
