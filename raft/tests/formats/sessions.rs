//! Commands of client sessions, and the sessions in a snapshot.

use std::{io::Read, time::Duration};

use bytes::Bytes;
use quorate::{
    LogIndex, RestoreError, SnapshotWriter, StateMachine, Term, Timestamp,
    internals::sessions::{SessionCommand, SessionId, SessionOptions, SessionResponse, Sessions},
};

use crate::files;

const COMMANDS: &str = "session-commands-3";
const SNAPSHOTS: &str = "session-snapshots-5";

const SESSION: SessionId = SessionId { index: LogIndex(300), nonce: 0x5eed };
const TIMESTAMP: Timestamp = Timestamp { term: Term(3), elapsed_ms: 60_000 };

/// Counts its commands.
#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _index: LogIndex, _command: &Bytes) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.0.to_le_bytes();
        Box::new(move |output| output.write_all(&count))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut count = [0; 8];
        snapshot.read_exact(&mut count)?;
        self.0 = u64::from_le_bytes(count);
        Ok(())
    }
}

/// The second command of the session, which still waits for the first.
fn apply() -> SessionCommand {
    let (sequence, first_outstanding) = (2, 1);
    SessionCommand::Apply { session: SESSION, sequence, first_outstanding, command: "x".into() }
}

fn commands() -> Vec<(&'static str, SessionCommand)> {
    let options = SessionOptions { timeout: Duration::from_secs(600), window: 1_024 };
    vec![
        ("plain", SessionCommand::Plain("x".into())),
        ("open", SessionCommand::Open { nonce: SESSION.nonce, options }),
        ("apply", apply()),
        ("keep alive", SessionCommand::KeepAlive(SESSION)),
        ("close", SessionCommand::Close(SESSION)),
        ("pass time", SessionCommand::PassTime),
    ]
}

fn stamped(command: &SessionCommand) -> Bytes {
    Sessions::<Counter>::stamp(command.encode(), TIMESTAMP)
}

#[test]
fn commands_of_this_version_mean_what_they_meant() {
    let commands = commands();
    let today: Vec<_> = commands.iter().map(|(name, command)| (*name, stamped(command).to_vec())).collect();
    files::expect_today(COMMANDS, &today);
    for (name, bytes) in files::read(COMMANDS) {
        let (_, command) = commands.iter().find(|(known, _)| *known == name).unwrap();
        assert_eq!(SessionCommand::decode(&bytes.into()).as_ref(), Ok(command), "{name}");
    }
}

/// A session with one response that its client may still ask for.
fn sessions() -> Sessions<Counter> {
    let mut sessions = Sessions::<Counter>::default();
    let commands = commands();
    for (index, name) in [(299, "plain"), (300, "open"), (301, "apply")] {
        let (_, command) = commands.iter().find(|(known, _)| *known == name).unwrap();
        let _response = sessions.apply(LogIndex(index), &stamped(command));
    }
    sessions
}

#[test]
fn snapshots_of_this_version_hold_the_sessions_and_the_state() {
    let mut today = Vec::new();
    sessions().snapshot()(&mut today).unwrap();
    files::expect_today(SNAPSHOTS, &[("one session", today)]);
    for (name, bytes) in files::read(SNAPSHOTS) {
        let mut restored = Sessions::<Counter>::default();
        restored.restore(&mut &bytes[..]).unwrap();
        assert_eq!(restored.query(()), 2, "{name}");
        let again = restored.apply(LogIndex(302), &stamped(&apply()));
        assert_eq!(again, SessionResponse::Applied(2), "{name}: it was applied before");
    }
}
