//! The handle with which clients and transports reach a running node.

pub(crate) mod leadership_changes;
mod membership;
pub(crate) mod status_changes;

use std::{
    fmt,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use self::{leadership_changes::LeadershipChanges, status_changes::StatusChanges};
use crate::{
    applier::activity::Call,
    consensus::{Envelope, LogIndex, NodeId, SnapshotStatus, Term},
    driver::{
        proposals::Proposal,
        reads::{Read, ReadKind},
    },
    env::{Instant, sync::Mutex},
    error::StopReason,
    export::Export,
    main_loop::{
        event::{Control, Event, Request, TransportReport},
        shared::Shared,
    },
    metrics::{
        Encoder, MetricSource, Metrics,
        node::{NodeMetrics, RequestMetrics, Totals},
    },
    quiesce::QuiesceSignal,
    request::{
        batch::{Outcomes, Waiter},
        consistency::Consistency,
        outcome::{Outcome, RejectionReason},
        ticket::{Completion, Ticket},
    },
    state_machine::StateMachine,
    status::NodeStatus,
    transport::Inbox,
    typed::{Replicated, Typed},
};

/// Proposes commands to a running node, asks its state machine, and changes the membership. Clones refer to
/// the same node.
///
/// No method blocks, except for those that take a timeout. A request returns a [`Ticket`] for its outcome.
pub struct Handle<S> {
    pub(super) shared: Arc<Shared>,
    state_machine: PhantomData<fn(S)>,
}

impl<S: StateMachine> Handle<S> {
    /// Proposes a command. A follower forwards it to the leader.
    ///
    /// If no leader is known, the command is refused at once or waits for a leader, depending on
    /// [`Options::leader_timeout`](crate::Options::leader_timeout). While the leader stays the
    /// same, the commands of one caller are applied in the order in which they were proposed.
    pub fn propose(&self, command: impl Into<Bytes>) -> Ticket<S::Response> {
        let (completion, ticket) = self.ticket();
        self.shared.propose(command.into(), completion);
        ticket
    }

    /// Proposes many commands at once, which are applied in this order. One ticket returns the responses to
    /// all of them.
    ///
    /// This is cheaper than many calls of [`propose`](Self::propose). A leader accepts either all of the
    /// commands or none. If it loses its leadership after that, it is possible that only the first ones are
    /// applied: see [`PartlyApplied`](crate::UnknownReason::PartlyApplied). A follower forwards them in one
    /// message, and refuses them if they are [too large](RejectionReason::TooLarge) for that.
    pub fn propose_all<C: Into<Bytes>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Ticket<Vec<S::Response>> {
        self.propose_batch(commands.into_iter().map(Into::into).collect(), None, Outcomes::all)
    }

    /// Proposes a command only if this node is the leader of `term`. The command is never forwarded to
    /// another leader. If this node does not lead `term`, the command is refused with
    /// [`NotLeaderInTerm`](RejectionReason::NotLeaderInTerm), and does not get into any log.
    ///
    /// Use this in a service whose leader reads the state and decides on commands from it, such as a
    /// scheduler. After it has read the state, another node may become the leader for a while and change the
    /// state, and then this node may become the leader again. Its command would then be based on an old
    /// state. So note the term first, then read, and then propose the command in that term:
    ///
    /// ```
    /// # use quorate_node::{Handle, Outcome, StateMachine, Ticket};
    /// # fn example<S: StateMachine<Query = (), Answer = u64>>(handle: &Handle<S>) -> Option<Ticket<S::Response>> {
    /// let term = handle.status().core.hard_state.term;
    /// let Ok(Outcome::Applied(count)) = handle.query(()).wait(std::time::Duration::from_secs(1)) else {
    ///     return None; // no leader has answered in time
    /// };
    /// let ticket = handle.propose_in_term(term, (count + 1).to_string());
    /// # Some(ticket)
    /// # }
    /// ```
    ///
    /// This protects against other leaders, but not against other clients: their commands may still be
    /// applied in between during the same term. If that can happen, include the expected state in the
    /// command, and have the state machine compare it.
    pub fn propose_in_term(&self, term: Term, command: impl Into<Bytes>) -> Ticket<S::Response> {
        self.propose_batch(vec![command.into()], Some(term), Outcomes::only)
    }

    /// Queries the state machine. The query is linearizable: the answer includes the effect of every command
    /// that any client knew to be applied before this call. Nothing is written to the log.
    ///
    /// If there is no leader, the query waits for one, at most for
    /// [`Options::leader_timeout`](crate::Options::leader_timeout).
    pub fn query(&self, query: S::Query) -> Ticket<S::Answer> {
        self.query_at(query, Consistency::Linearizable)
    }

    /// Queries the state machine. `consistency` determines how current the answer must be: see
    /// [`Consistency`].
    pub fn query_at(&self, query: S::Query, consistency: Consistency) -> Ticket<S::Answer> {
        let (waiter, ticket) = self.waiter(1, |metrics| &metrics.queries, Outcomes::only);
        if let Some(waiter) = waiter {
            self.shared.request(Request::Read(Read {
                kind: ReadKind::Query(Box::new(query)),
                consistency,
                waiter,
            }));
        }
        ticket
    }
}

impl<R: Replicated<Query: Send>> Handle<Typed<R>> {
    /// Answers a query with [`Replicated::query`]. The answer is `None` if that method panics.
    pub fn query_typed(&self, query: R::Query, consistency: Consistency) -> Ticket<Option<R::Answer>> {
        let (completion, ticket) = self.ticket();
        let answer = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&answer);
        let read = Box::new(move |state: &R| *shared.lock() = Some(state.query(query)));
        self.query_at(read, consistency).on_done(move |outcome| {
            completion.complete(outcome.map(|()| answer.lock().take()));
        });
        ticket
    }
}

