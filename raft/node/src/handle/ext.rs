//! The operations on a node that only the other Quorate crates use.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;

use super::{Handle, membership::steps_to};
use crate::{
    applier::activity::Call,
    consensus::{LogIndex, Membership, NodeId, Term},
    driver::{
        inputs::{Control, Request},
        proposals::Proposal,
        reads::ReadKind,
    },
    error::StopReason,
    export::Export,
    host::event::Event,
    metrics::{Encoder, node::Totals},
    request::{
        batch::Outcomes,
        consistency::Consistency,
        outcome::Outcome,
        ticket::{Completion, Ticket},
    },
    state_machine::{StateMachine, extension::EncodingBudget},
};

/// Node operations for the other Quorate crates.
pub trait HandleExt<S> {
    /// Proposes commands as a batch. `convert` combines their outcomes into the ticket's outcome. `count`
    /// returns how many of them the metrics count.
    fn propose_batch<R: Send + 'static>(
        &self,
        commands: Vec<Bytes>,
        term: Option<Term>,
        count: impl FnOnce(&Outcomes<S::Reply>) -> usize + Send + 'static,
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

    /// Like a linearizable [`export`](Handle::export), but passes `budget` to the state machine.
    fn export_within(&self, budget: EncodingBudget) -> Ticket<Export>;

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

    /// Returns cumulative totals since startup, summed over all nodes on this node's [`Host`](crate::Host).
    fn totals(&self) -> Totals;

    /// Tells the node to transfer leadership and then stop, and returns immediately. Use this to stop many
    /// nodes concurrently.
    fn begin_stop(&self);

    /// Holds back new commands for `time`, for example to copy several groups at the same point in time. A
    /// duration of zero lifts the pause. Commands forwarded by other nodes are not held back.
    ///
    /// The ticket completes with the commit index once earlier commands are decided, or after `time / 2`,
    /// whichever comes first. A later call replaces the pause, and rejects this ticket if it is still pending.
    fn pause_commands(&self, time: Duration) -> Ticket<LogIndex>;

    /// Returns a ticket that completes when the [status](Handle::status) next shows a new leader. Losing the
    /// leader does not complete the ticket, and it stays pending if the node stops.
    fn next_leader(&self) -> Ticket<()>;

    /// Returns whether blocking on this node would deadlock the current thread. That is the case inside this
    /// node's state machine, and inside a callback run by its applier or by a main loop.
    fn would_deadlock(&self) -> bool;

    /// Returns a new ticket, which like the node's own refuses to wait where that would deadlock.
    fn ticket<T>(&self) -> (Completion<T>, Ticket<T>);

    /// Stops the node immediately, without a leadership transfer. [`stop_reason`](Handle::stop_reason) then
    /// returns `reason`.
    fn fail(&self, reason: StopReason);

    /// Replaces the membership `from` with the given members in a single change. If `from` already has
    /// exactly these members, nothing is proposed, and the ticket only waits for the membership to settle.
    fn replace_membership(
        &self,
        from: &Membership,
        voters: &[NodeId],
        learners: &[NodeId],
    ) -> Ticket<Membership>;
}

impl<S> HandleExt<S> for Handle<S> {
    fn propose_batch<R: Send + 'static>(
        &self,
        commands: Vec<Bytes>,
        term: Option<Term>,
        count: impl FnOnce(&Outcomes<S::Reply>) -> usize + Send + 'static,
        convert: fn(Outcomes<S::Reply>) -> Outcome<R>,
    ) -> Ticket<R>
    where
        S: StateMachine,
    {
        let (waiter, ticket) = self.waiter(commands.len(), |metrics| &metrics.commands, count, convert);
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

    fn export_within(&self, budget: EncodingBudget) -> Ticket<Export> {
        self.read(ReadKind::Export(budget), Consistency::Linearizable)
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

    fn totals(&self) -> Totals {
        self.shared.metrics.totals()
    }

    fn begin_stop(&self) {
        self.shared.to_loop.control(Control::TransferAndStop);
    }

    fn pause_commands(&self, time: Duration) -> Ticket<LogIndex> {
        self.request(|completion| Request::Pause(time, completion))
    }

    fn next_leader(&self) -> Ticket<()> {
        let (completion, ticket) = self.ticket();
        let mut waiters = self.shared.leader_waiters.lock();
        waiters.retain(|waiter| !waiter.is_abandoned());
        waiters.push(completion);
        ticket
    }

    fn would_deadlock(&self) -> bool {
        self.shared.activity.role().needs_this_thread()
    }

    fn ticket<T>(&self) -> (Completion<T>, Ticket<T>) {
        Completion::ticket_of(self.shared.activity.role())
    }

    fn fail(&self, reason: StopReason) {
        self.shared.to_loop.send(Event::Stop(reason));
    }

    fn replace_membership(
        &self,
        from: &Membership,
        voters: &[NodeId],
        learners: &[NodeId],
    ) -> Ticket<Membership> {
        self.take_steps(from, steps_to(from, voters, learners))
    }
}
