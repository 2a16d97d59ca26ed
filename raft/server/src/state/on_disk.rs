//! State machines that persist their own data, for example in an embedded database.

mod journal;
pub(crate) mod snapshot;

use std::{
    any::{Any, type_name},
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
    node::{SyncFn, UnknownCommand, internals::EncodingBudget},
    sessions::Reply,
    util::resource_errors::wait_for_descriptor,
};

/// A boxed database error. The `?` operator converts other errors into it.
pub type DatabaseError = crate::node::BoxError;

/// The result of an on-disk state machine's commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Commit<R> {
    /// The changes and the metadata were committed.
    Done,
    /// The database rejected the last command's changes, for example because of a deferred foreign key
    /// constraint, and rolled them back together with the metadata. This value replaces the command's reply,
    /// and the library commits again. Like applying a command, the rejection must be deterministic.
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

/// A replicated state machine that persists its own data, for example in an embedded database.
///
/// Use this if the state does not fit in memory or is too large to snapshot regularly. Otherwise, a
/// [`Replicated`](super::Replicated) type is simpler. The guide (`docs/guide/state_machines.md`) explains how
/// to choose, and `examples/ledger/ledger.rs` is a complete example.
///
/// To start a server with an on-disk state machine, pass it an [`OnDisk`], which opens the state machine.
///
/// # Transactions
/// The Raft log makes each command durable before it is applied, so the database need not fsync each commit:
///
/// 1. [`apply`](Self::apply) changes the database in a transaction, which it leaves open.
/// 2. [`commit`](Self::commit) adds the library's metadata to the transaction, and commits it **without an
///    fsync**.
/// 3. [`sync`](Self::sync) makes the commits durable, about once per second
///    ([`sync_state_after`](crate::node::Options::sync_state_after)). With [`begin_sync`](Self::begin_sync),
///    commands continue to be applied during the sync.
///
/// After a crash or power failure, the database must recover to **one of its commits**, no older than the
/// last sync. SQLite guarantees this with `journal_mode=WAL` and `synchronous=NORMAL`, and redb with
/// `Durability::None`. The library identifies that commit from the metadata and replays the later commands.
/// Therefore **only `commit` may commit**: changes committed without the metadata would be applied twice.
///
/// # Reads
/// Reads use a [`View`](Self::View) on other threads, so they can neither delay commands nor change the
/// state. They are still linearizable. The local replica restarts when a command is skipped and when it is repaired
/// or rebuilt, and [`Group::read`](crate::Group::read) waits for such a restart.
///
/// # Errors
/// If a command, a timer, a migration or the subsequent commit returns an error, the replica [stops
/// applying](crate::node::Failure) and reports the log index. If this happens in a
/// [batch](Self::BATCH_COMMITS), none of its commands is acknowledged. The replica first reopens the database and
/// commits those commands one at a time to find that index.
///
/// Any other error stops the server or the group with [`StopReason::State`](crate::node::StopReason::State).
/// No data is lost: after a restart, the state machine resumes from its last commit, and the log has all
/// later commands. Return errors only for disk and database failures, and report invalid commands in the
/// reply.
pub trait OnDiskStateMachine: Send + Sized + 'static {
    /// The commands that change the state. Usually this is an enum.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, returned to its sender.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// A read-only request, which is not written to the log. Usually an enum, or `()` if there is at most one
    /// kind of query.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
    /// A consistent view of the state, usually a read transaction. Closures passed to
    /// [`Group::read`](crate::Group::read) receive a reference to it.
    type View: Send + 'static;

    /// The latest state machine version that the application supports; see
    /// [`Replicated::VERSION`](super::Replicated::VERSION).
    const VERSION: u32 = 1;

    /// Whether the commands in a batch share one transaction, which is several times faster under load.
    ///
    /// Batch boundaries differ between replicas. `apply` may therefore undo only its own changes, for example
    /// with a savepoint, and no command may depend on a commit-time check. Use
    /// [`needs_own_commit`](Self::needs_own_commit) for commands that cannot follow these rules.
    ///
    /// By default, each command runs alone in its own transaction. In that case, `apply` may roll the
    /// transaction back, and `commit` may [reject](Commit::Rejected) the command.
    const BATCH_COMMITS: bool = false;

    /// Whether to verify each backup by restoring it into a temporary directory as it is written. This
    /// temporarily needs disk space on the server for another copy of the state.
    ///
    /// If you turn this off, test your backups yourself, by restoring them and starting a server.
    const VERIFY_BACKUPS: bool = true;

    /// Applies one command, like [`Replicated::apply`](super::Replicated::apply). It must be just as
    /// **deterministic**.
    ///
    /// Begin a transaction if none is open, and do not commit it. This also applies to
    /// [`begin_version`](Self::begin_version) and [`advance_time`](Self::advance_time).
    ///
    /// # Errors
    /// If the database fails.
    fn apply(&mut self, command: Self::Command) -> Result<Self::Reply, DatabaseError>;

    /// With [`BATCH_COMMITS`](Self::BATCH_COMMITS), returns whether a command needs its own transaction.
    /// Called before the command is applied. The result must be deterministic regardless of what the open
    /// transaction contains. The method must also be fast: an operator cannot skip a command that hangs here.
    fn needs_own_commit(&self, _command: &Self::Command) -> bool {
        false
    }

    /// Switches to a new state machine version; see
    /// [`Replicated::begin_version`](super::Replicated::begin_version).
    ///
    /// # Errors
    /// If the database fails.
    fn begin_version(&mut self, _version: u32) -> Result<(), DatabaseError> {
        Ok(())
    }

    /// Notifies the state machine that `passed` has elapsed since the last call; see
    /// [`Replicated::advance_time`](super::Replicated::advance_time).
    ///
    /// # Errors
    /// If the database fails.
    fn advance_time(&mut self, _passed: Duration) -> Result<(), DatabaseError> {
        Ok(())
    }

    /// Returns the time until the state machine's next deadline; see
    /// [`Replicated::time_until_deadline`](super::Replicated::time_until_deadline). Called after each batch
    /// of commands, so cache the value in memory. It must depend only on the state, so compute it again when
    /// the database is opened or [restored](Self::restore).
    fn time_until_deadline(&self) -> Option<Duration> {
        None
    }

    /// Notifies the state machine of the current epoch; see
    /// [`Replicated::begin_epoch`](super::Replicated::begin_epoch). The library persists the epoch and calls
    /// this each time it opens the state machine, so keep the value in a field and do not modify the database
    /// here.
    fn set_epoch(&mut self, _epoch: u64) {}

    /// Returns the state machine version that introduced this command; see
    /// [`Replicated::introduced_in`](super::Replicated::introduced_in).
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Stores `metadata` under `key`, replacing any previous value, and commits it together with all changes
    /// since the last commit. This should not fsync. It may be called when nothing else has changed, in which
    /// case no transaction is open.
    ///
    /// The metadata contains the applied index and the changes to client sessions. Keys count up from 0 and
    /// periodically restart at 0. Never delete a key.
    ///
    /// **Accept a value of any size**, and split it if the database limits value sizes. A value is typically
    /// about 100 bytes per command, plus all replies since the last commit. Key 0 holds the whole session
    /// table, with up to 64 MiB of replies.
    ///
    /// # Errors
    /// If the database fails, in which case no part of the transaction may be visible. If only the command is
    /// at fault, roll back and return [`Commit::Rejected`].
    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Self::Reply>, DatabaseError>;

    /// Returns the metadata last committed under `key`, or `None` if there is none.
    ///
    /// The library calls this at startup. It also reads new values back before each sync, and stops the
    /// replica if they differ from what it passed to [`commit`](Self::commit).
    ///
    /// # Errors
    /// If the database fails.
    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError>;

    /// Makes all commits durable, even while views are open. There are no uncommitted changes when this is
    /// called.
    ///
    /// The library calls this at shutdown, before a snapshot, and after a restore. Unless
    /// [`begin_sync`](Self::begin_sync) is implemented, it also calls this one second after a commit and
    /// before compacting the log. No commands are applied during the call.
    ///
    /// A leader whose sync takes five election timeouts longer than a follower's transfers leadership. If the syncs
    /// are equally slow on all servers, the leader stays.
    ///
    /// # Errors
    /// If the database fails.
    fn sync(&mut self) -> Result<(), DatabaseError>;

    /// Returns a function that makes all commits so far durable. The library runs it on another thread while
    /// it continues to apply commands. There are no uncommitted changes when this is called. If the engine
    /// buffers commits in memory, this method or the function must flush them, as [`sync`](Self::sync) does.
    ///
    /// Until the function returns, the library does not call `begin_sync`, `sync` or `snapshot`, and does not
    /// drop the state machine. If this returns `None`, as it does by default, the library calls
    /// [`sync`](Self::sync) instead.
    ///
    /// # Errors
    /// If the database fails. An error from the returned function has the same effect.
    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        Ok(None)
    }

    /// Returns a view of the last commit, isolated from later commits. There are no uncommitted changes when
    /// this is called.
    ///
    /// This is called for each read, so it must be fast. The view is used on another thread and may outlive
    /// the state machine, so it must not hold the database's lock, or a handle that keeps its files locked.
    /// Otherwise, the replica cannot reopen its database until the read ends. The same applies to a snapshot.
    ///
    /// # Errors
    /// If the database fails. The error affects only this read.
    fn view(&self) -> Result<Self::View, DatabaseError>;

    /// Answers a query: see [`Replicated::query`](super::Replicated::query).
    ///
    /// # Errors
    /// If the database fails. The error affects only this read.
    fn query(view: &Self::View, query: Self::Query) -> Result<Self::Answer, DatabaseError>;

    /// Returns the digest that servers use to compare their replicas (`docs/guide/state_machines.md`). Runs
    /// on another thread and may be slow. By default there is no digest, and the replicas are reported as
    /// **unchecked**.
    ///
    /// Compute the digest from the logical contents, because equal databases usually have different files:
    /// [add up](Digest) the digests of all rows, excluding the library's metadata. Equal states must have
    /// equal digests in all builds with the same [`VERSION`](Self::VERSION), and a new database in all builds.
    ///
    /// # Errors
    /// If the database fails. The replica is then excluded from this comparison.
    fn digest(_view: &Self::View) -> Result<Option<Digest>, DatabaseError> {
        Ok(None)
    }

    /// Returns a consistent snapshot for another server or a backup. Files must include the metadata, and a
    /// stream need not. All changes are committed and durable when this is called.
    ///
    /// This must be fast. The snapshot is read later on another thread while commands continue to be applied.
    /// It may be read more than once and must yield the same bytes each time. It is dropped when its transfer
    /// finishes.
    ///
    /// While a new server receives the snapshot, it needs disk space for three copies of the state: the incoming
    /// snapshot, the copy in its Raft log, and the database.
    ///
    /// # Errors
    /// If the database fails.
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError>;

    /// Restores this state machine, freshly opened in an empty directory, from a
    /// [`DatabaseSnapshot::Stream`]. Not needed if snapshots are [files](DatabaseSnapshot::Files).
    ///
    /// This method may commit without metadata any number of times. If the process exits before the next
    /// sync, the library empties the directory and restores the snapshot again.
    ///
    /// # Errors
    /// If the database fails or the snapshot is invalid.
    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        Err("cannot restore a stream snapshot; implement `OnDiskStateMachine::restore`".into())
    }
}

