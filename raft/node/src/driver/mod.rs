//! The state of a node and its pending client requests, free of threads, channels and clocks.
//!
//! Each submodule has one type that owns part of this state. [`main_loop`](crate::main_loop) shows the order
//! in which the driver's methods are called.

pub(crate) mod awaited_voters;
pub(crate) mod contacts;
pub(crate) mod context;
pub(crate) mod dispatch;
mod fair_queue;
pub(crate) mod guards;
pub(crate) mod membership;
pub(crate) mod memory_budget;
mod pending_proposals;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod snapshots;
mod stalled_members;
pub(crate) mod transfers;
pub(crate) mod writes;

use std::{mem, sync::Arc, time::Duration};

use slog::debug;

use self::{
    contacts::Contacts,
    context::Context,
    dispatch::Dispatch,
    guards::GuardIssuer,
    membership::MembershipChanges,
    proposals::{Commands, Proposals},
    reads::Reads,
    snapshots::{
        Snapshots,
        compaction::Compaction,
        initial,
        streaming::{StorageReads, StreamedSnapshots, StreamingStorage},
    },
    stalled_members::StalledMembers,
    transfers::{TransferReason, Transfers},
    writes::Writes,
};
use crate::{
    StateMachine,
    applier::{Applier, ApplyReport},
    clock::Clock,
    consensus::{
        Config, EntryId, Envelope, Leadership, LogIndex, Message, NodeId, RawNode, Ready, StateRole,
        StepError, Storage, StorageError, StorageWriter,
    },
    error::{StartError, StopReason},
    fetcher::FetchReport,
    group::GroupId,
    health::Conditions,
    log_time::LogClock,
    options::Options,
    snapshotter::SnapshotMade,
    state_machine::extension::{Checks, Setup},
    status::NodeStatus,
    writer::WriteReport,
};

/// A [`RawNode`] together with its pending client requests. The driver makes all of the runtime's decisions
/// and never blocks.
///
/// The driver puts messages into its outbox and creates **jobs** for the writer and the applier, each of
/// which must execute and report its jobs in order. One report may cover many jobs. If an entry must be
/// durable before it is applied, the apply job is created only after the write is reported, so jobs may take
/// arbitrarily long.
///
/// Dropping the driver tells its clients that the node has stopped.
pub(crate) struct Driver {
    pub(super) raw: RawNode,
    pub(super) context: Context,
    /// The messages to send next.
    pub(super) outbox: Vec<Envelope>,
    pub(super) writes: Writes,
    pub(super) dispatch: Dispatch,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    pub(super) membership: MembershipChanges,
    pub(super) transfers: Transfers,
    pub(super) snapshots: Snapshots,
    pub(super) contacts: Contacts,
    stalled_members: StalledMembers,
    pub(super) guards: GuardIssuer,
    /// `None` unless the state machine [measures time](crate::state_machine::extension::Setup::clock).
    pub(super) log_clock: Option<LogClock>,
    pub(super) storage_reads: Arc<StorageReads>,
    /// Whether the status has changed in a way that must be published before the next tick.
    pub(super) has_new_status: bool,
}

