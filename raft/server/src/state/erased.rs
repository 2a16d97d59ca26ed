//! The common trait for in-memory and on-disk state machines.

use std::{
    any::Any,
    io::Read,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use slog::Logger;

use super::{
    Commit, DatabaseError, Digest, EncodingError, Replicated, decode, decode_command, encode_answer,
    initial::StartArgument, state_dir::StateDir,
};
use crate::{
    consensus::WriteSnapshotFn,
    node::{SyncFn, UnknownCommand, internals::EncodingBudget, typed::internals::Exportable},
    sessions::Reply,
};

/// The state machine type of a [`Server`](crate::Server), [`Group`](crate::Group) or
/// [`Client`](crate::Client): either a [`Replicated`] type or [`OnDisk`](super::OnDisk).
///
/// This trait is sealed. Every type that implements [`Replicated`] implements it too.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a state machine that servers can replicate",
    label = "this type does not implement `Replicated`",
    note = "implement `quorate::Replicated` for `{Self}`"
)]
pub trait State: Erase<<Self as State>::View> + Clone + Send + 'static {
    /// The commands that change the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, returned to its sender.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// A read-only request, which is not written to the log. Usually an enum, or `()` if there is at most one
    /// kind of query.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
    /// The type passed to read closures: the [`Replicated`] type itself, or an on-disk state machine's
    /// [view](super::OnDiskStateMachine::View).
    type View: Send + 'static;
    /// Whether this is an on-disk state machine.
    const IS_ON_DISK: bool;
    /// The latest state machine version that the application supports; see [`Replicated::VERSION`].
    const VERSION: u32;

    /// Returns the state machine version that introduced this command; see [`Replicated::introduced_in`].
    fn introduced_in(command: &Self::Command) -> u32;

    /// Answers a query: see [`Replicated::query`].
    ///
    /// # Errors
    /// If an on-disk state machine's database fails.
    fn query(view: &Self::View, query: Self::Query) -> Result<Self::Answer, DatabaseError>;

    /// Returns the digest by which replicas are compared: see [`Replicated::digest`].
    ///
    /// # Errors
    /// If an on-disk state machine's database fails.
    fn digest(view: &Self::View) -> Result<Option<Digest>, DatabaseError>;
}

/// The part of [`State`] that only the library calls.
pub trait Erase<View>: StartArgument {
    /// Opens the state machine for a replica. Only on-disk state machines use `dir`.
    fn open_in(self, dir: StateDir) -> Result<Box<dyn UserState>, DatabaseError>;

    /// Encodes the entire state for a reader that has no local replica.
    fn encode_view(_view: &View, _max_bytes: usize) -> Result<Bytes, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }

    /// Decodes state encoded by another server.
    fn decode_view(_bytes: &[u8]) -> Result<View, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }
}

/// The type-erased state machine that a replica calls, with commands and replies as bytes. The methods mirror
/// [`Replicated`] and [`OnDiskStateMachine`](super::OnDiskStateMachine).
pub trait UserState: Send {
    /// Called once, when the replica starts.
    fn setup(&mut self, _logger: &Logger) {}

    /// Fails with [`UnknownCommand`](crate::node::UnknownCommand) if the command cannot be decoded.
    fn apply(&mut self, command: &[u8]) -> Result<Reply, DatabaseError>;

    fn advance_time(&mut self, _passed: Duration) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        None
    }

    fn begin_epoch(&mut self, _epoch: u64) {}

    fn begin_version(&mut self, _version: u32) -> Result<(), DatabaseError> {
        Ok(())
    }

    /// Returns the state itself, if it is in memory.
    fn borrow_view(&self) -> Option<&dyn Any> {
        None
    }

    /// Returns a view that another thread can read while further commands are applied: a clone of an
    /// in-memory state machine, or the last commit of an on-disk one.
    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError>;

    fn snapshot(&self) -> WriteSnapshotFn;

    /// Copies the state for a backup or a repair.
    fn export(&self, _budget: &EncodingBudget) -> WriteSnapshotFn {
        self.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError>;

    /// Returns the database if this is an on-disk state machine.
    fn database(&mut self) -> Option<&mut dyn Database> {
        None
    }
}