/// Opens an [`OnDiskStateMachine`]. Pass it to `start` when starting a server or a group.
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

/// The application's function for opening the state machine in a directory.
type Open<D> = dyn Fn(&Path) -> Result<D, DatabaseError> + Send + Sync;

impl<D: OnDiskStateMachine> OnDisk<D> {
    /// Creates an `OnDisk` from a function that opens the state machine in a given directory. If the
    /// directory is empty, `open` creates the initial state. The servers that create a group must create equal
    /// states, which they check if the state machine has a [`digest`](OnDiskStateMachine::digest). Replicas that
    /// are added later get a snapshot instead. To start from an existing database, use an
    /// [`Import`](crate::Import).
    ///
    /// Each replica has its own directory inside the server's data directory. It must contain all of the
    /// state machine's files and nothing else. The library deletes its contents when the replica leaves this
    /// server or receives a snapshot from another server, and stops the replica if it is still empty after a
    /// sync. To create a group and to [verify a backup](OnDiskStateMachine::VERIFY_BACKUPS), the library opens
    /// another instance in a temporary directory, possibly while the first is in use.
    ///
    /// If `open` fails on a running server because the process is out of file descriptors, it is retried
    /// later.
    pub fn new<E: Into<DatabaseError>>(open: impl Fn(&Path) -> Result<D, E> + Send + Sync + 'static) -> Self {
        let open = move |directory: &Path| {
            let as_io = |error: DatabaseError| error.downcast().map_or_else(io::Error::other, |error| *error);
            Ok(wait_for_descriptor(|| open(directory).map_err(|error| as_io(error.into())))?)
        };
        Self { open: Arc::new(open) }
    }

