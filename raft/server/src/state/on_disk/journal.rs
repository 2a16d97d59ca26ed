//! Stores the library's metadata in the application's database, which only has to put and get values by
//! integer key.
//!
//! Key 0 holds the full metadata. Each later commit stores only a delta, under the next key. Once the deltas
//! outgrow the full metadata, the journal restarts at key 0 with a new **generation**. Including these
//! rewrites, the journal writes at most about three times the size of the deltas, regardless of the number of
//! sessions.
//!
//! Each value starts with its generation (8 bytes, little-endian). The journal ends before the first key that
//! is missing or has a different generation, so old values need not be deleted.

use super::{DatabaseError, OnDiskStateMachine};
use crate::{log::internals::checksum, state::Commit};

/// Minimum space for deltas in each generation, in bytes.
const CHANGES_BYTES_MIN: usize = 4 << 10;

const METADATA_CHANGED: &str = "`metadata` does not return what was passed to `commit`; make `commit` store the \
                                whole value, and replace any earlier one";

/// The journal's write position in a database.
#[derive(Clone, Copy, Default)]
pub(super) struct Journal {
    generation: u64,
    /// The number of values in this generation.
    length: u32,
    /// Remaining space for deltas in this generation, in bytes.
    room: usize,
    /// The values from this key onward have not been [read back](Self::verify).
    first_unverified: u32,
    /// The checksum of those values.
    unverified_checksum: u32,
}

impl Journal {
    /// Reads the journal from `state`, and returns it with its metadata records.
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
        journal.first_unverified = journal.length;
        Ok((journal, records))
    }

    /// Returns a journal whose first commit replaces the metadata in `state`, which may have come from
    /// another server.
    pub(super) fn replacing(state: &impl OnDiskStateMachine) -> Result<Self, DatabaseError> {
        let first = state.metadata(0)?;
        let generation = first.as_deref().map(split).transpose()?.map_or(0, |(generation, _)| generation);
        Ok(Self { generation, ..Self::default() })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns whether the next commit starts a new generation and therefore needs the full metadata.
    pub(super) const fn is_full(&self) -> bool {
        self.room == 0
    }

    /// Commits `state` with `metadata` as the next journal value.
    pub(super) fn commit<D: OnDiskStateMachine>(
        &mut self,
        state: &mut D,
        metadata: &[u8],
    ) -> Result<Commit<D::Reply>, DatabaseError> {
        let mut next = *self;
        if self.is_full() {
            next.generation = self.generation.wrapping_add(1);
            next.length = 0;
            next.first_unverified = 0;
            next.unverified_checksum = 0;
        }
        let value = [&next.generation.to_le_bytes(), metadata].concat();
        let commit = state.commit(next.length, &value)?;
        if matches!(commit, Commit::Done) {
            next.unverified_checksum = checksum(next.unverified_checksum, &value);
            next.advance(metadata);
            *self = next;
        }
        Ok(commit)
    }

    /// Reads back the values that were committed since the last call. Otherwise, a database that loses or
    /// changes them would work until a restart, and then apply commands twice or fail to start.
    pub(super) fn verify(&mut self, state: &impl OnDiskStateMachine) -> Result<(), DatabaseError> {
        let mut found = 0;
        for key in self.first_unverified..self.length {
            found = checksum(found, &state.metadata(key)?.ok_or(METADATA_CHANGED)?);
        }
        if found != self.unverified_checksum {
            return Err(METADATA_CHANGED.into());
        }
        self.first_unverified = self.length;
        self.unverified_checksum = 0;
        Ok(())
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

/// Splits a value into its generation and its metadata.
fn split(value: &[u8]) -> Result<(u64, &[u8]), DatabaseError> {
    let (generation, metadata) = value.split_first_chunk().ok_or(METADATA_CHANGED)?;
    Ok((u64::from_le_bytes(*generation), metadata))
}
