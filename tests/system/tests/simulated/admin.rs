//! Tests cluster status and operations through the admin API.

use quorate::{
    NodeId,
    admin::{Admin, AdminError, ClusterStatus, ReplicaRole},
    tcp::Secret,
};

use crate::support::*;

#[test]
fn status_covers_all_servers_given_one_address_even_if_one_is_down() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, _second, third] = cluster(&addresses);
        first.call(add("a")).unwrap();
        let admin = admin(&addresses[1..2]);
        let is_healthy = |status: &ClusterStatus| status.health.problems.is_empty();
        let status = admin.wait_until(is_healthy).unwrap();
        assert!(
            status
                .servers
                .values()
                .map(|it| (it.id.0, it.address.as_ref().unwrap()))
                .eq((1..).zip(&addresses))
        );
        let own = &status.servers[&NodeId(1)];
        // The servers have commands of their own.
        assert!(own.totals.commands >= 1 && own.totals.command_times.count() >= 1 && own.main.applied.0 > 0);

        third.stop().unwrap();
        let is_missed = |status: &ClusterStatus| {
            status.health.problems.iter().any(|it| it.contains("says: n3 is not responding"))
                && status.health.fault_tolerance == Some(0)
        };
        for admin in [&admin, &first.admin(), &client::<Words>(&addresses).admin()] {
            assert_contains(
                &admin.wait_until(is_missed).unwrap().unreachable[&NodeId(3)],
                "connection failed",
            );
        }
        let begin = Instant::now();
        let never = admin.with_timeout(SECOND).wait_until(is_healthy);
        assert!(matches!(&never, Err(AdminError::TimedOut(it)) if it[0].contains("n3")), "{never:?}");
        assert_between(begin.elapsed(), SECOND, 1250 * MILLISECOND);
    });
}

#[test]
fn scrapes_and_probes_wait_for_no_other_server() {
    simulate(|| {
        let [first, _second, frozen] = cluster_on_machines::<Words>(|builder| builder);
        first.run(move |server| {
            let metrics = server.metrics();
            assert!(!metrics.render().contains("quorate_available"), "zero would raise an alarm");
            sleep(6 * SECOND);
            assert_contains(&metrics.render(), "quorate_fault_tolerance{node=\"n1\"} 1");
            frozen.process.pause();
            for _ in 0..40 {
                sleep(SECOND / 4);
                let begin = Instant::now();
                drop(metrics.render());
                assert_eq!(server.server_status().liveness_failures().count(), 0);
                assert!(begin.elapsed() < MILLISECOND);
            }
            assert_contains(&metrics.render(), "quorate_fault_tolerance{node=\"n1\"} 0");
            assert!(server.admin().status().unwrap().unreachable.keys().eq(&[NodeId(3)]));
        });
    });
}

#[test]
fn admin_replaces_every_server_of_a_cluster() {
    simulate(|| {
        let addresses = addresses::<4>();
        let mut servers = Vec::from(cluster(addresses.first_chunk::<2>().unwrap()));
        servers[0].call(add("a")).unwrap();
        let admin = admin(&addresses[..1]);
        for (old, new) in addresses.iter().zip(&addresses[2..]) {
            servers.push(start_one(server(new).join(old).learner()));
            admin.replace(old, new).wait(TIMEOUT).unwrap();
            drop(servers.remove(0));
        }
        assert_eq!(servers[0].call(add("a")).unwrap(), 2);
        let members = admin.group("main").status().unwrap().members;
        assert!(members.iter().filter(|it| it.role != ReplicaRole::Learner).map(|it| it.id.0).eq([3, 4]));

        admin.remove("n1").wait(TIMEOUT).unwrap();
        let unknown = rejection(admin.remove("10.0.0.9:7000"));
        assert!(unknown.contains("its servers are n3 at") && unknown.contains(&addresses[3]), "{unknown}");
        let error = rejection(admin.remove("n9"));
        assert!(error.starts_with("n9 is not a server of this cluster; its servers are n3 at"), "{error}");
    });
}

