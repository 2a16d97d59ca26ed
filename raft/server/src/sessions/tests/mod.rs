//! Tests of sessions: single cases, and a comparison with a model.

mod formats;
mod limits;
mod model;
mod random;

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;

use super::{
    Reply, SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse, SessionTable,
    SnapshotHeader, StoredSessions, SystemState,
};
use crate::{
    consensus::{LogIndex, Term},
    node::extension::Timestamp,
};

/// Returns the beginning of a snapshot with these sessions.
fn bytes_of(sessions: StoredSessions) -> Vec<u8> {
    let mut bytes = Vec::new();
    SnapshotHeader { system: SystemState::new(300, 2), sessions }.write(&mut bytes).unwrap();
    bytes
}

/// A table of sessions, the index of the last entry that it has applied, and the leader's time.
pub(crate) struct Replica {
    pub(crate) table: SessionTable,
    index: LogIndex,
    time: Timestamp,
    /// The commands that the table has passed on to the state.
    applied: Vec<(LogIndex, Bytes)>,
    reply: Box<ReplyFn>,
}

/// Makes a reply from the number of all commands so far, and the last one.
type ReplyFn = dyn Fn(u64, &[u8]) -> Reply + Send;

/// Replies with the number of all commands so far, so that no two replies are equal.
impl Default for Replica {
    fn default() -> Self {
        Self::new(|count, _| Reply::User(count.to_string().into()))
    }
}

fn applied(count: u64) -> SessionResponse {
    SessionResponse::Applied(Reply::User(count.to_string().into()))
}

impl Replica {
    fn new(reply: impl Fn(u64, &[u8]) -> Reply + Send + 'static) -> Self {
        let (table, reply) = (SessionTable::new(), Box::new(reply));
        Self { table, index: LogIndex::ZERO, time: Timestamp::default(), applied: Vec::new(), reply }
    }

    pub(crate) fn apply(&mut self, command: &SessionCommand) -> SessionResponse {
        self.index = self.index.next();
        self.table.advance_time(self.time);
        let Ok(response) = self.table.apply(self.index, command, |command| {
            self.applied.push((self.index, command.clone()));
            Ok::<_, Infallible>((self.reply)(self.applied.len() as u64, command))
        });
        response
    }

    /// Sets the timestamp of the next commands.
    fn at(&mut self, term: u64, elapsed_ms: u64) -> &mut Self {
        self.time = Timestamp { term: Term(term), elapsed_ms };
        self
    }

    /// Restores the table from a snapshot, as after a restart.
    fn restart(&mut self) {
        let snapshot = bytes_of(self.table.contents());
        self.table.restore(SnapshotHeader::read(&mut &snapshot[..]).unwrap().sessions);
    }

    fn open(&mut self, options: SessionOptions) -> SessionId {
        let response = self.apply(&SessionCommand::Open { nonce: 7 + self.index.0, options });
        let SessionResponse::Opened(id) = response else { panic!("not opened") };
        id
    }

    pub(crate) fn times(&self, command: &'static str) -> u64 {
        self.applied.iter().filter(|(_, applied)| applied == command).count() as u64
    }
}

fn options() -> SessionOptions {
    SessionOptions { timeout: Duration::from_millis(1_000), window: 4 }
}

/// Returns the command with the number `sequence`, from a client that waits for the responses from
/// `first_outstanding` on.
fn apply(session: SessionId, sequence: u64, first_outstanding: u64, command: &'static str) -> SessionCommand {
    SessionCommand::Apply { session, sequence, first_outstanding, command: command.into() }
}

const EXPIRED: SessionResponse = SessionResponse::Rejected(SessionRejection::Expired);

#[test]
fn a_command_that_comes_again_gets_the_first_response_and_changes_nothing() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let (one, two) = (apply(session, 1, 1, "one"), apply(session, 2, 1, "two"));
    assert_eq!(replica.apply(&one), applied(1));
    assert_eq!(replica.apply(&two), applied(2));
    assert_eq!(replica.apply(&one), applied(1));
    replica.restart();
    assert_eq!(replica.apply(&two), applied(2));
    assert_eq!((replica.times("one"), replica.times("two")), (1, 1));
}

