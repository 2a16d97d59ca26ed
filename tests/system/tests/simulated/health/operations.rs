//! Tests that operations do not rely on unhealthy servers.

use std::time::Duration;

use quorate::admin::{AdminError, Operation};

use super::*;
use crate::simulated::failures::{BUGGY, FIXED, List, POISON, Push};

#[track_caller]
fn await_obstacle(operation: &mut Operation, words: &str) {
    wait_until(&format!("the operation waits because of `{words}`"), || {
        match operation.wait(Duration::ZERO) {
            Err(AdminError::InProgress(obstacle)) => obstacle.contains(words),
            end => panic!("{end:?}"),
        }
    });
}

/// A server whose replica has failed still responds. Operations must not give it a vote or the leadership, or remove a
/// healthy voter beside it.
#[test]
fn failed_replica_gets_neither_the_leadership_nor_a_vote() {
    simulate_with_panics(|| {
        let [first, second] = addresses();
        let healthy = FIXED.start(growable::<List>(&first));
        let broken = BUGGY.start::<List>(server(&second).join(&first));
        let orders = healthy.group("orders").start(List::default()).unwrap();
        let _failing = broken.group("orders").start(List::default()).unwrap();
        let admin = admin(&[&first]);
        admin.promote(&second).wait(TIMEOUT).unwrap();
        let failed = "n2 says: cannot apply the log";

        orders.call(Push(POISON)).unwrap();
        await_health(&admin, None, &[failed]);
        assert_rejected(admin.group("orders").transfer("n2"), failed);
        assert_rejected(admin.remove("n1"), "the group orders would lack a healthy majority");
        admin.demote("n2").wait(TIMEOUT).unwrap();
        assert_rejected(admin.replace("n1", "n2"), "cannot replace n1 with unhealthy server n2");

        healthy.call(Push(POISON)).unwrap();
        await_health(&admin, Some(0), &["this replica of the main group has stopped applying"]);
        assert_rejected(admin.promote("n2"), failed);
        assert_eq!(healthy.server_status().read_replicas, [NodeId(2)]);
    });
}

#[test]
fn failed_server_does_not_replace_healthy_one() {
    simulate_with_panics(|| {
        let [first, second] = addresses();
        let healthy = FIXED.start(growable::<List>(&first));
        let orders = healthy.group("orders").start(List::default()).unwrap();
        // The join cannot end before the group is started.
        let new = BUGGY.start::<List>(server(&second).join(&first));
        let mut replace = healthy.admin().replace("n1", "n2");
        await_obstacle(&mut replace, "n2 says: the group orders must have a replica");
        orders.call(Push(POISON)).unwrap();
        let _failing = new.group("orders").start(List::default()).unwrap();
        await_obstacle(&mut replace, "n2 says: cannot apply the log");
        healthy.admin().remove("n2").wait(TIMEOUT).unwrap();
        assert_rejected(replace, "n2 was removed from the cluster");
        orders.call(Push(POISON)).unwrap();
    });
}

#[test]
fn promotion_of_a_stalled_learner_waits_or_is_rejected() {
    simulate(|| {
        let ([first], second, machine) = (addresses(), ON_MACHINES[1], machine(2));
        let (voter, admin) =
            (growable(&first).start(Words::default()).unwrap(), admin(&[first.as_str(), second]));
        let learner = start_on_machine(&machine, |it| it.join(first).learner()).join().unwrap().unwrap();
        wait_for_read_replica(&voter, second);
        // The promotion cannot end before the learner has started this group too.
        let _orders = start_on(&voter, "orders");
        let mut promotion = voter.admin().promote("n2");
        await_obstacle(&mut promotion, "n2 says: the group orders must have a replica");

        machine.stall_disk(true);
        await_obstacle(&mut promotion, "n2 says: the disk has not completed a write");
        voter.admin().demote("n2").wait(TIMEOUT).unwrap();
        assert_rejected(promotion, "a concurrent operation demoted n2");
        assert_rejected(voter.admin().promote("n2"), "cannot promote unhealthy server n2");
        assert_eq!(voter.call(add("a")).unwrap(), 1);

        machine.stall_disk(false);
        let _copy = learner.run(|server| start_on(server, "orders"));
        await_health(&admin, Some(0), &[]);
        assert_rejected(admin.replace("n1", "n9"), "n9 is not a server of this cluster");
        admin.replace("n1", "n2").wait(TIMEOUT).unwrap();
        assert_eq!(learner.run(|server| server.call(add("a"))), Ok(2));
    });
}

#[test]
fn transfer_is_rejected_when_its_target_turns_out_to_be_stalled() {
    simulate(|| {
        let (servers, admin) = (cluster_on_machines::<Words>(|builder| builder), admin(&ON_MACHINES));
        admin.group("main").transfer("n1").wait(TIMEOUT).unwrap();
        await_health(&admin, Some(1), &[]);
        // No status shows this yet, so the transfer begins.
        servers[2].process.machine().stall_disk(true);
        servers[0].run(|server| server.call(add("a"))).unwrap();
        let mut transfer = admin.group("main").transfer("n3");
        await_obstacle(&mut transfer, "waiting for n3 to catch up and win an election");
        let error = transfer.wait(2 * TIMEOUT).unwrap_err();
        assert_contains(&error, "cannot transfer leadership to unhealthy server n3");
    });
}

/// The guide (`docs/guide/operations.md`) advises to ask twice because of this.
#[test]
fn status_is_briefly_unhealthy_during_transfer() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let admin = admin(&ON_MACHINES);
        let tolerance = || admin.status().unwrap().health.fault_tolerance;
        wait_until("the cluster is healthy", || tolerance() == Some(1));
        for server in &servers {
            server.process.machine().set_sync_time(20 * MILLISECOND, 20 * MILLISECOND);
        }
        let follower = servers.iter().position(|server| !server.run(leads)).unwrap();
        let _transfer = admin.group("main").transfer(ON_MACHINES[follower]);
        wait_until("the group elects", || tolerance().is_none());
        becomes_true(MILLISECOND..SECOND, "it is healthy again", || tolerance() == Some(1));
    });
}
