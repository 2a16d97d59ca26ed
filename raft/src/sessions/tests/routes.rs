//! Tests a client whose connection to the cluster fails in different ways.

use std::{
    collections::VecDeque,
    mem,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    super::{Session, SessionCommand, SessionError, SessionOptions, SessionResponse, route::Route},
    Replica, Tally, block_on,
};
use crate::{
    runtime::{Completion, Outcome, Refusal, RefusalReason, Ticket, UnknownReason},
    state_machine::StateMachine as _,
};

const PATIENCE: Duration = Duration::from_secs(60);

/// What happens to a command between client and cluster.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    /// There is no connection, and the command is not sent.
    Unreachable,
    /// The connection breaks before the command has arrived.
    RequestLost,
    /// The connection breaks before the answer has arrived.
    AnswerLost,
    /// The cluster has ended the command's session.
    SessionEnded,
    /// The command is refused for a reason that only an operator can remove.
    DiskFull,
    /// Nothing is wrong.
    Delivered,
}

const EVENTS: [Event; 5] =
    [Event::Unreachable, Event::RequestLost, Event::AnswerLost, Event::SessionEnded, Event::Delivered];

/// A cluster of one node, and a connection to it.
#[derive(Default)]
struct Remote {
    replica: Mutex<Replica>,
    /// What happens to the next commands. All later ones arrive normally.
    events: Mutex<VecDeque<Event>>,
    /// The responses that were held back, with their receivers.
    held: Mutex<Option<Vec<Held>>>,
}

type Held = (Completion<SessionResponse<u64>>, Outcome<SessionResponse<u64>>);

impl Remote {
    fn outcome(&self, command: &SessionCommand) -> Outcome<SessionResponse<u64>> {
        let mut replica = self.replica.lock();
        match self.events.lock().pop_front().unwrap_or(Event::Delivered) {
            Event::Unreachable => return Outcome::refused(RefusalReason::Unreachable, None),
            Event::DiskFull => return Outcome::refused(RefusalReason::StorageFull, None),
            Event::RequestLost => return Outcome::Unknown(UnknownReason::Disconnected),
            Event::AnswerLost => {
                drop(replica.apply(command));
                return Outcome::Unknown(UnknownReason::Disconnected);
            }
            Event::SessionEnded => {
                if let SessionCommand::Apply { session, .. } = command {
                    assert_eq!(replica.apply(&SessionCommand::Close(*session)), SessionResponse::Closed);
                }
            }
            Event::Delivered => {}
        }
        Outcome::Applied(replica.apply(command))
    }

    /// Sends the responses that were held back. Returns how many there were.
    fn release(&self) -> usize {
        let held = mem::take(self.held.lock().as_mut().expect("answers are held back"));
        let count = held.len();
        held.into_iter().for_each(|(completion, outcome)| completion.complete(outcome));
        count
    }

    /// Sends the responses that were held back, and all later ones at once.
    fn stop_holding(&self) {
        let held = self.held.lock().take().expect("answers are held back");
        held.into_iter().for_each(|(completion, outcome)| completion.complete(outcome));
    }
}

impl Route<u64> for Remote {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<u64>> {
        let (completion, ticket) = Completion::ticket();
        let outcome = self.outcome(&SessionCommand::decode(&command).unwrap());
        match &mut *self.held.lock() {
            Some(held) => held.push((completion, outcome)),
            None => completion.complete(outcome),
        }
        ticket
    }
}

fn session(remote: &Arc<Remote>) -> Session<Tally> {
    let route: Arc<dyn Route<u64>> = Arc::clone(remote) as _;
    Session::over(route, SessionOptions::default())
}

