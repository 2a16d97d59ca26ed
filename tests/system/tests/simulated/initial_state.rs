//! Tests that a group's state depends only on its history, and never on a later argument of `start`.

use std::path::Path;

use quorate::{
    Consistency, LocalGroup, Replicated, Server, ServerBuilder,
    logging::Level,
    recovery::RecoveryPlan,
    server::{JoinError, ServerError},
    state::{Digest, OnDisk},
};
use quorate_simulator::os::{Process, file_system};
use serde::{Deserialize, Serialize};

use super::on_disk::{Book, HAS_DIGEST};
use crate::support::*;

pub(super) fn records(count: u64) -> Words {
    Words { counts: (0..count).map(|number| (format!("record {number}"), number)).collect() }
}

fn size(group: &LocalGroup<Words>) -> usize {
    group.read(|words| words.counts.len()).unwrap()
}

/// Starts a cluster whose main group has 1,000 records and whose group `orders` has 500, and adds one to each.
fn cluster_with_records<const N: usize>(addresses: &[String; N]) -> [Server<Words>; N] {
    let builders = addresses.each_ref().map(|address| (server(address).cluster(addresses), records(1_000)));
    let servers = start_with(builders).map(Result::unwrap);
    let groups = servers.each_ref().map(|server| server.group("orders").start(records(500)).unwrap());
    servers[0].call(add("a")).unwrap();
    groups[0].call(add("a")).unwrap();
    servers
}

#[track_caller]
fn assert_has_records(server: &Server<Words>) {
    assert_eq!([size(server), size(&start_on(server, "orders"))], [1_001, 501]);
}

#[test]
fn restart_with_another_argument_keeps_the_state() {
    simulate(|| {
        let addresses = addresses::<3>();
        drop(cluster_with_records(&addresses));
        let servers = cluster(&addresses);
        let _groups = servers.each_ref().map(|server| start_on(server, "orders"));
        servers.iter().for_each(assert_has_records);
    });
}

#[test]
fn server_that_joins_with_an_empty_argument_gets_the_initial_state() {
    simulate(|| {
        let [first, second] = addresses();
        drop(cluster_with_records(std::array::from_ref(&first)));
        let old = start_one(server(&first).join(&second));
        let new = start_one(server(&second).join(&first));
        let local = new.with_consistency(Consistency::Local);
        assert!(size(&local) >= 1_000, "even a stale read must not see the argument");
        let _groups = [&old, &new].map(|server| start_on(server, "orders"));
        new.admin().promote(&second).wait(TIMEOUT).unwrap();
        new.admin().remove(&first).wait(TIMEOUT).unwrap();
        assert_has_records(&new);
        assert_eq!(new.status().unwrap().counters.snapshots_restored, 0, "it must have replayed the log");
    });
}

#[test]
fn recovery_from_the_first_entry_keeps_the_initial_state() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster_with_records(&addresses);
        sleep(SECOND);
        drop(servers);
        RecoveryPlan::of([directory(&addresses[0])]).unwrap().execute("/new", |_, _| ()).unwrap();
        let first = start_one(server_in("/new".as_ref(), &addresses[0]).join(&addresses[1]));
        assert_has_records(&first);
        assert_has_records(&start_one(
            server_in("/joined".as_ref(), &addresses[1]).join(&addresses[0]).learner(),
        ));
    });
}

#[test]
fn repair_that_replays_the_whole_log_keeps_the_initial_state() {
    simulate(|| {
        let log = Log::default();
        let open =
            || lone_server().logger(log.logger()).configure(|config| config.node.compact_after_bytes = 2_000);
        let server = open().start(records(3)).unwrap();
        let mut added = 0;
        while server.status().unwrap().counters.snapshots_created == 0 {
            added = server.call(add("a")).unwrap();
            sleep(100 * MILLISECOND);
        }
        drop(server);
        let files = files::contents(&Path::new(LONE_DIRECTORY).join("log"));
        let snapshot =
            files.keys().find(|path| path.to_string_lossy().contains("snapshot-0000000001-")).unwrap();
        files::edit(snapshot, |bytes| bytes.fill(0));
        let server = start_one(open());
        assert_eq!((size(&server), server.query(count("a"))), (4, Ok(added)));
        assert_eq!(log.count("the snapshot was removed"), 1, "{:#?}", log.lines());
    });
}

#[test]
fn initial_members_with_different_states_fail_until_they_agree() {
    simulate(|| {
        let [first, second] = &addresses();
        let builder = |address| server(address).cluster([first, second]);
        for result in start_with([(builder(first), records(3)), (builder(second), records(1))]) {
            let error = result.unwrap_err();
            assert!(matches!(error, ServerError::Join(JoinError::InitialStatesDiffer { .. })), "{error}");
        }
        let servers = start_with([(builder(first), records(3)), (builder(second), records(3))]);
        assert_eq!(size(servers[1].as_ref().unwrap()), 3);
    });
}

