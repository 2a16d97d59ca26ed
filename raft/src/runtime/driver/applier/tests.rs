//! Batches and their responses, and state machines that panic.

use std::{
    future::Future,
    io::Read,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Wake},
    time::Duration,
};

use bytes::Bytes;
use crossbeam_channel::unbounded;

use super::*;
use crate::{
    consensus::{
        Entries, Entry, EntryId, MemStorage, Membership, SnapshotData, SnapshotWriter, StorageWriter as _,
    },
    env::sync::Mutex,
    runtime::{
        Completion, Outcome, Ticket, UnknownReason, driver::snapshot::compaction::Compaction,
        request::completion::ReplySender,
    },
    state_machine::{ApplyError, RestoreError, UnknownCommand},
};

const SNAPSHOT_TAKES: Duration = Duration::from_millis(2);

/// Counts commands. Panics at the command `panic`, and does not know the command `newer`.
#[derive(Default)]
struct Counter {
    count: usize,
    batches: Arc<AtomicUsize>,
}

impl StateMachine for Counter {
    type Response = usize;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> usize {
        assert_ne!(&**command, b"panic", "it was told to");
        if &**command == b"slow" {
            std::thread::sleep(SNAPSHOT_TAKES);
        }
        self.count += 1;
        self.count
    }

    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<usize, ApplyError> {
        if &**command == b"newer" {
            return Err(UnknownCommand::new("it is of a newer version").into());
        }
        Ok(self.apply(index, command))
    }

    fn end_batch(&mut self) {
        self.batches.fetch_add(1, Ordering::Relaxed);
    }

    fn query(&self, (): ()) -> usize {
        self.count
    }

    fn snapshot(&self) -> SnapshotWriter {
        std::thread::sleep(SNAPSHOT_TAKES);
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        Err(RestoreError::new("of another version"))
    }
}

fn client() -> (ReplySender, Ticket<usize>) {
    let (mut completion, ticket) = Completion::ticket();
    completion.mark_in_doubt();
    (completion.into(), ticket)
}

