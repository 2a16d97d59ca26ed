//! [`Ready`], the output of the core: what a node has to send, write and apply.

use alloc::{boxed::Box, vec::Vec};

use super::{
    entries::Entries,
    entry::{Entry, EntryKind, ForwardId},
    message::Envelope,
    quorum::{ChangeError, ConfChange, Membership},
    raft::role::StateRole,
    storage::{HardState, Snapshot},
    types::{EntryId, LogIndex, NodeId, Term},
};

/// Everything that has to be done for a node:
///
/// - Send [`messages`](Self::messages).
/// - Write [`snapshot`](Self::snapshot), [`entries`](Self::entries) and [`hard_state`](Self::hard_state) as
///   one unit, and if [`must_sync`](Self::must_sync) is set, wait until they are durable.
///   [`StorageWriter::write`] does that.
/// - Take [`restore`](Self::restore), and apply the [`commands`](Self::commands).
/// - Answer [`reads`](Self::reads), [`forwards`](Self::forwards) and [`transfers`](Self::transfers).
///
/// Then give the `Ready` back with [`RawNode::advance`].
///
/// **Any order is safe**, and the one above is the fastest. Work that depends on other work is never in the
/// same `Ready`: the node holds it back until you have reported the first as done. `docs/design.md` explains
/// what waits for what.
///
/// [`StorageWriter::write`]: crate::StorageWriter::write
/// [`RawNode::advance`]: crate::RawNode::advance
#[derive(Debug, Default)]
pub struct Ready {
    /// The number of this `Ready`, for [`RawNode::on_persist_ready`](crate::RawNode::on_persist_ready). It
    /// counts up from 1.
    pub number: u64,

    /// The [seed](crate::Config::seed) of the node, by which it recognizes its own `Ready`s.
    pub seed: u64,

    /// The leader and the role of this node, if either has changed since the last `Ready`.
    pub leadership: Option<Leadership>,

    /// Messages to send. None of them depends on the write of this `Ready`. A leader's appends are among
    /// them, so that the followers write while the leader writes (thesis §10.2.1).
    pub messages: Vec<Envelope>,

    /// A snapshot from the leader, to be written. It replaces the whole log. When it is durable, a later
    /// `Ready` has it in [`restore`](Self::restore).
    pub snapshot: Option<Box<Snapshot>>,

    /// Entries to append, in runs. They replace whatever the log holds from the index of the first one on.
    pub entries: Vec<Entries>,

    /// The hard state, if it has changed.
    pub hard_state: Option<HardState>,

    /// Whether this write, and all earlier ones, must be durable before it is reported. This is false if only
    /// the commit index has changed, because other nodes can tell it again. If a change of membership is
    /// committed, it is true: the nodes that could tell may be gone by then.
    pub must_sync: bool,

    /// A snapshot that replaces the state of the state machine: one from the leader, or the one in storage if
    /// that has replaced entries which are not applied, as after a start. If there is one, this `Ready` has
    /// no committed entries.
    ///
    /// **[Take](Option::take) it.** If it is still here when the `Ready` is given back, the node concludes
    /// that it was forgotten, and stops with [`UsageError::NotRestored`](crate::UsageError::NotRestored).
    pub restore: Option<Box<Snapshot>>,

    /// The next entries of the log that are committed, and durable on this node, in runs. The state machine
    /// needs only the [`commands`](Self::commands) among them.
    pub committed_entries: Vec<Entries>,

    /// The changes of membership among the committed entries. The node has put them in effect already. Use
    /// them to connect to new members, for example.
    pub conf_changes: Vec<AppliedConfChange>,

    /// Reads that can be answered now, or that were lost.
    #[doc(alias = "read_states")]
    pub reads: Vec<Read>,

    /// The outcomes of [`RawNode::verify_leader`](crate::RawNode::verify_leader).
    pub verifications: Vec<Verification>,

    /// The outcomes of proposals that this node has forwarded to the leader. The entry of such a proposal is
    /// never among the committed entries of the same `Ready`, or of an earlier one.
    pub forwards: Vec<Forward>,

    /// The outcomes of attempts to transfer leadership.
    pub transfers: Vec<Transfer>,
}

impl Ready {
    /// The committed entries that the state machine has to apply, in their order: all but no-ops and changes
    /// of membership.
    pub fn commands(&self) -> impl Iterator<Item = &Entry> {
        self.committed_entries.iter().flatten().filter(|entry| entry.kind() == EntryKind::Normal)
    }

