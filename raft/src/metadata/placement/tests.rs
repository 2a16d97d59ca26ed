//! Tests of the placement table of groups: names, ids, and the placement of replicas.

use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg32;

use super::*;
use crate::{consensus::Membership, group::replica_on, util::codec};

fn servers(ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    ids.into_iter().collect()
}

fn voters(ids: impl IntoIterator<Item = u64>) -> PlacementTargets {
    PlacementTargets { voters: servers(ids), ..PlacementTargets::default() }
}

fn create(name: &str, on: &[u64]) -> GroupChange {
    GroupChange::Create { name: name.to_owned(), servers: on.to_owned(), clock_ms: 1_000 }
}

/// Returns the servers of a group's desired members, and whether the group has settled.
fn members(table: &PlacementTable, group: u32) -> (Vec<u64>, bool) {
    let placement = table.group(GroupId(group)).unwrap();
    (placement.members.iter().map(|node| server_of(*node).0).collect(), placement.is_settled)
}

fn adapt(
    table: &mut PlacementTable,
    voters: impl IntoIterator<Item = u64>,
    joining: impl IntoIterator<Item = u64>,
) -> Vec<GroupId> {
    let joining = joining.into_iter().map(|server| (server, None)).collect();
    table.adapt(
        &PlacementTargets { voters: servers(voters), joining, learners: BTreeSet::new() },
        &BTreeSet::new(),
    )
}

/// Reports that the group has its desired members.
fn settle(table: &mut PlacementTable, group: u32) {
    let generation = table.group(GroupId(group)).unwrap().generation;
    let change = GroupChange::Settle { group: GroupId(group), generation };
    assert_eq!(table.apply(change, &voters([])).0, GroupReply::Done);
}

#[test]
fn a_group_that_is_created_anew_is_another_one() {
    let (mut table, all) = (PlacementTable::default(), voters(1..=3));
    assert_eq!(table.apply(create("a", &[]), &all), (GroupReply::Is(GroupId(1)), Some(GroupId(1))));
    assert_eq!(table.apply(create("a", &[]), &all), (GroupReply::Is(GroupId(1)), None));
    let epoch = table.group(GroupId(1)).unwrap().epoch;
    for _ in 0..2 {
        assert_eq!(table.apply(GroupChange::Remove(GroupId(1)), &all).0, GroupReply::Done);
    }
    assert!(table.find("a").is_none() && table.was_removed(GroupId(1)));
    assert!(!table.was_removed(GroupId(2)), "it may be created any moment");
    table.apply(create("a", &[]), &all);
    assert_eq!(table.find("a"), Some(GroupId(2)));
    assert!(table.group(GroupId(2)).unwrap().epoch > epoch, "tokens of the old group must not win");
}

#[test]
fn replicas_go_to_the_servers_that_have_the_fewest() {
    let (mut table, all) = (PlacementTable::default(), voters(1..=4));
    for name in ["a", "b", "c", "d"] {
        table.apply(create(name, &[]), &all);
    }
    let placed = [1, 2, 3, 4].map(|group| members(&table, group).0);
    assert_eq!(placed, [[1, 2, 3], [1, 2, 4], [1, 3, 4], [2, 3, 4]]);
    table.apply(create("e", &[4, 2]), &all);
    assert_eq!(members(&table, 5), (vec![2, 4], true));
    assert_eq!(table.apply(create("f", &[4, 7]), &all).0, GroupReply::NoServer(7));
}

#[test]
fn a_replica_that_is_to_go_stays_until_the_group_has_settled_and_comes_back_as_another_node() {
    let (mut table, all) = (PlacementTable::default(), voters(1..=4));
    table.apply(create("a", &[1, 2, 3]), &all);
    let replace = |old, new| GroupChange::Replace { group: GroupId(1), old, new };
    let mut change = |old, new| {
        let reply = table.apply(replace(old, new), &all).0;
        (reply, table.group(GroupId(1)).unwrap().clone())
    };
    for _ in 0..2 {
        let (reply, placement) = change(3, 4);
        assert_eq!((reply, placement.replica_on(NodeId(3))), (GroupReply::Done, Some(NodeId(3))));
    }
    // The replica was not removed yet, so it keeps its node id.
    assert_eq!(change(4, 3).1.members, [1, 2, 3].map(NodeId));
    change(3, 4);
    assert_eq!(change(3, 9).0, GroupReply::NoReplica(3));
    assert_eq!(change(1, 2).0, GroupReply::HasReplica(2));
    assert_eq!(change(1, 9).0, GroupReply::NoServer(9));

    // The desired members were the same two changes ago, but a report from that time does not complete the change.
    let generation = table.group(GroupId(1)).unwrap().generation - 4;
    let outdated = GroupChange::Settle { group: GroupId(1), generation };
    table.apply(outdated, &all);
    assert_eq!(table.unsettled().count(), 1);
    settle(&mut table, 1);
    let placement = table.group(GroupId(1)).unwrap().clone();
    assert_eq!((placement.replica_on(NodeId(3)), table.unsettled().count()), (None, 0));
    assert_eq!(placement.initial_members(), Membership::of_voters([1, 2, 3].map(NodeId)));

    table.apply(replace(4, 3), &all);
    assert_eq!(table.group(GroupId(1)).unwrap().replica_on(NodeId(3)), Some(replica_on(NodeId(3), 1)));
}

