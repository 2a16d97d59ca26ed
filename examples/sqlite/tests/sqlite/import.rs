//! Tests the `import` subcommand.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process,
    time::{Duration, Instant},
};

use quorate::{
    Client, Server,
    admin::{Admin, Quorum, ServerStatus},
    state::OnDisk,
};
use rusqlite::Connection;
use sqlite_example::{Answer, Database, Sql, Value};
use tempfile::TempDir;

use crate::{
    answer_text, execute,
    processes::{Process, TIMEOUT, addresses, program, start_with, wait_for, wait_until},
    sql, text,
};

/// The characters in this name are special in a URI.
const NAME: &str = "legacy ?#%41.db";
const WAL_MODE: &str = "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0;";
/// `VACUUM` would renumber these rows.
const ROWS: &str = "CREATE TABLE t (x); INSERT INTO t (rowid, x) VALUES (5, 'a'), (9, 'b');";

/// A directory with the database to import.
struct Legacy(TempDir);

impl Legacy {
    /// Returns a database that the application still has open.
    fn open(script: &str) -> (Self, Connection) {
        let legacy = Self(TempDir::new().unwrap());
        let application = Connection::open(legacy.path()).unwrap();
        application.execute_batch(script).unwrap();
        (legacy, application)
    }

    fn closed(script: &str) -> Self {
        Self::open(script).0
    }

    /// Returns the files that a crash would leave. They are copied by another process, because closing a file
    /// in this one would release the application's locks.
    fn crashed(&self) -> Self {
        let copy = TempDir::new().unwrap();
        let status =
            process::Command::new("cp").arg("-R").arg(self.0.path().join(".")).arg(copy.path()).status();
        assert!(status.unwrap().success());
        Self(copy)
    }

    fn path(&self) -> PathBuf {
        self.0.path().join(NAME)
    }

    fn contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let copy = self.crashed();
        let read = |path: PathBuf| (path.file_name().unwrap().into(), fs::read(&path).unwrap());
        files(copy.0.path()).into_iter().map(read).collect()
    }

    /// Returns the imported data directory or the error. Checks that no source file was changed or added.
    fn import(&self) -> Result<TempDir, String> {
        let before = self.contents();
        let result = import(&self.path());
        assert!(self.contents() == before, "the import changed the source");
        result
    }

    fn assert_rejected(&self, words: &str) {
        let error = self.import().unwrap_err();
        assert!(error.contains(words), "expected {words:?} in {error:?}");
    }
}

/// Lists files recursively. Tolerates files that another process is deleting.
fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.flatten().flat_map(|entry| files(&entry.path())).collect()
}

fn importer(source: &Path, data: &Path) -> process::Command {
    let mut importer = program();
    importer.args(["import", "--from"]).arg(source).arg("--data").arg(data);
    importer
}

