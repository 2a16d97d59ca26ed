//! The on-disk state machine: a SQLite database in WAL mode.
//!
//! The commands in a batch share one transaction, with a savepoint per command. Batch boundaries differ
//! between servers, so results must not depend on them. Three cases need special handling:
//!
//! - Some errors, such as a conflict in `INSERT OR ROLLBACK`, roll back the whole transaction. The batch's
//!   earlier commands are then replayed.
//! - Deferred foreign keys are checked only at commit, by which time a later command may have fixed a
//!   violation. While the schema may contain such a key, each command therefore gets its own transaction.
//! - A client's `ROLLBACK TO` counts more steps toward the step limit if the transaction changed the schema.
//!   A command that uses savepoints therefore also gets its own transaction.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread,
};

use quorate::state::{
    Commit, DatabaseError, DatabaseSnapshot, Digest, OnDiskStateMachine, SnapshotFile, SyncFn,
};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension as _};

use crate::{
    Answer, Command, Reply, Sql, Value,
    connection::{BUSY_BACKOFF, connect},
    sandbox::Sandbox,
};

pub(crate) const FILE: &str = "db";
pub(crate) const WAL: &str = "db-wal";

/// WAL size that triggers a checkpoint and WAL reset, even if that briefly blocks commands.
const WAL_BYTES: u64 = 32 << 20;

/// Maximum metadata size per row. Quorate's metadata includes all replies in a batch, so it can exceed both
/// the sandbox's length limit and SQLite's hard limit of 1 GB.
const METADATA_CHUNK_BYTES: usize = 1 << 20;

const CREATE_MIGRATIONS: &str = "CREATE TABLE quorate_migrations (name TEXT PRIMARY KEY)";

/// One server's replica of the database.
pub struct Database {
    writer: Sandbox,
    directory: PathBuf,
    /// Pool of idle read connections.
    readers: (Sender<Sandbox>, Receiver<Sandbox>),
    /// The database file, shared with each snapshot. Kept open because closing it would also release SQLite's
    /// locks.
    file: Arc<File>,
    checkpointer: Arc<Checkpointer>,
    /// Successful changes since the last commit, kept for replay after a rollback.
    batch: Vec<Change>,
    /// Whether the schema may have a deferred foreign key.
    has_deferred_keys: bool,
}

enum Change {
    Command(Command),
    SecondVersion,
}

/// Checkpoints the WAL into the database file on a background thread.
struct Checkpointer {
    connection: Mutex<Connection>,
    /// Set when only the tail of a large WAL remains to be copied. The writer must finish the checkpoint,
    /// because its commits keep extending the WAL.
    is_nearly_done: AtomicBool,
}

/// A read transaction.
pub struct View {
    reader: Option<Sandbox>,
    pool: Sender<Sandbox>,
}

