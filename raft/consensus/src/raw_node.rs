//! [`RawNode`], the public interface of the core: one Raft node, driven by the program that owns it.

use std::mem::{swap, take};

use bytes::Bytes;
use slog::Logger;

use super::{
    config::Config,
    entries::Entries,
    entry::{Entry, Proposal},
    error::{CampaignError, ConfChangeError, NewError, ProposeError, ReadError, StepError, TransferError},
    invariants::{StateBeforeCall, check_ready, check_state},
    message::Envelope,
    progress::SnapshotStatus,
    quorum::{ChangeError, ConfChange, Membership},
    raft::Raft,
    ready::{Leadership, Proposed, ReadId, Ready, SpareReady},
    storage::{HardState, Storage, StorageError},
    tracer::{Call, Tracers},
    types::{EntryId, LogIndex, NodeId, Term},
};

/// One Raft node, as a state machine without I/O, threads, or clocks.
///
/// The program passes in [messages](Self::step), [ticks](Self::tick) and [proposals](Self::propose). In return it gets
/// a [`Ready`], which says what to send, to write and to apply, and in which order:
///
/// ```
/// use std::{
///     error::Error,
///     sync::mpsc::{Receiver, RecvTimeoutError},
///     time::{Duration, Instant},
/// };
///
/// use quorate_consensus::{
///     ConfChange, Entry, EntryKind, Envelope, MemStorage, RawNode, StepError, StorageWriter,
/// };
///
/// enum Input {
///     Message(Envelope),
///     Propose(Vec<u8>),
/// }
///
/// fn run(
///     mut node: RawNode,
///     mut storage: MemStorage,
///     inbox: &Receiver<Input>,
///     mut send: impl FnMut(Envelope),
///     mut apply: impl FnMut(&Entry),
/// ) -> Result<(), Box<dyn Error>> {
///     let mut next_tick = Instant::now();
///     loop {
///         match inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
///             Ok(Input::Message(envelope)) => match node.step(envelope) {
///                 Ok(()) => {}
///                 Err(StepError::Storage(error)) => return Err(error.into()),
///                 Err(error) => eprintln!("ignored a message: {error}"),
///             },
///             Ok(Input::Propose(command)) => {
///                 // Refusals are normal, for example during an election. Tell the client to try again.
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
///             ready.messages.drain(..).for_each(&mut send); // promise nothing
///             storage.write(&ready)?; // durable from here on
///             ready.messages_after_write.drain(..).for_each(&mut send); // promise what was written
///             for entry in ready.committed.iter().flatten() {
///                 match entry.kind() {
///                     EntryKind::Normal => apply(entry),
///                     EntryKind::Noop => {}
///                     EntryKind::ConfChange => {
///                         let change = ConfChange::from_data(entry.data()).ok_or("the log is damaged")?;
///                         node.apply_conf_change(&change)?;
///                     }
///                 }
///             }
///             node.advance(ready);
///         }
///     }
/// }
/// # use quorate_consensus::{Config, NodeId};
/// # // The node gets input all the time. It must refuse proposals, elect itself, and then apply one.
/// # fn main() -> Result<(), Box<dyn Error>> {
/// # let storage = MemStorage::with_voters([NodeId(1)]);
/// # let config = Config { election_ticks: 2, ..Config::new(NodeId(1), 1) };
/// # let node = RawNode::new(config, storage.clone(), slog::Logger::root(slog::Discard, slog::o!()))?;
/// # let ((sender, inbox), (applied, done)) = (std::sync::mpsc::sync_channel(4096), std::sync::mpsc::channel());
/// # let client = std::thread::spawn(move || {
/// #     (0..10_000_000).any(|_| sender.send(Input::Propose(vec![1])).is_ok() && done.try_recv().is_ok())
/// # });
/// # run(node, storage, &inbox, drop, |_| drop(applied.send(())))?;
/// # assert!(client.join().unwrap());
/// # Ok(())
/// # }
/// ```
///
/// This loop leaves out snapshots: [`Ready`] describes what they need. The example `five_mem_nodes` in the repository is
/// a whole program with five such loops.
///
/// [`advance`](Self::advance) reports that everything in a `Ready` is done. A program that writes to disk on another
/// thread does not call it. It goes on calling [`ready`](Self::ready), and reports its progress with
/// [`on_written`](Self::on_written) and [`on_applied`](Self::on_applied), in the order of the `Ready`s.
///
/// The core is deterministic: the same calls in the same order, with the same storage and seed, give the same results,
/// byte for byte.
// `repr(C)` keeps the fields in this order in memory. Those that every commit touches come first, as in `Raft`.
#[repr(C)]
pub struct RawNode {
    /// Set by every call that may have produced work for the next `Ready`. This makes [`has_ready`](Self::has_ready)
    /// cheap when nothing has happened.
    may_have_ready: bool,
    spare: SpareReady,
    /// As the last Ready said.
    hard_state: HardState,
    pub(super) raft: Raft,
    /// As the last Ready said.
    leadership: Leadership,
    pub(super) tracers: Tracers,
}

