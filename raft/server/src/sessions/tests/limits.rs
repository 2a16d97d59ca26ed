//! Tests which sessions and responses are evicted when the table is full.

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;

use super::{
    super::{
        Reply, SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse, table::Limits,
    },
    EXPIRED,
};
use crate::consensus::LogIndex;

/// Limits with room for 512 command records.
const LIMITS: Limits = Limits { sessions: 64, response_bytes: 128 << 10 };
const DISCARDED: SessionResponse = SessionResponse::Rejected(SessionRejection::ResponseDiscarded);

/// A replica whose log time advances by one millisecond per entry.
struct Replica(super::Replica);

impl Replica {
    /// Creates a replica whose reply size is the number in the command plus `padding`.
    fn new(padding: usize) -> Self {
        let size = move |command: &[u8]| padding + str::from_utf8(command).unwrap().parse::<usize>().unwrap();
        let mut replica = super::Replica::new(move |_, command| Reply::User(vec![0; size(command)].into()));
        replica.table.limits = LIMITS;
        Self(replica)
    }

    fn apply(&mut self, command: &SessionCommand) -> SessionResponse {
        let response = self.0.at(1, self.0.index.next().0).apply(command);
        let usage = self.0.table.usage();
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

    fn applied(&self) -> &[(LogIndex, Bytes)] {
        &self.0.applied
    }
}

fn open() -> SessionCommand {
    SessionCommand::Open { nonce: crate::env::random_u64(), options: SessionOptions::default() }
}

fn call(session: SessionId, sequence: u64, bytes: usize) -> SessionCommand {
    SessionCommand::Apply {
        session,
        sequence,
        first_outstanding: 0,
        is_ordered: false,
        command: bytes.to_string().into(),
    }
}

/// Every replica keeps unacknowledged responses in memory and in snapshots, so their total size must be limited.
#[test]
fn huge_responses_are_discarded_but_their_commands_are_not_applied_again() {
    let mut replica = Replica::new(0);
    let (modest, greedy) = (replica.open(), replica.open());
    let modest = call(modest, 0, 5_000);
    let greedy: Vec<_> = (1..20).map(|number| call(greedy, number, 100_000)).collect();
    assert!(replica.is_answered(&modest) && greedy.iter().all(|command| replica.is_answered(command)));
    assert!(replica.0.table.usage().evictions > 0);
    replica.0.restart();
    assert!(replica.is_answered(&modest));
    assert!(greedy[..4].iter().all(|command| replica.apply(command) == DISCARDED));
    assert_eq!(replica.applied().len(), 20);
}

#[test]
fn lru_session_is_evicted_and_its_command_is_not_applied_again() {
    let mut replica = Replica::new(0);
    let calls: Vec<_> = (0..LIMITS.sessions).map(|_| call(replica.open(), 0, 0)).collect();
    assert!(calls.iter().rev().all(|command| replica.is_answered(command)));
    replica.0.restart();
    replica.open();
    let (last, others) = calls.split_last().unwrap();
    assert_eq!(replica.apply(last), EXPIRED);
    assert!(others.iter().all(|command| replica.is_answered(command)));
    assert_eq!(replica.applied().len(), LIMITS.sessions);
}

#[test]
fn unacknowledged_small_responses_cannot_exceed_the_limit() {
    let mut replica = Replica::new(0);
    let session = replica.open();
    assert!((0..=512).all(|sequence| replica.is_answered(&call(session, sequence, 1))));
    assert_eq!(replica.apply(&call(session, 0, 1)), EXPIRED);
    assert_eq!(replica.applied().len(), 513);
}

#[test]
fn abandoned_sessions_are_evicted_before_active_session() {
    let mut replica = Replica::new(0);
    let modest = call(replica.open(), 0, 1_000);
    for _ in 0..1_000 {
        replica.open();
        assert!(replica.is_answered(&modest));
    }
    assert_eq!(replica.applied().len(), 1);
}

/// A rolling upgrade may add a field to replies. Here, one replica has larger responses and another restarts
/// often.
#[test]
fn deduplication_is_independent_of_response_sizes() {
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
                SessionCommand::Apply {
                    session,
                    sequence,
                    first_outstanding: sequence,
                    is_ordered: false,
                    command: "9".into(),
                }
            }
            _ => call(session, random.random_range(0..30), bytes),
        };
        let [steady, restarting, _] = replicas.each_mut().map(|replica| replica.apply(&command));
        assert_eq!(steady, restarting, "step {step}");
        if let SessionResponse::Opened(session) = steady {
            sessions.push(session);
        }
        if step % 500 == 0 {
            replicas[1].0.restart();
        }
    }
    let [steady, restarting, updated] = &mut replicas;
    assert!(steady.applied() == restarting.applied() && steady.applied() == updated.applied());
    assert!(updated.0.table.usage().evictions > steady.0.table.usage().evictions);
    steady.0.index = LogIndex(10_000_000);
    assert_eq!(steady.apply(&SessionCommand::AdvanceTime), SessionResponse::Done);
    assert_eq!(steady.0.table.usage().response_bytes, 0);
}
