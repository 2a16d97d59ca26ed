//! Tests cluster bootstrap, including the cases in which it must fail.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use quorate::{
    Consistency, LocalGroup, NodeId, Server,
    server::{JoinError, ServerError},
    tcp::Secret,
};
use quorate_simulator::{
    disk::{SimulatedFileSystem, Unsynced},
    os::{Machine, Task, net::TcpListener},
};

use crate::support::*;

#[test]
fn three_servers_create_a_cluster_and_continue_without_their_leader() {
    simulate(|| {
        let addresses = addresses::<3>();
        let mut servers = Vec::from(cluster(&addresses));
        for (count, server) in (1..).zip(&servers) {
            assert_eq!(server.call(add("a")).unwrap(), count, "any server will do");
        }
        let lost = leader(&servers);
        servers.remove(lost).stop().unwrap();
        assert_eq!(servers[0].call(add("a")).unwrap(), 4);
        assert_eq!(servers[1].read(|words| words.counts["a"]).unwrap(), 4);

        // The list need not be given again.
        let again = start_one(server(&addresses[lost]));
        let local = again.with_consistency(Consistency::Local);
        wait_until("the server has what it missed", || local.query(count("a")) == Ok(4));
    });
}

#[test]
fn single_server_keeps_state_across_restart() {
    simulate(|| {
        let open = || Server::builder("/data").configure(|config| config.disk.segment_bytes = 64 << 10);
        assert_eq!(start_one(open()).call(add("a")).unwrap(), 1);
        let server = start_one(open());
        assert_eq!(server.call(add("a")).unwrap(), 2);
        let error = start_error(open());
        assert!(error.starts_with("directory /data is in use by another process"), "{error}");
    });
}

#[test]
fn server_stops_with_its_last_clone_and_keeps_its_status() {
    simulate(|| {
        let [one, _two] = cluster(&addresses());
        let (clone, group) = (one.with_timeout(TIMEOUT), LocalGroup::clone(&one));
        drop(one);
        clone.call(add("a")).unwrap();
        assert_contains(&clone.status().unwrap(), "\n  n2: ");
        drop(clone);
        assert_eq!(group.status().unwrap().to_string(), "n1 stopped on request");
    });
}

#[test]
fn invalid_member_lists_are_rejected_with_advice() {
    simulate(|| {
        let server = || server("127.0.0.1:7000");
        for (builder, advice) in [
            (
                server().cluster(["127.0.0.1:7000", "10.0.0.2:7000", "10.0.0.2:7000"]),
                "contains 10.0.0.2:7000 twice",
            ),
            (server().cluster(ON_MACHINES), "does not contain 127.0.0.1:7000"),
            (server().listen("0.0.0.0:7000").cluster(ON_MACHINES), "use `advertise`"),
            (Server::builder("/data").join("10.0.0.1:7000"), "set one with `listen`"),
            (server().take_over(), "`join`"),
        ] {
            assert_contains(&start_error(builder), advice);
        }
    });
}

#[test]
fn listen_errors_include_the_address() {
    simulate(|| {
        let [address] = addresses();
        let (_taken, begin) = (TcpListener::bind(&address).unwrap(), Instant::now());
        let error = start_error(server(&address));
        assert!(error.starts_with(&format!("cannot listen on {address}: ")), "{error}");
        assert_between(begin.elapsed(), SECOND, 1100 * MILLISECOND);
        assert_contains(&start_error(server("no-such-host.invalid:7000")), "no-such-host.invalid:7000");
    });
}

#[test]
fn bind_retries_while_address_is_in_use() {
    simulate(|| {
        let [address] = addresses();
        let taken = TcpListener::bind(&address).unwrap();
        let started = spawn(move || start_one(server(&address)));
        sleep(900 * MILLISECOND);
        drop(taken);
        drop(started());
    });
}

#[test]
fn initial_members_with_different_lists_warn_and_wait_for_a_correction() {
    simulate(|| {
        let list = addresses::<3>();
        let log = Log::default();
        let right = server(&list[0]).cluster(&list[..2]).logger(log.logger());
        let started = spawn(move || start_one(right));
        assert_contains(
            &start_error(server(&list[1]).cluster(&list).timeout(2 * SECOND)),
            "has a different server list",
        );
        assert_eq!(log.count("has a different server list"), 1);
        let _corrected = start_one(server(&list[1]).cluster(&list[..2]));
        assert_eq!(started().call(add("a")), Ok(1));
    });
}

