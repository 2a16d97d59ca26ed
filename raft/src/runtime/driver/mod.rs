//! The logic of a node and of the clients that wait for it, without threads, channels or clocks.

pub(crate) mod applier;
pub(crate) mod call_times;
mod conditions;
pub(crate) mod handle_ready;
pub(crate) mod jobs;
pub(crate) mod last_contact;
pub(crate) mod leader_transfer;
pub(crate) mod leadership_guard;
pub(crate) mod log_time;
pub(crate) mod membership;
pub(crate) mod memory_budget;
pub(crate) mod quiesce;
pub(crate) mod requests;
pub(crate) mod snapshot;
mod status;
pub(crate) mod writer;

use std::sync::{Arc, atomic::AtomicU64};

use slog::{Logger, debug};

use self::{
    applier::{Applier, activity::Activity},
    jobs::{ApplyJob, ApplyReport, WriteJob, WriteReport},
    last_contact::LastContact,
    leader_transfer::ApplyStall,
    leadership_guard::GuardIssuer,
    log_time::LogClock,
    membership::MembershipChanges,
    requests::{
        congestion::Congestion,
        pause::CommandPause,
        pending_proposals::PendingProposals,
        proposals::LeaderlessCommands,
        queries::Queries,
        unknown_commands::{Check, UnknownCommands},
    },
    snapshot::{
        SnapshotTask,
        checkpoint::recover_checkpoint,
        compaction::Compaction,
        rebuild::Rebuild,
        streaming::{StreamedSnapshots, StreamingStorage},
    },
    writer::{Writer, disk_full::DiskFull, pending::PendingWrites},
};
use super::{
    error::{StartError, StopReason},
    options::Options,
    status::{Counters, failure::Failure},
};
use crate::{
    consensus::{
        Config, EntryId, Envelope, HardState, LogIndex, NodeId, RawNode, SnapshotStatus, StepError, Storage,
        StorageWriter,
    },
    health::Conditions,
    state_machine::{SessionUsage, StateMachine},
};
use memory_budget::BudgetShare;

/// A node together with the clients that wait for it. The driver makes all decisions of the runtime, and never blocks.
///
/// The driver creates **jobs** for a [`Writer`], which owns the storage, and for an [`Applier`], which owns the state
/// machine. Its caller has them executed and passes the reports back. A [`Node`](super::Node) does this with
/// threads, channels and a clock:
///
/// ```text
/// loop {
///     read_clock, then on_message, on_tick, propose, query, …   as they come
///     run(outbox)                                               messages to send, and jobs, while it has_work
///     take_write_jobs    → the Writer, now or later             → on_written
///     take_apply_jobs    → the Applier, now or later            → on_applied
///     take_snapshot_task → SnapshotTask::run, now or much later → on_snapshot_made
/// }
/// ```
///
/// The writer and the applier must each execute and report their jobs in order. One report may cover many jobs. If an
/// entry must be durable before it is applied, the driver creates the second job only after the report of the first. So
/// each job may take as long as it needs, and meanwhile the node goes on receiving, sending and ticking.
///
/// After an error of the driver, the writer or the applier, only [`stop`](Self::stop) may be called.
pub(crate) struct Driver {
    pub(super) raw: RawNode,
    pub(super) leaderless: LeaderlessCommands,
    pub(super) pause: Option<Box<CommandPause>>,
    pub(super) pending_proposals: PendingProposals,
    pub(super) queries: Queries,
    /// `None` until the first one, to save memory in thousands of idle nodes.
    pub(super) exports: Option<Box<Queries<()>>>,
    pub(super) membership_changes: MembershipChanges,
    pub(super) compaction: Compaction,
    pub(super) write_jobs: Vec<WriteJob>,
    pub(super) apply_jobs: Vec<ApplyJob>,
    snapshot_task: Option<Box<SnapshotTask>>,
    copies: StreamedSnapshots,
    /// While there is one, the applier gets no jobs.
    rebuild: Option<Box<Rebuild>>,
    /// Whether the state machine [stores its state itself](StateMachine::is_durable).
    is_durable: bool,
    pub(super) pending_writes: PendingWrites,
    /// A commit index that need not be durable. It is written together with the next write that must be.
    pub(super) unwritten: Option<HardState>,
    /// Whether writes wait for a device or wake another thread. Unnecessary writes are then postponed.
    pub(super) spares_writes: bool,
    pub(super) disk_full: DiskFull,
    pub(super) share: BudgetShare,
    pub(super) unknown_commands: UnknownCommands,
    pub(super) guards: GuardIssuer,
    pub(super) last_contact: LastContact,
    pub(super) conditions: Conditions,
    /// The number of requests and messages that were dropped because of overload, as of the last tick.
    rejected_count: u64,
    apply_stall: Option<Box<ApplyStall>>,
    /// `None` unless the state machine [measures time](StateMachine::time_command).
    log_clock: Option<Box<LogClock>>,
    /// See [`StateMachine::session_usage`].
    session_usage: Option<SessionUsage>,
    /// Why the applier is [halted](applier::supervisor), if it is.
    pub(super) failure: Option<Arc<Failure>>,
    /// The last entry that was given to the applier, either by itself or as part of a snapshot.
    pub(super) handed_out: EntryId,
    /// The index of the last entry that the state machine contains.
    pub(super) applied: LogIndex,
    /// The same index, which the applier updates at once. So it may be ahead of `applied`.
    pub(super) reached: Arc<AtomicU64>,
    pub(super) activity: Arc<Activity>,
    /// The commit index that the node knew when it was started.
    pub(super) known_before: LogIndex,
    /// Commands and queries that the applier has, together with their clients.
    pub(super) unanswered: Unanswered,
    congestion: Congestion,
    pub(super) counters: Counters,
    /// Shared with the other nodes of the server that have the same options.
    pub(super) options: Arc<Options>,
    pub(super) logger: Logger,
}