#[test]
fn interrupted_bootstrap_with_a_new_state_starts_or_says_what_works() {
    let rejections = std::cell::Cell::new(0);
    for millis in 0..40 {
        simulate(|| {
            let machines = [1, 2, 3].map(machine);
            let start_all = |count| {
                [0, 1, 2].map(|at| {
                    let process = machines[at].start_process("server");
                    let start = move || server(ON_MACHINES[at]).cluster(ON_MACHINES).start(records(count));
                    (process.spawn("start", start), process)
                })
            };
            // One founder is stuck in its fsync, so the others prepare without it.
            let first = start_all(1);
            sleep(100 * MILLISECOND);
            machines[2].stall_disk(true);
            sleep((130 + 5 * millis) * MILLISECOND);
            first.iter().for_each(|(_, process)| process.kill());
            machines[2].power_off(quorate_simulator::disk::Unsynced::Lost);
            machines[2].stall_disk(false);

            let (tasks, processes): (Vec<_>, Vec<_>) = start_all(2).into_iter().unzip();
            let results: Vec<_> = tasks.into_iter().map(|task| task.join().unwrap()).collect();
            processes.iter().for_each(Process::kill);
            let errors = results.iter().filter_map(|result| Some(result.as_ref().err()?.to_string()));
            let errors: Vec<_> = errors.collect();
            assert!(errors.iter().all(|error| !error.contains("pass equal states")), "{errors:?}");
            if errors.iter().any(|error| error.contains("pass that state to `start`")) {
                rejections.set(rejections.get() + 1);
                // Follow the two remedies in turn. No server has started, so no write was acknowledged.
                assert_eq!(errors.len(), 3);
                let has_new_directories = rejections.get() % 2 == 0;
                if has_new_directories {
                    for machine in &machines {
                        machine.power_off(quorate_simulator::disk::Unsynced::Lost);
                        machine.replace_disk(quorate_simulator::disk::SimulatedFileSystem::new(7));
                    }
                }
                let count = if has_new_directories { 2 } else { 1 };
                let (tasks, processes): (Vec<_>, Vec<_>) = start_all(count).into_iter().unzip();
                let _servers: Vec<_> = tasks.into_iter().map(|task| task.join().unwrap().unwrap()).collect();
                processes.iter().for_each(Process::kill);
            }
        });
    }
    assert!(rejections.get() > 1);
}

#[test]
fn named_group_adopts_its_creators_state_and_reports_ignored_data() {
    simulate(|| {
        let addresses = addresses::<3>();
        let log = Log::default();
        let builders =
            addresses.each_ref().map(|it| server::<Words>(it).cluster(&addresses).logger(log.logger()));
        let servers = start(builders).map(Result::unwrap);
        let groups =
            [(0, 2), (1, 0), (2, 5)].map(|(at, count)| servers[at].group("orders").start(records(count)));
        assert_eq!(groups.map(|group| size(&group.unwrap())), [2; 3]);
        let ignored = log.lines().into_iter().filter(|(_, line)| line.contains("ignoring the state passed"));
        assert_eq!(ignored.map(|(level, _)| level).collect::<Vec<_>>(), [Level::Info, Level::Warning]);
    });
}

#[test]
fn large_initial_state_is_rejected_with_advice() {
    simulate(|| {
        let of_size = |bytes| Words { counts: [("x".repeat(bytes), 1)].into() };
        assert_contains(&lone_server().start(of_size(1 << 20)).unwrap_err(), "`quorate::Import`");
        let server = lone_server()
            .configure(|config| config.disk.segment_bytes = 4 << 20)
            .start(of_size(1_000_000))
            .unwrap();
        assert_contains(&server.group("orders").start(of_size(1 << 20)).unwrap_err(), "`quorate::Import`");
        assert!(server.groups().is_empty());
        let groups =
            server.group("0").and((1..12).map(|it| it.to_string())).start_all(|_| of_size(1_000_000));
        assert_eq!(size(&groups.unwrap()[11]), 1, "together they exceed the limit for one entry");
    });
}

#[test]
fn largest_initial_state_fits_into_the_response_to_a_join() {
    simulate(|| {
        let [first, second] = addresses();
        let builder = |address| {
            server::<Words>(address).configure(|config| {
                config.tcp.max_message_bytes = 256 << 10;
                config.raft.max_entry_bytes = 64 << 10;
                config.raft.max_message_bytes = 64 << 10;
            })
        };
        let start = |bytes| builder(&first).start(Words { counts: [("x".repeat(bytes), 1)].into() });
        let Err(ServerError::InitialStateTooLarge { max_bytes }) = start(1 << 20) else { panic!("it fits") };
        drop(start(max_bytes - 100).unwrap());
        let _first = start_one(builder(&first).join(&second));
        assert_eq!(size(&start_one(builder(&second).join(&first))), 1);
    });
}

#[test]
fn initial_states_of_many_groups_need_no_files() {
    simulate(|| {
        let server = start_one(lone_server().configure(|config| config.disk.segment_bytes = 4 << 20));
        let files = || Process::current().machine().disk().files().len();
        sleep(SECOND);
        let before = files();
        let groups = server.group("0").and((1..1_000).map(|it| it.to_string())).start_all(|_| records(1));
        assert_eq!(size(&groups.unwrap()[999]), 1);
        assert_eq!(files(), before);
    });
}

