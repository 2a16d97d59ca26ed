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

/// A batch of work that the driver must perform for a node:
///
/// - Send [`messages`](Self::messages).
/// - Write [`snapshot`](Self::snapshot), [`entries`](Self::entries) and [`hard_state`](Self::hard_state)
///   atomically. If [`must_sync`](Self::must_sync) is set, wait until they are durable.
///   [`StorageWriter::write`] does both.
/// - Take [`restore`](Self::restore), and apply the [`commands`](Self::commands).
/// - Handle the outcomes in [`reads`](Self::reads), [`forwards`](Self::forwards) and
///   [`transfers`](Self::transfers).
///
/// Then pass the `Ready` to [`RawNode::advance`].
///
/// **Any order is safe**, and the one above is the fastest. Items in the same `Ready` never depend on each
/// other: the node holds back dependent work until its prerequisite is reported complete. `docs/design.md`
/// lists the dependencies.
///
/// [`StorageWriter::write`]: crate::StorageWriter::write
/// [`RawNode::advance`]: crate::RawNode::advance
#[derive(Debug, Default)]
pub struct Ready {
    /// The sequence number to pass to [`RawNode::on_persist_ready`](crate::RawNode::on_persist_ready). Starts
    /// at 1.
    pub number: u64,

    /// The node's [seed](crate::RawNode::with_seed), used to detect a `Ready` returned to the wrong node.
    pub seed: u64,

    /// The leader and the role of this node, if either has changed since the last `Ready`.
    pub leadership: Option<Leadership>,

    /// Messages to send. None depends on this `Ready`'s write. They include the leader's appends, so that
    /// followers write in parallel with the leader (thesis §10.2.1).
    pub messages: Vec<Envelope>,

    /// A snapshot from the leader to persist. It replaces the whole log. Once it is durable, a later `Ready`
    /// returns it in [`restore`](Self::restore).
    pub snapshot: Option<Box<Snapshot>>,

    /// Runs of entries to append. They overwrite any existing entries at or after their first index.
    pub entries: Vec<Entries>,

    /// The hard state, if it has changed.
    pub hard_state: Option<HardState>,

    /// Whether this write and all earlier ones must be durable before it is reported. False if only the
    /// commit index changed, since that can be recovered from other nodes. Committing a membership change is
    /// an exception, because those nodes may be gone by the time this node restarts.
    pub must_sync: bool,

    /// A snapshot to restore the state machine from. It comes from the leader, or from storage if entries
    /// that the state machine has not applied were compacted, for example after a restart. If set, this
    /// `Ready` has no committed entries.
    ///
    /// **You must [take](Option::take) the snapshot.** If it is still here when the `Ready` is advanced, the
    /// node assumes that the restore was skipped, and stops with
    /// [`UsageError::NotRestored`](crate::UsageError::NotRestored).
    pub restore: Option<Box<Snapshot>>,

    /// The next runs of entries that are committed and locally durable. The state machine only needs the
    /// [`commands`](Self::commands) among them.
    pub committed_entries: Vec<Entries>,

    /// The membership changes among the committed entries, which the node has already applied. Use them to
    /// connect to new members, for example.
    pub conf_changes: Vec<AppliedConfChange>,

    /// Reads that can now be served, or that failed.
    #[doc(alias = "read_states")]
    pub reads: Vec<Read>,

    /// The outcomes of [`RawNode::verify_leader`](crate::RawNode::verify_leader).
    pub verifications: Vec<Verification>,

    /// The outcomes of proposals forwarded to the leader. A proposal's outcome always arrives in an earlier
    /// `Ready` than its committed entry.
    pub forwards: Vec<Forward>,

    /// The outcomes of attempts to transfer leadership.
    pub transfers: Vec<Transfer>,
}

impl Ready {
    /// The committed entries that the state machine must apply, in log order. Skips no-ops and membership
    /// changes.
    pub fn commands(&self) -> impl Iterator<Item = &Entry> {
        self.committed_entries.iter().flatten().filter(|entry| entry.kind() == EntryKind::Normal)
    }