#[test]
fn commands_under_way_together_may_come_in_any_order() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    assert_eq!(replica.apply(&apply(session, 3, 1, "three")), applied(1));
    assert_eq!(replica.apply(&apply(session, 1, 1, "one")), applied(2));
    assert_eq!(replica.apply(&apply(session, 3, 1, "three")), applied(1));
}

#[test]
fn a_late_copy_of_an_acknowledged_command_is_rejected_and_not_applied_again() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let one = apply(session, 1, 1, "one");
    assert_eq!(replica.apply(&one), applied(1));
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), applied(2));
    replica.restart();
    assert_eq!(replica.apply(&one), SessionResponse::Rejected(SessionRejection::Acknowledged));
    // This also holds for a command that the client had given up before it arrived for the first time.
    let never = apply(session, 0, 0, "never");
    assert_eq!(replica.apply(&never), SessionResponse::Rejected(SessionRejection::Acknowledged));
    assert_eq!((replica.times("one"), replica.times("never")), (1, 0));
}

#[test]
fn session_expires_exactly_after_its_timeout_in_log_time() {
    let mut replica = Replica::default();
    let (quiet, busy) = (replica.at(1, 5_000).open(options()), replica.open(options()));
    assert_eq!(replica.apply(&apply(quiet, 1, 1, "quiet")), applied(1));
    assert_eq!(replica.at(1, 6_000).apply(&apply(busy, 1, 1, "busy")), applied(2));
    assert_eq!(
        replica.apply(&apply(quiet, 1, 1, "quiet")),
        applied(1),
        "1,000 ms are not more than 1,000 ms"
    );
    replica.restart();
    assert_eq!(replica.at(1, 7_000).apply(&apply(busy, 2, 2, "busy")), applied(3));
    assert_eq!(replica.at(1, 7_001).apply(&SessionCommand::AdvanceTime), SessionResponse::Done);
    assert_eq!(replica.apply(&apply(quiet, 1, 1, "quiet")), EXPIRED);
    assert_eq!(replica.times("quiet"), 1);
}

#[test]
fn the_times_of_successive_leaders_add_up() {
    for (last_ms, expected) in [(100, applied(1)), (101, EXPIRED)] {
        let mut replica = Replica::default();
        let session = replica.at(1, 5_000).open(options());
        for (term, elapsed_ms) in [(1, 5_200), (2, 0), (2, 300), (5, 400)] {
            assert_eq!(
                replica.at(term, elapsed_ms).apply(&SessionCommand::AdvanceTime),
                SessionResponse::Done
            );
            replica.restart();
        }
        assert_eq!(replica.at(6, last_ms).apply(&apply(session, 1, 1, "late")), expected);
    }
}

#[test]
fn commands_beyond_the_window_are_rejected_until_acknowledgement() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    for sequence in 1..=4 {
        assert_eq!(replica.apply(&apply(session, sequence, 1, "x")), applied(sequence));
    }
    let full = SessionResponse::Rejected(SessionRejection::WindowFull);
    assert_eq!(replica.apply(&apply(session, 5, 1, "x")), full);
    assert_eq!(replica.apply(&apply(session, 4, 1, "x")), applied(4), "it was there before");
    assert_eq!(replica.apply(&apply(session, 5, 2, "x")), applied(5));
}

#[test]
fn closed_session_rejects_commands() {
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
    assert_eq!(replica.apply(&plain), applied(1));
    assert_eq!(replica.apply(&plain), applied(2));
}

#[test]
fn snapshot_is_not_affected_by_later_commands() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let one = apply(session, 1, 1, "one");
    assert_eq!(replica.apply(&one), applied(1));
    let snapshot = replica.table.contents();
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), applied(2));
    let mut restored =
        Replica { index: replica.index, applied: replica.applied[..1].to_vec(), ..Replica::default() };
    restored.table.restore(snapshot);
    assert_eq!(restored.apply(&one), applied(1), "it was not acknowledged then");
    assert_eq!(restored.apply(&apply(session, 2, 2, "two")), applied(2));
}

#[test]
fn zero_window_and_maximum_timeout_still_allow_commands() {
    let mut replica = Replica::default();
    let least = SessionOptions { timeout: Duration::MAX, window: 0 };
    let session = replica.at(1, u64::MAX).open(least);
    assert_eq!(replica.apply(&apply(session, 1, 1, "one")), applied(1));
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), applied(2));
}
