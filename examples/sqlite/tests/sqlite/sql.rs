//! Tests SQL behavior on a single database, calling the state machine the way the library does.

use std::{env, fs, process, sync::Arc};

use quorate::{
    Server,
    state::{Commit, Digest, OnDisk, OnDiskStateMachine as _},
};
use sqlite_example::{Command, Database};
use tempfile::TempDir;

use crate::{answer_text, execute, query, sql, text};

pub(crate) struct Replica {
    pub(crate) database: Database,
    pub(crate) directory: TempDir,
}

impl Replica {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let mut database = Database::open(directory.path()).unwrap();
        database.begin_version(2).unwrap();
        assert!(matches!(database.commit(0, b"").unwrap(), Commit::Done));
        Self { database, directory }
    }

    pub(crate) fn reopen(self) -> Self {
        let Self { database, directory } = self;
        drop(database);
        Self { database: Database::open(directory.path()).unwrap(), directory }
    }

    fn apply(&mut self, command: Command) -> String {
        let reply = self.database.apply(command).unwrap();
        let Commit::Rejected(reply) = self.database.commit(1, b"metadata").unwrap() else {
            return text(reply);
        };
        assert!(matches!(self.database.commit(1, b"metadata").unwrap(), Commit::Done));
        text(reply)
    }

    pub(crate) fn run(&mut self, text: &str) -> String {
        self.apply(execute(text))
    }

    fn query(&self, sql: &str) -> String {
        query(&self.database.view().unwrap(), sql)
    }

    pub(crate) fn digest(&self) -> Digest {
        Database::digest(&self.database.view().unwrap()).unwrap().unwrap()
    }
}

/// Runs each command on two replicas, one of which restarts before every command. Both must return the
/// expected reply (or an error containing the expected substring) and end up in the same state.
fn check(commands: &[(&str, &str)]) -> Replica {
    let (mut running, mut restarted) = (Replica::new(), Replica::new());
    for (command, expected) in commands {
        let (before, reply) = (running.digest(), running.run(command));
        restarted = restarted.reopen();
        assert_eq!(
            (restarted.run(command), restarted.digest()),
            (reply.clone(), running.digest()),
            "{command}"
        );
        match expected.strip_prefix("error: ") {
            Some(words) => {
                assert!(reply.starts_with("error: ") && reply.contains(words), "{command}: {reply}");
                assert_eq!(running.digest(), before, "{command} failed but changed the state");
            }
            None => assert_eq!(reply, *expected, "{command}"),
        }
    }
    // SQLite ignores the case of a pragma's name.
    for check in ["PRAGMA integrity_check", "PRAGMA INTEGRITY_CHECK"] {
        assert_eq!(running.query(check), "ok");
    }
    running
}

#[test]
fn error_rolls_back_only_its_command() {
    check(&[
        ("CREATE TABLE a (id INTEGER PRIMARY KEY); INSERT INTO a VALUES (1)", ""),
        ("CREATE TABLE b (a REFERENCES a DEFERRABLE INITIALLY DEFERRED)", ""),
        ("INSERT INTO a VALUES (2); INSERT OR ROLLBACK INTO a VALUES (1)", "error: UNIQUE"),
        ("INSERT OR FAIL INTO a VALUES (3), (1)", "error: UNIQUE"),
        ("INSERT INTO a VALUES (4); INSERT INTO b VALUES (9)", "error: FOREIGN KEY"),
        ("INSERT INTO b VALUES (5); INSERT INTO a VALUES (5)", ""),
        ("CREATE TRIGGER no BEFORE DELETE ON b BEGIN SELECT RAISE(ROLLBACK, 'never'); END", ""),
        ("INSERT INTO a VALUES (6); DELETE FROM b", "error: never"),
        ("CREATE TABLE c (x); INSERT INTO a VALUES ('text')", "error: mismatch"),
        ("INSERT INTO a VALUES (7); nonsense", "error: syntax"),
        ("INSERT INTO a VALUES (?1)", "error: parameters"),
        ("SAVEPOINT s; INSERT INTO a VALUES (8); ROLLBACK TO s; RELEASE s; SELECT * FROM a", "1 5"),
        (
            "ALTER TABLE a ADD y NOT NULL DEFAULT 2 CHECK (y > 0); ALTER TABLE a RENAME TO d; SELECT * FROM d",
            "1 2 5 2",
        ),
        ("SELECT sum(value) FROM json_each('[1, 2]')", "3"),
    ]);
}