    /// Opens the state machine in `directory` without a server, for example in a test.
    ///
    /// # Errors
    /// Any error from the function passed to [`new`](Self::new).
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

/// The error that all calls return once an attempt to reopen the state machine has failed.
const NOT_OPEN: &str = "the state machine could not be reopened";

/// Advice for a recovery that has copied a damaged database. It must never advise omitting a directory, whose log
/// may hold the only copy of an entry.
pub(crate) const RECOVER_AGAIN: &str = "if a recovered cluster cannot open a database and has accepted no \
     writes yet, move the original database out of the old data directory (never delete it), and rerun \
     `quorate recover` with all directories and a new `--into`; if that reports a loss, put the database back \
     and try to repair it before you consider `--accept-loss`";

/// Returns the error for a database that cannot be opened. The cause may as well be a bug or a missing
/// permission, so the library does not replace the database on its own.
fn unreadable(dir: &StateDir, cause: &dyn fmt::Display) -> DatabaseError {
    let message = format!(
        "cannot open the database in {}: {cause}; if it is damaged, move that directory (or a mount point's \
         files) out of the data directory and restart, and the server fetches the state from a peer; {RECOVER_AGAIN}",
        dir.path.display()
    );
    message.into()
}

/// Forwards a replica's calls to an [`OnDiskStateMachine`] and manages its directory.
struct OnDiskAdapter<D> {
    open: OnDisk<D>,
    dir: StateDir,
    /// `None` if reopening the state machine failed, in which case the node has stopped.
    state: Option<D>,
    journal: Journal,
    /// Whether the state machine was recreated and has not been synced since.
    is_unfinished: bool,
    /// Whether the entry being applied has its own transaction.
    has_own_commit: bool,
    /// Whether the open transaction contains one command and nothing else, so that its commit may be
    /// rejected.
    may_reject: bool,
}

impl<D: OnDiskStateMachine> OnDiskAdapter<D> {
    fn open(open: OnDisk<D>, dir: StateDir) -> Result<Self, DatabaseError> {
        let is_complete = dir.enter()?;
        let explain = |error| if is_complete { unreadable(&dir, &error) } else { error };
        let state = Some(open.open(&dir.path).map_err(explain)?);
        Ok(Self {
            open,
            dir,
            state,
            journal: Journal::default(),
            is_unfinished: !is_complete,
            has_own_commit: false,
            may_reject: false,
        })
    }