/// What a driver has to know of its state machine.
struct Machine {
    /// See [`StateMachine::epoch`].
    epoch: u64,
    /// See [`StateMachine::is_durable`].
    is_durable: bool,
    /// See [`StateMachine::check`].
    check: Check,
    log_clock: Option<Box<LogClock>>,
    session_usage: Option<SessionUsage>,
}

/// The numbers of commands and queries that the applier has not answered yet.
#[derive(Default)]
pub(super) struct Unanswered {
    pub(super) commands: usize,
    pub(super) queries: usize,
}

impl Driver {
    /// Opens a node with the state that is in `storage`, and returns its three parts. If there is a snapshot,
    /// `state_machine` is restored from it.
    ///
    /// A state machine that [stores its state itself](StateMachine::is_durable) reports which entries it contains, and
    /// is not restored if the snapshot contains no more.
    ///
    /// # Errors
    /// [`StartError`] if the options or the configuration are not valid, or the storage cannot be read or is
    /// inconsistent.
    ///
    /// # Panics
    /// If the state machine panics while it is restored.
    pub(crate) fn open<S: StateMachine, W: StorageWriter>(
        mut config: Config,
        options: impl Into<Arc<Options>>,
        mut state_machine: S,
        storage: W,
        logger: Logger,
    ) -> Result<(Self, Writer<W>, Applier<S>), StartError> {
        let options = options.into();
        options.validate()?;
        let snapshot = storage.reader().snapshot()?;
        let kept = snapshot.as_ref().map_or(LogIndex::ZERO, |snapshot| snapshot.last.index);
        let contains =
            recover_checkpoint(&mut state_machine, &storage.reader(), snapshot, &mut config.applied)?;
        let machine = Machine {
            epoch: state_machine.epoch(),
            is_durable: state_machine.is_durable(),
            check: S::check,
            log_clock: LogClock::of::<S>(),
            session_usage: state_machine.session_usage(),
        };
        let driver = Self::new(config, options, machine, &storage, kept, logger)?;
        let mut applier =
            Applier::new(state_machine).containing(contains).telling(Arc::clone(&driver.reached));
        applier.activity = Arc::clone(&driver.activity);
        Ok((driver, Writer::new(storage), applier))
    }

    /// Creates the driver of a node with this state machine, which contains at least the snapshot up to `kept`.
    fn new(
        config: Config,
        options: Arc<Options>,
        machine: Machine,
        storage: &impl StorageWriter,
        kept: LogIndex,
        logger: Logger,
    ) -> Result<Self, StartError> {
        let reader = storage.reader();
        let (seed, copies) = (config.seed, StreamedSnapshots::default());
        let guards = GuardIssuer::new(&options, &config, machine.epoch);
        let last_contact = LastContact::new(&config);
        let read = StreamingStorage { storage: storage.reader(), copies: copies.clone() };
        let raw = RawNode::new(config, read, logger.clone())?;
        let index = raw.status().applied;
        let applied = EntryId { term: reader.term(index)?, index };
        let saver = storage.snapshot_saver();
        let known_before = raw.hard_state().commit;
        let compaction = Compaction::new(options.compact_after_bytes, seed, kept, index, saver);
        Ok(Self {
            raw,
            leaderless: LeaderlessCommands::default(),
            pause: None,
            pending_proposals: PendingProposals::new(applied),
            queries: Queries::new(),
            exports: None,
            membership_changes: MembershipChanges::new(PendingProposals::new(applied)),
            compaction,
            write_jobs: Vec::new(),
            apply_jobs: Vec::new(),
            snapshot_task: None,
            copies,
            rebuild: None,
            is_durable: machine.is_durable,
            pending_writes: PendingWrites::default(),
            unwritten: None,
            spares_writes: storage.waits_for_device(),
            disk_full: DiskFull::default(),
            share: BudgetShare::default(),
            unknown_commands: UnknownCommands::new(machine.check),
            guards,
            last_contact,
            conditions: Conditions::new(logger.clone()),
            rejected_count: 0,
            apply_stall: None,
            log_clock: machine.log_clock,
            session_usage: machine.session_usage,
            failure: None,
            handed_out: applied,
            applied: index,
            reached: Arc::new(AtomicU64::new(index.0)),
            activity: Arc::default(),
            known_before,
            unanswered: Unanswered::default(),
            congestion: Congestion::default(),
            counters: Counters::default(),
            options,
            logger,
        })
    }

