//! The channels into a node's main loop, and the data that both ends share.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{
    apply_reports::ApplyReports,
    channel::{Receiver, Sender, channel},
};
use crate::{
    consensus::{ConfChange, Envelope, LogIndex, Membership, NodeId, SnapshotStatus, Term},
    env::{
        channel::{SendError, TrySendError},
        sync::Mutex,
    },
    metrics::AddedSources,
    runtime::{
        driver::{
            Driver,
            applier::activity::Activity,
            jobs::{Questions, WriteReport},
            membership::goal::MembershipGoal,
            requests::{exports::Export, unknown_commands::Check},
            snapshot::{SnapshotMade, rebuild::RebuildRequest},
        },
        error::{Part, StopReason},
        guard::SharedGuard,
        metrics::NodeMetrics,
        quiesce::QuiesceSignal,
        request::{
            completion::{Completion, ReplySender},
            consistency::Consistency,
            outcome::{Outcome, RefusalReason},
        },
        scheduler::LoopWaker,
        status::NodeStatus,
    },
    util::notifier::Notifier,
};

/// Events from the transport. Any of them may be lost.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A message from a peer.
    Message(Envelope),
    /// The transport cannot reach this node at the moment.
    Unreachable(NodeId),
    /// The process of this server seems to have ended.
    Down(NodeId),
    /// The progress of a snapshot that is being sent to this node.
    Snapshot {
        /// The node that receives the snapshot.
        node: NodeId,
        /// The progress of the snapshot.
        status: SnapshotStatus,
    },
}

/// The requests of clients: see the methods of [`Handle`](crate::runtime::Handle).
pub(crate) enum Request {
    Propose { command: Bytes, client: ReplySender },
    ProposeAll { commands: Vec<Bytes>, client: ReplySender },
    ProposeInTerm { term: Term, command: Bytes, client: ReplySender },
    Query { questions: Questions, consistency: Consistency, client: ReplySender },
    ChangeMembership { change: Box<ConfChange>, completion: Completion<Membership> },
    Operate { goal: MembershipGoal, completion: Completion<Membership> },
    TransferLeader { to: NodeId, completion: Completion<()> },
    Export { completion: Completion<Export> },
    Pause { time: Duration, completion: Completion<LogIndex> },
}

impl Request {
    /// Has the outcome of the request measured.
    pub(crate) fn measure_for(&mut self, metrics: &NodeMetrics) {
        match self {
            Self::Propose { client, .. }
            | Self::ProposeAll { client, .. }
            | Self::ProposeInTerm { client, .. } => client.measure_for(&metrics.commands),
            Self::Query { client, .. } => client.measure_for(&metrics.queries),
            Self::ChangeMembership { .. }
            | Self::Operate { .. }
            | Self::TransferLeader { .. }
            | Self::Export { .. }
            | Self::Pause { .. } => {}
        }
    }

    /// Returns whether the state machine of this node knows the commands in this request.
    fn is_known(&self, check: Check) -> bool {
        match self {
            Self::Propose { command, .. } | Self::ProposeInTerm { command, .. } => check(command).is_ok(),
            Self::ProposeAll { commands, .. } => commands.iter().all(|command| check(command).is_ok()),
            Self::Query { .. }
            | Self::ChangeMembership { .. }
            | Self::Operate { .. }
            | Self::TransferLeader { .. }
            | Self::Export { .. }
            | Self::Pause { .. } => true,
        }
    }

    /// Refuses the request: tells its client that it has had no effect and never will.
    pub(crate) fn refuse(self, reason: RefusalReason, leader: Option<NodeId>) {
        match self {
            Self::Propose { client, .. }
            | Self::ProposeAll { client, .. }
            | Self::ProposeInTerm { client, .. }
            | Self::Query { client, .. } => client.fail(Outcome::refused(reason, leader)),
            Self::ChangeMembership { completion, .. } | Self::Operate { completion, .. } => {
                completion.complete(Outcome::refused(reason, leader));
            }
            Self::TransferLeader { completion, .. } => completion.complete(Outcome::refused(reason, leader)),
            Self::Export { completion } => completion.complete(Outcome::refused(reason, leader)),
            Self::Pause { completion, .. } => completion.complete(Outcome::refused(reason, leader)),
        }
    }
}