    /// Clears the `Ready`, keeping its allocations for reuse.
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

/// A committed membership change and its result, which is the same on all nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedConfChange {
    /// The entry ID returned by [`RawNode::propose_conf_change`](crate::RawNode::propose_conf_change).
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

/// Correlates a call to [`RawNode::read_index`](super::RawNode::read_index) with the resulting [`Read`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadId(pub(super) u64);

/// A completed read request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Read {
    /// The read's ID.
    pub id: ReadId,
    /// The read's outcome.
    pub outcome: ReadOutcome,
}

/// The outcome of a read request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// The read can be served once the state machine has applied this index (thesis §6.4). Earlier `Ready`s
    /// have returned all entries up to it. If another thread applies them, queue the read behind them.
    At(LogIndex),
    /// The leader changed or did not respond. Reads have no side effects, so it is safe to retry.
    Lost,
}

/// The result of [`RawNode::verify_leader`](super::RawNode::verify_leader).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verification {
    /// The ID returned by `verify_leader`.
    pub id: ReadId,
    /// Whether a quorum confirmed that this node was the leader at the time of the call. False if the node
    /// stepped down or the check timed out.
    pub is_confirmed: bool,
}

/// A forwarded proposal and its outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forward {
    /// The proposal's ID.
    pub id: ForwardId,
    /// The proposal's outcome.
    pub outcome: ForwardOutcome,
}

/// The outcome of a proposal forwarded to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardOutcome {
    /// The leader appended the proposal as this entry. It may still be overwritten, so compare this ID with
    /// the entry that is eventually committed at its index.
    Appended(EntryId),
    /// The proposal will never be committed: the leader rejected it, this node dropped it before sending it,
    /// or a later leader's log does not include it.
    Rejected,
    /// The leader rejected the proposal because its storage is full: see
    /// [`ProposeError::StorageFull`](super::ProposeError::StorageFull).
    StorageFull,
    /// The proposal may or may not be committed: the leader did not respond in time, or a snapshot replaced
    /// the entries that would show the outcome.
    Unknown,
}

/// A finished leadership transfer attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The transfer target.
    pub to: NodeId,
    /// The transfer's outcome.
    pub outcome: TransferOutcome,
}

/// The outcome of a leadership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferOutcome {
    /// The target is now the leader.
    Done,
    /// The target was not elected within an election timeout. This node remains the leader, unless it has
    /// stepped down in the meantime.
    TimedOut,
    /// A membership change removed the target from the voters. This node remains the leader.
    NotVoter,
    /// Another node was elected first.
    OtherLeader(NodeId),
    /// The transfer was canceled, or superseded by one to another target. The target may still be elected if
    /// it was already told to start an election.
    Cancelled,
}

impl core::fmt::Display for TransferOutcome {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::TimedOut => f.write_str("the target was not elected in time"),
            Self::NotVoter => f.write_str("the target is no longer a voter"),
            Self::OtherLeader(leader) => write!(f, "{leader} was elected instead"),
            Self::Cancelled => f.write_str("the transfer was canceled"),
        }
    }
}

/// The immediate result of a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Proposed {
    /// This node is the leader, and appended the proposal as this entry. The proposal is committed once this
    /// ID appears in [`Ready::committed_entries`]. It is lost if a higher [ID](EntryId), such as a new
    /// leader's no-op, appears first. After a [restore](Ready::restore), its outcome is unknown.
    Appended(EntryId),
    /// The proposal is being forwarded to the leader. A later [`Forward`] reports the outcome.
    Forwarded(ForwardId),
}

impl Proposed {
    /// The result for the command `n` positions later in the same [batch](super::RawNode::propose_all).
    #[must_use]
    pub const fn nth(self, n: usize) -> Self {
        match self {
            Self::Appended(id) => Self::Appended(id.nth(n)),
            Self::Forwarded(id) => Self::Forwarded(id.nth(n)),
        }
    }
}
