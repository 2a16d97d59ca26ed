//! Tests groups: further replicated states on the same servers, each with its own leader.

use std::fs;

use quorate::{
    Group, GroupId, LeadershipChange, NodeId,
    admin::AdminError,
    consensus::Membership,
    log::{DiskLog, DiskOptions},
    typed::CallError,
};
use slog::{Discard, Logger, o};

use super::*;

/// Starts a group on all of these servers, as their programs do.
fn start_group(servers: &[Server<Words>], name: &str) -> Vec<Group<Words>> {
    let start = |server: &Server<Words>| start_on(server, name);
    servers.iter().map(start).collect()
}

pub(super) fn start_on(server: &Server<Words>, name: &str) -> Group<Words> {
    server.group(name).timeout(PATIENCE).start(Words::default()).unwrap().with_timeout(PATIENCE)
}

fn count(word: &str) -> impl FnOnce(&Words) -> u64 + Send + 'static {
    let word = word.to_owned();
    move |words| words.0.get(&word).copied().unwrap_or_default()
}

fn is_removed(result: &Result<u64, CallError>) -> bool {
    matches!(result, Err(CallError::GroupRemoved))
}

/// Returns the groups in the log of the server at `address`. The server must have stopped.
fn held_groups(data: &Path, address: &str) -> Vec<GroupId> {
    let (path, logger) = (directory(data, address).join("log"), Logger::root(Discard, o!()));
    DiskLog::open(path, DiskOptions::default(), logger).unwrap().groups().unwrap()
}

/// Returns for each server whether it has a replica of the group.
fn replicas(groups: &[Group<Words>]) -> Vec<bool> {
    groups.iter().map(|group| group.status().is_some()).collect()
}

#[test]
fn each_group_has_a_state_and_a_leader_of_its_own_and_survives_restarts() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    for round in 1..=2 {
        for name in ["orders", "payments", "orders"] {
            let groups = start_group(&servers, name);
            assert!(groups.iter().all(|group| group.id() == groups[0].id() && group.name() == name));
        }
        let (orders, payments) = (start_group(&servers, "orders"), start_group(&servers, "payments"));
        assert_eq!(orders[0].call(add("a")).unwrap(), 3 * round - 2);
        assert_eq!(orders[1].call_async(add("a")).wait(PATIENCE).unwrap(), 3 * round - 1);
        assert_eq!(orders[2].call(add("a")).unwrap(), 3 * round);
        assert_eq!(payments[0].call(add("a")).unwrap(), round);
        assert_eq!(orders[1].read(count("a")).unwrap(), 3 * round);
        assert_eq!(orders[2].read_async(count("a")).wait(PATIENCE).unwrap(), 3 * round);
        assert_eq!(payments[2].query(Command::Count("a".into())).unwrap(), round);
        assert_eq!(servers[0].read(count("a")).unwrap(), 0, "the server's own state is another one");
    }
    let groups = start_group(&servers, "orders");
    let mut changes = groups[1].leadership();
    servers[0].admin().group("orders").transfer(&addresses[1]).wait(PATIENCE).unwrap();
    assert!(matches!(changes.next(), Some(LeadershipChange::Started(guard)) if guard.is_held()));

    // Restart all servers.
    servers.iter().for_each(|server| server.stop().unwrap());
    drop(servers);
    let servers = cluster(data.path(), &addresses);
    assert_eq!(start_group(&servers, "orders")[0].read(count("a")).unwrap(), 6);
    assert_eq!(start_group(&servers, "payments")[0].read(count("a")).unwrap(), 2);
}

