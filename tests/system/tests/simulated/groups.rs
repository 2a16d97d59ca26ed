//! Tests named groups: additional state machines on the same servers, each with its own leader.

use std::time::Duration;

use quorate::{
    GroupId, LeadershipChange, LocalGroup, NodeId, Server,
    admin::{AdminError, RejectionCause},
    client::CallError,
    consensus::Membership,
    log::{DiskLog, DiskOptions},
    server::ServerError,
};
use quorate_simulator::os::Link;

use crate::support::*;

/// Starts a group on all of these servers, as their programs do.
fn start_group(servers: &[Server<Words>], name: &str) -> Vec<LocalGroup<Words>> {
    servers.iter().map(|server| start_on(server, name)).collect()
}

fn count_of_a(words: &Words) -> u64 {
    words.counts.get("a").copied().unwrap_or_default()
}

#[test]
fn each_group_has_its_own_state_and_leader_and_survives_restarts() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        for round in 1..=2 {
            for name in ["orders", "payments", "orders"] {
                let groups = start_group(&servers, name);
                assert!(
                    groups
                        .iter()
                        .all(|group| group.group_id() == groups[0].group_id() && group.group_name() == name)
                );
            }
            let (orders, payments) = (start_group(&servers, "orders"), start_group(&servers, "payments"));
            assert_eq!(orders[0].call(add("a")).unwrap(), 3 * round - 2);
            assert_eq!(orders[1].call_async(add("a")).wait(TIMEOUT).unwrap(), 3 * round - 1);
            assert_eq!(orders[2].call(add("a")).unwrap(), 3 * round);
            assert_eq!(payments[0].call(add("a")).unwrap(), round);
            assert_eq!(orders[1].read(count_of_a).unwrap(), 3 * round);
            assert_eq!(orders[2].read_async(count_of_a).wait(TIMEOUT).unwrap(), 3 * round);
            assert_eq!(payments[2].query(count("a")).unwrap(), round);
            assert_eq!(servers[0].read(count_of_a).unwrap(), 0, "the server's own state is another one");
        }
        let mut changes = start_on(&servers[1], "orders").leadership();
        servers[0].admin().group("orders").transfer(&addresses[1]).wait(TIMEOUT).unwrap();
        assert!(matches!(changes.next(), Some(LeadershipChange::Started(guard)) if guard.is_held()));

        drop(servers);
        let servers = cluster(&addresses);
        assert_eq!(start_group(&servers, "orders")[0].read(count_of_a).unwrap(), 6);
        assert_eq!(start_group(&servers, "payments")[0].read(count_of_a).unwrap(), 2);
    });
}

#[test]
fn group_is_usable_from_clients_and_servers_without_a_replica() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| place_on(server, "orders", &addresses[1..]));
        assert_eq!(groups.each_ref().map(|group| group.status().is_some()), [false, true, true, true]);
        let elsewhere = &groups[0];
        assert_eq!((elsewhere.call(add("a")), groups[1].call(add("a"))), (Ok(1), Ok(2)));
        assert_eq!((elsewhere.query(count("a")), elsewhere.read(count_of_a)), (Ok(2), Ok(2)));
        assert_eq!(elsewhere.read_async(count_of_a).wait(TIMEOUT).unwrap(), 2);

        let main = client::<Words>(&addresses[..1]);
        let orders = main.group::<Words>("orders");
        assert_eq!(orders.call(add("a")).unwrap(), 3);
        assert_eq!((orders.query(count("a")), orders.read(count_of_a)), (Ok(3), Ok(3)));
        main.admin().group("orders").transfer(&addresses[2]).wait(TIMEOUT).unwrap();
        assert_eq!((orders.call(add("a")), elsewhere.call(add("a"))), (Ok(4), Ok(5)));
        assert_eq!(main.group::<Words>("orders").query(count("a")).unwrap(), 5);
        assert_eq!((main.call(add("a")), main.group::<Words>("orders").call(add("a"))), (Ok(1), Ok(6)));

        let nothing = main.with_timeout(SECOND / 2).group::<Words>("nothing");
        assert_eq!(nothing.call(add("a")), Err(CallError::NoGroup("nothing".into())));
        servers[0].admin().group("orders").remove().wait(TIMEOUT).unwrap();
        wait_until("the client knows of the removal", || {
            orders.call(add("a")) == Err(CallError::GroupRemoved)
        });
    });
}

