//! Tests starting and stopping replicas while state machines hang or panic, and during membership changes and
//! group removal.

use std::{cell::Cell, path::Path, time::Duration};

use quorate::{
    LocalGroup, Server,
    admin::{Condition, ConditionKind, Operation},
    consensus::Membership,
    logging::Level,
    node::StopReason,
    state::{DatabaseError, OnDisk},
};
use quorate_simulator::os::{Link, file_system};

use super::on_disk::{Book, Step};
use crate::support::*;

#[test]
fn idle_groups_are_removed_quickly_and_quietly() {
    simulate(|| {
        let log = Log::default();
        let addresses = addresses::<3>();
        let builders = addresses.each_ref().map(|it| server(it).cluster(&addresses).logger(log.logger()));
        let servers: [Server<Words>; 3] = start(builders).map(Result::unwrap);
        let names: Vec<_> = (0..200).map(|number| format!("g{number}")).collect();
        let mut replicas = Vec::new();
        for server in &servers {
            let groups = server.group(&names[0]).and(&names[1..]);
            replicas.extend(groups.start_all(|_| Words::default()).unwrap());
        }
        within(60 * SECOND, "all groups are quiesced", || {
            sleep(SECOND);
            replicas.iter().all(|replica| replica.status().unwrap().is_quiesced).then_some(())
        });

        let earlier_lines = log.lines().len();
        let begin = Instant::now();
        for name in &names {
            servers[0].admin().group(name).remove().wait(TIMEOUT).unwrap();
        }
        within(120 * SECOND, "all replicas have stopped", || {
            sleep(200 * MILLISECOND);
            replicas.iter().all(|replica| replica.status().is_none()).then_some(())
        });
        let time = begin.elapsed();
        // Some conditions are logged only after they have lasted for a while.
        sleep(6 * SECOND);
        let mut lines = log.lines().split_off(earlier_lines);
        lines.retain(|(level, line)| {
            level.is_at_least(Level::Warning) || line.contains("before this node stops")
        });
        lines.sort();
        assert!(lines.is_empty(), "{} lines in {time:?}, such as {:?}", lines.len(), lines[0]);
        assert_between(time, Duration::ZERO, 10 * SECOND);
    });
}

/// The time in which a server must give up on a state that hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(25);

/// The time that the state of `books` gets to end. Simulating the default of ten seconds is expensive.
const STOP_TIMEOUT: Duration = SECOND;

/// A file that the tests put into the directory of a state. The simulated file system keeps empty
/// directories, so only a file shows whether a directory was deleted.
const MARKER: &str = "marker";

/// Four servers with two groups, which begin on n1 and n2. The state of `books` misbehaves on n3.
struct Cluster {
    addresses: [String; 4],
    servers: [Server<Words>; 4],
    books: [LocalGroup<OnDisk<Book>>; 4],
    other: [LocalGroup<Words>; 4],
}

impl Cluster {
    /// Starts the servers. n3 opens its state with `open_on_n3`.
    fn start(open_on_n3: fn(&Path) -> Result<Book, DatabaseError>) -> Self {
        let addresses = addresses();
        let servers = cluster(&addresses);
        let other = servers.each_ref().map(|server| place_on(server, "other", &["n1", "n2"]));
        let books = [0, 1, 2, 3].map(|at| {
            // A new replica restores a snapshot only if the log was compacted.
            let builder = servers[at].group("books").on(["n1", "n2"]).configure(|config| {
                config.raft.max_log_bytes_in_memory = 1;
                config.node.compact_after_bytes = 2_000;
                config.node.catch_up_log_bytes = 0;
                config.node.overrides.stop_timeout = STOP_TIMEOUT;
            });
            let open = if at == 2 { open_on_n3 } else { Book::open };
            builder.start(OnDisk::new(open)).unwrap().with_timeout(TIMEOUT)
        });
        assert_eq!(books[0].call(add("word")), Ok(1));
        servers[0].admin().group("books").transfer("n1").wait(TIMEOUT).unwrap();
        wait_until("the log is compacted", || {
            books[0].call(add(&"x".repeat(1_000))).unwrap();
            books[0].status().unwrap().counters.snapshots_created > 1
        });
        Self { addresses, servers, books, other }
    }

