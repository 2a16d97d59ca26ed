//! Creates a driver from its storage, before the node's loop runs.

use std::sync::Arc;

use super::{
    Driver,
    awaited_voters::AwaitedVoters,
    commit_notices::CommitNotices,
    contacts::Contacts,
    context::Context,
    dispatch::Dispatch,
    guards::GuardIssuer,
    membership::MembershipChanges,
    memory_budget::MemoryBudget,
    proposals::Proposals,
    reads::Reads,
    snapshots::{
        Snapshots,
        compaction::Compaction,
        initial,
        streaming::{StreamedSnapshots, StreamingStorage},
    },
    stalled_members::StalledMembers,
    transfers::Transfers,
    writes::Writes,
};
use crate::{
    StateMachine,
    applier::Applier,
    consensus::{Config, EntryId, LogIndex, RawNode, Storage, StorageError, StorageWriter},
    error::StartError,
    fetcher::Fetcher,
    health::Conditions,
    options::Options,
    state_machine::extension::{Checks, Setup},
};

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
            notices: CommitNotices::default(),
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

    /// Prepares the driver to run on a host, where it shares `budget` and may have to wait for the other voters. With a
    /// `fetcher`, the core reads stored entries on another thread.
    pub(crate) fn attach(
        &mut self,
        budget: MemoryBudget,
        fetcher: Option<Arc<Fetcher>>,
    ) -> Result<(), StartError> {
        self.context.awaited_voters = AwaitedVoters::new(&self.raw, &self.context.options);
        self.proposals.budget = budget;
        if let Some(fetcher) = fetcher {
            fetcher.prefetch(self.dispatch.last.index.next(), self.raw.hard_state().commit)?;
            self.storage_reads.fetcher.get_or_init(|| fetcher);
        }
        Ok(())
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
