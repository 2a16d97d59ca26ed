//! The [`Driver`] wraps a [`RawNode`], and makes the decisions that the core leaves to its runtime, such as when to
//! propose a command, answer a query or take a snapshot. It has no threads or channels, and its caller supplies the
//! time.
//!
//! Each submodule has one type that owns part of the [`Driver`]'s state, except for two that extend the driver itself:
//! [`open`] creates it, and [`inputs`] takes its requests. In each iteration, the [main loop](crate::main_loop) gives
//! a **turn** to every node that has received something or whose timer is due. This file has the steps of a turn, in
//! the order in which the loop takes them.
//!
//! Only `open` does I/O. Afterwards, just the `RawNode` reads from the storage.

mod awaited_voters;
mod commit_notices;
mod contacts;
mod context;
mod dispatch;
mod guards;
pub(crate) mod inputs;
pub(crate) mod membership;
pub(crate) mod memory_budget;
mod open;
mod pending_proposals;
pub(crate) mod proposals;
pub(crate) mod reads;
mod server;
mod snapshots;
mod stalled_members;
mod transfers;
mod writes;

use std::{mem, sync::Arc, time::Duration};

use slog::debug;

use self::{
    commit_notices::CommitNotices,
    contacts::Contacts,
    context::Context,
    dispatch::Dispatch,
    guards::GuardIssuer,
    membership::MembershipChanges,
    proposals::{Commands, Proposals},
    reads::Reads,
    snapshots::{Snapshots, initial, streaming::StorageReads},
    stalled_members::StalledMembers,
    transfers::{TransferReason, Transfers},
    writes::Writes,
};
use crate::{
    applier::{ApplyJob, ApplyReport, Waiters},
    clock::Clock,
    consensus::{
        Envelope, Leadership, LogIndex, Message, NodeId, ProposeError, Proposed, RawNode, Ready, StateRole,
        StepError,
    },
    error::StopReason,
    health::Conditions,
    log_time::LogClock,
    options::Options,
    request::{
        batch::Waiter,
        outcome::{Outcome, RejectionReason, UnknownReason},
    },
    snapshotter::SnapshotTask,
    state_machine::extension::Checks,
    status::NodeStatus,
    writer::{WriteJob, WriteReport},
};

/// A [`RawNode`] together with its pending client requests. The driver makes all of the runtime's decisions
/// and never blocks.
///
/// The driver puts messages into its outbox and creates **jobs** for the writer and the applier, each of
/// which must execute and report its jobs in order. One report may cover many jobs. An entry's apply
/// job is created only after its write is reported, so jobs may take arbitrarily long.
///
/// Dropping the driver tells its clients that the node has stopped.
pub(crate) struct Driver {
    pub(crate) raw: RawNode,
    context: Context,
    /// The messages to send next.
    outbox: Vec<Envelope>,
    notices: CommitNotices,
    writes: Writes,
    dispatch: Dispatch,
    proposals: Proposals,
    reads: Reads,
    membership: MembershipChanges,
    transfers: Transfers,
    snapshots: Snapshots,
    contacts: Contacts,
    stalled_members: StalledMembers,
    guards: GuardIssuer,
    /// `None` unless the state machine [measures time](crate::state_machine::extension::Setup::clock).
    log_clock: Option<LogClock>,
    storage_reads: Arc<StorageReads>,
    /// Whether the status has changed in a way that must be published before the next tick.
    has_new_status: bool,
}

