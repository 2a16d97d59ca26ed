//! Replicated states that store their data durably themselves, for example in an embedded database.

use std::{
    any::type_name,
    error::Error,
    io::{self, Read},
    panic::panic_any,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    encoding::{EncodingError, decode_command, decode_new_command},
    place::Place,
    state::{MachineOf, State},
    state_machine::{Query, Stored},
    verify::write_and_verify,
};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    runtime::call,
    state_machine::{ApplyError, RestoreError, StateError, StateMachine, UnknownCommand, response_of},
};

/// The first byte of every snapshot, before the bytes that the user's code writes. So a snapshot is never empty.
const FORMAT: u8 = 0x01;

/// The error of all calls after the state could not be opened again.
const NOT_OPEN: &str = "the state could not be opened again";

/// Any error of a database. The operator `?` converts other errors into it.
pub type DatabaseError = Box<dyn Error + Send + Sync>;

/// A replicated state that stores its data durably itself, for example in an embedded database.
///
/// Use this for states that do not fit into memory, or that are too large to be written to a snapshot again and again.
/// For all others, a [`Replicated`](super::Replicated) type is simpler. The [guide](crate::guide::state_machines)
/// explains when to use which, and
/// [`examples/ledger`](https://github.com/quorate/quorate/blob/main/examples/ledger/ledger.rs) is a complete program.
///
/// To start a server with such a state, pass it an [`OnDisk`], which knows how to open the state.
///
/// # When changes become durable
/// The library's log makes each command durable before it is answered. So the state may keep the changes of
/// [`apply`](Self::apply) in an open transaction until the library calls [`commit`](Self::commit). If the process ends
/// before that, the library applies the commands after the last commit again. So **changes may become durable only with
/// a commit**. Otherwise some commands would be applied twice after a restart.
///
/// # Errors
/// If a method returns an error, the server or the group stops with
/// [`StopReason::State`](crate::runtime::StopReason::State). Nothing is lost: after a restart, the state continues from
/// the last commit, and the log has all later commands. So return only errors of the disk and the database this way.
/// Report invalid commands in the reply.
pub trait OnDiskStateMachine: Send + Sized + 'static {
    /// The commands that change the state. Usually this is an enum.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, which its sender receives.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The latest version of the state that this program knows: see [`Replicated::VERSION`](super::Replicated::VERSION).
    const VERSION: u32 = 1;

    /// Whether each backup is [restored](Self::restore) into a temporary directory while it is written, to verify that
    /// this is possible. The server's disk needs room for one more copy of the state meanwhile.
    ///
    /// If you turn this off, test your backups yourself, by restoring them and starting a server.
    const VERIFY_BACKUPS: bool = true;

    /// Applies one command, like [`Replicated::apply`](super::Replicated::apply). It must be just as **deterministic**.
    ///
    /// # Errors
    /// If the database has failed.
    fn apply(&mut self, command: Self::Command) -> Result<Self::Reply, DatabaseError>;

    /// Switches to a new version of the state: see [`Replicated::begin_version`](super::Replicated::begin_version).
    ///
    /// # Errors
    /// If the database has failed.
    fn begin_version(&mut self, _version: u32) -> Result<(), DatabaseError> {
        Ok(())
    }

    /// Tells the state that `passed` has gone by since the last call: see
    /// [`Replicated::advance_time`](super::Replicated::advance_time).
    ///
    /// # Errors
    /// If the database has failed.
    fn advance_time(&mut self, _passed: Duration) -> Result<(), DatabaseError> {
        Ok(())
    }

    /// Returns the time until something happens in the state without a command: see
    /// [`Replicated::next_deadline`](super::Replicated::next_deadline). It is called after each batch of commands, so keep the answer
    /// in memory.
    fn next_deadline(&self) -> Option<Duration> {
        None
    }

    /// Returns the version of the state that introduced this command: see
    /// [`Replicated::introduced_in`](super::Replicated::introduced_in).
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Answers a command that only reads the state: see [`Replicated::query`](super::Replicated::query).
    fn query(&self, _command: &Self::Command) -> Option<Self::Reply> {
        None
    }

    /// Makes everything durable that was applied or restored, together with `metadata`, in one transaction. The new metadata
    /// replaces the previous one. It contains what the library needs to continue from this commit: the index up to
    /// which the log was applied, and the sessions of clients.
    ///
    /// # Errors
    /// If the database has failed. The previous commit must then still be intact.
    fn commit(&mut self, metadata: &[u8]) -> Result<(), DatabaseError>;

    /// Returns the metadata of the last commit, or `None` if there was none.
    ///
    /// # Errors
    /// If the database has failed.
    fn applied_metadata(&self) -> Result<Option<Vec<u8>>, DatabaseError>;

    /// Returns a consistent copy of the state, without the metadata, for another server or a backup.
    ///
    /// The library commits before it calls this method, so a read transaction sees the whole state. The returned
    /// closure writes the copy on another thread, while commands continue to be applied. It may be called more than
    /// once, and must write the same bytes each time.
    ///
    /// # Errors
    /// If the database has failed.
    fn snapshot(&self) -> Result<SnapshotWriter, DatabaseError>;

    /// Fills this state from the [`snapshot`](Self::snapshot) of another server. The state was just opened in an empty
    /// directory.
    ///
    /// This is the only method that may make data durable before the next commit. If the process ends before that
    /// commit, the library empties the directory and restores the snapshot again.
    ///
    /// # Errors
    /// If the database has failed, or the snapshot is not valid.
    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError>;
}

