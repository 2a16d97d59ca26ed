//! A cluster that is looked after from outside.

use quorate::{
    NodeId,
    admin::{Admin, AdminError, ClusterStatus, ReplicaRole},
};
use std::time::Duration;

use super::*;

fn admin(addresses: &[String]) -> Admin {
    Admin::builder(addresses.iter().cloned()).secret(secret()).connect()
}

/// The server that leads, and the voters, as the servers that answer see it.
fn seen(admin: &Admin) -> Option<(u64, Vec<u64>)> {
    let status = admin.status().ok()?;
    let leader = &status.servers[&status.leader?];
    let voters = leader.main.members.iter().filter(|member| member.role != ReplicaRole::Learner);
    Some((leader.id.0, voters.map(|member| member.id.0).collect()))
}

#[test]
fn admin_tells_of_all_servers_though_it_was_given_one_and_one_is_down() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [first, second, third] = cluster(data.path(), &addresses);
    first.call(add("a")).unwrap();
    let admin = admin(&addresses[1..2]);
    let patient = admin.with_timeout(PATIENCE);
    let status = patient.wait_until(|status| status.health.problems.is_empty()).unwrap();
    assert!(status.servers.values().map(|server| (server.id.0, &server.address)).eq((1..).zip(&addresses)));
    let own = &status.servers[&NodeId(1)];
    // The servers have commands of their own.
    assert!(own.totals.commands >= 1 && own.totals.command_times.count() >= 1 && own.main.applied > 0);
    wait_until("the size of the log is known", || first.server_status().allocated_bytes >= 1 << 20);

    third.stop().unwrap();
    // A server, a client and an admin of its own all tell the same.
    for admin in [patient, first.admin(), client(addresses).admin()] {
        let is_missed = |status: &ClusterStatus| {
            status.health.problems.iter().any(|it| it.contains("says: n3 does not answer"))
        };
        let status =
            admin.wait_until(|status| is_missed(status) && status.health.fault_tolerance == Some(0)).unwrap();
        assert!(status.unreachable[&NodeId(3)].contains("nobody answers"), "{status:?}");
    }
    let never =
        admin.with_timeout(Duration::from_secs(1)).wait_until(|status| status.health.problems.is_empty());
    assert!(matches!(&never, Err(AdminError::TimedOut(problems)) if problems[0].contains("n3")), "{never:?}");
    drop((first, second));
}

#[test]
fn admin_replaces_every_server_of_a_cluster() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let mut servers = Vec::from(cluster(data.path(), &[addresses[0].clone(), addresses[1].clone()]));
    servers[0].call(add("a")).unwrap();
    let admin = admin(&addresses[..1]);
    for (old, new) in [(0, 2), (1, 3)] {
        let joining = server(data.path(), &addresses[new]).join(&addresses[old]).learner();
        servers.push(joining.start(Words::default()).unwrap().with_timeout(PATIENCE));
        admin.replace(&addresses[old], &addresses[new]).wait(PATIENCE).unwrap();
        // The one that is gone is none of those whom the next operation needs.
        drop(servers.remove(0));
    }
    assert_eq!(servers[0].call(add("a")).unwrap(), 2);
    assert_eq!(seen(&admin).map(|(_, voters)| voters), Some(vec![3, 4]));

    admin.remove("n1").wait(PATIENCE).unwrap();
    let unknown = admin.remove("10.0.0.9:7000").wait(PATIENCE).unwrap_err().to_string();
    assert!(unknown.contains("its servers are n3 at") && unknown.contains(&addresses[3]), "{unknown}");
    let unknown = admin.remove("n9").wait(PATIENCE).unwrap_err().to_string();
    assert!(unknown.starts_with("no server n9 belongs to the cluster; its servers are n3 at"), "{unknown}");
}

#[test]
fn admin_moves_leaders_and_replicas() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let servers = cluster(data.path(), &addresses);
    let groups = servers.each_ref().map(|server| {
        server.group("orders").on(addresses[..3].to_vec()).timeout(PATIENCE).start(Words::default()).unwrap()
    });
    groups[0].call(add("a")).unwrap();
    let admin = admin(&addresses[..1]);
    for (node, address) in [(2, &addresses[1]), (3, &addresses[2]), (2, &addresses[1])] {
        admin.group("main").transfer(format!("n{node}")).wait(PATIENCE).unwrap();
        wait_until("it leads", || seen(&admin).is_some_and(|(leader, _)| leader == node));
        admin.group("orders").transfer(address).wait(PATIENCE).unwrap();
        wait_until("it leads the group", || admin.group("orders").status().unwrap().server.0 == node);
    }
    admin.group("orders").replica(NodeId(1)).move_to(&addresses[3]).wait(PATIENCE).unwrap();
    let members =
        || admin.group("orders").status().unwrap().members.iter().map(|it| it.id.0).collect::<Vec<_>>();
    wait_until("the replica has moved", || members() == [2, 3, 4]);
    let overview = admin.groups().unwrap();
    assert_eq!((overview.len(), overview[0].name.as_str()), (1, "orders"));
    assert_eq!((&overview[0].servers[..], overview[0].is_moving), (&[2, 3, 4].map(NodeId)[..], false));
    assert_eq!(overview[0].leader, Some(NodeId(2)));
    assert!(overview[0].applied > Some(0));
    assert!(admin.group("payments").status().unwrap_err().to_string().contains("no group payments"));
    assert!(
        admin.group("main").remove().wait(PATIENCE).unwrap_err().to_string().contains("cannot be removed")
    );
}

#[test]
fn admin_says_at_once_why_no_server_can_help() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let lonely = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    let trouble = |admin: Admin| {
        let error = admin.status().unwrap_err();
        assert_eq!(admin.group("main").transfer("n1").wait(PATIENCE).as_ref(), Err(&error));
        error
    };
    let wrong = Secret::from_bytes("another secret, as long").unwrap();
    for builder in [Admin::builder([&addresses[0]]).secret(wrong), Admin::builder([&addresses[0]])] {
        let refused = trouble(builder.connect());
        assert!(
            matches!(refused, AdminError::Unauthenticated(_))
                && refused.to_string().contains("`secret_file`"),
            "{refused}"
        );
    }
    let AdminError::Unreachable(alone) = trouble(admin(&addresses[1..])) else {
        panic!("a server has helped")
    };
    assert!(alone.matches("nobody answers there").count() == 2, "{alone}");
    assert!(matches!(admin(&addresses).remove("n1").wait(PATIENCE), Err(AdminError::Refused(_))));
    drop(lonely);
}
