//! Tests changes of a cluster.

use super::*;

#[test]
fn servers_are_added_replaced_and_removed() {
    let mut cluster = Cluster::of(1);
    let newcomers = free_addresses(2);
    let waiting: Vec<_> = newcomers
        .iter()
        .map(|address| {
            let builder = cluster.builder(address).wait_to_be_added();
            thread::spawn(move || builder.start(()).unwrap())
        })
        .collect();
    // The server may not be listening yet.
    wait_until("the first one waits to be added", || {
        let ran = cluster.run(&["add", &newcomers[0]]);
        if ran.code != 0 {
            assert!(ran.code == 1 && ran.errors.contains("cannot be asked"), "{ran:?}");
            return false;
        }
        let expected = "added {1} as n2. The cluster then has 2 servers, and stops when any of them fails\n";
        assert_eq!(with_names(&ran.output, &newcomers), expected);
        true
    });
    assert_eq!(cluster.run(&["add", &newcomers[0]]).code, 0, "it can be repeated");

    let unasked = cluster.run(&["replace", "n1", &newcomers[1]]);
    assert_eq!(unasked.code, 2, "{unasked:?}");
    assert!(
        unasked.errors.contains("n1 will leave for good") && unasked.errors.contains("add --yes"),
        "{unasked:?}"
    );

    wait_until("the second one waits to be added", || {
        let ran = cluster.run_against(&newcomers[0], &["replace", "n1", &newcomers[1], "--yes"]);
        assert!(ran.code == 0 || ran.errors.contains("cannot be asked"), "{ran:?}");
        ran.code == 0
    });
    cluster.servers = waiting.into_iter().map(|server| server.join().unwrap()).collect();
    cluster.addresses = newcomers;
    for server in ["n2", "n3"] {
        let transfer = cluster.run(&["transfer", server]);
        assert_eq!((transfer.code, transfer.output), (0, format!("{server} leads\n")), "{}", transfer.errors);
    }
    let removed = cluster.run(&["remove", &cluster.addresses[1], "--yes"]);
    assert_eq!(with_names(&removed.output, &cluster.addresses), "removed {2}. It may be switched off\n");
    let last = cluster.run(&["remove", "n2", "--yes"]);
    assert_eq!(last.code, 1, "{last:?}");
    assert!(last.errors.contains("the last member of its cluster"), "{last:?}");
}

#[test]
fn a_read_replica_is_added_promoted_and_demoted() {
    let (cluster, newcomers) = (Cluster::of(1), free_addresses(1));
    let builder = cluster.builder(&newcomers[0]).wait_to_be_added();
    let waiting = thread::spawn(move || builder.start(()).unwrap());
    wait_until("it waits to be added", || cluster.run(&["add", "--learner", &newcomers[0]]).code == 0);
    let replica = waiting.join().unwrap();
    assert_eq!(replica.report().role, "learner");
    let last = cluster.run(&["demote", "n1"]);
    assert!(last.code == 1 && last.errors.contains("n1 is the last voter"), "{last:?}");

    let promoted = cluster.run(&["promote", "n2"]);
    assert!(promoted.output.starts_with("n2 is a voter. The cluster then has 2 servers"), "{promoted:?}");
    let demoted = cluster.run(&["demote", "n1"]);
    assert!(demoted.output.starts_with("n1 is a read replica. The cluster then has 1 server"), "{demoted:?}");
    assert_eq!(replica.report().role, "leader");
}
