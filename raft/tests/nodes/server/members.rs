//! Servers that join, move, and are removed.

mod addresses;
mod learners;

use quorate::{
    NodeId,
    admin::{Admin, AdminError},
    node::StopReason,
};

use super::{groups::start_on, *};
use crate::executor::block_on;

fn voters(server: &Server<Words>) -> usize {
    server.status().unwrap().core.membership.voters.incoming.nodes().len()
}

#[test]
fn a_cluster_grows_and_outlives_all_its_initial_members() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let initial_member = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    initial_member.call(add("a")).unwrap();
    let mut servers = vec![initial_member];
    for address in &addresses[1..] {
        // Each is let in by the one before it.
        let member = servers.last().unwrap().addresses().last().unwrap().1.clone();
        let server = server(data.path(), address).join(member).start(Words::default()).unwrap();
        servers.push(server.with_timeout(PATIENCE));
        wait_until("the new server votes", || servers.iter().all(|server| voters(server) == servers.len()));
    }
    // From a server that need not lead.
    servers[3].admin().remove(&addresses[0]).wait(PATIENCE).unwrap();
    let removed = servers.remove(0);
    wait_until("it knows that it was removed", || removed.stop_reason().is_some());
    assert!(matches!(removed.stop(), Err(StopReason::Removed)));
    assert_eq!(servers[0].call(add("a")).unwrap(), 2);
    assert!(matches!(server(data.path(), &addresses[0]).start(Words::default()), Err(ServerError::Removed)));

    let next = &servers[1].addresses()[1].1.clone();
    servers[2].admin().group("main").transfer(next).wait(PATIENCE).unwrap();
    assert_eq!(leader(&servers), 1);
}

#[test]
fn a_server_that_was_removed_while_it_was_down_finds_out_when_it_is_started() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [one, _two, three] = cluster(data.path(), &addresses);
    three.stop().unwrap();
    one.admin().remove("n3").wait(PATIENCE).unwrap();
    let start = || server(data.path(), &addresses[2]).start(Words::default());
    let three = start().unwrap();
    wait_until("it knows that it was removed", || three.stop_reason().is_some());
    assert!(matches!(three.stop(), Err(StopReason::Removed)));
    assert!(matches!(start(), Err(ServerError::Removed)));
}

#[test]
fn a_server_that_has_moved_is_found_by_all() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let new = &free_addresses::<1>()[0];
    let [one, two, three] = cluster(data.path(), &addresses);
    three.stop().unwrap();
    let moved = server_in(&directory(data.path(), &addresses[2]), new).start(Words::default()).unwrap();
    wait_until("the others know the new address", || {
        [&one, &two].iter().all(|server| server.addresses()[2].1 == *new)
    });
    drop(one);
    assert_eq!(moved.with_timeout(PATIENCE).call(add("a")).unwrap(), 1, "two of three are up");
    drop(two);
}

/// The initial members are gone, and what they were told in the bootstrap with them.
#[test]
fn operations_work_from_any_server_after_all_initial_members_were_replaced() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<5>());
    let initial_members = cluster(data.path(), addresses.first_chunk::<2>().unwrap());
    initial_members[0].call(add("a")).unwrap();
    let mut servers = Vec::new();
    for (old, new) in addresses.iter().zip(&addresses[2..4]) {
        let joining = server(data.path(), new).join(&addresses[1]).learner();
        servers.push(joining.start(Words::default()).unwrap().with_timeout(PATIENCE));
        initial_members[1].admin().replace(old, new).wait(PATIENCE).unwrap();
    }
    for initial_member in initial_members {
        wait_until("the initial member knows that it was removed", || initial_member.stop_reason().is_some());
    }
    let last = server(data.path(), &addresses[4]).join(&addresses[2]).start(Words::default()).unwrap();
    // As a future, and on a server that has only just come.
    block_on(last.admin().group("main").transfer(&addresses[4])).unwrap();
    wait_until("the last server leads", || {
        last.status().unwrap().core.leader == Some(last.status().unwrap().core.id)
    });
    last.admin().remove(&addresses[2]).wait(PATIENCE).unwrap();
    assert_eq!(last.call(add("a")).unwrap(), 2);
    let error = last.admin().remove(&addresses[0]).wait(PATIENCE).unwrap_err().to_string();
    assert!(error.contains("its servers are n4 at") && error.contains("n5 at"), "{error}");
}

#[test]
fn the_last_server_cannot_be_removed() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &address).start(Words::default()).unwrap();
    let error = server.admin().remove("n1").wait(PATIENCE).unwrap_err().to_string();
    assert!(error.contains("n1 is the last member"), "{error}");
}

#[test]
fn a_server_that_removes_itself_says_that_it_is_done() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let [one, two] = cluster(data.path(), &addresses);
    one.admin().remove(&addresses[0]).wait(PATIENCE).unwrap();
    wait_until("it knows that it was removed", || one.stop_reason().is_some());
    assert!(matches!(one.stop(), Err(StopReason::Removed)));
    assert_eq!(two.call(add("a")).unwrap(), 1);
}

