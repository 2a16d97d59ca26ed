//! A cluster that is looked after from outside.

use quorate::client::{Admin, AdminError};

use super::*;

fn admin(addresses: &[String]) -> Admin {
    Admin::builder(addresses.iter().cloned()).secret(secret()).connect()
}

/// The node that leads, and the voters, as the servers that answer see it.
fn seen(admin: &Admin) -> Option<(u64, Vec<u64>)> {
    let reports = admin.reports().ok()?;
    let leader =
        reports.into_iter().filter_map(|server| server.report.ok()).find(|it| it.role == "leader")?;
    let voters = leader.members.iter().filter(|member| member.role != "learner").map(|member| member.node);
    Some((leader.node, voters.collect()))
}

#[test]
fn admin_tells_of_all_servers_though_it_was_given_one_and_one_is_down() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [first, second, third] = cluster(data.path(), &addresses);
    first.call(add("a")).unwrap();
    let admin = admin(&addresses[1..2]);
    wait_until("all servers know a leader", || {
        let reports = admin.reports().unwrap();
        reports.iter().all(|server| server.report.as_ref().is_ok_and(|report| report.leader.is_some()))
    });
    let reports = admin.reports().unwrap();
    assert_eq!(reports.iter().map(|server| server.node).collect::<Vec<_>>(), [Some(1), Some(2), Some(3)]);
    assert_eq!(reports.iter().map(|server| server.address.clone()).collect::<Vec<_>>(), addresses);
    let report = reports[0].report.as_ref().unwrap();
    assert_eq!(report.address, addresses[0]);
    // The servers have commands of their own.
    assert!(report.totals.commands >= 1 && report.totals.command_times.count() >= 1);
    // The applier answers a call first, and tells the main loop afterwards.
    wait_until("the report counts the applied entries", || {
        let report = admin.reports().unwrap().remove(0).report.unwrap();
        report.applied > 0
    });
    wait_until("the size of the log is known", || first.report().disk.allocated_bytes >= 1 << 20);

    third.stop().unwrap();
    wait_until("the others say that it is silent", || {
        let reports = admin.reports().unwrap();
        reports[2].node == Some(3)
            && reports[2].report.as_ref().is_err_and(|trouble| trouble.contains("nobody answers"))
            && reports
                .iter()
                .flat_map(|server| &server.report)
                .any(|report| report.conditions.iter().any(|it| it.message.starts_with("n3 does not answer")))
    });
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
        admin.transfer(format!("n{node}")).wait(PATIENCE).unwrap();
        wait_until("it leads", || seen(&admin).is_some_and(|(leader, _)| leader == node));
        admin.transfer_group("orders", address).wait(PATIENCE).unwrap();
        wait_until("it leads the group", || admin.group("orders").unwrap().server == node);
    }
    admin.move_replica("orders", "n1", &addresses[3]).wait(PATIENCE).unwrap();
    let members = || admin.group("orders").unwrap().members.iter().map(|it| it.node).collect::<Vec<_>>();
    wait_until("the replica has moved", || members() == [2, 3, 4]);
    let overview = admin.groups().unwrap();
    assert_eq!((overview.len(), overview[0].name.as_str()), (1, "orders"));
    assert_eq!((&overview[0].servers[..], overview[0].is_moving), (&addresses[1..], false));
    assert_eq!(overview[0].leader.as_ref(), Some(&addresses[1]));
    assert!(overview[0].applied > Some(0));
    assert!(admin.group("payments").unwrap_err().to_string().contains("no group payments"));
}

#[test]
fn admin_says_at_once_why_no_server_can_help() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let lonely = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    let trouble = |admin: Admin| {
        let (reports, operation) = (admin.reports(), admin.transfer("n1").wait(PATIENCE));
        let (Err(AdminError::Unreachable(reports)), Err(AdminError::Unreachable(operation))) =
            (reports, operation)
        else {
            panic!("a server has helped");
        };
        assert_eq!(reports, operation);
        reports
    };
    let wrong = Secret::from_bytes("another secret, as long").unwrap();
    let refused = trouble(Admin::builder([&addresses[0]]).secret(wrong).connect());
    assert!(refused.contains("secret"), "{refused}");
    let alone = trouble(admin(&addresses[1..]));
    assert!(alone.matches("nobody answers there").count() == 2, "{alone}");
    assert!(matches!(admin(&addresses).remove("n1").wait(PATIENCE), Err(AdminError::Refused(_))));
    drop(lonely);
}