#[test]
fn a_group_can_be_used_where_it_has_no_replica_and_from_other_processes() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let servers = cluster(data.path(), &addresses);
    let on = &addresses[1..];
    let start = |server: &Server<Words>| {
        let builder = server.group("orders").on(on).timeout(PATIENCE);
        builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
    };
    let groups: Vec<_> = servers.iter().map(start).collect();
    assert_eq!(replicas(&groups), [false, true, true, true]);
    let elsewhere = &groups[0];
    assert_eq!(elsewhere.call(add("a")).unwrap(), 1);
    assert_eq!(groups[1].call(add("a")).unwrap(), 2);
    assert_eq!(elsewhere.query(Command::Count("a".into())).unwrap(), 2);
    assert_eq!(elsewhere.read(count("a")).unwrap(), 2);
    assert_eq!(elsewhere.read_async(count("a")).wait(PATIENCE).unwrap(), 2);
    assert!(matches!(elsewhere.query(add("a")), Err(CallError::NotReadOnly)));

    let main = client([addresses[0].clone()]);
    let orders = main.group::<Words>("orders");
    assert_eq!(orders.call(add("a")).unwrap(), 3);
    assert_eq!(orders.query(Command::Count("a".into())).unwrap(), 3);
    assert_eq!(orders.read(|words| words.0["a"]).unwrap(), 3);
    main.admin().group("orders").transfer(&addresses[2]).wait(PATIENCE).unwrap();
    assert_eq!((orders.call(add("a")).unwrap(), elsewhere.call(add("a")).unwrap()), (4, 5));
    let same = main.group::<Words>("orders");
    assert_eq!(same.query(Command::Count("a".into())).unwrap(), 5);
    assert_eq!((main.call(add("a")).unwrap(), main.group::<Words>("orders").call(add("a")).unwrap()), (1, 6));

    let hasty =
        Client::<()>::builder([addresses[0].clone()]).secret(secret()).timeout(Duration::from_millis(500));
    let nothing = hasty.connect().group::<Words>("nothing");
    // On a busy machine, the last attempt may still be under way when the time is over.
    wait_until(
        "the client says that there is no such group",
        || matches!(nothing.call(add("a")), Err(CallError::NoGroup(name)) if &*name == "nothing"),
    );
    servers[0].admin().group("orders").remove().wait(PATIENCE).unwrap();
    wait_until("the client knows that the group was removed", || is_removed(&orders.call(add("a"))));
}

#[test]
fn a_group_that_was_removed_and_created_anew_has_nothing_of_the_old_one() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let old = start_group(&servers, "orders");
    for word in 1..=3 {
        assert_eq!(old[0].call(add("a")).unwrap(), word);
    }
    // One server is down while the group is removed and created again.
    servers.pop().unwrap().stop().unwrap();
    servers[0].admin().group("orders").remove().wait(PATIENCE).unwrap();
    wait_until("the other server knows that the group was removed", || is_removed(&old[1].call(add("a"))));
    assert!(is_removed(&old[0].call(add("a"))));
    let error = servers[0].admin().group("orders").remove().wait(PATIENCE);
    assert_eq!(error, Err(AdminError::Refused("there is no group orders".to_owned())));
    let new = start_group(&servers, "orders");
    assert_ne!(new[0].id(), old[0].id());
    assert_eq!(new[0].call(add("a")).unwrap(), 1);

    let back = server(data.path(), &addresses[2]).start(Words::default()).unwrap();
    let group = start_on(&back, "orders");
    assert_eq!((group.id(), group.call(add("a")).unwrap()), (new[0].id(), 2));
    drop((group, back));
    // The server deletes its data of the old group as soon as it learns that the group was removed.
    wait_until("nothing of the old group is left", || {
        let back = server(data.path(), &addresses[2]).start(Words::default()).unwrap();
        start_on(&back, "orders").call(add("a")).unwrap();
        thread::sleep(Duration::from_millis(300));
        back.stop().unwrap();
        held_groups(data.path(), &addresses[2]) == [GroupId::METADATA, GroupId::MAIN, new[0].id().unwrap()]
    });
}

#[test]
fn a_replica_moves_to_another_server_and_back_while_the_group_is_used() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let servers = cluster(data.path(), &addresses);
    let groups = start_group(&servers, "orders");
    let here = |server: usize| groups[server].status().is_some();
    let free = (0..4).find(|server| !here(*server)).unwrap();
    let moving = (free + 1) % 4;
    let mut calls = 0;
    for (old, new) in [(moving, free), (free, moving)] {
        let mut operation =
            servers[0].admin().group("orders").replica(&addresses[old]).move_to(&addresses[new]);
        // Use the group on all servers, including those whose replicas are being created or removed.
        while let Err(AdminError::InProgress(_)) = operation.wait(Duration::from_millis(20)) {
            for group in &groups {
                calls += 1;
                assert_eq!(group.call(add("a")).unwrap(), calls);
                assert_eq!(group.read(count("a")).unwrap(), calls);
            }
        }
        operation.wait(PATIENCE).unwrap();
        wait_until("the old replica has gone", || !here(old) && here(new));
    }
    let error = servers[0]
        .admin()
        .group("orders")
        .replica(&addresses[free])
        .move_to(&addresses[moving])
        .wait(PATIENCE);
    assert_eq!(error, Ok(()), "it was done before");
    let error = servers[0]
        .admin()
        .group("orders")
        .replica(&addresses[moving])
        .move_to(&addresses[(free + 2) % 4])
        .wait(PATIENCE)
        .unwrap_err();
    assert!(error.to_string().contains("has a replica on"), "{error}");
}

