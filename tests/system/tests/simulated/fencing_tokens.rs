//! Tests that fencing tokens increase monotonically.

use quorate::{
    FencingToken, LeadershipChange, LeadershipGuard, Server,
    client::GroupLeadership,
    recovery::{Backup, RecoveryPlan},
};

use crate::support::*;

/// Waits until one of the servers may act as the leader, and returns its position and its guard.
fn started(changes: &mut [GroupLeadership]) -> (usize, LeadershipGuard) {
    eventually("a guard is held", || {
        changes.iter_mut().enumerate().find_map(|(at, changes)| match changes.try_next()? {
            LeadershipChange::Started(guard) => Some((at, guard)),
            LeadershipChange::Ended(_) => None,
        })
    })
}

#[test]
fn tokens_increase_across_leaders_epochs_and_restarts() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let mut changes = Vec::from(servers.each_ref().map(|server| server.leadership()));
        let (leader, first) = started(&mut changes);
        assert!(first.token().epoch > 1_500_000_000_000, "the epoch is from the clock: {first:?}");

        let epoch = servers[(leader + 1) % 3].begin_epoch(0).unwrap();
        let (_, second) = started(&mut changes);
        assert_eq!(second.token().epoch, epoch);
        assert!(second.token() > first.token() && !first.is_held(), "{second:?} follows {first:?}");
        let chosen = epoch + 1_000_000_000;
        assert_eq!(servers[leader].begin_epoch(chosen).unwrap(), chosen);

        servers[leader].stop().unwrap();
        changes.remove(leader);
        let third = started(&mut changes).1.token();
        assert!(third.epoch == chosen && third > second.token(), "{third:?} follows {second:?}");

        drop(servers);
        let servers = cluster(&addresses);
        let fourth = started(&mut servers.each_ref().map(|server| server.leadership())).1.token();
        assert!(fourth.epoch == chosen && fourth > third, "{fourth:?} follows {third:?}");
    });
}

/// Runs a server that is alone in its cluster until `work` ends. Returns the tokens of its main group and of a named one.
fn tokens(directory: &str, work: impl FnOnce(&Server<Words>)) -> [FencingToken; 2] {
    let server = start_one(server_in(directory.as_ref(), "127.0.0.1:7000"));
    let changes = [server.leadership(), start_on(&server, "more").leadership()];
    let tokens = changes.map(|changes| started(&mut [changes]).1.token());
    work(&server);
    tokens
}

#[test]
fn restored_or_recovered_cluster_has_greater_tokens() {
    simulate(|| {
        tokens("/old", |server| server.admin().backup("/backup").wait(TIMEOUT).unwrap());
        Backup::open("/backup").unwrap().restore("/restored", |_| {}).unwrap();
        RecoveryPlan::of(["/old"]).unwrap().execute("/recovered", |_, _| {}).unwrap();
        // Each start needs an election. So the old cluster reaches terms of which the new ones know nothing.
        let [.., old] = [(); 5].map(|()| tokens("/old", |_| {}));
        for directory in ["/restored", "/recovered"] {
            for (old, new) in old.into_iter().zip(tokens(directory, |_| {})) {
                assert!(new.term < old.term, "{directory}: the terms alone order {old:?} and {new:?}");
                assert!(new > old, "{directory}: {new:?} follows {old:?}");
            }
        }
    });
}
