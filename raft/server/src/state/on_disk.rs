//! Replicated states that store their data durably themselves, for example in an embedded database.

mod journal;
mod snapshot;

use std::{
    any::{Any, type_name},
    collections::BTreeSet,
    fmt,
    io::{self, Read},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::Arc,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

pub use self::snapshot::{DatabaseSnapshot, SnapshotFile};
use self::{journal::Journal, snapshot::read_format};
use super::{
    Digest, StateDir, decode_command,
    erased::{Database, Erase, State, UserState, encode_reply},
    write_and_verify,
};
use crate::{
    consensus::WriteSnapshotFn,
    node::{SyncFn, UnknownCommand},
    sessions::Reply,
    util::resource_errors::wait_for_descriptor,
};

/// Any error of a database. The operator `?` converts other errors into it.
pub type DatabaseError = crate::node::BoxError;

/// The result of a commit of a state that is stored on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Commit<R> {
    /// The changes and the metadata were committed.
    Done,
    /// The database has refused the changes of the last command, for example because of a deferred foreign
    /// key. It has rolled them back together with the metadata. This value replaces the reply to that
    /// command, and the library commits again. Like applying a command, this must be deterministic.
    Rejected(R),
}

impl<R> Commit<R> {
    /// Converts the reply of a rejected command.
    pub fn map<T>(self, convert: impl FnOnce(R) -> T) -> Commit<T> {
        match self {
            Self::Done => Commit::Done,
            Self::Rejected(reply) => Commit::Rejected(convert(reply)),
        }
    }
}

