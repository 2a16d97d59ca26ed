//! Tests which sessions end and which responses are discarded when the table is full.

use std::io::Read;

use bytes::Bytes;
use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;

use super::{
    super::{
        SessionCommand, SessionId, SessionOptions, SessionRefusal, SessionResponse, Sessions, table::Limits,
    },
    bytes_of,
};
use crate::{
    consensus::{LogIndex, SnapshotWriter, Term},
    state_machine::{RestoreError, SessionUsage, StateMachine, Timestamp},
};

/// This has room for the records of 512 commands.
const LIMITS: Limits = Limits { sessions: 64, response_bytes: 128 << 10 };
const EXPIRED: SessionResponse<Bytes> = SessionResponse::Refused(SessionRefusal::Expired);
const DISCARDED: SessionResponse<Bytes> = SessionResponse::Refused(SessionRefusal::ResponseDiscarded);

/// Responds with as many bytes as the command names, and `padding` more.
#[derive(Default)]
struct Filler {
    padding: usize,
    applied: Vec<LogIndex>,
}

impl StateMachine for Filler {
    type Response = Bytes;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Bytes {
        self.applied.push(index);
        vec![0; self.padding + str::from_utf8(command).unwrap().parse::<usize>().unwrap()].into()
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

/// Each entry advances its time by a millisecond.
struct Replica(Sessions<Filler>, LogIndex);

impl Replica {
    fn new(padding: usize) -> Self {
        let mut replica = Self(Sessions::new(Filler { padding, applied: Vec::new() }), LogIndex::ZERO);
        replica.0.table.limits = LIMITS;
        replica
    }

    fn apply(&mut self, command: &SessionCommand) -> SessionResponse<Bytes> {
        self.1 = self.1.next();
        let timestamp = Timestamp { term: Term(1), elapsed_ms: self.1.0 };
        let response = self.0.apply(self.1, &Sessions::<Filler>::stamp(command.encode(), timestamp));
        let usage = self.usage();
        assert!(
            usage.sessions <= LIMITS.sessions as u64 && usage.response_bytes <= LIMITS.response_bytes,
            "{usage:?}"
        );
        response
    }

    fn is_answered(&mut self, command: &SessionCommand) -> bool {
        matches!(self.apply(command), SessionResponse::Applied(_))
    }

    fn open(&mut self) -> SessionId {
        let SessionResponse::Opened(id) = self.apply(&open()) else { panic!("not opened") };
        id
    }

    fn restart(&mut self) {
        let snapshot = bytes_of(&self.0.snapshot());
        self.0.restore(&mut &snapshot[..]).unwrap();
        self.0.table.limits = LIMITS;
    }

    fn usage(&self) -> SessionUsage {
        self.0.session_usage().unwrap()
    }

    fn applied(&self) -> &[LogIndex] {
        &self.0.state_machine().applied
    }
}

fn open() -> SessionCommand {
    SessionCommand::Open { nonce: 0, options: SessionOptions::default() }
}

fn call(session: SessionId, sequence: u64, bytes: usize) -> SessionCommand {
    SessionCommand::Apply { session, sequence, first_outstanding: 0, command: bytes.to_string().into() }
}

#[test]
fn huge_responses_are_discarded_but_their_commands_are_not_applied_again() {
    let mut replica = Replica::new(0);
    let (modest, greedy) = (replica.open(), replica.open());
    let modest = call(modest, 0, 5_000);
    let greedy: Vec<_> = (1..20).map(|number| call(greedy, number, 100_000)).collect();
    assert!(replica.is_answered(&modest) && greedy.iter().all(|command| replica.is_answered(command)));
    assert!(replica.usage().evictions > 0);
    replica.restart();
    assert!(replica.is_answered(&modest));
    assert!(greedy[..4].iter().all(|command| replica.apply(command) == DISCARDED));
    assert_eq!(replica.applied().len(), 20);
}

#[test]
fn the_least_recently_used_session_ends_first_and_its_command_is_not_applied_again() {
    let mut replica = Replica::new(0);
    let calls: Vec<_> = (0..LIMITS.sessions).map(|_| call(replica.open(), 0, 0)).collect();
    assert!(calls.iter().rev().all(|command| replica.is_answered(command)));
    replica.restart();
    replica.open();
    let (last, others) = calls.split_last().unwrap();
    assert_eq!(replica.apply(last), EXPIRED);
    assert!(others.iter().all(|command| replica.is_answered(command)));
    assert_eq!(replica.applied().len(), LIMITS.sessions);
}

#[test]
fn a_client_that_acknowledges_nothing_cannot_exceed_the_limit_with_small_responses() {
    let mut replica = Replica::new(0);
    let session = replica.open();
    assert!((0..=512).all(|sequence| replica.is_answered(&call(session, sequence, 1))));
    assert_eq!(replica.apply(&call(session, 0, 1)), EXPIRED);
    assert_eq!(replica.applied().len(), 513);
}

#[test]
fn the_sessions_of_clients_that_have_crashed_make_room_for_one_that_is_used() {
    let mut replica = Replica::new(0);
    let modest = call(replica.open(), 0, 1_000);
    for _ in 0..1_000 {
        replica.open();
        assert!(replica.is_answered(&modest));
    }
    assert_eq!(replica.applied().len(), 1);
}

/// A rolling update may add a field to the replies. One replica here has larger responses, and one restarts often.
#[test]
fn the_sizes_of_responses_never_decide_which_commands_are_applied() {
    let mut random = Pcg64::seed_from_u64(1);
    let mut replicas = [0, 0, 3_000].map(Replica::new);
    let mut sessions = vec![SessionId { index: LogIndex(1), nonce: 0 }];
    for step in 0..6_000 {
        let bytes = 1 << random.random_range(0..16);
        let session = sessions[sessions.len() - 1 - random.random_range(0..sessions.len().min(60))];
        let command = match random.random_range(0..100) {
            0..10 => open(),
            10 => SessionCommand::Close(session),
            11..20 => {
                let sequence = random.random_range(0..30);
                SessionCommand::Apply { session, sequence, first_outstanding: sequence, command: "9".into() }
            }
            _ => call(session, random.random_range(0..30), bytes),
        };
        let [steady, restarting, _] = replicas.each_mut().map(|replica| replica.apply(&command));
        assert_eq!(steady, restarting, "step {step}");
        if let SessionResponse::Opened(session) = steady {
            sessions.push(session);
        }
        if step % 500 == 0 {
            replicas[1].restart();
        }
    }
    let [steady, restarting, updated] = &mut replicas;
    assert!(steady.applied() == restarting.applied() && steady.applied() == updated.applied());
    assert!(updated.usage().evictions > steady.usage().evictions);
    steady.1 = LogIndex(10_000_000);
    assert_eq!(steady.apply(&SessionCommand::PassTime), SessionResponse::Done);
    assert_eq!(steady.usage().response_bytes, 0);
}
