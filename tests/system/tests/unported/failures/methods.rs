//! Tests failures of timers and migrations, and commands that a program cannot decode.

use super::*;
use quorate::admin::{FailureCause, Method};

/// A state whose timer and whose migration panic, unless the program is corrected.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Alarm<const VERSION: u32, const IS_FIXED: bool> {
    is_set: bool,
    has_rung: bool,
    migrations: u32,
}

impl<const VERSION: u32, const IS_FIXED: bool> Replicated for Alarm<VERSION, IS_FIXED> {
    type Command = bool;
    type Reply = ();
    const VERSION: u32 = VERSION;

    fn apply(&mut self, is_set: bool) {
        self.is_set = is_set;
    }

    fn advance_time(&mut self, _passed: Duration) {
        self.has_rung |= self.is_set;
        assert!(!self.is_set || IS_FIXED, "the alarm is broken");
    }

    fn next_deadline(&self) -> Option<Duration> {
        assert!(self.migrations == 0, "even this may panic");
        Some(Duration::from_millis(10))
    }

    fn begin_version(&mut self, _version: u32) {
        self.migrations += 1;
        assert!(IS_FIXED, "the migration is broken");
    }
}

fn start<S: State + Default>(site: &Site) -> Server<S> {
    Server::open(site.data.path()).start(S::default()).unwrap().with_timeout(PATIENCE)
}

fn has_problem<S: State>(server: &Server<S>, text: &str) -> bool {
    server.server_status().conditions.iter().any(|it| it.message.contains(text))
}

#[test]
fn a_timer_cannot_be_skipped_and_a_corrected_program_continues() {
    let site = Site::new();
    let server = start::<Alarm<1, false>>(&site);
    server.call(true).unwrap();
    let failure = failure_of(&server);
    assert_eq!((failure.method, &failure.message[..]), (Method::AdvanceTime, "the alarm is broken"));
    assert!(!failure.to_string().contains("skip"), "{failure}");
    assert_refused(server.admin().group("main").skip(failure.index).wait(PATIENCE), "correct the program");
    drop(server);
    assert_eq!(start::<Alarm<1, true>>(&site).read(|alarm| alarm.has_rung), Ok(true));
}

#[test]
fn a_migration_cannot_be_skipped_and_a_corrected_program_continues() {
    let site = Site::new();
    let server = start::<Alarm<2, false>>(&site);
    let failure = failure_of(&server);
    assert_eq!((failure.method, server.state_version()), (Method::BeginVersion, 1));
    assert_refused(server.admin().group("main").skip(failure.index).wait(PATIENCE), "correct the program");
    drop(server);
    let server = start::<Alarm<2, true>>(&site);
    server.call(false).unwrap();
    assert_eq!((server.read(|alarm| alarm.migrations), server.state_version()), (Ok(1), 2));
}

/// A program that knows fewer commands than [`List`].
#[derive(Clone, Serialize, Deserialize)]
struct Older;

#[derive(Serialize, Deserialize)]
enum OlderCommand {
    Clear,
}

impl Replicated for Older {
    type Command = OlderCommand;
    type Reply = usize;

    fn apply(&mut self, OlderCommand::Clear: OlderCommand) -> usize {
        0
    }
}

#[test]
fn a_program_that_cannot_decode_a_committed_command_says_to_update_it() {
    let site = Site::new();
    let server = Server::open(site.data.path()).start(BUGGY).unwrap().with_timeout(PATIENCE);
    server.call(Command::Push(1)).unwrap();
    drop(server);
    let older = Server::open(site.data.path()).start(Older).unwrap();
    let failure = failure_of(&older);
    assert_eq!(failure.cause, FailureCause::UnknownCommand);
    assert!(failure.command.unwrap().starts_with("0x") && has_problem(&older, "Update this server"));
    // The command was acknowledged, although no state that is running contains it.
    assert_refused(older.admin().group("main").skip(failure.index).wait(PATIENCE), "before it was restarted");
    drop(older);
    assert_eq!(numbers(&Server::open(site.data.path()).start(BUGGY).unwrap().with_timeout(PATIENCE)), [1]);
}