#[test]
fn time_and_randomness_come_from_command() {
    let mut replica = check(&[
        ("SELECT CURRENT_TIMESTAMP, CURRENT_DATE, CURRENT_TIME", "2001-02-03 12:00:00 2001-02-03 12:00:00"),
        (
            "SELECT date(), date('NOW', '+1 day'), date('n' || 'ow'), strftime('%Y')",
            "2001-02-03 2001-02-04 2001-02-03 2001",
        ),
        ("SELECT time('subsec'), date(x'6e6f7700ff'), unixepoch()", "12:00:00.250 2001-02-03 981201600"),
        (
            "SELECT timediff('2001-02-04 12:00:00.250', 'now'), date('1999-12-31')",
            "+0000-00-01 00:00:00.000 1999-12-31",
        ),
        ("SELECT datetime('now', 'localtime')", "error: time zones"),
        ("CREATE TABLE t (at DEFAULT CURRENT_TIMESTAMP, x DEFAULT (random())); CREATE TABLE log (at, x)", ""),
        ("CREATE VIEW v AS SELECT julianday('now'), randomblob(9)", ""),
        ("CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log SELECT * FROM v; END", ""),
        ("INSERT INTO t DEFAULT VALUES RETURNING at", "2001-02-03 12:00:00"),
        ("SELECT count(*), random() = random() FROM log", "1 0"),
        ("CREATE INDEX i ON t (date('now'))", "error: non-deterministic"),
    ]);
    let [one, other] = [1, 2].map(|seed| replica.apply(Command::Execute(sql("SELECT random()", seed))));
    assert_ne!(one, other);
}

#[test]
fn results_are_independent_of_connection_and_file_layout() {
    check(&[
        ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES (7), (8)", ""),
        ("SELECT last_insert_rowid(), changes()", "0 0"),
        ("INSERT INTO t VALUES (NULL); SELECT last_insert_rowid(), changes()", "9 1"),
        ("SELECT total_changes()", "error: changes()"),
        ("SELECT fts3_tokenizer('simple')", "error: not supported"),
        ("SELECT fts3_tokenizer('simple', x'4141414141414141')", "error: not supported"),
        ("PRAGMA quick_check(1)", "error: only a query"),
        ("INSERT INTO t VALUES (9223372036854775807); INSERT INTO t VALUES (NULL)", "error: rowid"),
        ("UPDATE t SET id = 9223372036854775807 WHERE id = 7", "error: rowid"),
        ("BEGIN", "error: one transaction"),
        ("INSERT INTO t VALUES (10); COMMIT", "error: one transaction"),
        ("ROLLBACK", "error: one transaction"),
        ("ATTACH ':memory:' AS other", "error: other databases"),
        ("ATTACH ':mem' || 'ory:' AS other", "error: other databases"),
        ("VACUUM", "error: within a transaction"),
        ("PRAGMA foreign_keys = OFF", "error: PRAGMA"),
        ("SELECT * FROM pragma_page_count", "error: PRAGMA"),
        ("CREATE TEMP TABLE x (y)", "error: temporary"),
        ("CREATE VIEW temp.x AS SELECT 1", "error: temporary"),
        ("CREATE TRIGGER temp.x AFTER INSERT ON t BEGIN SELECT 1; END", "error: temporary"),
        ("CREATE VIRTUAL TABLE x USING fts5(y)", "error: virtual"),
        ("ANALYZE", "error: ANALYZE"),
        ("EXPLAIN SELECT * FROM t", "error: EXPLAIN"),
        ("SELECT rootpage FROM SQLite_schema", "error: only a query"),
        ("SELECT * FROM dbstat", "error: only a query"),
        ("DELETE FROM \"Quorate_metadata\"", "error: only a query"),
        ("SELECT load_extension('x')", "error: not authorized"),
    ]);
}

