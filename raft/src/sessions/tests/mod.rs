//! Tests of sessions: single cases, and a comparison with a model.

mod limits;
mod model;
mod random;

use std::{
    collections::BTreeMap,
    future::Future,
    io::{self, Read},
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake},
    thread::{self, Thread},
    time::Duration,
};

use bytes::Bytes;

use super::{
    SessionCommand, SessionId, SessionOptions, SessionRefusal, SessionResponse, Sessions, StoredResponse,
    table::Limits,
};
use crate::{
    consensus::{LogIndex, SnapshotWriter, Term},
    state_machine::{RestoreError, StateMachine, Timestamp},
};

/// A state machine that counts how often each command was applied. Its response is the number of all commands so far,
/// so that no two responses are equal.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct Tally {
    times: BTreeMap<Bytes, u64>,
}

impl StateMachine for Tally {
    type Response = u64;
    type Query = Bytes;
    type Answer = u64;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> u64 {
        *self.times.entry(command.clone()).or_default() += 1;
        self.times.values().sum()
    }

    fn query(&self, command: Bytes) -> u64 {
        self.times.get(&command).copied().unwrap_or_default()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let times = self.times.clone();
        Box::new(move |output| {
            times.iter().try_for_each(|(command, times)| {
                writeln!(output, "{} {times}", std::str::from_utf8(command).unwrap())
            })
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let text = io::read_to_string(snapshot)?;
        let lines = text.lines().map(|line| line.split_once(' ').unwrap());
        self.times = lines
            .map(|(command, times)| (Bytes::copy_from_slice(command.as_bytes()), times.parse().unwrap()))
            .collect();
        Ok(())
    }
}

/// A minimal executor.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Arc::new(Unpark(thread::current())).into();
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// Returns the bytes of a snapshot.
fn bytes_of(snapshot: &SnapshotWriter) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot(&mut bytes).unwrap();
    bytes
}

/// A state machine, the index of the last entry that it has applied, and the leader's time.
#[derive(Default)]
pub(crate) struct ReplicaOf<S: StateMachine<Response: StoredResponse>> {
    sessions: Sessions<S>,
    index: LogIndex,
    time: Timestamp,
}

pub(crate) type Replica = ReplicaOf<Tally>;

impl<S: StateMachine<Response: StoredResponse> + Default> ReplicaOf<S> {
    fn with_limits(state_machine: S, limits: Limits) -> Self {
        let mut sessions = Sessions::new(state_machine);
        sessions.table.limits = limits;
        Self { sessions, ..Self::default() }
    }

    pub(crate) fn apply(&mut self, command: &SessionCommand) -> SessionResponse<S::Response> {
        self.index = self.index.next();
        self.sessions.apply(self.index, &Sessions::<S>::stamp(command.encode(), self.time))
    }

    /// Sets the timestamp of the next commands.
    fn at(&mut self, term: u64, elapsed_ms: u64) -> &mut Self {
        self.time = Timestamp { term: Term(term), elapsed_ms };
        self
    }

    /// Replaces the state machine with a new one that is restored from a snapshot, as after a restart.
    fn restart(&mut self) {
        let (snapshot, limits) = (bytes_of(&self.sessions.snapshot()), self.sessions.table.limits);
        self.sessions = Sessions::default();
        self.sessions.restore(&mut &snapshot[..]).unwrap();
        self.sessions.table.limits = limits;
    }

    fn open(&mut self, options: SessionOptions) -> SessionId {
        let response = self.apply(&SessionCommand::Open { nonce: 7, options });
        let SessionResponse::Opened(id) = response else { panic!("not opened") };
        id
    }
}

impl Replica {
    pub(crate) fn open_sessions(&self) -> u64 {
        self.sessions.session_usage().unwrap().sessions
    }