impl RawNode {
    /// Creates a node from what `storage` holds. It starts as a follower, in the term in which it has stopped.
    ///
    /// The membership comes from `storage` too. For a new cluster, begin with the same voters in the storage of every
    /// node ([`MemStorage::with_voters`](crate::MemStorage::with_voters)). A node that joins later may begin with empty
    /// storage ([`MemStorage::new`](crate::MemStorage::new)). It learns the membership from the log. Take no snapshot on
    /// such a node while its [`membership`](Self::membership) is still empty, because no other node would accept it.
    ///
    /// # Errors
    /// [`NewError`] if the configuration is not valid, or if the storage is inconsistent in a way that no crash explains.
    pub fn new(config: Config, storage: impl Storage + 'static, logger: Logger) -> Result<Self, NewError> {
        // The first `Ready` writes commits that only the state machine knows, because the next start may be without it.
        let commit = storage.initial_state()?.hard_state.commit.max(storage.first_index()?.previous());
        let raft = Raft::new(config, Box::new(storage), logger)?;
        if cfg!(debug_assertions) {
            check_state(&raft);
        }
        let (hard_state, leadership) = (HardState { commit, ..raft.hard_state() }, raft.leadership());
        let (spare, tracers) = (SpareReady::default(), Tracers::default());
        Ok(Self { may_have_ready: true, spare, hard_state, raft, leadership, tracers })
    }

    /// Makes a call that may produce work for the next `Ready`.
    pub(crate) fn call<T>(&mut self, call: impl FnOnce(&mut Raft) -> T) -> T {
        self.may_have_ready = true;
        let result = self.checked(call);
        self.notify_tracers(&Call::Other);
        result
    }

    fn checked<T>(&mut self, call: impl FnOnce(&mut Raft) -> T) -> T {
        if cfg!(debug_assertions) {
            let before = StateBeforeCall::capture(&self.raft);
            let result = call(&mut self.raft);
            before.check(&self.raft);
            result
        } else {
            call(&mut self.raft)
        }
    }

    /// Handles a message from another node.
    ///
    /// # Errors
    /// [`StepError`] if no correct node could have sent the message, or if storage has failed. Stop the node if it was
    /// storage. After any other error the node can go on.
    pub fn step(&mut self, envelope: Envelope) -> Result<(), StepError> {
        self.may_have_ready = true;
        let copy = self.copy_for_tracers(&envelope);
        let result = self.checked(|raft| raft.step(envelope));
        if let Some(envelope) = copy {
            self.notify_tracers(&Call::Step { envelope: &envelope, is_sound: result.is_ok() });
        }
        result
    }

    /// Advances the node's clock by one tick. All timeouts in [`Config`] are counted in ticks.
    pub fn tick(&mut self) {
        self.call(Raft::tick);
    }

    /// Proposes a command. A leader appends it to its log, and a follower forwards it to the leader.
    ///
    /// # Errors
    /// [`ProposeError`]. The command is then in no log, and never will be.
    pub fn propose(&mut self, data: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let proposal = Proposal::command(data.into());
        self.call(|raft| raft.propose(proposal))
    }