#[test]
fn replicas_leave_a_server_before_it_is_removed_and_a_new_one_gets_its_share() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let initial_members = addresses.first_chunk::<3>().unwrap();
    let mut servers = Vec::from(cluster(data.path(), initial_members));
    let groups = start_group(&servers, "orders");
    assert_eq!(groups[0].call(add("a")).unwrap(), 1);
    let new = server(data.path(), &addresses[3]).join(&addresses[0]).start(Words::default()).unwrap();
    let on_new = start_on(&new, "orders");
    assert_eq!(on_new.call(add("a")).unwrap(), 2);
    wait_until("the new server is a member", || {
        servers[0].admin().remove(&addresses[1]).wait(PATIENCE).is_ok()
    });
    assert!(on_new.status().is_some(), "the replica of the server that has left is here");
    // The remaining servers have a majority of the replicas without the removed server.
    wait_until("the server knows that it was removed", || servers[1].stop_reason().is_some());
    drop(servers.remove(1));
    servers.remove(0).stop().unwrap();
    assert_eq!(on_new.call(add("a")).unwrap(), 3);
}

#[test]
fn groups_of_a_cluster_that_began_with_one_server_follow_when_others_come() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = vec![server(data.path(), &addresses[0]).start(Words::default()).unwrap()];
    let first = start_on(&servers[0], "orders");
    assert_eq!(first.call(add("a")).unwrap(), 1);
    for address in &addresses[1..] {
        let new = server(data.path(), address).join(&addresses[0]).start(Words::default()).unwrap();
        start_on(&new, "orders");
        servers.push(new);
    }
    let members = || first.status().map_or(0, |status| status.core.membership.voters.incoming.nodes().len());
    wait_until("the group is on all servers", || members() == 3);
    servers.remove(0).stop().unwrap();
    assert_eq!(start_on(&servers[0], "orders").call(add("a")).unwrap(), 2);
}

#[test]
fn a_server_that_has_not_started_a_group_does_not_hold_up_the_one_that_comes_after_it() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let initial_member = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    let first = start_on(&initial_member, "orders");
    assert_eq!(first.call(add("a")).unwrap(), 1);
    let join = |at: usize| server(data.path(), &addresses[at]).join(&addresses[0]).start(Words::default());
    let _second = join(1).unwrap();
    // The group counts as moving only until the replica is a learner.
    let has_learner = || !first.status().unwrap().core.membership.learners.is_empty();
    wait_until("the group waits for its second replica", has_learner);
    let third = join(2).unwrap();
    assert_eq!(start_on(&third, "orders").call(add("a")).unwrap(), 2);
}

#[test]
fn what_cannot_be_a_group_is_refused_with_a_reason() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &address).start(Words::default()).unwrap();
    start_on(&server, "orders");
    let error = server.group("orders").start(()).unwrap_err();
    assert!(
        matches!(&error, ServerError::Config(_)) && error.to_string().contains("Words, not ()"),
        "{error}"
    );
    assert!(
        matches!(server.group("").start(()), Err(ServerError::Config(text)) if text.contains("cannot have the name"))
    );
    assert!(
        matches!(server.group("x".repeat(201)).start(()), Err(ServerError::Config(text)) if text.contains("201 bytes"))
    );
    let error = server.group("payments").on(["10.0.0.9:7000"]).start(()).unwrap_err().to_string();
    assert!(
        error.contains("no server 10.0.0.9:7000 belongs to the cluster; its servers are n1 at"),
        "{error}"
    );
    server.stop().unwrap();
    assert!(matches!(server.group("payments").start(()), Err(ServerError::Stopped(_))));
}

