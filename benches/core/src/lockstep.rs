//! The benchmark workload: nodes replicate an in-memory log in lockstep on one thread.
//!
//! The leader accepts a batch of proposals. The benchmark then handles every node's `Ready` and delivers all messages
//! until the cluster is idle. By then, each entry has been proposed, written, sent, acknowledged, committed and applied
//! on all nodes. There is no network, disk, clock or other thread, so only the library is measured.
//!
//! [`Lockstep`] defines the workload. [`Cluster`] implements it for Quorate on any storage, and
//! `benches/peers` for other libraries.

use std::{
    fmt,
    mem::swap,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use quorate_consensus::{
    Config, Envelope, MemStorage, NodeId, RawNode, StateRole, StorageWriter, discard_logger, wire,
};

use crate::Failure;

/// The maximum size of an append message, in bytes of entries. It is the same for every library.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The maximum number of in-flight appends per follower. It is the same for every library.
pub const MAX_INFLIGHT_MESSAGES: usize = 256;

/// A cluster of nodes of one library.
pub trait Lockstep {
    /// Proposes `batch` entries, each with its own copy of `payload`, and continues until all nodes have applied all of
    /// them.
    ///
    /// # Errors
    /// Returns the error of the library.
    fn commit(&mut self, batch: usize, payload: &[u8]) -> Result<(), Failure>;

    /// Removes the applied entries from the storage of every node, except for the latest `keep`.
    ///
    /// # Errors
    /// Returns the error of the library.
    fn compact(&mut self, keep: u64) -> Result<(), Failure>;

    /// Passes this cluster's scratch buffers to `next`, as an application with many clusters would.
    fn lend_to(&mut self, next: &mut Self)
    where
        Self: Sized;

    /// Returns what each node has applied so far.
    fn applied(&self) -> Vec<Applied>;
}

/// The state machine of the benchmark. It only counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// The number of commands.
    pub entries: usize,
    /// The sum of the commands' lengths.
    pub bytes: usize,
}

impl Applied {
    /// Applies one command.
    pub fn apply(&mut self, command: &[u8]) {
        self.entries += 1;
        self.bytes += command.len();
    }
}

/// One case: the size of the batches and entries, of the cluster, and of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Case {
    /// The number of clusters. They take turns.
    pub groups: usize,
    /// The number of nodes in each cluster. All of them vote.
    pub nodes: usize,
    /// The minimum number of applied entries that each node's storage keeps.
    pub log: u64,
    /// The number of entries that are proposed together.
    pub batch: usize,
    /// The size of each entry in bytes.
    pub size: usize,
    /// Whether every message is encoded as protobuf and decoded again, as between machines. Otherwise, the
    /// nodes may share the memory of their entries.
    pub is_encoded: bool,
}

impl Case {
    /// Three nodes whose logs are compacted regularly.
    const USUAL: Self = Self { groups: 1, nodes: 3, log: 0, batch: 16, size: 256, is_encoded: false };

    /// All cases: several batch sizes and entry sizes, with and without encoding, and then larger clusters,
    /// longer logs, and many clusters.
    pub const ALL: [Self; 22] = [
        Self { is_encoded: true, ..Self::of(1, 256) },
        Self { is_encoded: true, ..Self::of(16, 16) },
        Self { is_encoded: true, ..Self::of(16, 256) },
        Self { is_encoded: true, ..Self::of(16, 4096) },
        Self { is_encoded: true, ..Self::of(256, 256) },
        Self::of(1, 16),
        Self::of(1, 256),
        Self::of(1, 4096),
        Self::of(16, 16),
        Self::of(16, 256),
        Self::of(16, 4096),
        Self::of(256, 16),
        Self::of(256, 256),
        Self::of(256, 4096),
        Self { nodes: 5, ..Self::USUAL },
        Self { nodes: 7, ..Self::USUAL },
        Self { nodes: 9, ..Self::USUAL },
        Self { log: 10_000, ..Self::USUAL },
        Self { log: 100_000, ..Self::USUAL },
        Self { groups: 10, ..Self::USUAL },
        Self { groups: 100, ..Self::USUAL },
        Self { groups: 1_000, ..Self::USUAL },
    ];

    /// How many batches are committed before the logs are compacted.
    const BATCHES_BETWEEN_COMPACTIONS: usize = 16;

    /// Returns the case with batches of `batch` entries of `size` bytes on three nodes.
    #[must_use]
    pub const fn of(batch: usize, size: usize) -> Self {
        Self { batch, size, ..Self::USUAL }
    }

