//! [`RawNode`], the public interface of the core: one Raft node, driven by the program that owns it.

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
/// The program passes in [messages](Self::step), [ticks](Self::tick) and [proposals](Self::propose). In
/// return it gets a [`Ready`], which says what to send, to write and to apply. This loop is complete, also
/// for snapshots, restarts and changes of membership:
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
///         // Neither error is a reason to stop: the node refuses what is wrong, and goes on.
///         match inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
///             Ok(Input::Message(envelope)) => {
///                 if let Err(error) = node.step(envelope) {
///                     eprintln!("refused a message: {error}");
///                 }
///             }
///             Ok(Input::Propose(command)) => {
///                 if let Err(error) = node.propose(command) {
///                     eprintln!("refused a proposal: {error}");
///                 }
///             }
///             Err(RecvTimeoutError::Timeout) => {}
///             Err(RecvTimeoutError::Disconnected) => return Ok(()),
///         }
///         // Look at the clock in every turn. Under steady input, `recv_timeout` never times out.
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
/// # // The node gets input all the time. It must refuse proposals, elect itself, and then apply one.
/// # fn main() -> Result<(), Box<dyn Error>> {
/// # let storage = MemStorage::with_voters([NodeId(1)]);
/// # let config = Config { election_ticks: 2, ..Config::new(NodeId(1), 1) };
/// # let node = RawNode::new(config, storage.clone(), quorate_consensus::discard_logger())?;
/// # let ((sender, inbox), (applied, done)) = (std::sync::mpsc::sync_channel(4096), std::sync::mpsc::channel());
/// # let client = std::thread::spawn(move || {
/// #     (0..10_000_000).any(|_| sender.send(Input::Propose(vec![1])).is_ok() && done.try_recv().is_ok())
/// # });
/// # run(node, storage, &inbox, drop, |_| {}, |_| drop(applied.send(())))?;
/// # assert!(client.join().unwrap());
/// # Ok(())
/// # }
/// ```
///
/// The example `raw_cluster` in the repository is a whole program with such loops. It also
/// [compacts](Self::create_snapshot) the log, and [reads](Self::read_index).
///
/// If a loop forgets a step, or repeats one, the node does not go on with a wrong result: see [`UsageError`].
///
/// # Writing and applying on other threads
///
/// [`advance`](Self::advance) reports that everything in a `Ready` is done. A program that does not wait for
/// its disk calls [`advance_append_async`](Self::advance_append_async) instead, and passes the work on. It
/// executes the writes in the order of the `Ready`s, and so the restores and committed entries. It reports
/// its progress with [`on_persist_ready`](Self::on_persist_ready) and
/// [`advance_apply_to`](Self::advance_apply_to). Only work needs a report: a write with
/// [`must_sync`](Ready::must_sync), a restore, and a command.
///
/// # Determinism
///
/// The same calls in the same order, with the same storage and seed, give the same results, byte for byte.
// `repr(C)` keeps the fields in this order in memory. Those that every commit touches come first, as in
// `Raft`.
#[repr(C)]
pub struct RawNode {
    /// Set by every call that may have produced work for the next `Ready`. This makes
    /// [`has_ready`](Self::has_ready) cheap when nothing has happened.
    may_have_ready: bool,
    /// Once this is set, the node hands out nothing more.
    usage_error: Option<Box<UsageError>>,
    /// The memory of the last `Ready`, for the next one.
    spare: Option<Box<Ready>>,
    /// The number of the last `Ready` that was given back.
    advanced: u64,
    /// The number of the last `Ready` with `must_sync`. The writes after it need no report.
    last_sync: u64,
    /// The writes that change the term or the vote, with their numbers, until they are reported.
    unverified_votes: VecDeque<(u64, HardState)>,
    /// The hard state that the last `Ready` has reported.
    hard_state: HardState,
    pub(super) raft: Raft,
    /// The leadership that the last `Ready` has reported.
    leadership: Leadership,
    /// Always empty in release builds.
    pub(super) tracers: Vec<Box<dyn Tracer>>,
}