/// Starts a server or a group with a [`OnDiskStateMachine`] state.
///
/// ```no_run
/// # use std::{io::Read, path::Path};
/// # use quorate::{SnapshotWriter, typed::{DatabaseError, OnDiskStateMachine}};
/// # struct Ledger;
/// # impl Ledger { fn open(directory: &Path) -> Result<Self, DatabaseError> { Ok(Self) } }
/// # impl OnDiskStateMachine for Ledger {
/// #     type Command = ();
/// #     type Reply = ();
/// #     fn apply(&mut self, (): ()) -> Result<(), DatabaseError> { Ok(()) }
/// #     fn commit(&mut self, metadata: &[u8]) -> Result<(), DatabaseError> { Ok(()) }
/// #     fn applied_metadata(&self) -> Result<Option<Vec<u8>>, DatabaseError> { Ok(None) }
/// #     fn snapshot(&self) -> Result<SnapshotWriter, DatabaseError> { Ok(Box::new(|_| Ok(()))) }
/// #     fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> { Ok(()) }
/// # }
/// use quorate::{Server, typed::OnDisk};
///
/// let server = Server::open("data/1").start(OnDisk::new(Ledger::open))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct OnDisk<D> {
    open: Arc<Open<D>>,
}

/// The user's function that opens the state in a directory.
type Open<D> = dyn Fn(&Path) -> Result<D, DatabaseError> + Send + Sync;

impl<D: OnDiskStateMachine> OnDisk<D> {
    /// Creates an `OnDisk` with the function `open`, which opens the state in the given directory. If the directory is
    /// empty, `open` creates a new state, which must be the same on all servers.
    ///
    /// The directory is inside the server's data directory, and each replica of a group has its own. It must contain
    /// all files of the state, and no other files. The library deletes its contents when the replica leaves this
    /// server, or receives a new state from another server. To [verify a backup](OnDiskStateMachine::VERIFY_BACKUPS), it opens a
    /// second state in another directory, while the first one is in use.
    pub fn new<E: Into<DatabaseError>>(open: impl Fn(&Path) -> Result<D, E> + Send + Sync + 'static) -> Self {
        Self { open: Arc::new(move |directory| open(directory).map_err(Into::into)) }
    }
}

impl<D> Clone for OnDisk<D> {
    fn clone(&self) -> Self {
        Self { open: Arc::clone(&self.open) }
    }
}

impl<D: OnDiskStateMachine> State for OnDisk<D> {
    type Command = D::Command;
    type Reply = D::Reply;
    type View = D;
    type Machine = DurableMachine<D>;
    const VERSION: u32 = D::VERSION;

    fn introduced_in(command: &D::Command) -> u32 {
        D::introduced_in(command)
    }

    fn query(view: &D, command: &D::Command) -> Option<D::Reply> {
        view.query(command)
    }
}

/// The state machine around a [`OnDiskStateMachine`] state.
pub struct DurableMachine<D> {
    open: OnDisk<D>,
    place: Place,
    /// `None` after the state could not be opened again. The node has stopped then.
    state: Option<D>,
    /// Whether the state was created again and not committed since then.
    is_unfinished: bool,
}

impl<D: OnDiskStateMachine> DurableMachine<D> {
    fn state(&mut self) -> Result<&mut D, StateError> {
        self.state.as_mut().ok_or_else(|| StateError::new(NOT_OPEN))
    }