/// Rare events that must not be lost.
pub(crate) enum Control {
    /// Start an election now.
    Campaign,
    /// The writer's report.
    Written(WriteReport),
    /// There is a new report in [`ApplyReports`].
    Applied,
    /// The writer or the applier has failed.
    Failed(StopReason),
    /// The result of making a snapshot. Boxed, so that queues of the other events take less memory.
    SnapshotMade(Box<SnapshotMade>),
    /// The shared log has to keep old files only because of this node.
    CompactionNeeded,
    /// A step towards replacing the state with a copy from another node.
    Rebuild(RebuildRequest),
    /// A call from the server's failure detector.
    Quiesce(QuiesceSignal),
    /// Transfer leadership if this node is the leader, and then stop.
    TransferAndStop,
    /// Stop at once.
    Stop,
}

/// The sending end of a channel into the loop. Sending something also has the loop run.
pub(crate) struct LoopSender<T> {
    sender: Sender<T>,
    waker: LoopWaker,
}

/// The sending ends of a node's channels.
pub(crate) struct Senders {
    /// For the transport.
    pub(crate) peers: LoopSender<PeerEvent>,
    /// For requests from clients.
    pub(crate) requests: Arc<RequestSender>,
    /// For the node's own threads and its owner.
    pub(crate) control: LoopSender<Control>,
    /// The reports of the applier's thread.
    pub(crate) applied: Arc<ApplyReports>,
    pub(crate) shared: Arc<Shared>,
}

/// The channel for requests from clients, until it is closed.
///
/// A client waits for each request, so none may be left in the channel when the node stops. When the channel is closed,
/// no further request can get in. Then the loop can refuse all that are still in the channel.
pub(crate) struct RequestSender {
    sender: Sender<Request>,
    waker: LoopWaker,
    /// The maximum number of waiting requests.
    max: usize,
    /// Says whether the state machine knows a command.
    check: Check,
    shared: Arc<Shared>,
}

/// The receiving ends, which the loop owns.
pub(crate) struct Mailbox {
    pub(crate) peers: Receiver<PeerEvent>,
    pub(crate) requests: Receiver<Request>,
    pub(crate) control: Receiver<Control>,
    pub(crate) applied: Arc<ApplyReports>,
    pub(crate) shared: Arc<Shared>,
}

/// Returns the current addresses of the members.
pub(crate) type Addresses = Box<dyn Fn() -> BTreeMap<NodeId, String> + Send + Sync>;

/// The data that the loop shares with the outside.
pub(crate) struct Shared {
    /// The status that the loop has last published.
    status: Mutex<NodeStatus>,
    /// The index of the last entry that the state machine has applied, also since the status was published.
    reached: Arc<AtomicU64>,
    pub(crate) activity: Arc<Activity>,
    stopped: OnceLock<StopReason>,
    /// The part that did not end in time when the node was stopped.
    hung: OnceLock<Part>,
    pub(crate) metrics: Arc<NodeMetrics>,
    /// Metrics that other parts of the program have added. Created when the metrics are first asked for.
    pub(crate) metric_sources: OnceLock<Arc<AddedSources>>,
    pub(crate) messages_dropped: AtomicU64,
    pub(crate) requests_refused: AtomicU64,
    /// See [`Handle::is_congested`](crate::Handle::is_congested).
    pub(crate) is_congested: AtomicBool,
    /// The maximum number of waiting messages from peers.
    pub(crate) max_pending_messages: usize,
    /// Wakes the threads that wait for a change of the status, for a leadership guard, or for the end of the node.
    pub(crate) notifier: Notifier,
    wants_guard: AtomicBool,
    /// The addresses of the members, if this process knows them.
    pub(crate) addresses: OnceLock<Addresses>,
}

