//! Tests process kills and power failures, and that such runs replay deterministically.

use std::sync::Arc;

use quorate::{GroupId, Replicated, log::internals::inspect_in, recovery::Backup};
use quorate_simulator::{
    disk::{SimulatedFileSystem, Unsynced},
    os::{Config, Machine},
};
use serde::{Deserialize, Serialize};

use crate::support::*;

/// Starts servers with the group "more" at the same time.
fn start_all(machines: &[Machine], cluster: &'static [&str], log: &Log) -> Vec<ServerProcess> {
    let start = |machine| {
        let logger = log.logger();
        start_on_machine(machine, |builder| builder.cluster(cluster.iter().copied()).logger(logger))
    };
    let starting: Vec<_> = machines.iter().map(start).collect();
    let servers: Vec<_> = starting.into_iter().map(|start| start.join().unwrap().unwrap()).collect();
    servers.iter().for_each(|server| server.run(|server| drop(start_on(server, "more"))));
    servers
}

/// Adds a word to both groups, and returns its counts.
fn add_to_both(addresses: &[&str]) -> [u64; 2] {
    let client = client::<Words>(addresses);
    [client.call(add("a")).unwrap(), client.group::<Words>("more").call(add("a")).unwrap()]
}

fn crash_and_restore() {
    let (machines, log) = ([1, 2, 3, 4].map(machine), Log::default());
    let servers = start_all(&machines[..3], &ON_MACHINES, &log);
    assert_eq!(add_to_both(&ON_MACHINES), [1, 1]);
    servers[0].process.kill();
    assert_eq!(add_to_both(&ON_MACHINES), [2, 2]);
    start_all(&machines[..1], &ON_MACHINES, &log);
    machines[1].power_off(Unsynced::Random);
    assert_eq!(add_to_both(&ON_MACHINES), [3, 3]);
    start_all(&machines[1..2], &ON_MACHINES, &log);
    sleep(5 * SECOND);

    let restore = machines[3].start_process("admin").spawn("main", || {
        let admin = admin(&ON_MACHINES);
        admin.group("main").transfer(ON_MACHINES[1]).wait(TIMEOUT).unwrap();
        admin.backup("/backup").wait(TIMEOUT).unwrap();
        Backup::open("/backup").unwrap().restore(directory("10.0.0.4:7000"), |_| {}).unwrap();
    });
    restore.join().unwrap();
    assert_eq!(add_to_both(&ON_MACHINES), [4, 4]);
    start_all(&machines[3..], &["10.0.0.4:7000"], &log);
    assert_eq!(add_to_both(&["m4:7000"]), [4, 4], "the restored cluster has only what was in the backup");
}

#[test]
fn run_with_crashes_and_restore_is_deterministic() {
    let replay = |seed, keep_trace| {
        let outcome = run(Config { keep_trace, ..Config::new(seed) }, crash_and_restore);
        assert_eq!((outcome.result, outcome.leaked_threads), (Ok(()), Vec::new()), "seed {seed}");
        (outcome.digest, outcome.trace)
    };
    // Simulations that run at the same time on real threads do not affect each other.
    let again = std::thread::spawn(move || replay(1, true));
    let (first, again) = (replay(1, true), again.join().unwrap());
    assert_eq!(first.1.iter().zip(&again.1).find(|(one, other)| one != other), None);
    assert_eq!(first.0, again.0);
    assert_eq!(first.0, replay(1, false).0, "neither an earlier run nor the trace has an effect");
    assert_ne!(first.0, replay(2, false).0);
}

/// Cuts the power during a write, and chooses an outcome in which the disk has the record of an entry, but not the entry.
fn tear_last_write(machine: &Machine) {
    let log = directory(&format!("{}:7000", machine.host())).join("log");
    let is_torn = |disk: &SimulatedFileSystem| {
        disk.restart();
        let groups = inspect_in(disk, &log).unwrap().log.unwrap().groups;
        groups.iter().any(|it| it.group == GroupId::MAIN && !it.corrupt.is_empty())
    };
    let torn = (0..100).map(|seed| machine.disk().fork(seed)).find(is_torn).unwrap();
    machine.power_off(Unsynced::Random);
    machine.replace_disk(torn);
}

#[test]
fn cluster_recovers_from_total_power_failure() {
    for cluster in [&ON_MACHINES[..1], &ON_MACHINES] {
        simulate(|| {
            let machines: Vec<_> = (1..).take(cluster.len()).map(machine).collect();
            let log = Log::default();
            start_all(&machines, cluster, &log);
            let cuts = [tear_last_write, |machine: &Machine| machine.power_off(Unsynced::Random)];
            for (round, cut_power) in (1..).zip(cuts) {
                assert_eq!(add_to_both(cluster), [round; 2]);
                let client = client::<Words>(cluster);
                client.call(add("b")).unwrap();
                sleep(SECOND);
                machines.iter().for_each(|machine| machine.stall_disk(true));
                assert!(client.call_async(add("b")).wait(10 * MILLISECOND).is_err());
                machines.iter().for_each(cut_power);
                machines.iter().for_each(|machine| machine.stall_disk(false));
                start_all(&machines, cluster, &log);
            }
            assert_eq!(add_to_both(cluster), [3, 3]);
            assert!(log.count("part of the last write before a crash") > 0, "{:#?}", log.lines());
        });
    }
}

/// A state that tells whether a copy of it still exists.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counted {
    #[serde(skip)]
    copies: Arc<()>,
}

impl Replicated for Counted {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

#[test]
fn killed_server_is_freed_whether_its_process_or_the_test_holds_it() {
    for is_kept_by_the_test in [false, true] {
        simulate(|| {
            let (process, state) = (machine(1).start_process("server"), Counted::default());
            let copy = state.clone();
            let server = process.spawn("main", move || {
                let server = server(ON_MACHINES[0]).start(copy).unwrap();
                if !is_kept_by_the_test {
                    server.wait();
                }
                server
            });
            sleep(2 * SECOND);
            assert!(Arc::strong_count(&state.copies) > 1);
            process.kill();
            sleep(SECOND);
            let begin = Instant::now();
            drop(server);
            sleep(MILLISECOND);
            assert_eq!(Arc::strong_count(&state.copies), 1);
            // The transport connects to its listener to wake it, which takes round trips of up to 0.6 ms.
            assert_between(begin.elapsed(), MILLISECOND, 3 * MILLISECOND);
        });
    }
}
