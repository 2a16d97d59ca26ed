//! Creates a new cluster from an existing SQLite database, the **source**.
//!
//! The source is copied page by page, which keeps its rowids, and is never written to. All checks run on the
//! copy.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

use quorate::{
    Import,
    state::{DatabaseError, OnDisk},
};
use rusqlite::{
    Connection, ErrorCode, OpenFlags,
    backup::{Backup, StepResult},
    ffi,
    limits::Limit,
};

use crate::{
    Database, Sql,
    database::{FILE, WAL, quote},
    sandbox::{BYTES, Sandbox, find_reserved_name},
};

/// Creates the first server's data directory `data` from the database at `source`.
pub fn import(source: &Path, data: &Path) -> Result<(), DatabaseError> {
    let source = Source::new(source)?;
    let open_copy = move |directory: &Path| {
        source.copy_to(directory)?;
        prepare(&directory.join(FILE))?;
        Database::open(directory)
    };
    // A plain SQLite database lacks the table of migrations, which version 2 adds.
    Ok(Import::new(data).version(quorate::admin::MAIN_GROUP, 1).create(OnDisk::new(open_copy))?)
}

struct Source {
    /// The path without symbolic links, because SQLite keeps the WAL next to a link's target.
    path: PathBuf,
}

impl Source {
    fn new(path: &Path) -> Result<Self, DatabaseError> {
        let unreadable = |error| format!("cannot read {}: {error}", path.display());
        let source = Self { path: fs::canonicalize(path).map_err(unreadable)? };
        // SQLite would accept an empty file as an empty database, and delete its WAL.
        if !source.header().map_err(unreadable)?.starts_with(b"SQLite format 3\0") {
            return Err(format!("{} is not a SQLite database", path.display()).into());
        }
        Ok(source)
    }

    fn header(&self) -> io::Result<Vec<u8>> {
        let mut header = Vec::new();
        File::open(&self.path)?.take(100).read_to_end(&mut header)?;
        Ok(header)
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    /// Copies all committed transactions into `directory`.
    ///
    /// SQLite can read a database in WAL mode only by creating any missing `-wal` and `-shm` files. That fails
    /// in a read-only directory, and otherwise leaves files that the database's owner may be unable to write.
    /// If one is missing, no application is sharing the database, so its files are copied directly.
    fn copy_to(&self, directory: &Path) -> Result<(), DatabaseError> {
        // Byte 19 of the header is the read version: https://sqlite.org/fileformat.html.
        let is_wal_mode = self.header()?.get(19) == Some(&2);
        if is_wal_mode && !self.with_suffix("-wal").try_exists()? {
            return self.copy_files(directory);
        }
        // Try this even without a `-shm` file: an application with an exclusive lock has none.
        let reader = match self.begin_read() {
            Ok(reader) => reader,
            Err(error) if is_unopenable(&error) && !self.with_suffix("-shm").try_exists()? && is_wal_mode => {
                return self.copy_files(directory);
            }
            Err(error) => return Err(self.explain(&error).into()),
        };
        let mut copy = Connection::open(directory.join(FILE))?;
        // An unfinished import is discarded, so the copy needs no crash safety.
        copy.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
        match Backup::new(&reader, &mut copy)?.step(-1)? {
            StepResult::Done => Ok(()),
            other => Err(format!("cannot copy {}: {other:?}", self.path.display()).into()),
        }
    }

    /// Starts a read transaction on a connection that cannot checkpoint, recover or create a `-shm` file.
    fn begin_read(&self) -> rusqlite::Result<Connection> {
        let path: String =
            self.path.as_os_str().as_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let reader = Connection::open_with_flags(format!("file:{path}?readonly_shm=1"), flags)?;
        reader.execute_batch("BEGIN; PRAGMA schema_version")?;
        Ok(reader)
    }

    fn explain(&self, error: &rusqlite::Error) -> String {
        let path = self.path.display();
        match error.sqlite_error() {
            Some(error) if error.extended_code.get() == ffi::SQLITE_READONLY_ROLLBACK => format!(
                "{path} has a hot journal from an interrupted transaction; roll it back by running any query on \
                 the database with `sqlite3`"
            ),
            Some(error) if error.code == ErrorCode::DatabaseBusy => {
                format!("{path} is locked; stop the application that uses it")
            }
            _ => format!("cannot read {path}: {error}"),
        }
    }

    /// Copies the database and its WAL without a lock, and fails if they changed in the meantime.
    fn copy_files(&self, directory: &Path) -> Result<(), DatabaseError> {
        let before = self.modification_times();
        // `fs::copy` would also copy read-only permissions.
        let copy = |from: &Path, to: &str| {
            let result = File::open(from)
                .and_then(|mut file| io::copy(&mut file, &mut File::create(directory.join(to))?));
            result.map_err(|error| format!("cannot copy {}: {error}", from.display()))
        };
        copy(&self.path, FILE)?;
        let wal = self.with_suffix("-wal");
        if wal.try_exists()? {
            copy(&wal, WAL)?;
        }
        if self.modification_times() != before {
            let path = self.path.display();
            return Err(format!("{path} changed during the import; stop the application that uses it").into());
        }
        Ok(())
    }

    fn modification_times(&self) -> [Option<SystemTime>; 2] {
        ["", "-wal"]
            .map(|suffix| fs::metadata(self.with_suffix(suffix)).and_then(|file| file.modified()).ok())
    }
}

fn is_unopenable(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::CannotOpen)
}