#[test]
fn groups_follow_the_servers() {
    let (mut table, alone) = (PlacementTable::default(), voters([1]));
    table.apply(create("a", &[]), &alone);
    table.apply(create("b", &[1]), &alone);
    assert_eq!(adapt(&mut table, [1], []), []);
    // The cluster began with one server, and others were added.
    assert_eq!(adapt(&mut table, 1..=3, []), [GroupId(1)]);
    assert_eq!(members(&table, 1), (vec![1, 2, 3], false));
    assert_eq!(members(&table, 2), (vec![1], true), "the application has said where it is to be");
    settle(&mut table, 1);

    // Server 1 leaves. The second group has its only replica there, so it gets one on another server.
    assert_eq!(adapt(&mut table, 2..=3, []), [GroupId(1), GroupId(2)]);
    assert_eq!((members(&table, 1).0, members(&table, 2).0), (vec![2, 3], vec![2]));
    assert!(table.why_needed(NodeId(1)).is_some(), "the groups may still need its replicas");
    settle(&mut table, 1);
    settle(&mut table, 2);
    assert_eq!(table.why_needed(NodeId(1)), None);

    // Another server replaces it.
    assert_eq!(adapt(&mut table, 2..=4, []), [GroupId(1)]);
    assert_eq!(members(&table, 1).0, [2, 3, 4]);
}

#[test]
fn a_joining_server_gets_only_learners_and_only_in_groups_that_will_need_it() {
    let (mut table, learners) = (PlacementTable::default(), |table: &PlacementTable| {
        table.group(GroupId(1)).unwrap().learners.clone()
    });
    table.apply(create("a", &[]), &voters([1]));
    table.apply(create("b", &[1]), &voters([1]));
    assert_eq!(adapt(&mut table, [1], [2, 3]), [GroupId(1)]);
    assert_eq!((members(&table, 1).0, learners(&table)), (vec![1], vec![NodeId(2), NodeId(3)]));
    // One join ends, and the other one is cancelled.
    adapt(&mut table, [1, 2], []);
    assert_eq!((members(&table, 1).0, learners(&table)), (vec![1, 2], vec![]));
    assert!(!table.has_replicas_on(NodeId(3)), "a cancelled join waits for no group");

    adapt(&mut table, [1, 2, 4], []);
    assert_eq!(adapt(&mut table, [1, 2, 4], [5]), [], "four servers have three replicas");
}

#[test]
fn the_replicas_of_a_removed_server_avoid_servers_that_are_down() {
    let mut table = PlacementTable::default();
    table.apply(create("a", &[1, 2, 3]), &voters(1..=5));
    table.adapt(&voters(2..=5), &servers([4]));
    assert_eq!(members(&table, 1).0, [2, 3, 5]);
}

#[test]
fn a_demoted_replica_is_not_deleted_while_it_may_have_a_vote() {
    let (mut table, none) = (PlacementTable::default(), BTreeSet::new());
    let with_learner = |voter, learner| PlacementTargets { learners: servers([learner]), ..voters([voter]) };
    table.apply(create("a", &[]), &with_learner(1, 3));
    assert_eq!(table.group(GroupId(1)).unwrap().initial_members().learners, [NodeId(3)]);
    table.adapt(&with_learner(2, 1), &none);
    assert_eq!(table.group(GroupId(1)).unwrap().learners, [NodeId(1)]);
    assert!(!table.has_replicas_on(NodeId(3)), "it never had a vote");
    // Server 1 is removed while it still has the only voter.
    table.adapt(&voters([2]), &none);
    assert!(table.has_replicas_on(NodeId(1)));
    settle(&mut table, 1);
    assert!(!table.has_replicas_on(NodeId(1)));
}

/// The computed fields are correct after any sequence of commands, and after restoring a snapshot.
#[test]
fn whatever_happens_no_server_has_two_replicas_of_a_group_and_no_node_lives_twice() {
    for seed in 0..100 {
        let (mut random, mut table) = (Pcg32::seed_from_u64(seed), PlacementTable::default());
        let (mut all, mut gone) = (servers(1..=3), BTreeSet::new());
        for step in 0..100 {
            let group = GroupId(random.random_range(1..=4));
            let mut server = || random.random_range(1..=6);
            let (old, new) = (server(), server());
            let before = table.clone();
            match random.random_range(0..6) {
                0 => drop(table.apply(create(&format!("{}", group.0 % 3), &[]), &voters(all.clone()))),
                1 if step % 5 == 0 => drop(table.apply(GroupChange::Remove(group), &voters(all.clone()))),
                2 if old != new => {
                    _ = table.apply(GroupChange::Replace { group, old, new }, &voters(all.clone()));
                }
                3 => {
                    if !all.remove(&old) || all.is_empty() {
                        all.insert(old);
                    }
                    adapt(&mut table, all.clone(), Some(new).filter(|new| !all.contains(new)));
                }
                _ if table.group(group).is_some() => settle(&mut table, group.0),
                _ => {}
            }
            for (group, placement) in before.groups() {
                let left = |node: &NodeId| {
                    table
                        .group(group)
                        .is_none_or(|placement| !placement.replicas().any(|other| other == *node))
                };
                gone.extend(placement.replicas().filter(left).map(|node| (group, node)));
            }
            for (group, placement) in table.groups() {
                let on: BTreeSet<_> = placement.replicas().map(server_of).collect();
                assert_eq!(on.len(), placement.replicas().count(), "seed {seed}: {placement:?}");
                assert!(!placement.members.is_empty(), "seed {seed}: {placement:?}");
                assert!(
                    placement.replicas().all(|node| !gone.contains(&(group, node))),
                    "seed {seed}: {placement:?}"
                );
                assert!(placement.is_settled || table.unsettled().any(|(other, _)| other == group));
            }
            let restored: PlacementTable = codec::decode(&codec::encode(&table)).unwrap();
            assert_eq!(restored, table, "seed {seed}");
        }
    }
}
