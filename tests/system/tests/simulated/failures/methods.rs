//! Tests failing timers, failing migrations and undecodable commands.

use std::time::Duration;

use super::*;

/// A state whose timer and whose migration panic, unless the program is corrected.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Alarm<const VERSION: u32> {
    is_set: bool,
    has_rung: bool,
    migrations: u32,
}

impl<const VERSION: u32> Replicated for Alarm<VERSION> {
    type Command = bool;
    type Reply = ();
    type Query = ();
    type Answer = ();
    const VERSION: u32 = VERSION;

    fn apply(&mut self, is_set: bool) {
        self.is_set = is_set;
    }

    fn advance_time(&mut self, _passed: Duration) {
        self.has_rung |= self.is_set;
        assert!(!self.is_set || is_fixed(), "the alarm is broken");
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        assert!(self.migrations == 0, "even this may panic");
        Some(Duration::from_millis(10))
    }

    fn begin_version(&mut self, _version: u32) {
        self.migrations += 1;
        assert!(is_fixed(), "the migration is broken");
    }

    fn query(&self, (): ()) {}
}

fn start<const VERSION: u32>(is_fixed: bool) -> Server<Alarm<VERSION>> {
    Program { is_fixed }.start(lone_server())
}

#[test]
fn failed_timer_requires_fix_instead_of_skip() {
    simulate_with_panics(|| {
        let server = start::<1>(false);
        server.call(true).unwrap();
        let failure = failure_of(&server);
        assert_eq!((failure.method, &failure.message[..]), (Method::AdvanceTime, "the alarm is broken"));
        assert!(!failure.to_string().contains("skip"), "{failure}");
        assert_rejected(skip(&server, failure.index), "fix the application");
        drop(server);
        assert_eq!(start::<1>(true).read(|alarm| alarm.has_rung), Ok(true));
    });
}

#[test]
fn failed_migration_requires_fix_instead_of_skip() {
    simulate_with_panics(|| {
        let server = start::<2>(false);
        let failure = failure_of(&server);
        assert_eq!((failure.method, server.state_version()), (Method::BeginVersion, Some(1)));
        assert_rejected(skip(&server, failure.index), "fix the application");
        drop(server);
        let server = start::<2>(true);
        server.call(false).unwrap();
        assert_eq!((server.read(|alarm| alarm.migrations), server.state_version()), (Ok(1), Some(2)));
    });
}

#[test]
fn undecodable_command_requires_upgrade() {
    simulate_with_panics(|| {
        let server = lone_server().start(List::default()).unwrap();
        server.call(Push(1)).unwrap();
        drop(server);
        let older = lone_server().start(Words::default()).unwrap();
        let failure = failure_of(&older);
        assert_eq!(failure.cause, FailureCause::UnknownCommand);
        assert!(failure.command.unwrap().starts_with("0x"));
        assert!(
            older
                .server_status()
                .conditions
                .iter()
                .any(|it| it.message.contains("upgrade this server to a version that recognizes"))
        );
        // The command was acknowledged, although no state that is running contains it.
        assert_rejected(skip(&older, failure.index), "in a previous run");
        drop(older);
        assert_eq!(numbers(&lone_server().start(List::default()).unwrap()), [1]);
    });
}
