//! Tests that an on-disk state machine and its sessions recover correctly from any commit, and that commits
//! stay small.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;
use serde::Deserialize;

use super::*;
use crate::{
    consensus::{Entry, EntryId, LogIndex, Term},
    node::{Extension as _, StateMachine as _, internals::Timestamp},
    replica::test_support::{Host, ReplicaMachine},
    sessions::{Reply, SessionCommand, SessionId, SessionOptions, SessionResponse, stamp},
    state,
};

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Command {
    Insert(u64),
    /// Rolls the transaction back, like `INSERT OR ROLLBACK`.
    RollBack,
    /// Fails only in `commit`, like a deferred foreign key.
    InsertOrphan,
}

/// The row inserted by [`Command::InsertOrphan`].
const ORPHAN: u64 = u64::MAX;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Tables {
    rows: Vec<u64>,
    clock: Duration,
}

#[derive(Clone, Default)]
struct Committed {
    tables: Tables,
    metadata: BTreeMap<u32, Arc<[u8]>>,
}

/// An in-memory database that reports each commit to the test.
struct Database<const BATCHES: bool> {
    open: Tables,
    committed: Committed,
    on_commit: Arc<OnCommit>,
}

type OnCommit = dyn Fn(&Committed, u32) + Send + Sync;

impl<const BATCHES: bool> OnDiskStateMachine for Database<BATCHES> {
    type Command = Command;
    type Reply = Option<usize>;
    type Query = ();
    type Answer = ();
    type View = Tables;

    const BATCH_COMMITS: bool = BATCHES;

    fn apply(&mut self, command: Command) -> Result<Option<usize>, DatabaseError> {
        match command {
            Command::Insert(row) => self.open.rows.push(row),
            Command::InsertOrphan => self.open.rows.push(ORPHAN),
            Command::RollBack => self.open = self.committed.tables.clone(),
        }
        Ok(Some(self.open.rows.len()))
    }

    fn needs_own_commit(&self, command: &Command) -> bool {
        matches!(command, Command::RollBack)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.open.clock += passed;
        Ok(())
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Option<usize>>, DatabaseError> {
        if self.open.rows.contains(&ORPHAN) {
            self.open = self.committed.tables.clone();
            return Ok(Commit::Rejected(None));
        }
        self.committed.tables = self.open.clone();
        self.committed.metadata.insert(key, metadata.into());
        (self.on_commit)(&self.committed, key);
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.committed.metadata.get(&key).map(|metadata| metadata.to_vec()))
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn view(&self) -> Result<Tables, DatabaseError> {
        Ok(self.committed.tables.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let tables = state::encode(&self.committed.tables)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&tables))))
    }

    fn query(_: &Self::View, (): ()) -> Result<(), DatabaseError> {
        Ok(())
    }
}

/// Opens the database as it was at `commit`. Also returns the last entry that it contains.
fn recovered<const BATCHES: bool>(
    host: &Host,
    commit: Committed,
    on_commit: Arc<OnCommit>,
) -> (ReplicaMachine, EntryId) {
    // The library expects metadata exactly in a directory that was synced, and files after a sync.
    if !commit.metadata.is_empty() {
        let _absent = std::fs::remove_file(host.states().join("7-1.unfinished"));
    }
    let open = OnDisk::new(move |directory: &Path| {
        std::fs::write(directory.join("database"), "")?;
        let (open, committed, on_commit) = (commit.tables.clone(), commit.clone(), Arc::clone(&on_commit));
        Ok::<_, DatabaseError>(Database::<BATCHES> { open, committed, on_commit })
    });
    host.start(1, open)
}

/// Starts with the database as it was at `commit`, and applies the rest of `log` in batches of three entries.
fn run<const BATCHES: bool>(
    host: &Host,
    commit: Committed,
    log: &[Entry],
    on_commit: impl Fn(&Committed, u32) + Send + Sync + 'static,
) -> Result<ReplicaMachine, String> {
    let (mut machine, applied) = recovered::<BATCHES>(host, commit, Arc::new(on_commit));
    for batch in log[usize::try_from(applied.index.0).unwrap()..].chunks(3) {
        batch
            .iter()
            .try_for_each(|entry| machine.apply(entry.id, entry.data()).map(drop))
            .map_err(|reason| reason.to_string())?;
        machine.end_batch().map_err(|error| error.to_string())?;
    }
    machine.sync().unwrap();
    Ok(machine)
}

/// Returns a log with these commands. Log time advances by 2 ms on every other entry.
fn log_of(commands: impl IntoIterator<Item = SessionCommand>) -> Vec<Entry> {
    let entry = |(index, command): (u64, SessionCommand)| {
        let timestamp = Timestamp { term: Term(1), elapsed_ms: index / 2 * 2 };
        Entry::command(EntryId::new(1, index), stamp(command.encode(), timestamp))
    };
    (1..).zip(commands).map(entry).collect()
}

const SESSION: SessionId = SessionId { index: LogIndex(1), nonce: 7 };

/// Returns the command that opens [`SESSION`] when it is the first log entry.
fn open() -> SessionCommand {
    let options = SessionOptions { window: u64::MAX, ..SessionOptions::default() };
    SessionCommand::Open { nonce: SESSION.nonce, options }
}

