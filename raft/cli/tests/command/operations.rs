//! Tests membership changes and leadership transfers.

use super::*;

#[test]
fn servers_join_and_are_replaced_and_removed() {
    let mut cluster = Cluster::growable();
    let newcomers = free_addresses(2);
    let join = |address| cluster.builder(address).join(&cluster.addresses[0]);
    let voter = join(&newcomers[0]).start(()).unwrap();
    // Here `promote` only waits for the join, and is idempotent.
    for _ in 0..2 {
        let ran = cluster.run(&["promote", &newcomers[0]]);
        let expected = "{1} is a voter. The cluster can tolerate no more failures\n";
        assert_eq!(with_names(&ran.output, &newcomers), expected, "{ran:?}");
    }

    let learner = join(&newcomers[1]).learner().start(()).unwrap();
    let unconfirmed = cluster.run(&["replace", "n1", &newcomers[1]]);
    assert_eq!(unconfirmed.code, 2, "{unconfirmed:?}");
    assert!(
        unconfirmed.errors.contains("n1 will be permanently removed and")
            && unconfirmed.errors.contains("add --yes")
            && !unconfirmed.errors.contains("already"),
        "{unconfirmed:?}"
    );

    let replaced = cluster.run_against(&newcomers[0], &["replace", "n1", &newcomers[1], "--yes"]);
    assert_eq!(replaced.code, 0, "{replaced:?}");
    cluster.servers = vec![voter, learner];
    cluster.addresses = newcomers;
    for server in ["n2", "n3"] {
        let transfer = cluster.run(&["transfer", server]);
        assert_eq!(
            (transfer.code, transfer.output),
            (0, format!("{server} is now the leader of group main\n")),
            "{}",
            transfer.errors
        );
    }
    let unconfirmed = cluster.run(&["replace", "n2", "n3"]);
    assert!(unconfirmed.errors.contains("n3 is already a voter"), "{unconfirmed:?}");
    let unconfirmed = cluster.run(&["remove", "n3"]);
    assert!(
        unconfirmed.errors.contains("Afterwards: The cluster can tolerate no more failures."),
        "{unconfirmed:?}"
    );
    let removed = cluster.run(&["remove", &cluster.addresses[1], "--yes"]);
    assert_eq!(with_names(&removed.output, &cluster.addresses), "removed {2}; it can now be shut down\n");
    assert!(
        removed.errors.contains("can tolerate no more failures"),
        "the warning must be printed even with --yes: {removed:?}"
    );
    let last = cluster.run(&["remove", "n2", "--yes"]);
    assert_eq!(last.code, 1, "{last:?}");
    assert!(last.errors.contains(", the last voter;"), "{last:?}");
}

#[test]
fn read_replica_is_promoted_and_demoted() {
    let (cluster, newcomers) = (Cluster::growable(), free_addresses(1));
    let replica = cluster.builder(&newcomers[0]).join(&cluster.addresses[0]).learner().start(()).unwrap();
    wait_until("the new server is a learner", || {
        replica.server_status().main.role == quorate::admin::ReplicaRole::Learner
    });
    let last = cluster.run(&["demote", "n1"]);
    assert!(last.code == 1 && last.errors.contains("n1 is the last voter"), "{last:?}");

    let promoted = cluster.run(&["promote", "n2"]);
    assert!(promoted.output.starts_with("n2 is a voter. The cluster can tolerate no more"), "{promoted:?}");
    let demoted = cluster.run(&["demote", "n1"]);
    assert!(
        demoted.output.starts_with("n1 is a read replica. The cluster can tolerate no more"),
        "{demoted:?}"
    );
    assert_eq!(replica.server_status().main.role, quorate::admin::ReplicaRole::Leader);
}

#[test]
fn transfer_to_lower_priority_server_warns() {
    let mut cluster = Cluster::of(3);
    drop(cluster.servers.pop());
    let preferred =
        cluster.builder(&cluster.addresses[2]).cluster(cluster.addresses.clone()).leader_priority(4);
    cluster.servers.push(preferred.start(()).unwrap());
    cluster.wait_until_healthy();
    assert_eq!(cluster.run(&["status"]).output.matches("(priority 4)").count(), 1);
    for (target, warns) in [(0, true), (2, false)] {
        let ran = cluster.run(&["transfer", &cluster.addresses[target]]);
        assert_eq!((ran.code, ran.errors.contains("leadership will return")), (0, warns), "{ran:?}");
    }
}