    fn state(&mut self) -> Result<&mut D, DatabaseError> {
        Ok(self.state.as_mut().ok_or(NOT_OPEN)?)
    }

    /// Checks that a restart would find the latest commits. Call this before each sync, because the log may
    /// be compacted after it.
    fn verify_metadata(&mut self) -> Result<(), DatabaseError> {
        self.journal.verify(self.state.as_ref().ok_or(NOT_OPEN)?)
    }

    /// Returns the error for a state machine whose data the library could neither delete nor replace. Such a
    /// state machine would keep its old state when it receives a snapshot.
    fn outside_directory(&self) -> DatabaseError {
        let message = format!(
            "the state machine keeps its data outside {}; open the database in the directory that \
             `OnDisk::new` passes to its function",
            self.dir.path.display()
        );
        message.into()
    }
}

impl<D: OnDiskStateMachine> Database for OnDiskAdapter<D> {
    fn needs_own_commit(&mut self, command: Option<&[u8]>) -> bool {
        let ask = || match (&self.state, command.map(decode_command)) {
            (Some(state), Some(Ok(command))) => state.needs_own_commit(&command),
            _ => false,
        };
        // On a panic, fall back to a separate transaction, which is always safe.
        self.has_own_commit = !D::BATCH_COMMITS || catch_unwind(AssertUnwindSafe(ask)).unwrap_or(true);
        self.has_own_commit
    }

