//! The replicated state: one SQLite database in WAL mode.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
};

use quorate::state::{Commit, DatabaseError, DatabaseSnapshot, Digest, OnDiskStateMachine, SnapshotFile};
use rusqlite::{Connection, ErrorCode, OptionalExtension as _};

use crate::{Command, Reply, Sql, Value, sandbox::Sandbox};

const FILE: &str = "db";
const WAL: &str = "db-wal";

/// The database of one server.
pub struct Database {
    writer: Sandbox,
    directory: PathBuf,
    /// The connections that no view is using.
    readers: (Sender<Sandbox>, Receiver<Sandbox>),
    /// Each snapshot has a clone. The file stays open, because closing it would release SQLite's locks too.
    file: Arc<File>,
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
        // A commit needs no sync, because the log of Raft is durable. A power cut leaves an earlier commit.
        writer.connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON;
             PRAGMA wal_autocheckpoint = 0; PRAGMA journal_size_limit = 16000000;
             CREATE TABLE IF NOT EXISTS quorate_metadata (key INTEGER PRIMARY KEY, value BLOB)",
        )?;
        let file = Arc::new(File::open(directory.join(FILE))?);
        Ok(Self { writer, directory: directory.to_owned(), readers: channel(), file })
    }

    /// Returns the connection, in a transaction. An error of a client's SQL may have ended the last one.
    fn transaction(&self) -> rusqlite::Result<&Connection> {
        if self.writer.connection.is_autocommit() {
            self.writer.connection.execute_batch("BEGIN IMMEDIATE")?;
        }
        Ok(&self.writer.connection)
    }

    fn execute(&self, sql: &Sql) -> rusqlite::Result<Reply> {
        let reply = match self.run(sql) {
            Err(error) if is_full(&error) && self.is_full_without_disk(sql)? => {
                Err("a table with AUTOINCREMENT has used up its rowids".to_owned())
            }
            result => result?,
        };
        if reply.is_err() {
            self.transaction()?.execute_batch("ROLLBACK")?;
        }
        Ok(reply)
    }

    fn run(&self, sql: &Sql) -> rusqlite::Result<Reply> {
        // This sets `last_insert_rowid()` and `changes()` to 0, whatever this connection has done before.
        self.transaction()?.prepare_cached("REPLACE INTO quorate_metadata VALUES (0, NULL)")?.execute([])?;
        self.transaction()?.prepare_cached("DELETE FROM quorate_metadata WHERE false")?.execute([])?;
        Ok(self.writer.run(sql)?.unwrap_or(Ok(Vec::new())))
    }

    /// Runs the SQL again without writing to any file, and returns whether SQLite still reports a full disk.
    ///
    /// SQLite has the same error for a full disk and for an exhausted `AUTOINCREMENT`. The first happens only
    /// on this server and must stop it, while the second happens on all servers and must be a reply. The
    /// stored counters do not tell them apart, because a statement can exhaust one before it is stored.
    fn is_full_without_disk(&self, sql: &Sql) -> rusqlite::Result<bool> {
        self.transaction()?
            .execute_batch("ROLLBACK; PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        let result = self.run(sql);
        self.transaction()?
            .execute_batch("ROLLBACK; PRAGMA cache_spill = ON; PRAGMA temp_store = DEFAULT")?;
        Ok(result.is_err_and(|error| is_full(&error)))
    }

    /// Copies the WAL into the database's file as far as readers allow, and not at all while a snapshot is
    /// being sent. Returns the size of the WAL, or 0 if the file contains all of it.
    fn checkpoint(&self) -> rusqlite::Result<u64> {
        let (connection, mode) =
            (&self.writer.connection, if Arc::strong_count(&self.file) == 1 { "PASSIVE" } else { "NOOP" });
        let (frames, copied): (u32, u32) =
            connection.query_row(&format!("PRAGMA wal_checkpoint({mode})"), [], |row| {
                Ok((row.get(1)?, row.get(2)?))
            })?;
        let page: u32 = connection.query_row("PRAGMA page_size", [], |row| row.get(0))?;
        Ok(if copied == frames { 0 } else { 32 + u64::from(frames) * u64::from(24 + page) })
    }
}