impl Database {
    /// Opens the database in `directory`, or creates it.
    pub fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let writer = Sandbox::open(&directory.join(FILE), true)?;
        // Commits need no fsync, because the Raft log is durable. A power failure reverts to an earlier
        // commit.
        writer.connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON;
             PRAGMA wal_autocheckpoint = 0; PRAGMA journal_size_limit = 128000000;
             CREATE TABLE IF NOT EXISTS quorate_metadata (key INTEGER PRIMARY KEY, value BLOB)",
        )?;
        let file = Arc::new(File::open(directory.join(FILE))?);
        let connection = connect(&directory.join(FILE), OpenFlags::default())?;
        let checkpointer = Checkpointer { connection: Mutex::new(connection), is_nearly_done: false.into() };
        Ok(Self {
            has_deferred_keys: has_deferred_keys(&writer.connection)?,
            writer,
            directory: directory.to_owned(),
            readers: channel(),
            file,
            checkpointer: Arc::new(checkpointer),
            batch: Vec::new(),
        })
    }

    /// Runs an internal statement that takes no parameters.
    fn execute(&self, statement: &str) -> rusqlite::Result<()> {
        self.writer.connection.prepare_cached(statement)?.execute([]).map(drop)
    }

    /// Starts a transaction unless one is open. Replays the batch if an error rolled it back.
    fn begin(&self) -> Result<(), DatabaseError> {
        if !self.writer.connection.is_autocommit() {
            return Ok(());
        }
        if self.checkpointer.is_nearly_done.swap(false, Ordering::Relaxed) {
            self.checkpoint()?;
        }
        self.execute("BEGIN IMMEDIATE")?;
        for change in &self.batch {
            match change {
                Change::Command(command) => {
                    self.try_command(command)?
                        .map_err(|error| format!("command failed on replay: {error}"))?;
                }
                Change::SecondVersion => self.execute(CREATE_MIGRATIONS)?,
            }
        }
        Ok(())
    }

    fn roll_back(&self) -> rusqlite::Result<()> {
        if self.writer.connection.is_autocommit() { Ok(()) } else { self.execute("ROLLBACK") }
    }

    /// Runs a command in the open transaction. If the reply is an error, the command had no effect, but the
    /// whole transaction may have been rolled back.
    fn try_command(&self, command: &Command) -> rusqlite::Result<Reply> {
        // Clients cannot refer to this savepoint, because the sandbox reserves its name.
        self.execute("SAVEPOINT quorate_command")?;
        let reply = match command {
            Command::Execute(sql) => self.run(sql)?,
            Command::Migrate(name, sql) => self.migrate(name, sql)?,
        };
        if !self.writer.connection.is_autocommit() {
            if reply.is_err() {
                self.execute("ROLLBACK TO quorate_command")?;
            }
            // This also releases any savepoints that the client left open.
            self.execute("RELEASE quorate_command")?;
        }
        Ok(reply)
    }

    fn migrate(&self, name: &str, sql: &Sql) -> rusqlite::Result<Reply> {
        if name.len() > 200 {
            return Ok(Err("migration name exceeds 200 bytes".to_owned()));
        }
        let added =
            self.writer.connection.execute("INSERT OR IGNORE INTO quorate_migrations VALUES (?)", [name])?;
        if added == 0 { Ok(Ok(Vec::new())) } else { self.run(sql) }
    }

    fn run(&self, sql: &Sql) -> rusqlite::Result<Reply> {
        // Reset `last_insert_rowid()` and `changes()` to 0, so they do not depend on the connection's
        // history.
        self.execute("REPLACE INTO quorate_metadata VALUES (0, NULL)")?;
        self.execute("DELETE FROM quorate_metadata WHERE false")?;
        // Client statements are not cached, because SQLite would carry their step counts across commands.
        Ok(self.writer.run(sql)?.unwrap_or(Ok(Vec::new())))
    }

    /// Reruns a command without writing to any file, and returns whether SQLite still reports a full disk.
    ///
    /// SQLite returns the same error for a full disk and an exhausted `AUTOINCREMENT`. A full disk is local
    /// and must stop this server, whereas exhaustion is deterministic and must be returned to the client. The
    /// stored counters cannot distinguish the two, because a statement can exhaust a counter before storing
    /// it.
    fn is_full_without_disk(&self, command: &Command) -> Result<bool, DatabaseError> {
        let connection = &self.writer.connection;
        self.roll_back()?;
        connection.execute_batch("PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        self.begin()?;
        let result = self.try_command(command);
        self.roll_back()?;
        connection.execute_batch("PRAGMA cache_spill = ON; PRAGMA temp_store = DEFAULT")?;
        Ok(result.is_err_and(|error| is_full(&error)))
    }

    /// Replaces the metadata under `key` in the open transaction.
    fn write_metadata(&self, key: u32, metadata: &[u8]) -> rusqlite::Result<()> {
        let connection = &self.writer.connection;
        let mut replace = connection.prepare_cached("REPLACE INTO quorate_metadata VALUES (?, ?)")?;
        // Empty metadata needs a row too.
        let chunks = metadata.len().div_ceil(METADATA_CHUNK_BYTES).max(1);
        for chunk in 0..chunks {
            let start = chunk * METADATA_CHUNK_BYTES;
            let end = metadata.len().min(start + METADATA_CHUNK_BYTES);
            replace.execute((metadata_rowid(key, chunk), &metadata[start..end]))?;
        }
        // Delete leftover chunks, in case the previous value was longer.
        let mut delete = connection.prepare_cached("DELETE FROM quorate_metadata WHERE key = ?")?;
        for chunk in chunks.. {
            let deleted = delete.execute([metadata_rowid(key, chunk)])?;
            if deleted == 0 {
                break;
            }
        }
        Ok(())
    }

    fn has_snapshot(&self) -> bool {
        Arc::strong_count(&self.file) > 1
    }

    /// Checkpoints the WAL, unless a snapshot is being sent.
    fn checkpoint(&self) -> rusqlite::Result<Wal> {
        checkpoint(&self.writer.connection, if self.has_snapshot() { "NOOP" } else { "PASSIVE" })
    }
}

/// WAL status after a checkpoint.
struct Wal {
    bytes: u64,
    /// Whether the entire WAL has been copied into the database file.
    is_copied: bool,
}

