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
    servers.iter().map(Server::leadership).collect()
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
fn the_status_tells_where_members_are_and_its_watcher_hears_of_the_end() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let [one, _two] = cluster(data.path(), &addresses);
    let changes = one.status_changes();
    let watcher = thread::spawn(move || changes.collect::<Vec<_>>());
    one.call(add("a")).unwrap();
    let status = one.status();
    let text = status.to_string();
    assert!(addresses.iter().all(|address| text.contains(address.as_str())), "{text}");
    one.stop().unwrap();
    let seen = watcher.join().unwrap();
    assert_eq!(seen.last().unwrap().to_string(), format!("{} stopped on request", status.core.id));
}