    /// Empties it, and keeps the memory of the vectors for the next `Ready`.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.leadership = None;
        self.messages.clear();
        self.snapshot = None;
        self.entries.clear();
        self.hard_state = None;
        self.restore = None;
        self.committed_entries.clear();
        if !self.conf_changes.is_empty() {
            self.conf_changes = Vec::new();
        }
        self.reads.clear();
        self.verifications.clear();
        self.forwards.clear();
        self.transfers.clear();
    }
}

/// A committed change of membership, and its result. All nodes come to the same result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedConfChange {
    /// The entry of the change, as [`RawNode::propose_conf_change`](crate::RawNode::propose_conf_change) has
    /// returned it.
    pub id: EntryId,
    /// The change, with the context that its proposer gave it.
    pub change: ConfChange,
    /// The membership as of this entry, or the reason why the change had no effect.
    pub result: Result<Membership, ChangeError>,
}

/// The leader of a term, and the role that this node has in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(alias = "SoftState")]
pub struct Leadership {
    /// The current term.
    pub term: Term,
    /// The role of this node in this term.
    pub role: StateRole,
    /// The leader of this term, if this node knows it.
    pub leader: Option<NodeId>,
}

/// Identifies a read, from [`RawNode::read_index`](super::RawNode::read_index) to the [`Read`] that ends it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadId(pub(super) u64);

/// How a read ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Read {
    /// Which read.
    pub id: ReadId,
    /// What became of it.
    pub outcome: ReadOutcome,
}

/// What became of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// The state machine may answer: it needs the entries up to this index (thesis §6.4), and earlier
    /// `Ready`s have handed them out. If another thread applies them, queue the read behind them.
    At(LogIndex),
    /// The leader has changed, or did not answer. A read changes nothing, so it is safe to start it again.
    Lost,
}

/// The answer to [`RawNode::verify_leader`](super::RawNode::verify_leader).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verification {
    /// The id that the call has returned.
    pub id: ReadId,
    /// Whether a quorum has confirmed that this node led when it asked. If not, the node has stepped down, or
    /// no quorum has answered in time.
    pub is_confirmed: bool,
}

/// What became of a proposal that was passed on to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forward {
    /// Which proposal.
    pub id: ForwardId,
    /// What became of it.
    pub outcome: ForwardOutcome,
}

/// What became of a proposal that was passed on to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardOutcome {
    /// The leader has appended it as this entry. Whether it is committed shows when an entry at that index is
    /// committed: it is either this one, or another one that has replaced it.
    Appended(EntryId),
    /// It will never be committed: the leader has refused it, or a later leader has continued without it.
    Rejected,
    /// The leader has refused it because its storage is full: see
    /// [`ProposeError::StorageFull`](super::ProposeError::StorageFull).
    StorageFull,
    /// The leader has not answered in time, or a snapshot hides the answer. It may be committed, or not.
    Unknown,
}

/// How an attempt to hand leadership over has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The node that was to become the leader.
    pub to: NodeId,
    /// What became of it.
    pub outcome: TransferOutcome,
}

/// How an attempt to hand leadership over has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferOutcome {
    /// The target leads.
    Done,
    /// The target was not elected within an election timeout. This node goes on leading, unless another node
    /// was elected meanwhile.
    TimedOut,
    /// A change of membership has taken the target's vote away. This node goes on leading.
    NotVoter,
    /// Another node was elected first.
    OtherLeader(NodeId),
    /// The transfer was cancelled, or another target has replaced this one. The target may still be elected
    /// if it was already told to start an election.
    Cancelled,
}

impl core::fmt::Display for TransferOutcome {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::TimedOut => f.write_str("the target was not elected in time"),
            Self::NotVoter => f.write_str("the target is no longer a voter"),
            Self::OtherLeader(leader) => write!(f, "{leader} leads instead"),
            Self::Cancelled => f.write_str("it was cancelled"),
        }
    }
}

/// The immediate result of a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Proposed {
    /// This node leads, and has appended the proposal as this entry. It is committed when the entry with this
    /// id is among [`Ready::committed_entries`]. It is lost if a greater [id](EntryId) comes first, such as
    /// the no-op of a new leader. After a [restore](Ready::restore), its outcome is unknown.
    Appended(EntryId),
    /// Another node leads, and the proposal is on its way there. A later [`Forward`] reports the outcome.
    Forwarded(ForwardId),
}

impl Proposed {
    /// The result for the command that was `n` places after this one, where commands were [proposed
    /// together](super::RawNode::propose_all).
    #[must_use]
    pub const fn nth(self, n: usize) -> Self {
        match self {
            Self::Appended(id) => Self::Appended(id.nth(n)),
            Self::Forwarded(id) => Self::Forwarded(id.nth(n)),
        }
    }
}
