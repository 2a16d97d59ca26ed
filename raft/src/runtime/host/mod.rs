//! The threads and limits that the nodes of one server share.

pub(crate) mod apply_queue;
pub(crate) mod heartbeat_thread;

use std::{fmt, io, sync::Arc, time::Duration};

use heartbeat_thread::HeartbeatThread;

use self::apply_queue::ApplyQueue;
use super::{
    driver::memory_budget::MemoryBudget, metrics::NodeMetrics, options::Options, scheduler::Workers,
};
use crate::{
    env::sync::Mutex, runtime::main_loop::writer_thread::WriterThread,
    transport::heartbeat::HeartbeatTransport, util::blocking_pool::BlockingPool,
};

/// Runs many nodes with few threads: [`Workers`] for their main loops, and one thread that writes for all of them.
/// Clones refer to the same host. Its threads end with the last clone and the last node.
///
/// The writer thread works in rounds. It passes all waiting writes to the storages of their nodes, and then makes them
/// durable. If the storages are parts of one log, one flush of the disk is enough for all nodes. If each node has its
/// own log, the thread flushes one log after another, so each node waits for the others. It is better to
/// [start](crate::Node::start) such nodes without a host.
///
/// All leaders on a host together accept at most 512 MiB of commands that are not committed yet, so that a server with
/// many groups does not run out of memory when it loses its quorum. Beyond that, they refuse commands as
/// [`Busy`](super::RefusalReason::Busy). A leader without uncommitted commands may always accept one, so that busy groups
/// do not block quiet ones.
///
/// The metrics of all nodes are combined: [`Handle::metrics`](super::Handle::metrics) of each node shows the durations
/// and sizes of all of them.
///
/// ```
/// use quorate::{Config, MemNetwork, MemStorage, NodeId, Options, runtime::{Host, Workers}};
/// # use quorate::{LogIndex, RestoreError, SnapshotWriter, StateMachine};
/// # struct Counter;
/// # impl StateMachine for Counter {
/// #     type Response = ();
/// #     type Query = ();
/// #     type Answer = ();
/// #     fn apply(&mut self, _: LogIndex, _: &bytes::Bytes) {}
/// #     fn query(&self, (): ()) {}
/// #     fn snapshot(&self) -> SnapshotWriter { Box::new(|_| Ok(())) }
/// #     fn restore(&mut self, _: &mut dyn std::io::Read) -> Result<(), RestoreError> { Ok(()) }
/// # }
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let host = Host::new(&Workers::shared()?);
/// let mut nodes = Vec::new();
/// for group in 0..100 {
///     // Each node is a separate cluster with one member.
///     let (config, storage) = (Config::new(NodeId(1), group), MemStorage::with_voters([NodeId(1)]));
///     let transport = MemNetwork::new().transport(NodeId(1));
///     let logger = slog::Logger::root(slog::Discard, slog::o!("group" => group));
///     nodes.push(host.start(config, Options::default(), Counter, storage, transport, logger)?);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Host {
    workers: Workers,
    writer: Arc<WriterThread>,
    metrics: Arc<NodeMetrics>,
    heartbeat_thread: Option<Arc<HeartbeatThread>>,
    budget: Arc<MemoryBudget>,
    apply_queue: Arc<ApplyQueue>,
    /// The threads that make snapshots.
    snapshots: Arc<BlockingPool>,
    /// The threads that wait until stopped nodes have ended.
    ends: Arc<BlockingPool>,
    /// The options of the latest node. Usually all nodes have the same ones, and then they share them.
    options: Arc<Mutex<Arc<Options>>>,
}

/// The limit for the uncommitted commands of all nodes together, in bytes.
const MAX_UNCOMMITTED_BYTES: usize = 512 << 20;
/// The maximum number of snapshots that are made at the same time.
const MAX_SNAPSHOTS: usize = 4;
/// The maximum number of threads that wait for stopped nodes. If that many nodes hang, the others are waited for later.
const MAX_ENDS: usize = 4;

impl Host {
    /// Creates a host. `workers` run the main loops of its nodes.
    #[must_use]
    pub fn new(workers: &Workers) -> Self {
        Self::named(workers, "quorate")
    }

    /// Creates a host whose threads have names that begin with `name`.
    pub(super) fn named(workers: &Workers, name: &str) -> Self {
        let snapshots = BlockingPool::new(format!("{name}-snapshot"), MAX_SNAPSHOTS);
        Self {
            workers: workers.clone(),
            writer: Arc::new(WriterThread::new(format!("{name}-writer"), Arc::clone(&snapshots))),
            metrics: Arc::new(NodeMetrics::new()),
            budget: MemoryBudget::of(MAX_UNCOMMITTED_BYTES),
            apply_queue: Arc::default(),
            snapshots,
            ends: BlockingPool::new(format!("{name}-end"), MAX_ENDS),
            heartbeat_thread: None,
            options: Arc::default(),
        }
    }

    /// Lets idle groups quiesce. This applies to nodes that are started after this call with a [sender of a
    /// group](crate::TcpTransport::sender_of) of this transport, except for the main group.
    ///
    /// Without a transport (`None::<&TcpTransport>`), this is the only server, and each of its nodes is the only member
    /// of its group.
    ///
    /// A quiesced group needs no processor time. Instead, this server exchanges one signal with each other server in
    /// every `heartbeat`, for all groups together. A server is considered dead if nothing has arrived from it for an
    /// `election_timeout`. Set both to the same times as the nodes':
    /// [`heartbeat_ticks`](crate::Config::heartbeat_ticks) and [`election_ticks`](crate::Config::election_ticks). All
    /// servers must call this. Otherwise the groups that they share do not quiesce.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    pub fn with_quiescence(
        self,
        transport: Option<&impl HeartbeatTransport>,
        heartbeat: Duration,
        election_timeout: Duration,
    ) -> io::Result<Self> {
        let clock = self.workers.pool().clock;
        let heartbeat_thread = HeartbeatThread::start(transport, clock, heartbeat, election_timeout)?;
        Ok(Self { heartbeat_thread: Some(heartbeat_thread), ..self })
    }

    /// Returns these options in memory that the nodes of the host share.
    pub(super) fn share(&self, options: Options) -> Arc<Options> {
        let mut latest = self.options.lock();
        if **latest != options {
            *latest = Arc::new(options);
        }
        Arc::clone(&latest)
    }

    pub(super) fn workers(&self) -> &Workers {
        &self.workers
    }

    pub(super) fn heartbeat_thread(&self) -> Option<&Arc<HeartbeatThread>> {
        self.heartbeat_thread.as_ref()
    }

    pub(super) fn writer(&self) -> &WriterThread {
        &self.writer
    }

    pub(super) fn budget(&self) -> &Arc<MemoryBudget> {
        &self.budget
    }

    pub(super) fn apply_queue(&self) -> &Arc<ApplyQueue> {
        &self.apply_queue
    }

    pub(super) fn snapshots(&self) -> &Arc<BlockingPool> {
        &self.snapshots
    }

    pub(super) fn ends(&self) -> &Arc<BlockingPool> {
        &self.ends
    }

    pub(super) fn metrics(&self) -> &Arc<NodeMetrics> {
        &self.metrics
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}
