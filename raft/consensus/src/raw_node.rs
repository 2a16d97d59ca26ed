//! [`RawNode`], the public interface of the core: a single Raft node, driven by the application.
//!
//! This file has every public method that changes the node. Those that only inspect it are in `status.rs`.

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};
use core::{fmt, mem::swap};

use bytes::Bytes;
use slog::{Logger, error};

use super::{
    config::Config,
    entry::{Context, Entry, Proposal},
    error::{
        CampaignError, ConfChangeError, NewError, ProposeError, ReadError, ReadyError, StepError,
        TransferError, UsageError,
    },
    invariants::{StateBeforeCall, check_ready, check_state},
    message::Envelope,
    progress::SnapshotStatus,
    quorum::ConfChange,
    raft::Raft,
    ready::{Leadership, Proposed, ReadId, Ready},
    storage::{HardState, Snapshot, SnapshotData, Storage, StorageError},
    tracer::{Call, Tracer},
    types::{EntryId, LogIndex, NodeId, Term},
};

/// One Raft node, as a state machine without I/O, threads, or clocks.
///
/// The application feeds in [messages](Self::step), [ticks](Self::tick) and [proposals](Self::propose), and
/// gets back a [`Ready`] listing what to send, persist and apply. The following loop is complete, including
/// snapshots, restarts and membership changes:
///
/// ```
/// use std::{
///     error::Error,
///     sync::mpsc::{Receiver, RecvTimeoutError},
///     time::{Duration, Instant},
/// };
///
/// use quorate_consensus::{Entry, Envelope, RawNode, Snapshot, StorageWriter};
///
/// enum Input {
///     Message(Envelope),
///     Propose(Vec<u8>),
/// }
///
/// fn run(
///     mut node: RawNode,
///     mut storage: impl StorageWriter,
///     inbox: &Receiver<Input>,
///     mut send: impl FnMut(Envelope),
///     mut restore: impl FnMut(&Snapshot),
///     mut apply: impl FnMut(&Entry),
/// ) -> Result<(), Box<dyn Error>> {
///     let mut next_tick = Instant::now();
///     loop {
///         // Neither error is fatal: the node rejects the input and continues.
///         match inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
///             Ok(Input::Message(envelope)) => {
///                 if let Err(error) = node.step(envelope) {
///                     eprintln!("rejected a message: {error}");
///                 }
///             }
///             Ok(Input::Propose(command)) => {
///                 if let Err(error) = node.propose(command) {
///                     eprintln!("rejected a proposal: {error}");
///                 }
///             }
///             Err(RecvTimeoutError::Timeout) => {}
///             Err(RecvTimeoutError::Disconnected) => return Ok(()),
///         }
///         // Check the clock on every iteration. Under steady input, `recv_timeout` never times out.
///         if Instant::now() >= next_tick {
///             node.tick();
///             next_tick = Instant::now() + Duration::from_millis(100);
///         }
///         while node.has_ready() {
///             let mut ready = node.ready()?;
///             for envelope in ready.messages.drain(..) {
///                 send(envelope);
///             }
///             storage.write(&ready)?;
///             if let Some(snapshot) = ready.restore.take() {
///                 restore(&snapshot);
///             }
///             for entry in ready.commands() {
///                 apply(entry);
///             }
///             node.advance(ready);
///         }
///     }
/// }
/// # use quorate_consensus::{Config, Logger, MemStorage, NodeId};
/// # // Under constant input, the node must reject proposals, elect itself, and then apply one.
/// # fn main() -> Result<(), Box<dyn Error>> {
/// # let storage = MemStorage::with_voters([NodeId(1)]);
/// # let config = Config { election_ticks: 2, ..Config::new(NodeId(1)) };
/// # let node = RawNode::with_seed(config, storage.clone(), quorate_consensus::discard_logger(), 1)?;
/// # let (sender, inbox) = std::sync::mpsc::sync_channel(4096);
/// # let (applied, done) = std::sync::mpsc::channel();
/// # let client = std::thread::spawn(move || {
/// #     (0..10_000_000).any(|_| sender.send(Input::Propose(vec![1])).is_ok() && done.try_recv().is_ok())
/// # });
/// # run(node, storage, &inbox, drop, |_| {}, |_| drop(applied.send(())))?;
/// # assert!(client.join().unwrap());
/// # Ok(())
/// # }
/// ```
///
/// The `raw_cluster` example in the repository is a complete application built on this loop. It also
/// [compacts](Self::create_snapshot) the log and serves [reads](Self::read_index).
///
/// If the loop skips or duplicates a step, the node stops instead of producing incorrect results: see
/// [`UsageError`].
///
/// # Writing and applying on other threads
///
/// [`advance`](Self::advance) reports that all work in a `Ready` is complete. To avoid blocking on the disk,
/// call [`advance_append_async`](Self::advance_append_async) instead, and offload the work. Execute writes in
/// `Ready` order. Also restore snapshots and apply committed entries in `Ready` order. Report progress with
/// [`on_persist_ready`](Self::on_persist_ready) and [`advance_apply_to`](Self::advance_apply_to). Only
/// restores, commands, and writes that have [`must_sync`](Ready::must_sync) set need to be reported.
///
/// # Determinism
///
/// The same calls in the same order, with the same storage and [seed](Self::with_seed), give the same results,
/// byte for byte.
// `repr(C)` fixes the field order. As in `Raft`, the fields touched by every commit come first.
#[repr(C)]
pub struct RawNode {
    /// Set by every call that may have produced work for the next `Ready`. This makes
    /// [`has_ready`](Self::has_ready) cheap when nothing has happened.
    may_have_ready: bool,
    /// Once set, the node produces no more `Ready`s.
    usage_error: Option<Box<UsageError>>,
    /// The previous `Ready`, kept to reuse its allocations.
    spare: Option<Box<Ready>>,
    /// The number of the last advanced `Ready`.
    advanced: u64,
    /// The number of the last `Ready` with `must_sync`. The driver need not report later writes as durable.
    last_sync: u64,
    /// Pending writes that change the term or vote, with their write numbers.
    unverified_votes: VecDeque<(u64, HardState)>,
    /// The hard state as of the last `Ready`.
    hard_state: HardState,
    pub(super) raft: Raft,
    /// The leadership as of the last `Ready`.
    leadership: Leadership,
    /// Always empty in release builds without the `tracer` feature.
    pub(super) tracers: Vec<Box<dyn Tracer>>,
}

