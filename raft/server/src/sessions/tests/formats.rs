//! Format tests for session commands and for sessions in snapshots; see `raft/server/tests/formats`.

use super::*;
use crate::{server::format_tests::files, sessions::stamp};

/// Golden files for each version, oldest first.
const COMMANDS: [&str; 2] = ["session-commands-3", "session-commands-4"];
const SNAPSHOTS: &str = "server-system-snapshots-1";

const SESSION: SessionId = SessionId { index: LogIndex(300), nonce: 0x5eed };
const TIMESTAMP: Timestamp = Timestamp { term: Term(3), elapsed_ms: 60_000 };

fn commands() -> [(&'static str, SessionCommand); 6] {
    let options = SessionOptions { timeout: Duration::from_secs(600), window: 1_024 };
    [
        ("plain", SessionCommand::Plain("x".into())),
        ("open", SessionCommand::Open { nonce: SESSION.nonce, options }),
        ("apply", apply(SESSION, 2, 1, "x")),
        ("close", SessionCommand::Close(SESSION)),
        ("pass time", SessionCommand::AdvanceTime),
        ("apply in order", apply_in_order(SESSION, 2, 1)),
    ]
}

#[test]
fn commands_of_this_version_match_the_golden_file() {
    files::expect_today(
        COMMANDS[1],
        &commands().map(|(name, command)| (name, stamp(command.encode(), TIMESTAMP).to_vec())),
    );
    for (name, bytes) in COMMANDS.into_iter().flat_map(files::read) {
        let (_, command) = commands().into_iter().find(|(known, _)| *known == name).unwrap();
        assert_eq!(stamp(command.encode(), TIMESTAMP), bytes, "{name}");
        assert_eq!(SessionCommand::decode(&bytes.into()), Ok(command), "{name}");
    }
}

#[test]
fn snapshots_of_this_version_hold_the_sessions_before_the_state() {
    let mut replica = Replica { index: LogIndex(298), time: TIMESTAMP, ..Replica::default() };
    commands()[..3].iter().for_each(|(_, command)| drop(replica.apply(command)));
    let stored = replica.table.contents();
    files::expect_today(SNAPSHOTS, &[("one session", bytes_of(replica.table.contents()))]);
    for (name, bytes) in files::read(SNAPSHOTS) {
        assert!(
            (0..bytes.len()).all(|length| SnapshotHeader::read(&mut &bytes[..length]).is_err()),
            "{name}"
        );
        let mut rest = &[&bytes[..], b"state"].concat()[..];
        let SnapshotHeader { system, sessions } = SnapshotHeader::read(&mut rest).unwrap();
        assert_eq!((system, &sessions, rest), (SystemState::new(300, 2), &stored, &b"state"[..]));
        replica.table.restore(sessions);
        assert_eq!(
            replica.apply(&apply(SESSION, 2, 1, "x")),
            applied(2),
            "{name}: the command was already applied"
        );
    }
}
