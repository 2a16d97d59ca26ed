//! Read replicas: servers that stay learners, and their promotion and demotion.

use std::fs;

use quorate::{Consistency, Group, recovery};

use super::*;

fn count(group: &Group<Words>, consistency: Consistency) -> u64 {
    group.with_consistency(consistency).query(Command::Count("a".to_owned())).unwrap()
}

fn learner(data: &Path, address: &str, member: &str) -> Server<Words> {
    server(data, address).join(member).learner().start(Words::default()).unwrap().with_timeout(PATIENCE)
}

fn refusal(mut operation: quorate::admin::Operation) -> String {
    operation.wait(PATIENCE).unwrap_err().to_string()
}

#[test]
fn a_read_replica_serves_all_groups_and_the_voters_do_not_need_it() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let voter = server(data.path(), &first).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let earlier = start_on(&voter, "earlier");
    let replica = learner(data.path(), &second, &first);
    let groups = [Group::clone(&replica), start_on(&replica, "earlier"), start_on(&replica, "later")];
    let later = start_on(&voter, "later");
    wait_for_read_replica(&voter, &second);
    for group in &groups {
        let changed = group.watch_async(Command::Count("a".to_owned()), &0);
        assert_eq!((group.call(add("a")).unwrap(), block_on(changed).unwrap()), (1, 1));
        for level in
            [Consistency::Linearizable, Consistency::Lease, Consistency::Sequential, Consistency::Local]
        {
            assert_eq!(count(group, level), 1);
        }
        let core = group.status().expect("it has a replica").core;
        assert_eq!(core.membership.learners, [core.id]);
    }
    assert_eq!(
        (replica.server_status().main.role, voter.server_status().read_replicas),
        (quorate::admin::ReplicaRole::Learner, vec![NodeId(2)])
    );
    assert!(refusal(voter.admin().group("main").transfer(&second)).contains("read replica"));
    assert!(
        refusal(voter.admin().group(later.name()).replica(&first).move_to(&second)).contains("read replica")
    );
    assert!(refusal(voter.admin().demote(&first)).contains("last voter"));
    assert!(refusal(voter.admin().remove(&first)).contains("last member"));
    voter.admin().balance_leaders().wait(PATIENCE).unwrap();

    drop((groups, replica));
    assert_eq!((voter.call(add("a")).unwrap(), earlier.call(add("a")).unwrap()), (2, 2));
    voter.admin().backup(data.path().join("backup")).wait(PATIENCE).unwrap();
    assert!(refusal(voter.admin().promote(&second)).contains("n2 does not answer"));

    let replica = server(data.path(), &second).start(Words::default()).unwrap().with_timeout(PATIENCE);
    assert_eq!((count(&replica, Consistency::Linearizable), voters(&replica)), (2, 1));
    voter.admin().remove(&second).wait(PATIENCE).unwrap();
    assert!(matches!(replica.wait(), StopReason::Removed));
}

#[test]
fn a_client_with_follower_reads_is_served_by_its_first_address() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let start = |builder: ServerBuilder<Named>, name| builder.start(Named(name)).unwrap();
    // The states differ only so that a reply tells which server has given it.
    let _voter = start(server_in(&data.path().join("1"), &first), 1);
    let _replica = start(server_in(&data.path().join("2"), &second).join(&first).learner(), 2);
    let addresses = [second, first];
    let client = Client::<Named>::builder(&addresses).secret(secret()).timeout(PATIENCE).connect();
    wait_until("reads go to the leader", || client.query(()).unwrap() == 1);
    wait_until("reads go to the replica", || {
        let client = Client::<Named>::builder(&addresses)
            .secret(secret())
            .timeout(PATIENCE)
            .connect()
            .with_follower_reads();
        (0..20).all(|_| client.query(()).unwrap() == 2)
    });
}

#[derive(Clone, Serialize, Deserialize)]
struct Named(u8);

impl Replicated for Named {
    type Command = ();
    type Reply = u8;

    fn apply(&mut self, (): ()) -> u8 {
        0
    }

    fn query(&self, (): &()) -> Option<u8> {
        Some(self.0)
    }
}

#[test]
fn the_leader_is_demoted_and_promoted_again_with_its_groups() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let old = leader(&servers);
    let (next, last) = ((old + 1) % 3, (old + 2) % 3);
    let _all = servers.each_ref().map(|server| start_on(server, "all"));
    let place = |server: &Server<Words>| {
        server.group("one").on([&addresses[old]]).timeout(PATIENCE).start(Words::default())
    };
    let one = servers.each_ref().map(|server| place(server).unwrap().with_timeout(PATIENCE));
    one[old].call(add("a")).unwrap();
    let admin = Admin::builder(&addresses).secret(secret()).timeout(PATIENCE).connect();

    admin.demote(&addresses[old]).wait(PATIENCE).unwrap();
    assert_ne!(leader(&servers), old);
    assert_eq!(count(&one[old], Consistency::Linearizable), 1);
    for name in ["all", "one"] {
        let members = admin.group(name).status().unwrap().members;
        assert!(members.iter().any(|member| member.id == servers[old].server_status().id
            && member.role == quorate::admin::ReplicaRole::Learner));
    }

    servers[old].admin().promote(&addresses[old]).wait(PATIENCE).unwrap();
    servers[last].stop().unwrap();
    assert_eq!(servers[next].call(add("a")).unwrap(), 1, "the promoted server is needed for this");
    assert!(refusal(servers[next].admin().demote(&addresses[old])).contains("would stop"));
}

#[test]
fn the_successor_of_a_read_replica_is_one_too_and_recovery_does_not_count_it() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [first, second, third] = &addresses;
    let error = server(data.path(), first).learner().start(Words::default()).unwrap_err();
    assert!(matches!(error, ServerError::Config(text) if text.contains("a learner cannot create")));
    let voter = server(data.path(), first).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let wait_for = |node| {
        wait_until("the new server has taken the place", || {
            voter.server_status().read_replicas == [NodeId(node)] && voter.addresses().len() == 2
        });
        assert_eq!(voters(&voter), 1);
    };
    let replica = learner(data.path(), second, first);
    wait_for(2);

    drop(replica);
    fs::remove_dir_all(directory(data.path(), second)).unwrap();
    let _replica = server(data.path(), second).join(first).take_over().start(Words::default()).unwrap();
    wait_for(3);

    let replica = learner(data.path(), third, first);
    voter.admin().replace("n3", third).wait(PATIENCE).unwrap();
    wait_for(4);

    replica.call(add("a")).unwrap();
    drop((replica, voter));
    let plan = recovery::RecoveryPlan::of([directory(data.path(), third)]).unwrap();
    assert_eq!(plan.groups()[0].missing, [NodeId(1)]);
    plan.execute(directory(data.path(), "recovered"), |_, _| ()).unwrap();
    let recovered =
        server_in::<Words>(&directory(data.path(), "recovered"), third).learner().start(Words::default());
    assert_eq!(recovered.unwrap().with_timeout(PATIENCE).call(add("a")).unwrap(), 2);
}
