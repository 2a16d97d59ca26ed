//! Tests that a server becomes a voter only after applying its groups' logs.

use quorate::Server;
use quorate_simulator::os::Link;

use super::*;

/// Returns whether any group, or the metadata, counts on the vote of this server.
fn has_vote(member: &Server<Words>, id: u64) -> bool {
    member.server_status().quorums.iter().any(|quorum| quorum.voters.contains(&NodeId(id)))
}

#[test]
fn joiner_crash_during_snapshot_preserves_quorum() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| {
            builder.configure(|config| {
                config.node.compact_after_bytes = 100_000;
                config.node.catch_up_log_bytes = 0;
                config.raft.max_log_bytes_in_memory = 0;
            })
        });
        servers[0].run(|server| server.call(add(&"x".repeat(2_000_000)))).unwrap();
        servers[2].process.kill();
        let new = machine(4);
        for server in &servers {
            let link = Link { bytes_per_second: 100_000, ..Link::default() };
            os().set_link(server.process.machine().host(), new.host(), link);
        }
        let joiner = start_on_machine::<Words>(&new, |builder| builder.join(ON_MACHINES[0]));
        sleep(10 * SECOND);
        let is_sending = |server: &Server<Words>| {
            server.status().unwrap().core.progress.iter().any(|(_, progress)| progress.snapshot.is_some())
        };
        assert!(servers[..2].iter().any(|server| server.run(is_sending)), "a snapshot is on its way");
        joiner.join().unwrap().unwrap().process.kill();
        assert!(!servers[0].run(|server| has_vote(server, 4)));
        for dead in ["n4", "n3"] {
            admin(&ON_MACHINES[..2]).remove(dead).wait(TIMEOUT).unwrap();
        }
    });
}

#[test]
fn joiner_gets_no_vote_until_all_groups_catch_up() {
    for is_named in [false, true] {
        simulate(|| {
            let addresses = addresses::<3>();
            let servers = cluster(addresses.first_chunk::<2>().unwrap());
            let groups = servers.each_ref().map(|server| start_on(server, "orders"));
            if is_named { groups[0].call(add("a")) } else { servers[0].call(add("a")) }.unwrap();
            sleep(SECOND);
            let hold = Hold::new("a");
            let joiner = start_one(server(&addresses[2]).join(&addresses[0]));
            let _group = start_on(&joiner, "orders");
            sleep(20 * SECOND);
            assert!(hold.calls() == 1 && !has_vote(&servers[0], 3));
            drop(hold);
            servers[0].admin().promote(&addresses[2]).wait(TIMEOUT).unwrap();
        });
    }
}

#[test]
fn promotion_waits_until_the_read_replica_has_applied_the_log() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(addresses.first_chunk::<3>().unwrap());
        let replica = start_one(server(&addresses[3]).join(&addresses[0]).learner());
        wait_for_read_replica(&servers[0], &addresses[3]);
        let hold = Hold::new("query");
        let reader = replica.clone();
        let query = spawn(move || reader.query(count("query")));
        wait_until("the state of the read replica is busy", || hold.calls() == 1);
        servers[0].call(add("a")).unwrap();
        let mut promotion = servers[0].admin().promote(&addresses[3]);
        assert_contains(&promotion.wait(3 * SECOND).unwrap_err(), "n4 has applied");
        assert!(!has_vote(&servers[0], 4));
        drop(hold);
        promotion.wait(TIMEOUT).unwrap();
        query().unwrap();
        assert_eq!(replica.query(count("a")), Ok(1));
    });
}

/// All states are busy all the time, so the new one stays as far behind as it was at its start.
#[test]
fn join_completes_under_steady_writes() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(addresses.first_chunk::<3>().unwrap());
        let writers = servers.clone().map(|server| {
            spawn(move || {
                while voter_count(&server) < 4 {
                    server.call(add(SLOW)).unwrap();
                }
            })
        });
        sleep(8 * SECOND);
        let committed = servers[0].server_status().main.committed;
        let joiner = start_one(server(&addresses[3]).join(&addresses[0]));
        within(40 * SECOND, "it has a vote", || has_vote(&servers[0], 4).then_some(()));
        assert!(joiner.server_status().main.applied > committed);
        writers.into_iter().for_each(|join| join());
    });
}

/// A fourth server gets its replica of a named group only when another server leaves.
#[test]
fn replacement_crash_during_replica_move_preserves_quorum() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(addresses.first_chunk::<3>().unwrap());
        let groups = servers.each_ref().map(|server| start_on(server, "orders"));
        groups[0].call(add("a")).unwrap();
        servers[2].stop().unwrap();
        let joiner = start_one(server(&addresses[3]).join(&addresses[0]));
        let _group = start_on(&joiner, "orders");
        servers[0].admin().promote("n4").wait(TIMEOUT).unwrap();
        let hold = Hold::new("a");
        let mut removal = servers[0].admin().remove("n3");
        assert!(matches!(removal.wait(5 * SECOND), Err(AdminError::InProgress(_))));
        assert!(!groups[0].status().unwrap().core.membership.voters.contains(NodeId(4)));
        assert!(matches!(joiner.stop(), Err(StopReason::Hung(_))));
        drop(hold);
        servers[0].admin().remove("n4").wait(TIMEOUT).unwrap();
        removal.wait(TIMEOUT).unwrap();
    });
}

#[test]
fn promotion_waits_for_a_read_replica_that_is_far_behind() {
    simulate(|| {
        let addresses = addresses::<2>();
        let first = start_one(growable(&addresses[0]));
        for _ in 0..300 {
            first.call(add(SLOW)).unwrap();
        }
        let replica = start_one(server(&addresses[1]).join(&addresses[0]).learner());
        first.admin().promote("n2").wait(2 * TIMEOUT).unwrap();
        assert!(replica.server_status().main.applied.0 > 300);
    });
}