#[test]
fn of_two_removals_that_are_safe_only_alone_one_is_refused() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let servers = cluster(data.path(), &addresses);
    servers[3].stop().unwrap();
    servers[2].call(add("a")).unwrap();
    let removals = [0, 1].map(|place| servers[2].admin().remove(&addresses[place]));
    let errors: Vec<_> =
        removals.into_iter().filter_map(|mut removal| removal.wait(PATIENCE).err()).collect();
    assert!(matches!(&errors[..], [error] if error.to_string().contains("would stop")), "{errors:?}");
}

/// If the new server had a vote, the first one could never do anything again.
#[test]
fn a_second_server_gets_no_vote_until_it_has_all_groups_and_may_be_lost_meanwhile() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let first = server(data.path(), &addresses[0]).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let groups = ["orders", "payments"].map(|name| start_on(&first, name));
    let join = |address| server(data.path(), address).join(&addresses[0]).start(Words::default()).unwrap();
    let second = join(&addresses[1]);
    start_on(&second, "orders");
    let admin = Admin::builder([&addresses[0]]).secret(secret()).timeout(PATIENCE).connect();
    for mut promotion in [first.admin().promote(&addresses[1]), admin.promote(&addresses[1])] {
        wait_until(
            "the operation says what it waits for",
            || matches!(promotion.wait(Duration::ZERO), Err(AdminError::InProgress(text)) if text.contains("the group payments must have a replica")),
        );
    }
    second.stop().unwrap();
    assert_eq!(first.call(add("a")).unwrap(), 1);
    groups.iter().for_each(|group| assert_eq!(group.call(add("a")).unwrap(), 1));

    // The next server does not wait for the lost one.
    let third = join(&addresses[2]);
    let _groups = ["orders", "payments"].map(|name| start_on(&third, name));
    first.admin().promote(&addresses[2]).wait(PATIENCE).unwrap();
    first.admin().remove(&addresses[1]).wait(PATIENCE).unwrap();
    assert!(first.groups().iter().all(|group| !group.servers.contains(&NodeId(2))), "{:?}", first.groups());
    wait_until("the groups are on the two remaining servers", || {
        first.groups().iter().all(|group| group.servers == [1, 3].map(NodeId) && !group.is_moving)
    });
}

#[test]
fn a_server_is_not_removed_if_its_replica_could_move_only_to_a_server_that_is_down() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let place = |server: &Server<Words>| {
        server.group("orders").on(&addresses[..3]).timeout(PATIENCE).start(()).unwrap()
    };
    let _groups: Vec<_> = servers.iter().map(place).collect();
    servers.pop().unwrap().stop().unwrap();
    let refusal = servers[1].admin().remove(&addresses[0]).wait(PATIENCE).unwrap_err().to_string();
    assert!(refusal.contains("the group orders") && refusal.contains("start n4"), "{refusal}");
    // The advice works.
    servers[1].admin().remove(&addresses[3]).wait(PATIENCE).unwrap();
    servers[1].admin().remove(&addresses[0]).wait(PATIENCE).unwrap();
}

#[test]
fn a_server_does_not_replace_itself() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let servers = cluster(data.path(), &addresses);
    let refusal =
        servers[0].admin().replace(&addresses[1], &addresses[1]).wait(PATIENCE).unwrap_err().to_string();
    assert!(refusal.contains("n2 cannot replace itself"), "{refusal}");
}

#[test]
fn a_replacement_that_is_cancelled_leaves_the_old_server_in_the_cluster() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let servers = cluster(data.path(), addresses.first_chunk::<3>().unwrap());
    let _groups = servers.each_ref().map(|server| start_on(server, "orders"));
    let _new =
        server(data.path(), &addresses[3]).join(&addresses[0]).learner().start(Words::default()).unwrap();
    let mut replace = servers[0].admin().replace(&addresses[2], &addresses[3]);
    wait_until("the new server lacks the group", || match replace.wait(Duration::ZERO) {
        Err(AdminError::InProgress(text)) => text.contains("n4 says: the group orders must have a replica"),
        end => panic!("{end:?}"),
    });
    servers[0].admin().remove(&addresses[3]).wait(PATIENCE).unwrap();
    assert!(matches!(replace.wait(PATIENCE), Err(AdminError::Refused(_))));
    assert_eq!((servers[0].addresses().len(), voters(&servers[0])), (3, 3));
}

#[test]
fn a_group_that_was_lost_with_a_disk_does_not_keep_that_server_among_the_voters() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [first, second, lost] = cluster(data.path(), &addresses);
    lost.group("orders").on(&addresses[2..]).timeout(PATIENCE).start(()).unwrap();
    drop(lost);
    std::fs::remove_dir_all(directory(data.path(), &addresses[2])).unwrap();
    let _new =
        server(data.path(), &addresses[2]).join(&addresses[0]).take_over().start(Words::default()).unwrap();
    first.admin().promote(&addresses[2]).wait(PATIENCE).unwrap();
    second.stop().unwrap();
    assert_eq!(first.call(add("a")).unwrap(), 1);
}