/// Has a field that is not stored, and one whose order does not count as a difference, like that of a hash map.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Hall {
    seats: Vec<u32>,
    #[serde(skip)]
    has_channel: bool,
}

impl Replicated for Hall {
    type Command = ();
    type Reply = Option<u32>;
    type Query = ();
    type Answer = bool;

    fn apply(&mut self, (): ()) -> Option<u32> {
        self.seats.pop()
    }

    fn query(&self, (): ()) -> bool {
        self.has_channel
    }

    fn digest(&self) -> Option<Digest> {
        Digest::of(&self.seats.iter().sum::<u32>()).ok()
    }
}

#[test]
fn initial_members_adopt_one_encoding_without_skipped_fields() {
    simulate(|| {
        let addresses = addresses::<3>();
        let founder = |(at, seats): (usize, [u32; 3])| {
            (server(&addresses[at]).cluster(&addresses), Hall { seats: seats.into(), has_channel: true })
        };
        for server in start_with([(0, [1, 2, 3]), (1, [3, 2, 1]), (2, [2, 3, 1])].map(founder)) {
            let server = server.unwrap();
            let hall = server.with_consistency(Consistency::Local).read(Hall::clone).unwrap();
            assert_eq!((hall.seats, hall.has_channel), (vec![1, 2, 3], false));
        }
    });
}

#[test]
fn build_that_cannot_decode_the_initial_state_stops_and_loses_nothing() {
    simulate(|| {
        let start_old = || lone_server().start(records(3)).unwrap();
        assert_eq!(size(&start_old()), 3);
        let new = lone_server().start(Hall::default()).unwrap();
        assert_contains(&new.wait(), "cannot load the group's initial state");
        assert_eq!(size(&start_old()), 3);
    });
}

/// Returns an on-disk state machine that creates `count` records in a new directory.
fn book(count: u64, has_digest: bool) -> OnDisk<Book> {
    OnDisk::new(move |directory| {
        let mut words = records(count);
        if has_digest {
            words.counts.insert(HAS_DIGEST.to_owned(), 1);
        }
        Book::open_or_create(directory, words)
    })
}

fn records_in(group: &LocalGroup<OnDisk<Book>>) -> usize {
    group.read(|words| words.counts.keys().filter(|word| word.starts_with("record")).count()).unwrap()
}

#[test]
fn on_disk_initial_members_compare_their_digests() {
    simulate(|| {
        let [first, second] = &addresses();
        let builder = |address| server(address).cluster([first, second]);
        for result in start_with([(builder(first), book(3, true)), (builder(second), book(1, true))]) {
            assert_contains(&result.unwrap_err(), "has a different initial state");
        }
        let servers = start_with([first, second].map(|it| (builder(it), book(3, true)))).map(Result::unwrap);
        let _creator = servers[0].group("orders").start(book(3, true)).unwrap();
        let other = servers[1].group("orders").start(book(1, true)).unwrap();
        let reason = eventually("the replica stops", || other.status()?.stopped);
        assert_contains(&reason, "differs from the group's initial state");
    });
}

#[test]
fn on_disk_replica_that_joins_gets_a_snapshot_instead_of_its_own_initial_state() {
    simulate(|| {
        let [first, second] = addresses();
        let start = |builder: ServerBuilder<_>, count| {
            let server = builder.start(book(count, false)).unwrap();
            let group = server.group("orders").start(book(count, false)).unwrap();
            (server, group)
        };
        let (old, group) = start(server(&first), 3);
        assert_eq!([old.call(add("a")), group.call(add("a"))], [Ok(1), Ok(1)]);
        drop(old);
        let _old = start(server(&first).join(&second), 0);
        let (new, group) = start(server(&second).join(&first), 0);
        new.admin().promote(&second).wait(TIMEOUT).unwrap();
        new.admin().remove(&first).wait(TIMEOUT).unwrap();
        assert_eq!([records_in(&new), records_in(&group)], [3, 3]);
    });
}

#[test]
fn lost_database_is_rebuilt_from_the_log_only_with_the_same_initial_state() {
    simulate(|| {
        let start = |count| lone_server().start(book(count, true)).unwrap();
        start(3).call(add("a")).unwrap();
        file_system().remove_directory(&Path::new(LONE_DIRECTORY).join("states")).unwrap();
        assert_contains(&start(1).wait(), "differs from the group's initial state");
        let server = start(3);
        assert_eq!((records_in(&server), server.query(count("a"))), (3, Ok(1)));
    });
}

#[test]
fn crash_right_after_the_first_command_keeps_the_initial_database() {
    simulate(|| {
        let machine = machine(1);
        let run = |count| {
            let process = machine.start_process("server");
            let call = process.spawn("main", move || {
                let server = lone_server().start(book(count, false)).unwrap();
                server.call(add("a")).unwrap();
                let records = records_in(&server);
                Process::current().spawn("wait", move || server.wait());
                records
            });
            let records = call.join().unwrap();
            process.kill();
            records
        };
        assert_eq!([run(3), run(1)], [3, 3]);
    });
}