/// Copies as much of the WAL into the database file as active readers allow. `NOOP` mode only reports the
/// status.
fn checkpoint(connection: &Connection, mode: &str) -> rusqlite::Result<Wal> {
    let pragma = format!("PRAGMA wal_checkpoint({mode})");
    let (frames, copied): (u32, u32) = loop {
        let counts = connection.query_row(&pragma, [], |row| {
            let is_busy: bool = row.get(0)?;
            if is_busy { Ok(None) } else { Ok(Some((row.get(1)?, row.get(2)?))) }
        })?;
        // These modes bypass the busy handler. A concurrent commit can make even `NOOP` busy, and both counts
        // are then -1, which must not be mistaken for a fully copied WAL.
        match counts {
            Some(counts) => break counts,
            None => thread::sleep(BUSY_BACKOFF),
        }
    };
    let page: u32 = connection.query_row("PRAGMA page_size", [], |row| row.get(0))?;
    Ok(Wal { bytes: 32 + u64::from(frames) * u64::from(24 + page), is_copied: copied == frames })
}

impl Checkpointer {
    /// Checkpoints the WAL if it is large, without blocking commands. `file` is the database file.
    fn run(&self, file: &File) -> Result<(), DatabaseError> {
        let connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        if checkpoint(&connection, "NOOP")?.bytes < WAL_BYTES {
            return Ok(());
        }
        // Each pass copies only what was committed during the previous one, so the passes get shorter.
        for _ in 0..3 {
            checkpoint(&connection, "PASSIVE")?;
            file.sync_data()?;
        }
        self.is_nearly_done.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the row of `quorate_metadata` that stores a chunk. Row 0 is reserved for [`Database::run`].
fn metadata_rowid(key: u32, chunk: usize) -> i64 {
    ((chunk as i64) << 32) + i64::from(key) + 1
}

/// Returns whether the command's SQL contains `keyword`. A case-insensitive search suffices, because SQL
/// keywords cannot be escaped.
fn mentions(command: &Command, keyword: &str) -> bool {
    let (Command::Execute(sql) | Command::Migrate(_, sql)) = command;
    sql.text.to_ascii_lowercase().contains(keyword)
}

fn has_deferred_keys(connection: &Connection) -> rusqlite::Result<bool> {
    let select = "SELECT 1 FROM sqlite_schema WHERE sql LIKE '%deferred%'";
    connection.prepare_cached(select)?.exists([])
}

/// Quotes a name for use as an SQL identifier.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn is_full(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
}

impl OnDiskStateMachine for Database {
    type Command = Command;
    type Reply = Reply;
    type Query = Sql;
    type Answer = Answer;
    type View = View;

    const VERSION: u32 = 2;
    const BATCH_COMMITS: bool = true;

    fn needs_own_commit(&self, command: &Command) -> bool {
        self.has_deferred_keys || mentions(command, "deferred") || mentions(command, "savepoint")
    }

    fn apply(&mut self, command: Command) -> Result<Reply, DatabaseError> {
        self.begin()?;
        let reply = match self.try_command(&command) {
            Err(error) if is_full(&error) && self.is_full_without_disk(&command)? => {
                Err("AUTOINCREMENT table ran out of rowids".to_owned())
            }
            result => result?,
        };
        if reply.is_ok() {
            if mentions(&command, "deferred") {
                // Assume that the command added a deferred key. `commit` checks the actual schema.
                self.has_deferred_keys = true;
            }
            self.batch.push(Change::Command(command));
        }
        Ok(reply)
    }

    fn introduced_in(command: &Command) -> u32 {
        match command {
            Command::Execute(_) => 1,
            Command::Migrate(..) => 2,
        }
    }