fn is_full(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
}

impl OnDiskStateMachine for Database {
    type Command = Command;
    type Reply = Reply;
    type View = View;

    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command) -> Result<Reply, DatabaseError> {
        let (Command::Execute(sql) | Command::Migrate(_, sql)) = &command;
        if let Command::Migrate(name, _) = &command {
            if name.len() > 200 {
                return Ok(Err("the name of a migration has at most 200 bytes".to_owned()));
            }
            if self.transaction()?.execute("INSERT OR IGNORE INTO quorate_migrations VALUES (?)", [name])?
                == 0
            {
                return Ok(Ok(Vec::new()));
            }
        }
        Ok(self.execute(sql)?)
    }

    fn introduced_in(command: &Command) -> u32 {
        match command {
            Command::Execute(_) => 1,
            Command::Migrate(..) => 2,
        }
    }

    /// All servers call this at the same entry of the log, when the last of them has been updated.
    fn begin_version(&mut self, _version: u32) -> Result<(), DatabaseError> {
        Ok(self.transaction()?.execute_batch("CREATE TABLE quorate_migrations (name TEXT PRIMARY KEY)")?)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Reply>, DatabaseError> {
        let connection = self.transaction()?;
        connection
            .prepare_cached("REPLACE INTO quorate_metadata VALUES (? + 1, ?)")?
            .execute((key, metadata))?;
        match connection.execute_batch("COMMIT") {
            // A deferred foreign key is checked only now.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) => {
                connection.execute_batch("ROLLBACK")?;
                Ok(Commit::Rejected(Err(error.to_string())))
            }
            committed => Ok(committed.map(|()| Commit::Done)?),
        }
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        let select = "SELECT value FROM quorate_metadata WHERE key = ? + 1";
        Ok(self.writer.connection.query_row(select, [key], |row| row.get(0)).optional()?)
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        // A checkpoint alone would sync nothing while a reader holds it up.
        File::open(self.directory.join(WAL))?.sync_all()?;
        Ok(self.checkpoint().map(drop)?)
    }

    fn view(&self) -> Result<View, DatabaseError> {
        let reader =
            self.readers.1.try_recv().or_else(|_| Sandbox::open(&self.directory.join(FILE), false))?;
        // A transaction sees the last commit before its first read.
        reader.connection.execute_batch("BEGIN; SELECT 1 FROM quorate_metadata WHERE key = -1")?;
        Ok(View { reader: Some(reader), pool: self.readers.0.clone() })
    }

    fn query(view: &View, command: &Command) -> Result<Option<Reply>, DatabaseError> {
        let Command::Execute(sql) = command else { return Ok(None) };
        Ok(view.reader()?.run(sql)?)
    }

    /// The schema and all rows with their rowids, but not the layout of the file, which differs between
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
                let select = |columns| {
                    connection.prepare(&format!("SELECT {columns} FROM \"{}\"", name.replace('"', "\"\"")))
                };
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

    /// The database's own file, and the WAL if a slow reader has held up the checkpoint. Commits only append
    /// to the WAL, and there is no checkpoint until the snapshot is dropped. So these bytes do not change.
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let wal_bytes = self.checkpoint()?;
        let file = Arc::clone(&self.file);
        let mut files = vec![SnapshotFile::new(FILE, file.metadata()?.len(), move |buffer, at| {
            file.read_exact_at(buffer, at)
        })];
        if wal_bytes > 0 {
            let wal = File::open(self.directory.join(WAL))?;
            files.push(SnapshotFile::new(WAL, wal_bytes, move |buffer, at| wal.read_exact_at(buffer, at)));
        }
        Ok(DatabaseSnapshot::Files(files))
    }
}

impl View {
    fn reader(&self) -> Result<&Sandbox, DatabaseError> {
        Ok(self.reader.as_ref().ok_or("the view has ended")?)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        if let Some(reader) =
            self.reader.take().filter(|reader| reader.connection.execute_batch("ROLLBACK").is_ok())
        {
            // This fails if the database was closed meanwhile.
            drop(self.pool.send(reader));
        }
    }
}