/// A replicated state that stores its data durably itself, for example in an embedded database.
///
/// Use this for states that do not fit into memory, or that are too large to be written to a snapshot again
/// and again. For all others, a [`Replicated`](super::Replicated) type is simpler. The guide
/// (`docs/guide/state_machines.md`) explains when to use which, and `examples/ledger/ledger.rs` is a complete
/// program.
///
/// To start a server with such a state, pass it an [`OnDisk`], which knows how to open the state.
///
/// # Transactions
/// The library's log makes each command durable before it is applied, so the database need not wait for its
/// disk:
///
/// 1. [`apply`](Self::apply) changes the database in a transaction, and leaves that open.
/// 2. [`commit`](Self::commit) adds the library's metadata to the transaction, and commits it **without a
///    sync**.
/// 3. [`sync`](Self::sync) makes the commits durable. This happens about once a second
///    ([`sync_state_after`](crate::node::Options::sync_state_after)). With [`begin_sync`](Self::begin_sync), commands go on meanwhile.
///
/// After a crash or a power failure, the database must be as it was after **one of its commits**, and not
/// before the last sync. SQLite promises this with `journal_mode=WAL` and `synchronous=NORMAL`, and redb with
/// `Durability::None`. The metadata tell the library which commit that is, and it applies the later commands
/// again. So **only `commit` may commit**. Changes that are committed without the metadata would be applied
/// twice.
///
/// # Reads
/// Reads use a [`View`](Self::View) on other threads. So a slow read delays no command, and no read can
/// change the state.
///
/// # Errors
/// If a command, a timer or a migration returns an error, or the commit that follows it, the replica [stops
/// applying](crate::node::Failure) and names the index. If the commit of a [batch](Self::BATCH_COMMITS) fails,
/// the replica first reopens the database, and commits those commands one at a time to find that index.
///
/// After any other error, the server or the group stops with
/// [`StopReason::State`](crate::node::StopReason::State). Nothing is lost: after a restart, the state
/// continues from the last commit, and the log has all later commands. So return only errors of the disk and
/// the database this way. Report invalid commands in the reply.
pub trait OnDiskStateMachine: Send + Sized + 'static {
    /// The commands that change the state. Usually this is an enum.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, which its sender receives.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// A read-only request, which is not written to the log. Usually an enum, or `()` if there is at most one.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
    /// A consistent view of the state, usually a read transaction. The closures of
    /// [`Group::read`](crate::Group::read) get a reference to it.
    type View: Send + 'static;

    /// The latest version of the state that this program knows: see
    /// [`Replicated::VERSION`](super::Replicated::VERSION).
    const VERSION: u32 = 1;

    /// Whether the commands of a batch share one transaction. Under load, that is several times as fast.
    ///
    /// Batches end at different commands on each replica. So `apply` may undo only its own changes, for
    /// example with a savepoint, and no command may depend on a check that is made at the commit. Name the
    /// exceptions with [`needs_own_commit`](Self::needs_own_commit).
    ///
    /// By default, each command has a transaction of its own, without any other changes in it. Then `apply`
    /// may roll the transaction back, and `commit` may [reject](Commit::Rejected) the command.
    const BATCH_COMMITS: bool = false;

    /// Whether each backup is restored into a temporary directory while it is written, to verify that
    /// this is possible. The server's disk needs room for one more copy of the state meanwhile.
    ///
    /// If you turn this off, test your backups yourself, by restoring them and starting a server.
    const VERIFY_BACKUPS: bool = true;

    /// Applies one command, like [`Replicated::apply`](super::Replicated::apply). It must be just as
    /// **deterministic**.
    ///
    /// Begin a transaction if none is open, and do not commit it. The same goes for the next two methods.
    ///
    /// # Errors
    /// If the database has failed.
    fn apply(&mut self, command: Self::Command) -> Result<Self::Reply, DatabaseError>;

    /// With [`BATCH_COMMITS`](Self::BATCH_COMMITS), returns whether the next command must have a transaction
    /// of its own after all. This is called before it is applied. It must be deterministic, whatever the
    /// open transaction contains. And it must be fast: an operator cannot skip a command that hangs here.
    fn needs_own_commit(&self, _command: &Self::Command) -> bool {
        false
    }

    /// Switches to a new version of the state: see
    /// [`Replicated::begin_version`](super::Replicated::begin_version).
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
    /// [`Replicated::time_until_deadline`](super::Replicated::time_until_deadline). It is called after each batch of
    /// commands, so keep the answer in memory.
    fn time_until_deadline(&self) -> Option<Duration> {
        None
    }

    /// Tells the state the current epoch: see [`Replicated::begin_epoch`](super::Replicated::begin_epoch).
    /// The library stores it, and calls this again whenever it has opened the state. So keep it in a field,
    /// and do not change the database here.
    fn set_epoch(&mut self, _epoch: u64) {}

    /// Returns the version of the state that introduced this command: see
    /// [`Replicated::introduced_in`](super::Replicated::introduced_in).
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Stores `metadata` under `key`, in place of any earlier value, and commits that together with all
    /// changes since the last commit. This should not wait for the disk. There may be no other changes, and
    /// so no open transaction.
    ///
    /// The metadata contain the index up to which the log was applied, and what has changed in the sessions
    /// of clients. The keys count up from 0, and from time to time they begin there again. Never delete any.
    ///
    /// **Accept a value of any size**, and split it if the database limits values. It usually has about 100 bytes
    /// per command, but also contains all replies since the last commit. Key 0 holds the whole session table,
    /// with up to 64 MiB of replies.
    ///
    /// # Errors
    /// If the database has failed. Nothing of the transaction may be visible then. If only the command is at
    /// fault, roll back and return [`Commit::Rejected`].
    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Self::Reply>, DatabaseError>;

    /// Returns the metadata that were last committed under `key`, or `None` if there are none.
    ///
    /// # Errors
    /// If the database has failed.
    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError>;

    /// Makes all commits durable, also while views are open. Everything is committed when this is called.
    ///
    /// The library calls this when the server stops, before a snapshot, and after a restore. Unless there is a
    /// [`begin_sync`](Self::begin_sync), it also calls it a second after a commit, and before it deletes the
    /// commands from its log. No command is applied meanwhile.
    ///
    /// # Errors
    /// If the database has failed.
    fn sync(&mut self) -> Result<(), DatabaseError>;

    /// Returns a function that makes all commits so far durable. The library calls it on another thread, and
    /// goes on applying commands. Everything is committed when this is called.
    ///
    /// Until the function has returned, the library does not call `begin_sync`, `sync` or `snapshot`, and does
    /// not drop the state. With `None`, which is the default, it calls [`sync`](Self::sync) instead.
    ///
    /// # Errors
    /// If the database has failed. An error of the function has the same effect.
    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        Ok(None)
    }

    /// Returns a view of the last commit, which must not see later ones. Everything is committed when this is
    /// called.
    ///
    /// This is called for each read, so it must be fast. The view is used on another thread, and may outlive
    /// the state.
    ///
    /// # Errors
    /// If the database has failed. Only this read fails then.
    fn view(&self) -> Result<Self::View, DatabaseError>;

    /// Answers a query: see [`Replicated::query`](super::Replicated::query).
    ///
    /// # Errors
    /// If the database has failed. Only this read fails then.
    fn query(view: &Self::View, query: Self::Query) -> Result<Self::Answer, DatabaseError>;

    /// Returns the digest by which servers compare their replicas (`docs/guide/state_machines.md`). It is
    /// called on another thread, and may take long. By default there is none, and the replicas are reported
    /// as **unchecked**.
    ///
    /// The digest must be logical: [add up](Digest) the digests of all rows, without the metadata of the
    /// library. The files of equal databases usually differ. Equal states must have equal digests in all
    /// programs with the same [`VERSION`](Self::VERSION).
    ///
    /// # Errors
    /// If the database has failed. The replica is then left out of this comparison.
    fn digest(_view: &Self::View) -> Result<Option<Digest>, DatabaseError> {
        Ok(None)
    }

    /// Returns a consistent copy of the state, for another server or a backup. It may contain the metadata,
    /// but need not. Everything is committed and synced when this is called.
    ///
    /// This must be fast. The copy is read later on another thread, while commands continue to be applied. It
    /// may be read more than once, and must have the same bytes each time. It is dropped when its transfer
    /// has ended.
    ///
    /// # Errors
    /// If the database has failed.
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError>;

    /// Fills this state from a [`DatabaseSnapshot::Stream`]. The state was just opened in an empty directory.
    /// A state whose snapshots are [files](DatabaseSnapshot::Files) does not need this method.
    ///
    /// This method may commit without metadata, as often as it likes. If the process ends before the next
    /// sync, the library empties the directory and restores the snapshot again.
    ///
    /// # Errors
    /// If the database has failed, or the snapshot is not valid.
    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        Err("the snapshot is a stream, so the state must implement `OnDiskStateMachine::restore`".into())
    }
}