#[test]
fn recreated_group_starts_empty() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let old = start_group(&servers, "orders");
        (1..=3).for_each(|count| assert_eq!(old[0].call(add("a")), Ok(count)));
        // One server is down while the group is removed and created again.
        servers[2].stop().unwrap();
        let remove = || servers[0].admin().group("orders").remove().wait(TIMEOUT);
        remove().unwrap();
        wait_until("the other server knows of that", || {
            old[1].call(add("a")) == Err(CallError::GroupRemoved)
        });
        assert_eq!(old[0].call(add("a")), Err(CallError::GroupRemoved));
        assert_eq!(
            remove(),
            Err(AdminError::Rejected {
                cause: RejectionCause::UnknownGroup,
                message: "there is no group orders".to_owned()
            })
        );
        let new = start_group(&servers[..2], "orders");
        assert_ne!(new[0].group_id(), old[0].group_id());
        assert_eq!(new[0].call(add("a")).unwrap(), 1);

        let back = start_one(server(&addresses[2]));
        let group = start_on(&back, "orders");
        assert_eq!((group.group_id(), group.call(add("a")).unwrap()), (new[0].group_id(), 2));
        // The server deletes its data of the old group as soon as it learns that the group was removed.
        sleep(300 * MILLISECOND);
        back.stop().unwrap();
        let log =
            DiskLog::open(directory(&addresses[2]).join("log"), DiskOptions::default(), log::to_trace());
        assert_eq!(
            log.unwrap().groups().unwrap(),
            [GroupId::METADATA, GroupId::MAIN, new[0].group_id().unwrap()]
        );
    });
}

#[test]
fn replica_moves_to_another_server_and_back_while_it_is_used() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        let (groups, orders) = (start_group(&servers, "orders"), servers[0].admin().group("orders"));
        let is_on = |server: usize| groups[server].status().is_some();
        let move_replica = |old: usize, new: usize| orders.replica(&addresses[old]).move_to(&addresses[new]);
        let free = (0..4).find(|server| !is_on(*server)).unwrap();
        let (moving, mut calls) = ((free + 1) % 4, 0);
        for (old, new) in [(moving, free), (free, moving)] {
            let mut operation = move_replica(old, new);
            // Use the group on all servers, including those whose replicas are being created or removed.
            while let Err(AdminError::InProgress(_)) = operation.wait(20 * MILLISECOND) {
                for group in &groups {
                    calls += 1;
                    assert_eq!((group.call(add("a")), group.read(count_of_a)), (Ok(calls), Ok(calls)));
                }
            }
            operation.wait(TIMEOUT).unwrap();
            wait_until("the old replica has gone", || !is_on(old) && is_on(new));
        }
        assert!(calls > 0);
        assert_eq!(move_replica(free, moving).wait(TIMEOUT), Ok(()), "it was done before");
        assert_contains(&rejection(move_replica(moving, (free + 2) % 4)), "has a replica on");
    });
}

#[test]
fn server_removal_moves_replicas_first() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(addresses.first_chunk::<3>().unwrap());
        assert_eq!(start_group(&servers, "orders")[0].call(add("a")).unwrap(), 1);
        let new = start_one(server(&addresses[3]).join(&addresses[0]));
        let on_new = start_on(&new, "orders");
        assert_eq!(on_new.call(add("a")).unwrap(), 2);
        servers[0].admin().promote(&addresses[3]).wait(TIMEOUT).unwrap();
        servers[0].admin().remove(&addresses[1]).wait(TIMEOUT).unwrap();
        assert!(on_new.status().is_some(), "the replica of the server that has left is here");
        wait_until("the server knows that it was removed", || servers[1].stop_reason().is_some());
        servers[0].stop().unwrap();
        assert_eq!(on_new.call(add("a")).unwrap(), 3, "two of three are up");
    });
}

#[test]
fn groups_of_a_single_server_spread_to_the_servers_that_join() {
    simulate(|| {
        let [address, others @ ..] = addresses::<3>();
        let first = start_one(growable(&address));
        let orders = start_on(&first, "orders");
        assert_eq!(orders.call(add("a")).unwrap(), 1);
        let joined = others.map(|other| {
            let server = start_one(server(&other).join(&address));
            (start_on(&server, "orders"), server)
        });
        wait_until("the group is on all servers", || {
            orders.status().unwrap().core.membership.voters.incoming.nodes().len() == 3
        });
        first.stop().unwrap();
        assert_eq!(joined[0].0.call(add("a")).unwrap(), 2);
    });
}