/// Makes the copy safe to replicate. Rejects what the sandbox would not have let commands create.
fn prepare(path: &Path) -> Result<(), DatabaseError> {
    let copy = Connection::open(path)?;
    copy.set_limit(Limit::SQLITE_LIMIT_LENGTH, BYTES as i32)?;
    let encoding: String = copy.query_row("PRAGMA encoding", [], |row| row.get(0))?;
    if encoding != "UTF-8" {
        return Err(format!("the database uses {encoding}; convert it to UTF-8 with `sqlite3 .dump`").into());
    }
    // A connection loads the results of `ANALYZE` only with the schema, so a restarted server could choose
    // other query plans than the others.
    for number in 1..=4 {
        copy.execute_batch(&format!("DROP TABLE IF EXISTS sqlite_stat{number}"))?;
    }
    check_schema(&copy)?;
    check_integrity(&copy)?;
    let mut tables = copy.prepare("SELECT name, wr FROM pragma_table_list WHERE type = 'table'")?;
    for table in tables.query_map([], |row| <(String, bool)>::try_from(row))? {
        let (name, is_without_rowid) = table?;
        check_values(&copy, &name)?;
        if !is_without_rowid {
            check_rowids(&copy, &name)?;
        }
    }
    Ok(())
}

/// Creates the schema in an empty sandbox, so that it is subject to the same rules as a client's SQL.
fn check_schema(copy: &Connection) -> Result<(), DatabaseError> {
    let sandbox = Sandbox::open(Path::new(":memory:"), true)?;
    let mut schema = copy.prepare(
        "SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL AND name != 'sqlite_sequence'
         ORDER BY rowid",
    )?;
    for object in schema.query_map([], |row| <(String, String, String)>::try_from(row))? {
        let (kind, name, sql) = object?;
        if let Some(reserved) = find_reserved_name(&sql) {
            return Err(
                format!("{kind} `{name}` uses the reserved name `{reserved}`; rename or drop it").into()
            );
        }
        if let Some(Err(reason)) = sandbox.run(&Sql::new(sql, []))? {
            return Err(format!("{kind} `{name}` cannot be replicated ({reason}); change or drop it").into());
        }
    }
    Ok(())
}

/// Rejects corruption, which would stop every server at the first command that encounters it.
fn check_integrity(copy: &Connection) -> Result<(), DatabaseError> {
    // A row that violates a `CHECK` constraint is harmless. The larger cache speeds up index lookups.
    copy.execute_batch("PRAGMA ignore_check_constraints = ON; PRAGMA cache_size = -64000")?;
    let verdict: String = copy.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
    if verdict != "ok" {
        let problem = verdict.replace('\n', " ");
        return Err(format!("the database is corrupt ({problem}); repair it with `sqlite3 .recover`").into());
    }
    Ok(())
}

/// Reads every value, as the servers do when they compare digests.
fn check_values(copy: &Connection, table: &str) -> Result<(), DatabaseError> {
    let mut select = copy.prepare(&format!("SELECT * FROM {}", quote(table)))?;
    let mut rows = select.query([])?;
    loop {
        match rows.next() {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::TooBig) => {
                let limit = BYTES >> 20;
                return Err(format!("table `{table}` has a value larger than {limit} MiB; split it").into());
            }
            Err(error) => return Err(format!("cannot read table `{table}`: {error}").into()),
        }
    }
}

/// Rejects the maximum rowid, after which each server would pick new rowids at random.
fn check_rowids(copy: &Connection, table: &str) -> Result<(), DatabaseError> {
    let mut column = copy.prepare("SELECT 1 FROM pragma_table_xinfo(?) WHERE name = ? COLLATE NOCASE")?;
    for rowid in ["rowid", "_rowid_", "oid"] {
        // A column with this name hides the rowid.
        if column.exists([table, rowid])? {
            continue;
        }
        let mut select = copy.prepare(&format!("SELECT 1 FROM {} WHERE {rowid} = ?", quote(table)))?;
        if select.exists([i64::MAX])? {
            return Err(
                format!("table `{table}` uses the maximum rowid, {}; renumber that row", i64::MAX).into()
            );
        }
        return Ok(());
    }
    Err(format!("table `{table}` has columns named rowid, _rowid_ and oid; rename one of them").into())
}
