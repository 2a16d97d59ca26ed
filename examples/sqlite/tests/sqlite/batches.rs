//! Tests that replies and state do not depend on batch boundaries, which differ between servers.

use std::{env, fs};

use quorate::state::{Commit, Digest, OnDiskStateMachine as _};
use sqlite_example::Command;

use crate::{
    execute, sql,
    sql::{Replica, run_on_small_disk},
    text,
};

impl Replica {
    /// Applies the commands as one batch, as the library does. Returns their replies.
    fn run_batch(&mut self, commands: &[Command]) -> Vec<String> {
        let mut replies = Vec::new();
        for command in commands {
            let has_own_commit = self.database.needs_own_commit(command);
            if has_own_commit {
                self.end_batch();
            }
            let mut reply = self.database.apply(command.clone()).unwrap();
            if has_own_commit && let Commit::Rejected(instead) = self.database.commit(1, b"").unwrap() {
                reply = instead;
            }
            replies.push(text(reply));
        }
        self.end_batch();
        replies
    }

    fn end_batch(&mut self) {
        assert!(matches!(self.database.commit(1, b"").unwrap(), Commit::Done), "a batch was rejected");
    }
}

/// Runs the commands, ending a batch after each one whose bit is set in `ends`. Returns the replies and the
/// final digest.
fn run_split(schema: &str, commands: &[Command], ends: u32) -> (Vec<String>, Digest) {
    let mut replica = Replica::new();
    assert_eq!(replica.run(schema), "");
    // Deferred keys in the schema must also be detected after a restart.
    let mut replica = replica.reopen();
    let mut replies = Vec::new();
    let mut begin = 0;
    for end in 1..=commands.len() {
        if ends & (1 << (end - 1)) != 0 || end == commands.len() {
            replies.extend(replica.run_batch(&commands[begin..end]));
            begin = end;
        }
    }
    (replies, replica.digest())
}

/// Checks every way to split the commands into batches. Each case gives the expected reply or a substring of
/// the expected error.
fn check_splits(schema: &str, cases: &[(Command, &str)]) {
    let commands: Vec<_> = cases.iter().map(|(command, _)| command.clone()).collect();
    let singly = run_split(schema, &commands, u32::MAX);
    for ((command, expected), reply) in cases.iter().zip(&singly.0) {
        let fits = match expected.strip_prefix("error: ") {
            Some(words) => reply.starts_with("error: ") && reply.contains(words),
            None => reply == expected,
        };
        assert!(fits, "{command:?}: {reply}");
    }
    for ends in 0..1 << (commands.len() - 1) {
        assert_eq!(run_split(schema, &commands, ends), singly, "batches end at {ends:#b}");
    }
}

fn check(schema: &str, cases: &[(&str, &str)]) {
    check_splits(schema, &Vec::from_iter(cases.iter().map(|(text, reply)| (execute(text), *reply))));
}

const TABLE: &str = "CREATE TABLE a (id INTEGER PRIMARY KEY)";
const CHILDREN: &str = "CREATE TABLE b (a REFERENCES a DEFERRABLE INITIALLY DEFERRED)";

#[test]
fn later_command_cannot_fix_deferred_key_violation() {
    check(
        &format!("{TABLE}; {CHILDREN}"),
        &[
            ("INSERT INTO a VALUES (1)", ""),
            ("INSERT INTO b VALUES (2)", "error: FOREIGN KEY"),
            ("INSERT INTO a VALUES (2)", ""),
            ("DROP TABLE b", ""),
            ("INSERT INTO a VALUES (3); SELECT * FROM a", "1 2 3"),
        ],
    );
}

#[test]
fn deferred_key_is_enforced_once_declared() {
    check(
        TABLE,
        &[
            ("INSERT INTO a VALUES (1)", ""),
            (&format!("{CHILDREN}; INSERT INTO b VALUES (2)"), "error: FOREIGN KEY"),
            ("CREATE TABLE c (x); ALTER TABLE c ADD a REFERENCES a DEFERRABLE INITIALLY Deferred", ""),
            ("INSERT INTO c VALUES (0, 2)", "error: FOREIGN KEY"),
            ("INSERT INTO a VALUES (2); SELECT * FROM a", "1 2"),
        ],
    );
}