/// Creates the channels of the node with this driver. After each send, `waker` has the loop run.
/// The node adds its measurements to `metrics`.
pub(crate) fn channels(driver: &Driver, waker: &LoopWaker, metrics: Arc<NodeMetrics>) -> (Senders, Mailbox) {
    let (options, status) = (&driver.options, driver.status());
    let ((to_peers, peers), (sender, requests), (to_control, control)) = (channel(), channel(), channel());
    let shared = Arc::new(Shared {
        reached: Arc::clone(&driver.reached),
        activity: Arc::clone(&driver.activity),
        status: Mutex::new(status),
        stopped: OnceLock::new(),
        hung: OnceLock::new(),
        metrics,
        metric_sources: OnceLock::new(),
        messages_dropped: AtomicU64::new(0),
        requests_refused: AtomicU64::new(0),
        is_congested: AtomicBool::new(false),
        max_pending_messages: options.overrides.max_pending_messages,
        notifier: Notifier::default(),
        wants_guard: AtomicBool::new(false),
        addresses: OnceLock::new(),
    });
    let applied = Arc::<ApplyReports>::default();
    let request_sender = RequestSender {
        sender,
        waker: waker.clone(),
        max: options.max_pending_requests,
        check: driver.unknown_commands.check(),
        shared: Arc::clone(&shared),
    };
    let senders = Senders {
        peers: LoopSender::new(to_peers, waker),
        requests: Arc::new(request_sender),
        control: LoopSender::new(to_control, waker),
        applied: Arc::clone(&applied),
        shared: Arc::clone(&shared),
    };
    (senders, Mailbox { peers, requests, control, applied, shared })
}

impl<T> LoopSender<T> {
    pub(crate) fn new(sender: Sender<T>, waker: &LoopWaker) -> Self {
        Self { sender, waker: waker.clone() }
    }

    /// Sends `item`.
    ///
    /// # Errors
    /// [`SendError`] if the loop has ended.
    pub(crate) fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.send_within(item, usize::MAX).map_err(|error| SendError(error.into_inner()))
    }

    /// Sends `item`, unless `max` items are waiting.
    ///
    /// # Errors
    /// Returns the item if there is no room, or if the loop has ended.
    pub(crate) fn send_within(&self, item: T, max: usize) -> Result<(), TrySendError<T>> {
        self.sender.send(item, max)?;
        self.waker.call();
        Ok(())
    }

    /// Returns the number of waiting items.
    pub(crate) fn len(&self) -> usize {
        self.sender.len()
    }
}

impl<T> Clone for LoopSender<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), waker: self.waker.clone() }
    }
}

impl RequestSender {
    /// Puts a request into the channel and has the loop run. A command that the state machine [does not
    /// know](crate::StateMachine::check) is refused at once.
    ///
    /// # Errors
    /// Returns the request if there is no room, or if the channel is closed.
    pub(crate) fn send(&self, request: Request) -> Result<(), TrySendError<Request>> {
        self.put(request)?;
        self.waker.call();
        Ok(())
    }

    /// Like [`send`](Self::send), but this thread may run the loop itself until `is_done` returns `true`: see
    /// [`LoopWaker::call_and_run`].
    pub(crate) fn send_and_run(
        &self,
        request: Request,
        is_done: impl Fn() -> bool,
    ) -> Result<(), TrySendError<Request>> {
        self.put(request)?;
        self.waker.call_and_run(is_done);
        Ok(())
    }

    fn put(&self, mut request: Request) -> Result<(), TrySendError<Request>> {
        // Check the command here and not in the loop. The state machine may have to decode it, and each client's thread
        // can do that in parallel.
        if !request.is_known(self.check) {
            request.measure_for(&self.shared.metrics);
            let reason = RefusalReason::UnknownCommand;
            request.refuse(reason, self.shared.leader_to_ask(reason));
            return Ok(());
        }
        self.sender.send(request, self.max)
    }