/// Operations specific to on-disk state machines. Each commit stores a library metadata record together with
/// the changes.
pub trait Database {
    /// Returns whether the next entry needs its own transaction. `command` is the entry's command, if any.
    fn needs_own_commit(&mut self, command: Option<&[u8]>) -> bool;

    /// Returns whether the next commit's record replaces all earlier records instead of being appended.
    fn replaces_records(&self) -> bool;

    /// Returns whether the database has no records, although it was synced with some.
    fn has_lost_records(&mut self) -> Result<bool, DatabaseError>;

    /// Returns the stored records in commit order. The database state corresponds to the last one.
    fn recover(&mut self) -> Result<Vec<Vec<u8>>, DatabaseError>;

    /// Commits the changes. A crash may undo the commits since the last [`sync`](Self::sync).
    fn commit(&mut self, record: &[u8]) -> Result<Commit<Reply>, DatabaseError>;

    fn sync(&mut self) -> Result<(), DatabaseError>;

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError>;
}

/// Encodes a state machine's reply. The command cannot be undone, so an encoding failure is only reported to
/// the caller.
pub(super) fn encode_reply<T: Serialize + DeserializeOwned>(reply: T) -> Reply {
    match catch_unwind(AssertUnwindSafe(|| encode_answer::<T>(reply, usize::MAX))) {
        // Release spare capacity, because sessions retain the reply.
        Ok(Ok(reply)) => Reply::User(reply.into_boxed_slice().into()),
        Ok(Err(error)) => Reply::NotEncoded(error.to_string()),
        Err(_) => Reply::NotEncoded("its serde implementation panicked".to_owned()),
    }
}

impl<R: Replicated> State for R {
    type Command = R::Command;
    type Reply = R::Reply;
    type Query = R::Query;
    type Answer = R::Answer;
    type View = R;
    const IS_ON_DISK: bool = false;
    const VERSION: u32 = R::VERSION;

    fn introduced_in(command: &R::Command) -> u32 {
        R::introduced_in(command)
    }

    fn query(view: &R, query: R::Query) -> Result<R::Answer, DatabaseError> {
        Ok(Replicated::query(view, query))
    }

    fn digest(view: &R) -> Result<Option<Digest>, DatabaseError> {
        Ok(Replicated::digest(view))
    }
}

impl<R: Replicated> Erase<R> for R {
    fn open_in(self, _dir: StateDir) -> Result<Box<dyn UserState>, DatabaseError> {
        Ok(Box::new(InMemory::new(self)))
    }

    fn encode_view(view: &R, max_bytes: usize) -> Result<Bytes, EncodingError> {
        Ok(encode_answer::<R>(view, max_bytes)?.into())
    }

    fn decode_view(bytes: &[u8]) -> Result<R, EncodingError> {
        decode(bytes)
    }
}

pub(crate) struct InMemory<R> {
    state: Exportable<R>,
}

impl<R: Replicated> InMemory<R> {
    pub(crate) fn new(state: R) -> Self {
        Self { state: Exportable::new(state) }
    }
}

impl<R: Replicated> UserState for InMemory<R> {
    fn setup(&mut self, logger: &Logger) {
        self.state.setup(logger);
    }

    fn apply(&mut self, command: &[u8]) -> Result<Reply, DatabaseError> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        Ok(encode_reply(self.state.apply(command)))
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.state.change(|state| state.advance_time(passed));
        Ok(())
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.state.get().time_until_deadline()
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.state.change(|state| state.begin_epoch(epoch));
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        self.state.change(|state| state.begin_version(version));
        Ok(())
    }

    fn borrow_view(&self) -> Option<&dyn Any> {
        Some(self.state.get())
    }

    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError> {
        Ok(Box::new(self.state.get().clone()))
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        self.state.snapshot()
    }

    fn export(&self, budget: &EncodingBudget) -> WriteSnapshotFn {
        self.state.export(budget)
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        Ok(self.state.restore(snapshot)?)
    }
}