#[test]
fn missing_group_does_not_block_next_join() {
    simulate(|| {
        let addresses = addresses::<3>();
        let first = start_one(growable(&addresses[0]));
        let orders = start_on(&first, "orders");
        assert_eq!(orders.call(add("a")).unwrap(), 1);
        let join = |at: usize| start_one(server(&addresses[at]).join(&addresses[0]));
        let _second = join(1);
        // The group counts as moving only until the replica is a learner.
        wait_until("it has a learner", || !orders.status().unwrap().core.membership.learners.is_empty());
        assert_eq!(start_on(&join(2), "orders").call(add("a")).unwrap(), 2);
    });
}

#[test]
fn invalid_groups_are_rejected_with_a_reason() {
    simulate(|| {
        let server = start_one(server("127.0.0.1:7000"));
        start_on(&server, "orders");
        let error = server.group("orders").start(()).unwrap_err();
        assert!(matches!(error, ServerError::TypeMismatch { .. }));
        assert_contains(&error, "Words, not ()");
        let too_long = "x".repeat(201);
        for (name, why) in [("", "is reserved"), (&too_long, "201 bytes")] {
            let error = server.group(name).start(()).unwrap_err();
            assert!(
                matches!(&error, ServerError::InvalidSetting { setting: "group", reason } if reason.contains(why)),
                "{error}"
            );
        }
        let error = server.group("payments").on(["10.0.0.9:7000"]).start(()).unwrap_err();
        assert_contains(&error, "10.0.0.9:7000 is not a server of this cluster; its servers are n1 at");
        server.group("wrong").configure(|config| config.raft.election_ticks = 0).start(()).unwrap_err();
        assert_eq!(server.groups().len(), 1, "none of them was created");
        server.stop().unwrap();
        assert!(matches!(server.group("payments").start(()), Err(ServerError::Stopped(_))));
    });
}

#[test]
fn admin_lists_placement_and_balances_leaders() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let names = ["a", "b", "c", "d", "e", "f"];
        for name in names {
            let groups = start_group(&servers, name);
            wait_until("it has caught up", || servers[0].groups().iter().all(|it| it.applied > Some(0)));
            servers[0].admin().group(name).transfer(&addresses[0]).wait(TIMEOUT).unwrap();
            groups[0].call(add("a")).unwrap();
        }
        let overview = servers[0].groups();
        assert!(overview.iter().map(|group| &group.name[..]).eq(names));
        assert!(overview.iter().all(|group| group.servers == [1, 2, 3].map(NodeId) && !group.is_moving));
        let led_by_each = |server: &Server<Words>| {
            let groups = server.admin().groups().unwrap();
            [1, 2, 3].map(|id| groups.iter().filter(|group| group.leader == Some(NodeId(id))).count())
        };
        wait_until("the first server leads all groups", || led_by_each(&servers[1]) == [6, 0, 0]);
        servers[1].admin().balance_leaders().wait(TIMEOUT).unwrap();
        wait_until("each server leads two groups", || led_by_each(&servers[2]) == [2, 2, 2]);
    });
}

/// The replicas have lost their votes and their logs, so they must not continue under the same ids.
#[test]
fn take_over_replaces_lost_replicas() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        assert_eq!(start_group(&servers, "orders")[0].call(add("a")).unwrap(), 1);
        servers[2].stop().unwrap();
        lose_directory(&directory(&addresses[2]));
        let new = start_one(server(&addresses[2]).join(&addresses[0]).take_over());
        // While the change is under way, the old members have a vote too.
        let (group, members) = (start_on(&new, "orders"), Membership::of_voters([1, 2, 4].map(NodeId)));
        wait_until("the group has moved", || group.status().is_some_and(|it| it.core.membership == members));
        servers[0].stop().unwrap();
        assert_eq!(group.call(add("a")).unwrap(), 2, "two of three are up");
    });
}

#[test]
fn replica_that_moved_away_and_back_during_an_outage_gets_a_new_id() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| place_on(server, "orders", &addresses[1..]));
        assert_eq!(groups[0].call(add("a")).unwrap(), 1);
        servers[3].stop().unwrap();
        servers[1].admin().group("orders").replica("n4").move_to("n1").wait(TIMEOUT).unwrap();
        assert_eq!(groups[1].call(add("a")).unwrap(), 2);
        let mut back = servers[0].admin().group("orders").replica("n1").move_to("n4");
        assert!(matches!(back.wait(300 * MILLISECOND), Err(AdminError::InProgress(_))));

        let again = start_one(server(&addresses[3]));
        let group = place_on(&again, "orders", &addresses[1..]);
        back.wait(TIMEOUT).unwrap();
        assert_eq!(group.call(add("a")).unwrap(), 3);
        let id = group.status().unwrap().core.id;
        assert_eq!((id.0 & 0xffff_ffff, id.0 >> 32), (4, 1), "the second replica of server 4");
    });
}