    /// Proposes several commands at once, in this order. Returns the result for the first one, or `None` if there are
    /// no commands. The ids of the others follow that of the first: see [`Proposed::nth`].
    ///
    /// A leader appends all of them, one after the other, or none. They count together against
    /// [`Config::max_uncommitted_bytes`](super::Config::max_uncommitted_bytes).
    ///
    /// # Errors
    /// As for [`propose`](Self::propose), if one of them is refused. Then none was accepted.
    pub fn propose_all(&mut self, commands: Vec<Bytes>) -> Result<Option<Proposed>, ProposeError> {
        self.call(|raft| raft.propose_all(commands))
    }

    /// Appends a command only if this node leads `term`. It is never passed on to another leader.
    ///
    /// Use this for a command that was computed from the state while this node led `term`. If another node has led
    /// since then, the state may have changed, and the command could undo what the clients of that node have done. This
    /// node may even have been elected again in the meantime, which [`propose`](Self::propose) would not notice.
    ///
    /// # Errors
    /// [`ProposeError::TermNotLed`], or the reason for which [`propose`](Self::propose) would refuse the command. The
    /// command is then in no log, and never will be.
    pub fn propose_in_term(&mut self, term: Term, data: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let proposal = Proposal::command(data.into());
        self.call(|raft| raft.propose_in_term(term, proposal))
    }

