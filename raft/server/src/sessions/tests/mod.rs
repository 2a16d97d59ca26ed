//! Session tests: individual cases and a model-based test.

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
    node::internals::Timestamp,
};

/// Returns an encoded snapshot header with these sessions.
fn bytes_of(sessions: StoredSessions) -> Vec<u8> {
    let mut bytes = Vec::new();
    SnapshotHeader { system: SystemState::new(300, 2), sessions }.write(&mut bytes).unwrap();
    bytes
}

/// A session table with its last applied index and the leader's timestamp.
pub(crate) struct Replica {
    pub(crate) table: SessionTable,
    index: LogIndex,
    time: Timestamp,
    /// The commands that reached the state machine.
    applied: Vec<(LogIndex, Bytes)>,
    reply: Box<ReplyFn>,
}

/// Builds a reply from the number of commands applied so far and the latest command.
type ReplyFn = dyn Fn(u64, &[u8]) -> Reply + Send;

/// Replies with the number of commands applied so far, so that every reply is unique.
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

/// Returns command number `sequence` from a client that has acknowledged everything below
/// `first_outstanding`.
fn apply(session: SessionId, sequence: u64, first_outstanding: u64, command: &'static str) -> SessionCommand {
    SessionCommand::Apply { session, sequence, first_outstanding, is_ordered: false, command: command.into() }
}

/// Like [`apply`], but ordered.
fn apply_in_order(session: SessionId, sequence: u64, first_outstanding: u64) -> SessionCommand {
    SessionCommand::Apply { session, sequence, first_outstanding, is_ordered: true, command: "x".into() }
}

const EXPIRED: SessionResponse = SessionResponse::Rejected(SessionRejection::Expired);

#[test]
fn duplicate_command_gets_original_response() {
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
fn unordered_commands_may_arrive_out_of_order() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    assert_eq!(replica.apply(&apply(session, 3, 1, "three")), applied(1));
    assert_eq!(replica.apply(&apply(session, 1, 1, "one")), applied(2));
    assert_eq!(replica.apply(&apply(session, 3, 1, "three")), applied(1));
}

#[test]
fn ordered_command_is_applied_in_its_place_or_never() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let out_of_order = SessionResponse::Rejected(SessionRejection::OutOfOrder);
    assert_eq!(replica.apply(&apply_in_order(session, 2, 1)), out_of_order);
    assert_eq!(replica.apply(&apply_in_order(session, 1, 1)), applied(1));
    replica.restart();
    assert_eq!(replica.apply(&apply_in_order(session, 2, 1)), applied(2));
    assert_eq!(replica.apply(&apply_in_order(session, 4, 1)), out_of_order);
    // The client gives up on the third command.
    assert_eq!(replica.apply(&apply_in_order(session, 4, 4)), applied(3));
    let acknowledged = SessionResponse::Rejected(SessionRejection::Acknowledged);
    assert_eq!(replica.apply(&apply_in_order(session, 3, 1)), acknowledged);
}

#[test]
fn late_duplicate_of_acknowledged_command_is_rejected() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let one = apply(session, 1, 1, "one");
    assert_eq!(replica.apply(&one), applied(1));
    assert_eq!(replica.apply(&apply(session, 2, 2, "two")), applied(2));
    replica.restart();
    assert_eq!(replica.apply(&one), SessionResponse::Rejected(SessionRejection::Acknowledged));
    // A command that the client abandoned before it first arrived is rejected too.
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
        "the session is still open exactly at its timeout"
    );
    replica.restart();
    assert_eq!(replica.at(1, 7_000).apply(&apply(busy, 2, 2, "busy")), applied(3));
    assert_eq!(replica.at(1, 7_001).apply(&SessionCommand::AdvanceTime), SessionResponse::Done);
    assert_eq!(replica.apply(&apply(quiet, 1, 1, "quiet")), EXPIRED);
    assert_eq!(replica.times("quiet"), 1);
}

#[test]
fn log_time_accumulates_across_leaders() {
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
    assert_eq!(replica.apply(&apply(session, 4, 1, "x")), applied(4), "a duplicate needs no slot");
    assert_eq!(replica.apply(&apply(session, 5, 2, "x")), applied(5));
}

#[test]
fn closed_session_rejects_commands() {
    let mut replica = Replica::default();
    let session = replica.open(options());
    let close = SessionCommand::Close(session);
    assert_eq!(replica.apply(&close), SessionResponse::Closed);
    assert_eq!(replica.apply(&apply(session, 1, 1, "late")), EXPIRED);
    assert_eq!(replica.apply(&close), SessionResponse::Closed, "a retry gets the same response");
    assert_eq!(replica.times("late"), 0);
}

#[test]
fn command_without_session_is_not_deduplicated() {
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
    assert_eq!(restored.apply(&one), applied(1), "not yet acknowledged when the snapshot was taken");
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
