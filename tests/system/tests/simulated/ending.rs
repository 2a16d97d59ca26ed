//! Tests what callers see when a server stops, a group is removed, or a majority does not come back.

use std::time::Duration;

use quorate::{
    LeadershipChange, Server, admin::ConditionKind, client::CallError, node::StopReason, server::ServerError,
};
use quorate_simulator::{
    disk::{Fault, Operation},
    os::{self, Task},
};

use crate::support::*;

#[test]
fn wait_returns_after_another_thread_has_drained_the_requests() {
    simulate(|| {
        let server = start_on_machine::<Words>(&machine(1), |builder| builder).join().unwrap().unwrap();
        let client = client::<Words>(&ON_MACHINES[..1]);
        assert_eq!(client.call(add("a")), Ok(1));
        server.process.machine().set_sync_time(400 * MILLISECOND, 400 * MILLISECOND);
        let mut call = client.call_async(add("a"));
        sleep(50 * MILLISECOND);
        let _stopping = server.spawn(Server::stop);
        assert!(matches!(server.run(Server::wait), StopReason::Requested));
        server.process.kill();
        assert_eq!(call.wait(TIMEOUT), Ok(2));
    });
}

#[test]
fn wait_returns_after_a_closure_that_stops_the_server() {
    simulate(|| {
        let [address] = addresses();
        let first = start_one(server(&address));
        let hold = Hold::new("closure");
        let inner = first.clone();
        let _read = first.read_async(move |_| {
            inner.stop().unwrap();
            Hold::wait("closure");
        });
        let waiting = os::spawn("main", move || (first.wait(), first));
        sleep(SECOND);
        assert!(hold.calls() == 1 && !waiting.is_finished());
        drop(hold);
        let (reason, _first) = waiting.join().unwrap();
        assert!(matches!(reason, StopReason::Requested), "{reason}");
        drop(start_one(server(&address)));
    });
}

#[test]
fn wait_releases_the_port_of_a_removed_server() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        servers[0].admin().remove(&addresses[2]).wait(TIMEOUT).unwrap();
        assert!(matches!(servers[2].wait(), StopReason::Removed));
        drop(os::net::TcpListener::bind(&addresses[2]).unwrap());
        assert!(matches!(servers[2].stop(), Err(StopReason::Removed)));
        assert!(matches!(servers[2].run_until_signal(), Err(ServerError::Stopped(StopReason::Removed))));
        let stopped = servers[2].run_until_signal_with(|| panic!("there was no signal"));
        assert!(matches!(stopped, Err(ServerError::Stopped(StopReason::Removed))));
    });
}

/// Starts one waiter of each kind on n3, lets `fail` stop that server, and checks that all waiters end. Nothing
/// calls `wait` or `stop` on n3.
fn assert_waiters_end(fail: impl FnOnce(&[ServerProcess], &os::Process)) {
    let process = machine(3).start_process("server");
    let third = process.spawn("start", || start_one(server(ON_MACHINES[2]).cluster(ON_MACHINES)));
    let others = [1, 2].map(|number| start_on_machine(&machine(number), |it| it.cluster(ON_MACHINES)));
    let others = others.map(|start| start.join().unwrap().unwrap());
    let third = third.join().unwrap();
    for other in &others {
        other.run(|server| drop([place_on(server, "local", &["n3"]), place_on(server, "remote", &["n1"])]));
    }
    let hold = Hold::new("held");
    let server = third.clone();
    let waiters = process.spawn("test", move || start_waiters(&server)).join().unwrap();
    wait_until("the remote command hangs", || hold.calls() > 0);

    fail(&others, &process);
    wait_until("the server has stopped", || third.stop_reason().is_some());
    sleep(SECOND);
    let left: Vec<_> = waiters.iter().filter(|(_, task)| !task.is_finished()).map(|(name, _)| name).collect();
    assert!(left.is_empty(), "still waiting: {left:?}");
}

fn start_waiters(server: &Server<Words>) -> Vec<(String, Task<()>)> {
    let local = place_on(server, "local", &["n3"]).with_timeout(Duration::MAX);
    let remote = place_on(server, "remote", &["n1"]).with_timeout(Duration::MAX);
    let main = (**server).with_timeout(Duration::MAX);
    let mut waiters = Vec::new();
    let mut add_waiter = |name: String, wait: Box<dyn FnOnce() + Send>| {
        waiters.push((name, os::spawn("waiter", wait)));
    };
    let Some(LeadershipChange::Started(guard)) = local.leadership().next() else { panic!("it must lead") };
    let hold_guard = move || {
        while guard.is_held() {
            sleep(10 * MILLISECOND);
        }
    };
    add_waiter("guard".to_owned(), Box::new(hold_guard));
    assert_eq!(remote.call(add("a")), Ok(1));
    for group in [main, local, remote.clone()] {
        let name = group.group_name().to_owned();
        let leadership = group.leadership();
        add_waiter(format!("leadership of {name}"), Box::new(|| leadership.for_each(drop)));
        let watched = group.clone();
        add_waiter(format!("watch of {name}"), Box::new(move || drop(watched.watch(count("never"), &0))));
        add_waiter(format!("wait_until of {name}"), Box::new(move || drop(group.wait_until(|_| None::<()>))));
    }
    add_waiter("remote call".to_owned(), Box::new(move || drop(remote.call(add("held")))));
    waiters
}