#[test]
fn wiped_initial_member_does_not_bootstrap_again() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [one, _two, three] = cluster(&addresses);
        one.call(add("a")).unwrap();
        three.stop().unwrap();
        lose_directory(&directory(&addresses[2]));
        let again = || server(&addresses[2]);
        let error = start_error(again().cluster(&addresses));
        assert_contains(&error, "this server's directory is new; start this server with `join`");
        assert_contains(&start_error(again().join(&addresses[0])), "`take_over`");

        let replaced = start_one(again().cluster(&addresses).take_over());
        assert_eq!((replaced.status().unwrap().core.id, replaced.call(add("a"))), (NodeId(4), Ok(2)));
        wait_until("it has taken the place of the old one", || {
            let members = one.status().unwrap().core.membership;
            members.contains(NodeId(4)) && !members.contains(NodeId(3))
        });
    });
}

#[test]
fn wrong_secret_fails_startup_immediately() {
    simulate(|| {
        let [one, two] = addresses();
        let _alone = start_one(server(&one));
        for stranger in [server(&two).join(&one), server_in("/other".as_ref(), &two).cluster([&one, &two])] {
            let begin = Instant::now();
            let error = start_error(stranger.secret(Secret::from_bytes("fedcba9876543210").unwrap()));
            assert!(error.contains(&one) && error.contains("secret"), "{error}");
            assert!(begin.elapsed() < 100 * MILLISECOND, "{:?}", begin.elapsed());
        }
    });
}

#[test]
fn public_address_requires_secret_or_insecure() {
    simulate(|| {
        let open = || {
            let builder = Server::builder("/data").listen("0.0.0.0:0").advertise("127.0.0.1:0");
            builder.configure(|config| config.disk.segment_bytes = 64 << 10)
        };
        let (error, log) = (start_error(open()), Log::default());
        assert!(error.contains("other machines can reach") && error.contains("`secret_file`"), "{error}");
        let server = start_one(open().insecure().logger(log.logger()));
        assert!(log.count("because neither a secret nor TLS is configured") > 0, "{:#?}", log.lines());
        assert_eq!(server.call(add("a")).unwrap(), 1);
    });
}

/// The time that each sync takes. It is long, so that a power cut can fall between any two of them.
const SYNC_TIME: Duration = Duration::from_millis(20);

type Start = Task<Result<ServerProcess, ServerError>>;

fn start_member(machine: &Machine, cluster: &'static [&str]) -> Start {
    machine.set_sync_time(SYNC_TIME, SYNC_TIME);
    start_on_machine(machine, |builder| builder.cluster(cluster.iter().copied()))
}

fn cluster_id(start: Start) -> Result<u64, ServerError> {
    Ok(start.join().unwrap()?.run(Server::cluster_id))
}

fn wipe(machine: &Machine) {
    machine.power_off(Unsynced::Lost);
    machine.replace_disk(SimulatedFileSystem::new(7));
}

/// Repeats a bootstrap, and calls `interrupt` a little later each time, until the bootstrap has finished by then.
fn at_each_moment(interrupt: impl Fn(&[Machine; 3], [Start; 3])) {
    let has_finished = Cell::new(false);
    for step in (0..).take_while(|_| !has_finished.get()) {
        simulate(|| {
            let machines = [1, 2, 3].map(machine);
            let starts = machines.each_ref().map(|machine| start_member(machine, &ON_MACHINES));
            sleep(SYNC_TIME * step);
            if starts.iter().all(Task::is_finished) {
                assert!(step > 10, "only {step} moments");
                return has_finished.set(true);
            }
            interrupt(&machines, starts);
        });
    }
}

#[test]
fn bootstrap_is_atomic_across_power_failure() {
    at_each_moment(|machines, [first, _, third]| {
        machines[1].power_off(Unsynced::Random);
        let starts = [first, start_member(&machines[1], &ON_MACHINES), third];
        assert_eq!(BTreeSet::from(starts.map(|start| cluster_id(start).unwrap())).len(), 1);
    });
}