    pub(crate) fn times(&self, command: &'static str) -> u64 {
        self.sessions.query(command.into())
    }
}

fn options() -> SessionOptions {
    SessionOptions { timeout: Duration::from_millis(1_000), window: 4 }
}

/// Returns the command with the number `sequence`, from a client that waits for the responses from `first_outstanding`
/// on.
fn apply(session: SessionId, sequence: u64, first_outstanding: u64, command: &'static str) -> SessionCommand {
    SessionCommand::Apply { session, sequence, first_outstanding, command: command.into() }
}

const EXPIRED: SessionResponse<u64> = SessionResponse::Refused(SessionRefusal::Expired);

#[test]
fn a_command_that_comes_again_gets_the_first_response_and_changes_nothing() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let (one, two) = (apply(session, 1, 1, "one"), apply(session, 2, 1, "two"));
    assert_eq!(replica.apply(&one), SessionResponse::Applied(1));
    assert_eq!(replica.apply(&two), SessionResponse::Applied(2));
    assert_eq!(replica.apply(&one), SessionResponse::Applied(1));
    replica.restart();
    assert_eq!(replica.apply(&two), SessionResponse::Applied(2));
    assert_eq!((replica.times("one"), replica.times("two")), (1, 1));
}

#[test]
fn commands_under_way_together_may_come_in_any_order() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    assert_eq!(replica.apply(&apply(session, 3, 1, "three")), SessionResponse::Applied(1));
    assert_eq!(replica.apply(&apply(session, 1, 1, "one")), SessionResponse::Applied(2));
    assert_eq!(replica.apply(&apply(session, 3, 1, "three")), SessionResponse::Applied(1));
}

#[test]
fn a_late_copy_of_an_acknowledged_command_is_refused_and_not_applied_again() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let one = apply(session, 1, 1, "one");
    assert_eq!(replica.apply(&one), SessionResponse::Applied(1));
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), SessionResponse::Applied(2));
    replica.restart();
    assert_eq!(replica.apply(&one), SessionResponse::Refused(SessionRefusal::Acknowledged));
    // This also holds for a command that the client had given up before it arrived for the first time.
    let never = apply(session, 0, 0, "never");
    assert_eq!(replica.apply(&never), SessionResponse::Refused(SessionRefusal::Acknowledged));
    assert_eq!((replica.times("one"), replica.times("never")), (1, 0));
}

#[test]
fn a_session_ends_when_the_logs_time_has_passed_it_by_and_not_before() {
    let mut replica = Replica::default();
    let (quiet, busy) = (replica.at(1, 5_000).open(options()), replica.open(options()));
    assert_eq!(replica.apply(&apply(quiet, 1, 1, "quiet")), SessionResponse::Applied(1));
    assert_eq!(replica.at(1, 6_000).apply(&apply(busy, 1, 1, "busy")), SessionResponse::Applied(2));
    let alive = SessionCommand::KeepAlive(quiet);
    assert_eq!(replica.apply(&alive), SessionResponse::KeptAlive, "1,000 ms are not more than 1,000 ms");
    replica.restart();
    assert_eq!(replica.at(1, 7_000).apply(&apply(busy, 2, 2, "busy")), SessionResponse::Applied(3));
    assert_eq!(replica.at(1, 7_001).apply(&SessionCommand::PassTime), SessionResponse::Done);
    assert_eq!(replica.apply(&apply(quiet, 1, 1, "quiet")), EXPIRED);
    assert_eq!(replica.times("quiet"), 1);
}

#[test]
fn the_times_of_successive_leaders_add_up() {
    for (last_ms, expected) in [(100, SessionResponse::KeptAlive), (101, EXPIRED)] {
        let mut replica = Replica::default();
        let session = replica.at(1, 5_000).open(options());
        for (term, elapsed_ms) in [(1, 5_200), (2, 0), (2, 300), (5, 400)] {
            assert_eq!(replica.at(term, elapsed_ms).apply(&SessionCommand::PassTime), SessionResponse::Done);
            replica.restart();
        }
        assert_eq!(replica.at(6, last_ms).apply(&SessionCommand::KeepAlive(session)), expected);
    }
}

