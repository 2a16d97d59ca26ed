//! Tests the output of `status`, `members` and `groups`.

use serde_json::Value;

use super::*;

fn json(ran: &Ran) -> Value {
    serde_json::from_str(&ran.output).unwrap_or_else(|error| panic!("{error}: {ran:?}"))
}

#[test]
fn status_shows_servers_and_problems() {
    let mut cluster = Cluster::of(3);
    let healthy = cluster.run(&["status"]);
    assert_eq!((healthy.code, healthy.errors.as_str()), (0, ""), "{healthy:?}");
    let lines: Vec<_> = healthy.output.lines().collect();
    assert!(lines[0].starts_with("cluster ") && lines[0].contains(": 3 servers, led by n"), "{healthy:?}");
    assert!(
        lines[3]
            .split_whitespace()
            .eq("server address role applied behind log disk free up release version state".split(' '))
    );
    for (place, address) in cluster.addresses.iter().enumerate() {
        assert!(lines[4 + place].starts_with(&format!("  n{}      {address}", place + 1)), "{healthy:?}");
    }
    assert_eq!(lines[1], "The cluster can tolerate 1 more failure");

    let report = json(&cluster.run(&["status", "--json"]));
    assert_eq!(report["health"]["problems"], Value::Array(Vec::new()));
    assert_eq!(report["health"]["fault_tolerance"], 1);
    assert_eq!(report["servers"]["3"]["address"], cluster.addresses[2].as_str());
    assert_eq!(report["servers"]["2"]["main"]["members"].as_array().unwrap().len(), 3);

    drop(cluster.servers.pop());
    wait_until("the third server is reported as unreachable", || {
        let ran = cluster.run(&["status"]);
        ran.code == 5
            && ran.output.contains("The cluster can tolerate no more failures")
            && ran.output.contains("! no response from n3")
            && ran.output.contains(" says: n3 is not responding")
    });
    let report = json(&cluster.run(&["status", "--json"]));
    assert!(report["unreachable"]["3"].as_str().unwrap().contains("connection failed"));
    assert_eq!(report["servers"]["3"], Value::Null);

    let unsafe_removal = cluster.run(&["remove", "n2", "--yes"]);
    assert!(
        unsafe_removal.code == 1 && unsafe_removal.errors.contains("start n3 first"),
        "{unsafe_removal:?}"
    );

    drop(cluster.servers.pop());
    wait_until("the last server has no leader", || {
        let ran = cluster.run(&["status"]);
        ran.output.contains(", no leader\n")
            && ran.output.matches("there is no leader, so commands are rejected").count() == 1
    });
    let transfer = cluster.run(&["transfer", "n1"]);
    assert_eq!(transfer.code, 3, "{transfer:?}");
    assert!(transfer.errors.contains(&format!("{}: no known leader", cluster.addresses[0])), "{transfer:?}");
}

#[test]
fn members_and_groups_commands_list_the_replicas() {
    let cluster = Cluster::of(3);
    let groups: Vec<_> = cluster
        .servers
        .iter()
        .map(|server| server.group("orders").timeout(TIMEOUT).start(()).unwrap())
        .collect();
    groups[0].call(()).unwrap();
    wait_until("the group has a leader", || cluster.run(&["groups"]).output.contains("  g2     orders  n"));
    let members = cluster.run(&["members", "--group", "orders", "--json"]);
    let members = json(&members);
    let ids: Vec<_> =
        members.as_array().unwrap().iter().map(|member| member["id"].as_u64().unwrap()).collect();
    assert_eq!(ids, [1, 2, 3]);
    assert_eq!(json(&cluster.run(&["groups", "--json"]))[0]["name"], "orders");

    let members = cluster.run(&["members"]).output;
    assert!(members.lines().next().unwrap().contains("matched  behind  last heard  state"), "{members}");
    assert_eq!(members.matches("replicating").count(), 2, "{members}");
    let unknown = cluster.run(&["members", "--group", "payments"]);
    assert_eq!((unknown.code, unknown.errors.as_str()), (1, "error: there is no group payments\n"));
}

#[test]
fn wrong_cluster_id_is_rejected() {
    let cluster = Cluster::of(1);
    let id = format!("{:016x}", cluster.servers[0].cluster_id());
    assert!(cluster.run(&["status", "--cluster-id", &id]).output.starts_with(&format!("cluster {id}:")));
    let ran = cluster.run(&["transfer", "n1", "--cluster-id", "00c0ffee00c0ffee"]);
    assert!(ran.code == 3 && ran.errors.contains(&id) && ran.errors.contains("00c0ffee00c0ffee"), "{ran:?}");
}

#[test]
fn status_fails_if_its_addresses_belong_to_different_clusters() {
    let [one, other] = [Cluster::of(1), Cluster::of(1)];
    let ran = one.run_against(&format!("{},{}", one.addresses[0], other.addresses[0]), &["status"]);
    assert_eq!(ran.code, 5, "{ran:?}");
    for cluster in [one, other] {
        let expected =
            format!("{} is in cluster {:016x}", cluster.addresses[0], cluster.servers[0].cluster_id());
        assert!(ran.output.contains(&expected), "{ran:?}");
    }
}
