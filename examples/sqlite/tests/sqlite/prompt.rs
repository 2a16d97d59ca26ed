//! Tests the prompt with piped input.

use crate::processes::{addresses, assert_running, prompt, start, wait_until};

/// Runs each input against a table `d` containing the rows 1 and 2, then checks the error and the resulting
/// rows.
fn check(cases: &[(&str, Option<&str>, &str)]) {
    let data = tempfile::tempdir().unwrap();
    let addresses = addresses();
    let mut servers = [start(data.path(), &addresses[..1], 0)];
    let run = |input| prompt(&["--servers", &addresses[0]], input);
    wait_until("the server responds", || {
        assert_running(data.path(), &mut servers);
        run("SELECT 1;").is_ok()
    });
    for (input, error, rows) in cases {
        run("DROP TABLE IF EXISTS d; CREATE TABLE d (x); INSERT INTO d VALUES (1), (2);").unwrap();
        let result = run(input);
        assert_eq!(run("SELECT group_concat(x) FROM d;").unwrap().trim_end(), *rows, "{input}");
        assert_eq!(result.is_err(), error.is_some(), "{input}: {result:?}");
        if let (Err(shown), Some(words)) = (result, error) {
            assert!(shown.contains(words), "{input}: {shown}");
        }
    }
}

#[test]
fn statement_runs_only_when_complete() {
    let trigger = "CREATE TRIGGER g AFTER INSERT ON d BEGIN
        SELECT CASE 1 WHEN 1 THEN 2 END;
        DELETE FROM d WHERE x = 1;
        END;
        INSERT INTO d VALUES (3);";
    check(&[
        ("DELETE FROM d\nWHERE x=1;", None, "2"),
        ("DELETE FROM d -- all;\n/* or;\nnot; */ WHERE x=1; -- it's done", None, "2"),
        ("DELETE FROM d AS [a;]\nWHERE \"a;\".x = 1 AND `a;`.x = 1;", None, "2"),
        ("INSERT INTO d VALUES ('é'';\n.migrate b;');", None, "1,2,é';\n.migrate b;"),
        (trigger, None, "2,3"),
        ("DELETE FROM d", Some("incomplete"), "1,2"),
        ("DELETE FROM d /* ;", Some("incomplete"), "1,2"),
        ("DELETE FROM d\0 WHERE x=1;", Some("NUL byte"), "1,2"),
    ]);
}

#[test]
fn transaction_is_atomic() {
    check(&[
        ("BEGIN;\nDELETE FROM d;\nROLLBACK;", None, "1,2"),
        ("BEGIN\nDELETE FROM d\nROLLBACK", Some("incomplete"), "1,2"),
        ("BEGIN;\nDELETE FROM d;", Some("incomplete"), "1,2"),
        ("begin immediate transaction;\nDELETE FROM d;\nINSERT INTO d VALUES (3);\nend;", None, "3"),
        ("BEGIN;\nDELETE FROM d;\nnonsense;\nCOMMIT;", Some("syntax"), "1,2"),
        ("BEGIN\nSELECT 1;\nDELETE FROM d;\nCOMMIT;", Some("line 4"), "1,2"),
        ("INSERT INTO d VALUES (3); BEGIN; DELETE FROM d; ROLLBACK;", None, "1,2,3"),
        ("SAVEPOINT s;\nDELETE FROM d;\nROLLBACK TO s;\nUPDATE d SET x = 3;\nRELEASE [S];", None, "3,3"),
        ("SAVEPOINT s;\nSAVEPOINT t;\nDELETE FROM d;\nRELEASE t;", Some("incomplete"), "1,2"),
        ("ROLLBACK;", Some("one transaction"), "1,2"),
    ]);
}

#[test]
fn migration_may_span_lines() {
    let migration = ".migrate m\nBEGIN;\nDELETE FROM d\nWHERE x=1;\nINSERT INTO d VALUES (3);\nCOMMIT;";
    check(&[
        (".migrate m", Some("incomplete"), "1,2"),
        (".migrate m BEGIN;\nDELETE FROM d;\nROLLBACK;", None, "1,2"),
        (migration, None, "2,3"),
        (migration, None, "1,2"),
        (".migrate m SELECT 1; DELETE FROM d;", None, "1,2"),
    ]);
}

#[test]
fn piped_input_stops_at_the_first_error() {
    check(&[
        ("INSERT INTO d VALUES (3);\nnonsense;\nDELETE FROM d;", Some("line 2"), "1,2,3"),
        ("nonsense; DELETE FROM d;", Some("syntax"), "1,2"),
    ]);
}

#[test]
fn statements_that_depend_on_triggers_take_effect() {
    let drop_trigger = "CREATE TRIGGER g AFTER INSERT ON d BEGIN DELETE FROM d; END;
        DROP TRIGGER IF EXISTS g;
        INSERT INTO d VALUES (3);";
    let write_to_view = "CREATE VIEW v AS SELECT x FROM d;
        CREATE TRIGGER h INSTEAD OF INSERT ON v BEGIN INSERT INTO d VALUES (new.x); END;
        INSERT INTO v VALUES (3);";
    check(&[
        (drop_trigger, None, "1,2,3"),
        (&drop_trigger.replace("IF EXISTS", ""), None, "1,2,3"),
        (write_to_view, None, "1,2,3"),
        ("DROP TRIGGER IF EXISTS missing;", None, "1,2"),
        ("PRAGMA query_only = OFF;", Some("PRAGMA"), "1,2"),
    ]);
}