/// Starts a server or a group whose state is an [`OnDiskStateMachine`].
///
/// ```no_run
/// # use std::path::Path;
/// # use quorate::state::{Commit, DatabaseError, DatabaseSnapshot, OnDiskStateMachine};
/// # struct Ledger;
/// # impl Ledger { fn open(directory: &Path) -> Result<Self, DatabaseError> { Ok(Self) } }
/// # impl OnDiskStateMachine for Ledger {
/// #     type Command = ();
/// #     type Reply = ();
/// #     type Query = ();
/// #     type Answer = ();
/// #     type View = ();
/// #     fn apply(&mut self, (): ()) -> Result<(), DatabaseError> { Ok(()) }
/// #     fn commit(&mut self, _: u32, _: &[u8]) -> Result<Commit<()>, DatabaseError> { Ok(Commit::Done) }
/// #     fn metadata(&self, _: u32) -> Result<Option<Vec<u8>>, DatabaseError> { Ok(None) }
/// #     fn sync(&mut self) -> Result<(), DatabaseError> { Ok(()) }
/// #     fn view(&self) -> Result<(), DatabaseError> { Ok(()) }
/// #     fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> { Ok(DatabaseSnapshot::Files(Vec::new())) }
/// #     fn query(_: &Self::View, (): ()) -> Result<(), DatabaseError> { Ok(()) }
/// # }
/// use quorate::{Server, state::OnDisk};
///
/// let server = Server::builder("data/1").start(OnDisk::new(Ledger::open))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct OnDisk<D> {
    open: Arc<Open<D>>,
}

impl<D> fmt::Debug for OnDisk<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDisk").finish_non_exhaustive()
    }
}

/// The user's function that opens the state in a directory.
type Open<D> = dyn Fn(&Path) -> Result<D, DatabaseError> + Send + Sync;