impl Driver {
    /// Opens a node from `storage`. If there is a snapshot, the state machine is restored from it, unless it
    /// is an [on-disk state machine](StateMachine::recover) that is at least as up to date.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the configuration is invalid, or the storage is unreadable or
    /// inconsistent.
    ///
    /// # Panics
    /// Panics if the state machine panics during the restore.
    pub(crate) fn open<S: StateMachine>(
        mut config: Config,
        options: Options,
        mut state_machine: S,
        storage: &impl StorageWriter,
        conditions: Conditions,
        seed: u64,
    ) -> Result<(Self, Applier<S>), StartError> {
        let log = storage.reader();
        let context = Context::new(&config, options, conditions);
        let snapshot = log.snapshot()?;
        let snapshot_index = snapshot.as_ref().map_or(LogIndex::ZERO, |snapshot| snapshot.last.index);
        let snapshot_bytes = snapshot.as_ref().map_or(0, |snapshot| snapshot.data.size());
        let mut setup = set_up(&mut state_machine, &context)?;
        let mut applier = Applier::new(state_machine, &context.options);
        applier.recover(&log, snapshot, &mut config.applied)?;
        let records_initial_state = initial::is_enabled(&context.options, applier.is_durable);
        // A snapshot of an earlier release may have left the first entry in the log.
        config.overrides.learners_need_snapshot |= records_initial_state && snapshot_index > LogIndex::ZERO;
        let copies = StreamedSnapshots::default();
        let storage_reads = Arc::default();
        let streaming = StreamingStorage {
            storage: storage.reader(),
            copies: copies.clone(),
            is_durable: applier.is_durable,
            reads: Arc::clone(&storage_reads),
        };
        let raw = RawNode::with_seed(config, streaming, context.logger().clone(), seed)?;
        let index = raw.applied();
        let applied = EntryId { term: log.term(index)?, index };
        let epoch = applier.report().epoch;
        let guards = GuardIssuer::new(&context, epoch);
        if let Some(clock) = &mut setup.clock {
            clock.learn_epoch(epoch);
        }
        let commit = raw.hard_state().commit;
        let mut dispatch = Dispatch::new(&applier, applied);
        let mut compaction = Compaction::new(&context.options, seed, snapshot_index);
        // Count the entries left by earlier runs too, or a frequently restarted node would exceed its limits.
        dispatch.backlog_bytes = stored_bytes(&log, index, commit)?;
        compaction.on_dispatched(index, stored_bytes(&log, snapshot_index, index)?);
        compaction.snapshot_bytes = snapshot_bytes;
        compaction.replay_end = if dispatch.is_durable { index } else { commit };
        let checks = setup.checks.unwrap_or(Checks { new: S::check, forwarded: S::check_forwarded });
        let mut driver = Self {
            outbox: Vec::new(),
            writes: Writes::new(storage.may_block(), context.options.sync_commit_index),
            dispatch,
            proposals: Proposals::new(applied, checks, setup.client_of),
            reads: Reads::default(),
            membership: MembershipChanges::new(commit),
            transfers: Transfers::default(),
            snapshots: Snapshots::new(compaction, storage.snapshot_saver(), copies),
            contacts: Contacts::default(),
            stalled_members: StalledMembers::default(),
            guards,
            log_clock: setup.clock,
            storage_reads,
            has_new_status: false,
            raw,
            context,
        };
        let is_new = records_initial_state && driver.snapshots.record_initial_state(&mut driver.raw, &log)?;
        if is_new && setup.restores_initial_state {
            applier.restore_initial_state()?;
        }
        Ok((driver, applier))
    }

