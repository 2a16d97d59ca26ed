//! A log entry.

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;

use super::types::{EntryId, NodeId};

/// The kind of an entry. It determines who interprets the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum EntryKind {
    /// A state machine command. Almost all entries are of this kind.
    Normal,
    /// An empty entry that a leader appends at the start of its term (§8). Not passed to the state machine.
    Noop,
    /// A membership change: see [`ConfChange`](super::ConfChange).
    ConfChange,
}

/// An entry of the replicated log.
///
/// Clones are cheap, because they share the payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's index and the term in which it was created.
    pub id: EntryId,
    content: Content,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Content {
    /// A command without a context. This is the common case, so it is kept as small as a `Bytes`.
    Command(Bytes),
    /// Every other kind of entry. Boxed, so that plain commands stay at 48 bytes.
    Other(Arc<Proposal>),
}

impl Entry {
    /// Per-entry overhead in bytes, counted toward the size limits in [`Config`](super::Config). It is the most
    /// that the wire format adds to an entry's data and context.
    // The worst case is an empty command: 22 bytes for the term and index, 14 for its marker, and 6 each for the
    // tags and lengths of the entry and its context.
    pub const OVERHEAD: usize = 48;

    /// Creates the no-op entry that a new leader appends in order to commit entries from earlier terms (§8).
    #[must_use]
    pub fn noop(id: EntryId) -> Self {
        Proposal::NOOP.into_entry(id)
    }

    /// Creates an entry that holds a state machine command.
    #[must_use]
    pub fn command(id: EntryId, data: impl Into<Bytes>) -> Self {
        Self { id, content: Content::Command(data.into()) }
    }

    /// The kind of the entry.
    #[must_use]
    pub fn kind(&self) -> EntryKind {
        match &self.content {
            Content::Command(_) => EntryKind::Normal,
            Content::Other(other) => other.kind,
        }
    }

    /// Whether this entry is a membership change.
    pub(super) fn is_change(&self) -> bool {
        self.kind() == EntryKind::ConfChange
    }

    /// The context with which the entry was [proposed](crate::RawNode::propose_with_context), or the
    /// [`ForwardId`] of a command that a follower has forwarded.
    #[must_use]
    pub fn context(&self) -> &Context {
        match &self.content {
            Content::Command(_) => &Context::NONE,
            Content::Other(other) => &other.context,
        }
    }

    /// The data of the entry, such as a command for the state machine.
    #[must_use]
    pub fn data(&self) -> &Bytes {
        match &self.content {
            Content::Command(data) => data,
            Content::Other(other) => &other.data,
        }
    }

    /// The entry's size in bytes, as counted toward the limits in [`Config`](super::Config).
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.content {
            Content::Command(data) => Self::size_of_command(data),
            Content::Other(other) => other.size(),
        }
    }

    /// The size of a command in bytes once appended as a log entry.
    pub(super) fn size_of_command(data: &Bytes) -> usize {
        Self::OVERHEAD + data.len()
    }
}

/// The contents of an entry before the leader assigns it an index and a term.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Proposal {
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The context, which is replicated with the entry: see [`ForwardId`].
    pub context: Context,
    /// The command.
    pub data: Bytes,
}

impl Proposal {
    pub(crate) const NOOP: Self = Self { kind: EntryKind::Noop, context: Context::NONE, data: Bytes::new() };

    /// Creates a proposal for a command.
    #[must_use]
    pub fn command(data: Bytes) -> Self {
        Self { kind: EntryKind::Normal, context: Context::NONE, data }
    }

    /// The size in bytes once appended as a log entry. This is an upper bound of the size in the wire format.
    #[must_use]
    #[inline]
    pub fn size(&self) -> usize {
        let data = match self.kind {
            EntryKind::Normal | EntryKind::Noop => self.data.len(),
            // The wire format re-encodes a change. A step then grows from 9 bytes to at most 15.
            EntryKind::ConfChange => 2 * self.data.len(),
        };
        Entry::OVERHEAD + data + self.context.len()
    }

    /// The proposal's ID, if it was forwarded by a Quorate follower.
    #[must_use]
    pub fn forward_id(&self) -> Option<ForwardId> {
        ForwardId::from_context(&self.context)
    }

    /// Splits a message's proposals into the batches that were [proposed
    /// together](crate::RawNode::propose_all). Proposals in a batch have consecutive IDs.
    pub fn batches(proposals: &[Self]) -> impl Iterator<Item = &[Self]> {
        proposals
            .chunk_by(|one, next| one.forward_id().is_some_and(|id| next.forward_id() == Some(id.nth(1))))
    }

