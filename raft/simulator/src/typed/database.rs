//! Type erasure for on-disk state machines, using encoded commands and replies.

use std::{any::Any, io::Read, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate::{
    internals::restore_snapshot,
    state::{Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine},
};

use super::erased::{decoded, encoded};

/// Opens an on-disk state machine in a real directory. Given an encoded snapshot, restores it there.
pub(crate) type OpenDatabase =
    Arc<dyn Fn(&Path, Option<&[u8]>) -> Result<Box<dyn AnyDatabase>, DatabaseError> + Send + Sync>;

/// An [`OnDiskStateMachine`] of any type.
pub(crate) trait AnyDatabase: Send {
    fn batches_commits(&self) -> bool;
    /// Returns whether the command must be alone in its transaction.
    fn needs_own_commit(&self, command: &Bytes) -> bool;
    fn apply(&mut self, command: &Bytes) -> Result<Bytes, DatabaseError>;
    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError>;
    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError>;
    fn time_until_deadline(&self) -> Option<Duration>;
    fn set_epoch(&mut self, epoch: u64);
    /// Commits. If the database rejects the command, returns the reply that replaces the one from `apply`.
    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Option<Bytes>, DatabaseError>;
    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError>;
    fn sync(&mut self) -> Result<(), DatabaseError>;
    /// Calls `begin_sync`, then immediately runs the function it returns.
    fn sync_in_two_steps(&mut self) -> Result<(), DatabaseError>;
    fn view(&self) -> Result<Box<dyn AnyView>, DatabaseError>;
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError>;
    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError>;
}

/// The view of an [`AnyDatabase`].
pub(crate) trait AnyView: Send {
    fn query(&self, query: &Bytes) -> Result<Bytes, DatabaseError>;
    fn digest(&self) -> Result<Option<Digest>, DatabaseError>;
    fn as_any(&self) -> &dyn Any;
}

pub(super) fn erase<D: OnDiskStateMachine>(state: OnDisk<D>) -> OpenDatabase {
    Arc::new(move |directory, snapshot| {
        let state = match snapshot {
            Some(snapshot) => restore_snapshot(&state, directory, snapshot)?,
            None => state.open(directory)?,
        };
        Ok(Box::new(Database { state, may_reject: false }))
    })
}

struct Database<D> {
    state: D,
    /// Whether `commit` may reject the last command. Only commands that are never batched may be rejected.
    may_reject: bool,
}

impl<D: OnDiskStateMachine> AnyDatabase for Database<D> {
    fn batches_commits(&self) -> bool {
        D::BATCH_COMMITS
    }

    fn needs_own_commit(&self, command: &Bytes) -> bool {
        !D::BATCH_COMMITS || self.state.needs_own_commit(&decoded(command))
    }

    fn apply(&mut self, command: &Bytes) -> Result<Bytes, DatabaseError> {
        self.may_reject = self.needs_own_commit(command);
        Ok(encoded(&self.state.apply(decoded(command))?))
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        self.state.begin_version(version)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.state.advance_time(passed)
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.state.time_until_deadline()
    }

    fn set_epoch(&mut self, epoch: u64) {
        self.state.set_epoch(epoch);
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Option<Bytes>, DatabaseError> {
        match self.state.commit(key, metadata)? {
            Commit::Done => Ok(None),
            Commit::Rejected(_) if !self.may_reject => {
                Err("a state machine with `BATCH_COMMITS` may only reject a commit if `needs_own_commit` \
                     returned true"
                    .into())
            }
            Commit::Rejected(reply) => Ok(Some(encoded(&reply))),
        }
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        self.state.metadata(key)
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.state.sync()
    }

    fn sync_in_two_steps(&mut self) -> Result<(), DatabaseError> {
        match self.state.begin_sync()? {
            Some(sync) => sync(),
            None => Ok(()),
        }
    }

    fn view(&self) -> Result<Box<dyn AnyView>, DatabaseError> {
        Ok(Box::new(View::<D>(self.state.view()?)))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        self.state.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        self.state.restore(snapshot)
    }
}

struct View<D: OnDiskStateMachine>(D::View);

impl<D: OnDiskStateMachine> AnyView for View<D> {
    fn query(&self, query: &Bytes) -> Result<Bytes, DatabaseError> {
        Ok(encoded(&D::query(&self.0, decoded(query))?))
    }

    fn digest(&self) -> Result<Option<Digest>, DatabaseError> {
        D::digest(&self.0)
    }

    fn as_any(&self) -> &dyn Any {
        &self.0
    }
}
