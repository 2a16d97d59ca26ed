//! The threads and limits that the nodes of one server share.

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use slog::o;

use crate::{
    applier::{
        pool::{ApplierPool, ApplyTask},
        syncer::Syncer,
    },
    clock::{Clock as _, SystemClock, Ticker},
    consensus::{Config, Storage as _, StorageWriter, Term},
    driver::{Driver, inputs::Control, memory_budget::MemoryBudget},
    env::channel::{Sender, unbounded},
    error::{Component, StartError},
    fetcher::Fetcher,
    group::GroupId,
    health::Conditions,
    host::{
        event::{Event, LoopSender, NodeKey},
        quiesce::{heartbeat_thread::HeartbeatThread, node::Quiescence},
        receiver::LoopReceiver,
        running_node::{RunningNode, WriteMode},
        shared::Shared,
    },
    main_loop::MainLoop,
    metrics::node::NodeMetrics,
    node::{Node, Threads, running_loop::RunningLoop, validate::check_settings},
    options::{Options, Overrides},
    snapshotter::Snapshotter,
    state_machine::StateMachine,
    transport::{Transport, heartbeat::HeartbeatTransport},
    util::{blocking_pool::BlockingPool, latch::LatchGuard},
    writer::{Writer, thread::WriterThread},
};

/// Runs many nodes on a few threads: some main loops, one writer, and a pool that calls the state machines.
/// Each node is pinned to one loop. Clones refer to the same host. Its threads exit once the last clone and
/// the last node are dropped.
///
/// The writer thread works in rounds: it stages all pending writes in each node's storage, then makes them
/// durable. If the nodes share one log, a single fsync covers them all. If each node has its own log, the
/// logs are fsynced sequentially and each node waits for the others, so it is better to
/// [start](crate::Node::start) such nodes without a host.
///
/// The leaders on a host accept at most 512 MiB of uncommitted commands in total, so that a server with many
/// groups does not run out of memory when it loses its quorum. Beyond that, they reject commands as
/// [`Busy`](crate::RejectionReason::Busy). A leader with no uncommitted commands may always accept one, so
/// that busy groups cannot starve quiet ones.
///
/// Metrics are aggregated across the host: each node's [`Handle::metrics`](crate::Handle::metrics) shows the
/// latencies and batch sizes of all nodes.
///
/// ```
/// use quorate_node::{Host, Node, consensus::{MemStorage, NodeId}, transport::MemNetwork};
/// # use quorate_node::{BoxError, StateMachine, consensus::{EntryId, WriteSnapshotFn}};
/// # struct Counter;
/// # impl StateMachine for Counter {
/// #     type Reply = ();
/// #     type Query = ();
/// #     type Answer = ();
/// #     fn apply(&mut self, _: EntryId, _: &bytes::Bytes) -> Result<(), BoxError> { Ok(()) }
/// #     fn query(&self, (): ()) {}
/// #     fn snapshot(&self) -> WriteSnapshotFn { Box::new(|_| Ok(())) }
/// #     fn restore(&mut self, _last: EntryId, _: &mut dyn std::io::Read) -> Result<(), BoxError> { Ok(()) }
/// # }
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let host = Host::new(2)?;
/// let mut nodes = Vec::new();
/// for _ in 0..100 {
///     // Each node is a separate cluster with one member.
///     let storage = MemStorage::with_voters([NodeId(1)]);
///     let transport = MemNetwork::new().transport(NodeId(1));
///     nodes.push(Node::builder(NodeId(1)).host(&host).start(Counter, storage, transport)?);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Host {
    inner: Arc<Inner>,
    heartbeat_thread: Option<Arc<HeartbeatThread>>,
}

struct Inner {
    loops: Vec<Sender<(NodeKey, Event)>>,
    writer: WriterThread,
    /// The threads that write snapshots.
    snapshots: Arc<BlockingPool>,
    /// The threads that read stored entries.
    readers: Arc<BlockingPool>,
    /// The threads that sync on-disk state machines.
    syncers: Arc<BlockingPool>,
    /// The number of nodes that were started.
    started: AtomicU64,
    clock: SystemClock,
    metrics: Arc<NodeMetrics>,
    budget: MemoryBudget,
}

/// Limit on the total size of all nodes' uncommitted commands, in bytes.
const MAX_UNCOMMITTED_BYTES: usize = 512 << 20;
/// Concurrency of each of the snapshot, read and sync pools, not counting slow tasks.
const POOL_THREADS: usize = 4;