    /// Moves a replica of `books` to n3, where its state hangs in `step` until the result is dropped.
    fn hang_in(&self, step: Step) -> Hold {
        let mut moving = self.move_replica("books", "n2", "n3");
        if matches!(step, Step::Apply | Step::Drop) {
            moving.wait(TIMEOUT).unwrap();
        }
        let hold = step.hold(&directory(&self.addresses[2]));
        self.books[0].call(add("another word")).unwrap();
        if step != Step::Drop {
            wait_until("the state hangs", || hold.calls() > 0);
        }
        let states = directory(&self.addresses[2]).join("states");
        let names = file_system().list(&states).unwrap();
        let name = names.iter().find(|name| name.extension().is_none()).unwrap();
        files::write(&states.join(name).join(MARKER), b"");
        hold
    }

    fn move_replica(&self, group: &str, from: &str, to: &str) -> Operation {
        self.servers[0].admin().group(group).replica(from).move_to(to)
    }

    fn condition_on_n3(&self, kind: ConditionKind) -> Option<Condition> {
        self.servers[2].server_status().conditions.into_iter().find(|condition| condition.kind == kind)
    }

    fn has_directory_on_n3(&self) -> bool {
        let states = directory(&self.addresses[2]).join("states");
        let names = file_system().list(&states).unwrap();
        names.iter().any(|name| files::exists(&states.join(name).join(MARKER)))
    }

    /// Checks that n3 still starts and stops the replicas of another group.
    fn assert_other_group_moves(&self) {
        self.move_replica("other", "n2", "n3").wait(TIMEOUT).unwrap();
        assert_eq!(self.other[2].call(add("word")), Ok(1));
        self.move_replica("other", "n3", "n4").wait(TIMEOUT).unwrap();
        wait_until("the other group has left n3", || self.other[2].status().is_none());
    }

    /// Checks that n3 reports its departed replica, and deletes it only after its state has returned.
    fn assert_deletion_waits_for(&self, hold: Hold) {
        let condition = || self.condition_on_n3(ConditionKind::ReplicaNotReconciled);
        self.assert_other_group_moves();
        let reported = within(HANG_TIMEOUT, "a condition reports the state that hangs", || {
            sleep(200 * MILLISECOND);
            assert!(self.has_directory_on_n3(), "the directory was deleted while its state hangs");
            condition()
        });
        assert_contains(&reported.message, "is hung or slow");
        // The server tries again after a second.
        sleep(1_200 * MILLISECOND);
        assert!(self.has_directory_on_n3(), "a later attempt has deleted the directory");
        assert!(condition().is_some());
        assert_eq!(hold.calls(), 1);

        drop(hold);
        wait_until("the directory is deleted", || !self.has_directory_on_n3());
        wait_until("the condition has ended", || condition().is_none());
    }
}

fn move_while_state_hangs(step: Step) {
    let cluster = Cluster::start(Book::open);
    let hold = cluster.hang_in(step);
    cluster.move_replica("books", "n3", "n4").wait(TIMEOUT).unwrap();
    cluster.assert_deletion_waits_for(hold);
    cluster.move_replica("books", "n4", "n3").wait(TIMEOUT).unwrap();
    assert!(cluster.books[2].status().is_some());
    assert_eq!(cluster.books[2].call(add("word")), Ok(2));
}

fn remove_while_state_hangs(step: Step) {
    let cluster = Cluster::start(Book::open);
    let hold = cluster.hang_in(step);
    cluster.servers[2].admin().group("books").remove().wait(HANG_TIMEOUT).unwrap();
    cluster.assert_deletion_waits_for(hold);
    cluster.servers[2].stop().unwrap();
}

fn stop_while_state_hangs(step: Step) {
    let cluster = Cluster::start(Book::open);
    let _hold = cluster.hang_in(step);
    assert_stop_reports_hang(&cluster);
}

