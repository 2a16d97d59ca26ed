//! Tests failures of timers and migrations, and commands that a program cannot decode.

use super::*;

/// A state whose timer panics, and whose migration does unless it is repaired before.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Alarm<const VERSION: u32> {
    is_set: bool,
    is_repaired: bool,
    passed: Duration,
    migrations: u32,
}

#[derive(Serialize, Deserialize)]
enum Change {
    Set(bool),
    Repair,
}

impl<const VERSION: u32> Replicated for Alarm<VERSION> {
    type Command = Change;
    type Reply = ();
    const VERSION: u32 = VERSION;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Set(is_set) => self.is_set = is_set,
            Change::Repair => self.is_repaired = true,
        }
    }

    fn advance_time(&mut self, passed: Duration) {
        self.passed += passed;
        assert!(!self.is_set, "the alarm is broken");
    }

    fn next_deadline(&self) -> Option<Duration> {
        assert!(!self.is_repaired, "even this may panic");
        Some(Duration::from_millis(10))
    }

    fn begin_version(&mut self, _version: u32) {
        self.migrations += 1;
        assert!(self.is_repaired, "the migration is broken");
    }
}

fn has_problem<S: State>(server: &Server<S>, text: &str) -> bool {
    server.report().conditions.iter().any(|it| it.message.contains(text))
}

#[test]
fn time_stands_still_after_a_timer_was_skipped_until_it_is_resumed() {
    let site = Site::new();
    let server = Server::open(site.data.path()).start(Alarm::<1>::default()).unwrap().with_timeout(PATIENCE);
    server.call(Change::Set(true)).unwrap();
    let failure = failure_of(&server);
    assert_eq!((&failure.method[..], &failure.message[..]), ("advance_time", "the alarm is broken"));
    assert_refused(server.resume().wait(PATIENCE), "handle that first");
    server.skip(failure.index, &[]).wait(PATIENCE).unwrap();

    let before = read_when_healed(&server, |alarm| alarm.passed);
    thread::sleep(Duration::from_millis(20));
    server.call(Change::Set(false)).unwrap();
    assert_eq!(server.read(|alarm| alarm.passed), Ok(before));
    assert!(has_problem(&server, "no time passes in the main group"));
    server.resume().wait(PATIENCE).unwrap();
    wait_until("time passes", || server.read(|alarm| alarm.passed).unwrap() > before);
    assert!(!has_problem(&server, "no time passes"));
}

#[test]
fn the_old_version_stays_after_a_migration_was_skipped_until_it_is_resumed() {
    let site = Site::new();
    let start =
        || Server::open(site.data.path()).start(Alarm::<2>::default()).unwrap().with_timeout(PATIENCE);
    let server = start();
    let failure = failure_of(&server);
    assert_eq!((&failure.method[..], server.state_version()), ("begin_version", 1));
    server.skip(failure.index, &[]).wait(PATIENCE).unwrap();
    drop(server);

    let server = start();
    server.call(Change::Repair).unwrap();
    assert_eq!((server.read(|alarm| alarm.migrations), server.state_version()), (Ok(0), 1));
    assert!(has_problem(&server, "no new version begins"));
    server.resume().wait(PATIENCE).unwrap();
    wait_until("the version begins", || server.state_version() == 2);
    assert_eq!(server.read(|alarm| alarm.migrations), Ok(1));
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
    assert_eq!(failure.cause, "unknown command");
    assert!(failure.command.unwrap().starts_with("0x") && has_problem(&older, "Update this server"));
    // The command was acknowledged, although no state that is running contains it.
    assert_refused(older.skip(failure.index, &[]).wait(PATIENCE), "before it was restarted");
    drop(older);
    assert_eq!(numbers(&Server::open(site.data.path()).start(BUGGY).unwrap().with_timeout(PATIENCE)), [1]);
}
