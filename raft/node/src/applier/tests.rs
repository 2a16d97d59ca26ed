//! Tests for batching, response delivery and state machine panics.

use std::{
    future::Future,
    io::Read,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Wake},
    time::Duration,
};

use bytes::Bytes;
use crossbeam_channel::unbounded;

use super::*;
use crate::{
    BoxError, Ticket, UnknownCommand,
    consensus::Entry,
    state_machine::StateMachine,
    tests::{Extended, many, one, queue_of},
};

const SLOW: Duration = Duration::from_millis(2);

/// Counts commands. Panics on the command `panic`, and reports the command `newer` as unknown.
#[derive(Default)]
struct Counter {
    count: usize,
}

impl StateMachine for Counter {
    type Reply = usize;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<usize, BoxError> {
        assert_ne!(&**command, b"panic", "injected panic");
        if &**command == b"newer" {
            return Err(UnknownCommand::new("requires a newer version").into());
        }
        if &**command == b"slow" {
            std::thread::sleep(SLOW);
        }
        self.count += 1;
        Ok(self.count)
    }

    fn query(&self, (): ()) -> usize {
        self.count
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _last: EntryId, _snapshot: &mut dyn Read) -> Result<(), BoxError> {
        Err(BoxError::from("incompatible version"))
    }
}

fn client() -> (Waiter, Ticket<usize>) {
    let (mut waiter, ticket) = one();
    waiter.mark_in_doubt();
    (waiter, ticket)
}

fn applier() -> Applier<Counter> {
    Applier::new(Counter::default(), &Options::default())
}

