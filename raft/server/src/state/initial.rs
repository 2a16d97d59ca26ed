//! A group's initial state, which is recorded when the group is created.
//!
//! The log is meaningful only together with the state that precedes it. If every replica took that state from
//! its own `start` argument, a changed argument would silently change the result of acknowledged commands. The
//! argument is therefore used only once, to create the record:
//!
//! | group | whose argument is recorded | where |
//! |---|---|---|
//! | the main group | the first initial member's, once all have found theirs equal | each server's `identity` file |
//! | a named group | the creator's | the group's placement in the metadata |
//!
//! A replica loads the record before it applies the first entry. An on-disk state can be of any size, so only
//! its digest is recorded. The group's initial voters check their databases against the digest, and all other
//! replicas start from a snapshot.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    DatabaseError, Digest, EncodingError, OnDisk, OnDiskStateMachine, Replicated, StateDirs, decode,
    encode_within,
};

/// The record of a group's state before its first entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum InitialState {
    /// The encoded value of an in-memory state machine.
    InMemory(Bytes),
    /// The digest of what an on-disk state machine creates in an empty directory, if it supplies one.
    OnDisk(Option<u64>),
}

impl InitialState {
    /// Returns the record of an on-disk state machine that was opened in an empty directory.
    pub(crate) fn on_disk(digest: Option<&Digest>) -> Self {
        Self::OnDisk(digest.map(Digest::value))
    }

    /// Returns whether both records are of on-disk states that are not known to differ.
    pub(crate) fn matches_on_disk(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::OnDisk(Some(one)), Self::OnDisk(Some(other))) => one == other,
            (Self::OnDisk(_), Self::OnDisk(_)) => true,
            _ => false,
        }
    }

    /// Returns the size of the encoded state in bytes, which is 0 for an on-disk state.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::InMemory(bytes) => bytes.len(),
            Self::OnDisk(_) => 0,
        }
    }
}

/// The state that the application passes to `start`, with its type erased.
pub trait StartArgument {
    /// Returns the record of this state. An on-disk state machine is opened in a temporary directory.
    ///
    /// # Errors
    /// [`EncodingError::TooLarge`] if the encoded state exceeds `max_bytes`.
    fn to_initial_state(&self, states: &StateDirs, max_bytes: usize) -> Result<InitialState, DatabaseError>;

    /// Like [`to_initial_state`](Self::to_initial_state), but fails for an on-disk state machine.
    fn encode_initial_state(&self, _max_bytes: usize) -> Result<InitialState, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }

    /// Returns whether two records describe the same state of this type. Equal states can have different
    /// encodings, for example if they contain a `HashMap`.
    fn is_same_initial_state(&self, one: &InitialState, other: &InitialState) -> bool;
}

impl<R: Replicated> StartArgument for R {
    fn to_initial_state(&self, _states: &StateDirs, max_bytes: usize) -> Result<InitialState, DatabaseError> {
        Ok(self.encode_initial_state(max_bytes)?)
    }

    fn encode_initial_state(&self, max_bytes: usize) -> Result<InitialState, EncodingError> {
        let bytes = encode_within::<R>(self, max_bytes)?;
        if bytes.len() > max_bytes {
            return Err(EncodingError::TooLarge { max: max_bytes });
        }
        Ok(InitialState::InMemory(bytes))
    }

    fn is_same_initial_state(&self, one: &InitialState, other: &InitialState) -> bool {
        // Compute both digests here, because digests from different builds need not be comparable.
        let digest = |initial: &InitialState| {
            let InitialState::InMemory(bytes) = initial else { return None };
            let state: R = decode(bytes).ok()?;
            let digest = state.digest().or_else(|| Digest::of(&state).ok())?;
            Some(digest.value())
        };
        one == other || digest(one).is_some_and(|first| Some(first) == digest(other))
    }
}

impl<D: OnDiskStateMachine> StartArgument for OnDisk<D> {
    fn to_initial_state(&self, states: &StateDirs, _max_bytes: usize) -> Result<InitialState, DatabaseError> {
        let directory = states.temporary_directory()?;
        let state = self.open(&directory.path)?;
        let digest = D::digest(&state.view()?)?;
        Ok(InitialState::on_disk(digest.as_ref()))
    }

    fn is_same_initial_state(&self, one: &InitialState, other: &InitialState) -> bool {
        one.matches_on_disk(other)
    }
}
