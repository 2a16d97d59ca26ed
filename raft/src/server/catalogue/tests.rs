//! Tests of the catalogue of groups: names, ids, and the placement of replicas.

use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg32;

use super::*;
use crate::{consensus::Membership, group::replica_on, server::codec};

fn servers(ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    ids.into_iter().collect()
}

fn create(name: &str, on: &[u64]) -> GroupChange {
    GroupChange::Create { name: name.to_owned(), servers: on.to_owned(), clock_ms: 1_000 }
}

/// Returns the servers of a group's desired members, and whether the group has settled.
fn members(catalogue: &Catalogue, group: u32) -> (Vec<u64>, bool) {
    let entry = catalogue.group(GroupId(group)).unwrap();
    (entry.members.iter().map(|node| server_of(*node).0).collect(), entry.is_settled)
}

/// Reports that the group has its desired members.
fn settle(catalogue: &mut Catalogue, group: u32) {
    let members = catalogue.group(GroupId(group)).unwrap().members.clone();
    let change = GroupChange::Settle { group: GroupId(group), members };
    assert_eq!(catalogue.change(change, &BTreeSet::new()).0, GroupReply::Done);
}

#[test]
fn a_group_that_is_created_anew_is_another_one() {
    let (mut catalogue, all) = (Catalogue::default(), servers(1..=3));
    assert_eq!(catalogue.change(create("a", &[]), &all), (GroupReply::Is(GroupId(1)), Some(GroupId(1))));
    assert_eq!(catalogue.change(create("a", &[]), &all), (GroupReply::Is(GroupId(1)), None));
    let epoch = catalogue.group(GroupId(1)).unwrap().epoch;
    for _ in 0..2 {
        assert_eq!(catalogue.change(GroupChange::Remove(GroupId(1)), &all).0, GroupReply::Done);
    }
    assert!(catalogue.find("a").is_none() && catalogue.was_removed(GroupId(1)));
    assert!(!catalogue.was_removed(GroupId(2)), "it may be created any moment");
    catalogue.change(create("a", &[]), &all);
    assert_eq!(catalogue.find("a"), Some(GroupId(2)));
    assert!(catalogue.group(GroupId(2)).unwrap().epoch > epoch, "tokens of the old group must not win");
}

#[test]
fn replicas_go_to_the_servers_that_have_the_fewest() {
    let (mut catalogue, all) = (Catalogue::default(), servers(1..=4));
    for name in ["a", "b", "c", "d"] {
        catalogue.change(create(name, &[]), &all);
    }
    let placed = [1, 2, 3, 4].map(|group| members(&catalogue, group).0);
    assert_eq!(placed, [[1, 2, 3], [1, 2, 4], [1, 3, 4], [2, 3, 4]]);
    catalogue.change(create("e", &[4, 2]), &all);
    assert_eq!(members(&catalogue, 5), (vec![2, 4], true));
    assert_eq!(catalogue.change(create("f", &[4, 7]), &all).0, GroupReply::NoServer(7));
}

#[test]
fn a_replica_that_is_to_go_stays_until_the_group_has_settled_and_comes_back_as_another_node() {
    let (mut catalogue, all) = (Catalogue::default(), servers(1..=4));
    catalogue.change(create("a", &[1, 2, 3]), &all);
    let replace = |old, new| GroupChange::Replace { group: GroupId(1), old, new };
    let mut change = |old, new| {
        let reply = catalogue.change(replace(old, new), &all).0;
        (reply, catalogue.group(GroupId(1)).unwrap().clone())
    };
    for _ in 0..2 {
        let (reply, entry) = change(3, 4);
        assert_eq!((reply, entry.replica_on(NodeId(3))), (GroupReply::Done, Some(NodeId(3))));
    }
    // The replica was not removed yet, so it keeps its node id.
    assert_eq!(change(4, 3).1.members, [1, 2, 3].map(NodeId));
    change(3, 4);
    assert_eq!(change(3, 9).0, GroupReply::NoReplica(3));
    assert_eq!(change(1, 2).0, GroupReply::HasReplica(2));
    assert_eq!(change(1, 9).0, GroupReply::NoServer(9));

    // A report from a leader that does not know the newest desired members does not complete the change.
    let outdated = GroupChange::Settle { group: GroupId(1), members: [1, 2, 3].map(NodeId).into() };
    catalogue.change(outdated.clone(), &all);
    assert_eq!(catalogue.unsettled().count(), 1);
    settle(&mut catalogue, 1);
    let entry = catalogue.group(GroupId(1)).unwrap().clone();
    assert_eq!((entry.replica_on(NodeId(3)), catalogue.unsettled().count()), (None, 0));
    // If that leader is elected again and reverts the change, the next leader has to repeat it.
    catalogue.change(outdated, &all);
    assert_eq!(catalogue.unsettled().count(), 1);
    settle(&mut catalogue, 1);
    assert_eq!(entry.founders(), Membership::of_voters([1, 2, 3].map(NodeId)));

    catalogue.change(replace(4, 3), &all);
    assert_eq!(catalogue.group(GroupId(1)).unwrap().replica_on(NodeId(3)), Some(replica_on(NodeId(3), 1)));
}