    /// Fills the logs of a new cluster up to the length of this case.
    ///
    /// # Errors
    /// Returns the error of the library.
    pub fn prepare(self, cluster: &mut impl Lockstep) -> Result<(), Failure> {
        const BATCH: usize = 1_000;
        let payload = vec![b'q'; self.size];
        (0..self.log).step_by(BATCH).try_for_each(|_| cluster.commit(BATCH, &payload))
    }

    /// Commits `batches` batches and returns the elapsed time. This excludes compaction, which is needed to
    /// bound memory usage.
    ///
    /// # Errors
    /// Returns the error of the library. Also fails if entries were lost or applied twice.
    pub fn time(self, cluster: &mut impl Lockstep, batches: usize) -> Result<Duration, Failure> {
        let payload = vec![b'q'; self.size];
        let before = cluster.applied();
        let (mut time, mut left) = (Duration::ZERO, batches);
        while left > 0 {
            let count = left.min(Self::BATCHES_BETWEEN_COMPACTIONS);
            time += self.commit_batches(cluster, count, &payload)?;
            cluster.compact(self.log)?;
            left -= count;
        }
        let entries = batches * self.batch;
        for (before, after) in before.iter().zip(cluster.applied()) {
            if (after.entries - before.entries, after.bytes - before.bytes) != (entries, entries * self.size)
            {
                return Err(format!("expected {entries} applied entries: {before:?} → {after:?}").into());
            }
        }
        Ok(time)
    }

    /// Returns the number of allocations for each entry. `calls` returns how many allocations there were so far.
    /// Compaction is not included.
    ///
    /// # Errors
    /// Returns the error of the library.
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2⁵²")]
    pub fn allocations_per_entry(
        self,
        cluster: &mut (impl Lockstep + ?Sized),
        calls: impl Fn() -> usize,
    ) -> Result<f64, Failure> {
        const ROUNDS: usize = 64;
        let payload = vec![b'q'; self.size];
        let mut counted = 0;
        for round in 0..2 * ROUNDS {
            let before = calls();
            for _ in 0..Self::BATCHES_BETWEEN_COMPACTIONS {
                cluster.commit(self.batch, &payload)?;
            }
            // The first half of the rounds is for warming up.
            counted += if round < ROUNDS { 0 } else { calls() - before };
            cluster.compact(self.log)?;
        }
        Ok(counted as f64 / (ROUNDS * Self::BATCHES_BETWEEN_COMPACTIONS * self.batch) as f64)
    }

    /// Never inlined, so that a profiler can measure only this function. See [`Case::MEASURED_FUNCTION`].
    #[inline(never)]
    fn commit_batches(
        self,
        cluster: &mut impl Lockstep,
        batches: usize,
        payload: &[u8],
    ) -> Result<Duration, Failure> {
        let start = Instant::now();
        for _ in 0..batches {
            cluster.commit(self.batch, payload)?;
        }
        Ok(start.elapsed())
    }

    /// A part of the name of the function that does all of the measured work, and nothing else.
    pub const MEASURED_FUNCTION: &str = "commit_batches";
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { groups, nodes, log, batch, size, is_encoded } = self;
        write!(f, "batch={batch} size={size}")?;
        if *nodes != Self::USUAL.nodes {
            write!(f, " nodes={nodes}")?;
        }
        if *log != Self::USUAL.log {
            write!(f, " log={log}")?;
        }
        if *groups != Self::USUAL.groups {
            write!(f, " groups={groups}")?;
        }
        if *is_encoded {
            write!(f, " encoded")?;
        }
        Ok(())
    }
}

/// Nodes of this library, each with a storage of type `S`. The first one is the leader.
pub struct Cluster<S = MemStorage> {
    nodes: Vec<Node<S>>,
    network: Vec<Envelope>,
    /// The buffer for encoding messages, if the case requires it.
    encoded: Option<BytesMut>,
}

struct Node<S> {
    raw: RawNode,
    storage: S,
    applied: Applied,
}

impl Cluster {
    /// Creates a cluster for `case` with in-memory logs, and elects a leader.
    ///
    /// # Errors
    /// Fails if no leader is elected.
    pub fn new(case: Case) -> Result<Self, Failure> {
        Self::with_storage(case, |_, voters| Ok(MemStorage::with_voters(voters.iter().copied())))
    }
}

