//! The handle through which clients and transports access a running node.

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
        outcome::Outcome,
        ticket::{Completion, Ticket},
    },
    state_machine::StateMachine,
    status::NodeStatus,
    transport::Inbox,
    typed::{Replicated, Typed},
};

/// Proposes commands to a running node, queries its state machine, and changes the membership. Clones refer
/// to the same node.
///
/// A method blocks only if it takes a timeout. Other requests return a [`Ticket`] for their outcome.
pub struct Handle<S> {
    pub(super) shared: Arc<Shared>,
    state_machine: PhantomData<fn(S)>,
}

impl<S: StateMachine> Handle<S> {
    /// Proposes a command. A follower forwards it to the leader.
    ///
    /// If no leader is known, the command waits for one for up to
    /// [`Options::leader_timeout`](crate::Options::leader_timeout). As long as the leader does not change, a
    /// caller's commands are applied in the order proposed.
    pub fn propose(&self, command: impl Into<Bytes>) -> Ticket<S::Reply> {
        let (completion, ticket) = self.ticket();
        self.shared.propose(command.into(), completion);
        ticket
    }

    /// Proposes a batch of commands, which are applied in order. A single ticket returns all replies.
    ///
    /// Batching is cheaper than calling [`propose`](Self::propose) repeatedly. A leader accepts either all of
    /// the commands or none. If it then loses leadership, only a prefix might be applied: see
    /// [`PartlyApplied`](crate::UnknownReason::PartlyApplied). A follower forwards the batch in one message,
    /// and rejects it if it is [too large](crate::RejectionReason::TooLarge).
    pub fn propose_all<C: Into<Bytes>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Ticket<Vec<S::Reply>> {
        self.propose_batch(commands.into_iter().map(Into::into).collect(), None, Outcomes::all)
    }

    /// Proposes a command only if this node is the leader in `term`. Otherwise the command is rejected with
    /// [`NotLeaderInTerm`](crate::RejectionReason::NotLeaderInTerm) and never enters any log. It is never forwarded
    /// to another leader.
    ///
    /// Use this in a service whose leader derives commands from the state it reads, such as a scheduler.
    /// After the read, another node may become the leader and change the state before this node regains
    /// leadership. The command would then be based on a stale read. To prevent this, record the term, then
    /// read, then propose in that term:
    ///
    /// ```
    /// # use quorate_node::{Handle, Outcome, StateMachine, Ticket};
    /// # fn example<S: StateMachine<Query = (), Answer = u64>>(handle: &Handle<S>) -> Option<Ticket<S::Reply>> {
    /// let term = handle.status().core.hard_state.term;
    /// let Ok(Outcome::Applied(count)) = handle.query(()).wait(std::time::Duration::from_secs(1)) else {
    ///     return None; // no leader responded in time
    /// };
    /// let ticket = handle.propose_in_term(term, (count + 1).to_string());
    /// # Some(ticket)
    /// # }
    /// ```
    ///
    /// The term check protects against other leaders, but not against other clients, whose commands may still
    /// be applied between the read and the proposal. If that can happen, include the expected state in the
    /// command and have the state machine compare it.
    pub fn propose_in_term(&self, term: Term, command: impl Into<Bytes>) -> Ticket<S::Reply> {
        self.propose_batch(vec![command.into()], Some(term), Outcomes::only)
    }

    /// Queries the state machine. The query is linearizable: the answer includes the effect of every command
    /// that any client knew to be applied before this call. Nothing is written to the log.
    ///
    /// If there is no leader, the query waits up to
    /// [`Options::leader_timeout`](crate::Options::leader_timeout) for one.
    pub fn query(&self, query: S::Query) -> Ticket<S::Answer> {
        self.query_at(query, Consistency::Linearizable)
    }

    /// Queries the state machine at the given [`Consistency`] level.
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
    /// An export costs the node as much as starting a snapshot ([`StateMachine::snapshot`]). The node writes
    /// nothing to disk and does not change its log. The caller's thread [writes](Export::write) the copy.
    pub fn export(&self) -> Ticket<Export> {
        self.export_at(Consistency::Linearizable)
    }

