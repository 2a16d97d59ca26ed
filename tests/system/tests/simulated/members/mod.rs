//! Tests adding, moving and removing servers.

mod addresses;
mod catch_up;
mod learners;
mod take_over;

use std::time::Duration;

use quorate::{NodeId, admin::AdminError, node::StopReason, server::ServerError};
use quorate_simulator::os::Process;

use crate::support::*;

#[test]
fn cluster_grows_and_outlives_all_its_initial_members() {
    simulate(|| {
        let addresses = addresses::<4>();
        let initial_member = start_one(growable(&addresses[0]));
        initial_member.call(add("a")).unwrap();
        let mut servers = vec![initial_member];
        for address in &addresses[1..] {
            // Each server joins through the previous one.
            let member = servers.last().unwrap().addresses().last().unwrap().1.clone().unwrap();
            let server = start_one(server(address).join(member));
            servers.push(server);
            wait_until("the new server votes", || {
                servers.iter().all(|server| voter_count(server) == servers.len())
            });
        }
        // Any server can request the removal, not only the leader.
        servers[3].admin().remove(&addresses[0]).wait(TIMEOUT).unwrap();
        let removed = servers.remove(0);
        wait_until("it knows that it was removed", || removed.stop_reason().is_some());
        assert!(matches!(removed.stop(), Err(StopReason::Removed)));
        assert_eq!(servers[0].call(add("a")).unwrap(), 2);
        assert!(matches!(server(&addresses[0]).start(Words::default()), Err(ServerError::Removed)));

        let next = &servers[1].addresses()[1].1.clone().unwrap();
        servers[2].admin().group("main").transfer(next).wait(TIMEOUT).unwrap();
        assert_eq!(leader(&servers), 1);
    });
}

#[test]
fn server_removed_while_down_finds_out_at_its_next_start() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [one, _two, three] = cluster(&addresses);
        three.stop().unwrap();
        one.admin().remove("n3").wait(TIMEOUT).unwrap();
        let start = || server(&addresses[2]).start(Words::default());
        let three = start().unwrap();
        wait_until("it knows that it was removed", || three.stop_reason().is_some());
        assert!(matches!(three.stop(), Err(StopReason::Removed)));
        assert!(matches!(start(), Err(ServerError::Removed)));
    });
}

#[test]
fn server_that_has_moved_is_found_by_all() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [new] = &crate::support::addresses();
        let [one, two, three] = cluster(&addresses);
        three.stop().unwrap();
        let moved = server_in(&directory(&addresses[2]), new).start(Words::default()).unwrap();
        wait_until("the others know the new address", || {
            [&one, &two].iter().all(|server| server.addresses()[2].1.as_ref() == Some(new))
        });
        drop(one);
        assert_eq!(moved.call(add("a")).unwrap(), 1, "two of three are up");
        drop(two);
    });
}

/// Operations must not depend on information that only the initial members received at bootstrap.
#[test]
fn operations_work_after_all_initial_members_were_replaced() {
    simulate(|| {
        let addresses = addresses::<5>();
        let initial_members = cluster(addresses.first_chunk::<2>().unwrap());
        initial_members[0].call(add("a")).unwrap();
        let mut servers = Vec::new();
        for (old, new) in addresses.iter().zip(&addresses[2..4]) {
            servers.push(start_one(server(new).join(&addresses[1]).learner()));
            initial_members[1].admin().replace(old, new).wait(TIMEOUT).unwrap();
        }
        for initial_member in initial_members {
            wait_until("the initial member knows that it was removed", || {
                initial_member.stop_reason().is_some()
            });
        }
        let last = start_one(server(&addresses[4]).join(&addresses[2]));
        // Await the operation as a future, on a server that just joined.
        block_on(last.admin().group("main").transfer(&addresses[4])).unwrap();
        wait_until("the last server leads", || leads(&last));
        last.admin().remove(&addresses[2]).wait(TIMEOUT).unwrap();
        assert_eq!(last.call(add("a")).unwrap(), 2);
        let error = rejection(last.admin().remove(&addresses[0]));
        assert!(error.contains("its servers are n4 at") && error.contains("n5 at"), "{error}");
    });
}

#[test]
fn last_server_cannot_be_removed() {
    simulate(|| {
        let [address] = addresses::<1>();
        let server = start_one(server(&address));
        assert_contains(&rejection(server.admin().remove("n1")), "cannot remove n1, the last voter");
    });
}

#[test]
fn self_removal_reports_success() {
    simulate(|| {
        let addresses = addresses::<2>();
        let [one, two] = cluster(&addresses);
        one.admin().remove(&addresses[0]).wait(TIMEOUT).unwrap();
        wait_until("it knows that it was removed", || one.stop_reason().is_some());
        assert!(matches!(one.stop(), Err(StopReason::Removed)));
        assert_eq!(two.call(add("a")).unwrap(), 1);
    });
}