#[test]
fn groups_follow_the_servers() {
    let (mut catalogue, alone) = (Catalogue::default(), servers([1]));
    catalogue.change(create("a", &[]), &alone);
    catalogue.change(create("b", &[1]), &alone);
    assert_eq!(catalogue.adapt(&alone), []);
    // The cluster began with one server, and others were added.
    assert_eq!(catalogue.adapt(&servers(1..=3)), [GroupId(1)]);
    assert_eq!(members(&catalogue, 1), (vec![1, 2, 3], false));
    assert_eq!(members(&catalogue, 2), (vec![1], true), "the application has said where it is to be");
    settle(&mut catalogue, 1);

    // Server 1 leaves. The second group has its only replica there, so it gets one on another server.
    assert_eq!(catalogue.adapt(&servers(2..=3)), [GroupId(1), GroupId(2)]);
    assert_eq!((members(&catalogue, 1).0, members(&catalogue, 2).0), (vec![2, 3], vec![2]));
    assert!(catalogue.why_needed(NodeId(1)).is_some(), "the groups may still need its replicas");
    settle(&mut catalogue, 1);
    settle(&mut catalogue, 2);
    assert_eq!(catalogue.why_needed(NodeId(1)), None);

    // Another server replaces it.
    assert_eq!(catalogue.adapt(&servers(2..=4)), [GroupId(1)]);
    assert_eq!(members(&catalogue, 1).0, [2, 3, 4]);
}

/// The computed fields are correct after any sequence of commands, and after restoring a snapshot.
#[test]
fn whatever_happens_no_server_has_two_replicas_of_a_group_and_no_node_lives_twice() {
    for seed in 0..100 {
        let (mut random, mut catalogue) = (Pcg32::seed_from_u64(seed), Catalogue::default());
        let (mut all, mut gone) = (servers(1..=3), BTreeSet::new());
        for step in 0..100 {
            let group = GroupId(random.random_range(1..=4));
            let mut server = || random.random_range(1..=6);
            let (old, new) = (server(), server());
            let before = catalogue.clone();
            match random.random_range(0..6) {
                0 => drop(catalogue.change(create(&format!("{}", group.0 % 3), &[]), &all)),
                1 if step % 5 == 0 => drop(catalogue.change(GroupChange::Remove(group), &all)),
                2 if old != new => drop(catalogue.change(GroupChange::Replace { group, old, new }, &all)),
                3 => {
                    if !all.remove(&old) || all.is_empty() {
                        all.insert(old);
                    }
                    catalogue.adapt(&all);
                }
                _ if catalogue.group(group).is_some() => settle(&mut catalogue, group.0),
                _ => {}
            }
            for (group, entry) in before.groups() {
                let left = |node: &NodeId| {
                    catalogue.group(group).is_none_or(|entry| !entry.replicas().any(|other| other == *node))
                };
                gone.extend(entry.replicas().filter(left).map(|node| (group, node)));
            }
            for (group, entry) in catalogue.groups() {
                let on: BTreeSet<_> = entry.replicas().map(server_of).collect();
                assert_eq!(on.len(), entry.replicas().count(), "seed {seed}: {entry:?}");
                assert!(!entry.members.is_empty(), "seed {seed}: {entry:?}");
                assert!(
                    entry.replicas().all(|node| !gone.contains(&(group, node))),
                    "seed {seed}: {entry:?}"
                );
                assert!(entry.is_settled || catalogue.unsettled().any(|(other, _)| other == group));
            }
            let restored: Catalogue = codec::decode(&codec::encode(&catalogue).unwrap()).unwrap();
            assert_eq!(restored, catalogue, "seed {seed}");
        }
    }
}