impl Host {
    /// Starts a host with `loops` main loops (at least one). One loop is enough for hundreds of thousands of
    /// commands per second.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    pub fn new(loops: usize) -> io::Result<Self> {
        Self::named("quorate", loops, &Overrides::default())
    }

    /// Assigns a new node to a loop, round-robin.
    #[expect(clippy::cast_possible_truncation, reason = "any loop will do")]
    fn next_sender(&self) -> LoopSender {
        let loops = &self.inner.loops;
        let number = self.inner.started.fetch_add(1, Ordering::Relaxed);
        LoopSender { node: NodeKey(number), events: loops[number as usize % loops.len()].clone() }
    }

    /// Registers a new node with the failure detector, if it may quiesce.
    fn quiescence(&self, group: GroupId, to_loop: &LoopSender) -> Quiescence {
        let Some(detector) = &self.heartbeat_thread else { return Quiescence::default() };
        // The default group never quiesces: on a server, it holds the metadata needed to locate all other
        // groups.
        if group == GroupId::DEFAULT {
            return Quiescence::default();
        }
        let to_loop = to_loop.clone();
        let registration = detector.register(group, move |signal| to_loop.send(Event::Signal(signal)));
        Quiescence::new(Some(registration))
    }

    /// Returns the fetcher that a storage needs if its reads may block.
    fn fetcher(
        &self,
        storage: &(impl StorageWriter + 'static),
        to_loop: &LoopSender,
        alive: LatchGuard,
    ) -> Option<Arc<Fetcher>> {
        if !storage.may_block() {
            return None;
        }
        let report = to_loop.reporter(|report| Event::Control(Control::Fetched(report)));
        Some(Fetcher::new(Box::new(storage.reader()), Arc::clone(&self.inner.readers), report, alive))
    }

    fn write_mode(
        &self,
        mut storage: impl StorageWriter + 'static,
        to_loop: &LoopSender,
        alive: LatchGuard,
    ) -> WriteMode {
        let sender = to_loop.clone();
        storage.on_compaction_needed(Box::new(move || sender.control(Control::CompactionNeeded)));
        if storage.may_block() {
            WriteMode::Thread(self.inner.writer.task(
                Box::new(Writer::new(storage)),
                to_loop.reporter(Event::Written),
                alive,
            ))
        } else {
            WriteMode::Inline(Box::new(Writer::new(storage)))
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        for events in &self.loops {
            let _sent = events.send((NodeKey::default(), Event::Close));
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

/// Host operations for internal use by the `quorate` crate.
pub trait HostExt: Sized {
    /// Like [`new`](Host::new), but prefixes the thread names with `name`.
    fn named(name: &str, loops: usize, overrides: &Overrides) -> io::Result<Self>;

    /// Lets idle groups quiesce. This applies to nodes that are started after this call and that send over this
    /// transport (`TcpTransport::sender_of`), unless their [group](Transport::group) is [`GroupId::DEFAULT`].
    ///
    /// Pass no transport (`None::<&TcpTransport>`) if this is the only server, so that each of its nodes is
    /// the only member of its group.
    ///
    /// A quiesced group uses no CPU time. Instead, this server exchanges one message with each other server
    /// per `heartbeat` interval, on behalf of all groups. A server is considered dead if nothing arrives from
    /// it for `election_timeout`. Set both durations to match the nodes'
    /// [`heartbeat_ticks`](crate::consensus::Config::heartbeat_ticks) and
    /// [`election_ticks`](crate::consensus::Config::election_ticks). All servers must call this method, or
    /// the groups that they share will not quiesce.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    fn with_quiescence(
        self,
        transport: Option<&impl HeartbeatTransport>,
        heartbeat: Duration,
        election_timeout: Duration,
    ) -> io::Result<Self>;

    /// Returns a handle to the same host that starts nodes with quiescence disabled.
    #[must_use]
    fn without_quiescence(&self) -> Self;

    /// Like [`NodeBuilder::start`](crate::NodeBuilder::start), but with a shared condition registry.
    fn start_machine<S: StateMachine>(
        &self,
        config: Config,
        options: Options,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
        conditions: &Conditions,
    ) -> Result<Node<S>, StartError>;
}

impl HostExt for Host {
    fn named(name: &str, loops: usize, overrides: &Overrides) -> io::Result<Self> {
        let metrics = Arc::new(NodeMetrics::new());
        let clock = SystemClock::new();
        let snapshots = BlockingPool::elastic(format!("{name}-snapshot"), POOL_THREADS);
        let readers = BlockingPool::elastic(format!("{name}-reader"), POOL_THREADS);
        let syncers = BlockingPool::elastic(format!("{name}-sync"), POOL_THREADS);
        let writer =
            WriterThread::start(format!("{name}-writer"), Arc::clone(&snapshots), Arc::clone(&metrics))?;
        let appliers = Arc::new(ApplierPool::start(format!("{name}-applier"))?);
        let budget = MemoryBudget::of(MAX_UNCOMMITTED_BYTES);
        let mut inner = Inner {
            loops: Vec::new(),
            writer,
            snapshots,
            readers,
            syncers,
            started: AtomicU64::new(0),
            clock,
            metrics,
            budget,
        };
        // Spinning and the relay would gain a server little, and a wrong guess would delay many of its groups.
        let saves_wakeups = !overrides.is_managed;
        for _ in 0..loops.max(1) {
            let (sender, events) = unbounded();
            let events = LoopReceiver::new(events, saves_wakeups);
            let main_loop =
                MainLoop::new(events, overrides.max_events_per_iteration, clock, Arc::clone(&inner.metrics));
            let writer = inner.writer.clone();
            let appliers = Arc::clone(&appliers);
            RunningLoop::spawn(format!("{name}-loop"), main_loop, writer, appliers, saves_wakeups)?;
            inner.loops.push(sender);
        }
        Ok(Self { inner: Arc::new(inner), heartbeat_thread: None })
    }

    fn with_quiescence(
        self,
        transport: Option<&impl HeartbeatTransport>,
        heartbeat: Duration,
        election_timeout: Duration,
    ) -> io::Result<Self> {
        let heartbeat_thread =
            HeartbeatThread::start(transport, self.inner.clock, heartbeat, election_timeout)?;
        Ok(Self { heartbeat_thread: Some(heartbeat_thread), ..self })
    }

    fn without_quiescence(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), heartbeat_thread: None }
    }

    fn start_machine<S: StateMachine>(
        &self,
        config: Config,
        options: Options,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
        conditions: &Conditions,
    ) -> Result<Node<S>, StartError> {
        let conditions = conditions.with_logger(conditions.logger().new(o!("node" => config.id.to_string())));
        check_settings(&config, &options, transport.max_message_bytes())?;
        if transport.has_participated() && storage.reader().initial_state()?.hard_state.term == Term::ZERO {
            return Err(StartError::StorageLost { node: config.id });
        }
        // Use a fresh seed, because the IDs of forwarded commands and reads derive from it. With an earlier
        // run's seed, the node would mistake stale responses for current ones.
        let seed = crate::env::random_u64();
        let (mut driver, mut applier) =
            Driver::open(config, options, state_machine, &storage, conditions, seed)?;
        crate::env::observe(transport.group().0, &mut driver.raw);
        let inner = &self.inner;
        let to_loop = self.next_sender();
        let [in_loop, applying, writing, reading, snapshotting] = [(); 5].map(|()| LatchGuard::new());
        let fetcher = self.fetcher(&storage, &to_loop, reading.0);
        driver.attach(inner.budget.share(), fetcher)?;
        let activity = Arc::clone(&applier.activity);
        let shared = Arc::new(Shared::new(
            &driver,
            activity,
            to_loop.clone(),
            inner.clock,
            Arc::clone(&inner.metrics),
        ));
        if applier.is_durable {
            let report = to_loop.reporter(|()| Event::Control(Control::Synced));
            applier.syncer = Some(Syncer::new(Arc::clone(&inner.syncers), report));
        }
        let metrics = Arc::clone(&inner.metrics);
        let applier =
            ApplyTask::new(applier, shared.applier_reporter(), metrics, transport.group(), applying.0);
        let parts = [
            (Component::StateMachine, applying.1),
            (Component::Storage, writing.1),
            (Component::Storage, reading.1),
            (Component::Snapshot, snapshotting.1),
        ];
        let options = driver.options();
        let timeouts =
            (options.tick.saturating_mul(options.stop_transfer_ticks), options.overrides.stop_timeout);
        let threads =
            Threads { main_loop: in_loop.1, others: parts, applier: Arc::clone(&applier), timeouts };
        let quiescence = self.quiescence(transport.group(), &to_loop);
        let report_snapshot = to_loop.reporter(|made| Event::Control(Control::SnapshotMade(Box::new(made))));
        to_loop.send(Event::Start(Box::new(RunningNode {
            shared: Arc::clone(&shared),
            transport: Box::new(transport),
            writer: self.write_mode(storage, &to_loop, writing.0),
            applier,
            snapshotter: Snapshotter::new(Arc::clone(&inner.snapshots), report_snapshot, snapshotting.0),
            quiescence,
            ticker: Ticker::new(options.tick, inner.clock.now()),
            driver,
            timer: None,
            is_flush_due: false,
            _alive: in_loop.0,
        })));
        Ok(Node::new(shared, threads, self.clone()))
    }
}