    /// Limits the commands that the node accepts by its share of the host's budget.
    pub(crate) fn limit_by(&mut self, share: BudgetShare) {
        self.share = share;
    }

    /// Processes a message from a peer. An invalid message is counted and otherwise ignored.
    ///
    /// # Errors
    /// [`StopReason`] if storage failed.
    pub(crate) fn on_message(&mut self, mut envelope: Envelope) -> Result<(), StopReason> {
        self.counters.messages += 1;
        self.record_contact(envelope.from);
        self.refuse_unknown_commands(&mut envelope);
        self.stamp_forwarded(&mut envelope);
        match self.raw.step(envelope) {
            Ok(()) => Ok(()),
            Err(StepError::Storage(error)) => Err(error.into()),
            Err(error) => {
                self.on_wrong_message(&error);
                Ok(())
            }
        }
    }

    /// Processes one tick of the clock.
    pub(crate) fn on_tick(&mut self) {
        self.counters.ticks += 1;
        let now = self.counters.ticks;
        self.raw.tick();
        self.check_pause();
        self.leaderless.on_tick(now);
        self.pending_proposals.on_tick(now, self.options.request_timeout_ticks(self.election_ticks()));
        self.tick_membership_changes();
        self.queries.on_tick(now, self.raw.leader());
        self.queries.ask_again();
        if let Some(exports) = &mut self.exports {
            exports.on_tick(now, self.raw.leader());
            exports.ask_again();
        }
        self.tick_disk_full();
        self.tick_conditions();
        self.tick_apply_stall();
        self.tick_congestion();
        self.tick_log_time();
        if self.compaction.on_tick() {
            self.begin_snapshot_if_due();
        }
        self.copies.on_tick();
        self.begin_copy_if_wanted();
        if self.rebuild.is_some() && !self.raw.has_ready() {
            self.advance_rebuild();
        }
    }

    /// Gives up the lease, because more time has passed than the ticks have counted. A leader that was suspended may
    /// have been replaced meanwhile.
    pub(crate) fn expire_lease(&mut self) {
        self.raw.expire_lease();
    }

    /// Starts an election now.
    pub(crate) fn campaign(&mut self) {
        if let Err(error) = self.raw.campaign() {
            debug!(self.logger, "{error} -> do not stand for election");
        }
    }

    /// Reports that the transport could not reach `node`.
    pub(crate) fn report_unreachable(&mut self, node: NodeId) {
        self.raw.report_unreachable(node);
    }

    /// Reports the progress of a snapshot that the transport is sending to `node`.
    pub(crate) fn report_snapshot(&mut self, node: NodeId, status: SnapshotStatus) {
        self.raw.report_snapshot(node, status);
    }

    /// Returns whether [`run`](Self::run) has something to do.
    #[must_use]
    pub(crate) fn has_work(&self) -> bool {
        self.raw.has_ready()
            || self.queries.is_time_to_ask()
            || self.exports.as_deref().is_some_and(Queries::is_time_to_ask)
            || self.unknown_commands.has_refusals()
            || self.has_leader_for_commands()
    }

    /// Processes one [`Ready`](crate::Ready): puts messages into `outbox`, and creates jobs. Send the messages before
    /// the jobs are executed. Then there may be [more to do](Self::has_work). Returns whether the leader has changed
    /// or a leadership guard has begun, so that the status should be published.
    ///
    /// # Errors
    /// [`StopReason`] if storage could not be read.
    pub(crate) fn run(&mut self, outbox: &mut Vec<Envelope>) -> Result<bool, StopReason> {
        self.share.settle(self.raw.uncommitted_bytes());
        self.unknown_commands.take_refusals(outbox);
        self.propose_leaderless();
        self.queries.ask_for_reads(&mut self.raw);
        self.exports.iter_mut().for_each(|exports| exports.ask_for_reads(&mut self.raw));
        if !self.raw.has_ready() {
            return Ok(false);
        }
        let ready = self.raw.ready()?;
        let has_new_leader = ready.leadership.is_some();
        if has_new_leader {
            self.queries.ask_again();
            self.check_leader();
        }
        self.log_clock.iter_mut().for_each(|clock| clock.on_ready(&ready));
        self.handle_ready(ready, outbox);
        self.check_pause();
        debug_assert!(
            self.handed_out.index <= self.raw.hard_state().commit,
            "the applier gets only committed entries"
        );
        Ok(has_new_leader || self.guards.take_begun())
    }