    /// Takes a snapshot of this node's state and compacts its log. Once the snapshot is durable, the ticket
    /// completes with its last index. The snapshot covers everything that this node had applied at the time
    /// of the call. Earlier entries are deleted, except for any that a leader's followers may still need.
    pub fn snapshot(&self) -> Ticket<LogIndex> {
        self.request(Request::Snapshot)
    }

    /// Returns the node's ID.
    pub fn id(&self) -> NodeId {
        self.shared.id
    }

    /// Like [`export`](Self::export), but at the given consistency level. If the majority is lost, use
    /// [`Consistency::AtLeast`] with the commit index from the [status](Self::status).
    pub fn export_at(&self, consistency: Consistency) -> Ticket<Export> {
        self.read(ReadKind::Export, consistency)
    }

    /// Returns an index up to which this node's state machine has applied the log. Every reply or answer
    /// that this node returned before this call reflects only entries up to that index.
    pub fn last_applied(&self) -> LogIndex {
        self.shared.activity.last_applied()
    }

    /// Returns cumulative totals since startup, summed over all nodes on this node's [`Host`](crate::Host).
    pub fn totals(&self) -> Totals {
        self.shared.metrics.totals()
    }

    /// Tells the node to transfer leadership and then stop, and returns immediately. Use this to stop many
    /// nodes concurrently.
    pub fn begin_stop(&self) {
        self.shared.to_loop.control(Control::TransferAndStop);
    }

    /// Transfers leadership to `to` (thesis §3.10). Only the leader accepts this request. The outcome is
    /// `Applied` once `to` is the leader. If that takes longer than an election timeout, the transfer
    /// [fails](crate::RejectionReason::NotTransferred). Commands may be rejected briefly during the transfer. If
    /// `to` is already the leader, any node accepts the request and confirms this with a quorum.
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

    /// Returns an iterator that yields the node's status after each significant change. See
    /// [`StatusChanges`].
    #[must_use]
    pub fn status_changes(&self) -> StatusChanges {
        StatusChanges { node: Arc::clone(&self.shared), last: None }
    }

    /// Returns an iterator that reports when this node gains or loses leadership. Use it for work that only
    /// one node may do at a time, such as running a scheduler or writing to a shared disk. See
    /// [`LeadershipChanges`].
    ///
    /// After the first call, this node sends heartbeats on every tick while it is the leader, to confirm its
    /// leadership.
    #[must_use]
    pub fn leadership(&self) -> LeadershipChanges {
        let changes = LeadershipChanges::new(&self.shared);
        // Wake the node: a quiesced leader sends no heartbeats, so it would never get a guard.
        self.shared.to_loop.control(Control::Quiesce(QuiesceSignal::WakeUp));
        changes
    }

    /// Returns the node's metrics, which can be rendered for Prometheus. The application can add its own
    /// metrics.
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

    /// Returns the waiter and ticket for a batch of `count` requests. An empty batch completes immediately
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
        let waiter = Waiter::separate(completion, Box::new(|_, _| {}));
        self.shared.request(Request::Read(Read { kind, consistency, waiter }));
        ticket
    }

    fn request<T>(&self, request: impl FnOnce(Completion<T>) -> Request) -> Ticket<T> {
        let (completion, ticket) = self.ticket();
        self.shared.request(request(completion));
        ticket
    }

    /// Holds back new commands for `time`, for example to copy several groups at the same point in time. A
    /// duration of zero lifts the pause. Commands forwarded by other nodes are not held back.
    ///
    /// The ticket completes with the commit index once earlier commands are decided, or after `time / 2`,
    /// whichever comes first. A later call replaces the pause, and rejects this ticket if it is still pending.
    pub fn pause_commands(&self, time: Duration) -> Ticket<LogIndex> {
        self.request(|completion| Request::Pause(time, completion))
    }

    /// Returns a ticket that completes when the [status](Self::status) next shows a new leader. Losing the
    /// leader does not complete the ticket, and it stays pending if the node stops.
    pub fn next_leader(&self) -> Ticket<()> {
        let (completion, ticket) = self.ticket();
        let mut waiters = self.shared.leader_waiters.lock();
        waiters.retain(|waiter| !waiter.is_abandoned());
        waiters.push(completion);
        ticket
    }

    /// Returns whether blocking on this node would deadlock the current thread. That is the case inside this
    /// node's state machine, and inside a callback run by its applier or by a main loop.
    pub fn would_deadlock(&self) -> bool {
        self.shared.activity.role().needs_this_thread()
    }

    pub(crate) fn ticket<T>(&self) -> (Completion<T>, Ticket<T>) {
        Completion::ticket_of(self.shared.activity.role())
    }

    /// Stops the node immediately, without a leadership transfer. [`stop_reason`](Self::stop_reason) then
    /// returns `reason`.
    pub fn fail(&self, reason: StopReason) {
        self.shared.to_loop.send(Event::Stop(reason));
    }
}