fn apply(sequence: u64, first_outstanding: u64, command: Command) -> SessionCommand {
    let command = state::encode(&command).unwrap();
    SessionCommand::Apply { session: SESSION, sequence, first_outstanding, is_ordered: true, command }
}

/// Returns a log with many duplicate commands and expiring sessions.
fn random_log(may_fail: bool) -> Vec<Entry> {
    let mut random = Pcg64::seed_from_u64(1);
    let options = SessionOptions { timeout: Duration::from_millis(40), ..SessionOptions::default() };
    let draw = |number: u64| {
        let command = match random.random_range(0..6) {
            0 if may_fail => Command::RollBack,
            1 if may_fail => Command::InsertOrphan,
            _ => Command::Insert(number),
        };
        match random.random_range(0..5) {
            0 => SessionCommand::Open { nonce: number, options },
            _ => apply(number / 2 + random.random_range(0..4), number / 8, command),
        }
    };
    log_of([open()].into_iter().chain((0..160).map(draw)))
}

fn continues_from_each_commit<const BATCHES: bool>() {
    let (host, log) = (Host::new(), random_log(!BATCHES));
    let commits = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&commits);
    let on_commit = move |commit: &Committed, key| seen.lock().push((commit.clone(), key));
    let whole = run::<BATCHES>(&host, Committed::default(), &log, on_commit).unwrap();
    let (tables, everything) = (whole.view::<Tables>(), whole.snapshot_bytes());
    assert_eq!(tables.clock, Duration::from_millis(160), "rollbacks must not undo elapsed time");
    assert!(commits.lock().iter().filter(|(_, key)| *key == 0).count() > 1, "the journal restarted at key 0");
    for (number, (commit, _)) in commits.lock().drain(..).enumerate() {
        let restarted = run::<BATCHES>(&host, commit, &log, |_, _| {}).unwrap();
        assert!(restarted.snapshot_bytes() == everything, "after a restart from commit {number}");
    }
}

#[test]
fn restart_from_any_command_commit_gives_the_same_state_and_replies() {
    continues_from_each_commit::<false>();
}

#[test]
fn restart_from_any_batch_commit_gives_the_same_state_and_replies() {
    continues_from_each_commit::<true>();
}

#[test]
fn retry_after_a_restart_gets_the_reply_of_the_rejected_commit() {
    let host = Host::new();
    let order = |command| apply(1, 1, command);
    let last = Arc::new(Mutex::new(Committed::default()));
    let seen = Arc::clone(&last);
    let log = log_of([open(), order(Command::InsertOrphan)]);
    let on_commit = move |commit: &Committed, _| *seen.lock() = commit.clone();
    run::<false>(&host, Committed::default(), &log, on_commit).unwrap();
    let mut machine = recovered::<false>(&host, last.lock().clone(), Arc::new(|_, _| {})).0;
    let again = machine.apply_next(order(Command::Insert(1)).encode()).unwrap();
    assert_eq!(again, Some(SessionResponse::Applied(Reply::User(state::encode(&None::<usize>).unwrap()))));
}

#[test]
fn rejected_batch_commit_fails_state_machine() {
    let (host, log) = (Host::new(), log_of([open(), apply(1, 1, Command::InsertOrphan)]));
    let mut machine = run::<true>(&host, Committed::default(), &log, |_, _| {}).unwrap();
    let failure = machine.extension().unwrap().failure().unwrap();
    assert!(failure.message.contains("not in a batch of `BATCH_COMMITS`"), "{failure}");
}

#[test]
fn commit_metadata_does_not_grow_with_session_table() {
    const COMMANDS: u64 = 5_000;
    let host = Host::new();
    let unacknowledged = (0..COMMANDS).map(|sequence| apply(sequence, 0, Command::RollBack));
    let log = log_of([open()].into_iter().chain(unacknowledged));
    let written = Arc::new(Mutex::new(0));
    let total = Arc::clone(&written);
    let on_commit = move |commit: &Committed, key| *total.lock() += commit.metadata[&key].len() as u64;
    run::<false>(&host, Committed::default(), &log, on_commit).unwrap();
    // The complete table ends up with more than 20,000 bytes.
    let per_command = *written.lock() / COMMANDS;
    assert!(per_command < 300, "{per_command} bytes per command");
}

#[test]
fn initial_migration_commits_with_first_entry() {
    let (host, last) = (Host::new(), Arc::new(Mutex::new(Committed::default())));
    let kept = Arc::clone(&last);
    let on_commit: Arc<OnCommit> = Arc::new(move |commit, _| *kept.lock() = commit.clone());
    let mut machine = recovered::<false>(&host, Committed::default(), Arc::clone(&on_commit)).0;
    machine.require_migration();
    let first = EntryId::new(1, 1);
    machine.intercept(&Entry::noop(first)).unwrap();
    machine.end_batch().unwrap();
    let commit = last.lock().clone();
    assert_eq!(recovered::<false>(&host, commit, on_commit).1, first);
}

#[test]
fn rollback_in_its_own_transaction_keeps_earlier_commands_of_the_batch() {
    let host = Host::new();
    // No time passes before the third entry, so only the open batch requires a commit before it.
    let log = log_of([open(), apply(1, 1, Command::Insert(7)), apply(2, 1, Command::RollBack)]);
    let machine = run::<true>(&host, Committed::default(), &log, |_, _| {}).unwrap();
    assert_eq!(machine.view::<Tables>().rows, [7]);
}