impl<S> Handle<S> {
    pub(super) const fn new(shared: Arc<Shared>) -> Self {
        Self { shared, state_machine: PhantomData }
    }

    /// Copies the whole state, for example for a backup. The copy includes the effect of every command that
    /// any client knew to be applied before this call. This works on followers too.
    ///
    /// For the node, this is as expensive as beginning a snapshot ([`StateMachine::snapshot`]). It writes
    /// nothing to its disk, and does not change its log. The caller's thread [writes](Export::write) the
    /// copy.
    pub fn export(&self) -> Ticket<Export> {
        self.export_at(Consistency::Linearizable)
    }

    /// Makes a snapshot of this node's state now, and compacts its log. The outcome is the index of the last
    /// entry in the snapshot, when that is durable. It contains all that this node had applied at the call.
    /// No earlier entries stay, except those that a leader's followers may still need.
    pub fn snapshot(&self) -> Ticket<LogIndex> {
        self.request(Request::Snapshot)
    }

    /// Returns the id of the node.
    pub fn id(&self) -> NodeId {
        self.shared.id
    }

    /// Like [`export`](Self::export). `consistency` says how current the copy must be. If the majority is
    /// lost, ask for [`Consistency::AtLeast`] the commit index in the [status](Self::status).
    pub fn export_at(&self, consistency: Consistency) -> Ticket<Export> {
        self.read(ReadKind::Export, consistency)
    }

    /// Returns an index up to which the state machine of this node has applied the log. Answers that it gave
    /// before this call do not depend on later entries.
    pub fn last_applied(&self) -> LogIndex {
        self.shared.activity.last_applied()
    }

    /// Returns totals since the node was started, for all nodes of its [`Host`](crate::Host) together.
    pub fn totals(&self) -> Totals {
        self.shared.metrics.totals()
    }

    /// Tells the node to transfer its leadership and then stop, without waiting for it. Use this to stop many
    /// nodes at the same time.
    pub fn begin_stop(&self) {
        self.shared.to_loop.control(Control::TransferAndStop);
    }

    /// Transfers leadership to `to` (thesis §3.10). Only the leader accepts this. The outcome is `Applied`
    /// when `to` has become the leader. If it has not within an election timeout, the transfer [has
    /// failed](RejectionReason::NotTransferred). Commands may be refused for a moment meanwhile. If `to` leads
    /// already, any node confirms that with a quorum.
    pub fn transfer_leader(&self, to: NodeId) -> Ticket<()> {
        self.request(|completion| Request::TransferLeader(to, completion))
    }

    /// Makes the node start an election now, without waiting for its timer. [`status`](Self::status) shows
    /// whether it has won.
    pub fn campaign(&self) {
        self.shared.to_loop.control(Control::Campaign);
    }

    /// Returns the latest status of the node. The node updates it in every tick, and when the leader or the
    /// membership changes.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    /// Returns an iterator over the status of the node, with a new item whenever something important has
    /// changed: see [`StatusChanges`].
    #[must_use]
    pub fn status_changes(&self) -> StatusChanges {
        StatusChanges { node: Arc::clone(&self.shared), last: None }
    }