impl<S: StorageWriter> Cluster<S> {
    /// Creates a cluster for `case` and elects a leader. `open` receives each node's ID and the voters,
    /// and returns new storage initialized with those voters.
    ///
    /// # Errors
    /// Returns the error of `open`. Also fails if no leader is elected.
    pub fn with_storage(
        case: Case,
        mut open: impl FnMut(NodeId, &[NodeId]) -> Result<S, Failure>,
    ) -> Result<Self, Failure> {
        let ids: Vec<_> = (1..).take(case.nodes).map(NodeId).collect();
        let nodes: Result<_, Failure> = ids.iter().map(|id| Node::new(*id, open(*id, &ids)?)).collect();
        let encoded = case.is_encoded.then(BytesMut::new);
        let mut cluster = Self { nodes: nodes?, network: Vec::new(), encoded };
        cluster.nodes[0].raw.campaign()?;
        cluster.settle(|_| ())?;
        if cluster.nodes[0].raw.role() != StateRole::Leader {
            return Err("the first node was not elected".into());
        }
        Ok(cluster)
    }

    /// Like [`Lockstep::commit`], but lets `link` drop messages from each round before delivery.
    ///
    /// # Errors
    /// Returns any error from a node.
    pub fn commit_through(
        &mut self,
        batch: usize,
        payload: &[u8],
        link: impl FnMut(&mut Vec<Envelope>),
    ) -> Result<(), Failure> {
        for _ in 0..batch {
            self.nodes[0].raw.propose(Bytes::copy_from_slice(payload))?;
        }
        self.settle(link)
    }

    /// Handles every node's `Ready` and delivers all messages until the cluster is idle.
    fn settle(&mut self, mut link: impl FnMut(&mut Vec<Envelope>)) -> Result<(), Failure> {
        loop {
            let mut is_quiet = true;
            for node in &mut self.nodes {
                if node.raw.has_ready() {
                    node.handle_ready(&mut self.network)?;
                    is_quiet = false;
                }
            }
            if is_quiet {
                return Ok(());
            }
            link(&mut self.network);
            if let Some(buffer) = &mut self.encoded {
                for envelope in &mut self.network {
                    wire::encode(envelope, buffer)?;
                    *envelope = wire::decode(buffer.split().freeze())?;
                }
            }
            for envelope in self.network.drain(..) {
                let position = position_of(envelope.to.0);
                self.nodes[position].raw.step(envelope)?;
            }
        }
    }
}

/// Returns the position of the node with this id.
#[must_use]
pub fn position_of(id: u64) -> usize {
    usize::try_from(id).map_or(0, |id| id - 1)
}

impl<S: StorageWriter> Node<S> {
    fn new(id: NodeId, storage: S) -> Result<Self, Failure> {
        let raw = RawNode::with_seed(config(id.0), storage.reader(), discard_logger(), id.0)?;
        Ok(Self { raw, storage, applied: Applied::default() })
    }

    fn handle_ready(&mut self, network: &mut Vec<Envelope>) -> Result<(), Failure> {
        let mut ready = self.raw.ready()?;
        network.append(&mut ready.messages);
        self.storage.write(&ready)?;
        ready.commands().for_each(|entry| self.applied.apply(entry.data()));
        self.raw.advance(ready);
        // Without this, the acknowledgements would need another `Ready`.
        network.extend(self.raw.persisted_messages());
        Ok(())
    }
}

/// Returns the configuration of a node of this library.
#[must_use]
pub fn config(id: u64) -> Config {
    let mut config = Config::new(NodeId(id));
    config.max_message_bytes = MAX_MESSAGE_BYTES;
    config.max_inflight_messages = MAX_INFLIGHT_MESSAGES;
    // The storage keeps the entries in memory already. The other libraries do not keep a second copy either.
    config.max_log_bytes_in_memory = 0;
    config
}

impl<S: StorageWriter> Lockstep for Cluster<S> {
    fn commit(&mut self, batch: usize, payload: &[u8]) -> Result<(), Failure> {
        self.commit_through(batch, payload, |_| ())
    }

    fn compact(&mut self, keep: u64) -> Result<(), Failure> {
        for node in &mut self.nodes {
            if let Some(snapshot) = node.raw.create_snapshot(node.raw.applied(), Bytes::new())? {
                node.storage.compact(snapshot, keep)?;
            }
        }
        Ok(())
    }

    fn lend_to(&mut self, next: &mut Self) {
        swap(&mut self.network, &mut next.network);
    }

    fn applied(&self) -> Vec<Applied> {
        self.nodes.iter().map(|node| node.applied).collect()
    }
}