#[test]
fn waiters_of_all_groups_end_when_the_server_is_removed() {
    simulate(|| {
        assert_waiters_end(|others, _| {
            others[0].run(|server| server.admin().remove("n3").wait(TIMEOUT)).unwrap();
        });
    });
}

#[test]
fn waiters_of_all_groups_end_when_the_disk_fails() {
    simulate(|| {
        assert_waiters_end(|others, process| {
            process.machine().disk().fail_each(Operation::Write, Fault::IoError);
            others[0].run(|server| server.call(add("a"))).unwrap();
        });
    });
}

#[test]
fn wait_ready_names_the_error_that_stops_the_server() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        servers[2].run(|server| server.call(add("a"))).unwrap();
        sleep(SECOND);
        let hosts = servers.each_ref().map(|server| server.process.machine().host());
        for other in &hosts[..2] {
            os().block(*other, hosts[2]);
        }
        let waiting = servers[2].spawn(|server| server.wait_ready(Duration::MAX));
        sleep(SECOND);
        assert!(!waiting.is_finished());
        servers[2].process.machine().disk().fail_each(Operation::Write, Fault::IoError);
        client::<Words>(&ON_MACHINES[..2]).call(add("a")).unwrap();
        os().unblock_all();
        let error = waiting.join().unwrap().unwrap_err();
        assert_contains(&error, "storage failed");
        assert_eq!(servers[2].run(|server| server.wait_ready(TIMEOUT)), Err(error));
    });
}

#[test]
fn wait_ready_names_the_removal_of_the_server_but_no_requested_stop() {
    simulate_seeds(4, || {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        servers[0].admin().remove(&addresses[2]).wait(TIMEOUT).unwrap();
        assert_contains(&servers[2].wait_ready(TIMEOUT).unwrap_err(), "was removed from its cluster");
        servers[1].stop().unwrap();
        assert!(matches!(servers[1].wait_ready(TIMEOUT), Err(CallError::Rejected(_))));
    });
}

#[test]
fn removed_group_rejects_commands_on_all_servers_at_once() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| place_on(server, "orders", &addresses[1..]));
        let remote = client::<Words>(&addresses).group::<Words>("orders");
        assert_eq!(remote.call(add("a")), Ok(1));
        servers[0].admin().group("orders").remove().wait(TIMEOUT).unwrap();
        assert!(groups.iter().all(|group| group.status().is_none()));
        assert_eq!(remote.call(add("a")), Err(CallError::GroupRemoved));
        for group in &groups {
            assert_eq!(group.call(add("a")), Err(CallError::GroupRemoved));
        }
    });
}

#[test]
fn group_removal_waits_only_briefly_for_hung_servers_and_state_machines() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        for server in &servers {
            server.run(|server| drop(place_on(server, "orders", &["n1"])));
        }
        let orders = client::<Words>(&ON_MACHINES[..1]).group::<Words>("orders");
        assert_eq!(orders.call(add("a")), Ok(1));
        servers[2].process.pause();
        sleep(3 * SECOND);
        let hold = Hold::new("held");
        let _call = servers[0].run(|server| start_on(server, "orders").call_async(add("held")));
        wait_until("the state machine hangs", || hold.calls() > 0);

        let remove = || servers[0].run(|server| server.admin().group("orders").remove().wait(TIMEOUT));
        takes(Duration::ZERO..3 * SECOND, remove).unwrap();
        assert_eq!(takes(Duration::ZERO..SECOND, || orders.call(add("a"))), Err(CallError::GroupRemoved));
        servers[2].process.kill();
    });
}

#[test]
fn shrunk_cluster_list_gets_advice_until_a_majority_is_back() {
    simulate(|| {
        let addresses = addresses::<3>();
        drop(cluster(&addresses));
        let log = Log::default();
        let first = start_one(server(&addresses[0]).cluster(&addresses[..1]).logger(log.logger()));
        let condition = || {
            let conditions = first.server_status().conditions;
            conditions.into_iter().find(|it| it.kind == ConditionKind::WaitingForServers)
        };
        sleep(12 * SECOND);
        let message = condition().expect("the status has advice").message;
        for part in [&addresses[1], &addresses[2], "`cluster` list", "`quorate remove`", "`quorate recover`"]
        {
            assert_contains(&message, part);
        }
        assert_eq!(log.count(&message), 1);

        let _second = start_one(server(&addresses[1]).cluster(&addresses));
        assert_eq!(first.call(add("a")), Ok(1));
        assert!(condition().is_none());
    });
}