impl fmt::Debug for RawNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawNode").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl RawNode {
    /// Creates a node from `storage`. The node starts as a follower in its persisted term.
    ///
    /// Start with an empty state machine: the first `Ready`s replay the stored snapshot and committed
    /// entries. Only an on-disk state machine needs to set [`Config::applied`].
    ///
    /// To bootstrap a cluster, initialize every node's storage with the same voters, for example with
    /// `MemStorage::with_voters`. A node that joins later starts with an empty membership, and learns it from
    /// the log. It may instead be given the cluster's initial voters, which is required if a raft-rs leader
    /// adds it. Never give it any other voters: they could elect their own leader
    /// ([`UsageError::OtherCluster`]).
    ///
    /// # Errors
    /// [`NewError`] if the configuration is not valid, or if the storage is inconsistent in a way that no
    /// crash explains.
    #[cfg(feature = "std")]
    #[allow(clippy::disallowed_types, reason = "the user asks for a random seed")]
    pub fn new(config: Config, storage: impl Storage + 'static, logger: Logger) -> Result<Self, NewError> {
        use std::hash::{BuildHasher as _, RandomState};
        let seed = RandomState::new().hash_one(config.id);
        Self::with_seed(config, storage, logger, seed)
    }

    /// Like `new`, but takes the seed for election timeouts and request IDs instead of drawing a random one.
    /// Use it in deterministic tests and simulations, and without the `std` feature.
    ///
    /// **In production, use a different seed for every node and every restart.** A node that reuses its seed
    /// after a restart also reuses request IDs, so it could mistake a delayed response for a current one and
    /// serve a stale read. Nodes with identical election timeouts would repeatedly split the vote.
    ///
    /// # Errors
    /// [`NewError`] if the configuration is not valid, or if the storage is inconsistent in a way that no
    /// crash explains.
    pub fn with_seed(
        config: Config,
        storage: impl Storage + 'static,
        logger: Logger,
        seed: u64,
    ) -> Result<Self, NewError> {
        let initial = storage.initial_state()?;
        // The state machine may be ahead of the stored commit index. Make the first `Ready` persist the
        // higher index, in case the node later restarts without that state machine.
        let commit = initial.hard_state.commit.max(initial.snapshot_index);
        let raft = Raft::new(config, Box::new(storage), initial, logger, seed)?;
        if cfg!(debug_assertions) {
            check_state(&raft);
        }
        Ok(Self {
            may_have_ready: true,
            usage_error: None,
            spare: None,
            advanced: 0,
            last_sync: 0,
            unverified_votes: VecDeque::new(),
            hard_state: HardState { commit, ..raft.hard_state() },
            leadership: raft.leadership(),
            raft,
            tracers: Vec::new(),
        })
    }

    /// Handles a message from another node.
    ///
    /// # Errors
    /// [`StepError`] if no correct node could have sent the message, or if storage cannot be read. The node
    /// can continue, but log the error: some, such as [`StepError::CommittedLogDiverged`], need an operator.
    pub fn step(&mut self, envelope: Envelope) -> Result<(), StepError> {
        self.may_have_ready = true;
        let copy = if self.is_traced() { Some(envelope.clone()) } else { None };
        let result = self.checked(|raft| raft.step(envelope));
        if let Some(envelope) = copy {
            self.notify_tracers(&Call::Step { envelope: &envelope, is_valid: result.is_ok() });
        }
        result
    }

    /// Proposes a command. A leader appends it to its log, and a follower forwards it to the leader.
    ///
    /// # Errors
    /// [`ProposeError`] if the command is rejected, in which case it is never appended to any log.
    pub fn propose(&mut self, data: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let proposal = Proposal::command(data.into());
        self.call(|raft| raft.propose(proposal))
    }

    /// Advances the node's clock by one tick. All timeouts in [`Config`] are counted in ticks.
    pub fn tick(&mut self) {
        self.call(Raft::tick);
        // A process may host thousands of idle nodes, so release unused queue capacity.
        self.unverified_votes.shrink_to_fit();
        self.raft.outbox.held.shrink_to_fit();
    }

    /// Whether [`ready`](Self::ready) has work or a usage error to report. If a `Ready` was dropped without
    /// being advanced, that error is detected after the next input, such as a tick or a message.
    #[must_use]
    #[inline]
    pub fn has_ready(&self) -> bool {
        debug_assert!(
            self.may_have_ready || !self.has_work(),
            "a call produced work without setting `may_have_ready`"
        );
        let has_news = self.may_have_ready && (self.has_work() || self.awaits_advance());
        has_news || self.raft.outbox.has_persisted()
    }

    /// Returns the work accumulated since the last `Ready`. The result is boxed because it is large and moves
    /// between functions and threads.
    ///
    /// # Errors
    /// [`ReadyError`] if the log cannot be read or the API was [misused](UsageError). Stop the node in that
    /// case. A storage error loses no work: if `ready` is called again anyway, it returns everything.
    pub fn ready(&mut self) -> Result<Box<Ready>, ReadyError> {
        if self.awaits_advance() {
            self.fail(UsageError::NotAdvanced { number: self.advanced + 1 });
        }
        if let Some(error) = &self.usage_error {
            return Err(ReadyError::Usage(**error));
        }
        let mut ready = self.spare.take().unwrap_or_default();
        let dispatched = self.raft.log.applying();
        self.checked(|raft| take_work(raft, &mut ready))?;
        let has_conf_change = dispatched < self.raft.log.latest_change()
            && ready.committed_entries.iter().flatten().any(Entry::is_change);
        self.add_state_changes(&mut ready, has_conf_change);
        if cfg!(debug_assertions) {
            check_ready(&self.raft, &ready);
        }
        self.notify_tracers_of_ready(&ready);
        if self.raft.outbox.has_persisted() {
            self.add_persisted_messages(&mut ready);
        }
        if ready.must_sync {
            self.last_sync = ready.number;
        } else if self.raft.outbox.waits_for(ready.number) {
            self.raft.outbox.drop_repeated(ready.number);
        }
        // Work can be left for another `Ready` in three cases: committed entries beyond
        // `max_committed_bytes_per_ready`, reads unblocked by this `Ready`'s entries, and the effects of a
        // restored snapshot's membership.
        let has_released_reads = self.raft.reads.release(self.raft.log.applying());
        self.may_have_ready = has_released_reads || self.raft.log.has_applicable() || ready.restore.is_some();
        if has_conf_change {
            self.apply_conf_changes(&mut ready).inspect_err(|error| self.fail(*error))?;
        }
        Ok(ready)
    }

    /// Reports that all work in `ready` and earlier `Ready`s is complete: writes are durable, snapshots
    /// restored and entries applied. Misuse is reported by the next call to [`ready`](Self::ready).
    #[inline]
    pub fn advance(&mut self, mut ready: Box<Ready>) {
        self.take_back(&ready);
        self.on_persist_ready(ready.number);
        if self.raft.log.applying() > self.raft.log.applied() {
            self.advance_apply_to(self.raft.log.applying());
        }
        ready.clear();
        self.spare = Some(ready);
    }
}