#[test]
fn exhausted_autoincrement_fails_command() {
    let exhaust = "INSERT OR IGNORE INTO t VALUES (9223372036854775807, 'a')";
    check(&[
        ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, x UNIQUE); CREATE TABLE u (x)", ""),
        ("CREATE TRIGGER g AFTER INSERT ON u BEGIN INSERT INTO t (x) VALUES (new.x); END", ""),
        ("INSERT INTO t (x) VALUES ('a')", ""),
        (&format!("{exhaust}, (NULL, 'b')"), "error: AUTOINCREMENT"),
        (&format!("{exhaust}; INSERT INTO t (x) VALUES ('b')"), "error: AUTOINCREMENT"),
        (exhaust, ""),
        ("INSERT INTO t (x) VALUES ('b')", "error: AUTOINCREMENT"),
        ("INSERT INTO u VALUES ('b')", "error: AUTOINCREMENT"),
        ("INSERT INTO t VALUES (2, 'b'); SELECT * FROM t", "1 a 2 b"),
    ]);
}

/// Runs a test in a child process whose temporary directory is limited to 1 MiB. Requires Linux namespaces.
pub(crate) fn run_on_small_disk(test: &str) {
    let directory = TempDir::new().unwrap();
    let on_small_disk = || {
        let mut command = process::Command::new("unshare");
        let script = r#"mount -t tmpfs -o size=1m tmpfs "$TMPDIR" && exec "$0" "$@""#;
        command.args(["--map-root-user", "--mount", "sh", "-c", script]);
        command.env("TMPDIR", directory.path()).env("QUORATE_SMALL_DISK", "1");
        command
    };
    if !on_small_disk().arg("true").status().is_ok_and(|status| status.success()) {
        assert!(env::var_os("CI").is_none(), "{test} must run in CI, but `unshare` cannot mount a tmpfs");
        eprintln!("skipped {test}: `unshare` cannot mount a file system here");
        return;
    }
    assert!(on_small_disk().arg(env::current_exe().unwrap()).arg(test).status().unwrap().success());
}

#[test]
fn full_disk_stops_replica() {
    if env::var_os("QUORATE_SMALL_DISK").is_none() {
        return run_on_small_disk("full_disk_stops_replica");
    }
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100)";
    let fills_wal = "INSERT INTO u SELECT randomblob(100000) FROM n";
    let fills_temporary_file = "SELECT count(DISTINCT randomblob(100000)) FROM n";
    for statement in [fills_wal, fills_temporary_file] {
        // An exhausted counter must not hide the full disk.
        let mut replica = check(&[
            ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, x UNIQUE); CREATE TABLE u (x)", ""),
            ("INSERT OR IGNORE INTO t VALUES (1, 'a'), (9223372036854775807, 'a')", ""),
            ("INSERT INTO t (x) VALUES ('b')", "error: AUTOINCREMENT"),
        ]);
        let error = replica.database.apply(execute(&format!("{numbers} {statement}"))).unwrap_err();
        assert!(error.to_string().contains("disk is full"), "{statement}: {error}");
    }
}

#[test]
fn step_and_size_limits_are_enforced() {
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
    check(&[
        ("CREATE TABLE t (i)", ""),
        (
            &format!("INSERT INTO t VALUES (0); {endless} INSERT INTO t SELECT max(i) FROM n"),
            "error: too many steps",
        ),
        (&format!("{endless} SELECT zeroblob(100000) FROM n"), "error: too large"),
        ("INSERT INTO t VALUES (randomblob(1000000000))", "error: too big"),
    ]);
}