    /// Deletes the state, and opens a new one in the empty directory.
    fn reopen(&mut self) -> Result<&mut D, DatabaseError> {
        // Drop the state first, so that it closes its files.
        (self.state, self.is_unfinished) = (None, true);
        self.place.empty()?;
        Ok(self.state.insert((self.open.open)(self.place.path())?))
    }
}

impl<D: OnDiskStateMachine> MachineOf<OnDisk<D>> for DurableMachine<D> {
    fn begin(open: OnDisk<D>, place: Place) -> Result<Self, StateError> {
        place.enter().map_err(StateError::new)?;
        let state = (open.open)(place.path()).map_err(StateError::new)?;
        Ok(Self { open, place, state: Some(state), is_unfinished: false })
    }

    #[expect(
        clippy::panic,
        reason = "a node that could not open its state has stopped, and calls nothing any more"
    )]
    fn view(&self) -> &D {
        self.state.as_ref().unwrap_or_else(|| panic_any(NOT_OPEN))
    }

    fn begin_version(&mut self, version: u32) -> Result<(), StateError> {
        self.state()?.begin_version(version).map_err(StateError::new)
    }

    /// Always skips the command. If it panicked in the middle, there would be no earlier state to return to.
    fn apply_or_skip(&mut self, _command: &Bytes) -> Result<Option<Stored<D::Reply>>, ApplyError> {
        Ok(None)
    }

    fn encode_view(_view: &D) -> Result<Bytes, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }

    fn decode_view(_bytes: &[u8]) -> Result<D, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }
}

impl<D: OnDiskStateMachine> StateMachine for DurableMachine<D> {
    type Response = Stored<D::Reply>;
    type Query = Query<D>;
    /// The closure of the query passes on its result itself.
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        response_of(self.try_apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        decode_new_command::<D::Command>(command).map(drop).map_err(UnknownCommand::new)
    }

    fn try_apply(&mut self, _index: LogIndex, command: &Bytes) -> Result<Self::Response, ApplyError> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        Ok(Stored(self.state()?.apply(command).map_err(StateError::new)?))
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.state()?.advance_time(passed).map_err(StateError::new)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state.as_ref()?.next_deadline()
    }

    fn query(&self, query: Query<D>) {
        call(query.0, self.view());
    }

    fn is_durable(&self) -> bool {
        true
    }

    fn commit(&mut self, metadata: &[u8]) -> Result<(), StateError> {
        self.state()?.commit(metadata).map_err(StateError::new)?;
        self.place.sync().map_err(StateError::new)?;
        if std::mem::take(&mut self.is_unfinished) {
            self.place.finish().map_err(StateError::new)
        } else {
            Ok(())
        }
    }

    fn recover(&mut self) -> Result<Option<Vec<u8>>, StateError> {
        let metadata = self.state()?.applied_metadata().map_err(StateError::new)?;
        if metadata.is_none() {
            // The directory may contain a part of a snapshot that was not restored completely.
            self.reopen().map_err(StateError::new)?;
        }
        Ok(metadata)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let write = self.view().snapshot().map_err(|error| error.to_string());
        Box::new(move |output| {
            output.write_all(&[FORMAT])?;
            write.as_ref().map_err(|reason| io::Error::other(reason.clone()))?(output)
        })
    }

    fn export(&self) -> SnapshotWriter {
        let write = self.snapshot();
        if !D::VERIFY_BACKUPS {
            return write;
        }
        let (open, place) = (self.open.clone(), self.place.clone());
        Box::new(move |output| {
            let directory = place.temporary_directory()?;
            let (open, path) = (open.clone(), directory.path().to_owned());
            let restore = move |snapshot: &mut dyn Read| {
                read_format(snapshot)?;
                (open.open)(&path)?.restore(snapshot)
            };
            write_and_verify(output, &write, restore)?.map_err(|error| {
                io::Error::other(format!(
                    "the copy of the state, a {}, cannot be restored: {error}",
                    type_name::<D>()
                ))
            })
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        read_format(snapshot).and_then(|()| self.reopen()?.restore(snapshot)).map_err(RestoreError::new)
    }
}

/// Reads the first byte of a snapshot.
fn read_format(snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
    let mut format = [0];
    snapshot.read_exact(&mut format)?;
    if format == [FORMAT] { Ok(()) } else { Err("it is not the snapshot of a state on disk".into()) }
}

#[cfg(test)]
mod tests;