/// Returns entries with these commands, beginning at index `first`, and the tickets of the clients that wait for some
/// of them.
fn batch(first: u64, commands: &[&'static str], awaited: Vec<(u64, ReplySender)>) -> CommittedEntries {
    let ids = (first..).map(|index| EntryId::new(1, index));
    let entries: Vec<_> = ids.zip(commands).map(|(id, command)| Entry::command(id, *command)).collect();
    let mut batch = CommittedEntries::EMPTY;
    for (index, client) in awaited {
        let begin = usize::try_from(index - first).unwrap();
        batch.add_client(&entries[begin..begin + client.count()], client);
    }
    batch.runs.push(Entries::try_from(entries).unwrap());
    batch
}

fn apply(first: u64, commands: &[&'static str], awaited: Vec<(u64, ReplySender)>) -> ApplyJob {
    ApplyJob::Apply(batch(first, commands, awaited))
}

fn query() -> (ApplyJob, Ticket<usize>) {
    let (client, ticket) = client();
    (ApplyJob::Answer(vec![(Questions::one(()), client)]), ticket)
}

#[test]
fn each_client_gets_the_response_to_its_own_entry() {
    let (first, mut to_first) = client();
    let (second, mut to_second) = client();
    let jobs = [apply(1, &["a", "b", "c"], vec![(2, first)]), apply(4, &["d", "e"], vec![(5, second)])];
    let report = Applier::new(Counter::default()).run(jobs).unwrap();
    assert_eq!(to_first.try_take(), Some(Outcome::Applied(2)));
    assert_eq!(to_second.try_take(), Some(Outcome::Applied(5)));
    assert_eq!((report.applied, report.entries, report.responses), (Some(LogIndex(5)), 5, 2));
}

#[test]
fn a_client_gets_the_responses_to_all_commands_that_it_waits_for() {
    let (together, mut to_together) = Completion::<usize>::many(4);
    let mut together = ReplySender::from(together);
    let (alone, mut to_alone) = client();
    let clients = vec![(2, together.split_front(2)), (4, alone), (6, together.split_front(1))];
    let mut applier = Applier::new(Counter::default());
    let report = applier.run([apply(1, &["a", "b", "c", "d", "e", "f"], clients)]).unwrap();
    assert_eq!((report.responses, to_alone.try_take()), (4, Some(Outcome::Applied(4))));
    assert_eq!(to_together.try_take(), None, "one of its commands is not applied yet");
    applier.run([apply(7, &["g", "h"], vec![(7, together)])]).unwrap();
    assert_eq!(to_together.try_take(), Some(Outcome::Applied(vec![2, 3, 6, 7])));
}

#[test]
fn a_batch_that_exceeds_its_time_slice_is_continued_with_the_right_clients() {
    let (together, mut to_together) = Completion::<usize>::many(2);
    let ((alone, mut to_alone), (query, mut to_query)) = (client(), query());
    let jobs = [apply(1, &["slow"; 4], vec![(1, together.into()), (4, alone)]), query];
    let (mut applier, mut jobs) = (Applier::new(Counter::default()), jobs.into_iter());
    for (index, responses) in [(1, 1), (2, 1), (3, 0), (4, 1)] {
        let report = applier.run_for(&mut jobs, SNAPSHOT_TAKES / 2).unwrap();
        assert_eq!((report.applied, report.responses), (Some(LogIndex(index)), responses));
        assert!(applier.has_backlog() && report.behind >= SNAPSHOT_TAKES * u32::try_from(index).unwrap());
    }
    assert_eq!(to_together.try_take(), Some(Outcome::Applied(vec![1, 2])));
    assert_eq!((to_alone.try_take(), to_query.try_take()), (Some(Outcome::Applied(4)), None));
    assert_eq!(applier.run_for(&mut jobs, SNAPSHOT_TAKES / 2).unwrap().behind, Duration::ZERO);
    assert!(to_query.try_take() == Some(Outcome::Applied(4)) && !applier.has_backlog());
}

#[test]
fn queries_that_were_made_together_are_answered_together() {
    let (many, mut to_many) = Completion::<usize>::many(3);
    let (one, mut to_one) = client();
    let queries = vec![(Questions::many(vec![(), (), ()]), many.into()), (Questions::one(()), one)];
    let report = Applier::new(Counter::default()).run([ApplyJob::Answer(queries)]).unwrap();
    assert_eq!(report.answers, 4);
    assert_eq!(to_many.try_take(), Some(Outcome::Applied(vec![0, 0, 0])));
    assert_eq!(to_one.try_take(), Some(Outcome::Applied(0)));
}

#[test]
fn jobs_that_nothing_stands_between_are_one_batch_that_ends_before_its_responses() {
    let counter = Counter::default();
    let batches = Arc::clone(&counter.batches);
    let (told, ended) = unbounded();
    let tell = |_| {
        let (told, batches) = (told.clone(), Arc::clone(&batches));
        let tell = move |_| told.send(batches.load(Ordering::Relaxed)).unwrap();
        Completion::<usize>::callback(tell).into()
    };
    let jobs = [apply(1, &["a"], vec![(1, tell(1))]), apply(2, &["b"], vec![(2, tell(2))])];
    let report = Applier::new(counter).run(jobs).unwrap();
    assert_eq!((report.batches, ended.try_iter().collect::<Vec<_>>()), (1, vec![1, 1]));
}

#[test]
fn a_query_knows_what_was_handed_out_before_it_and_nothing_later() {
    let (before, mut to_before) = query();
    let (between, mut to_between) = query();
    let mut applier = Applier::new(Counter::default());
    let report = applier.run([before, apply(1, &["a", "b"], vec![]), between, apply(3, &["c"], vec![])]);
    assert_eq!(report.map(|report| (report.answers, report.batches)).unwrap(), (2, 2));
    assert_eq!(to_before.try_take(), Some(Outcome::Applied(0)));
    assert_eq!(to_between.try_take(), Some(Outcome::Applied(2)));
}

#[test]
fn i3_a_panic_leaves_nobody_waiting_and_the_state_machine_alone() {
    let (clients, tickets): (Vec<_>, Vec<_>) = (1..=3).map(|_| client()).unzip();
    let mut applier = Applier::new(Counter::default());
    let awaited = (1..=3).zip(clients).collect();
    let (behind, to_behind) = query();
    let reason = applier.run([apply(1, &["a", "panic", "b"], awaited), behind]).err().unwrap();
    assert!(matches!(reason, StopReason::CommandPanicked { index: LogIndex(2), .. }), "{reason}");
    for mut ticket in tickets.into_iter().chain([to_behind]) {
        assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    }
    assert!(applier.run([apply(4, &["c"], vec![])]).is_err());
    assert_eq!(applier.state_machine().count, 1);
}

#[test]
fn a_snapshot_that_is_not_understood_is_the_end() {
    let mut applier = Applier::new(Counter::default());
    let restore = ApplyJob::Restore { last: EntryId::new(1, 9), data: SnapshotData::default() };
    let reason = applier.run([restore]).err().unwrap();
    assert!(matches!(reason, StopReason::Restore(_)), "{reason}");
}

#[test]
fn who_is_given_up_is_told_at_once_and_not_again() {
    let mut applier = Applier::new(Counter::default());
    let clients = applier.clients();
    let (client, mut ticket) = client();
    applier
        .apply(
            batch(1, &["a"], vec![(1, client)]),
            &mut TimeSlice::new(Duration::MAX),
            &mut ApplyReport::default(),
        )
        .unwrap();
    assert_eq!(ticket.try_take(), None, "the batch has not ended");
    clients.give_up();
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    applier.end_batch(&mut ApplyReport::default()).unwrap();
}

/// Checks, when it is woken, whether the ticket of another client has its outcome.
struct Neighbour {
    ticket: Mutex<Ticket<usize>>,
    found: Mutex<Option<Outcome<usize>>>,
}

impl Wake for Neighbour {
    fn wake(self: Arc<Self>) {
        *self.found.lock() = self.ticket.lock().try_take();
    }
}

#[test]
fn all_of_a_batch_are_told_before_the_first_one_is_woken() {
    let (first, mut to_first) = client();
    let (second, to_second) = client();
    let neighbour = Arc::new(Neighbour { ticket: Mutex::new(to_second), found: Mutex::default() });
    let waker = Arc::clone(&neighbour).into();
    assert!(Pin::new(&mut to_first).poll(&mut Context::from_waker(&waker)).is_pending());
    let jobs = [apply(1, &["a", "b"], vec![(1, first), (2, second)])];
    Applier::new(Counter::default()).run(jobs).unwrap();
    assert_eq!(neighbour.found.lock().take(), Some(Outcome::Applied(2)));
    assert_eq!(to_first.try_take(), Some(Outcome::Applied(1)));
}

#[test]
fn it_reports_how_long_the_state_machine_took_to_begin_a_snapshot() {
    let saver = MemStorage::with_voters([]).snapshot_saver();
    let request = Compaction::new(0, 1, LogIndex::ZERO, LogIndex::ZERO, saver)
        .request(EntryId::default(), Membership::default());
    let mut applier = Applier::new(Counter::default());
    let report = applier.run([ApplyJob::BeginSnapshot(request)]).unwrap();
    assert!(report.times.of(TimedCall::Snapshot) >= SNAPSHOT_TAKES, "{:?}", report.times);
}

#[test]
fn a_committed_command_that_is_not_known_ends_the_state_machine_before_it_differs() {
    let (before, mut to_before) = client();
    let (newer, mut to_newer) = client();
    let mut applier = Applier::new(Counter::default());
    let jobs = [apply(1, &["a", "newer", "b"], vec![(1, before), (2, newer)])];
    let Err(reason) = applier.run(jobs) else { panic!("it goes on") };
    assert!(matches!(reason, StopReason::UnknownCommand { index: LogIndex(2), .. }), "{reason}");
    assert!(reason.to_string().contains("update this server"), "{reason}");
    assert_eq!(applier.state_machine().count, 1);
    for ticket in [&mut to_before, &mut to_newer] {
        assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    }
    assert!(applier.run([apply(3, &["b"], vec![])]).is_err(), "nor does it skip the command later");
}