#[test]
fn concurrent_removals_cannot_break_quorum() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        servers[3].stop().unwrap();
        servers[2].call(add("a")).unwrap();
        let removals = [0, 1].map(|place| servers[2].admin().remove(&addresses[place]));
        let errors: Vec<_> =
            removals.into_iter().filter_map(|mut removal| removal.wait(TIMEOUT).err()).collect();
        assert!(
            matches!(&errors[..], [error] if error.to_string().contains("would lack a healthy majority")),
            "{errors:?}"
        );
    });
}

/// If the new server had a vote, the first one could never do anything again.
#[test]
fn second_server_gets_no_vote_until_it_has_all_groups() {
    simulate(|| {
        let addresses = addresses::<3>();
        let first = start_one(growable(&addresses[0]));
        let groups = ["orders", "payments"].map(|name| start_on(&first, name));
        let join = |address| server(address).join(&addresses[0]).start(Words::default()).unwrap();
        let second = join(&addresses[1]);
        start_on(&second, "orders");
        let admin = admin(&addresses[..1]);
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
        first.admin().promote(&addresses[2]).wait(TIMEOUT).unwrap();
        first.admin().remove(&addresses[1]).wait(TIMEOUT).unwrap();
        assert!(first.groups().iter().all(|group| !group.servers.contains(&NodeId(2))));
        wait_until("the groups are on the two remaining servers", || {
            first.groups().iter().all(|group| group.servers == [1, 3].map(NodeId) && !group.is_moving)
        });
    });
}

#[test]
fn removal_is_rejected_if_a_replica_could_move_only_to_a_stopped_server() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        let _groups = servers.each_ref().map(|server| place_on(server, "orders", &addresses[..3]));
        servers[3].stop().unwrap();
        let rejection = rejection(servers[1].admin().remove(&addresses[0]));
        assert!(rejection.contains("the group orders") && rejection.contains("start n4"), "{rejection}");
        // The advice works.
        servers[1].admin().remove(&addresses[3]).wait(TIMEOUT).unwrap();
        servers[1].admin().remove(&addresses[0]).wait(TIMEOUT).unwrap();
    });
}

#[test]
fn server_does_not_replace_itself() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        assert_contains(
            &rejection(servers[0].admin().replace(&addresses[1], &addresses[1])),
            "n2 cannot replace itself",
        );
    });
}

#[test]
fn canceled_replacement_keeps_old_server() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(addresses.first_chunk::<3>().unwrap());
        let _groups = servers.each_ref().map(|server| start_on(server, "orders"));
        let _new = start_one(server(&addresses[3]).join(&addresses[0]).learner());
        let mut replace = servers[0].admin().replace(&addresses[2], &addresses[3]);
        wait_until("the new server lacks the group", || match replace.wait(Duration::ZERO) {
            Err(AdminError::InProgress(text)) => {
                text.contains("n4 says: the group orders must have a replica")
            }
            end => panic!("{end:?}"),
        });
        servers[0].admin().remove(&addresses[3]).wait(TIMEOUT).unwrap();
        assert!(matches!(replace.wait(TIMEOUT), Err(AdminError::Rejected { .. })));
        assert_eq!((servers[0].addresses().len(), voter_count(&servers[0])), (3, 3));
    });
}

#[test]
fn group_lost_with_a_disk_does_not_block_the_take_over() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, lost] = cluster(&addresses);
        place_on(&lost, "orders", &addresses[2..]);
        drop(lost);
        lose_directory(&directory(&addresses[2]));
        let _new = start_one(server(&addresses[2]).join(&addresses[0]).take_over());
        first.admin().promote(&addresses[2]).wait(TIMEOUT).unwrap();
        second.stop().unwrap();
        assert_eq!(first.call(add("a")).unwrap(), 1);
    });
}

#[test]
fn servers_are_added_and_removed_while_the_main_group_has_failed() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        servers.iter().for_each(|server| server.process.allow_panics());
        client::<Words>(&ON_MACHINES).call(Command::Panic).unwrap_err();
        let fourth = start_on_machine(&machine(4), |builder| {
            Process::current().allow_panics();
            builder.join(ON_MACHINES[0])
        });
        let fourth: ServerProcess = fourth.join().unwrap().unwrap();
        let admin = admin(&[ON_MACHINES[1], "10.0.0.4:7000"]);
        admin.promote("10.0.0.4:7000").wait(TIMEOUT).unwrap();
        admin.remove(ON_MACHINES[0]).wait(TIMEOUT).unwrap();

        // A server that is lost cannot promise that it has not applied the command.
        servers[2].process.kill();
        let index = fourth.run(|server| server.status().unwrap().failure.unwrap().index);
        assert_contains(&rejection(admin.group("main").skip(index)), "remove it first");
        admin.remove(ON_MACHINES[2]).wait(TIMEOUT).unwrap();
        admin.group("main").skip(index).wait(TIMEOUT).unwrap();
        // The operation waits only for the replica of the server that executes it.
        let call = || fourth.run(|server| server.call(add("a"))).ok();
        assert_eq!(within(SECOND / 2, "the new server has passed the command", call), 1);
    });
}