/// Methods for applications that persist and apply entries on other threads.
impl RawNode {
    /// Reports that the work in `ready` will complete asynchronously. Take [`Ready::restore`] first.
    ///
    /// Report the write with [`on_persist_ready`](Self::on_persist_ready) when it is durable, and the entries
    /// with [`advance_apply_to`](Self::advance_apply_to) when they are applied.
    #[inline]
    pub fn advance_append_async(&mut self, ready: &Ready) {
        self.take_back(ready);
        // If this `Ready` has nothing to sync or apply, the earlier reports already cover it.
        self.on_persist_ready(self.raft.outbox.persisted);
        let applied = self.raft.log.applied();
        if self.raft.log.applied_with(applied) > applied {
            self.advance_apply_to(applied);
        }
    }

    /// Reports that the writes of all `Ready`s up to `number` are durable. A `Ready` without
    /// [`must_sync`](Ready::must_sync) need not be reported. It may be reported as soon as all earlier
    /// `Ready`s are durable.
    ///
    /// Numbers may be skipped or reported twice. A stale report is harmless, because entries that have since
    /// been overwritten are not marked durable.
    ///
    /// Writes are identified by number rather than by entry, because `8@1` may be overwritten by `8@2` and then by
    /// `8@1` again while all three writes are in flight.
    #[inline]
    pub fn on_persist_ready(&mut self, number: u64) {
        // `Ready`s after the last one with `must_sync` need no fsync, so a report that covers that `Ready`
        // also covers every later one that has been advanced.
        let number = if number >= self.last_sync { number.max(self.advanced) } else { number };
        if number <= self.raft.outbox.persisted || self.usage_error.is_some() {
            return;
        }
        if number >= self.raft.log.next_write() {
            return self.fail(UsageError::UnexpectedReady { number });
        }
        if self.raft.awaits_write() || !self.unverified_votes.is_empty() {
            self.verify_and_count_write(number);
        } else {
            self.raft.outbox.persisted = number;
        }
        self.notify_tracers(&Call::Written(number));
    }