/// Returns a job that applies `commands`, starting at index `first`.
fn apply(first: u64, commands: &[&'static str], waiters: Vec<(u64, Waiter)>) -> ApplyJob {
    let ids = (first..).map(|index| EntryId::new(1, index));
    let entries: Vec<_> = ids.zip(commands).map(|(id, command)| Entry::command(id, *command)).collect();
    let waiters = waiters.into_iter().map(|(index, waiter)| (LogIndex(index), waiter)).collect();
    ApplyJob::Apply { entries: vec![Entries::try_from(entries).unwrap()], waiters }
}

fn query() -> (ApplyJob, Ticket<usize>) {
    let (waiter, ticket) = client();
    (ApplyJob::Answer(Box::new(()), waiter), ticket)
}

#[test]
fn each_client_gets_the_response_to_its_own_entry() {
    let (first, mut to_first) = client();
    let (second, mut to_second) = client();
    let jobs = [apply(1, &["a", "b", "c"], vec![(2, first)]), apply(4, &["d", "e"], vec![(5, second)])];
    let report = applier().run_all(jobs).unwrap();
    assert_eq!(to_first.try_take(), Some(Outcome::Applied(2)));
    assert_eq!(to_second.try_take(), Some(Outcome::Applied(5)));
    assert_eq!((report.applied, report.entries, report.responses), (Some(LogIndex(5)), 5, 2));
}

#[test]
fn batch_waiter_gets_all_its_responses() {
    let (together, mut to_together) = many::<usize>(4);
    let mut together = together;
    let (alone, mut to_alone) = client();
    let clients = vec![(2, together.split_front(2)), (4, alone), (6, together.split_front(1))];
    let mut applier = applier();
    let report = applier.run_all([apply(1, &["a", "b", "c", "d", "e", "f"], clients)]).unwrap();
    assert_eq!((report.responses, to_alone.try_take()), (4, Some(Outcome::Applied(4))));
    assert_eq!(to_together.try_take(), None, "one of its commands is not applied yet");
    applier.run_all([apply(7, &["g", "h"], vec![(7, together)])]).unwrap();
    assert_eq!(to_together.try_take(), Some(Outcome::Applied(vec![2, 3, 6, 7])));
}

#[test]
fn batch_resumes_after_time_slice_expires() {
    let (together, mut to_together) = many::<usize>(2);
    let ((alone, mut to_alone), (query, mut to_query)) = (client(), query());
    let jobs = [apply(1, &["slow"; 4], vec![(1, together), (4, alone)]), query];
    let (mut applier, jobs) = (applier(), queue_of(jobs));
    for (index, responses) in [(1, 1), (2, 1), (3, 0), (4, 1)] {
        let report = applier.run(&jobs, SLOW / 2).unwrap();
        assert_eq!((report.applied, report.responses), (Some(LogIndex(index)), responses));
    }
    assert_eq!(to_together.try_take(), Some(Outcome::Applied(vec![1, 2])));
    assert_eq!((to_alone.try_take(), to_query.try_take()), (Some(Outcome::Applied(4)), None));
    applier.run(&jobs, SLOW / 2).unwrap();
    assert!(to_query.try_take() == Some(Outcome::Applied(4)) && !applier.has_backlog());
}

#[test]
fn consecutive_apply_jobs_form_one_batch_that_ends_before_responses() {
    let counter = Extended::<Counter>::default();
    let batches = Arc::clone(&counter.batches);
    let (told, ended) = unbounded();
    let tell = |_| {
        let (told, batches) = (told.clone(), Arc::clone(&batches));
        let tell = move |_| told.send(batches.load(Ordering::Relaxed)).unwrap();
        let (waiter, ticket) = client();
        ticket.on_done(tell);
        waiter
    };
    let jobs = [apply(1, &["a"], vec![(1, tell(1))]), apply(2, &["b"], vec![(2, tell(2))])];
    let report = Applier::new(counter, &Options::default()).run_all(jobs).unwrap();
    assert_eq!((report.batches, ended.try_iter().collect::<Vec<_>>()), (1, vec![1, 1]));
}

#[test]
fn query_sees_exactly_the_entries_dispatched_before_it() {
    let (before, mut to_before) = query();
    let (between, mut to_between) = query();
    let mut applier = applier();
    let report = applier.run_all([before, apply(1, &["a", "b"], vec![]), between, apply(3, &["c"], vec![])]);
    assert_eq!(report.map(|report| (report.answers, report.batches)).unwrap(), (2, 2));
    assert_eq!(to_before.try_take(), Some(Outcome::Applied(0)));
    assert_eq!(to_between.try_take(), Some(Outcome::Applied(2)));
}

#[test]
fn panic_resolves_all_pending_tickets() {
    let (clients, tickets): (Vec<_>, Vec<_>) = (1..=3).map(|_| client()).unzip();
    let mut applier = applier();
    let awaited = (1..=3).zip(clients).collect();
    let (behind, to_behind) = query();
    let reason = applier.run_all([apply(1, &["a", "panic", "b"], awaited), behind]).err().unwrap();
    assert!(matches!(reason, StopReason::CommandPanicked { index: LogIndex(2), .. }), "{reason}");
    assert_eq!(applier.state_machine().count, 1);
    drop(applier);
    for mut ticket in tickets.into_iter().chain([to_behind]) {
        assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    }
}

#[test]
fn undecodable_snapshot_stops_the_applier() {
    let mut applier = applier();
    let restore = ApplyJob::Restore { last: EntryId::new(1, 9), data: SnapshotData::default() };
    let reason = applier.run_all([restore]).err().unwrap();
    assert!(matches!(reason, StopReason::Restore(_)), "{reason}");
}

/// A waker that checks whether another client's ticket is already complete.
struct Neighbor {
    ticket: Mutex<Ticket<usize>>,
    found: Mutex<Option<Outcome<usize>>>,
}

impl Wake for Neighbor {
    fn wake(self: Arc<Self>) {
        *self.found.lock() = self.ticket.lock().try_take();
    }
}

#[test]
fn all_tickets_of_a_batch_are_completed_before_any_is_woken() {
    let (first, mut to_first) = client();
    let (second, to_second) = client();
    let neighbor = Arc::new(Neighbor { ticket: Mutex::new(to_second), found: Mutex::default() });
    let waker = Arc::clone(&neighbor).into();
    assert!(Pin::new(&mut to_first).poll(&mut Context::from_waker(&waker)).is_pending());
    let jobs = [apply(1, &["a", "b"], vec![(1, first), (2, second)])];
    applier().run_all(jobs).unwrap();
    assert_eq!(neighbor.found.lock().take(), Some(Outcome::Applied(2)));
    assert_eq!(to_first.try_take(), Some(Outcome::Applied(1)));
}

#[test]
fn unknown_committed_command_stops_the_applier() {
    let (before, mut to_before) = client();
    let (newer, mut to_newer) = client();
    let mut applier = applier();
    let jobs = [apply(1, &["a", "newer", "b"], vec![(1, before), (2, newer)])];
    let Err(reason) = applier.run_all(jobs) else { panic!("expected the applier to stop") };
    assert!(matches!(reason, StopReason::UnknownCommand { index: LogIndex(2), .. }), "{reason}");
    assert!(reason.to_string().contains("upgrade this server"), "{reason}");
    assert_eq!(applier.state_machine().count, 1);
    drop(applier);
    for ticket in [&mut to_before, &mut to_newer] {
        assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    }
}

#[test]
fn failed_state_machine_is_not_called_again() {
    let restore = ApplyJob::Restore { last: EntryId::new(1, 9), data: vec![0xff].into() };
    for failing in [restore, apply(1, &["panic"], Vec::new())] {
        let mut applier = applier();
        let queue = queue_of([failing, apply(10, &["x"], Vec::new())]);
        assert!(applier.run(&queue, Duration::MAX).is_err());
        assert!(applier.run(&queue, Duration::MAX).is_ok_and(|report| report.batches == 0));
        assert_eq!(applier.state_machine().count, 0);
    }
}
