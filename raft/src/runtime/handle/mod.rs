//! The handle with which clients and transports reach a running node.

mod inbox;
mod rebuild;
pub(crate) mod status_changes;
mod watchdog;

use std::{
    collections::BTreeMap,
    fmt,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use super::request::{
    completion::Completion,
    consistency::Consistency,
    outcome::{Outcome, RefusalReason},
    ticket::Ticket,
};
use crate::{
    consensus::{ConfChange, LogIndex, Membership, NodeId, Term},
    env::channel::TrySendError,
    metrics::{MetricSource, Metrics, Page},
    runtime::{
        clock::SystemClock,
        driver::{jobs::Questions, membership::goal::MembershipGoal, requests::exports::Export},
        error::{Part, StopReason},
        leadership::LeadershipChanges,
        main_loop::mailbox::{Control, Request, RequestSender, Senders},
        metrics::Totals,
        quiesce::QuiesceSignal,
        status::NodeStatus,
    },
    state_machine::StateMachine,
};
use status_changes::StatusChanges;

/// Proposes commands to a running node, asks its state machine, and changes the membership. Clones refer to the same
/// node.
///
/// No method blocks. Callbacks run on the node's own threads, so they must be short and must not block either. If the
/// outcome is known at once, for example because the node has stopped, they run on the caller's thread.
pub struct Handle<S: StateMachine> {
    senders: Arc<Senders>,
    /// Whether threads of clients may run the node's loop.
    clients_run: bool,
    /// The node's clock.
    clock: SystemClock,
    state_machine: PhantomData<fn(S)>,
}

impl<S: StateMachine> Handle<S> {
    pub(crate) fn new(senders: Senders, clients_run: bool, clock: SystemClock) -> Self {
        Self { senders: Arc::new(senders), clients_run, clock, state_machine: PhantomData }
    }

    /// Proposes a command. A follower forwards it to the leader.
    ///
    /// If no leader is known, the command is refused at once or waits for a leader, depending on
    /// [`Options::request_timeout`](crate::runtime::Options::request_timeout). While the leader stays the
    /// same, the commands of one caller are applied in the order in which they were proposed.
    pub fn propose(&self, command: impl Into<Bytes>) -> Ticket<S::Response> {
        let (completion, ticket) = Completion::ticket();
        self.ask(Request::Propose { command: command.into(), client: completion.into() }, &ticket);
        ticket
    }

    /// Like [`propose`](Self::propose), with a callback for the outcome. The node calls it exactly once, even if it
    /// fails.
    pub fn propose_with(
        &self,
        command: impl Into<Bytes>,
        callback: impl FnOnce(Outcome<S::Response>) + Send + 'static,
    ) {
        let client = Completion::callback(callback).into();
        self.request(Request::Propose { command: command.into(), client });
    }

    /// Proposes many commands at once, which are applied in this order. One ticket returns the responses to all of
    /// them.
    ///
    /// This is cheaper than many calls of [`propose`](Self::propose). A leader accepts either all of the commands or
    /// none. If it loses its leadership after that, it is possible that only the first ones are applied: see
    /// [`PartlyApplied`](crate::runtime::UnknownReason::PartlyApplied).
    pub fn propose_all<C: Into<Bytes>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Ticket<Vec<S::Response>> {
        let commands: Vec<Bytes> = commands.into_iter().map(Into::into).collect();
        let (completion, ticket) = Completion::many(commands.len());
        self.ask(Request::ProposeAll { commands, client: completion.into() }, &ticket);
        ticket
    }

    /// Proposes a command only if this node is the leader of `term`. The command is never forwarded to another leader.
    /// If this node does not lead `term`, the command is refused with [`TermNotLed`](RefusalReason::TermNotLed), and
    /// does not get into any log.
    ///
    /// Use this in a service whose leader reads the state and decides on commands from it, such as a scheduler. After
    /// it has read the state, another node may become the leader for a while and change the state, and then this node
    /// may become the leader again. Its command would then be based on an old state. So note the term first, then read,
    /// and then propose the command in that term:
    ///
    /// ```
    /// # use quorate::{Handle, Outcome, StateMachine, Ticket};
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
    /// This protects against other leaders, but not against other clients: their commands may still be applied in
    /// between during the same term. If that can happen, include the expected state in the command, and have the state
    /// machine compare it.
    pub fn propose_in_term(&self, term: Term, command: impl Into<Bytes>) -> Ticket<S::Response> {
        let (completion, ticket) = Completion::ticket();
        self.request(Request::ProposeInTerm { term, command: command.into(), client: completion.into() });
        ticket
    }

    /// Queries the state machine. The query is linearizable: the answer includes the effect of every command that any
    /// client knew to be applied before this call. Nothing is written to the log.
    ///
    /// If there is no leader, the query waits for one, at most for
    /// [`Options::request_timeout`](crate::runtime::Options::request_timeout).
    pub fn query(&self, query: S::Query) -> Ticket<S::Answer> {
        self.query_at(query, Consistency::Linearizable)
    }

    /// Like [`query`](Self::query), with a callback for the outcome. The node calls it exactly once, even if it fails.
    pub fn query_with(&self, query: S::Query, callback: impl FnOnce(Outcome<S::Answer>) + Send + 'static) {
        self.query_for(query, Consistency::Linearizable, Completion::callback(callback));
    }

    /// Queries the state machine. `consistency` determines how current the answer must be: see [`Consistency`].
    pub fn query_at(&self, query: S::Query, consistency: Consistency) -> Ticket<S::Answer> {
        let (completion, ticket) = Completion::ticket();
        self.query_for(query, consistency, completion);
        ticket
    }

    /// Makes many queries at once, each as with [`query_at`](Self::query_at). One ticket returns all answers, in the
    /// order of the queries. This is cheaper than many calls.
    pub fn query_all(
        &self,
        queries: impl IntoIterator<Item = S::Query>,
        consistency: Consistency,
    ) -> Ticket<Vec<S::Answer>> {
        let queries: Vec<_> = queries.into_iter().collect();
        let (completion, ticket) = Completion::many(queries.len());
        let (questions, client) = (Questions::many(queries), completion.into());
        self.request(Request::Query { questions, consistency, client });
        ticket
    }

    /// Copies the whole state, for example for a backup. The copy includes the effect of every command that any client
    /// knew to be applied before this call. This works on followers too.
    ///
    /// For the node, this is as expensive as beginning a snapshot ([`StateMachine::snapshot`]). It writes nothing to
    /// its disk, and does not change its log. The caller's thread [writes](Export::write) the copy.
    pub fn export(&self) -> Ticket<Export> {
        let (completion, ticket) = Completion::ticket();
        self.request(Request::Export { completion });
        ticket
    }

    /// Holds new commands back for `time`, or ends that with a time of zero. The outcome is the commit index after the
    /// earlier commands.
    pub(crate) fn pause_commands(&self, time: Duration) -> Ticket<LogIndex> {
        let (completion, ticket) = Completion::ticket();
        self.request(Request::Pause { time, completion });
        ticket
    }

    /// Proposes a single change of membership. Only the leader accepts it. The outcome is the membership that is active
    /// when the change has been applied. For a change that needs two steps, this is the joint configuration. The ticket
    /// completes when the change is [settled](crate::RawNode::settled).
    ///
    /// A new voter counts towards the quorum at once, even if its log is still empty. Then the cluster may have to wait
    /// until it has caught up. [`add_voter`](Self::add_voter) avoids that.
    pub fn change_membership(&self, change: ConfChange) -> Ticket<Membership> {
        let (completion, ticket) = Completion::ticket();
        self.request(Request::ChangeMembership { change: Box::new(change), completion });
        ticket
    }

    /// Makes `node` a learner, which receives the log but has no vote. A voter loses its vote.
    ///
    /// Like every operation on the membership, only the leader accepts this, and only one at a time. The outcome is the
    /// membership that is active when the operation has finished. If nothing has to be changed, it finishes at once. If
    /// the leader loses its leadership meanwhile, the outcome is
    /// [unknown](crate::runtime::UnknownReason::LeadershipLost), and it is safe to ask again.
    ///
    /// A new node must be running already. Its storage must contain the membership with which the cluster began
    /// ([`MemStorage::with_voters`](crate::MemStorage::with_voters)), like the storage of the first nodes. The node
    /// learns of all later changes from the log.
    pub fn add_learner(&self, node: NodeId) -> Ticket<Membership> {
        self.operate(MembershipGoal::AddLearner(node))
    }

    /// Makes `node` a voter. A new node is first added as a learner, and promoted when it has caught up (thesis
    /// §4.2.1), so that the cluster never has to wait for it. If it does not catch up within
    /// [`Options::catch_up_rounds`](crate::runtime::Options::catch_up_rounds) and
    /// [`Options::catch_up_ticks`](crate::runtime::Options::catch_up_ticks), the operation
    /// [fails](crate::runtime::MembershipError::NotCaughtUp), and the node stays a learner.
    pub fn add_voter(&self, node: NodeId) -> Ticket<Membership> {
        self.operate(MembershipGoal::AddVoter(node))
    }

    /// Removes `node` from the cluster. A leader that removes itself steps down afterwards. The removed node may never
    /// learn that it was removed. Switch it off when the outcome is `Applied`. From then on, the other nodes do not
    /// need it.
    ///
    /// This also cancels an [`add_voter`](Self::add_voter) that waits for `node` to catch up.
    pub fn remove(&self, node: NodeId) -> Ticket<Membership> {
        self.operate(MembershipGoal::Remove(node))
    }

    /// Replaces `old` with `new` in one change. If `old` is a voter, `new` becomes a voter when it has caught up, as in
    /// [`add_voter`](Self::add_voter). If `old` is a learner, `new` becomes a learner.
    pub fn replace(&self, old: NodeId, new: NodeId) -> Ticket<Membership> {
        self.operate(MembershipGoal::Replace { old, new })
    }

    /// Replaces the whole membership in one change, when the new voters have caught up as in
    /// [`add_voter`](Self::add_voter). A node that is in both lists becomes a voter.
    pub fn set_membership(
        &self,
        voters: impl IntoIterator<Item = NodeId>,
        learners: impl IntoIterator<Item = NodeId>,
    ) -> Ticket<Membership> {
        let (voters, learners) = (voters.into_iter().collect(), learners.into_iter().collect());
        self.operate(MembershipGoal::Set { voters, learners })
    }

    fn operate(&self, goal: MembershipGoal) -> Ticket<Membership> {
        let (completion, ticket) = Completion::ticket();
        self.request(Request::Operate { goal, completion });
        ticket
    }

    /// Transfers leadership to `to` (thesis §3.10). Only the leader accepts this. The outcome is `Applied` when `to`
    /// has become the leader. If it has not within an election timeout, the transfer [has
    /// failed](RefusalReason::NotTransferred). Commands may be refused for a moment meanwhile.
    pub fn transfer_leader(&self, to: NodeId) -> Ticket<()> {
        let (completion, ticket) = Completion::ticket();
        self.request(Request::TransferLeader { to, completion });
        ticket
    }

    fn query_for(&self, query: S::Query, consistency: Consistency, completion: Completion<S::Answer>) {
        let (questions, client) = (Questions::one(query), completion.into());
        self.request(Request::Query { questions, consistency, client });
    }

    /// Sends a request. If this thread will probably wait for `ticket` at once, it may run the node's loop itself.
    fn ask<T>(&self, request: Request, ticket: &Ticket<T>) {
        if ticket.record_request_start() && self.clients_run {
            self.send(request, |requests, request| requests.send_and_run(request, || ticket.is_done()));
        } else {
            self.request(request);
        }
    }

    fn request(&self, request: Request) {
        self.send(request, RequestSender::send);
    }

    fn send(
        &self,
        request: Request,
        send: impl FnOnce(&RequestSender, Request) -> Result<(), TrySendError<Request>>,
    ) {
        let (mut request, reason) = match send(&self.senders.requests, request) {
            Ok(()) => return,
            Err(TrySendError::Full(request)) => (request, RefusalReason::Busy),
            Err(TrySendError::Disconnected(request)) => (request, RefusalReason::Stopped),
        };
        if reason == RefusalReason::Busy {
            self.senders.shared.requests_refused.fetch_add(1, Ordering::Relaxed);
        }
        request.measure_for(&self.senders.shared.metrics);
        request.refuse(reason, self.senders.shared.leader_to_ask(reason));
    }

    /// Makes the node start an election now, without waiting for its timer. [`status`](Self::status) shows whether it
    /// has won.
    pub fn campaign(&self) {
        self.tell(Control::Campaign);
    }

    /// Returns an index up to which the state machine of this node has applied the log. Answers that it gave before this
    /// call do not depend on later entries.
    pub(crate) fn reached(&self) -> LogIndex {
        self.senders.shared.reached()
    }

    /// Returns whether requests pile up in the node, so that more of them would only make all of them wait longer.
    pub(crate) fn is_congested(&self) -> bool {
        self.senders.shared.is_congested.load(Ordering::Relaxed)
    }

    /// Returns the latest status of the node. The node updates it in every tick, and when the leader or the membership
    /// changes.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let mut status = self.senders.shared.status();
        status.queued_requests = self.senders.requests.len();
        status.queued_messages = self.senders.peers.len();
        status
    }

    /// Has the status include the addresses of the members. If this is called more than once, the first function is
    /// used.
    pub(crate) fn set_addresses(
        &self,
        addresses: impl Fn() -> BTreeMap<NodeId, String> + Send + Sync + 'static,
    ) {
        self.senders.shared.addresses.get_or_init(|| Box::new(addresses));
    }

    /// Returns an iterator over the status of the node, with a new item whenever something important has changed: see
    /// [`StatusChanges`].
    #[must_use]
    pub fn status_changes(&self) -> StatusChanges {
        let (node, handle) = (Arc::clone(&self.senders.shared), self.clone());
        StatusChanges::new(node, move || handle.status())
    }

    /// Returns an iterator that reports when this node becomes the leader and when it stops being the leader. Use it
    /// for work that only one node may do at a time, such as running a scheduler or writing to a shared disk. See
    /// [`LeadershipChanges`].
    ///
    /// After the first call, this node sends heartbeats in every tick while it is the leader, to confirm that it still
    /// is.
    #[must_use]
    pub fn leadership(&self) -> LeadershipChanges {
        let changes = LeadershipChanges::new(&self.senders.shared, self.clock);
        // A quiesced leader sends no heartbeats, so it would have no guard.
        self.tell(Control::Quiesce(QuiesceSignal::WakeUp));
        changes
    }

    /// Returns the node's metrics, which can be rendered for Prometheus. Other parts of the program can add their own
    /// metrics to them.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let shared = &self.senders.shared;
        Metrics::new(
            shared.id(),
            Arc::new(self.clone()),
            Arc::clone(shared.metric_sources.get_or_init(Arc::default)),
        )
    }

    /// Returns totals since the node was started, for all nodes of its [`Host`](crate::runtime::Host) together.
    pub(crate) fn totals(&self) -> Totals {
        self.senders.shared.metrics.totals()
    }

    /// Returns the reason why the node has stopped, or `None` while it is running.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.senders.shared.stop_reason()
    }

    /// Returns a handle to the same node that names another state machine with the same responses and queries. Code that
    /// uses it is compiled only once for all such state machines.
    pub(crate) fn cast<T>(self) -> Handle<T>
    where
        T: StateMachine<Response = S::Response, Query = S::Query, Answer = S::Answer>,
    {
        let Self { senders, clients_run, clock, state_machine: PhantomData } = self;
        Handle { senders, clients_run, clock, state_machine: PhantomData }
    }

    /// Returns the node's id.
    pub(crate) fn id(&self) -> NodeId {
        self.senders.shared.id()
    }

    /// Tells the node to transfer its leadership and then stop, without waiting for it. A server uses this to stop many
    /// nodes at the same time.
    pub(crate) fn begin_stop(&self) {
        self.tell(Control::TransferAndStop);
    }

    pub(crate) fn hung(&self) -> Option<Part> {
        self.senders.shared.hung()
    }

    /// Marks the node as stopped because it did not stop in time. From now on its clients are refused instead of
    /// waiting.
    pub(crate) fn give_up(&self, part: Part) {
        self.senders.shared.record_hung(part);
        self.senders.shared.record_stopped(StopReason::Hung(part));
        self.senders.requests.close();
    }

    pub(crate) fn tell(&self, control: Control) {
        // If this fails, the node has stopped already.
        let _stopped = self.senders.control.send(control);
    }
}

impl<S: StateMachine> MetricSource for Handle<S> {
    fn describe(&self, page: &mut Page<'_>) {
        self.status().describe(page);
        self.senders.shared.metrics.describe(page);
    }
}

impl<S: StateMachine> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self { senders: Arc::clone(&self.senders), ..*self }
    }
}

impl<S: StateMachine> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("status", &self.status()).finish()
    }
}