    /// Takes the votes and append acknowledgments whose writes have been [reported
    /// durable](Self::on_persist_ready).
    ///
    /// Calling this is optional. Messages not taken here appear in the next `Ready`'s
    /// [`messages`](Ready::messages).
    pub fn persisted_messages(&mut self) -> impl Iterator<Item = Envelope> {
        core::iter::from_fn(|| {
            let envelope = self.raft.outbox.take_persisted()?;
            self.notify_tracers(&Call::Released(&envelope));
            Some(envelope)
        })
    }

    /// Reports that the state machine has applied all entries up to `index`, or was restored from a snapshot
    /// at `index`. Indexes may be skipped or reported twice. No-ops and membership changes need not be
    /// reported, but **every restore must be**: later entries are held back until then.
    #[inline]
    pub fn advance_apply_to(&mut self, index: LogIndex) {
        let dispatched = self.raft.log.applying();
        if index > dispatched {
            self.fail(UsageError::NotDispatched { index, dispatched });
        }
        if self.usage_error.is_none() {
            let index = self.raft.log.applied_with(index);
            let has_new_work = self.checked(|raft| raft.on_applied(index));
            self.may_have_ready |= has_new_work;
            self.notify_tracers(&Call::Applied(index));
        }
    }
}

/// Other proposals, membership, leadership, reads, reports and snapshots.
impl RawNode {
    /// Appends a command with a context, which every node can read through [`Entry::context`]. Leader only.
    /// Intended for mixed clusters, since raft-rs applications often expect a context in every entry.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose), and [`ProposeError::NotLeader`] on a follower.
    pub fn propose_with_context(
        &mut self,
        context: impl Into<Bytes>,
        data: impl Into<Bytes>,
    ) -> Result<EntryId, ProposeError> {
        let proposal = Proposal { context: Context::new(context.into()), ..Proposal::command(data.into()) };
        self.call(|raft| raft.propose_on_leader(proposal))
    }