    /// Converts the proposal into an entry with this ID.
    #[must_use]
    pub fn into_entry(self, id: EntryId) -> Entry {
        let size = self.size();
        let entry = if self.kind == EntryKind::Normal && self.context.is_empty() {
            Entry::command(id, self.data)
        } else {
            Entry { id, content: Content::Other(Arc::new(self)) }
        };
        // The sizes must match: the leader adds the proposal's size to its uncommitted bytes, and subtracts
        // the entry's size on commit.
        debug_assert!(
            entry.size() == size,
            "proposal for {id} is {size} bytes, but its entry is {} bytes",
            entry.size()
        );
        entry
    }
}

/// Bytes that are replicated with an entry but not passed to the state machine. An empty context, the common
/// case, takes only one word of memory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Context(Option<Arc<Bytes>>);

impl Context {
    /// No context.
    pub const NONE: Self = Self(None);

    /// Creates a context. If `bytes` is empty, this is [`Context::NONE`].
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        if bytes.is_empty() { Self::NONE } else { Self(Some(Arc::new(bytes))) }
    }

    /// The length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// Whether there is no context.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the context as `Bytes`, without copying.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.0.as_deref().cloned().unwrap_or_default()
    }

    /// Returns the context as a byte slice.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_deref().map_or(&[], |bytes| bytes)
    }
}

/// The ID of a proposal that a follower forwarded to the leader.
///
/// The ID is stored in the entry's context. The leader uses it to deduplicate proposals within its term, and
/// the follower uses it to recognize its own proposal among the replicated entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ForwardId {
    /// The follower that forwarded the proposal.
    pub origin: NodeId,
    /// An increasing sequence number. The upper 32 bits derive from the seed, so that numbers are not reused
    /// after a restart.
    pub sequence: u64,
}

impl ForwardId {
    /// Distinguishes these contexts from those of other libraries that use the same wire format.
    const TAG: u8 = b'Q';
    const LENGTH: usize = 17;

    /// The ID of the proposal `n` positions later in the same batch.
    #[must_use]
    pub const fn nth(self, n: usize) -> Self {
        Self { origin: self.origin, sequence: self.sequence.wrapping_add(n as u64) }
    }

    /// Encodes the ID as an entry context.
    #[must_use]
    pub fn to_context(self) -> Context {
        let mut bytes = Vec::with_capacity(Self::LENGTH);
        bytes.push(Self::TAG);
        bytes.extend_from_slice(&self.origin.0.to_be_bytes());
        bytes.extend_from_slice(&self.sequence.to_be_bytes());
        Context::new(Bytes::from(bytes))
    }

    /// Decodes an ID. Returns `None` if the context contains something else.
    #[must_use]
    pub fn from_context(context: &Context) -> Option<Self> {
        let (tag, rest) = context.as_bytes().split_first()?;
        let (origin, sequence) = rest.split_first_chunk::<8>()?;
        let sequence: [u8; 8] = sequence.try_into().ok()?;
        (*tag == Self::TAG).then_some(Self {
            origin: NodeId(u64::from_be_bytes(*origin)),
            sequence: u64::from_be_bytes(sequence),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_has_the_size_of_its_id_and_a_bytes_handle() {
        assert_eq!(size_of::<Entry>(), size_of::<EntryId>() + size_of::<Bytes>());
    }

    #[test]
    fn entry_keeps_the_fields_of_its_proposal() {
        let id = EntryId::new(2, 7);
        for kind in [EntryKind::Normal, EntryKind::Noop, EntryKind::ConfChange] {
            for context in [Context::NONE, Context::new(Bytes::from_static(b"of whom"))] {
                let proposal = Proposal { kind, context, data: Bytes::from_static(b"what") };
                let entry = proposal.clone().into_entry(id);
                let held = (entry.id, entry.kind(), entry.context(), entry.data(), entry.size());
                assert_eq!(held, (id, kind, &proposal.context, &proposal.data, proposal.size()));
            }
        }
        assert_eq!(Proposal::command("x".into()).into_entry(id), Entry::command(id, "x"));
    }

    #[test]
    fn forward_id_round_trips_through_a_context() {
        let id = ForwardId { origin: NodeId(3), sequence: u64::MAX };
        assert_eq!(ForwardId::from_context(&id.to_context()), Some(id));
        assert_eq!(ForwardId::from_context(&Context::new(Bytes::from_static(b"Qshort"))), None);
        assert_eq!(ForwardId::from_context(&Context::NONE), None);
    }
}