#[test]
fn migration_runs_once_unless_it_fails() {
    let mut replica = Replica::new();
    let mut migrate = |text| replica.apply(Command::Migrate("first".to_owned(), sql(text, 1)));
    assert!(migrate("CREATE TABLE t (x); nonsense").starts_with("error"));
    assert_eq!(migrate("CREATE TABLE t (x); SELECT 'done'"), "done");
    assert_eq!(migrate("CREATE TABLE t (x); SELECT 'done'"), "");
    assert_eq!(replica.query("SELECT * FROM quorate_migrations"), "first");
}

#[test]
fn views_are_read_only_and_isolated() {
    let mut replica = check(&[("CREATE TABLE t (x); INSERT INTO t VALUES (1)", "")]);
    let (view, digest) = (replica.database.view().unwrap(), replica.digest());
    assert_eq!(replica.query("SELECT 1; DELETE FROM t"), "(writes)");
    assert!(replica.query("COMMIT").starts_with("error"));
    replica.run("UPDATE t SET x = 2");
    assert_eq!(query(&view, "SELECT * FROM t"), "1");
    assert_ne!(replica.digest(), digest);
    replica.run("UPDATE t SET x = 1");
    assert_eq!(replica.digest(), digest);
}

#[test]
fn backup_includes_wal_pinned_by_slow_reader() {
    let data = TempDir::new().unwrap();
    let start = |name: &str| {
        let server = Server::builder(data.path().join(name)).start(OnDisk::new(Database::open)).unwrap();
        server.with_timeout(crate::processes::TIMEOUT)
    };
    let server = start("first");
    server.call(execute("CREATE TABLE t (x)")).unwrap().unwrap();
    let barrier = Arc::new(std::sync::Barrier::new(2));
    std::thread::scope(|scope| {
        let of_reader = Arc::clone(&barrier);
        scope.spawn(|| server.read(move |_view| [of_reader.wait(), of_reader.wait()]).unwrap());
        barrier.wait();
        // The read is now in progress, and must not block commands or the backup.
        let written = server.call(execute("INSERT INTO t VALUES (1), (2)"));
        let saved = server.admin().backup(data.path().join("backup")).wait(crate::processes::TIMEOUT);
        barrier.wait();
        assert!(written.unwrap().is_ok() && saved.is_ok(), "{saved:?}");
    });
    quorate::recovery::Backup::open(data.path().join("backup"))
        .unwrap()
        .restore(data.path().join("second"), |_| {})
        .unwrap();
    let restored = start("second");
    assert_eq!(answer_text(restored.query(sql("SELECT * FROM t", 1)).unwrap()), "1 2");
    assert_eq!(answer_text(restored.query(sql("PRAGMA integrity_check", 1)).unwrap()), "ok");
}

#[test]
fn database_file_is_frozen_during_snapshot() {
    let mut replica = check(&[("CREATE TABLE t (x)", "")]);
    let snapshot = replica.database.snapshot().unwrap();
    let path = replica.directory.path().join("db");
    let before = fs::read(&path).unwrap();
    replica.run("INSERT INTO t VALUES (1)");
    replica.database.begin_sync().unwrap().unwrap()().unwrap();
    replica.database.sync().unwrap();
    drop(replica.database.snapshot().unwrap());
    assert!(fs::read(&path).unwrap() == before);
    drop(snapshot);
    replica.database.sync().unwrap();
    assert!(fs::read(&path).unwrap() != before);
}