fn import(source: &Path) -> Result<TempDir, String> {
    let data = TempDir::new().unwrap();
    let output = importer(source, data.path()).output().unwrap();
    if output.status.success() { Ok(data) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

fn start(data: &TempDir) -> Server<OnDisk<Database>> {
    Server::builder(data.path()).start(OnDisk::new(Database::open)).unwrap().with_timeout(TIMEOUT)
}

fn rows(data: &TempDir) -> String {
    answer_text(start(data).query(sql("SELECT rowid, x FROM t", 1)).unwrap())
}

#[test]
fn closed_database_keeps_rowids() {
    for settings in
        ["", "PRAGMA journal_mode = PERSIST;", "PRAGMA page_size = 512; PRAGMA auto_vacuum = 1;", WAL_MODE]
    {
        let legacy = Legacy::closed(&format!("{settings} {ROWS}"));
        assert_eq!(rows(&legacy.import().unwrap()), "5 a 9 b", "{settings}");
    }
}

#[test]
fn open_database_includes_only_committed_rows() {
    for settings in ["", WAL_MODE] {
        let (legacy, application) = Legacy::open(&format!("{settings} {ROWS} BEGIN; DELETE FROM t"));
        assert_eq!(rows(&legacy.import().unwrap()), "5 a 9 b", "{settings}");
        application.execute_batch("COMMIT").unwrap();
    }
}

#[test]
fn wal_of_crashed_application_is_included() {
    let (running, _application) = Legacy::open(&format!("{WAL_MODE} {ROWS}"));
    let legacy = running.crashed();
    assert_eq!(rows(&legacy.import().unwrap()), "5 a 9 b");

    fs::remove_file(legacy.0.path().join(format!("{NAME}-shm"))).unwrap();
    assert_eq!(rows(&legacy.import().unwrap()), "5 a 9 b");

    let links = TempDir::new().unwrap();
    symlink(legacy.path(), links.path().join("link")).unwrap();
    assert_eq!(rows(&import(&links.path().join("link")).unwrap()), "5 a 9 b");

    for file in files(legacy.0.path()) {
        fs::set_permissions(file, Permissions::from_mode(0o444)).unwrap();
    }
    fs::set_permissions(&legacy.0, Permissions::from_mode(0o555)).unwrap();
    let result = import(&legacy.path());
    fs::set_permissions(&legacy.0, Permissions::from_mode(0o755)).unwrap();
    assert_eq!(rows(&result.unwrap()), "5 a 9 b");
}

#[test]
fn unreadable_source_is_rejected() {
    let legacy = Legacy(TempDir::new().unwrap());
    legacy.assert_rejected("No such file");
    for contents in ["", "id,name\n1,a\n"] {
        fs::write(legacy.path(), contents).unwrap();
        legacy.assert_rejected("is not a SQLite database");
    }

    let spill = "PRAGMA cache_size = 1; BEGIN; INSERT INTO t VALUES (zeroblob(1000000))";
    let (running, _application) = Legacy::open(&format!("{ROWS} {spill}"));
    running.crashed().assert_rejected("hot journal");

    let (legacy, _application) = Legacy::open(&format!("PRAGMA locking_mode = EXCLUSIVE; {WAL_MODE} {ROWS}"));
    legacy.assert_rejected("is locked");
}

#[test]
fn corrupt_index_is_rejected() {
    let legacy = Legacy::closed(&format!("PRAGMA page_size = 512; {ROWS} CREATE INDEX i ON t (x)"));
    // The index is the third page, which ends with the rowid of its first entry.
    File::options().write(true).open(legacy.path()).unwrap().write_all_at(&[6], 3 * 512 - 1).unwrap();
    legacy.assert_rejected("the database is corrupt");
}

#[test]
fn database_that_commands_could_not_create_is_rejected() {
    let maximum = "INSERT INTO t (oid) VALUES (9223372036854775807)";
    for (script, words) in [
        ("CREATE TABLE Quorate_migrations (x)", "reserved name `quorate_migrations`"),
        ("CREATE VIEW v AS SELECT rootpage FROM sqlite_master", "view `v` uses the reserved name"),
        ("CREATE VIRTUAL TABLE f USING fts5(x)", "table `f` cannot be replicated (virtual"),
        ("CREATE TABLE t (x); CREATE INDEX i ON t (date(x))", "index `i` cannot be replicated"),
        (&format!("CREATE TABLE t (x); {maximum}"), "maximum rowid"),
        (&format!("CREATE TABLE t (ROWID, _rowid_); {maximum}"), "maximum rowid"),
        ("CREATE TABLE t (rowid, _rowid_, oid)", "rename one"),
        ("CREATE TABLE t AS SELECT zeroblob(5000000) AS x", "table `t` has a value larger than 4 MiB"),
        ("PRAGMA encoding = 'UTF-16'; CREATE TABLE t (x)", "UTF-8"),
    ] {
        Legacy::closed(script).assert_rejected(words);
    }
}

#[test]
fn imported_schema_runs_in_sandbox() {
    let legacy = Legacy::closed(
        "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, at DEFAULT CURRENT_TIMESTAMP, x UNIQUE);
        INSERT INTO t (id) VALUES (1), (7); DELETE FROM t WHERE id = 7;
        CREATE TABLE \"the \"\"log\" (at PRIMARY KEY) WITHOUT ROWID;
        CREATE VIEW v AS SELECT date('now');
        CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO \"the \"\"log\" SELECT * FROM v; END;
        CREATE TABLE local (at DEFAULT (datetime('now', 'localtime')));
        ANALYZE",
    );
    let data = legacy.import().unwrap();
    let server = start(&data);
    let run = |command| text(server.call(execute(command)).unwrap());
    assert_eq!(run("INSERT INTO t DEFAULT VALUES RETURNING id, at"), "8 2001-02-03 12:00:00");
    assert_eq!(run("SELECT * FROM [the \"log]"), "2001-02-03");
    assert!(run("INSERT INTO local DEFAULT VALUES").contains("time zones"));
    let internal = sql("SELECT name FROM sqlite_schema WHERE name GLOB 'sqlite_s*'", 1);
    assert_eq!(answer_text(server.query(internal).unwrap()), "sqlite_sequence");
}

/// `QUORATE_MEGABYTES` sets the size of the database.
#[test]
fn cluster_has_every_record_after_importer_and_first_server_are_killed() {
    let megabytes = env::var("QUORATE_MEGABYTES").map_or(8, |number| number.parse().unwrap());
    let timeout = TIMEOUT + Duration::from_secs(megabytes);
    let began = Instant::now();
    let report = |step: &str| println!("{:.1?}: {step}", began.elapsed());
    // The last two statements stay in the WAL.
    let (legacy, application) = Legacy::open(&format!(
        "CREATE TABLE t (number, filler); CREATE INDEX by_number ON t (number);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {megabytes} * 1000)
        INSERT INTO t SELECT i, format('%0990d', i) FROM n;
        {WAL_MODE} DELETE FROM t WHERE number < 900 AND number % 3 = 0; INSERT INTO t VALUES (0.5, x'00ff')"
    ));
    report("created the source");

    let data = TempDir::new().unwrap();
    let first = data.path().join("0");
    let addresses = addresses();
    let all = addresses.join(",");
    let flags = |at: usize| ["--listen", &addresses[at], "--join", &all];
    for directory in ["states", "log"] {
        kill_importer(&legacy.path(), &first, directory, megabytes * 250_000, timeout);
        let mut server = start_with(data.path(), 0, &flags(0));
        wait_until("the server exits", || server.0.try_wait().unwrap().is_some());
        let log = data.path().join("0.log");
        let error = fs::read_to_string(&log).unwrap();
        assert!(error.contains("import"), "{error}");
        fs::remove_file(log).unwrap();
    }
    report("killed two importers");
    assert!(importer(&legacy.path(), &first).status().unwrap().success());
    report("imported");
    let repeated = importer(&legacy.path(), &first).output().unwrap();
    assert!(String::from_utf8(repeated.stderr).unwrap().contains("is not empty"));

    let [first_server, _second, _third] = [0, 1, 2].map(|at| start_with(data.path(), at, &flags(at)));
    wait_for_three_voters(&addresses, timeout);
    report("grew to three servers");
    drop(first_server);
    let client = Client::<OnDisk<Database>>::builder(&addresses).timeout(timeout).build();
    let records = compare_records(&client, &application);
    assert_eq!(records as u64, megabytes * 1000 - 298);
    client.call(execute("INSERT INTO t VALUES (0, 'new')")).unwrap().unwrap();
    report("compared all records");
}

/// Kills an importer once it has written `bytes` of the database's copy (in `states`) or snapshot (in `log`).
fn kill_importer(source: &Path, data: &Path, directory: &str, bytes: u64, timeout: Duration) {
    let is_partly_written = |path: &PathBuf| {
        let is_data = path.ends_with("db") || path.to_string_lossy().contains("snap");
        is_data && fs::metadata(path).is_ok_and(|file| file.len() >= bytes)
    };
    wait_for("an importer is killed before it completes", timeout, || {
        let mut process = Process(importer(source, data).spawn().unwrap());
        wait_for("the importer writes", timeout, || {
            files(&data.join(directory)).iter().any(is_partly_written)
                || process.0.try_wait().unwrap().is_some()
        });
        process.0.kill().unwrap();
        assert_ne!(process.0.wait().unwrap().code(), Some(1), "the import failed");
        let is_complete = data.join("identity").exists();
        if is_complete {
            fs::remove_dir_all(data).unwrap();
        }
        !is_complete
    });
}

fn wait_for_three_voters(addresses: &[String], timeout: Duration) {
    let has_three_voters = |server: &ServerStatus| {
        let is_complete = |quorum: &Quorum| quorum.voters.len() == 3 && quorum.outgoing.is_empty();
        !server.quorums.is_empty() && server.quorums.iter().all(is_complete)
    };
    let admin = Admin::builder(addresses).timeout(timeout).build();
    admin
        .wait_until(|status| status.servers.len() == 3 && status.servers.values().all(has_three_voters))
        .unwrap();
}

/// Checks that the cluster's table equals the source's, including rowids. Returns the number of rows.
fn compare_records(client: &Client<OnDisk<Database>>, source: &Connection) -> usize {
    let select = "SELECT rowid, * FROM t WHERE rowid > ? ORDER BY rowid LIMIT 2000";
    let mut statement = source.prepare(select).unwrap();
    let mut last = Value::Integer(0);
    let mut records = 0;
    loop {
        let values = |row: &rusqlite::Row<'_>| (0..3).map(|at| row.get_ref(at).map(Value::from)).collect();
        let expected: Vec<Vec<Value>> =
            statement.query_map([&last], values).unwrap().map(Result::unwrap).collect();
        let answer = client.query(Sql::new(select, [last.clone()])).unwrap();
        assert!(
            matches!(answer, Answer::ReadOnly(Ok(rows)) if rows == expected),
            "rows after {last:?} differ"
        );
        let Some(row) = expected.last() else { return records };
        last = row[0].clone();
        records += expected.len();
    }
}