    /// Proposes a batch of commands, in order. Returns the result for the first command, or `None` if the
    /// batch is empty. The other commands have consecutive IDs: see [`Proposed::nth`].
    ///
    /// The leader appends either the whole batch contiguously, or none of it. The batch counts as a unit
    /// against [`Config::max_uncommitted_bytes`](super::Config::max_uncommitted_bytes). A follower forwards
    /// it in one message, which must not exceed the larger of [`Config::max_entry_bytes`] and
    /// [`Config::max_message_bytes`].
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). If any command is rejected, the whole batch is.
    pub fn propose_all(&mut self, commands: Vec<Bytes>) -> Result<Option<Proposed>, ProposeError> {
        self.call(|raft| raft.propose_all(commands))
    }

    /// Appends a command only if this node is the leader in `term`. The command is never forwarded.
    ///
    /// Use this for a command computed from state that was read while leading `term`. If another node has
    /// been leader since, that state may be stale, and the command could overwrite newer updates.
    /// [`propose`](Self::propose) would not detect this, even if this node was deposed and then reelected.
    ///
    /// # Errors
    /// [`ProposeError::NotLeaderInTerm`], or any error from [`propose`](Self::propose). A rejected command is
    /// never appended to any log.
    pub fn propose_in_term(&mut self, term: Term, data: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        if !self.raft.is_leader() || term != self.raft.term {
            return Err(ProposeError::NotLeaderInTerm { term });
        }
        self.propose(data)
    }

    /// Proposes a membership change. Leader only.
    ///
    /// The change takes effect on each node when a `Ready` returns the committed entry, and is reported in
    /// [`Ready::conf_changes`]. It is complete once it is [settled](Self::settled). A leader that is no
    /// longer a voter rejects commands until the change is settled, and then transfers leadership.
    ///
    /// # Errors
    /// [`ConfChangeError`] if the change is rejected, in which case nothing is appended.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<EntryId, ConfChangeError> {
        self.propose_conf_change_with_context(Bytes::new(), change)
    }

    /// Proposes a membership change with an entry [context](Self::propose_with_context), which is distinct
    /// from [`ConfChange::context`].
    ///
    /// # Errors
    /// As for [`propose_conf_change`](Self::propose_conf_change).
    pub fn propose_conf_change_with_context(
        &mut self,
        context: impl Into<Bytes>,
        change: &ConfChange,
    ) -> Result<EntryId, ConfChangeError> {
        self.call(|raft| raft.propose_conf_change(Context::new(context.into()), change))
    }

    /// Checks that this node is the leader and that no membership change is in progress. If a quorum then
    /// [confirms](Self::verify_leader) this leader, its [membership](Self::membership) was up to date at the
    /// time of this check.
    ///
    /// # Errors
    /// The [`ConfChangeError`] that proposing any change would currently return.
    pub fn check_conf_change(&self) -> Result<(), ConfChangeError> {
        self.raft.check_conf_change()
    }

    /// Transfers leadership to `to` (thesis §3.10). The result appears in [`Ready::transfers`] within an
    /// election timeout, or about two if this node steps down and learns of no new leader. A follower may
    /// pass its own ID to request leadership; its only sign of success is becoming the leader.
    ///
    /// A new target replaces the previous one. Pass the leader's own ID to cancel a transfer.
    ///
    /// # Errors
    /// [`TransferError`] if the transfer cannot start.
    pub fn transfer_leader(&mut self, to: NodeId) -> Result<(), TransferError> {
        self.call(|raft| raft.transfer_leader(to))
    }

    /// Makes a leader step down without choosing a successor. Does nothing on a follower.
    pub fn step_down(&mut self) {
        self.call(Raft::step_down);
    }

    /// Forgets the current leader without changing the term, so that recent leader contact no longer prevents
    /// this node from voting. To start an election as well, use [`report_down`](Self::report_down).
    ///
    /// If the leader is still alive, the node follows it again on its next message. Does nothing if
    /// [`Config::lease_reads`] is set, because the lease depends on followers denying votes.
    pub fn forget_leader(&mut self) {
        self.call(Raft::forget_leader);
    }

    /// Starts a linearizable read (thesis §6.4) without writing to the log. A later [`Ready::reads`] reports
    /// that the read can be served, or that it failed. The reads between two `Ready`s share their messages.
    ///
    /// # Errors
    /// [`ReadError`] if no leader is known, or if too many reads are waiting.
    pub fn read_index(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::read_index)
    }

    /// Starts a read that is confirmed immediately if this node holds the leader lease. Otherwise, equivalent
    /// to [`read_index`](Self::read_index).
    ///
    /// The read is linearizable only under the clock assumptions described at [`Config::lease_reads`].
    ///
    /// # Errors
    /// [`ReadError`] if lease reads are disabled, no leader is known, or too many reads are pending.
    pub fn read_lease(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::read_lease)
    }

    /// Confirms with a quorum that this node is still the leader. The result appears in a later
    /// [`Ready::verifications`]. Unlike a [read](Self::read_index), this does not wait for the state machine
    /// to catch up.
    ///
    /// # Errors
    /// [`ReadError::NoLeader`] if this node is not the leader, or [`ReadError::Busy`].
    pub fn verify_leader(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::verify_leader)
    }

    /// Expires the leader lease. Call this when time has passed without ticks, for example because the
    /// process was suspended: another leader may have been elected in the meantime.
    pub fn expire_lease(&mut self) {
        self.call(Raft::expire_lease);
    }

    /// Starts an election now, without waiting for the election timeout.
    ///
    /// # Errors
    /// [`CampaignError`] if this node is already the leader, is not a voter, or still has to catch up.
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.call(Raft::campaign)
    }

    /// Reports that the transport could not deliver a message to `node`. The leader then sends it one append
    /// at a time until it responds. This is only a hint.
    pub fn report_unreachable(&mut self, node: NodeId) {
        self.call(|raft| raft.report_unreachable(node));
    }

    /// Reports that `node`'s process appears to have exited, for example because its connections closed and
    /// new ones are refused. Call this on every node that detects the failure, after stepping the last
    /// message from `node`.
    ///
    /// If `node` is the leader, this node [forgets](Self::forget_leader) it. The voters then campaign one
    /// after another, starting immediately, so failover usually takes two round trips instead of an election
    /// timeout.
    ///
    /// The report is only a hint, and false positives are safe: a live leader is replaced only if a quorum of
    /// voters reports it down. This protection requires [`pre_vote`](Config::pre_vote) and
    /// [`check_quorum`](Config::check_quorum), so without them the node does not campaign early. Does
    /// nothing if [`lease_reads`](Config::lease_reads) is set.
    pub fn report_down(&mut self, node: NodeId) {
        self.call(|raft| raft.report_down(node));
    }

    /// Reports the status of a snapshot transfer to `node`. After ten election timeouts without a report, the
    /// leader assumes that the transfer failed.
    pub fn report_snapshot(&mut self, node: NodeId, status: SnapshotStatus) {
        self.call(|raft| raft.report_snapshot(node, status));
    }

    /// Reports that storage has fetched the entries for which it returned
    /// [`StorageError::LogTemporarilyUnavailable`]. The next `Ready` retries the read.
    pub fn on_entries_fetched(&mut self) {
        self.call(Raft::retry_storage);
    }

    /// Tells the node whether its storage is full.
    ///
    /// While storage is full, a leader rejects proposals ([`ProposeError::StorageFull`]) but still accepts
    /// membership changes, and elections prefer other nodes with equally up-to-date logs. Nothing else is
    /// affected.
    pub fn set_storage_full(&mut self, is_full: bool) {
        self.call(|raft| raft.is_storage_full = is_full);
    }

    /// Tells the node whether it would make a poor leader, for example because its state machine is stuck.
    ///
    /// An unfit node ranks below all fit ones, regardless of [`Config::election_priority`]. It still votes and
    /// campaigns, so it can win as a last resort.
    pub fn set_unfit(&mut self, is_unfit: bool) {
        self.call(|raft| raft.is_unfit = is_unfit);
    }

    /// Creates a snapshot for [`StorageWriter::compact`](crate::StorageWriter::compact) (§7). `data` is the
    /// serialized state machine as of `index`. The node adds the term and membership at that index.
    ///
    /// Capture the index together with the state, since later entries may be applied during serialization.
    ///
    /// Returns `None` if a stored or incoming snapshot already covers `index`, or if this node joined later
    /// and does not know the membership at that index.
    ///
    /// # Errors
    /// [`UsageError::NotDispatched`] if no `Ready` has returned the entry as committed, or a storage error.
    pub fn create_snapshot(
        &self,
        index: LogIndex,
        data: impl Into<SnapshotData>,
    ) -> Result<Option<Snapshot>, ReadyError> {
        let log = &self.raft.log;
        if index > log.applying() {
            return Err(UsageError::NotDispatched { index, dispatched: log.applying() }.into());
        }
        let stored = log.stored_state()?;
        if index <= stored.snapshot_index || self.usage_error.is_some() {
            return Ok(None);
        }
        let Some(term) = log.term(index)? else { return Ok(None) };
        let membership = log.membership_at::<ReadyError>(index, stored)?;
        if !membership.is_known() {
            return Ok(None);
        }
        Ok(Some(Snapshot { last: EntryId { term, index }, membership, data: data.into() }))
    }

    /// Whether a raft-rs follower called `request_snapshot` and needs a newer snapshot than the stored one.
    /// If so, [create](Self::create_snapshot) one at [`applied`](Self::applied); the follower accepts no
    /// entries until it receives that snapshot.
    #[must_use]
    pub fn is_snapshot_wanted(&self) -> bool {
        self.raft.is_snapshot_wanted()
    }

    /// Drops the applied entries up to `last` from memory. This is optional. Without this call, the node
    /// keeps up to [`Config::max_log_bytes_in_memory`] of them, and sends them to followers even after
    /// storage has compacted them.
    pub fn release_entries(&mut self, last: LogIndex) {
        self.checked(|raft| raft.log.release(last));
    }

    /// Holds back the committed entries after `last`, including membership changes, until this is called with `None`.
    /// Replication and restores continue. Not part of the public API.
    #[doc(hidden)]
    pub fn limit_apply(&mut self, last: Option<LogIndex>) {
        self.call(|raft| raft.log.limit_apply(last));
    }
}