    fn replaces_records(&self) -> bool {
        self.journal.is_full()
    }

    fn has_lost_records(&mut self) -> Result<bool, DatabaseError> {
        let first = self.state()?.metadata(0).map_err(|error| unreadable(&self.dir, &error))?;
        Ok(!self.is_unfinished && first.is_none())
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, DatabaseError> {
        let (journal, records) =
            Journal::read(self.state()?).map_err(|error| unreadable(&self.dir, &error))?;
        self.journal = journal;
        if self.is_unfinished && !records.is_empty() {
            return Err(self.outside_directory());
        }
        // A replica that reopens its database must not replay the log onto unknown contents.
        if self.has_lost_records()? {
            return Err(unreadable(&self.dir, &"its metadata has disappeared"));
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
        self.verify_metadata()?;
        self.state()?.sync()?;
        self.dir.sync()?;
        if std::mem::take(&mut self.is_unfinished) {
            if !self.dir.has_files()? {
                return Err(self.outside_directory());
            }
            self.dir.finish()?;
        }
        Ok(())
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        // `restore` may have made commits that only `sync` can make durable.
        if self.is_unfinished {
            return Ok(None);
        }
        self.verify_metadata()?;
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

    fn snapshot(&self) -> WriteSnapshotFn {
        let snapshot = self.state.as_ref().map_or_else(|| Err(NOT_OPEN.into()), D::snapshot);
        let snapshot = snapshot.map_err(|error| error.to_string());
        let has_metadata = !self.journal.is_empty();
        Box::new(move |output| {
            snapshot.as_ref().map_err(|reason| io::Error::other(reason.clone()))?.write(output, has_metadata)
        })
    }

    fn export(&self, _budget: &EncodingBudget) -> WriteSnapshotFn {
        let write = self.snapshot();
        if !D::VERIFY_BACKUPS {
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
                    "the snapshot of state machine {} cannot be restored: {error}",
                    type_name::<D>()
                ))
            })
        })
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), DatabaseError> {
        // Check the format first, so that a snapshot of an in-memory state machine does not destroy the old
        // state.
        let format = read_format(input)?;
        // Drop the state machine first, so that it closes its files.
        self.state = None;
        self.is_unfinished = true;
        self.dir.empty()?;
        let restored = self.open.restore(format, &*self.dir.states.files, &self.dir.path, input)?;
        self.journal = Journal::replacing(self.state.insert(restored))?;
        Ok(())
    }
}

#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod tests;