    /// Returns an iterator that reports when this node becomes the leader and when it stops being the leader.
    /// Use it for work that only one node may do at a time, such as running a scheduler or writing to a
    /// shared disk. See [`LeadershipChanges`].
    ///
    /// After the first call, this node sends heartbeats in every tick while it is the leader, to confirm that
    /// it still is.
    #[must_use]
    pub fn leadership(&self) -> LeadershipChanges {
        let changes = LeadershipChanges::new(&self.shared);
        // A quiesced leader sends no heartbeats, so it would have no guard.
        self.shared.to_loop.control(Control::Quiesce(QuiesceSignal::WakeUp));
        changes
    }

    /// Returns the node's metrics, which can be rendered for Prometheus. Other parts of the program can add
    /// their own metrics to them.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let mut metrics = Metrics::new(self.shared.id, Handle::<()>::new(Arc::clone(&self.shared)));
        metrics.added = Arc::clone(self.shared.metric_sources.get_or_init(Arc::default));
        metrics
    }

    /// Returns the reason why the node has stopped, or `None` while it is running.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.shared.stop_reason()
    }

    /// Returns the waiter for a batch of `count` requests, and its ticket. An empty batch is done at once,
    /// and has no waiter.
    fn waiter<T: Send + 'static, R: Send + 'static>(
        &self,
        count: usize,
        kind: fn(&NodeMetrics) -> &RequestMetrics,
        convert: fn(Outcomes<T>) -> Outcome<R>,
    ) -> (Option<Waiter>, Ticket<R>) {
        let (completion, ticket) = self.ticket();
        let metrics = Arc::clone(&self.shared.metrics);
        let begin = Instant::now();
        if count == 0 {
            completion.complete(convert(Outcomes::new(0)));
            return (None, ticket);
        }
        let waiter = Waiter::new(count, move |outcomes| {
            kind(&metrics).record(&outcomes.combined(), begin.elapsed(), count);
            completion.fill(convert(outcomes))
        });
        (Some(waiter), ticket)
    }

    fn read<T: Send + 'static>(&self, kind: ReadKind, consistency: Consistency) -> Ticket<T> {
        let (completion, ticket) = self.ticket();
        let waiter = Waiter::new(1, |outcomes| completion.fill(outcomes.only()));
        self.shared.request(Request::Read(Read { kind, consistency, waiter }));
        ticket
    }

    fn request<T>(&self, request: impl FnOnce(Completion<T>) -> Request) -> Ticket<T> {
        let (completion, ticket) = self.ticket();
        self.shared.request(request(completion));
        ticket
    }

    /// Holds back new commands for `time`, for example to copy several groups at one instant. A time of zero ends
    /// the pause. Commands that other nodes forward are not held back.
    ///
    /// The outcome is the commit index once the earlier commands are decided, or else after half of `time`.
    pub fn pause_commands(&self, time: Duration) -> Ticket<LogIndex> {
        self.request(|completion| Request::Pause(time, completion))
    }

    /// Returns a ticket that is applied when the [status](Self::status) names another leader than now. It
    /// stays pending if the node stops.
    pub fn next_leader(&self) -> Ticket<()> {
        let (completion, ticket) = self.ticket();
        let mut waiters = self.shared.leader_waiters.lock();
        waiters.retain(|waiter| !waiter.is_abandoned());
        waiters.push(completion);
        ticket
    }

    /// Returns whether this thread is inside a call of this node's state machine, or inside a callback that
    /// its applier or a main loop makes. If it waited for the node, it would wait for itself.
    pub fn would_deadlock(&self) -> bool {
        self.shared.activity.role().needs_this_thread()
    }

    pub(crate) fn ticket<T>(&self) -> (Completion<T>, Ticket<T>) {
        Completion::ticket_of(self.shared.activity.role())
    }

    /// Stops the node at once, without a leadership transfer. [`stop_reason`](Self::stop_reason) then returns `reason`.
    pub fn fail(&self, reason: StopReason) {
        self.shared.to_loop.send(Event::Stop(reason));
    }
}

/// If the node's queue is full, a message or a report is dropped. Raft sends messages again, and needs none
/// of the reports. Snapshots, the ends of their transfers, and reports of a server that is down have room of
/// their own.
impl<S: 'static> Inbox for Handle<S> {
    fn deliver(&self, envelope: Envelope) {
        self.shared.deliver(Event::Message(envelope));
    }

    fn report_unreachable(&self, node: NodeId) {
        self.shared.deliver(Event::Transport(TransportReport::Unreachable(node)));
    }

    fn report_down(&self, server: NodeId) {
        self.shared.deliver(Event::Transport(TransportReport::Down(server)));
    }

    fn report_snapshot(&self, node: NodeId, status: SnapshotStatus) {
        self.shared.deliver(Event::Transport(TransportReport::Snapshot(node, status)));
    }
}

