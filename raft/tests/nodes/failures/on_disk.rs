//! Tests states on disk that panic or return errors.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use quorate::typed::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine};

use super::*;

/// `apply` returns an error for this number.
const DUPLICATE: u64 = 1_000;

/// `commit` returns an error while the rows contain this number.
const DANGLING: u64 = 1_001;

/// Rows in a file, which each commit replaces.
struct Table<const BATCHES: bool> {
    path: PathBuf,
    rows: List,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl<const BATCHES: bool> Table<BATCHES> {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join("rows");
        let (rows, metadata) =
            if path.exists() { typed::decode(&fs::read(&path)?)? } else { Default::default() };
        Ok(Self { path, rows, metadata })
    }
}

impl<const BATCHES: bool> OnDiskStateMachine for Table<BATCHES> {
    type Command = Command;
    type Reply = usize;
    type View = Vec<u64>;
    const BATCH_COMMITS: bool = BATCHES;

    fn apply(&mut self, command: Command) -> Result<usize, DatabaseError> {
        let rows = self.rows.apply(command);
        if self.rows.numbers.contains(&DUPLICATE) { Err("UNIQUE constraint failed".into()) } else { Ok(rows) }
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<usize>, DatabaseError> {
        if self.rows.numbers.contains(&DANGLING) {
            return Err("FOREIGN KEY constraint failed".into());
        }
        self.metadata.insert(key, metadata.to_vec());
        fs::write(&self.path, typed::encode(&(self.rows.clone(), self.metadata.clone()))?)?;
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn view(&self) -> Result<Vec<u64>, DatabaseError> {
        Ok(self.rows.numbers.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        Err("these tests need no snapshot".into())
    }
}

/// Has each of these numbers fail with its message, and skips it. The rows in between must survive that, and restarts.
fn rows_survive<const BATCHES: bool>(failing: &[(u64, &str)]) {
    let site = Site::new();
    let start = || {
        let server = Server::open(site.data.path()).configure(|config| config.disk.segment_bytes = 1 << 20);
        server.start(OnDisk::new(Table::<BATCHES>::open)).unwrap().with_timeout(PATIENCE)
    };
    let (mut server, mut rows) = (start(), Vec::new());
    for (row, (number, message)) in (1..).zip(failing) {
        // With a leader and an open session, the next two commands keep their order.
        server.call(Command::Push(0)).unwrap();
        let mut calls = [row, *number].map(|number| server.call_async(Command::Push(number)));
        rows.extend([0, row]);
        assert_eq!(
            calls[0].wait(PATIENCE),
            Ok(rows.len()),
            "it is acknowledged, even in the batch that fails"
        );
        let failure = failure_of(&server);
        assert_eq!((&failure.method[..], &failure.message[..]), ("apply", *message));
        assert!(!failure.to_string().contains("disk"), "{failure}");
        server.group(format!("created while it is halted {row}")).start(()).unwrap();
        // Neither the stop nor anything before it may commit the half-changed state.
        server.stop().unwrap();
        drop((calls, server));
        server = start();
        assert_eq!(failure_of(&server).index, failure.index);
        assert_refused(server.skip(failure.index - 1).wait(PATIENCE), "has applied index");
        server.skip(failure.index).wait(PATIENCE).unwrap();
        assert_eq!(read_when_healed(&server, Vec::clone), rows);
        wait_until("the status shows that too", || server.status().failure.is_none());
    }
    drop(server);
    let server = start();
    assert_eq!(read_when_healed(&server, Vec::clone), rows);
    assert_eq!(server.groups().len(), failing.len());
}

#[test]
fn an_error_of_a_command_or_of_its_commit_names_the_index_and_can_be_skipped() {
    rows_survive::<false>(&[
        (POISON, "an unlucky number"),
        (DUPLICATE, "UNIQUE constraint failed"),
        (DANGLING, "FOREIGN KEY constraint failed"),
    ]);
}

#[test]
fn commands_before_the_failure_in_the_same_transaction_are_applied_again() {
    rows_survive::<true>(&[(POISON, "an unlucky number"), (DUPLICATE, "UNIQUE constraint failed")]);
}