#[test]
fn transaction_rollback_preserves_earlier_commands() {
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
    check(
        &format!("{TABLE}; CREATE TRIGGER no BEFORE DELETE ON a BEGIN SELECT RAISE(ROLLBACK, 'never'); END"),
        &[
            ("CREATE TABLE r (x); INSERT INTO r VALUES (random()); INSERT INTO a VALUES (1)", ""),
            ("INSERT INTO a VALUES (2); INSERT OR ROLLBACK INTO a VALUES (1)", "error: UNIQUE"),
            ("INSERT INTO a VALUES (NULL); SELECT last_insert_rowid(), changes()", "2 1"),
            ("INSERT INTO a VALUES (4); DELETE FROM a", "error: never"),
            ("SELECT last_insert_rowid(), changes(), * FROM a", "0 0 1 0 0 2"),
        ],
    );
    check(
        TABLE,
        &[
            ("INSERT INTO a VALUES (1)", ""),
            (&format!("{endless} INSERT INTO a SELECT max(i) FROM n"), "error: too many steps"),
            ("SELECT * FROM a", "1"),
        ],
    );
}

#[test]
fn other_errors_undo_only_their_command() {
    let migrate = |text| Command::Migrate("first".to_owned(), sql(text, 1));
    check_splits(
        TABLE,
        &[
            (execute("INSERT INTO a VALUES (1)"), ""),
            (execute("INSERT OR FAIL INTO a VALUES (2), (1)"), "error: UNIQUE"),
            (migrate("CREATE TABLE m (x); nonsense"), "error: syntax"),
            (migrate("CREATE TABLE m (x); SELECT 'done'"), "done"),
            (execute("INSERT OR ROLLBACK INTO a VALUES (1)"), "error: UNIQUE"),
            (migrate("CREATE TABLE m (x); SELECT 'done'"), ""),
        ],
    );
}

#[test]
fn step_count_ignores_earlier_schema_change() {
    let schema: String = (0..300).map(|table| format!("CREATE TABLE t{table} (x);")).collect();
    // After a schema change in the same transaction, each rollback would reload the whole schema.
    let rollbacks = "ROLLBACK TO s; DELETE FROM t1;".repeat(20);
    let nearly_all_steps = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 624375)
                            INSERT INTO t0 SELECT count(*) FROM n";
    check(
        &schema,
        &[("CREATE TABLE other (x)", ""), (&format!("SAVEPOINT s; {rollbacks} {nearly_all_steps}"), "")],
    );
}

#[test]
fn savepoints_are_scoped_to_their_command() {
    check(
        TABLE,
        &[
            ("SAVEPOINT s; INSERT INTO a VALUES (1)", ""),
            ("ROLLBACK TO s", "error: no such savepoint"),
            ("INSERT INTO a VALUES (2); RELEASE \"QUORATE_command\"; nonsense", "error: only a query"),
            ("SAVEPOINT t; INSERT INTO a VALUES (3); RELEASE t; nonsense", "error: syntax"),
            ("SELECT * FROM a", "1"),
        ],
    );
}

#[test]
fn exhausted_autoincrement_is_not_mistaken_for_full_disk() {
    check(
        "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, x UNIQUE)",
        &[
            ("INSERT INTO t (x) VALUES ('a')", ""),
            ("INSERT OR IGNORE INTO t VALUES (9223372036854775807, 'a')", ""),
            ("INSERT INTO t (x) VALUES ('b')", "error: AUTOINCREMENT"),
            ("SELECT * FROM t", "1 a"),
        ],
    );
}

#[test]
fn full_disk_during_batch_is_fatal() {
    if env::var_os("QUORATE_SMALL_DISK").is_none() {
        return run_on_small_disk("full_disk_during_batch_is_fatal");
    }
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)";
    // The large insert fails during execution, and the small one at commit.
    for rows in ["100", "15"] {
        let mut replica = Replica::new();
        replica.run("CREATE TABLE u (x)");
        let before = replica.digest();
        replica.database.apply(execute("INSERT INTO u VALUES (1)")).unwrap().unwrap();
        let fill = execute(&format!(
            "{} INSERT INTO u SELECT randomblob(100000) FROM n",
            numbers.replace('?', rows)
        ));
        let error = match replica.database.apply(fill) {
            Ok(reply) => {
                assert_eq!(text(reply), "");
                replica.database.commit(1, b"").unwrap_err()
            }
            Err(error) => error,
        };
        assert!(error.to_string().contains("disk is full"), "{rows}: {error}");
        assert_eq!(replica.reopen().digest(), before);
    }
}

#[test]
fn wal_resets_under_continuous_commits() {
    let mut replica = Replica::new();
    replica.run("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    for _ in 0..12 {
        let sync = std::thread::spawn(replica.database.begin_sync().unwrap().unwrap());
        let mut commits = 0;
        while commits < 10 || !sync.is_finished() {
            replica.run(if commits < 10 {
                "REPLACE INTO t VALUES (1, randomblob(1000000))"
            } else {
                "SELECT 1"
            });
            commits += 1;
        }
        sync.join().unwrap().unwrap();
    }
    let bytes = fs::metadata(replica.directory.path().join("db-wal")).unwrap().len();
    assert!(bytes < 90 << 20, "the WAL has {bytes} bytes");
}