#[test]
fn metadata_may_exceed_the_length_limit() {
    let mut replica = Replica::new();
    assert_eq!(replica.database.commit(1, b"neighbor").unwrap(), Commit::Done);
    let pattern: Vec<u8> = (0..251).collect();
    let bytes = pattern.repeat(300_000);
    for length in [bytes.len(), 4 << 20, 0, (1 << 20) + 1, 5] {
        let metadata = &bytes[..length];
        assert_eq!(replica.database.commit(0, metadata).unwrap(), Commit::Done);
        replica = replica.reopen();
        assert!(replica.database.metadata(0).unwrap().unwrap() == metadata, "{length} bytes");
        assert_eq!(replica.database.metadata(1).unwrap().unwrap(), b"neighbor");
        assert_eq!(replica.database.metadata(2).unwrap(), None);
    }
}

#[test]
fn server_survives_typo_in_large_import() {
    let data = TempDir::new().unwrap();
    let rows = format!("INSERT INTO t VALUES ('{}');", "x".repeat(1_000)).repeat(5_000);
    let import = execute(&format!("CREATE TABLE t (x); INSRT INTO t VALUES (1); {rows}"));
    for _ in 0..2 {
        let server = Server::builder(data.path()).start(OnDisk::new(Database::open)).unwrap();
        let server = server.with_timeout(crate::processes::TIMEOUT);
        assert!(server.call(&import).unwrap().unwrap_err().contains("syntax error"));
        server.stop().unwrap();
    }
}

#[test]
fn error_messages_are_truncated() {
    let mut replica = check(&[(
        "CREATE TABLE t (x); CREATE TRIGGER g BEFORE INSERT ON t BEGIN SELECT RAISE(ABORT, new.x); END",
        "",
    )]);
    let long = "€".repeat(10_000);
    for command in [format!("nonsense; SELECT '{long}'"), format!("INSERT INTO t VALUES ('{long}')")] {
        let reply = replica.run(&command);
        assert!(reply.starts_with("error: ") && reply.len() < 1_100, "{command:.50}: {reply:.50}");
    }
}

#[test]
fn comments_and_strings_may_mention_reserved_names() {
    check(&[
        ("-- Sqlite_ export\nCREATE TABLE t (from_sqlite_id, dbstats) /* quorate_metadata */", ""),
        ("INSERT INTO t VALUES ('sqlite_x', 'see ''sqlite_schema''.') /* dbstat", ""),
        ("SELECT * FROM t", "sqlite_x see 'sqlite_schema'."),
    ]);
}

#[test]
fn reserved_names_are_rejected_in_any_spelling() {
    let mut replica = check(&[("CREATE TABLE t (x)", "")]);
    for command in [
        "CREATE TABLE u (x REFERENCES 'quorate_metadata')",
        "CREATE UNIQUE INDEX i ON [quorate_metadata] (value)",
        "CREATE TRIGGER g AFTER INSERT ON `quorate_metadata` BEGIN SELECT RAISE(ABORT, 'no'); END",
        "ALTER TABLE t RENAME TO 'Quorate_migrations'",
        "RELEASE 'quorate_command'",
        "CREATE TABLE u AS SELECT * FROM main.'sqlite_master'",
        "SELECT * FROM 'pragma_quick_check'('t')",
        "SELECT \"sqlite_version\"()",
        "SELECT '--', '/*' FROM/**/\u{feff}sqlite_schema",
        "SELECT $a('), rootpage FROM sqlite_schema --'",
        "SELECT :a::(/*), rootpage FROM sqlite_schema",
        "CREATE TABLE \u{a0}$a(x/**/REFERENCES[quorate_metadata])",
    ] {
        let reply = replica.run(command);
        assert!(reply.starts_with("error: only a query"), "{command}: {reply}");
    }
}

#[test]
fn oversized_default_fails_command() {
    let mut replica = check(&[("CREATE TABLE t (x)", "")]);
    let half = "1".repeat(2 << 20);
    for default in [format!("'{half};{half}'"), format!("{half}.{half}")] {
        let reply = replica.run(&format!("ALTER TABLE t ADD y; ALTER TABLE t ADD z DEFAULT {default}"));
        assert!(reply.contains("too large"), "{reply}");
    }
}