#[test]
fn a_client_that_acknowledges_nothing_is_refused_beyond_its_window_and_goes_on_later() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    for sequence in 1..=4 {
        let applied = replica.apply(&apply(session, sequence, 1, "x"));
        assert_eq!(applied, SessionResponse::Applied(sequence));
    }
    let full = SessionResponse::Refused(SessionRefusal::WindowFull);
    assert_eq!(replica.apply(&apply(session, 5, 1, "x")), full);
    assert_eq!(replica.apply(&apply(session, 4, 1, "x")), SessionResponse::Applied(4), "it was there before");
    assert_eq!(replica.apply(&apply(session, 5, 2, "x")), SessionResponse::Applied(5));
}

#[test]
fn a_session_that_was_closed_takes_nothing_more() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let close = SessionCommand::Close(session);
    assert_eq!(replica.apply(&close), SessionResponse::Closed);
    assert_eq!(replica.apply(&apply(session, 1, 1, "late")), EXPIRED);
    assert_eq!(replica.apply(&close), SessionResponse::Closed, "a retry gets the same answer");
    assert_eq!(replica.times("late"), 0);
}

#[test]
fn a_command_without_a_session_is_applied_each_time() {
    let mut replica = Replica::default();
    let plain = SessionCommand::Plain("plain".into());
    assert_eq!(replica.apply(&plain), SessionResponse::Applied(1));
    assert_eq!(replica.apply(&plain), SessionResponse::Applied(2));
}

#[test]
fn damaged_commands_are_answered_so_and_given_to_nobody() {
    let mut sessions = Sessions::<Tally>::default();
    for damaged in ["", "\x31", "\x32\x01"] {
        let response = sessions.apply(LogIndex(1), &damaged.into());
        assert_eq!(response, SessionResponse::Refused(SessionRefusal::NotUnderstood), "{damaged:?}");
    }
    assert_eq!(sessions.query(Bytes::new()), 0);
}

/// A newer version may know the command. If this node ignored it and continued, its state would differ from the state
/// of the others.
#[test]
fn a_kind_of_command_that_is_not_known_is_refused_and_stops_a_node_if_it_is_committed() {
    let mut sessions = Sessions::<Tally>::default();
    for newer in ["\x2f", "\x36", "hello"] {
        assert!(Sessions::<Tally>::check(&newer.into()).is_err(), "{newer:?}");
        assert!(sessions.try_apply(LogIndex(1), &newer.into()).is_err(), "{newer:?}");
    }
}

#[test]
fn a_snapshot_shows_the_moment_it_was_begun_though_sessions_go_on() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let one = apply(session, 1, 1, "one");
    assert_eq!(replica.apply(&one), SessionResponse::Applied(1));
    let snapshot = replica.sessions.snapshot();
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), SessionResponse::Applied(2));
    let mut restored = Replica { index: replica.index, ..Replica::default() };
    restored.sessions.restore(&mut &bytes_of(&snapshot)[..]).unwrap();
    assert_eq!(restored.apply(&one), SessionResponse::Applied(1), "it was not acknowledged then");
    assert_eq!(restored.apply(&apply(session, 2, 2, "two")), SessionResponse::Applied(2));
}

#[test]
fn options_of_nothing_are_taken_for_one() {
    let mut replica = Replica::default();
    let least = SessionOptions { timeout: Duration::MAX, window: 0 };
    let session = replica.at(1, u64::MAX).open(least);
    assert_eq!(replica.apply(&apply(session, 1, 1, "one")), SessionResponse::Applied(1));
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), SessionResponse::Applied(2));
}

impl StoredResponse for String {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        Self::from_utf8(bytes.to_vec()).map_err(RestoreError::new)
    }
}