fn assert_stop_reports_hang(cluster: &Cluster) {
    let end = takes(Duration::ZERO..HANG_TIMEOUT, || cluster.servers[2].stop());
    assert!(matches!(end, Err(StopReason::Hung(_))), "the stop has returned {end:?}");
    assert!(cluster.has_directory_on_n3(), "the directory was deleted while its state hangs");
}

#[test]
fn replica_moves_away_during_hung_open() {
    simulate(|| move_while_state_hangs(Step::Open));
}

#[test]
fn replica_moves_away_during_hung_restore() {
    simulate(|| move_while_state_hangs(Step::Restore));
}

#[test]
fn replica_moves_away_during_hung_apply() {
    simulate(|| move_while_state_hangs(Step::Apply));
}

#[test]
fn replica_moves_away_during_hung_drop() {
    simulate(|| move_while_state_hangs(Step::Drop));
}

#[test]
fn group_is_removed_during_hung_open() {
    simulate(|| remove_while_state_hangs(Step::Open));
}

#[test]
fn group_is_removed_during_hung_restore() {
    simulate(|| remove_while_state_hangs(Step::Restore));
}

#[test]
fn group_is_removed_during_hung_apply() {
    simulate(|| remove_while_state_hangs(Step::Apply));
}

#[test]
fn group_is_removed_during_hung_drop() {
    simulate(|| remove_while_state_hangs(Step::Drop));
}

#[test]
fn second_start_does_not_wait_for_hung_open() {
    simulate(|| {
        let cluster = Cluster::start(Book::open);
        let _hold = cluster.hang_in(Step::Open);
        let start = || cluster.servers[2].group("books").start(OnDisk::new(Book::open));
        let books = takes(Duration::ZERO..SECOND, start).unwrap();
        assert_eq!(books.call(add("word")), Ok(2));
    });
}

#[test]
fn stop_reports_hung_restore() {
    simulate(|| stop_while_state_hangs(Step::Restore));
}

#[test]
fn stop_reports_hung_apply() {
    simulate(|| stop_while_state_hangs(Step::Apply));
}

#[test]
fn stop_reports_hung_drop() {
    simulate(|| stop_while_state_hangs(Step::Drop));
}

#[test]
fn stop_reports_hung_state_machine_of_removed_group() {
    simulate(|| {
        let cluster = Cluster::start(Book::open);
        let _hold = cluster.hang_in(Step::Apply);
        cluster.servers[0].admin().group("books").remove().wait(HANG_TIMEOUT).unwrap();
        sleep(2 * STOP_TIMEOUT);
        assert_stop_reports_hang(&cluster);
    });
}

#[test]
fn panic_in_open_after_move_is_not_retried() {
    thread_local! {
        static ATTEMPTS: Cell<u32> = const { Cell::new(0) };
    }
    simulate_with_panics(|| {
        ATTEMPTS.set(0);
        let cluster = Cluster::start(|_| {
            ATTEMPTS.set(ATTEMPTS.get() + 1);
            panic!("a bug in open")
        });
        let _moving = cluster.move_replica("books", "n2", "n3");
        wait_until("the state has panicked", || ATTEMPTS.get() > 0);
        cluster.assert_other_group_moves();
        sleep(2 * SECOND);
        assert_eq!(ATTEMPTS.get(), 1, "the state is opened only once");
        let condition = eventually("n3 says why", || cluster.condition_on_n3(ConditionKind::Stopped));
        assert_eq!(condition.group.as_deref(), Some("books"));
        assert_contains(&condition.message, "a bug in open");
        assert_eq!(cluster.books[0].call(add("word")), Ok(2));
    });
}

/// Delays all messages between the machines 1 to 3, so that a test can observe each configuration.
fn add_latency(latency: Duration) {
    for from in 1..=3 {
        for to in 1..=3 {
            let link = Link { min_latency: latency, max_latency: latency, ..Link::default() };
            os().set_link([10, 0, 0, from].into(), [10, 0, 0, to].into(), link);
        }
    }
}

