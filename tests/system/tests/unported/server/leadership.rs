//! Leadership, fencing tokens and the status of servers.

use quorate::{LeadershipChange, LeadershipGuard, client::GroupLeadership};

use super::*;

/// Waits until one of the servers may act as the leader. Which one, and its guard.
fn started(readers: &mut [GroupLeadership]) -> (usize, LeadershipGuard) {
    let mut found = None;
    wait_until("a guard is held", || {
        let mut changes =
            readers.iter_mut().enumerate().filter_map(|(at, reader)| Some((at, reader.try_next()?)));
        found = changes.find_map(|(at, change)| match change {
            LeadershipChange::Started(guard) => Some((at, guard)),
            LeadershipChange::Ended(_) => None,
        });
        found.is_some()
    });
    found.unwrap()
}

fn readers(servers: &[Server<Words>]) -> Vec<GroupLeadership> {
    servers.iter().map(|server| server.leadership()).collect()
}

#[test]
fn tokens_grow_with_each_leader_each_epoch_and_each_restart() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let mut changes = readers(&servers);
    let (leader, first) = started(&mut changes);
    assert!(first.token().epoch > 1_500_000_000_000, "the epoch is from the clock: {first:?}");

    // From a server that does not lead.
    let epoch = servers[(leader + 1) % 3].begin_epoch(0).unwrap();
    let (_, second) = started(&mut changes);
    assert_eq!(second.token().epoch, epoch);
    assert!(second.token() > first.token() && !first.is_held(), "{second:?} follows {first:?}");
    let chosen = epoch + 1_000_000_000;
    assert_eq!(servers[leader].begin_epoch(chosen).unwrap(), chosen);

    servers.remove(leader).stop().unwrap();
    changes.remove(leader);
    let (_, third) = started(&mut changes);
    assert_eq!(third.token().epoch, chosen);
    assert!(third.token() > second.token(), "{third:?} follows {second:?}");

    servers.into_iter().for_each(|server| server.stop().unwrap());
    let builders = addresses.each_ref().map(|address| server(data.path(), address));
    let servers = start(builders).map(Result::unwrap);
    let (_, fourth) = started(&mut readers(&servers));
    assert_eq!(fourth.token().epoch, chosen);
    assert!(fourth.token() > third.token(), "{fourth:?} follows {third:?}");
}

#[test]
fn a_server_stops_with_its_last_clone_and_keeps_its_status() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let [one, _two] = cluster(data.path(), &addresses);
    let (clone, group) = (one.with_timeout(PATIENCE), quorate::Group::clone(one.as_ref()));
    drop(one);
    clone.call(add("a")).unwrap();
    assert!(clone.status().unwrap().to_string().contains("\n  n2: "));
    drop(clone);
    assert_eq!(group.status().unwrap().to_string(), "n1 stopped on request");
}