/// Runs a client that opens its session with the command "one" while `events` happen, and then sends "two".
fn live_through(events: &[Event], is_task: bool) {
    let remote = Arc::new(Remote::default());
    remote.events.lock().extend(events);
    let session = session(&remote);
    let mut ticket = session.propose("one");
    let end = if is_task { block_on(&mut ticket) } else { ticket.wait(PATIENCE) };

    let times = remote.replica.lock().times("one");
    match end {
        Ok(_) => assert_eq!(times, 1, "{events:?}"),
        Err(SessionError::InDoubt) => {
            let lost =
                events.iter().position(|event| matches!(event, Event::RequestLost | Event::AnswerLost));
            let ended = events.iter().rposition(|event| *event == Event::SessionEnded);
            assert!(lost.is_some() && lost < ended, "there is no doubt: {events:?}");
            assert!(times <= 1, "{events:?}");
            assert_eq!(ticket.wait(PATIENCE), Err(SessionError::InDoubt), "{events:?}");
            assert_eq!(remote.replica.lock().times("one"), times, "{events:?}");
        }
        Err(error) => panic!("{error}: {events:?}"),
    }
    drop(ticket);
    remote.events.lock().clear();
    assert_eq!(session.call("two", PATIENCE), Ok(times + 1), "{events:?}");
}

#[test]
fn a_command_takes_effect_once_whatever_happens_to_connections_and_sessions() {
    thread::scope(|scope| {
        for first in EVENTS {
            for second in EVENTS {
                // Run the cases at the same time, because most of the time they wait for the next attempt.
                scope.spawn(move || {
                    for third in EVENTS {
                        live_through(&[first, second, third, Event::SessionEnded], false);
                        live_through(&[first, second, third], true);
                    }
                });
            }
        }
    });
}

#[test]
fn commands_that_come_while_the_session_is_opened_share_it_and_are_then_sent_at_once() {
    let remote = Arc::new(Remote::default());
    *remote.held.lock() = Some(Vec::new());
    let session = session(&remote);
    let mut tickets = ["one", "two", "three"].map(|command| session.propose(command));
    assert_eq!(remote.release(), 1, "the session is opened once");
    assert_eq!(remote.release(), 3, "nobody waits for the commands yet");
    for (ticket, number) in tickets.iter_mut().zip(1..) {
        assert_eq!(ticket.wait(Duration::ZERO), Ok(number));
    }
}

#[test]
fn commands_that_wait_for_a_session_try_again_when_none_could_be_opened() {
    let remote = Arc::new(Remote::default());
    *remote.held.lock() = Some(Vec::new());
    let options = SessionOptions { window: 2, ..SessionOptions::default() };
    let session = Session::<Tally>::over(Arc::clone(&remote) as _, options);
    remote.events.lock().push_back(Event::Unreachable);
    let mut tickets = ["one", "two", "three"].map(|command| session.propose(command));
    assert_eq!(remote.release(), 1);
    remote.stop_holding();
    let mut responses = tickets.each_mut().map(|ticket| ticket.wait(PATIENCE).unwrap());
    responses.sort_unstable();
    assert_eq!(responses, [1, 2, 3]);
}

/// Returns a session that is open, and has a window of two commands.
fn narrow_session(remote: &Arc<Remote>) -> Session<Tally> {
    let options = SessionOptions { window: 2, ..SessionOptions::default() };
    let session = Session::over(Arc::clone(remote) as _, options);
    assert_eq!(session.call("first", PATIENCE), Ok(1));
    session
}

#[test]
fn commands_beyond_the_window_are_sent_in_order_as_responses_arrive() {
    let remote = Arc::new(Remote::default());
    let session = narrow_session(&remote);
    *remote.held.lock() = Some(Vec::new());
    let mut tickets = [(); 5].map(|()| session.propose("command"));
    assert_eq!([(); 4].map(|()| remote.release()), [2, 2, 1, 0], "nobody waits for the commands");
    for (ticket, number) in tickets.iter_mut().zip(2..) {
        assert_eq!(ticket.wait(Duration::ZERO), Ok(number));
    }
}

