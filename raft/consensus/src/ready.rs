//! [`Ready`], the output of the core: what a node has to send, write and apply.

use super::{
    entries::Entries,
    entry::ForwardId,
    message::Envelope,
    raft::role::RoleKind,
    storage::{HardState, Snapshot},
    types::{EntryId, LogIndex, NodeId, Term},
};

/// Everything that has to be done for a node, in this order:
///
/// 1. Send [`messages`](Self::messages).
/// 2. Write [`snapshot`](Self::snapshot), [`entries`](Self::entries) and [`hard_state`](Self::hard_state),
///    as one unit; if [`must_sync`](Self::must_sync), wait until they are durable.
/// 3. Send [`messages_after_write`](Self::messages_after_write).
/// 4. Restore the state machine from `snapshot`, if there is one; apply [`committed`](Self::committed).
/// 5. Answer [`reads`](Self::reads), [`forwards`](Self::forwards) and [`transfers`](Self::transfers).
/// 6. Give the Ready back: [`RawNode::advance`](super::RawNode::advance).
///
/// `docs/ready.md` gives the reason for the place of each step, with an execution that goes wrong if the order is
/// changed.
#[derive(Debug, Default)]
pub struct Ready {
    /// The number of this `Ready`'s write, for [`RawNode::on_written`](super::RawNode::on_written). It counts up by
    /// one.
    pub number: u64,

    /// The leader and the role of this node, if either has changed since the last `Ready`.
    pub leadership: Option<Leadership>,

    /// Messages that may be sent at once, because they promise nothing that a crash could take back. A leader's appends
    /// are among them, so that the followers write while the leader writes (thesis §10.2.1).
    pub messages: Vec<Envelope>,

    /// A snapshot from the leader. It replaces the state machine, and the log up to the last entry that it contains.
    pub snapshot: Option<Box<Snapshot>>,

    /// Entries to append, in runs. They replace whatever the log holds from the index of the first one on.
    pub entries: Vec<Entries>,

    /// The hard state, if it has changed.
    pub hard_state: Option<HardState>,

    /// Whether this write, and all earlier ones, must be durable before the next step. This is false if only the commit
    /// index has changed, because other nodes can tell it again. If a change of membership is committed, it is true:
    /// the nodes that could tell may be gone by then.
    pub must_sync: bool,

    /// Messages that promise something about this write: votes, and acknowledgements of entries. Send them when this
    /// write and all earlier ones are durable.
    pub messages_after_write: Vec<Envelope>,

    /// Entries to apply to the state machine: committed, and durable on this node.
    pub committed: Vec<Entries>,

    /// Reads that can be answered now, or that were lost.
    pub reads: Vec<Read>,

    /// The outcomes of proposals that this node has forwarded to the leader.
    pub forwards: Vec<Forward>,

    /// The outcomes of attempts to transfer leadership.
    pub transfers: Vec<Transfer>,
}

impl Ready {
    /// Empties it, and keeps the memory of the vectors for the next `Ready`.
    pub(super) fn clear(&mut self) {
        self.leadership = None;
        self.messages.clear();
        self.snapshot = None;
        self.entries.clear();
        self.hard_state = None;
        self.messages_after_write.clear();
        self.committed.clear();
        self.reads.clear();
        self.forwards.clear();
        self.transfers.clear();
    }
}

/// The memory of a `Ready` that is done, to be used for the next one.
///
/// Normally each node keeps its own. In a program with thousands of nodes, let them share one with
/// [`RawNode::ready_from`](super::RawNode::ready_from) and [`RawNode::advance_into`](super::RawNode::advance_into).
/// Then this memory stays in the processor's caches whichever node has its turn, and idle nodes need less memory.
#[derive(Debug, Default)]
pub struct SpareReady(pub(super) Option<Box<Ready>>);

/// The leader of a term, and the role that this node has in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The current term.
    pub term: Term,
    /// The role of this node in this term.
    pub role: RoleKind,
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
    /// The state machine may answer as soon as it has applied this index (thesis §6.4).
    At(LogIndex),
    /// The leader has changed, or did not answer. A read changes nothing, so it is safe to start it again.
    Lost,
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
    /// The leader has refused it. It is in no log, and never will be.
    Refused,
    /// The leader has refused it because its storage is full: see
    /// [`ProposeError::StorageFull`](super::ProposeError::StorageFull).
    StorageFull,
    /// The leader has not answered in time, or was reported as down. The proposal may still be committed, or not.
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
    /// The target was not elected within an election timeout. This node goes on leading, unless another node was
    /// elected meanwhile.
    TimedOut,
    /// A change of membership has taken the target's vote away. This node goes on leading.
    NotVoter,
    /// Another node was elected first.
    OtherLeader(NodeId),
    /// The transfer was cancelled, or another target has replaced this one. The target may still be elected if it was
    /// already told to start an election.
    Cancelled,
}

impl std::fmt::Display for TransferOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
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
    /// This node leads, and has appended the proposal as this entry. It is committed when the entry with this id is
    /// among [`Ready::committed`]. It is lost if another entry is committed at that index.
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