// The inlining attributes keep rare work off the per-entry hot path.
impl RawNode {
    /// Runs an operation that may produce work for the next `Ready`.
    fn call<T>(&mut self, call: impl FnOnce(&mut Raft) -> T) -> T {
        self.may_have_ready = true;
        let result = self.checked(call);
        self.notify_tracers(&Call::Other);
        result
    }

    /// Runs an operation, checking the invariants in debug builds.
    #[inline(always)]
    fn checked<T>(&mut self, call: impl FnOnce(&mut Raft) -> T) -> T {
        let before = if cfg!(debug_assertions) { Some(StateBeforeCall::capture(&self.raft)) } else { None };
        let result = call(&mut self.raft);
        if let Some(before) = before {
            before.check(&self.raft);
        }
        result
    }

    fn has_work(&self) -> bool {
        let raft = &self.raft;
        !raft.outbox.immediate.is_empty()
            || raft.outbox.waits_for(raft.log.next_write())
            || raft.log.has_unwritten()
            || raft.log.has_applicable()
            || raft.log.has_restore()
            || raft.has_outcomes()
            || raft.forwards.can_send()
            || raft.log.committed() != self.hard_state.commit
            || (raft.state_changed && self.has_state_changed())
            || raft.has_unsent()
            || self.usage_error.is_some()
    }