/// A server that has created the cluster may have acknowledged commands, so nobody may be told to empty it.
#[test]
fn wiping_is_advised_only_if_no_cluster_exists() {
    let seen = [Cell::new(false), Cell::new(false)];
    at_each_moment(|machines, _| {
        machines.iter().for_each(|machine| machine.power_off(Unsynced::Random));
        machines[2].replace_disk(SimulatedFileSystem::new(7));
        let ends = machines.each_ref().map(|machine| start_member(machine, &ON_MACHINES)).map(cluster_id);
        let was_told = ends.iter().any(
            |end| matches!(end, Err(ServerError::Join(error @ JoinError::MemberDataLost { .. })) if error.to_string().contains("empty their directories")),
        );
        assert_eq!(ends.iter().flatten().collect::<BTreeSet<_>>().len(), usize::from(!was_told), "{ends:?}");
        seen[usize::from(was_told)].set(true);
        if was_told {
            machines.iter().for_each(wipe);
            for start in machines.each_ref().map(|machine| start_member(machine, &ON_MACHINES)) {
                cluster_id(start).unwrap();
            }
        }
    });
    assert!(seen.iter().all(Cell::get), "only one of the two cases has occurred");
}

/// n1 is only prepared, so it does not know that the others have created the cluster and acknowledged a command.
#[test]
fn member_that_missed_the_end_of_the_bootstrap_does_not_advise_wiping_the_others() {
    let was_prepared = Cell::new(false);
    at_each_moment(|machines, [_, second, third]| {
        if was_prepared.get() {
            return;
        }
        machines[0].power_off(Unsynced::Lost);
        if cluster_id(second).is_err() || cluster_id(third).is_err() {
            return;
        }
        let client = client::<Words>(&ON_MACHINES[1..]);
        client.call(add("a")).unwrap();
        let result = cluster_id(start_member(&machines[0], &ON_MACHINES[..1]));
        if !matches!(result, Err(ServerError::Join(JoinError::ListChanged { .. }))) {
            return;
        }
        was_prepared.set(true);

        // n2 is down, and n3 starts without its volume.
        let volume = machines[2].disk();
        machines[1].power_off(Unsynced::Lost);
        wipe(&machines[2]);
        for start in [0, 2].map(|at| start_member(&machines[at], &ON_MACHINES)) {
            assert!(matches!(cluster_id(start), Err(ServerError::TimedOut { .. })));
        }
        machines[2].power_off(Unsynced::Lost);
        machines[2].replace_disk(volume);
        let _starts = [1, 2].map(|at| start_member(&machines[at], &ON_MACHINES));

        // The advice of `ListChanged` for a server whose address has changed.
        let moved = start_on_machine::<Words>(&machine(4), |builder| builder.join(ON_MACHINES[1]));
        assert_eq!(moved.join().unwrap().unwrap().run(|server| server.query(count("a"))), Ok(1));
    });
    assert!(was_prepared.get(), "the member never missed only the end");
}

#[test]
fn bootstrap_rejects_clock_skew() {
    simulate(|| {
        let machines = [1, 2].map(machine);
        machines[1].set_wall_clock_offset(86_400_000);
        for start in machines.each_ref().map(|machine| start_member(machine, &ON_MACHINES[..2])) {
            assert_contains(&cluster_id(start).unwrap_err(), "86400s apart; synchronize both with NTP");
        }
    });
}

#[test]
fn bootstrap_can_be_retried_after_full_disk() {
    simulate(|| {
        let machine = machine(1);
        machine.disk().set_capacity(Some(0));
        assert_contains(
            &cluster_id(start_member(&machine, &ON_MACHINES[..1])).unwrap_err(),
            "its free space",
        );
        machine.disk().set_capacity(None);
        cluster_id(start_member(&machine, &ON_MACHINES[..1])).unwrap();
    });
}

/// The other members may already have created the cluster for which this one was prepared.
#[test]
fn prepared_member_rejects_another_list_after_a_power_failure() {
    let was_rejected = Cell::new(false);
    at_each_moment(|machines, _| {
        for machine in machines {
            machine.power_off(Unsynced::Lost);
        }
        if !was_rejected.get() {
            let result = cluster_id(start_member(&machines[0], &ON_MACHINES[..1]));
            was_rejected.set(matches!(result, Err(ServerError::Join(JoinError::ListChanged { .. }))));
        }
    });
    assert!(was_rejected.get(), "the member never stored that it was prepared");
}