#[test]
fn admin_moves_leaders_and_replicas() {
    simulate(|| {
        let addresses = addresses::<4>();
        let servers = cluster(&addresses);
        servers.each_ref().map(|it| place_on(it, "orders", &addresses[..3]))[0].call(add("a")).unwrap();
        let admin = admin(&addresses[..1]);
        let orders = admin.group("orders");
        for (node, address) in [(2, &addresses[1]), (3, &addresses[2]), (2, &addresses[1])] {
            admin.group("main").transfer(format!("n{node}")).wait(TIMEOUT).unwrap();
            wait_until("it leads", || admin.status().unwrap().leader == Some(NodeId(node)));
            orders.transfer(address).wait(TIMEOUT).unwrap();
            wait_until("it leads the group", || orders.status().unwrap().server.0 == node);
        }
        orders.replica(NodeId(1)).move_to(&addresses[3]).wait(TIMEOUT).unwrap();
        wait_until("it has moved", || orders.status().unwrap().members.iter().map(|it| it.id.0).eq(2..=4));
        let [group] = &admin.groups().unwrap()[..] else { panic!("there is one group") };
        assert_eq!((&group.name[..], group.leader, group.is_moving), ("orders", Some(NodeId(2)), false));
        assert!(group.servers == [2, 3, 4].map(NodeId) && group.applied > Some(0), "{group:?}");
        assert_contains(&admin.group("payments").status().unwrap_err(), "no group payments");
        assert_contains(&rejection(admin.group("main").remove()), "cannot be removed");
    });
}

#[test]
fn admin_fails_fast_if_unreachable_or_unauthenticated() {
    simulate(|| {
        let addresses = addresses::<3>();
        let _only = start_one(server(&addresses[0]));
        let error_of = |admin: Admin| {
            let (begin, error) = (Instant::now(), admin.status().unwrap_err());
            assert_eq!(admin.group("main").transfer("n1").wait(TIMEOUT).as_ref(), Err(&error));
            assert!(begin.elapsed() < 20 * MILLISECOND, "{:?}", begin.elapsed());
            error
        };
        let wrong = Secret::from_bytes("another secret, as long").unwrap();
        for builder in [Admin::builder(&addresses[..1]).secret(wrong), Admin::builder(&addresses[..1])] {
            let error = error_of(builder.build());
            assert!(matches!(error, AdminError::Unauthenticated(_)), "{error}");
            assert_contains(&error, "`secret_file`");
        }
        let AdminError::Unreachable(text) = error_of(admin(&addresses[1..])) else { panic!("it is reached") };
        assert_eq!(text.matches("connection failed").count(), 2, "{text}");
        assert!(matches!(admin(&addresses).remove("n1").wait(TIMEOUT), Err(AdminError::Rejected { .. })));
    });
}

/// The last server may still believe that it leads the metadata, and then finds no majority for the lookup.
#[test]
fn admin_reports_no_leader_right_after_the_majority_is_lost() {
    for (last, address) in ON_MACHINES.into_iter().enumerate() {
        simulate(|| {
            let servers = cluster_on_machines::<Words>(|builder| builder);
            servers[last].run(|server| server.call(add("a"))).unwrap();
            sleep(SECOND);
            [1, 2].iter().for_each(|step| servers[(last + step) % 3].process.kill());
            let error = rejection(admin(&[address]).with_timeout(5 * SECOND).group("main").transfer(address));
            assert_contains(&error, &format!("{address}: no known leader"));
        });
    }
}

#[test]
fn totals_count_only_the_commands_of_the_application() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let _groups = servers.each_ref().map(|server| start_on(server, "orders"));
        for _ in 0..10 {
            // Each client also opens and closes a session.
            client::<Words>(&addresses).call(add("a")).unwrap();
        }
        // The servers append digest entries meanwhile.
        sleep(30 * SECOND);
        let totals = servers.each_ref().map(|server| server.server_status().totals);
        assert_eq!(totals.iter().map(|totals| totals.commands).sum::<u64>(), 10);
    });
}