    /// Returns the number of requests in the channel.
    pub(crate) fn len(&self) -> usize {
        self.sender.len()
    }

    pub(crate) fn close(&self) {
        self.sender.close();
    }
}

impl Mailbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.peers.is_empty() && self.requests.is_empty() && self.control.is_empty()
    }

    /// Drops everything that is still in the channels. Dropping a request tells its client that it was refused.
    pub(crate) fn discard(&mut self) {
        while let Some(mut request) = self.requests.take() {
            request.measure_for(&self.shared.metrics);
        }
        while self.peers.take().is_some() {}
    }

    /// Frees the memory that is reserved for future items.
    pub(crate) fn shrink(&mut self) {
        self.peers.shrink();
        self.requests.shrink();
        self.control.shrink();
    }
}

impl Shared {
    pub(crate) fn publish(&self, status: NodeStatus) {
        let mut published = self.status.lock();
        let is_news = status.is_news_after(&published);
        *published = status;
        drop(published);
        if is_news {
            self.notifier.tell();
        }
    }

    /// Tells the node to keep a leadership guard while it is the leader. This needs heartbeats in every tick, so a node
    /// does it only after the first call.
    pub(crate) fn want_guard(&self) {
        self.wants_guard.store(true, Ordering::Relaxed);
    }

    pub(crate) fn wants_guard(&self) -> bool {
        self.wants_guard.load(Ordering::Relaxed)
    }

    /// Returns the leadership guard that was last published.
    pub(crate) fn guard(&self) -> Option<Arc<SharedGuard>> {
        self.status.lock().guard.clone()
    }

    /// See [`Handle::reached`](crate::Handle::reached).
    pub(crate) fn reached(&self) -> LogIndex {
        LogIndex(self.reached.load(Ordering::Relaxed))
    }

    /// See [`Handle::is_idle`](crate::Handle::is_idle).
    pub(crate) fn is_idle(&self) -> bool {
        let status = self.status.lock();
        status.is_quiesced && status.failure.is_none() && self.stopped.get().is_none()
    }

    /// Returns the node's id.
    pub(crate) fn id(&self) -> NodeId {
        self.status.lock().core.id
    }

    /// Returns the last published leader, for a client whose request is refused.
    pub(crate) fn leader_to_ask(&self, reason: RefusalReason) -> Option<NodeId> {
        let core = &self.status.lock().core;
        // A node that has stopped is not the leader any more, even if it was when it last published its status.
        core.leader.filter(|leader| reason != RefusalReason::Stopped || *leader != core.id)
    }

    /// Returns the last published status, with the newest values that are known without the loop.
    pub(crate) fn status(&self) -> NodeStatus {
        let mut status = self.status.lock().clone();
        status.counters.messages_dropped = self.messages_dropped.load(Ordering::Relaxed);
        status.counters.requests_refused += self.requests_refused.load(Ordering::Relaxed);
        status.stopped = self.stop_reason();
        status.addresses = self.addresses.get().map(|addresses| addresses()).unwrap_or_default();
        status
    }

    /// Returns the number of requests and messages that were dropped because the channels were full.
    pub(crate) fn rejected_count(&self) -> u64 {
        self.requests_refused.load(Ordering::Relaxed) + self.messages_dropped.load(Ordering::Relaxed)
    }

    /// Records why the node has stopped. Only the first reason is kept.
    pub(crate) fn record_stopped(&self, reason: StopReason) {
        self.stopped.get_or_init(|| reason);
        self.notifier.tell();
    }

    /// Records which part did not end in time. Only the first one is kept.
    pub(crate) fn record_hung(&self, part: Part) {
        self.hung.get_or_init(|| part);
    }

    pub(crate) fn hung(&self) -> Option<Part> {
        self.hung.get().copied()
    }

    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        self.stopped.get().cloned()
    }
}
