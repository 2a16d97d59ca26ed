//! Real servers that create a cluster, and are interrupted at each moment of that.

use std::{collections::BTreeSet, time::Duration};

use quorate::{Server, logging, server::ServerError, transport::tcp::Secret};
use quorate_simulator::{
    disk::{SimulatedFileSystem, Unsynced},
    os::{self, Config, Machine, Os, Task, sleep},
};

use crate::{SECOND, machine};

const ADDRESSES: [&str; 3] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];

/// The time that each sync takes. It is long, so that a power cut can fall between any two of them.
const SYNC_TIME: Duration = Duration::from_millis(20);

/// The start of a server. It ends with the id of its cluster.
type Start = Task<Result<u64, ServerError>>;

fn start(machine: &Machine, cluster: &'static [&str]) -> Start {
    let address = format!("{}:7000", machine.host());
    machine.set_sync_time(SYNC_TIME, SYNC_TIME);
    machine.start_process("server").spawn("start", move || {
        let builder = Server::open("/data").listen(address).logger(logging::discard()).timeout(30 * SECOND);
        let builder =
            builder.secret(Secret::from_bytes("the secret of the cluster").unwrap()).configure(|config| {
                config.disk.segment_bytes = 64 << 10;
                config.tcp.overrides.max_backoff = Duration::from_millis(100);
            });
        let server = builder.cluster(cluster.iter().copied()).start(())?;
        let cluster = server.cluster_id();
        os::spawn("main", move || server.wait());
        Ok(cluster)
    })
}

fn run<T>(seed: u64, main: impl FnOnce(Os) -> T) -> T {
    os::run(Config::new(seed), main).result.map_err(|failure| format!("seed {seed}: {failure}")).unwrap()
}

/// Runs a bootstrap again and again, and calls `interrupt` a little later each time, until the bootstrap has finished by
/// then. Returns what `interrupt` has returned.
fn at_each_moment<T>(interrupt: impl Fn(&[Machine; 3], [Start; 3]) -> T) -> Vec<T> {
    let mut results = Vec::new();
    for step in 0.. {
        let result = run(step.into(), |os| {
            let machines = [1, 2, 3].map(|number| machine(&os, number));
            let starts = machines.each_ref().map(|machine| start(machine, &ADDRESSES));
            sleep(SYNC_TIME * step);
            (!starts.iter().all(Task::is_finished)).then(|| interrupt(&machines, starts))
        });
        let Some(result) = result else { break };
        results.push(result);
    }
    assert!(results.len() > 10, "only {} moments", results.len());
    results
}

#[test]
fn an_initial_member_that_loses_power_at_any_moment_creates_the_same_cluster_afterwards() {
    at_each_moment(|machines, [first, _, third]| {
        machines[1].power_off(Unsynced::Random);
        let starts = [first, start(&machines[1], &ADDRESSES), third];
        let clusters = BTreeSet::from(starts.map(|start| start.join().unwrap().unwrap()));
        assert_eq!(clusters.len(), 1, "{clusters:?}");
    });
}

/// A server that has created the cluster may have acknowledged commands, so nobody may be told to empty it.
#[test]
fn initial_members_are_told_to_start_again_only_when_it_is_certain_that_no_cluster_exists() {
    let were_told = at_each_moment(|machines, _| {
        machines.iter().for_each(|machine| machine.power_off(Unsynced::Random));
        machines[2].replace_disk(SimulatedFileSystem::new(7));
        let ends =
            machines.each_ref().map(|machine| start(machine, &ADDRESSES)).map(|start| start.join().unwrap());
        let clusters: BTreeSet<_> = ends.iter().flatten().collect();
        let is_told = |end: &Result<u64, ServerError>| matches!(end, Err(ServerError::Refused(text)) if text.contains("empty their directories"));
        let was_told = ends.iter().any(is_told);
        assert_eq!(clusters.len(), usize::from(!was_told), "{ends:?}");
        was_told
    });
    assert!(were_told.contains(&true) && were_told.contains(&false), "{were_told:?}");
}

#[test]
fn initial_members_whose_clocks_are_a_day_apart_are_both_told() {
    run(1, |os| {
        let machines = [1, 2].map(|number| machine(&os, number));
        machines[1].set_wall_clock_offset(86_400_000);
        for start in machines.each_ref().map(|machine| start(machine, &ADDRESSES[..2])) {
            let error = start.join().unwrap().unwrap_err().to_string();
            assert!(error.contains("86400s apart: set both by NTP"), "{error}");
        }
    });
}

#[test]
fn an_initial_member_whose_disk_is_full_says_so_and_creates_the_cluster_when_there_is_room() {
    run(1, |os| {
        let machine = machine(&os, 1);
        machine.disk().set_capacity(Some(0));
        let error = start(&machine, &ADDRESSES[..1]).join().unwrap().unwrap_err().to_string();
        assert!(error.contains("has free space"), "{error}");
        machine.disk().set_capacity(None);
        start(&machine, &ADDRESSES[..1]).join().unwrap().unwrap();
    });
}
