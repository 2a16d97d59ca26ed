//! A log entry.

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;

use super::types::{EntryId, NodeId};

/// The kind of an entry. It determines who interprets the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum EntryKind {
    /// A command for the state machine, as almost all entries are.
    Normal,
    /// An entry without data, with which a leader opens its term (§8). It is not passed to the state machine.
    Noop,
    /// A change of membership: a [`ConfChange`](super::ConfChange).
    ConfChange,
}

/// An entry of the replicated log.
///
/// Clones are cheap, because they share the payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The position of the entry, and the term in which it was created.
    pub id: EntryId,
    content: Content,
}

/// The content of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Content {
    /// A command without a context. Most entries are of this kind, so it only takes the memory of a `Bytes`.
    Command(Bytes),
    /// Every other kind of entry. Boxed, so that plain commands stay at 48 bytes.
    Other(Arc<Proposal>),
}

impl Entry {
    /// The size in bytes that each entry counts in addition to its payload, for the limits in
    /// [`Config`](super::Config). So these limits also work for many empty entries.
    pub const OVERHEAD: usize = 16;

    /// Creates the entry with which a leader opens its term. It makes it possible to commit the entries of
    /// earlier leaders (§8).
    #[must_use]
    pub fn noop(id: EntryId) -> Self {
        Proposal::NOOP.into_entry(id)
    }

    /// A command for the state machine, as almost all entries are.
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

    /// Whether it is a change of membership.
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

    /// The size in bytes that the entry counts for the limits in [`Config`](super::Config).
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.content {
            Content::Command(data) => Self::size_of_command(data),
            Content::Other(other) => other.size(),
        }
    }

    /// The size in bytes that a command will count as an entry.
    pub(super) fn size_of_command(data: &Bytes) -> usize {
        Self::OVERHEAD + data.len()
    }
}

/// The content of a future entry, before a leader has given it a position in the log.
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

    /// The size in bytes that it will count as an entry.
    #[must_use]
    pub fn size(&self) -> usize {
        Entry::OVERHEAD + self.data.len() + self.context.len()
    }

    /// Its id, if a follower of this library has forwarded it.
    #[must_use]
    pub fn forward_id(&self) -> Option<ForwardId> {
        ForwardId::from_context(&self.context)
    }

    /// Splits the proposals of a message into the batches that were [proposed
    /// together](crate::RawNode::propose_all). The proposals of a batch have consecutive ids.
    pub fn batches(proposals: &[Self]) -> impl Iterator<Item = &[Self]> {
        proposals
            .chunk_by(|one, next| one.forward_id().is_some_and(|id| next.forward_id() == Some(id.nth(1))))
    }

    /// Creates the entry with this id.
    #[must_use]
    pub fn into_entry(self, id: EntryId) -> Entry {
        let size = self.size();
        let entry = if self.kind == EntryKind::Normal && self.context.is_empty() {
            Entry::command(id, self.data)
        } else {
            Entry { id, content: Content::Other(Arc::new(self)) }
        };
        // The leader counts the size when it accepts the proposal, and again when the entry is committed.
        debug_assert!(
            entry.size() == size,
            "the proposal for {id} has {size} bytes, and the entry {}",
            entry.size()
        );
        entry
    }
}

/// Bytes that are replicated with an entry, but not passed to the state machine. Almost all entries have
/// none, so that case only takes one word of memory.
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

    /// Its length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// Whether there is no context.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The bytes, shared.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.0.as_deref().cloned().unwrap_or_default()
    }

    /// The bytes themselves.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_deref().map_or(&[], |bytes| bytes)
    }
}

/// The id of a proposal that a follower has forwarded to its leader.
///
/// It is in the context of the entry. The leader accepts each id once in its term, however often the network
/// delivers the proposal. The follower recognizes its proposal by the id when the entry comes back in the
/// leader's log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ForwardId {
    /// The follower that has forwarded the proposal.
    pub origin: NodeId,
    /// A number that counts up. Its upper half is drawn from the seed, so that a node does not use the
    /// numbers of an earlier run again.
    pub sequence: u64,
}

impl ForwardId {
    /// Distinguishes these contexts from those of other libraries that use the same wire format.
    const TAG: u8 = b'Q';
    const LENGTH: usize = 17;

    /// The id of the proposal that is `n` places after this one in the same batch.
    #[must_use]
    pub const fn nth(self, n: usize) -> Self {
        Self { origin: self.origin, sequence: self.sequence.wrapping_add(n as u64) }
    }

    /// Encodes the id as the context of an entry.
    #[must_use]
    pub fn to_context(self) -> Context {
        let mut bytes = Vec::with_capacity(Self::LENGTH);
        bytes.push(Self::TAG);
        bytes.extend_from_slice(&self.origin.0.to_be_bytes());
        bytes.extend_from_slice(&self.sequence.to_be_bytes());
        Context::new(Bytes::from(bytes))
    }

    /// Decodes an id. `None` if the context contains something else.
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