#[test]
fn many_groups_are_created_at_once() {
    simulate(|| {
        let servers = cluster(&addresses::<3>());
        let name = |number| format!("shard-{number}");
        let start = move |server: Server<Words>| {
            let builder = server.group(name(0)).and((1..100).map(name)).timeout(TIMEOUT);
            builder.start_all(|name| Words { counts: [(name.to_owned(), 7)].into() }).unwrap()
        };
        let shards = servers
            .each_ref()
            .map(Server::clone)
            .map(|server| spawn(move || start(server)))
            .map(|join| join());
        for number in 0..100 {
            let shard = &shards[number % 3][number];
            assert_eq!((shard.group_name(), shard.call(add(&name(number)))), (&name(number)[..], Ok(8)));
        }
    });
}

#[test]
fn idle_group_quiesces_until_it_is_called() {
    simulate(|| {
        let servers = cluster(&addresses::<3>());
        let groups = start_group(&servers, "orders");
        for round in 1..=2 {
            wait_until("all sleep", || groups.iter().all(|group| group.status().unwrap().is_quiesced));
            assert_eq!(groups[0].call(add("a")).unwrap(), round);
        }
        assert!(servers.iter().all(|it| !it.status().unwrap().is_quiesced), "the main group stays awake");
    });
}

/// Unlike standalone nodes, new replicas do not wait until the other voters have stored their incarnations.
#[test]
fn group_is_created_after_a_restart_while_a_server_is_dead() {
    simulate(|| {
        let addresses = addresses::<3>();
        drop(cluster(&addresses));
        let servers = start([0, 1].map(|at| server(&addresses[at]).cluster(&addresses))).map(Result::unwrap);
        let groups = start_group(&servers, "orders");
        assert_eq!(groups[0].call(add("a")), Ok(1));
        assert_eq!(groups[0].status().unwrap().core.membership.voters.nodes().count(), 3);
    });
}

fn names(groups: Vec<quorate::admin::GroupStatus>) -> Vec<String> {
    groups.into_iter().map(|group| group.name).collect()
}

#[test]
fn restarted_server_lists_the_groups_that_were_created_meanwhile() {
    for waits in [true, false] {
        simulate_seeds(10, || {
            let addresses = addresses::<3>();
            let servers = cluster(&addresses);
            servers[2].stop().unwrap();
            let _groups = [&servers[0], &servers[1]].map(|server| start_on(server, "orders"));
            let restarted = start_one(server(&addresses[2]));
            if waits {
                restarted.wait_ready(TIMEOUT).unwrap();
                assert_eq!(names(restarted.groups()), ["orders"]);
            }
            assert_eq!(names(restarted.admin().groups().unwrap()), ["orders"]);
        });
    }
}

/// Without a leader, any replica's index is better than none.
#[test]
fn leaderless_group_is_listed_with_an_applied_index_if_any_server_runs_it() {
    for running in 0..3 {
        simulate(|| {
            let addresses = addresses::<3>();
            let servers = cluster(&addresses);
            drop(servers.each_ref().map(|server| start_on(server, "orders")));
            sleep(SECOND);
            let _restarted: Vec<_> = (0..3)
                .filter(|other| *other != running)
                .map(|other| {
                    servers[other].stop().unwrap();
                    start_one(server(&addresses[other]))
                })
                .collect();
            sleep(5 * SECOND);
            let groups = admin(&addresses).groups().unwrap();
            assert!(groups[0].applied.is_some(), "{groups:?}");
        });
    }
}

#[test]
fn server_without_a_quorum_lists_the_groups_that_it_knows() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        drop(servers.each_ref().map(|server| start_on(server, "orders")));
        sleep(SECOND);
        let [first, ..] = { servers };
        sleep(5 * SECOND);
        assert_eq!(takes(Duration::ZERO..SECOND / 2, || names(first.admin().groups().unwrap())), ["orders"]);
        drop(first);
        let restarted = start_one(server(&addresses[0]));
        for admin in [restarted.admin(), admin(&addresses)] {
            assert_eq!(takes(Duration::ZERO..SECOND / 2, || names(admin.groups().unwrap())), ["orders"]);
        }
    });
}

#[test]
fn server_that_has_caught_up_is_ready_after_one_round_trip() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let leader = eventually("a server leads", || servers.iter().find(|server| server.run(leads)));
        let latency = 40 * MILLISECOND;
        os().set_default_link(Link { min_latency: latency, max_latency: latency, ..Link::default() });
        sleep(SECOND);
        leader.run(move |server| server.wait_ready(3 * latency)).unwrap();
    });
}