    /// Called on all servers at the same log entry, once every server has been upgraded.
    fn begin_version(&mut self, _version: u32) -> Result<(), DatabaseError> {
        self.begin()?;
        self.batch.push(Change::SecondVersion);
        Ok(self.execute(CREATE_MIGRATIONS)?)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Reply>, DatabaseError> {
        self.begin()?;
        self.batch.clear();
        self.write_metadata(key, metadata)?;
        let commit = match self.execute("COMMIT") {
            Ok(()) => Commit::Done,
            // Deferred foreign keys are not checked until commit.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) => {
                self.roll_back()?;
                Commit::Rejected(Err(error.to_string()))
            }
            Err(error) => return Err(error.into()),
        };
        if self.has_deferred_keys {
            // On error, assume that deferred keys exist, which only costs performance.
            self.has_deferred_keys = has_deferred_keys(&self.writer.connection).unwrap_or(true);
        }
        Ok(commit)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        let connection = &self.writer.connection;
        let mut select = connection.prepare_cached("SELECT value FROM quorate_metadata WHERE key = ?")?;
        let mut chunks: Vec<Vec<u8>> = Vec::new();
        loop {
            let rowid = metadata_rowid(key, chunks.len());
            match select.query_row([rowid], |row| row.get(0)).optional()? {
                Some(chunk) => chunks.push(chunk),
                None if chunks.is_empty() => return Ok(None),
                None => return Ok(Some(chunks.concat())),
            }
        }
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        // Fsync the WAL explicitly: a checkpoint that is blocked by a reader fsyncs nothing.
        File::open(self.directory.join(WAL))?.sync_all()?;
        Ok(self.checkpoint().map(drop)?)
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        let wal = File::open(self.directory.join(WAL))?;
        let file = if self.has_snapshot() { None } else { Some(Arc::clone(&self.file)) };
        let checkpointer = Arc::clone(&self.checkpointer);
        // SQLite allows only one checkpoint at a time.
        checkpointer.is_nearly_done.store(false, Ordering::Relaxed);
        Ok(Some(Box::new(move || {
            wal.sync_all()?;
            match file {
                Some(file) => checkpointer.run(&file),
                None => Ok(()),
            }
        })))
    }

    fn view(&self) -> Result<View, DatabaseError> {
        let reader =
            self.readers.1.try_recv().or_else(|_| Sandbox::open(&self.directory.join(FILE), false))?;
        // A transaction's snapshot is established by its first read, not by `BEGIN`.
        reader.connection.execute_batch("BEGIN; SELECT 1 FROM quorate_metadata WHERE key = -1")?;
        Ok(View { reader: Some(reader), pool: self.readers.0.clone() })
    }

    fn query(view: &View, sql: Sql) -> Result<Answer, DatabaseError> {
        match view.reader()?.run(&sql)? {
            Some(reply) => Ok(Answer::ReadOnly(reply)),
            None => Ok(Answer::Writes),
        }
    }

    /// Hashes the schema and all rows with their rowids, but not the file layout, which differs between
    /// servers.
    fn digest(view: &View) -> Result<Option<Digest>, DatabaseError> {
        let connection = &view.reader()?.connection;
        let mut digest = Digest::default();
        let mut schema = connection.prepare(
            "SELECT name, sql, type = 'table' FROM sqlite_schema WHERE name != 'quorate_metadata'",
        )?;
        for object in schema.query_map([], |row| <(String, Option<String>, bool)>::try_from(row))? {
            let (name, sql, is_table) = object?;
            digest += Digest::of(&(&name, sql))?;
            if is_table {
                let select = |columns| connection.prepare(&format!("SELECT {columns} FROM {}", quote(&name)));
                let mut statement = select("_rowid_, *").or_else(|_| select("*"))?;
                let columns = statement.column_count();
                let mut rows = statement.query([])?;
                while let Some(row) = rows.next()? {
                    let row = (0..columns).map(|column| row.get_ref(column).map(Value::from));
                    digest += Digest::of(&(&name, row.collect::<Result<Vec<_>, _>>()?))?;
                }
            }
        }
        Ok(Some(digest))
    }

    /// Returns the database file, plus the WAL if a slow reader blocked the checkpoint. These bytes are
    /// stable: commits only append to the WAL, and checkpoints are suspended until the snapshot is dropped.
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let Wal { bytes: wal_bytes, is_copied } = self.checkpoint()?;
        let file = Arc::clone(&self.file);
        let mut files = vec![SnapshotFile::new(FILE, file.metadata()?.len(), move |buffer, at| {
            file.read_exact_at(buffer, at)
        })];
        if !is_copied {
            let wal = File::open(self.directory.join(WAL))?;
            files.push(SnapshotFile::new(WAL, wal_bytes, move |buffer, at| wal.read_exact_at(buffer, at)));
        }
        Ok(DatabaseSnapshot::Files(files))
    }
}

impl View {
    fn reader(&self) -> Result<&Sandbox, DatabaseError> {
        Ok(self.reader.as_ref().ok_or("view is closed")?)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        if let Some(reader) =
            self.reader.take().filter(|reader| reader.connection.execute_batch("ROLLBACK").is_ok())
        {
            // Returning the connection to the pool fails only if the database is already closed.
            drop(self.pool.send(reader));
        }
    }
}
