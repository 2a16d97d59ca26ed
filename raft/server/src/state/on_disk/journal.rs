//! Stores the library's metadata in the user's database, which only has to put and get values by number.
//!
//! Key 0 has the complete metadata. Each later commit stores only what has changed, under the next key. When
//! these changes have become larger than the complete metadata, the journal begins again at key 0, with a new
//! **generation**. So on average, the metadata of a commit are at most about three times as large as its
//! changes, however many sessions there are.
//!
//! Each value begins with its generation (8 bytes, little-endian). The journal ends before the first key that
//! is missing or has another generation, so old values need not be deleted.

use super::{DatabaseError, OnDiskStateMachine};
use crate::state::Commit;

/// The size that the changes may always reach, in bytes.
const CHANGES_BYTES_MIN: usize = 4 << 10;

/// The end of the journal in a database.
#[derive(Clone, Copy, Default)]
pub(super) struct Journal {
    generation: u64,
    /// The number of values in this generation.
    length: u32,
    /// How many more bytes of changes fit into this generation.
    room: usize,
}

impl Journal {
    /// Returns the journal of `state`, and the metadata in it.
    pub(super) fn read(state: &impl OnDiskStateMachine) -> Result<(Self, Vec<Vec<u8>>), DatabaseError> {
        let mut journal = Self::replacing(state)?;
        let mut records = Vec::new();
        while let Some(value) = state.metadata(journal.length)? {
            let (generation, metadata) = split(&value)?;
            if generation != journal.generation {
                break;
            }
            journal.advance(metadata);
            records.push(metadata.to_vec());
        }
        Ok((journal, records))
    }

    /// Returns a journal whose first commit replaces the metadata in `state`. They may be those of another
    /// server.
    pub(super) fn replacing(state: &impl OnDiskStateMachine) -> Result<Self, DatabaseError> {
        let first = state.metadata(0)?;
        let generation = first.as_deref().map(split).transpose()?.map_or(0, |(generation, _)| generation);
        Ok(Self { generation, length: 0, room: 0 })
    }

    /// Returns whether the next commit begins a new generation, so that it needs the complete metadata.
    pub(super) const fn is_full(&self) -> bool {
        self.room == 0
    }

    /// Has `state` commit, with `metadata` as the next value.
    pub(super) fn commit<D: OnDiskStateMachine>(
        &mut self,
        state: &mut D,
        metadata: &[u8],
    ) -> Result<Commit<D::Reply>, DatabaseError> {
        let mut next = *self;
        if self.is_full() {
            next.generation = self.generation.wrapping_add(1);
            next.length = 0;
        }
        let commit = state.commit(next.length, &[&next.generation.to_le_bytes(), metadata].concat())?;
        if matches!(commit, Commit::Done) {
            next.advance(metadata);
            *self = next;
        }
        Ok(commit)
    }

    fn advance(&mut self, metadata: &[u8]) {
        self.room = if self.length == 0 {
            metadata.len().max(CHANGES_BYTES_MIN)
        } else {
            self.room.saturating_sub(size_of::<u64>() + metadata.len())
        };
        self.length += 1;
    }
}

/// Returns the generation of a value, and the metadata in it.
fn split(value: &[u8]) -> Result<(u64, &[u8]), DatabaseError> {
    let (generation, metadata) =
        value.split_first_chunk().ok_or("`metadata` has returned other bytes than `commit` was given")?;
    Ok((u64::from_le_bytes(*generation), metadata))
}