impl fmt::Debug for RawNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawNode").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl RawNode {
    /// Creates a node from what `storage` holds. It starts as a follower, in the term in which it has
    /// stopped.
    ///
    /// Begin with an empty state machine. The first `Ready`s bring it up to date, with the snapshot and the
    /// committed entries in `storage`. Only a state machine that has kept its state needs
    /// [`Config::applied`].
    ///
    /// For a new cluster, put the same voters into the storage of every node, for example with
    /// `MemStorage::with_voters`. A node that joins later begins without members, and learns them from the
    /// log. It may also be given those first voters, and it needs them if a leader of raft-rs adds it. Never
    /// give it other voters: they could elect a leader of their own ([`UsageError::OtherCluster`]).
    ///
    /// # Errors
    /// [`NewError`] if the configuration is not valid, or if the storage is inconsistent in a way that no
    /// crash explains.
    pub fn new(config: Config, storage: impl Storage + 'static, logger: Logger) -> Result<Self, NewError> {
        let initial = storage.initial_state()?;
        // The first `Ready` writes commits that only the state machine knows, because the next start may be
        // without it.
        let commit = initial.hard_state.commit.max(initial.snapshot_index);
        let raft = Raft::new(config, Box::new(storage), initial, logger)?;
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
    /// [`StepError`] if no correct node could have sent the message, or if storage cannot be read. It is safe
    /// to log the error and to go on.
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
    /// [`ProposeError`]. The command is then in no log, and never will be.
    pub fn propose(&mut self, data: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let proposal = Proposal::command(data.into());
        self.call(|raft| raft.propose(proposal))
    }

    /// Advances the node's clock by one tick. All timeouts in [`Config`] are counted in ticks.
    pub fn tick(&mut self) {
        self.call(Raft::tick);
        // A program may have thousands of idle nodes, which should not keep the room of empty queues.
        self.unverified_votes.shrink_to_fit();
        self.raft.outbox.held.shrink_to_fit();
    }

    /// Whether [`ready`](Self::ready) has work, or a mistake to report. A `Ready` that was dropped shows
    /// after the next input.
    #[must_use]
    #[inline]
    pub fn has_ready(&self) -> bool {
        debug_assert!(
            self.may_have_ready || !self.has_work(),
            "a call has made work without `may_have_ready`"
        );
        let has_news = self.may_have_ready && (self.has_work() || self.awaits_advance());
        has_news || self.raft.outbox.has_persisted()
    }

    /// Returns the work that has come up since the last `Ready`. It is boxed because it is large and is
    /// passed between functions and threads.
    ///
    /// # Errors
    /// [`ReadyError`] if the log cannot be read, or if the calls so far were [not valid](UsageError). Stop
    /// the node then. An error of storage loses nothing: if `ready` is called again all the same, it returns
    /// everything.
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
        // This Ready contains everything except committed entries beyond `max_committed_bytes_per_ready`,
        // reads that needed its entries, and what follows from the membership of a restored snapshot. If any
        // are left, another Ready follows.
        let has_released_reads = self.raft.reads.release(self.raft.log.applying());
        self.may_have_ready = has_released_reads || self.raft.log.has_applicable() || ready.restore.is_some();
        if has_conf_change {
            self.apply_conf_changes(&mut ready).inspect_err(|error| self.fail(*error))?;
        }
        Ok(ready)
    }

    /// Reports that everything in `ready` is done, and in all earlier ones: the write is durable, the state
    /// machine is restored, and the entries are applied. A mistake is reported by the next call of
    /// [`ready`](Self::ready).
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

/// For a program that writes and applies on other threads.
impl RawNode {
    /// Reports that the work of `ready` was passed on, and will be done later. Take [`Ready::restore`] first.
    ///
    /// Report the write with [`on_persist_ready`](Self::on_persist_ready) when it is durable, and the entries
    /// with [`advance_apply_to`](Self::advance_apply_to) when they are applied.
    #[inline]
    pub fn advance_append_async(&mut self, ready: &Ready) {
        self.take_back(ready);
        // The earlier reports also cover this `Ready`, as far as it has no work.
        self.on_persist_ready(self.raft.outbox.persisted);
        let applied = self.raft.log.applied();
        if self.raft.log.applied_with(applied) > applied {
            self.advance_apply_to(applied);
        }
    }

