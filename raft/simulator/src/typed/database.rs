//! Type erasure for on-disk state machines, using encoded commands and replies.

use std::{any::Any, io::Read, marker::PhantomData, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::MappedMutexGuard;
use quorate::{
    internals::restore_snapshot,
    state::{Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine},
};

use super::{
    encoding::{decoded, encoded},
    watchdog::{Held, Watchdog, WatchedCall},
};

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
    /// Calls `begin_sync`, then immediately runs the function it returns. Returns whether there was one.
    fn sync_in_two_steps(&mut self) -> Result<bool, DatabaseError>;
    fn view(&self) -> Result<Box<dyn AnyView>, DatabaseError>;
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError>;
    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError>;
}

/// The view of an [`AnyDatabase`].
pub(crate) trait AnyView: Send {
    fn query(&self, query: &Bytes) -> Result<Bytes, DatabaseError>;
    fn digest(&self) -> Result<Option<Digest>, DatabaseError>;
    fn as_any(&self) -> MappedMutexGuard<'_, dyn Any + Send>;
}

pub(super) fn erase<D: OnDiskStateMachine>(state: OnDisk<D>) -> OpenDatabase {
    Arc::new(move |directory, snapshot| {
        let watchdog = Watchdog::current();
        let _call = watchdog.watch("open");
        let state = match snapshot {
            Some(snapshot) => restore_snapshot(&state, directory, snapshot)?,
            None => state.open(directory)?,
        };
        Ok(Box::new(Database { state, may_reject: false, watchdog, closing: None }))
    })
}

struct Database<D> {
    state: D,
    /// Whether `commit` may reject the last command. Only commands that are never batched may be rejected.
    may_reject: bool,
    watchdog: Watchdog,
    /// Declared after `state`, so that the watchdog watches it being dropped.
    closing: Option<WatchedCall>,
}

impl<D> Drop for Database<D> {
    fn drop(&mut self) {
        self.closing = Some(self.watchdog.watch("drop"));
    }
}

impl<D: OnDiskStateMachine> AnyDatabase for Database<D> {
    fn batches_commits(&self) -> bool {
        D::BATCH_COMMITS
    }

    fn needs_own_commit(&self, command: &Bytes) -> bool {
        let _call = self.watchdog.watch("needs_own_commit");
        !D::BATCH_COMMITS || self.state.needs_own_commit(&decoded(command))
    }

    fn apply(&mut self, command: &Bytes) -> Result<Bytes, DatabaseError> {
        self.may_reject = self.needs_own_commit(command);
        let _call = self.watchdog.watch("apply");
        Ok(encoded(&self.state.apply(decoded(command))?))
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        let _call = self.watchdog.watch("begin_version");
        self.state.begin_version(version)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        let _call = self.watchdog.watch("advance_time");
        self.state.advance_time(passed)
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        let _call = self.watchdog.watch("time_until_deadline");
        self.state.time_until_deadline()
    }

    fn set_epoch(&mut self, epoch: u64) {
        let _call = self.watchdog.watch("set_epoch");
        self.state.set_epoch(epoch);
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Option<Bytes>, DatabaseError> {
        let _call = self.watchdog.watch("commit");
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
        let _call = self.watchdog.watch("metadata");
        self.state.metadata(key)
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        let _call = self.watchdog.watch("sync");
        self.state.sync()
    }

    fn sync_in_two_steps(&mut self) -> Result<bool, DatabaseError> {
        let _call = self.watchdog.watch("begin_sync");
        match self.state.begin_sync()? {
            Some(sync) => sync().map(|()| true),
            None => Ok(false),
        }
    }

    fn view(&self) -> Result<Box<dyn AnyView>, DatabaseError> {
        let _call = self.watchdog.watch("view");
        let held = self.watchdog.hold(self.state.view()?)?;
        Ok(Box::new(View::<D> { held, database: PhantomData }))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let _call = self.watchdog.watch("snapshot");
        self.state.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        self.state.restore(snapshot)
    }
}

struct View<D> {
    /// Holds a `D::View`.
    held: Held,
    database: PhantomData<D>,
}

impl<D: OnDiskStateMachine> AnyView for View<D> {
    fn query(&self, query: &Bytes) -> Result<Bytes, DatabaseError> {
        Ok(encoded(&D::query(&*self.held.get()?, decoded(query))?))
    }

    fn digest(&self) -> Result<Option<Digest>, DatabaseError> {
        D::digest(&*self.held.get()?)
    }

    fn as_any(&self) -> MappedMutexGuard<'_, dyn Any + Send> {
        self.held.as_any()
    }
}