    /// Whether the last `Ready` still has to be advanced.
    fn awaits_advance(&self) -> bool {
        self.advanced + 1 != self.raft.log.next_write()
    }

    fn has_state_changed(&self) -> bool {
        self.raft.hard_state() != self.hard_state || self.raft.leadership() != self.leadership
    }

    /// Adds the hard state and the leadership if they have changed since the last `Ready`, and decides
    /// whether the write must be synced.
    fn add_state_changes(&mut self, ready: &mut Ready, has_conf_change: bool) {
        let mut votes_changed = false;
        if self.raft.state_changed {
            self.raft.state_changed = false;
            let leadership = self.raft.leadership();
            if leadership != self.leadership {
                self.leadership = leadership;
                ready.leadership = Some(leadership);
            }
            // Only the commit index can be recovered from other nodes; the rest of the hard state must be
            // synced.
            votes_changed = self.raft.term != self.hard_state.term
                || self.raft.vote != self.hard_state.vote
                || self.raft.has_lost_entries() != self.hard_state.has_lost_entries;
            if votes_changed {
                self.unverified_votes.push_back((ready.number, self.raft.hard_state()));
            }
        }
        // Committing a membership change also requires a durable commit index. Otherwise, after a crash, this
        // node would not know that the change is in effect, and would request votes from removed members.
        ready.must_sync =
            votes_changed || has_conf_change || !ready.entries.is_empty() || ready.snapshot.is_some();
        if votes_changed || self.raft.log.committed() != self.hard_state.commit {
            self.hard_state = self.raft.hard_state();
            ready.hard_state = Some(self.hard_state);
        }
        debug_assert!(
            !self.has_state_changed(),
            "Ready is missing a state change: {:?}",
            self.raft.leadership()
        );
    }