/// Stops the server as soon as its membership of the group is the awaited one.
fn stop_when(server: &Server<Words>, group: &LocalGroup<Words>, is_awaited: fn(&Membership) -> bool) {
    wait_until("the membership changes", || is_awaited(&group.status().unwrap().core.membership));
    takes(Duration::ZERO..5 * SECOND, || server.stop()).unwrap();
}

#[test]
fn stop_lets_a_group_finish_growing_from_one_voter() {
    simulate(|| {
        let [first, others @ ..] = [1, 2, 3].map(machine);
        let first = start_on_machine::<Words>(&first, |_| growable(ON_MACHINES[0])).join().unwrap().unwrap();
        let orders = first.run(|server| start_on(server, "orders"));
        assert_eq!(first.run(|server| start_on(server, "orders").call(add("word"))), Ok(1));
        let others = others.map(|machine| {
            let starting = start_on_machine::<Words>(&machine, |builder| builder.join(ON_MACHINES[0]));
            starting.join().unwrap().unwrap()
        });
        add_latency(20 * MILLISECOND);
        let starting = others.each_ref().map(|other| other.spawn(|server| start_on(server, "orders")));
        // The others do not know yet that this change is committed.
        first.run(move |server| stop_when(server, &orders, |it| it.voters.incoming.nodes().len() == 3));
        let [on_second, _on_third] = starting.map(|task| task.join().unwrap());
        assert_eq!(others[0].run(move |_| on_second.call(add("word"))), Ok(2));
    });
}

#[test]
fn stop_lets_the_only_replica_of_a_group_finish_its_move() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let [on_first, on_second, _on_third] =
            servers.each_ref().map(|it| it.run(|server| place_on(server, "orders", &["n1"])));
        add_latency(20 * MILLISECOND);
        servers[0].run(move |server| {
            assert_eq!(on_first.call(add("word")), Ok(1));
            let _moving = server.admin().group("orders").replica("n1").move_to("n2");
            stop_when(server, &on_first, |it| it.voters.is_joint());
        });
        assert_eq!(servers[1].run(move |_| on_second.call(add("word"))), Ok(2));
    });
}

#[test]
fn joiner_that_is_removed_while_its_leader_probes_it_gets_no_vote() {
    // The removal must fall into the first request of a probe, within the three seconds of a short round.
    for step in 0..8 {
        simulate(move || {
            let log = Log::default();
            let logger = log.logger();
            let first = start_on_machine::<Words>(&machine(1), move |_| {
                growable(ON_MACHINES[0]).logger(logger.clone())
            });
            let first = first.join().unwrap().unwrap();
            first.run(|server| server.call(add("held"))).unwrap();
            let hold = Hold::new("held");
            let joiner = start_on_machine::<Words>(&machine(2), |builder| builder.join(ON_MACHINES[0]));
            let _joiner = joiner.join().unwrap().unwrap();
            wait_until("its state hangs", || hold.calls() > 0);
            add_latency(100 * MILLISECOND);
            sleep(step * 150 * MILLISECOND);
            first.run(|server| server.admin().remove("n2").wait(TIMEOUT)).unwrap();
            assert!(!log.lines().iter().any(|(_, line)| line.contains("voters=[n1 n2]")));
            drop(hold);
        });
    }
}

#[test]
fn restarted_server_is_ready_once_it_has_a_majority_and_has_caught_up() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, third] = cluster(&addresses);
        drop(first);
        second.call(add("a")).unwrap();
        drop((second, third));

        let first = start_one(server(&addresses[0])).with_consistency(quorate::Consistency::Local);
        takes(3 * SECOND..3_001 * MILLISECOND, || first.wait_ready(3 * SECOND).unwrap_err());
        let _second = start_one(server(&addresses[1]));
        takes(Duration::ZERO..2 * SECOND, || first.wait_ready(TIMEOUT).unwrap());
        assert_eq!(first.query(count("a")), Ok(1));

        first.stop().unwrap();
        takes(Duration::ZERO..MILLISECOND, || first.wait_ready(TIMEOUT).unwrap_err());
    });
}