    /// Steps a message from a peer. An invalid message is counted and otherwise ignored.
    pub(crate) fn step(&mut self, mut envelope: Envelope, clock: &impl Clock) -> Result<(), StopReason> {
        if self.context.awaited_voters.is_waiting() {
            return Ok(());
        }
        self.context.counters.messages += 1;
        self.contacts.on_message(&envelope, &self.raw, self.context.now());
        if let Message::AppendRejected { hint, .. } = envelope.message {
            self.stalled_members.on_append_rejected(envelope.from, hint, self.context.now());
        }
        let is_append = matches!(envelope.message, Message::AppendRequest { .. });
        if is_append && self.dispatch.is_backlog_full(&self.context) {
            return Ok(());
        }
        if let Some(rejection) = self.proposals.remove_unknown(&mut envelope, &self.raw, &self.context) {
            self.outbox.push(rejection);
        }
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.stamp_forwarded(&mut envelope, &self.raw, clock);
        }
        if matches!(envelope.message, Message::Propose { .. }) {
            let Some(due) = self.proposals.hold_forwarded(envelope, &self.raw, self.context.now()) else {
                return Ok(());
            };
            envelope = due;
        }
        match self.raw.step(envelope) {
            Ok(()) => {}
            Err(StepError::Storage(error)) => return Err(error.into()),
            Err(error) => self.context.on_wrong_message(&error),
        }
        Ok(())
    }

    /// Proposes the queued commands. Each proposal's `waiter` represents its clients, and is stored with the
    /// indexes of its entries.
    pub(crate) fn propose(&mut self) {
        self.proposals.check_pause(&self.raw, self.context.now());
        while let Some(next) = self.proposals.next(&self.raw, &mut self.context) {
            let mut proposal = match next {
                Commands::Own(proposal) => proposal,
                Commands::Forwarded(envelope) => {
                    // `check_storage` reports a failed read.
                    if let Err(error) = self.raw.step(*envelope) {
                        self.context.on_wrong_message(&error);
                    }
                    continue;
                }
            };
            if let Some(log_clock) = &mut self.log_clock {
                for command in &mut proposal.commands {
                    log_clock.stamp(command, &self.raw);
                }
            }
            let proposed = self.raw.propose_all(proposal.commands);
            self.proposals.on_proposed(proposed, proposal.waiter, &self.raw, self.context.now());
        }
    }

    /// Ticks the core, and then checks the driver's own timeouts.
    pub(crate) fn tick(&mut self) {
        self.context.counters.ticks += 1;
        if !self.context.awaited_voters.is_waiting() {
            self.raw.tick();
        }
        self.check_timeouts();
    }

    /// Starts an election at the application's request, as soon as the node may take part in one.
    pub(crate) fn campaign(&mut self) {
        if self.context.awaited_voters.is_waiting() {
            self.context.awaited_voters.is_campaign_deferred = true;
        } else if let Err(error) = self.raw.campaign() {
            debug!(self.context.logger(), "not starting an election: {error}");
        }
    }

    /// Creates the jobs that restore a snapshot or apply committed entries. The waiting clients travel with
    /// the job, so that the applier can respond to them without involving the loop.
    pub(crate) fn pass_to_applier(&mut self, ready: &mut Ready) {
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
    pub(crate) fn pass_to_writer(&mut self, ready: &mut Ready) {
        if let Some(snapshot) = &ready.snapshot {
            self.snapshots.on_received(snapshot, &mut self.raw, &self.context);
        }
        self.writes.write(ready);
    }

    /// Tells the core that the work in `ready` has been dispatched.
    pub(crate) fn advance(&mut self, ready: &Ready) {
        self.context.counters.readys += 1;
        self.raw.advance_append_async(ready);
        // The writer never reports a `Ready` that writes nothing. It completes when its predecessors do.
        let last_reported = self.writes.persisted;
        self.on_persisted(last_reported);
    }

    /// Processes a report from the writer.
    pub(crate) fn on_written(&mut self, mut report: WriteReport) {
        if let Some(installed) = report.compacted.take() {
            self.snapshots.on_installed(installed, &mut self.raw, &self.dispatch, &mut self.context);
        }
        self.writes.on_report(&mut report, &mut self.raw, &mut self.context);
        self.on_persisted(report.number);
    }

    /// Tells the core that its `Ready`s up to number `written` are durable. The core then counts its own copy
    /// of their entries toward the quorum, and releases the votes and acknowledgments that were waiting for
    /// the write.
    fn on_persisted(&mut self, written: u64) {
        if let Some(number) = self.writes.take_persisted(written) {
            self.raw.on_persist_ready(number);
            self.outbox.extend(self.raw.persisted_messages());
        }
    }

    /// Processes a report from the applier, which has already responded to the clients.
    pub(crate) fn on_applied(&mut self, report: ApplyReport) {
        if let Some(index) = report.applied {
            self.raw.advance_apply_to(index);
        }
        self.record_applied(report);
    }

    /// Lets every component check its timeouts after a [`RawNode`] tick.
    fn check_timeouts(&mut self) {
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

    /// Whether this node could not serve clients as the leader.
    fn cannot_serve(&self) -> bool {
        let is_stuck = self.dispatch.stuck_ticks() >= self.context.stall_ticks();
        is_stuck || self.dispatch.failure.is_some() || self.writes.is_full() || self.transfers.is_stopping()
    }

    /// Lowers this node's election priority while it would make a poor leader.
    fn report_fitness(&mut self) {
        self.raw.set_unfit(self.cannot_serve() || self.writes.is_stalled(&self.context));
    }

    /// Starts an election if this node is the only voter. No other node can win one, so waiting for the election
    /// timeout would only delay clients.
    pub(super) fn campaign_if_sole_voter(&mut self) {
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

    /// Advances the log clock to `now`, which determines the timestamps of the next proposals.
    pub(super) fn advance_log_clock(&mut self, now: Duration) {
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.advance(now);
        }
    }

    /// Returns when the state machine's next deadline needs a timestamp in the log.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let log_clock = self.log_clock.as_ref()?;
        if self.proposals.is_paused() { None } else { log_clock.deadline(&self.raw, self.dispatch.applied) }
    }

    pub(super) fn propose_time_if_due(&mut self, now: Duration) {
        if self.deadline().is_some_and(|deadline| deadline <= now)
            && let Some(log_clock) = &mut self.log_clock
        {
            log_clock.propose_time(&mut self.raw);
        }
    }

    pub(super) fn ask_for_read_index(&mut self) {
        self.reads.ask(&mut self.raw);
    }

    /// Returns an error if any storage read failed, even one that the core tolerated.
    pub(super) fn check_storage(&self) -> Result<(), StopReason> {
        match self.storage_reads.failure.get() {
            Some(reason) => Err(reason.clone()),
            None => Ok(()),
        }
    }

    /// Moves `messages` to the outbox. If this node is unfit to serve clients, its heartbeat responses omit
    /// the applied index, so that the leader prefers another successor. During a slow sync, they report an
    /// older index instead, so that a leader whose syncs are just as slow does not appear to lag.
    pub(super) fn queue_messages(&mut self, messages: &mut Vec<Envelope>) {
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
    pub(super) fn record_outcomes(&mut self, ready: &mut Ready) {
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

    /// Creates the query, snapshot and sync jobs that must follow the last `Ready`'s jobs. Also checks on a
    /// command pause, and releases the entries fetched for that `Ready`.
    pub(super) fn begin_queries_and_snapshots(&mut self, is_tick: bool) {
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

    pub(super) fn complete_membership_changes(&mut self) {
        self.membership.settle(&self.raw, self.dispatch.applied, self.writes.persisted);
    }

    pub(super) fn on_snapshot_made(&mut self, made: SnapshotMade) {
        self.snapshots.on_made(made, &mut self.raw, &mut self.writes, &self.dispatch, &mut self.context);
    }

    pub(super) fn on_fetched(&mut self, report: FetchReport) {
        if let Some(fetcher) = self.storage_reads.fetcher.get() {
            fetcher.on_fetched(report);
        }
        self.raw.on_entries_fetched();
    }

    /// Starts a graceful shutdown, including a leadership transfer. Keep driving the node until it [may
    /// stop](Self::may_stop).
    pub(super) fn begin_stop(&mut self) {
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.before_stop(&mut self.raw);
        }
        self.transfers.begin_stop(&mut self.raw, &self.contacts, &self.context);
        self.report_fitness();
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

    /// Passes an applier report to every component.
    fn record_applied(&mut self, mut report: ApplyReport) {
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

    /// Handles a report that `server` appears to be down. `group` is this node's group.
    pub(super) fn report_down(&mut self, group: GroupId, server: NodeId) {
        let is_on_server = |node: &NodeId| group.server_of(*node) == server;
        self.contacts.on_down(is_on_server);
        if let Some(leader) = self.raw.leader().filter(is_on_server) {
            self.raw.report_down(leader);
        }
        if self.transfers.is_stopping() && self.raw.role() == StateRole::Leader {
            // Choose a successor again, because the failed server may have been the transfer's target.
            self.transfers.transfer_to_successor(
                TransferReason::Stop,
                &mut self.raw,
                &self.contacts,
                &self.context,
            );
        }
    }

    /// Returns whether the driver has work to do even if no new event arrives.
    pub(crate) fn has_work(&self) -> bool {
        self.raw.has_ready()
            || self.reads.is_time_to_ask()
            || self.snapshots.has_just_ended
            || self.proposals.has_next(&self.raw, &self.context)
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
            && self.proposals.len() + self.reads.waiting() == 0
            && !self.proposals.is_paused()
            && self.dispatch.applied == self.dispatch.last.index
            && self.writes.is_idle()
            && self.snapshots.compaction.is_idle(self.dispatch.failure.is_some())
            && self.membership.is_idle()
            && self.transfers.is_idle()
            && self.raw.can_quiesce(|node| self.contacts.is_silent(node, &self.context))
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

    pub(super) fn shrink_to_fit(&mut self) {
        self.outbox.shrink_to_fit();
        self.dispatch.jobs.shrink_to_fit();
        self.writes.jobs.shrink_to_fit();
        self.writes.pending.shrink_to_fit();
        self.proposals.queue.shrink_to_fit();
    }

    /// Returns the node's current status, except for the fields that the main loop fills in.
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

/// Sets up the state machine's extension, if it has one.
fn set_up(state_machine: &mut impl StateMachine, context: &Context) -> Result<Setup, StartError> {
    match state_machine.extension() {
        Some(extension) => extension.setup(&context.options, context.logger()),
        None => Ok(Setup::default()),
    }
}

/// Returns the total size of the stored entries in `(after, last]`, reading 1 MiB at a time.
fn stored_bytes(log: &impl Storage, mut after: LogIndex, last: LogIndex) -> Result<u64, StorageError> {
    let mut bytes = 0;
    while after < last {
        let entries = log.entries(after.next(), last, 1 << 20)?;
        bytes += entries.bytes() as u64;
        after = entries.last_id().map_or(last, |id| id.index);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