    /// Reports that the write of the `Ready` with this number is durable, and so are all earlier ones. A
    /// `Ready` without [`must_sync`](Ready::must_sync) needs no report, and may be reported as soon as the
    /// earlier ones are.
    ///
    /// Numbers may be left out, or be repeated. A late report does no harm, because entries that were
    /// overwritten in the meantime do not count as durable.
    #[inline]
    pub fn on_persist_ready(&mut self, number: u64) {
        // The `Ready`s after the last one with `must_sync` have nothing to wait for.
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

    /// Takes the messages that have waited for a write which is [reported](Self::on_persist_ready) now:
    /// votes, and acknowledgements of entries.
    ///
    /// This is optional. Messages that are not taken here are among the [`messages`](Ready::messages) of the
    /// next `Ready`.
    pub fn persisted_messages(&mut self) -> impl Iterator<Item = Envelope> {
        core::iter::from_fn(|| {
            let envelope = self.raft.outbox.take_persisted()?;
            self.notify_tracers(&Call::Released(&envelope));
            Some(envelope)
        })
    }

    /// Reports that the state machine has applied all entries up to `index`, or was restored from a snapshot
    /// up to there. Indexes may be left out, or be repeated. No-ops and changes of membership need no report,
    /// but **each restore does**: the entries after it wait for that.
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
    /// Appends a command with a context, which all nodes find in [`Entry::context`]. Only a leader can do
    /// this. It is for clusters with nodes of raft-rs, whose programs often expect a context in each entry.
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

    /// Proposes several commands at once, in this order. Returns the result for the first one, or `None` if
    /// there are no commands. The ids of the others follow that of the first: see [`Proposed::nth`].
    ///
    /// A leader appends all of them, one after the other, or none. They count together against
    /// [`Config::max_uncommitted_bytes`](super::Config::max_uncommitted_bytes). A follower forwards them in
    /// one message, which must fit into [`Config::max_entry_bytes`] or [`Config::max_message_bytes`].
    ///
    /// # Errors
    /// As for [`propose`](Self::propose), if one of them is refused. Then none was accepted.
    pub fn propose_all(&mut self, commands: Vec<Bytes>) -> Result<Option<Proposed>, ProposeError> {
        self.call(|raft| raft.propose_all(commands))
    }

    /// Appends a command only if this node leads `term`. It is never passed on to another leader.
    ///
    /// Use this for a command that was computed from the state while this node led `term`. If another node
    /// has led since then, the state may have changed, and the command could undo what the clients of that
    /// node have done. This node may even have been elected again in the meantime, which
    /// [`propose`](Self::propose) would not notice.
    ///
    /// # Errors
    /// [`ProposeError::NotLeaderInTerm`], or the reason for which [`propose`](Self::propose) would refuse the
    /// command. The command is then in no log, and never will be.
    pub fn propose_in_term(&mut self, term: Term, data: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        if !self.raft.is_leader() || term != self.raft.term {
            return Err(ProposeError::NotLeaderInTerm { term });
        }
        self.propose(data)
    }

    /// Proposes a change of membership. Only a leader can do this.
    ///
    /// Each node puts the change in effect when it hands out the committed entry, and says so in
    /// [`Ready::conf_changes`]. The change is done when it is [settled](Self::settled). A leader that has
    /// lost its vote refuses commands until then, and hands over.
    ///
    /// # Errors
    /// [`ConfChangeError`] says why the change was refused. Nothing is appended then.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<EntryId, ConfChangeError> {
        self.propose_conf_change_with_context(Bytes::new(), change)
    }

    /// Proposes a change in an entry with a [context](Self::propose_with_context). That is the context of the
    /// entry, and not [`ConfChange::context`].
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

    /// Checks that this node leads, and that no change of membership is in progress. If a quorum then
    /// [confirms](Self::verify_leader) this leader, its [membership](Self::membership) was the latest one.
    ///
    /// # Errors
    /// The [`ConfChangeError`] with which any change would be refused now.
    pub fn check_conf_change(&self) -> Result<(), ConfChangeError> {
        self.raft.check_conf_change()
    }