impl<D: OnDiskStateMachine> OnDisk<D> {
    /// Creates an `OnDisk` with the function `open`, which opens the state in the given directory. If the
    /// directory is empty, `open` creates a new state, which must be the same on all servers.
    ///
    /// The directory is inside the server's data directory, and each replica of a group has its own. It must
    /// contain all files of the state, and no other files. The library deletes its contents when the replica
    /// leaves this server, or receives a new state from another server. To [verify a
    /// backup](OnDiskStateMachine::VERIFY_BACKUPS), it opens a second state in another directory, while the
    /// first one is in use.
    ///
    /// If `open` fails while the server is running, because the process has no free file descriptor, it is
    /// called again later.
    pub fn new<E: Into<DatabaseError>>(open: impl Fn(&Path) -> Result<D, E> + Send + Sync + 'static) -> Self {
        let open = move |directory: &Path| {
            let as_io = |error: DatabaseError| error.downcast().map_or_else(io::Error::other, |error| *error);
            Ok(wait_for_descriptor(|| open(directory).map_err(|error| as_io(error.into())))?)
        };
        Self { open: Arc::new(open) }
    }

    /// Opens the state in `directory` without a server, for example in a test.
    ///
    /// # Errors
    /// The error of the function that [`new`](Self::new) was given.
    pub fn open(&self, directory: &Path) -> Result<D, DatabaseError> {
        (self.open)(directory)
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
    type Query = D::Query;
    type Answer = D::Answer;
    type View = D::View;
    const IS_ON_DISK: bool = true;
    const VERSION: u32 = D::VERSION;

    fn introduced_in(command: &D::Command) -> u32 {
        D::introduced_in(command)
    }

    fn query(view: &D::View, query: D::Query) -> Result<D::Answer, DatabaseError> {
        D::query(view, query)
    }

    fn digest(view: &D::View) -> Result<Option<Digest>, DatabaseError> {
        D::digest(view)
    }
}

impl<D: OnDiskStateMachine> Erase<D::View> for OnDisk<D> {
    fn open_in(self, dir: StateDir) -> Result<Box<dyn UserState>, DatabaseError> {
        Ok(Box::new(OnDiskAdapter::open(self, dir)?))
    }
}

/// The error of all calls after the state could not be opened again.
const NOT_OPEN: &str = "the state could not be opened again";

/// Passes the calls of a replica to an [`OnDiskStateMachine`], and manages its directory.
struct OnDiskAdapter<D> {
    open: OnDisk<D>,
    dir: StateDir,
    /// `None` after the state could not be opened again. The node has stopped then.
    state: Option<D>,
    journal: Journal,
    /// Whether the state was created again and not synced since then.
    is_unfinished: bool,
    /// Whether the entry that is being applied has a transaction of its own.
    has_own_commit: bool,
    /// Whether the open transaction contains one command and nothing else, so that its commit may be
    /// rejected.
    may_reject: bool,
}

impl<D: OnDiskStateMachine> OnDiskAdapter<D> {
    fn open(open: OnDisk<D>, dir: StateDir) -> Result<Self, DatabaseError> {
        dir.enter()?;
        let state = Some(open.open(&dir.path)?);
        Ok(Self {
            open,
            dir,
            state,
            journal: Journal::default(),
            is_unfinished: false,
            has_own_commit: false,
            may_reject: false,
        })
    }

    fn state(&mut self) -> Result<&mut D, DatabaseError> {
        Ok(self.state.as_mut().ok_or(NOT_OPEN)?)
    }

    /// Deletes the state, and replaces it with the one that `create` makes in the empty directory.
    fn replace(
        &mut self,
        create: impl FnOnce(&OnDisk<D>, &StateDir) -> Result<D, DatabaseError>,
    ) -> Result<(), DatabaseError> {
        // Drop the state first, so that it closes its files.
        self.state = None;
        self.is_unfinished = true;
        self.dir.empty()?;
        let state = self.state.insert(create(&self.open, &self.dir)?);
        self.journal = Journal::replacing(state)?;
        Ok(())
    }
}

impl<D: OnDiskStateMachine> Database for OnDiskAdapter<D> {
    fn needs_own_commit(&mut self, command: Option<&[u8]>) -> bool {
        let ask = || match (&self.state, command.map(decode_command)) {
            (Some(state), Some(Ok(command))) => state.needs_own_commit(&command),
            _ => false,
        };
        // A transaction of its own is always safe.
        self.has_own_commit = !D::BATCH_COMMITS || catch_unwind(AssertUnwindSafe(ask)).unwrap_or(true);
        self.has_own_commit
    }

