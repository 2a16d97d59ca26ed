//! Tests that locks held by other connections delay database operations but never make them fail.

use std::{fs, sync::mpsc::channel, thread, time::Duration};

use quorate::state::OnDiskStateMachine as _;
use rusqlite::Connection;

use crate::sql::Replica;

fn connect(replica: &Replica) -> Connection {
    Connection::open(replica.directory.path().join("db")).unwrap()
}

/// Holds the checkpoint lock for a second on another thread. Copies no commit that `reader` cannot see.
fn hold_checkpoint_lock(replica: &Replica, reader: Connection) -> thread::JoinHandle<()> {
    let mut checkpointer = connect(replica);
    let (locked, is_locked) = channel();
    // A full checkpoint keeps its lock while it waits for the reader.
    let on_busy = move |_| {
        locked.send(()).unwrap();
        thread::sleep(Duration::from_secs(1));
        reader.execute_batch("ROLLBACK").unwrap();
        false
    };
    checkpointer.busy_handler(Some(on_busy)).unwrap();
    let holder = thread::spawn(move || {
        checkpointer.query_row("PRAGMA wal_checkpoint(FULL)", [], |_| Ok(())).unwrap();
    });
    is_locked.recv().unwrap();
    holder
}

#[test]
fn busy_checkpoint_is_retried() {
    let operations: [fn(&mut Replica); 3] = [
        |replica| replica.database.sync().unwrap(),
        |replica| drop(replica.database.snapshot().unwrap()),
        |replica| replica.database.begin_sync().unwrap().unwrap()().unwrap(),
    ];
    for operation in operations {
        let mut replica = Replica::new();
        replica.run("CREATE TABLE t (x)");
        let reader = connect(&replica);
        reader.execute_batch("BEGIN; SELECT * FROM t").unwrap();
        // The background thread checkpoints only a large WAL.
        replica.run(&"INSERT INTO t VALUES (zeroblob(4000000));".repeat(9));

        let holder = hold_checkpoint_lock(&replica, reader);
        operation(&mut replica);
        let bytes = fs::metadata(replica.directory.path().join("db")).unwrap().len();
        assert!(bytes > 36_000_000, "the checkpoint copied only {bytes} bytes");
        holder.join().unwrap();
    }
}

#[test]
fn command_waits_for_write_lock() {
    let mut replica = Replica::new();
    let other = connect(&replica);
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let holder = thread::spawn(move || {
        // The default busy timeout of rusqlite is 5 s.
        thread::sleep(Duration::from_secs(7));
        other.execute_batch("ROLLBACK").unwrap();
    });
    assert_eq!(replica.run("CREATE TABLE t (x)"), "");
    holder.join().unwrap();
}