    /// Transfers leadership to `to` (thesis §3.10). A later [`Ready::transfers`] reports the result, after an
    /// election timeout at most. A follower can ask its leader to transfer leadership to this follower. It
    /// learns of its success by becoming the leader.
    ///
    /// A new target replaces the previous one. A leader cancels a transfer by naming itself.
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

    /// Stops following the current leader, but stays in the term. From then on, this node does not refuse its
    /// vote because it has heard its leader a moment ago. [`report_down`](Self::report_down) also starts an
    /// election.
    ///
    /// If the leader is alive after all, the node follows it again at its next message. With
    /// [`Config::lease_reads`] this does nothing, because the leader's lease relies on the followers to
    /// refuse their votes.
    pub fn forget_leader(&mut self) {
        self.call(Raft::forget_leader);
    }

    /// Starts a linearizable read (thesis §6.4). A later [`Ready::reads`] says that the state machine may
    /// answer it, or that the read was lost. Nothing is written to the log.
    ///
    /// # Errors
    /// [`ReadError`] if no leader is known, or if too many reads are waiting.
    pub fn read_index(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::read_index)
    }

    /// Starts a read that a leader answers at once while it has a lease. Without a lease, and on a follower,
    /// this is the same as [`read_index`](Self::read_index).
    ///
    /// The read is linearizable only under the assumption about clocks that [`Config::lease_reads`] states.
    ///
    /// # Errors
    /// [`ReadError`] if leases are switched off, if no leader is known, or if too many reads are waiting.
    pub fn read_lease(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::read_lease)
    }

    /// Asks a quorum whether this node still leads. A later [`Ready::verifications`] has the answer. Unlike a
    /// [read](Self::read_index), this does not wait for a state machine that is behind.
    ///
    /// # Errors
    /// [`ReadError::NoLeader`] if this node does not lead, or [`ReadError::Busy`].
    pub fn verify_leader(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::verify_leader)
    }

    /// Ends the lease of a leader. Call this when time has passed without ticks, for example because the
    /// process was suspended. Another leader may have been elected meanwhile.
    pub fn expire_lease(&mut self) {
        self.call(Raft::expire_lease);
    }

    /// Starts an election now, without waiting for the election timeout.
    ///
    /// # Errors
    /// [`CampaignError`] if this node leads already, has no vote, or still has to catch up.
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.call(Raft::campaign)
    }

    /// Reports that the transport could not deliver a message to `node`. A leader then sends it one append at
    /// a time until it answers. This is only a hint.
    pub fn report_unreachable(&mut self, node: NodeId) {
        self.call(|raft| raft.report_unreachable(node));
    }

    /// Reports the progress of a snapshot that the transport delivers to `node`. If nothing is reported for
    /// ten election timeouts, a leader assumes that the snapshot was lost.
    pub fn report_snapshot(&mut self, node: NodeId, status: SnapshotStatus) {
        self.call(|raft| raft.report_snapshot(node, status));
    }

    /// Reports that the storage now has entries for which it has returned
    /// [`StorageError::LogTemporarilyUnavailable`]. The next `Ready` asks for them again.
    pub fn on_entries_fetched(&mut self) {
        self.call(Raft::retry_storage);
    }

    /// Tells the node whether its storage is full.
    ///
    /// While it is full, a leader refuses proposals ([`ProposeError::StorageFull`]), but not changes of
    /// membership, and other nodes with the same log are preferred as leaders. Everything else goes on.
    pub fn set_storage_full(&mut self, is_full: bool) {
        self.call(|raft| raft.is_storage_full = is_full);
    }

    /// Returns a snapshot for [`StorageWriter::compact`](crate::StorageWriter::compact) (§7). `data` is the
    /// state after the entry at `index`, and the node adds the term and the membership as of that entry.
    ///
    /// Take the index together with the state. Later entries may be applied while that is being encoded.
    ///
    /// Returns `None` if a stored snapshot, or one from the leader, contains the entry already, or if this
    /// node has joined later, and does not know the members as of that entry.
    ///
    /// # Errors
    /// [`UsageError::NotDispatched`] if no `Ready` has handed out the entry, or the error of the storage.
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

    /// Whether a follower of raft-rs has called `request_snapshot`, and the stored snapshot is too old for
    /// it. [Create](Self::create_snapshot) one at [`applied`](Self::applied). The follower waits until then.
    #[must_use]
    pub fn is_snapshot_wanted(&self) -> bool {
        self.raft.is_snapshot_wanted()
    }

    /// Drops the applied entries up to `last` from memory. This is optional. Without it, the node keeps up to
    /// [`Config::max_log_bytes_in_memory`] of them, and sends them to followers even after storage has
    /// compacted them.
    pub fn release_entries(&mut self, last: LogIndex) {
        self.checked(|raft| raft.log.release(last));
    }
}