impl<S: 'static> MetricSource for Handle<S> {
    fn collect(&self, out: &mut Encoder<'_>) {
        self.status().collect(out);
        self.collect_host(out);
    }
}

impl<S> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.shared))
    }
}

impl<S> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("status", &self.status()).finish()
    }
}

/// What only the crate `quorate` needs from its nodes.
pub trait HandleExt<S> {
    /// Proposes commands together. `convert` makes the ticket's outcome from theirs.
    fn propose_batch<R: Send + 'static>(
        &self,
        commands: Vec<Bytes>,
        term: Option<Term>,
        convert: fn(Outcomes<S::Response>) -> Outcome<R>,
    ) -> Ticket<R>
    where
        S: StateMachine;

    /// Like [`query_at`](Handle::query_at), but the metrics do not count it. A server's queries to its nodes
    /// are not those of its clients, which it [records](Self::record_queries) itself.
    fn query_uncounted(&self, query: S::Query, consistency: Consistency) -> Ticket<S::Answer>
    where
        S: StateMachine;

    /// Answers a query from the current state, before the committed entries that wait for the state machine.
    fn query_urgently(&self, query: S::Query) -> Ticket<S::Answer>
    where
        S: StateMachine;

    /// Counts `count` queries with this outcome in the metrics.
    fn record_queries<T>(&self, outcome: &Outcome<T>, took: Duration, count: usize);

    /// Like [`snapshot`](Handle::snapshot), for the entries up to `last`, which leave the log even if followers
    /// lack them.
    fn discard_log(&self, last: LogIndex) -> Ticket<LogIndex>;

    /// Returns what the state machine is doing, and a number that grows whenever it makes progress.
    fn current_call(&self) -> Option<(Call, u64)>;

    /// Returns the number of the sync that runs on another thread, if one does.
    fn current_sync(&self) -> Option<u64>;

    /// Returns whether the node is quiesced, and has neither failed nor stopped.
    fn is_idle(&self) -> bool;

    /// Adds the metrics that all nodes of the [`Host`](crate::Host) share.
    fn collect_host(&self, out: &mut Encoder<'_>);

    /// Returns how many entries the nodes of named groups on the [`Host`](crate::Host) have ever applied.
    fn group_entries_applied(&self) -> u64;
}

impl<S> HandleExt<S> for Handle<S> {
    fn propose_batch<R: Send + 'static>(
        &self,
        commands: Vec<Bytes>,
        term: Option<Term>,
        convert: fn(Outcomes<S::Response>) -> Outcome<R>,
    ) -> Ticket<R>
    where
        S: StateMachine,
    {
        let (waiter, ticket) = self.waiter(commands.len(), |metrics| &metrics.commands, convert);
        // Check the commands here and not in the loop. The state machine may have to decode them, and the
        // threads of clients can do that in parallel.
        let is_known = commands.iter().all(|command| (self.shared.check)(command).is_ok());
        let Some(waiter) = waiter else { return ticket };
        let request = Request::Propose(Proposal { commands, term, waiter });
        if is_known {
            self.shared.request(request);
        } else {
            self.shared.reject(request, RejectionReason::UnknownCommand);
        }
        ticket
    }

    fn query_uncounted(&self, query: S::Query, consistency: Consistency) -> Ticket<S::Answer>
    where
        S: StateMachine,
    {
        self.read(ReadKind::Query(Box::new(query)), consistency)
    }

    fn query_urgently(&self, query: S::Query) -> Ticket<S::Answer>
    where
        S: StateMachine,
    {
        self.read(ReadKind::UrgentQuery(Box::new(query)), Consistency::Local)
    }

    fn record_queries<T>(&self, outcome: &Outcome<T>, took: Duration, count: usize) {
        self.shared.metrics.queries.record(outcome, took, count);
    }

    fn discard_log(&self, last: LogIndex) -> Ticket<LogIndex> {
        let (completion, ticket) = self.ticket();
        self.shared.to_loop.control(Control::DiscardLog(last, completion));
        ticket
    }

    fn current_call(&self) -> Option<(Call, u64)> {
        self.shared.activity.current()
    }

    fn current_sync(&self) -> Option<u64> {
        self.shared.activity.current_sync()
    }

    fn is_idle(&self) -> bool {
        self.shared.is_idle()
    }

    fn collect_host(&self, out: &mut Encoder<'_>) {
        self.shared.metrics.collect(out);
    }

    fn group_entries_applied(&self) -> u64 {
        self.shared.metrics.group_entries.load(Ordering::Relaxed)
    }
}