/// Messages and reports are dropped if the node's queue is full. Raft retransmits messages and does not
/// depend on reports. Snapshots, final snapshot transfer results and server-down reports have reserved
/// capacity.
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

/// Node operations for internal use by the `quorate` crate.
pub trait HandleExt<S> {
    /// Proposes commands as a batch. `convert` combines their outcomes into the ticket's outcome.
    fn propose_batch<R: Send + 'static>(
        &self,
        commands: Vec<Bytes>,
        term: Option<Term>,
        convert: fn(Outcomes<S::Reply>) -> Outcome<R>,
    ) -> Ticket<R>
    where
        S: StateMachine;

    /// Like [`query_at`](Handle::query_at), but not counted in the metrics. A server's queries to its nodes
    /// are distinct from client queries, so the server [records](Self::record_queries) the latter itself.
    fn query_uncounted(&self, query: S::Query, consistency: Consistency) -> Ticket<S::Answer>
    where
        S: StateMachine;

    /// Answers a query from the current state, ahead of committed entries that are waiting to be applied.
    fn query_urgently(&self, query: S::Query) -> Ticket<S::Answer>
    where
        S: StateMachine;

    /// Counts `count` queries with this outcome in the metrics.
    fn record_queries<T>(&self, outcome: &Outcome<T>, took: Duration, count: usize);

    /// Like [`snapshot`](Handle::snapshot), but removes the entries up to `last` from the log even if
    /// followers still need them.
    fn discard_log(&self, last: LogIndex) -> Ticket<LogIndex>;

    /// Returns what the state machine is doing, and a number that grows whenever it makes progress.
    fn current_call(&self) -> Option<(Call, u64)>;

    /// Returns the sequence number of the background sync in progress, if any.
    fn current_sync(&self) -> Option<u64>;

    /// Returns whether the node is quiesced, and has neither failed nor stopped.
    fn is_idle(&self) -> bool;

    /// Adds the metrics that all nodes of the [`Host`](crate::Host) share.
    fn collect_host(&self, out: &mut Encoder<'_>);

    /// Returns the total number of entries applied by named groups on the [`Host`](crate::Host).
    fn group_entries_applied(&self) -> u64;
}

impl<S> HandleExt<S> for Handle<S> {
    fn propose_batch<R: Send + 'static>(
        &self,
        commands: Vec<Bytes>,
        term: Option<Term>,
        convert: fn(Outcomes<S::Reply>) -> Outcome<R>,
    ) -> Ticket<R>
    where
        S: StateMachine,
    {
        let (waiter, ticket) = self.waiter(commands.len(), |metrics| &metrics.commands, convert);
        // Check the commands here rather than in the main loop. Checking may require decoding, which client
        // threads can do in parallel.
        let checked = commands.iter().try_for_each(|command| self.shared.check(command));
        let Some(waiter) = waiter else { return ticket };
        let request = Request::Propose(Proposal { commands, term, waiter });
        match checked {
            Ok(()) => self.shared.request(request),
            Err(reason) => self.shared.reject(request, reason),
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
