//! Tests a client whose connection to the cluster fails in different ways.

use std::{collections::VecDeque, ops::Deref, thread};

use bytes::Bytes;

use super::*;
use crate::{
    client::{
        queue::fifo::Submitter,
        route::{Failure, Mode, OnAnswers, OnReplies, ReadBatch, ReadRequest, Route},
    },
    connection::{Attempt, Diagnosis, Preference},
    env::{Instant, sync::Mutex},
    node::{Rejection, RejectionReason, SizeLimit, UnknownReason},
    protocol::{BATCH_MAX, Replies},
    sessions::{SessionCommand, SessionOptions, SessionResponse, tests::Replica},
    task::{InlineTask, block_on},
    util::oneshot,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A fault injected into a request between the client and the cluster.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    /// There is no connection, and the command is not sent.
    Unreachable,
    /// The connection breaks before the command arrives.
    RequestLost,
    /// The connection breaks before the response arrives.
    AnswerLost,
    /// The cluster has expired the command's session.
    SessionEnded,
    /// The command is rejected for a reason that requires operator action.
    Stopped,
    /// All servers belong to another cluster now.
    OtherCluster,
    /// The leader is unknown.
    NoLeader,
    /// The command needs a newer state machine version.
    VersionPending,
    /// The leader rejects the forwarded command, without saying why.
    RejectedByLeader,
    /// The request is delivered normally.
    Delivered,
}

const EVENTS: [Event; 5] =
    [Event::Unreachable, Event::RequestLost, Event::AnswerLost, Event::SessionEnded, Event::Delivered];

/// A single-node cluster and a connection to it.
#[derive(Default)]
struct Remote {
    replica: Mutex<Replica>,
    /// Faults for the next requests. Later requests are delivered normally.
    events: Mutex<VecDeque<Event>>,
    /// Withheld responses and their callbacks.
    held: Mutex<Option<Vec<Held>>>,
    /// The number of commands in each request so far.
    requests: Mutex<Vec<usize>>,
    /// Clients waiting for a leader.
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
}

type Held = (OnReplies, Result<Replies, Failure>);

impl Remote {
    fn outcome(&self, commands: &[SessionCommand]) -> Result<Replies, Failure> {
        if commands.iter().any(|command| command.payload().is_some_and(|payload| payload == "large")) {
            return Err(failure(RejectionReason::TooLarge { size: 2, max: 1, limit: SizeLimit::Entry }));
        }
        if commands.iter().any(|command| command.payload().is_some_and(|payload| payload == "unknown")) {
            return Err(Failure::NotUnderstood);
        }
        let mut replica = self.replica.lock();
        let event = self.events.lock().pop_front().unwrap_or(Event::Delivered);
        match (event, &commands[0]) {
            (Event::Unreachable, _) => return Err(Failure::Unreachable(Diagnosis::of("down"))),
            (Event::OtherCluster, _) => return Err(Failure::Permanent(OTHER_CLUSTER)),
            (Event::NoLeader, _) => return Err(failure(RejectionReason::NoLeader)),
            (Event::VersionPending, _) => return Err(failure(RejectionReason::VersionPending)),
            (Event::RejectedByLeader, _) => return Err(failure(RejectionReason::RejectedByLeader)),
            (Event::Stopped, _) => return Err(failure(RejectionReason::Stopped)),
            (Event::RequestLost, _) => return Err(Failure::NoResponse(Diagnosis::of("down"))),
            (Event::SessionEnded, SessionCommand::Apply { session, .. }) => {
                assert_eq!(replica.apply(&SessionCommand::Close(*session)), SessionResponse::Closed);
            }
            (Event::SessionEnded | Event::AnswerLost | Event::Delivered, _) => {}
        }
        let replies = commands.iter().map(|command| Some(replica.apply(command))).collect();
        if event == Event::AnswerLost { Err(Failure::NoResponse(Diagnosis::of("down"))) } else { Ok(replies) }
    }

    fn hold(&self) {
        *self.held.lock() = Some(Vec::new());
    }