#[test]
fn dropped_commands_keep_their_places_in_the_window_and_those_beyond_it_are_never_sent() {
    let remote = Arc::new(Remote::default());
    let session = narrow_session(&remote);
    *remote.held.lock() = Some(Vec::new());
    drop([(); 10].map(|()| session.propose("dropped")));
    let mut later = session.propose("later");
    assert_eq!([(); 3].map(|()| remote.release()), [2, 1, 0]);
    assert_eq!(later.wait(Duration::ZERO), Ok(4));
}

#[test]
fn a_long_queue_of_commands_that_are_answered_at_once_needs_no_deep_stack() {
    let remote = Arc::new(Remote::default());
    let session = narrow_session(&remote);
    *remote.held.lock() = Some(Vec::new());
    let mut tickets: Vec<_> = (0..20_000).map(|_| session.propose("command")).collect();
    remote.stop_holding();
    assert!(tickets.iter_mut().all(|ticket| ticket.wait(Duration::ZERO).is_ok()));
}

/// Whatever has happened to a command whose ticket is kept, later commands go on, and its result stays right.
#[test]
fn a_ticket_that_nobody_waits_for_holds_up_no_later_command() {
    use Event::{AnswerLost, DiskFull, RequestLost, SessionEnded, Unreachable};
    let full = SessionError::Refused(Refusal { reason: RefusalReason::StorageFull, leader: None });
    let full_in_doubt =
        SessionError::RefusedInDoubt(Refusal { reason: RefusalReason::StorageFull, leader: None });
    let cases: [(&[Event], &[_]); 6] = [
        (&[Unreachable], &[Ok(())]),
        (&[RequestLost], &[Ok(())]),
        (&[AnswerLost], &[Ok(())]),
        (&[AnswerLost, SessionEnded], &[Err(SessionError::InDoubt)]),
        (&[DiskFull], &[Err(full), Ok(())]),
        (&[AnswerLost, DiskFull], &[Err(full_in_doubt), Err(SessionError::InDoubt)]),
    ];
    for (events, results) in cases {
        let remote = Arc::new(Remote::default());
        let session = narrow_session(&remote);
        remote.events.lock().extend(events);
        let mut kept = session.propose("kept");
        let begin = Instant::now();
        while !remote.events.lock().is_empty() {
            assert!(begin.elapsed() < PATIENCE, "the command is not sent again: {events:?}");
            thread::yield_now();
        }
        (0..5).for_each(|_| assert!(session.call("later", PATIENCE).is_ok(), "{events:?}"));
        for result in results {
            assert_eq!(kept.wait(PATIENCE).map(drop), *result, "{events:?}");
        }
        assert_eq!(remote.replica.lock().times("kept"), 1, "{events:?}");
    }
}

#[test]
fn a_session_is_closed_when_its_handles_are_dropped_and_its_commands_have_ended() {
    let remote = Arc::new(Remote::default());
    let open = || remote.replica.lock().sessions.session_usage().unwrap().sessions;
    let session = narrow_session(&remote);
    drop(session.clone());
    *remote.held.lock() = Some(Vec::new());
    let mut tickets = [(); 3].map(|()| session.propose("command"));
    drop(session);
    assert_eq!(open(), 1);
    // The last command is followed by an attempt to close the session, which is lost.
    remote.events.lock().extend([Event::Delivered, Event::RequestLost]);
    remote.stop_holding();
    assert_eq!(tickets.each_mut().map(|ticket| ticket.wait(PATIENCE)), [Ok(2), Ok(3), Ok(4)]);
    let begin = Instant::now();
    while open() > 0 {
        assert!(begin.elapsed() < PATIENCE, "the session stays open");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn sessions_that_are_opened_at_the_same_index_of_different_logs_are_not_confused() {
    let remote = Arc::new(Remote::default());
    let (old, new) = (session(&remote), session(&remote));
    assert_eq!(old.call("a", PATIENCE), Ok(1));
    *remote.replica.lock() = Replica::default();
    for (session, command, count) in [(&new, "b", 1), (&old, "c", 2), (&new, "d", 3)] {
        assert_eq!(session.call(command, PATIENCE), Ok(count));
        assert_eq!(remote.replica.lock().times(command), 1, "{command}");
    }
}
