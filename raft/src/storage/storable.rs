//! Converts the parts of a log to bytes and back, for storages that users implement.

use bytes::Bytes;

use super::format::codec::{Fields, Put as _};
use crate::consensus::{Context, Entry, EntryId, EntryKind, HardState, Membership, Proposal};

/// A part of a log that can be converted to bytes, for example to store it in a database. Use this to implement your
/// own [`StorageWriter`](crate::StorageWriter).
///
/// ```
/// use quorate::{Entry, EntryId, storage::Storable};
///
/// let entry = Entry::command(EntryId::new(3, 17), "paint the fence");
/// let bytes = entry.to_bytes();
/// assert_eq!(Entry::from_bytes(&bytes), Some(entry));
/// ```
///
/// Later releases can read the bytes of earlier ones. The bytes do not contain a checksum.
pub trait Storable: Sized {
    /// Returns the bytes from which [`from_bytes`](Self::from_bytes) restores this value.
    fn to_bytes(&self) -> Vec<u8>;

    /// Restores a value from its bytes. Returns `None` if the bytes are not valid.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

impl Storable for EntryId {
    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_id(*self);
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        all_of(bytes, Fields::id)
    }
}

impl Storable for HardState {
    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_hard_state(*self);
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        all_of(bytes, Fields::hard_state)
    }
}

impl Storable for Membership {
    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_membership(self);
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        all_of(bytes, Fields::membership)
    }
}

/// The bytes contain the id, the kind, the length of the context, the context, and the data.
impl Storable for Entry {
    fn to_bytes(&self) -> Vec<u8> {
        let (context, data) = (self.context().as_bytes(), self.data());
        let mut bytes = Vec::with_capacity(32 + context.len() + data.len());
        bytes.put_id(self.id);
        bytes.put_u64(match self.kind() {
            EntryKind::Normal => 0,
            EntryKind::Noop => 1,
            EntryKind::ConfChange => 2,
        });
        bytes.put_u64(context.len() as u64);
        bytes.extend_from_slice(context);
        bytes.extend_from_slice(data);
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let id = fields.id()?;
        let kind = match fields.u64()? {
            0 => EntryKind::Normal,
            1 => EntryKind::Noop,
            2 => EntryKind::ConfChange,
            _ => return None,
        };
        let length = usize::try_from(fields.u64()?).ok()?;
        let (context, data) = fields.0.split_at_checked(length)?;
        let context = Context::new(Bytes::copy_from_slice(context));
        Some(Proposal { kind, context, data: Bytes::copy_from_slice(data) }.into_entry(id))
    }
}

/// Returns what `read` decodes from `bytes`, or `None` if some bytes are left.
fn all_of<'a, T>(bytes: &'a [u8], read: impl FnOnce(&mut Fields<'a>) -> Option<T>) -> Option<T> {
    let mut fields = Fields(bytes);
    read(&mut fields).filter(|_| fields.0.is_empty())
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;
    use crate::consensus::{LogIndex, NodeId, Term, Voters};

    /// Checks that the value is restored from its bytes, and not from one byte less.
    fn check<T: Storable + PartialEq + Debug>(value: &T) {
        let bytes = value.to_bytes();
        assert_eq!(T::from_bytes(&bytes).as_ref(), Some(value));
        assert_ne!(T::from_bytes(&bytes[..bytes.len() - 1]).as_ref(), Some(value));
    }

    #[test]
    fn every_part_of_a_log_comes_back_from_its_bytes() {
        check(&EntryId::new(3, 17));
        let vote = Some(NodeId(2));
        check(&HardState { term: Term(3), vote, commit: LogIndex(16), has_lost_entries: true });
        let mut membership = Membership::of_voters([1, 2, 3].map(NodeId));
        membership.voters.outgoing = Voters::new(vec![NodeId(4)]);
        (membership.learners, membership.auto_leave) = (vec![NodeId(5)], true);
        check(&membership);
        for kind in [EntryKind::Normal, EntryKind::Noop, EntryKind::ConfChange] {
            for context in [Context::NONE, Context::new("of whom".into())] {
                check(&Proposal { kind, context, data: "what".into() }.into_entry(EntryId::new(3, 17)));
            }
        }
    }

    #[test]
    fn other_bytes_are_no_part_of_a_log() {
        let entry = Entry::command(EntryId::new(3, 17), "what").to_bytes();
        assert_eq!(HardState::from_bytes(&entry), None);
        // A kind that does not exist, and a context that is longer than the entry.
        for place in [16, 24] {
            let mut bytes = entry.clone();
            bytes[place] = 99;
            assert_eq!(Entry::from_bytes(&bytes), None, "at {place}");
        }
    }
}