#[test]
fn a_program_sees_where_groups_are_and_can_spread_their_leaders() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        let groups = start_group(&servers, name);
        wait_until("it has caught up", || servers[0].groups().iter().all(|group| group.applied > Some(0)));
        servers[0].admin().group(name).transfer(&addresses[0]).wait(PATIENCE).unwrap();
        groups[0].call(add("a")).unwrap();
    }
    let overview = servers[0].groups();
    assert!(overview.iter().map(|group| &group.name[..]).eq(names));
    assert!(overview.iter().all(|group| group.servers == [1, 2, 3].map(NodeId) && !group.is_moving));
    let leads = |server: &Server<Words>| {
        let groups = server.admin().groups().unwrap();
        [1, 2, 3].map(|id| groups.iter().filter(|group| group.leader == Some(NodeId(id))).count())
    };
    wait_until("the first server leads all groups", || leads(&servers[1]) == [6, 0, 0]);
    servers[1].admin().balance_leaders().wait(PATIENCE).unwrap();
    wait_until("each server leads two groups", || leads(&servers[2]) == [2, 2, 2]);
}

/// The replicas have lost their votes and their logs, so they must not continue under the same ids.
#[test]
fn a_server_that_takes_over_gets_replicas_in_the_place_of_the_lost_ones() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let groups = start_group(&servers, "orders");
    assert_eq!(groups[0].call(add("a")).unwrap(), 1);
    servers.pop().unwrap().stop().unwrap();
    fs::remove_dir_all(directory(data.path(), &addresses[2])).unwrap();
    let new = server(data.path(), &addresses[2]).join(&addresses[0]).take_over();
    let new = new.start(Words::default()).unwrap().with_timeout(PATIENCE);
    let group = start_on(&new, "orders");
    // While the change is under way, the old members have a vote too.
    let members = Membership::of_voters([1, 2, 4].map(NodeId));
    wait_until("the group is on the new server", || {
        group.status().is_some_and(|status| status.core.membership == members)
    });
    servers.remove(0).stop().unwrap();
    assert_eq!(group.call(add("a")).unwrap(), 2, "two of three are up");
}

/// While the server was down, its replica was moved to another server, and then a new replica was assigned to it.
#[test]
fn a_server_that_was_away_begins_again_with_another_replica() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let place = |server: &Server<Words>| {
        let builder = server.group("orders").on(&addresses[1..]).timeout(PATIENCE);
        builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
    };
    let groups: Vec<_> = servers.iter().map(place).collect();
    assert_eq!(groups[0].call(add("a")).unwrap(), 1);
    servers.pop().unwrap().stop().unwrap();
    servers[1].admin().group("orders").replica(&addresses[3]).move_to(&addresses[0]).wait(PATIENCE).unwrap();
    assert_eq!(groups[1].call(add("a")).unwrap(), 2);
    let mut back = servers[0].admin().group("orders").replica(&addresses[0]).move_to(&addresses[3]);
    thread::sleep(Duration::from_millis(300));
    assert!(matches!(back.wait(Duration::ZERO), Err(AdminError::InProgress(_))));

    let again = server(data.path(), &addresses[3]).start(Words::default()).unwrap();
    let group = place(&again);
    back.wait(PATIENCE).unwrap();
    assert_eq!(group.call(add("a")).unwrap(), 3);
    let id = group.status().unwrap().core.id;
    assert_eq!((id.0 & 0xffff_ffff, id.0 >> 32), (4, 1), "the second replica of server 4");
}

#[test]
fn many_groups_are_created_at_once() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let names: Vec<_> = (0..100).map(|number| format!("shard-{number}")).collect();
    let start = |server: &Server<Words>| {
        let builder = server.group(&names[0]).and(&names[1..]).timeout(PATIENCE);
        builder.start_all(|name| Words([(name.to_owned(), 7)].into())).unwrap()
    };
    let shards: Vec<_> = thread::scope(|scope| {
        let starting: Vec<_> = servers.iter().map(|server| scope.spawn(|| start(server))).collect();
        starting.into_iter().map(|shards| shards.join().unwrap()).collect()
    });
    for (place, name) in names.iter().enumerate() {
        let shard = shards[place % 3][place].clone().with_timeout(PATIENCE);
        assert_eq!((shard.name(), shard.call(add(name)).unwrap()), (&name[..], 8));
    }
}

#[test]
fn a_group_that_nobody_uses_sleeps_until_it_is_called() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let groups = start_group(&servers, "orders");
    for round in 1..=2 {
        let is_quiesced = |group: &Group<Words>| group.status().is_some_and(|status| status.is_quiesced);
        wait_until("all sleep", || groups.iter().all(is_quiesced));
        assert_eq!(groups[0].call(add("a")).unwrap(), round);
    }
    assert!(servers.iter().all(|server| !server.status().unwrap().is_quiesced), "the main group stays awake");
}