// The steps of a turn.
impl Driver {
    /// Inspects a message from a peer. Returns it, unless it must be dropped or wait for room.
    pub(crate) fn before_step(&mut self, mut envelope: Envelope, clock: &impl Clock) -> Option<Envelope> {
        self.notices.on_message(&envelope, self.raw.hard_state().commit);
        if !self.is_participating() {
            return None;
        }
        self.context.counters.messages += 1;
        self.contacts.on_message(&envelope, &self.raw, self.context.now());
        if let Message::AppendRejected { hint, .. } = envelope.message {
            self.stalled_members.on_append_rejected(envelope.from, hint, self.context.now());
        }
        let is_append = matches!(envelope.message, Message::AppendRequest { .. });
        if is_append && self.dispatch.is_backlog_full(&self.context) {
            return None;
        }
        if let Some(rejection) = self.proposals.remove_unknown(&mut envelope, &self.raw, &self.context) {
            self.outbox.push(rejection);
        }
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.stamp_forwarded(&mut envelope, &self.raw, clock);
        }
        if matches!(envelope.message, Message::Propose { .. }) {
            return self.proposals.hold_forwarded(envelope, &self.raw, self.context.now());
        }
        Some(envelope)
    }

    /// Stops the node if its storage has failed. An invalid message is counted and otherwise ignored.
    pub(crate) fn on_step_error(&mut self, error: StepError) -> Result<(), StopReason> {
        if let StepError::Storage(error) = error {
            return Err(error.into());
        }
        self.context.on_wrong_message(&error);
        Ok(())
    }

    /// Takes the next commands that need not wait. This node's own get `now` as their timestamp, and the caller must pass
    /// the result of proposing them to [`on_proposed`](Self::on_proposed).
    pub(crate) fn next_commands(&mut self, now: Duration) -> Option<Commands> {
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.advance(now);
        }
        self.proposals.check_pause(&self.raw, self.context.now());
        let mut commands = self.proposals.next(&self.raw, &mut self.context)?;
        if let Commands::Own(proposal) = &mut commands
            && let Some(log_clock) = &mut self.log_clock
        {
            for command in &mut proposal.commands {
                log_clock.stamp(command, &self.raw);
            }
        }
        Some(commands)
    }

    /// Stores `waiter`, which represents the proposal's clients, with the indexes of its entries, or rejects it.
    pub(crate) fn on_proposed(&mut self, proposed: Result<Option<Proposed>, ProposeError>, waiter: Waiter) {
        self.proposals.on_proposed(proposed, waiter, &self.raw, self.context.now());
    }

    /// Proposes a timestamp if the state machine's deadline has come.
    pub(crate) fn check_deadline(&mut self, now: Duration) {
        if self.deadline().is_some_and(|deadline| deadline <= now)
            && let Some(log_clock) = &mut self.log_clock
        {
            log_clock.propose_time(&mut self.raw);
        }
    }

    /// Returns whether the node steps messages and ticks. A new node first [awaits](awaited_voters) the other voters.
    pub(crate) fn is_participating(&self) -> bool {
        !self.context.awaited_voters.is_waiting()
    }

    /// Stops waiting for the voters that know this node.
    pub(crate) fn on_known_to(&mut self, voters: &[NodeId]) {
        self.context.awaited_voters.remove(voters);
        if self.context.awaited_voters.is_campaign_deferred {
            self.campaign();
        }
    }

    /// Makes the next tick's heartbeats confirm this node's leadership, for the application's leadership guards.
    pub(crate) fn renew_guard(&mut self, now: Duration) {
        self.guards.renew(&mut self.raw, self.context.now(), now);
    }

    /// Lets every component check its timeouts after a [`RawNode`] tick.
    pub(crate) fn on_tick(&mut self) {
        self.context.counters.ticks += 1;
        let raw = &mut self.raw;
        let context = &mut self.context;
        self.proposals.on_tick(context);
        self.dispatch.on_tick(context);
        self.writes.on_tick(context);
        self.reads.on_tick(raw, &self.dispatch, context);
        self.membership.on_tick(context.now());
        self.transfers.on_tick(context.now());
        self.snapshots.on_tick(raw, context);
        self.contacts.on_tick(raw, context.now());
        self.stalled_members.on_tick(raw, &self.contacts, context);
        context.check_conditions(raw, &self.contacts, &self.writes);
        if let Some(attempt) = self.writes.retry_if_full(context) {
            if attempt == 1 {
                // A snapshot lets the storage recycle old log segments for new entries.
                self.snapshots.compaction.force_snapshot();
            }
            self.transfers.transfer_to_successor(TransferReason::DiskFull, raw, &self.contacts, context);
        }
        self.transfers.transfer_leadership_if_slow(raw, &self.dispatch, &self.contacts, context);
        if !self.proposals.is_paused()
            && let Some(clock) = &mut self.log_clock
        {
            clock.on_tick(raw, self.dispatch.applied);
        }
        self.report_fitness();
    }

    /// Requests one read index for all queries that have arrived.
    ///
    /// # Errors
    /// Fails if any storage read has failed, even one that the core tolerated.
    pub(crate) fn before_ready(&mut self) -> Result<(), StopReason> {
        self.reads.ask(&mut self.raw);
        match self.storage_reads.failure.get() {
            Some(reason) => Err(reason.clone()),
            None => Ok(()),
        }
    }

    /// Moves the content of `ready` into the outbox and into jobs, and informs the waiting clients.
    pub(crate) fn on_ready(&mut self, ready: &mut Ready) {
        self.context.counters.readys += 1;
        self.queue_messages(&mut ready.messages);
        self.record_outcomes(ready);
        self.pass_to_applier(ready);
        // The writer takes the entries, so it comes last.
        self.pass_to_writer(ready);
    }

    /// Creates the query, snapshot and sync jobs that must follow the last `Ready`'s jobs. Also checks on a
    /// command pause, and releases the entries fetched for that `Ready`.
    pub(crate) fn after_ready(&mut self, is_tick: bool) {
        self.campaign_if_sole_voter();
        let awaits_restore = self.snapshots.compaction.awaits_restore(self.dispatch.last.index);
        self.reads.dispatch(&mut self.dispatch, &self.raw, awaits_restore);
        self.snapshots.begin_if_due(&self.raw, &mut self.dispatch, &self.context);
        // Sync last: a snapshot cannot start during a sync, so back-to-back slow syncs would starve
        // snapshots.
        if is_tick {
            self.dispatch.sync_if_due(&self.context);
        }
        self.proposals.check_pause(&self.raw, self.context.now());
        if let Some(fetcher) = self.storage_reads.fetcher.get() {
            fetcher.release(is_tick);
        }
    }

    /// Returns the jobs for the writer, which the caller must take.
    pub(crate) const fn write_jobs(&mut self) -> &mut Vec<WriteJob> {
        &mut self.writes.jobs
    }

    /// Returns the messages that the caller must take and send. Commit notices may [wait](commit_notices) for a later call.
    pub(crate) fn messages(&mut self, now: Duration) -> &mut Vec<Envelope> {
        self.notices.filter(&mut self.outbox, now);
        &mut self.outbox
    }

    /// Returns the jobs for the applier, which the caller must take.
    pub(crate) const fn apply_jobs(&mut self) -> &mut Vec<ApplyJob> {
        &mut self.dispatch.jobs
    }

    /// Takes the snapshot that the applier has begun, which the caller must write.
    pub(crate) fn take_snapshot_task(&mut self) -> Option<SnapshotTask> {
        self.snapshots.task.take().map(|task| *task)
    }

    /// Fails the requests dispatched to the applier each time it stalls for a full request timeout. Call this once
    /// in each tick.
    pub(crate) fn expire_stalled_requests(&mut self, take_waiters: impl FnOnce() -> Waiters) {
        if self.dispatch.has_sync_timed_out(self.raw.role(), &self.context) {
            self.snapshots.reject_requests();
        }
        if !self.dispatch.has_timed_out(self.raw.role(), &self.context) {
            return;
        }
        let waiters = take_waiters();
        for (_, waiter) in waiters.commands {
            self.proposals.dispatched -= waiter.count();
            waiter.fail(Outcome::Unknown(UnknownReason::Undecided));
        }
        for (_, waiter) in waiters.queries {
            self.reads.dispatched -= 1;
            waiter.fail(Outcome::rejected(RejectionReason::ReadTimeout, self.raw.leader()));
        }
    }

    /// Passes the status to `publish`, on every tick and after significant changes. Then completes the membership
    /// changes that are done, whose clients may plan their next change from that status.
    pub(crate) fn end_turn(&mut self, is_tick: bool, publish: impl FnOnce(NodeStatus)) {
        if is_tick || self.has_new_status {
            self.has_new_status = false;
            publish(self.status());
        }
        self.membership.settle(&self.raw, self.dispatch.applied, self.writes.persisted);
    }

    /// Processes a report from the writer. The caller must then [tell the core](Self::take_persisted).
    pub(crate) fn on_written(&mut self, mut report: WriteReport) {
        if let Some(installed) = report.compacted.take() {
            self.snapshots.on_installed(installed, &mut self.raw, &self.dispatch, &mut self.context);
        }
        self.writes.on_report(&mut report, &mut self.raw, &mut self.context);
    }

    /// Returns the number of the last durable `Ready`, if the core does not know it yet.
    pub(crate) fn take_persisted(&mut self) -> Option<u64> {
        self.writes.take_persisted(self.writes.reported)
    }

    /// Moves the messages that were waiting for a write to the outbox.
    pub(crate) fn queue_persisted_messages(&mut self) {
        self.outbox.extend(self.raw.persisted_messages());
    }

    /// Passes an applier report to every component.
    pub(crate) fn on_applied(&mut self, mut report: ApplyReport) {
        let counters = &mut self.context.counters;
        counters.entries_applied += report.entries;
        counters.snapshots_restored += report.restored;
        if let Some(took) = report.slow_on_loop {
            self.context.warn_of_slow_apply(took);
        }
        self.guards.learn_epoch(report.status.epoch);
        self.proposals.dispatched -= report.responses;
        self.reads.dispatched -= report.answers;
        if report.applied.is_some()
            && let Some(clock) = &mut self.log_clock
        {
            clock.on_applied(report.status.time_until_deadline);
            clock.learn_epoch(report.status.epoch);
        }
        self.snapshots.on_applied(&mut report, &self.dispatch, &self.context);
        self.dispatch.on_applied(report);
    }

    /// Prepares the last write of a node that stops on request.
    pub(crate) fn sync_commit_index(&mut self) {
        self.writes.sync_commit_index();
    }

    /// Ends the leadership guard and the conditions of a node that has stopped.
    pub(crate) fn close(&mut self) {
        self.guards.end();
        self.context.conditions.forget();
    }
}