    /// Sends the responses that were held back. Returns how many there were.
    fn release(&self) -> usize {
        let held = mem::take(self.held.lock().as_mut().expect("responses are held back"));
        let count = held.len();
        held.into_iter().for_each(|(on_replies, outcome)| on_replies(outcome));
        count
    }

    /// Delivers the withheld responses and stops withholding new ones.
    fn stop_holding(&self) {
        let held = self.held.lock().take().expect("responses are held back");
        held.into_iter().for_each(|(on_replies, outcome)| on_replies(outcome));
    }
}

impl Route for Remote {
    fn propose(&self, commands: Vec<Bytes>, _: Attempt, on_replies: OnReplies) {
        self.requests.lock().push(commands.len());
        let commands: Vec<_> =
            commands.iter().map(|command| SessionCommand::decode(command).unwrap()).collect();
        let outcome = self.outcome(&commands);
        if let Some(held) = &mut *self.held.lock() {
            return held.push((on_replies, outcome));
        }
        on_replies(outcome);
    }

    fn mode(&self, _: &ReadRequest) -> Mode {
        panic!("these tests send only commands")
    }

    fn read(&self, _: Arc<ReadBatch>, _: OnAnswers) -> Option<Arc<InlineTask>> {
        panic!("these tests send only commands")
    }

    fn await_leader(&self, on_leader: oneshot::Sender<()>) {
        self.waiting.lock().push(on_leader);
    }

    fn diagnose_timeout(&self, _: Preference) -> Diagnosis {
        panic!("these tests send only commands")
    }

    fn would_deadlock(&self) -> bool {
        false
    }
}

/// A session and its plain handle.
struct Session {
    inner: super::Session,
    submitter: Arc<Submitter>,
}

impl Deref for Session {
    type Target = super::Session;

    fn deref(&self) -> &super::Session {
        &self.inner
    }
}

fn session_with(remote: &Arc<Remote>, options: SessionOptions) -> Session {
    let queue = RequestQueue::new(Arc::clone(remote) as _, options, None);
    Session { inner: super::Session { queue }, submitter: Arc::default() }
}

fn session(remote: &Arc<Remote>, window: u64) -> Session {
    session_with(remote, SessionOptions { window, ..SessionOptions::default() })
}

/// Prevents the queue's backoff from expiring.
fn pause_for_long(session: &Session) {
    session.queue.update(|state| state.backoff.end = Some(Instant::now() + 10 * TIMEOUT));
}

/// Returns a session that was opened by sending one command.
fn open(window: u64) -> (Arc<Remote>, Session) {
    let remote = Arc::new(Remote::default());
    let session = session(&remote, window);
    assert_eq!(call(&session, "first"), Ok(1));
    remote.requests.lock().clear();
    (remote, session)
}

/// Returns the number of commands that the cluster had applied when it produced this reply.
fn count(result: Result<Reply, CallError>) -> Result<u64, CallError> {
    let Reply::User(count) = result? else { panic!("expected a state machine reply") };
    Ok(str::from_utf8(&count).unwrap().parse().unwrap())
}

fn begin(session: &Session, command: &str, is_blocking: bool) -> Call<Reply> {
    session.call(Command::new(command.into(), Arc::clone(&session.submitter), is_blocking), Ok)
}

fn call_async(session: &Session, command: &str) -> Call<Reply> {
    begin(session, command, false)
}

fn call(session: &Session, command: &str) -> Result<u64, CallError> {
    count(begin(session, command, true).wait(TIMEOUT))
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < TIMEOUT, "{what}");
        thread::sleep(Duration::from_millis(1));
    }
}

const UNDECIDED: CallError = CallError::Unknown(UnknownReason::Undecided);

fn rejected(reason: RejectionReason) -> CallError {
    Rejection { reason, leader: None }.into()
}

fn failure(reason: RejectionReason) -> Failure {
    Failure::Rejected(Rejection { reason, leader: None })
}

const OTHER_CLUSTER: CallError = CallError::OtherCluster { expected: 1, found: 2 };

