//! Tests read replicas (permanent learners), including promotion and demotion.

use quorate::{
    Client, Consistency, LocalGroup, NodeId, admin::ReplicaRole, node::StopReason, recovery::RecoveryPlan,
    server::ServerError,
};

use crate::support::*;

#[test]
fn read_replica_serves_all_groups_and_the_voters_do_not_need_it() {
    simulate(|| {
        let [first, second] = addresses();
        let voter = start_one(growable(&first));
        let (admin, earlier) = (voter.admin(), start_on(&voter, "earlier"));
        let replica = start_one(server(&second).join(&first).learner());
        let groups =
            [LocalGroup::clone(&replica), start_on(&replica, "earlier"), start_on(&replica, "later")];
        start_on(&voter, "later");
        wait_for_read_replica(&voter, &second);
        for group in &groups {
            let changed = group.watch_async(count("a"), &0);
            assert_eq!((group.call(add("a")), block_on(changed)), (Ok(1), Ok(1)));
            for level in
                [Consistency::Linearizable, Consistency::Lease, Consistency::Sequential, Consistency::Local]
            {
                assert_eq!(group.with_consistency(level).query(count("a")), Ok(1));
            }
            let core = group.status().expect("it has a replica").core;
            assert_eq!(core.membership.learners, [core.id]);
        }
        assert_eq!(replica.server_status().main.role, ReplicaRole::Learner);
        assert_eq!(voter.server_status().read_replicas, [NodeId(2)]);
        assert_contains(&rejection(admin.group("main").transfer(&second)), "read replica");
        assert_contains(&rejection(admin.group("later").replica(&first).move_to(&second)), "read replica");
        assert_contains(&rejection(admin.demote(&first)), "is the last voter");
        assert_contains(&rejection(admin.remove(&first)), "the last voter;");
        admin.balance_leaders().wait(TIMEOUT).unwrap();

        drop((groups, replica));
        assert_eq!((voter.call(add("a")), earlier.call(add("a"))), (Ok(2), Ok(2)));
        admin.backup("/backup").wait(TIMEOUT).unwrap();
        assert_contains(&rejection(admin.promote(&second)), "n2 is not responding");

        let replica = start_one(server(&second));
        assert_eq!((replica.query(count("a")), voter_count(&replica)), (Ok(2), 1));
        admin.remove(&second).wait(TIMEOUT).unwrap();
        assert!(matches!(replica.wait(), StopReason::Removed));
    });
}

#[test]
fn client_with_follower_reads_is_served_by_its_first_address() {
    simulate(|| {
        let [first, second] = addresses();
        let voter = start_one(growable(&first));
        let replica = start_one(server(&second).join(&first).learner());
        wait_for_read_replica(&voter, &second);
        let served_by_replica = |client: &Client<Words>| {
            let queries = || {
                let page = replica.metrics().render();
                page.lines().filter(|line| line.starts_with("quorate_queries_total")).collect::<String>()
            };
            let before = queries();
            assert_eq!(client.query(count("a")), Ok(0));
            sleep(SECOND);
            queries() != before
        };
        let [usual, following] = [(); 2].map(|()| client::<Words>(&[&second, &first]));
        wait_until("reads go to the leader", || !served_by_replica(&usual));
        let following = following.with_follower_reads();
        assert!((0..20).all(|_| served_by_replica(&following)));
    });
}

#[test]
fn leader_is_demoted_and_promoted_again_with_its_groups() {
    simulate(|| {
        let addresses = addresses::<3>();
        let (servers, admin) = (cluster(&addresses), admin(&addresses));
        let [old, next, last] = [0, 1, 2].map(|step| (leader(&servers) + step) % 3);
        let _all = servers.each_ref().map(|server| start_on(server, "all"));
        let one = servers.each_ref().map(|server| place_on(server, "one", &addresses[old..=old]));
        one[old].call(add("a")).unwrap();

        admin.demote(&addresses[old]).wait(TIMEOUT).unwrap();
        assert_ne!(leader(&servers), old);
        assert_eq!(one[old].query(count("a")).unwrap(), 1);
        for name in ["all", "one"] {
            let (id, members) =
                (servers[old].server_status().id, admin.group(name).status().unwrap().members);
            assert!(members.iter().any(|member| member.id == id && member.role == ReplicaRole::Learner));
        }

        servers[old].admin().promote(&addresses[old]).wait(TIMEOUT).unwrap();
        servers[last].stop().unwrap();
        assert_eq!(servers[next].call(add("a")).unwrap(), 1, "the promoted server is needed for this");
        assert_contains(
            &rejection(servers[next].admin().demote(&addresses[old])),
            "would lack a healthy majority",
        );
    });
}

#[test]
fn read_replica_stays_nonvoting_in_replacement_and_recovery() {
    simulate(|| {
        let [first, second, third] = &addresses();
        let error = server(first).learner().start(Words::default()).unwrap_err();
        assert!(
            matches!(error, ServerError::InvalidSetting { setting: "join", reason } if reason.contains("a learner cannot create"))
        );
        lose_directory(&directory(first));
        let voter = start_one(growable(first));
        let wait_for = |node| {
            wait_until("the new server has taken the place", || {
                voter.server_status().read_replicas == [NodeId(node)] && voter.addresses().len() == 2
            });
            assert_eq!(voter_count(&voter), 1);
        };
        let replica = start_one(server(second).join(first).learner());
        wait_for(2);

        drop(replica);
        lose_directory(&directory(second));
        let _replica = start_one(server(second).join(first).take_over());
        wait_for(3);

        let replica = start_one(server(third).join(first).learner());
        voter.admin().replace("n3", third).wait(TIMEOUT).unwrap();
        wait_for(4);

        replica.call(add("a")).unwrap();
        drop((replica, voter));
        let plan = RecoveryPlan::of([directory(third)]).unwrap();
        assert_eq!(plan.groups()[0].missing, [NodeId(1)]);
        plan.execute("/recovered", |_, _| ()).unwrap();
        assert_eq!(start_one(server_in("/recovered".as_ref(), third).learner()).call(add("a")), Ok(2));
    });
}

#[test]
fn promotion_keeps_the_last_copy_of_a_group() {
    simulate(|| {
        let addresses = addresses::<4>();
        let voters: [String; 3] = std::array::from_fn(|at| addresses[at].clone());
        let [first, second, sole_voter] = cluster(&voters);
        let replica = start_one(server(&addresses[3]).join(&addresses[0]).learner());
        let groups = [&first, &second, &sole_voter, &replica].map(|it| place_on(it, "orders", &voters[2..]));
        wait_for_read_replica(&first, &addresses[3]);
        (1..=100).for_each(|count| assert_eq!(groups[2].call(add("a")), Ok(count)));
        assert_eq!(groups[3].query(count("a")), Ok(100));
        sole_voter.stop().unwrap();
        sleep(3 * SECOND);

        first.admin().promote(&addresses[3]).wait(TIMEOUT).unwrap();
        sleep(3 * SECOND);
        drop((groups, first, second, replica));
        let plan = RecoveryPlan::of([0, 1, 3].map(|at| directory(&addresses[at]))).unwrap();
        assert!(!plan.has_loss(), "{plan}");
        plan.execute("/new", |_, _| ()).unwrap();
        let recovered = start_one(server_in("/new".as_ref(), &addresses[0]));
        assert_eq!(start_on(&recovered, "orders").query(count("a")), Ok(100));
    });
}