// The parts of these steps.
impl Driver {
    /// Moves `messages` to the outbox. If this node is unfit to serve clients, its heartbeat responses omit
    /// the applied index, so that the leader prefers another successor. During a slow sync, they report an
    /// older index instead, so that a leader whose syncs are just as slow does not appear to lag.
    fn queue_messages(&mut self, messages: &mut Vec<Envelope>) {
        self.outbox.append(messages);
        let reported = if self.cannot_serve() {
            None
        } else if let Some(index) = self.dispatch.index_if_sync_is_slow(&self.context) {
            if index == LogIndex::ZERO { None } else { Some(index) }
        } else {
            return;
        };
        for envelope in &mut self.outbox {
            if let Message::HeartbeatResponse { applied, .. } = &mut envelope.message {
                *applied = reported;
            }
        }
    }

    /// Records the leadership changes and request outcomes reported in `ready`.
    fn record_outcomes(&mut self, ready: &mut Ready) {
        let leader = self.raw.leader();
        if ready.leadership.is_some() || !ready.conf_changes.is_empty() {
            self.has_new_status = true;
        }
        if let Some(leadership) = ready.leadership {
            self.on_leadership(leadership);
        }
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.on_ready(ready);
        }
        self.membership.on_ready(ready, &self.raw, &self.context);
        for forward in ready.forwards.drain(..) {
            self.proposals.pending.on_forward(forward, leader, self.context.now());
        }
        for transfer in ready.transfers.drain(..) {
            self.transfers.on_end(transfer, leader);
        }
        for answer in ready.verifications.drain(..) {
            let commit = self.raw.hard_state().commit;
            let has_new_guard = self.guards.on_verification(answer, self.dispatch.applied, commit);
            if has_new_guard {
                self.has_new_status = true;
            }
            self.membership.on_verification(answer);
        }
        for read in ready.reads.drain(..) {
            self.transfers.on_read(read);
            self.reads.on_read(read);
        }
    }

    /// Handles a change of this node's leader or role.
    fn on_leadership(&mut self, leadership: Leadership) {
        if leadership.leader.is_some() {
            self.context.counters.leader_changes += 1;
        }
        self.context.check_leader(&self.raw, &self.writes);
        self.guards.end();
        self.contacts.on_leadership(self.context.now());
        self.stalled_members.on_leadership();
        self.proposals.pending.on_leadership(leadership, self.context.now());
        self.reads.ask_again();
    }

    /// Creates the jobs that restore a snapshot or apply committed entries. The waiting clients travel with
    /// the job, so that the applier can respond to them without involving the loop.
    fn pass_to_applier(&mut self, ready: &mut Ready) {
        let now = self.context.now();
        if let Some(snapshot) = ready.restore.take() {
            self.proposals.pending.on_restored(snapshot.last, self.raw.leader(), now);
            self.dispatch.restore(*snapshot, &self.context);
        }
        if !ready.committed_entries.is_empty() {
            let entries = mem::take(&mut ready.committed_entries);
            let waiters = self.proposals.on_committed(&entries, &self.raw, now);
            let bytes = entries.iter().map(|run| run.bytes() as u64).sum();
            self.dispatch.apply(entries, waiters);
            self.snapshots.compaction.on_dispatched(self.dispatch.last.index, bytes);
        }
        self.dispatch.count_backlog(ready, self.raw.hard_state().commit);
    }

    /// Creates the job that writes a snapshot, the new entries and the hard state.
    fn pass_to_writer(&mut self, ready: &mut Ready) {
        if let Some(snapshot) = &ready.snapshot {
            self.snapshots.on_received(snapshot, &mut self.raw, &self.context);
        }
        self.writes.write(ready);
    }

    /// Starts an election at the application's request, as soon as the node may take part in one.
    fn campaign(&mut self) {
        if self.context.awaited_voters.is_waiting() {
            self.context.awaited_voters.is_campaign_deferred = true;
        } else if let Err(error) = self.raw.campaign() {
            debug!(self.context.logger(), "not starting an election: {error}");
        }
    }

    /// Starts an election if this node is the only voter. No other node can win one, so waiting for the election
    /// timeout would only delay clients.
    fn campaign_if_sole_voter(&mut self) {
        let is_leaderless = self.raw.role() == StateRole::Follower && self.raw.leader().is_none();
        if !is_leaderless || self.transfers.is_stopping() {
            return;
        }
        if self.raw.membership().voters.nodes().eq([self.raw.id()]) {
            // Campaigning can fail, for example until a `Ready` has dispatched a membership change. This is retried
            // after each `Ready`.
            let _rejected = self.raw.campaign();
        }
    }

    /// Whether this node could not serve clients as the leader.
    fn cannot_serve(&self) -> bool {
        let is_stuck = self.dispatch.stuck_ticks() >= self.context.stall_ticks();
        is_stuck || self.dispatch.failure.is_some() || self.writes.is_full() || self.transfers.is_stopping()
    }

    /// Lowers this node's election priority while it would make a poor leader.
    fn report_fitness(&mut self) {
        self.raw.set_unfit(self.cannot_serve() || self.writes.is_stalled(&self.context));
    }

    /// Returns when the state machine's next deadline needs a timestamp in the log.
    fn deadline(&self) -> Option<Duration> {
        let log_clock = self.log_clock.as_ref()?;
        if self.proposals.is_paused() { None } else { log_clock.deadline(&self.raw, self.dispatch.applied) }
    }
}

