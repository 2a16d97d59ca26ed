//! The handle through which clients and transports access a running node.

pub(crate) mod ext;
pub(crate) mod leadership_changes;
mod membership;
pub(crate) mod status_changes;

use std::{fmt, marker::PhantomData, sync::Arc};

use bytes::Bytes;

use self::{ext::HandleExt as _, leadership_changes::LeadershipChanges, status_changes::StatusChanges};
use crate::{
    consensus::{Envelope, LogIndex, NodeId, SnapshotStatus, Term},
    driver::{
        inputs::{Control, Request, TransportReport},
        reads::{Read, ReadKind},
    },
    env::Instant,
    error::StopReason,
    export::Export,
    host::{event::Event, quiesce::QuiesceSignal, shared::Shared},
    metrics::{
        Encoder, MetricSource, Metrics,
        node::{NodeMetrics, RequestMetrics},
    },
    request::{
        batch::{Outcomes, Waiter},
        consistency::Consistency,
        outcome::Outcome,
        ticket::{Completion, Ticket},
    },
    state_machine::{StateMachine, extension::EncodingBudget},
    status::NodeStatus,
    transport::Inbox,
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
    ///
    /// A follower reports a definite outcome whenever the leader would. The outcome may be unknown if all
    /// retransmissions are lost, if the leader's rejection is lost, if its acceptance is lost while the follower lags,
    /// or if the follower has to catch up from a snapshot.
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
        self.propose_batch(
            commands.into_iter().map(Into::into).collect(),
            None,
            Outcomes::count,
            Outcomes::all,
        )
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
        self.propose_batch(vec![command.into()], Some(term), Outcomes::count, Outcomes::only)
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
        let (waiter, ticket) = self.waiter(1, |metrics| &metrics.queries, Outcomes::count, Outcomes::only);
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

impl<S> Handle<S> {
    pub(super) const fn new(shared: Arc<Shared>) -> Self {
        Self { shared, state_machine: PhantomData }
    }

    /// Copies the whole state, for example for a backup. This works on followers too. With
    /// [`Consistency::Linearizable`], the copy includes the effect of every command that any client knew to be applied
    /// before this call. If the majority is lost, use [`Consistency::AtLeast`] with the commit index from the
    /// [status](Self::status), and then [`Export::recover`], which adds the later commands from the log.
    ///
    /// An export costs the node as much as starting a snapshot ([`StateMachine::snapshot`]). The node writes
    /// nothing to disk and does not change its log. The caller's thread [writes](Export::write) the copy.
    pub fn export(&self, consistency: Consistency) -> Ticket<Export> {
        self.read(ReadKind::Export(EncodingBudget::unlimited()), consistency)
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

    /// Returns an index up to which this node's state machine has applied the log. Every reply or answer
    /// that this node returned before this call reflects only entries up to that index.
    pub fn last_applied(&self) -> LogIndex {
        self.shared.activity.last_applied()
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

    /// Returns the leader that this node knows of, or `None` if it knows of none or has stopped. This is the leader in the
    /// [status](Self::status), but much cheaper to get.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        if self.shared.has_stopped() { None } else { self.shared.leader() }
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
        self.shared.to_loop.send(Event::Signal(QuiesceSignal::WakeUp));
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

    /// Returns the waiter and ticket for a batch of `size` requests. An empty batch completes immediately
    /// and has no waiter.
    fn waiter<T: Send + 'static, R: Send + 'static>(
        &self,
        size: usize,
        kind: fn(&NodeMetrics) -> &RequestMetrics,
        count: impl FnOnce(&Outcomes<T>) -> usize + Send + 'static,
        convert: fn(Outcomes<T>) -> Outcome<R>,
    ) -> (Option<Waiter>, Ticket<R>) {
        let (completion, ticket) = self.ticket();
        let metrics = Arc::clone(&self.shared.metrics);
        let begin = Instant::now();
        if size == 0 {
            completion.complete(convert(Outcomes::new(0)));
            return (None, ticket);
        }
        let waiter = Waiter::new(size, move |outcomes| {
            kind(&metrics).record(&outcomes.combined(), begin.elapsed(), count(&outcomes));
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
