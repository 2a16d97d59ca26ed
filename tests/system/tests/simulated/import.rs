//! Tests creating a cluster from existing data.

use std::time::Duration;

use quorate::{Import, recovery::RecoveryError, server::ServerError, state::OnDisk};
use quorate_simulator::{disk::Unsynced, os::Process};

use super::{initial_state::records, on_disk::Book};
use crate::support::*;

#[test]
fn imported_groups_reach_all_servers_and_outlive_the_first() {
    simulate(|| {
        let addresses = addresses::<3>();
        let legacy_book = OnDisk::new(|directory| Book::open_or_create(directory, records(7)));
        let import =
            Import::new(directory(&addresses[0])).group("orders", records(5)).group("book", legacy_book);
        import.create(records(20_000)).unwrap();

        let builder = |address| addresses.iter().fold(server::<Words>(address), |it, member| it.join(member));
        let servers = start(addresses.each_ref().map(|address| builder(address))).map(Result::unwrap);
        let orders = servers.each_ref().map(|server| start_on(server, "orders"));
        let books =
            servers.each_ref().map(|server| server.group("book").start(OnDisk::new(Book::open)).unwrap());
        for address in &addresses[1..] {
            servers[0].admin().promote(address).wait(TIMEOUT).unwrap();
        }
        servers[0].stop().unwrap();
        for at in [1, 2] {
            assert!(servers[at].read(|words| words.counts.clone()).unwrap() == records(20_000).counts);
            assert_eq!(orders[at].read(|words| words.counts.clone()), Ok(records(5).counts));
            assert_eq!(books[at].read(|words| words.counts.clone()), Ok(records(7).counts));
        }
        assert_eq!(books[1].call(add("record 6")), Ok(7));
    });
}

#[test]
fn import_needs_an_empty_directory_and_valid_names() {
    simulate(|| {
        let import = || Import::new(LONE_DIRECTORY);
        assert_contains(&import().group("main", ()).create(()).unwrap_err(), "is reserved");
        assert_contains(
            &import().group("a", ()).group("a", ()).create(()).unwrap_err(),
            "two groups named a",
        );
        let missing = OnDisk::<Book>::new(|_| Err("no such file"));
        assert_contains(&import().create(missing).unwrap_err(), "state of group main: no such file");
        import().create(records(3)).unwrap();
        assert!(matches!(import().create(records(1)), Err(RecoveryError::NotEmpty(_))));
        assert_eq!(start_one(lone_server()).read(|words| words.counts.len()), Ok(3));
    });
}

#[test]
fn second_import_of_the_same_data_does_not_start() {
    simulate(|| {
        let [first, second] = addresses();
        for address in [&first, &second] {
            Import::new(directory(address)).create(records(3)).unwrap();
        }
        let _first = start_one(server(&first).join(&second));
        sleep(SECOND);
        assert_contains(&start_error(server(&second).join(&first)), "would start a second cluster");
    });
}

#[test]
fn interrupted_import_leaves_nothing_to_start_from_and_can_be_retried() {
    const SYNC_TIME: Duration = Duration::from_millis(20);
    let import = || Import::new(LONE_DIRECTORY).create(records(3)).unwrap();
    let imported_size =
        || lone_server().start(Words::default()).map(|it| it.read(|words| words.counts.len()));
    simulate(|| {
        let mut refusals = 0;
        for step in 1.. {
            let machine = machine(step);
            machine.set_sync_time(SYNC_TIME, SYNC_TIME);
            let importer = machine.start_process("import").spawn("main", import);
            sleep(SYNC_TIME * u32::from(step) + MILLISECOND);
            if importer.is_finished() {
                break;
            }
            machine.power_off(Unsynced::Random);
            let restart = move || {
                // A power failure can undo the first steps entirely.
                if Process::current().machine().disk().files().is_empty() {
                    return false;
                }
                let is_refused = matches!(imported_size(), Err(ServerError::DirectoryUnfinished(_)));
                if is_refused {
                    import();
                }
                assert_eq!(imported_size().unwrap(), Ok(3));
                is_refused
            };
            refusals += u32::from(machine.start_process("server").spawn("main", restart).join().unwrap());
        }
        assert!(refusals > 5, "only {refusals} imports were interrupted");
    });
}

#[test]
fn imported_data_may_also_be_passed_to_start() {
    simulate(|| {
        let legacy = Words { counts: [("x".repeat(2 << 20), 1)].into() };
        Import::new(LONE_DIRECTORY).create(legacy.clone()).unwrap();
        let log = Log::default();
        let server = lone_server().logger(log.logger()).start(legacy).unwrap();
        assert_eq!(server.read(|words| words.counts.len()), Ok(1));
        assert_eq!(log.count("ignoring the state passed to `start`"), 1);
    });
}

/// Records the versions to which it was migrated.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Migrations(Vec<u32>);

impl quorate::Replicated for Migrations {
    type Command = ();
    type Reply = Vec<u32>;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = 3;

    fn begin_version(&mut self, version: u32) {
        self.0.push(version);
    }

    fn apply(&mut self, (): ()) -> Vec<u32> {
        self.0.clone()
    }

    fn query(&self, (): ()) {}
}

#[test]
fn imported_data_is_migrated_only_from_its_own_version() {
    simulate(|| {
        let import = || Import::new(LONE_DIRECTORY).group("old", Migrations::default()).version("old", 1);
        for wrong in [import(), import().version("main", 0), import().version("main", 4)] {
            assert_contains(&wrong.create(Migrations::default()).unwrap_err(), "`Import::version`");
        }
        assert_contains(&import().version("typo", 1).create(()).unwrap_err(), "group typo");
        import().version("main", 2).create(Migrations::default()).unwrap();

        let server = lone_server().start(Migrations::default()).unwrap();
        let old = server.group("old").start(Migrations::default()).unwrap();
        wait_until("both are upgraded", || [server.state_version(), old.state_version()] == [Some(3); 2]);
        assert_eq!([server.call(()), old.call(())], [Ok(vec![3]), Ok(vec![2, 3])]);
    });
}