// The attributes for inlining keep rare work out of the path of each entry.
impl RawNode {
    /// Makes a call that may produce work for the next `Ready`.
    pub(crate) fn call<T>(&mut self, call: impl FnOnce(&mut Raft) -> T) -> T {
        self.may_have_ready = true;
        let result = self.checked(call);
        self.notify_tracers(&Call::Other);
        result
    }

    /// Makes a call. In debug builds, also checks the invariants around it.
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

    /// Whether the last `Ready` has not been given back yet.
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
            // Only the commit index can be learned again from other nodes.
            votes_changed = self.raft.term != self.hard_state.term
                || self.raft.vote != self.hard_state.vote
                || self.raft.has_lost_entries() != self.hard_state.has_lost_entries;
            if votes_changed {
                self.unverified_votes.push_back((ready.number, self.raft.hard_state()));
            }
        }
        // If a change of membership is among the committed entries, the commit index must be durable too.
        // Otherwise, after a crash, this node would not know that the change is in effect, and would ask
        // removed members for their votes.
        ready.must_sync =
            votes_changed || has_conf_change || !ready.entries.is_empty() || ready.snapshot.is_some();
        if votes_changed || self.raft.log.committed() != self.hard_state.commit {
            self.hard_state = self.raft.hard_state();
            ready.hard_state = Some(self.hard_state);
        }
        debug_assert!(
            !self.has_state_changed(),
            "a change is missing in the Ready: {:?}",
            self.raft.leadership()
        );
    }

    /// Adds the messages that the driver has not taken by itself. They are older than the others, so they
    /// come first.
    #[inline(never)]
    fn add_persisted_messages(&mut self, ready: &mut Ready) {
        let later = ready.messages.len();
        ready.messages.extend(self.persisted_messages());
        ready.messages.rotate_left(later);
    }

    /// Puts the changes of membership among the committed entries in effect. What follows from them is in the
    /// next `Ready`.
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

    /// Checks that `ready` is the one that is due, and that its snapshot was taken.
    #[inline]
    fn take_back(&mut self, ready: &Ready) {
        let is_expected =
            self.awaits_advance() && (ready.number, ready.seed) == (self.advanced + 1, self.raft.config.seed);
        self.advanced += 1;
        if !is_expected {
            self.fail(UsageError::UnexpectedReady { number: ready.number });
        } else if let Some(snapshot) = &ready.restore {
            self.fail(UsageError::NotRestored { last: snapshot.last });
        }
    }

    #[inline(never)]
    fn verify_and_count_write(&mut self, number: u64) {
        // The node is about to make promises about this write. So look whether the driver has really executed
        // it.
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
            error!(
                self.raft.logger,
                "the program that drives this node has made a mistake, so the node stops: {error}"
            );
            self.usage_error = Some(Box::new(error));
            self.may_have_ready = true;
        }
    }
}

/// Moves everything that is to be sent, written and applied into `ready`.
fn take_work(raft: &mut Raft, ready: &mut Ready) -> Result<(), StorageError> {
    let is_leader = raft.is_leader();
    if is_leader && raft.outbox.immediate.is_empty() {
        // Collect the messages that are created below in the memory of the Ready, so that they need not be
        // moved there.
        swap(&mut raft.outbox.immediate, &mut ready.messages);
    }
    // Do first what can fail. If it fails, nothing has been taken yet that the next Ready would lack.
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
    ready.seed = raft.config.seed;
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
/// kept out of the usual path.
fn take_outcomes(raft: &mut Raft, ready: &mut Ready) {
    raft.reads.take_ended(ready);
    raft.forwards.take_ended(&mut ready.forwards);
    ready.transfers.append(&mut raft.transfers);
}