// What the host needs to know, to schedule the node and to let it quiesce.
impl Driver {
    /// Returns whether the driver has work to do even if no new event arrives.
    pub(crate) fn has_work(&self) -> bool {
        self.raw.has_ready()
            || self.reads.is_time_to_ask()
            || self.snapshots.has_just_ended
            || self.proposals.has_next(&self.raw, &self.context)
    }

    /// Returns when the driver needs a turn, apart from its ticks.
    pub(crate) fn next_timer(&self) -> Option<Duration> {
        [self.notices.due(), self.deadline()].into_iter().flatten().min()
    }

    /// Returns whether the driver's next step may depend on the applier's progress. Otherwise, that progress matters only once
    /// an event or a tick arrives.
    pub(crate) fn awaits_applier(&self) -> bool {
        // The core holds back committed entries while the apply window is full, or a snapshot is being restored.
        self.dispatch.last.index < self.raw.hard_state().commit
            || self.raw.membership().auto_leave
            || !self.membership.is_idle()
            || self.transfers.is_stopping()
    }

    /// Returns whether the node may quiesce: it has no work and no pending client or operator requests.
    /// Queries already dispatched to the applier do not count, because they are answered without the main
    /// loop.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_work()
            && self.notices.due().is_none()
            && self.proposals.len() + self.reads.waiting() == 0
            && !self.proposals.is_paused()
            && self.dispatch.applied == self.dispatch.last.index
            && self.writes.is_idle()
            && self.snapshots.compaction.is_idle(self.dispatch.failure.is_some())
            && self.membership.is_idle()
            && self.transfers.is_idle()
            && self.raw.can_quiesce(|node| self.contacts.is_silent(node, &self.context))
    }

    /// Returns whether the state machine is answering a query or syncing.
    pub(crate) const fn is_applier_busy(&self) -> bool {
        self.reads.len() > 0 || self.dispatch.is_syncing
    }

    /// Returns whether this leader has not heard from `node` for a while.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.contacts.is_silent(node, &self.context)
    }

    pub(crate) fn misses_its_leader(&self) -> bool {
        self.contacts.misses_its_leader(&self.raw, &self.context)
    }

    /// Returns the time after which a quiesced leader must wake up for its state machine's deadline.
    pub(crate) fn wake_after(&self) -> Option<Duration> {
        self.log_clock.as_ref().and_then(LogClock::wake_after)
    }

    /// Starts the sync that a quiesced node would never start.
    pub(crate) fn sync_state(&mut self) {
        self.dispatch.sync();
    }

    /// Handles the start or the end of quiescence. A server may have thousands of quiesced nodes, so this releases
    /// the buffers that are sized for their largest batch.
    pub(crate) fn on_quiescence_toggled(&mut self) {
        self.has_new_status = true;
        self.outbox.shrink_to_fit();
        self.notices.held.shrink_to_fit();
        self.dispatch.jobs.shrink_to_fit();
        self.writes.jobs.shrink_to_fit();
        self.writes.pending.shrink_to_fit();
        self.proposals.queue.shrink_to_fit();
    }

    /// Returns whether a stopping node has transferred leadership and responded to its clients, or has timed
    /// out trying. If there is no leader, the node does not wait for pending requests.
    pub(crate) fn may_stop(&self) -> bool {
        let is_drained = self.proposals.len() + self.reads.waiting() == 0 || self.raw.leader().is_none();
        // Until a membership change completes, the other members may need this node for a majority.
        let is_changing = self.raw.membership().auto_leave || !self.membership.is_idle();
        // Stopping would cancel the initial snapshot, and a restart takes none once the log has a command.
        let awaits_snapshot =
            self.snapshots.compaction.awaits_initial && self.raw.hard_state().commit >= initial::FIRST_ENTRY;
        self.transfers.may_stop(is_drained && !is_changing && !awaits_snapshot, self.context.now())
    }

    /// Returns the voters that this node [awaits](awaited_voters).
    pub(crate) fn awaited_voters(&self) -> &[NodeId] {
        &self.context.awaited_voters.voters
    }

    /// Returns the number of ticks so far.
    pub(crate) const fn ticks(&self) -> u64 {
        self.context.now()
    }

    pub(crate) const fn election_ticks(&self) -> u64 {
        self.context.election_ticks
    }

    pub(crate) const fn options(&self) -> &Options {
        &self.context.options
    }

    pub(crate) const fn conditions(&self) -> &Conditions {
        &self.context.conditions
    }

    pub(crate) const fn checks(&self) -> Checks {
        self.proposals.checks
    }

    /// Warns if the node's queues have dropped anything since the last tick. `count` is their total.
    pub(crate) fn check_overload(&mut self, count: u64) {
        self.context.check_overload(count);
    }

    /// Warns if an iteration of the node's loop `took` long enough to risk an election.
    pub(crate) fn warn_if_slow(&self, took: Duration) {
        self.context.warn_if_slow(took);
    }

    /// Returns the node's current status, except for the fields that the host fills in.
    pub(crate) fn status(&self) -> NodeStatus {
        let core = self.raw.status();
        let mut leader_commit = self.contacts.leader_commit.max(core.hard_state.commit);
        if core.role == StateRole::Leader {
            leader_commit = leader_commit.min(core.last_index);
        }
        let snapshot_index = self.snapshots.compaction.snapshot_index;
        NodeStatus {
            core,
            // `StreamingStorage` records a read error, which then stops the node.
            first_index: self.raw.first_index().unwrap_or(snapshot_index.next()),
            snapshot_index,
            leader_commit,
            queued_requests: 0,
            queued_messages: 0,
            waiting_proposals: self.proposals.len(),
            waiting_queries: self.reads.len(),
            readys_being_written: self.writes.len(),
            entries_being_applied: self.dispatch.last.index.0.saturating_sub(self.dispatch.applied.0),
            is_storage_full: self.writes.is_full(),
            counters: self.context.counters,
            is_quiesced: false,
            last_heard: self.contacts.last_heard(&self.context),
            unresponsive_members: self.contacts.unresponsive_members(&self.raw, &self.context),
            stalled_members: self.stalled_members.nodes(&self.context),
            guard: self.guards.guard().map(Arc::clone),
            failure: self.dispatch.failure.clone(),
            stopped: None,
            conditions: self.context.conditions.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