    /// Proposes a change of membership. Only a leader can do this.
    ///
    /// The change takes effect when its entry is applied. At that point, decode it with
    /// [`ConfChange::from_data`](super::ConfChange::from_data), and call
    /// [`apply_conf_change`](Self::apply_conf_change).
    ///
    /// # Errors
    /// [`ConfChangeError`] says why the change was refused. Nothing is appended then.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<EntryId, ConfChangeError> {
        self.call(|raft| raft.propose_conf_change(change))
    }

    /// Puts a committed change of membership in effect. Call this for each change among the
    /// [committed](Ready::committed) entries, in their order, before the `Ready` is given back.
    ///
    /// Returns the membership as of that entry. Keep it with the state machine, since the next snapshot needs it. This
    /// membership is now in effect, unless the node has received a snapshot with a later one in the meantime.
    ///
    /// # Errors
    /// [`ChangeError`] if the change makes no sense in the current membership, which then stays as it is. All nodes
    /// come to the same result.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> Result<Membership, ChangeError> {
        self.may_have_ready = true;
        let result = self.checked(|raft| raft.apply_conf_change(change));
        self.notify_tracers(&Call::Change(change));
        result
    }

    /// Transfers leadership to `to` (thesis §3.10). A later [`Ready::transfers`] reports the result, after an election
    /// timeout at most. A follower can ask its leader to transfer leadership to this follower. It learns of its success
    /// by becoming the leader.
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

    /// Stops following the current leader, but stays in the term. From then on, this node does not refuse its vote
    /// because it has heard its leader a moment ago. [`report_down`](Self::report_down) also starts an election.
    ///
    /// If the leader is alive after all, the node follows it again at its next message. With [`Config::lease_reads`]
    /// this does nothing, because the leader's lease relies on the followers to refuse their votes.
    pub fn forget_leader(&mut self) {
        self.call(Raft::forget_leader);
    }

    /// Starts a linearizable read (thesis §6.4). A later [`Ready::reads`] says which index the state machine must have
    /// applied before it answers, or that the read was lost. Nothing is written to the log.
    ///
    /// # Errors
    /// [`ReadError`] if no leader is known, or if too many reads are waiting.
    pub fn read_index(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::read_index)
    }

    /// Starts a read that a leader answers at once while it has a lease. Without a lease, and on a follower, this is
    /// the same as [`read_index`](Self::read_index).
    ///
    /// The read is linearizable only under the assumption about clocks that [`Config::lease_reads`] states.
    ///
    /// # Errors
    /// [`ReadError`] if leases are switched off, if no leader is known, or if too many reads are waiting.
    pub fn read_lease(&mut self) -> Result<ReadId, ReadError> {
        self.call(Raft::read_lease)
    }

    /// Ends the lease of a leader. Call this when time has passed without ticks, for example because the process was
    /// suspended. Another leader may have been elected meanwhile.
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

    /// Reports that the transport could not deliver a message to `node`. A leader then sends it one append at a time
    /// until it answers. This is only a hint.
    pub fn report_unreachable(&mut self, node: NodeId) {
        self.call(|raft| raft.report_unreachable(node));
    }

    /// Reports the progress of a snapshot that the transport delivers to `node`. If nothing is reported for
    /// [`Config::snapshot_ticks`], a leader assumes that the snapshot was lost.
    pub fn report_snapshot(&mut self, node: NodeId, status: SnapshotStatus) {
        self.call(|raft| raft.report_snapshot(node, status));
    }

    /// Tells the node whether its storage is full.
    ///
    /// While it is full, a leader refuses proposals ([`ProposeError::StorageFull`]), but not changes of membership, and
    /// other nodes with the same log are preferred as leaders. Everything else goes on.
    pub fn set_storage_full(&mut self, is_full: bool) {
        self.call(|raft| raft.is_storage_full = is_full);
    }

    /// Whether [`ready`](Self::ready) would return any work.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        debug_assert!(self.may_have_ready || !self.has_work(), "what gave it something to do did not say so");
        self.may_have_ready && self.has_work()
    }

    fn has_work(&self) -> bool {
        let raft = &self.raft;
        !raft.outbox.immediate.is_empty()
            || !raft.outbox.after_write.is_empty()
            || raft.log.has_unwritten()
            || raft.log.has_applicable()
            || raft.has_outcomes()
            || raft.forwards.has_unsent()
            || raft.log.committed() != self.hard_state.commit
            || raft.state_changed && self.has_state_changed()
            || raft.has_unsent()
    }

    fn has_state_changed(&self) -> bool {
        self.raft.hard_state() != self.hard_state || self.raft.leadership() != self.leadership
    }

    /// Returns the work that has come up since the last `Ready`. It is boxed because it is large and is passed between
    /// functions and threads.
    ///
    /// # Errors
    /// [`StorageError`] if the log cannot be read. Stop the node then. The error loses nothing: if `ready` is called
    /// again all the same, it returns everything.
    pub fn ready(&mut self) -> Result<Box<Ready>, StorageError> {
        let mut spare = take(&mut self.spare);
        self.ready_from(&mut spare)
    }

    /// As [`ready`](Self::ready), with memory that the caller provides. Programs with many nodes can share it between
    /// them: see [`SpareReady`].
    ///
    /// # Errors
    /// As for [`ready`](Self::ready).
    pub fn ready_from(&mut self, spare: &mut SpareReady) -> Result<Box<Ready>, StorageError> {
        let mut ready = spare.0.take().unwrap_or_default();
        self.checked(|raft| -> Result<(), StorageError> {
            let is_leader = raft.is_leader();
            if is_leader && raft.outbox.immediate.is_empty() {
                // Collect the messages that are created below in the memory of the Ready, so that they need not be
                // moved there.
                swap(&mut raft.outbox.immediate, &mut ready.messages);
            }
            raft.send_forwards();
            // Do first what can fail. If it fails, nothing has been taken yet that the next Ready would lack.
            raft.replicate()?;
            raft.log.take_applicable(raft.config.max_committed_bytes_per_ready, &mut ready.committed)?;
            let write = raft.log.take_unwritten(&mut ready.entries);
            ready.number = write.number;
            ready.snapshot = write.snapshot;
            if is_leader || !raft.outbox.immediate.is_empty() {
                swap(&mut raft.outbox.immediate, &mut ready.messages);
            }
            raft.outbox.after_write.move_to(&mut ready.messages_after_write);
            if raft.has_outcomes() {
                take_outcomes(raft, &mut ready);
            }
            Ok(())
        })?;
        self.add_changes(&mut ready);
        // This Ready contains everything except committed entries beyond `max_committed_bytes_per_ready`. If any are left,
        // another Ready follows.
        self.may_have_ready = self.raft.log.has_applicable();
        if cfg!(debug_assertions) {
            check_ready(&self.raft, &ready);
        }
        self.notify_tracers(&Call::Ready(&ready));
        Ok(ready)
    }

    /// Adds the hard state and the leadership if they have changed since the last `Ready`, and decides whether the
    /// write must be synced.
    fn add_changes(&mut self, ready: &mut Ready) {
        let mut votes_changed = false;
        if take(&mut self.raft.state_changed) {
            let leadership = self.raft.leadership();
            ready.leadership = (leadership != self.leadership).then_some(leadership);
            self.leadership = leadership;
            // Only the commit index can be learned again from other nodes.
            let HardState { term, vote, has_lost_entries, .. } = self.hard_state;
            votes_changed = (self.raft.term, self.raft.vote, self.raft.has_lost_entries())
                != (term, vote, has_lost_entries);
        }
        // If a change of membership is among the committed entries, the commit index must be durable too. Otherwise,
        // after a crash, this node would not know that the change is in effect, and would ask removed members for their
        // votes.
        let log = &self.raft.log;
        let first = ready.committed.first().and_then(Entries::first_index);
        let changes = first.is_some_and(|first| first <= log.latest_change())
            && ready.committed.iter().flatten().any(Entry::is_change);
        ready.must_sync = votes_changed || changes || !ready.entries.is_empty() || ready.snapshot.is_some();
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

    /// Reports that everything in `ready` is done: the write is durable, and the entries are applied.
    pub fn advance(&mut self, ready: Box<Ready>) {
        let mut spare = take(&mut self.spare);
        self.advance_into(ready, &mut spare);
        self.spare = spare;
    }

    /// As [`advance`](Self::advance), and returns the memory of `ready` to the caller, for
    /// [`ready_from`](Self::ready_from).
    pub fn advance_into(&mut self, mut ready: Box<Ready>, spare: &mut SpareReady) {
        let applied = ready.committed.last().and_then(|run| run.last_id()).map(|id| id.index);
        let restored = ready.snapshot.take().map(|snapshot| snapshot.last.index);
        self.on_written(ready.number);
        if let Some(index) = applied.max(restored) {
            self.on_applied(index);
        }
        ready.clear();
        spare.0 = Some(ready);
    }

    /// Reports that the write of the `Ready` with this number is durable, and so are all earlier ones.
    ///
    /// Numbers may be left out. A late report does no harm, because entries that were overwritten in the meantime do
    /// not count as durable.
    pub fn on_written(&mut self, number: u64) {
        self.may_have_ready |= self.checked(|raft| raft.on_written(number));
        self.notify_tracers(&Call::Written(number));
    }

    /// Reports that the state machine has applied all entries up to `index`, or was restored from a snapshot up to
    /// there.
    pub fn on_applied(&mut self, index: LogIndex) {
        self.may_have_ready |= self.checked(|raft| raft.on_applied(index));
        self.notify_tracers(&Call::Applied(index));
    }

    /// Drops the applied entries up to `last` from memory. If storage has compacted them too, followers get a snapshot instead.
    pub fn release_entries(&mut self, last: LogIndex) {
        self.checked(|raft| raft.log.release(last));
    }

    /// Whether the node needs [`on_applied`](Self::on_applied) soon, to hand out more entries or to go on with a change
    /// of membership. If not, the report can wait. The applied entries then stay in memory for longer.
    #[must_use]
    pub fn awaits_applied(&self) -> bool {
        self.raft.awaits_applied()
    }
}

/// Moves the outcomes of reads, forwards and transfers into the `Ready`. Most `Ready`s have none, so this is kept out
/// of the usual path.
fn take_outcomes(raft: &mut Raft, ready: &mut Ready) {
    raft.reads.take_ended(&mut ready.reads);
    raft.forwards.take_ended(&mut ready.forwards);
    ready.transfers.append(&mut raft.transfers);
}