/// Runs a client that opens its session with the command "one" while `events` happen, and then sends "two".
fn live_through(events: &[Event], is_task: bool) {
    let remote = Arc::new(Remote::default());
    remote.events.lock().extend(events);
    let session = session(&remote, 1_024);
    let mut one = call_async(&session, "one");
    let end = if is_task { block_on(poll_fn(|context| one.poll(context))) } else { one.wait(TIMEOUT) };

    let times = remote.replica.lock().times("one");
    match end {
        Ok(_) => assert_eq!(times, 1, "{events:?}"),
        Err(error) => {
            let lost =
                events.iter().position(|event| matches!(event, Event::RequestLost | Event::AnswerLost));
            let ended = events.iter().rposition(|event| *event == Event::SessionEnded);
            assert!(lost.is_some() && lost < ended && times <= 1, "{error}: {events:?}");
            assert_eq!([error, one.wait(TIMEOUT).unwrap_err()], [UNDECIDED; 2], "{events:?}");
            assert_eq!(remote.replica.lock().times("one"), times, "{events:?}");
        }
    }
    drop(one);
    remote.events.lock().clear();
    assert_eq!(call(&session, "two"), Ok(times + 1), "{events:?}");
}

#[test]
fn command_applies_at_most_once_despite_connection_and_session_loss() {
    thread::scope(|scope| {
        for first in EVENTS {
            for second in EVENTS {
                // Run the cases concurrently, because they spend most of their time in backoff.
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
fn command_that_was_sent_stays_unknown_if_the_cluster_is_replaced() {
    for (before, error) in [(Event::Unreachable, OTHER_CLUSTER), (Event::AnswerLost, CallError::UNDECIDED)] {
        let (remote, session) = open(1_024);
        remote.events.lock().extend([before, Event::OtherCluster]);
        assert_eq!(call(&session, "one"), Err(error));
    }
}

#[test]
fn commands_queued_while_the_session_opens_are_sent_in_one_request() {
    let remote = Arc::new(Remote::default());
    remote.hold();
    let session = session(&remote, 1_024);
    let mut calls = ["one", "two", "three"].map(|command| call_async(&session, command));
    assert_eq!([remote.release(), remote.release()], [1, 1]);
    assert_eq!(calls.each_mut().map(|call| count(call.wait(Duration::ZERO))), [Ok(1), Ok(2), Ok(3)]);
}

#[test]
fn queued_commands_retry_after_session_open_fails() {
    let remote = Arc::new(Remote::default());
    remote.hold();
    let session = session(&remote, 2);
    remote.events.lock().push_back(Event::Unreachable);
    let mut calls = ["one", "two", "three"].map(|command| call_async(&session, command));
    assert_eq!(remote.release(), 1);
    remote.stop_holding();
    assert_eq!(calls.each_mut().map(|call| count(call.wait(TIMEOUT))), [Ok(1), Ok(2), Ok(3)]);
}

#[test]
fn commands_are_batched_in_order_only_under_load() {
    let (remote, session) = open(1_024);
    remote.hold();
    let calls: Vec<_> = (0..1_000).map(|_| call_async(&session, "command")).collect();
    remote.stop_holding();
    let requests = remote.requests.lock().clone();
    assert_eq!(requests[..7], [1, 1, 1, 1, 1, 2, 2]);
    assert!(requests.len() < 40 && requests.iter().max() == Some(&BATCH_MAX), "{requests:?}");
    assert!(calls.into_iter().map(|mut call| count(call.wait(Duration::ZERO)).unwrap()).eq(2..=1_001));
}

#[test]
fn rejected_command_does_not_fail_its_batch() {
    let remote = Arc::new(Remote::default());
    remote.hold();
    let session = session(&remote, 1_024);
    let mut calls = ["one", "large", "two"].map(|command| call_async(&session, command));
    remote.stop_holding();
    let too_large = rejected(RejectionReason::TooLarge { size: 2, max: 1, limit: SizeLimit::Entry });
    assert_eq!(calls.each_mut().map(|call| count(call.wait(Duration::ZERO))), [Ok(1), Err(too_large), Ok(2)]);
}

#[test]
fn commands_beyond_the_window_are_sent_in_order_as_responses_arrive() {
    let (remote, session) = open(2);
    remote.hold();
    let calls = [(); 5].map(|()| call_async(&session, "command"));
    assert_eq!([(); 4].map(|()| remote.release()), [2, 2, 1, 0], "nobody waits for the commands");
    assert!(calls.into_iter().map(|mut call| count(call.wait(Duration::ZERO)).unwrap()).eq(2..=6));
}

#[test]
fn dropped_commands_keep_their_window_slots_and_queued_ones_are_not_sent() {
    let (remote, session) = open(2);
    remote.hold();
    drop([(); 10].map(|()| call_async(&session, "dropped")));
    let mut later = call_async(&session, "later");
    assert_eq!([(); 3].map(|()| remote.release()), [2, 1, 0]);
    assert_eq!(count(later.wait(Duration::ZERO)), Ok(4));
}

#[test]
fn synchronous_responses_do_not_overflow_stack() {
    let (remote, session) = open(2);
    remote.hold();
    let mut calls: Vec<_> = (0..20_000).map(|_| call_async(&session, "command")).collect();
    remote.stop_holding();
    assert!(calls.iter_mut().all(|call| call.wait(Duration::ZERO).is_ok()));
}

/// No fault on a pending command may block later commands or make its own result incorrect.
#[test]
fn unawaited_command_does_not_block_later_commands() {
    use Event::{AnswerLost, RequestLost, SessionEnded, Stopped, Unreachable};
    let cases: [(&[Event], &[_]); 6] = [
        (&[Unreachable], &[Ok(())]),
        (&[RequestLost], &[Ok(())]),
        (&[AnswerLost], &[Ok(()), Err(CallError::AlreadyReturned)]),
        (&[AnswerLost, SessionEnded], &[Err(UNDECIDED)]),
        (&[Stopped], &[Err(rejected(RejectionReason::Stopped)), Err(rejected(RejectionReason::Stopped))]),
        (&[AnswerLost, Stopped], &[Err(UNDECIDED), Err(UNDECIDED)]),
    ];
    for (events, results) in cases {
        let (remote, session) = open(2);
        remote.events.lock().extend(events);
        let mut kept = call_async(&session, "kept");
        wait_until("the command is retried", || remote.events.lock().is_empty());
        (0..5).for_each(|_| assert!(call(&session, "later").is_ok(), "{events:?}"));
        for result in results {
            assert_eq!(kept.wait(TIMEOUT).map(drop), *result, "{events:?}");
        }
        assert_eq!(remote.replica.lock().times("kept"), u64::from(events != [Stopped]), "{events:?}");
    }
}

#[test]
fn waiting_again_retries_the_last_command() {
    let (remote, session) = open(2);
    remote.events.lock().push_back(Event::Stopped);
    let mut kept = call_async(&session, "kept");
    assert_eq!([(); 2].map(|()| count(kept.wait(TIMEOUT))), [Err(rejected(RejectionReason::Stopped)), Ok(2)]);
}

#[test]
fn waiting_again_on_an_undecided_command_returns_its_original_reply() {
    let (remote, session) = open(2);
    remote.events.lock().extend([Event::AnswerLost, Event::Stopped]);
    let mut kept = call_async(&session, "kept");
    assert_eq!([(); 2].map(|()| count(kept.wait(TIMEOUT))), [Err(UNDECIDED), Ok(2)]);
    assert_eq!(remote.replica.lock().times("kept"), 1);
}

#[test]
fn timeout_reports_no_effect_only_if_the_command_will_not_be_resent() {
    let nothing_done = CallError::Unreachable("down".into());
    for (event, error) in [(Event::Unreachable, nothing_done), (Event::RequestLost, CallError::TimedOut)] {
        let (remote, session) = open(2);
        remote.events.lock().extend([event].into_iter().chain([Event::Unreachable; 10_000]));
        let mut kept = call_async(&session, "kept");
        // On a busy machine, an attempt may be in progress at the timeout.
        let errors = std::iter::repeat_with(|| kept.wait(Duration::from_millis(30)).unwrap_err());
        assert!(errors.take(100).any(|found| found == error), "{event:?}");
        assert_eq!(session.queue.update(|state| state.session.is_empty()), event == Event::Unreachable);
        remote.events.lock().clear();
        assert_eq!(count(kept.wait(TIMEOUT)), Ok(2));
    }
}

#[test]
fn election_ends_only_a_backoff_that_waits_for_a_leader() {
    for (event, asked) in [(Event::NoLeader, 1), (Event::RequestLost, 1), (Event::Unreachable, 0)] {
        let (remote, session) = open(2);
        pause_for_long(&session);
        remote.events.lock().push_back(event);
        let _kept = call_async(&session, "kept");
        let waiting = mem::take(&mut *remote.waiting.lock());
        waiting.into_iter().for_each(|waiting| waiting.send(()));
        assert_eq!(remote.replica.lock().times("kept"), asked, "{event:?}");
    }
}

#[test]
fn dropped_session_closes_after_its_commands_complete() {
    let (remote, session) = open(2);
    remote.hold();
    let mut calls = [(); 3].map(|()| call_async(&session, "command"));
    drop(session);
    assert_eq!(remote.replica.lock().table.usage().sessions, 1);
    remote.stop_holding();
    assert_eq!(remote.replica.lock().table.usage().sessions, 0);
    assert_eq!(calls.each_mut().map(|call| count(call.wait(TIMEOUT))), [Ok(2), Ok(3), Ok(4)]);
}

#[test]
fn sessions_opened_at_the_same_index_of_different_logs_are_distinct() {
    let (remote, old) = open(2);
    let new = session(&remote, 2);
    *remote.replica.lock() = Replica::default();
    for (session, command, count) in [(&new, "b", 1), (&old, "c", 2), (&new, "d", 3)] {
        assert_eq!(call(session, command), Ok(count));
        assert_eq!(remote.replica.lock().times(command), 1, "{command}");
    }
}

#[test]
fn command_that_alone_is_rejected_never_holds_up_others() {
    let version_pending = Err(rejected(RejectionReason::VersionPending));
    let cases: [(&[Event], _, _, _); 4] = [
        (&[Event::VersionPending], true, Ok(7), 1),
        (&[Event::VersionPending], false, version_pending, 0),
        (&[Event::AnswerLost, Event::VersionPending], true, Err(UNDECIDED), 1),
        (&[Event::AnswerLost, Event::VersionPending], false, Err(UNDECIDED), 1),
    ];
    for (events, is_blocking, result, times) in cases {
        let (remote, session) = open(2);
        pause_for_long(&session);
        let end_pause = || session.queue.update(|state| state.on_leader(true));
        remote.events.lock().extend(events);
        let mut kept = begin(&session, "kept", is_blocking);
        if events.len() > 1 {
            end_pause();
        }
        for _ in 0..5 {
            call(&session, "later").unwrap();
        }
        end_pause();
        assert_eq!(count(kept.wait(TIMEOUT)), result);
        assert!(kept.wait(TIMEOUT).is_err());
        assert_eq!(remote.replica.lock().times("kept"), times, "{events:?}");
    }
}

#[test]
fn commands_are_applied_in_order_after_any_failure_of_the_group() {
    use Event::{AnswerLost, Delivered, NoLeader, RejectedByLeader, RequestLost, SessionEnded, Unreachable};
    for event in [Unreachable, RequestLost, AnswerLost, SessionEnded, NoLeader, RejectedByLeader] {
        let (remote, session) = open(1_024);
        remote.hold();
        remote.events.lock().extend([Delivered, event]);
        let calls: Vec<_> = (0..300).map(|_| call_async(&session, "command")).collect();
        remote.stop_holding();
        let counts: Vec<_> = calls.into_iter().map(|mut call| count(call.wait(TIMEOUT)).unwrap()).collect();
        assert!(counts.iter().copied().eq(2..=301), "{event:?}: {counts:?}");
        assert!(
            remote.requests.lock().iter().sum::<usize>() <= 601,
            "{event:?}: no command is sent three times"
        );
    }
}

#[test]
fn command_behind_a_paused_one_times_out_with_its_rejection() {
    let (remote, session) = open(4);
    pause_for_long(&session);
    remote.events.lock().push_back(Event::NoLeader);
    let [mut first, mut second, mut third] = ["one", "two", "three"].map(|it| call_async(&session, it));
    assert_eq!(count(second.wait(Duration::ZERO)), Err(rejected(RejectionReason::NoLeader)));
    session.queue.update(|state| state.on_leader(true));
    assert_eq!([count(first.wait(TIMEOUT)), count(third.wait(TIMEOUT))], [Ok(2), Ok(3)]);
    assert_eq!(count(second.wait(TIMEOUT)), Err(rejected(RejectionReason::NoLeader)));
}

#[test]
fn unsupported_commands_fail_once_a_later_one_follows() {
    for commands in [&["unknown"][..], &["unknown", "unknown"], &["unknown", "large", "unknown", "large"]] {
        let (remote, session) = open(8);
        remote.hold();
        let mut rejected_calls: Vec<_> = commands.iter().map(|it| call_async(&session, it)).collect();
        let mut next = call_async(&session, "next");
        wait_until("the next command is applied", || {
            remote.release();
            remote.replica.lock().times("next") == 1
        });
        remote.stop_holding();
        assert_eq!(count(rejected_calls[0].wait(TIMEOUT)), Err(rejected(RejectionReason::UnknownCommand)));
        assert_eq!(count(next.wait(TIMEOUT)), Ok(2), "{commands:?}");
    }
}

#[test]
fn rejected_command_fails_once_its_ordered_handle_holds_another_request() {
    let remote = Arc::new(Remote::default());
    let session = session(&remote, 4);
    let ordered = session.queue.new_ordered_handle();
    remote.hold();
    let [mut first, mut second] =
        ["unknown", "two"].map(|it| session.call(Command::new(it.into(), Arc::clone(&ordered), false), Ok));
    remote.stop_holding();
    assert_eq!(count(first.wait(TIMEOUT)), Err(rejected(RejectionReason::UnknownCommand)));
    assert_eq!(count(second.wait(TIMEOUT)), Ok(1));
}

#[test]
fn blocking_command_is_not_retried_once_its_caller_is_gone() {
    let (remote, session) = open(4);
    pause_for_long(&session);
    remote.events.lock().push_back(Event::VersionPending);
    remote.hold();
    drop(begin(&session, "gone", true));
    remote.stop_holding();
    assert_eq!(call(&session, "next"), Ok(2));
    session.queue.update(|state| state.on_leader(true));
    assert_eq!(remote.replica.lock().times("gone"), 0);
}

#[test]
fn abandoned_session_is_closed_before_its_successor_opens() {
    let remote = Arc::new(Remote::default());
    let options = SessionOptions { timeout: Duration::from_millis(20), ..SessionOptions::default() };
    let session = session_with(&remote, options);
    assert_eq!(call(&session, "one"), Ok(1));
    thread::sleep(options.timeout);
    assert_eq!(call(&session, "two"), Ok(2));
    assert_eq!(*remote.requests.lock(), [1, 1, 2, 1]);
    assert_eq!(remote.replica.lock().table.usage().sessions, 1);
}

#[test]
fn large_commands_wait_while_64_mib_are_in_flight() {
    let (remote, session) = open(1_024);
    remote.hold();
    let command = "a".repeat(8 << 20);
    let _calls = [(); 10].map(|()| call_async(&session, &command));
    assert_eq!([remote.release(), remote.release()], [8, 2]);
}

#[test]
fn commands_that_time_out_in_a_paused_window_are_not_replaced_from_the_backlog() {
    let (remote, session) = open(4);
    pause_for_long(&session);
    remote.events.lock().push_back(Event::NoLeader);
    let mut calls = [(); 12].map(|()| call_async(&session, "command"));
    let failed = calls.iter_mut().map(|call| call.wait(Duration::ZERO)).filter(Result::is_err).count();
    assert_eq!(failed, 4);
}