    fn replaces_records(&self) -> bool {
        self.journal.is_full()
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, DatabaseError> {
        let (journal, records) = Journal::read(self.state()?)?;
        self.journal = journal;
        if records.is_empty() {
            // The directory may contain a part of a snapshot that was not restored completely.
            self.replace(|open, dir| open.open(&dir.path))?;
        }
        Ok(records)
    }

    fn commit(&mut self, record: &[u8]) -> Result<Commit<Reply>, DatabaseError> {
        let may_reject = std::mem::take(&mut self.may_reject);
        match self.journal.commit(self.state.as_mut().ok_or(NOT_OPEN)?, record)? {
            Commit::Rejected(_) if !may_reject => Err(
                "`commit` may return `Rejected` only right after `apply`, and not in a batch of `BATCH_COMMITS`"
                    .into(),
            ),
            commit @ (Commit::Done | Commit::Rejected(_)) => Ok(commit.map(encode_reply)),
        }
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.state()?.sync()?;
        self.dir.sync()?;
        if std::mem::take(&mut self.is_unfinished) {
            self.dir.finish()?;
        }
        Ok(())
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        // `restore` may have committed in ways that only `sync` knows.
        if self.is_unfinished {
            return Ok(None);
        }
        let Some(sync) = self.state()?.begin_sync()? else { return Ok(None) };
        let dir = self.dir.clone();
        Ok(Some(Box::new(move || {
            sync()?;
            Ok(dir.sync()?)
        })))
    }
}

impl<D: OnDiskStateMachine> UserState for OnDiskAdapter<D> {
    fn apply(&mut self, command: &[u8]) -> Result<Reply, DatabaseError> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        self.may_reject = self.has_own_commit;
        self.state()?.apply(command).map(encode_reply)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.state()?.advance_time(passed)
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.state.as_ref()?.time_until_deadline()
    }

    fn begin_epoch(&mut self, epoch: u64) {
        if let Some(state) = &mut self.state {
            state.set_epoch(epoch);
        }
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        self.state()?.begin_version(version)
    }

    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError> {
        Ok(Box::new(self.state.as_ref().ok_or(NOT_OPEN)?.view()?))
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self)
    }

    fn snapshot(&self, is_backup: bool) -> WriteSnapshotFn {
        let snapshot = self.state.as_ref().map_or_else(|| Err(NOT_OPEN.into()), D::snapshot);
        let snapshot = snapshot.map_err(|error| error.to_string());
        let write: WriteSnapshotFn = Box::new(move |output| {
            snapshot.as_ref().map_err(|reason| io::Error::other(reason.clone()))?.write(output)
        });
        if !is_backup || !D::VERIFY_BACKUPS {
            return write;
        }
        let open = self.open.clone();
        let dir = self.dir.clone();
        Box::new(move |output| {
            let directory = dir.temporary_directory()?;
            let open = open.clone();
            let files = Arc::clone(&directory.files);
            let path = directory.path.clone();
            let restore = move |input: &mut dyn Read| {
                open.restore(read_format(input)?, &*files, &path, input).map(drop)
            };
            write_and_verify(output, &write, restore)?.map_err(|error| {
                io::Error::other(format!(
                    "the copy of the state, a {}, cannot be restored: {error}",
                    type_name::<D>()
                ))
            })
        })
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<BTreeSet<String>, DatabaseError> {
        // Keep the old state if the snapshot belongs to a state in memory.
        let format = read_format(input)?;
        self.replace(|open, dir| open.restore(format, &*dir.states.files, &dir.path, input))?;
        Ok(BTreeSet::new())
    }
}

#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod tests;