    /// Takes the next jobs for the [`Writer`]. It must carry them out in this order, after all earlier ones.
    pub(crate) fn take_write_jobs(&mut self) -> impl ExactSizeIterator<Item = WriteJob> + '_ {
        self.write_jobs.drain(..)
    }

    /// Takes the next jobs for the [`Applier`]. It must carry them out in this order, after all earlier ones.
    pub(crate) fn take_apply_jobs(&mut self) -> impl ExactSizeIterator<Item = ApplyJob> + '_ {
        let due = if self.rebuild.is_some() { 0 } else { self.apply_jobs.len() };
        self.apply_jobs.drain(..due)
    }

    /// Processes a report of the writer, and puts the messages that had to wait for these writes into `outbox`.
    pub(crate) fn on_written(&mut self, report: WriteReport, outbox: &mut Vec<Envelope>) {
        debug_assert!(
            report.number <= self.membership_changes.ready,
            "the writer reports only Readys that it was given"
        );
        self.counters.readys_written += report.readys;
        self.counters.entries_written += report.entries;
        self.counters.syncs += report.syncs;
        if let Some(compacted) = report.compacted {
            self.on_compacted(compacted);
        }
        self.record_disk_space(report.shortage);
        self.finish_writes(report.number, outbox);
    }

    /// Returns whether the driver waits for the applier's next report. If not, the report may come at any later time.
    #[must_use]
    pub(crate) fn awaits_applied(&self) -> bool {
        self.raw.awaits_applied() || self.membership_changes.awaits_applied()
    }

    /// Processes a report of the applier.
    pub(crate) fn on_applied(&mut self, report: ApplyReport) {
        self.apply_stall = None;
        self.counters.entries_applied += report.entries;
        self.counters.batches_applied += report.batches;
        self.counters.snapshots_restored += report.restored;
        self.unanswered.commands -= report.responses;
        self.unanswered.queries -= report.answers;
        self.congestion.is_applier_behind = report.behind > self.options.tick;
        if report.snapshot_task.is_some() {
            debug_assert!(
                self.compaction.is_in_progress(),
                "the applier begins only snapshots that were asked for"
            );
            debug_assert!(self.snapshot_task.is_none(), "one snapshot is made at a time");
            self.snapshot_task = report.snapshot_task;
        }
        if report.restored > 0 && self.is_durable {
            // The storage now contains the whole state that came from the leader. Replace it with a checkpoint marker
            // soon.
            self.compaction.hurry();
        }
        if let Some(ended) =
            std::mem::replace(&mut self.failure, report.failure).filter(|_| self.failure.is_none())
        {
            // With a new snapshot, neither a restart nor a new member has to go through the failed entry again.
            self.compaction.discard_through(LogIndex(ended.index));
            self.compaction.hurry();
        }
        self.guards.learn_epoch(report.epoch);
        if let Some(index) = report.applied {
            debug_assert!(index >= self.applied, "the applied index never decreases");
            debug_assert!(
                index <= self.handed_out.index,
                "the applier reports only entries that it was given"
            );
            self.applied = index;
            self.session_usage = report.session_usage;
            self.log_clock.iter_mut().for_each(|clock| clock.on_applied(report.next_deadline));
            self.raw.advance_apply_to(index);
            self.settle_membership_changes();
        }
    }

    /// Frees the memory that is reserved for the next jobs.
    pub(crate) fn shrink(&mut self) {
        self.write_jobs.shrink_to_fit();
        self.apply_jobs.shrink_to_fit();
        self.pending_writes.shrink();
        self.membership_changes.shrink();
    }

    /// Returns the node's consensus algorithm.
    pub(crate) fn raw(&self) -> &RawNode {
        &self.raw
    }

    /// Tells all waiting clients that the node has stopped, except for those in jobs that were taken already. This only
    /// calls the clients' callbacks, so it is safe after a panic.
    pub(crate) fn stop(&mut self) {
        self.guards.end();
        self.conditions.forget();
        self.apply_jobs.clear();
        self.rebuild = None;
        self.pause = None;
        self.leaderless.end_all();
        self.pending_proposals.end_all();
        self.queries.end_all();
        self.exports.iter_mut().for_each(|exports| exports.end_all());
        self.membership_changes.end_all();
    }
}

#[cfg(test)]
mod tests;