    /// Prepends the messages that the driver did not take through `persisted_messages`, since they are older
    /// than the rest.
    #[inline(never)]
    fn add_persisted_messages(&mut self, ready: &mut Ready) {
        let later = ready.messages.len();
        ready.messages.extend(self.persisted_messages());
        ready.messages.rotate_left(later);
    }

    /// Applies the membership changes among the committed entries. Any resulting work goes into the next
    /// `Ready`.
    #[cold]
    fn apply_conf_changes(&mut self, ready: &mut Ready) -> Result<(), UsageError> {
        self.may_have_ready = true;
        for entry in ready.committed_entries.iter().flatten().filter(|entry| entry.is_change()) {
            let applied = self.checked(|raft| raft.apply_conf_change(entry))?;
            self.notify_tracers(&Call::Change(&applied));
            ready.conf_changes.push(applied);
        }
        Ok(())
    }

    /// Checks that `ready` is the outstanding `Ready`, and that its `restore` snapshot was taken.
    #[inline]
    fn take_back(&mut self, ready: &Ready) {
        let is_expected =
            self.awaits_advance() && (ready.number, ready.seed) == (self.advanced + 1, self.raft.seed);
        self.advanced += 1;
        if !is_expected {
            self.fail(UsageError::UnexpectedReady { number: ready.number });
        } else if let Some(snapshot) = &ready.restore {
            self.fail(UsageError::NotRestored { last: snapshot.last });
        }
    }

    #[inline(never)]
    fn verify_and_count_write(&mut self, number: u64) {
        // Verify that the driver actually performed the write before acknowledging it to other nodes.
        let mut is_missing = self.raft.log.storage_lacks_entries(number);
        while let Some(&(write, hard_state)) = self.unverified_votes.front()
            && write <= number
        {
            if self.raft.log.storage_lacks_vote(hard_state) {
                is_missing = true;
            }
            self.unverified_votes.pop_front();
        }
        if is_missing {
            return self.fail(UsageError::NotWritten { number });
        }
        self.raft.outbox.persisted = number;
        let has_new_work = self.checked(|raft| raft.on_persisted(number));
        self.may_have_ready |= has_new_work;
    }

    #[cold]
    fn fail(&mut self, error: UsageError) {
        if self.usage_error.is_none() {
            error!(self.raft.logger, "stopping this node because the application misused the API: {error}");
            self.usage_error = Some(Box::new(error));
            self.may_have_ready = true;
        }
    }
}

/// Moves everything that is to be sent, written and applied into `ready`.
fn take_work(raft: &mut Raft, ready: &mut Ready) -> Result<(), StorageError> {
    let is_leader = raft.is_leader();
    if is_leader && raft.outbox.immediate.is_empty() {
        // Build the messages directly in the `Ready`'s buffer to avoid moving them later.
        swap(&mut raft.outbox.immediate, &mut ready.messages);
    }
    // Run the fallible steps first, so that an error leaves all work in place for the next `Ready`.
    if raft.forwards.are_awaited() || raft.forwards.can_send() {
        raft.advance_forwards()?;
    }
    raft.replicate()?;
    let max_bytes = raft.config.overrides.max_committed_bytes_per_ready;
    if let Err(error) = raft.log.take_applicable(max_bytes, &mut ready.committed_entries) {
        let Snapshot { last, membership, .. } = raft.log.restore_stored(error)?;
        raft.put_in_effect(membership, last.index);
    }
    if raft.log.has_restore() {
        ready.restore = raft.log.take_restore();
    }
    ready.seed = raft.seed;
    (ready.number, ready.snapshot) = raft.log.take_unwritten(&mut ready.entries);
    if is_leader || !raft.outbox.immediate.is_empty() {
        swap(&mut raft.outbox.immediate, &mut ready.messages);
    }
    if raft.has_outcomes() {
        take_outcomes(raft, ready);
    }
    Ok(())
}

/// Moves the outcomes of reads, forwards and transfers into the `Ready`. Most `Ready`s have none, so this is
/// kept off the hot path.
fn take_outcomes(raft: &mut Raft, ready: &mut Ready) {
    raft.reads.take_ended(ready);
    raft.forwards.take_ended(&mut ready.forwards);
    ready.transfers.append(&mut raft.transfers);
}
