//! Tests for the placement table: group names, IDs and replica placement.

use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg32;

use super::*;
use crate::{
    consensus::Membership,
    data_dir::example,
    group::replica_on,
    metadata::{ClusterMetadata, MemberChange, MetadataCommand, NewMember},
    util::codec,
};

fn servers(ids: impl IntoIterator<Item = u64>) -> BTreeSet<ServerId> {
    ids.into_iter().map(ServerId).collect()
}

fn voters(ids: impl IntoIterator<Item = u64>) -> PlacementTargets {
    PlacementTargets { voters: servers(ids), ..PlacementTargets::default() }
}

fn create(name: &str, on: &[u64]) -> GroupChange {
    GroupChange::Create {
        initial_state: None,
        name: name.to_owned(),
        servers: on.iter().copied().map(ServerId).collect(),
        clock_ms: 1_000,
        state_type: "Shop".to_owned(),
    }
}

/// Returns a table without the main group, whose placement would change whenever a server is added or
/// removed.
fn empty() -> PlacementTable {
    PlacementTable { last: GroupId::MAIN.0, ..PlacementTable::default() }
}

impl PlacementTable {
    fn run(&mut self, change: GroupChange, servers: &PlacementTargets) -> (GroupReply, Option<GroupId>) {
        self.apply(change, servers, |_, _| None)
    }
}

/// Returns the servers of a group's desired members, and whether the group has converged.
fn members(table: &PlacementTable, group: u32) -> (Vec<u64>, bool) {
    let placement = table.group(GroupId(group)).unwrap();
    (placement.members.iter().map(|node| ServerId::of(*node).0).collect(), placement.is_converged)
}

fn adapt(
    table: &mut PlacementTable,
    voters: impl IntoIterator<Item = u64>,
    joining: impl IntoIterator<Item = u64>,
) -> Vec<GroupId> {
    let joining = joining.into_iter().map(|server| (ServerId(server), None)).collect();
    table.adapt(
        &PlacementTargets { voters: servers(voters), joining, learners: BTreeSet::new() },
        &BTreeSet::new(),
    )
}

/// Reports that the group has its desired members.
fn mark_converged(table: &mut PlacementTable, group: u32) {
    let generation = table.group(GroupId(group)).unwrap().generation;
    let change = GroupChange::MarkConverged { group: GroupId(group), generation };
    assert_eq!(table.run(change, &voters([])).0, GroupReply::Done);
}

#[test]
fn recreated_group_gets_new_id_and_epoch() {
    let (mut table, all) = (empty(), voters(1..=3));
    assert_eq!(table.run(create("a", &[]), &all), (GroupReply::Is(GroupId(2)), Some(GroupId(2))));
    assert_eq!(table.run(create("a", &[]), &all), (GroupReply::Is(GroupId(2)), None));
    let epoch = table.group(GroupId(2)).unwrap().epoch;
    for _ in 0..2 {
        assert_eq!(table.run(GroupChange::Remove(GroupId(2)), &all).0, GroupReply::Done);
    }
    assert!(table.find("a").is_none() && table.was_removed(GroupId(2)));
    assert!(!table.was_removed(GroupId(3)), "the group may still be created");
    table.run(create("a", &[]), &all);
    assert_eq!(table.find("a"), Some(GroupId(3)));
    assert!(table.group(GroupId(3)).unwrap().epoch > epoch, "tokens of the old group must not win");
}

#[test]
fn placement_prefers_least_loaded_servers() {
    let (mut table, all) = (empty(), voters(1..=4));
    for name in ["a", "b", "c", "d"] {
        table.run(create(name, &[]), &all);
    }
    let placed = [2, 3, 4, 5].map(|group| members(&table, group).0);
    assert_eq!(placed, [[1, 2, 3], [1, 2, 4], [1, 3, 4], [2, 3, 4]]);
    table.run(create("e", &[4, 2]), &all);
    assert_eq!(members(&table, 6), (vec![2, 4], true));
    assert_eq!(table.run(create("f", &[4, 7]), &all).0, GroupReply::NoServer(ServerId(7)));
}

#[test]
fn replaced_replica_stays_until_convergence_and_returns_with_a_new_id() {
    let (mut table, all) = (empty(), voters(1..=4));
    table.run(create("a", &[1, 2, 3]), &all);
    let replace =
        |old, new| GroupChange::Replace { group: GroupId(2), old: ServerId(old), new: ServerId(new) };
    let mut change = |old, new| {
        let reply = table.run(replace(old, new), &all).0;
        (reply, table.group(GroupId(2)).unwrap().clone())
    };
    for _ in 0..2 {
        let (reply, placement) = change(3, 4);
        assert_eq!((reply, placement.replica_on(ServerId(3))), (GroupReply::Done, Some(NodeId(3))));
    }
    // The replica has not been removed yet, so it keeps its node ID.
    assert_eq!(change(4, 3).1.members, [1, 2, 3].map(NodeId));
    change(3, 4);
    assert_eq!(change(3, 9).0, GroupReply::NoReplica(ServerId(3)));
    assert_eq!(change(9, 4).0, GroupReply::NoReplica(ServerId(9)), "not a retry of an earlier move");
    assert_eq!(change(1, 2).0, GroupReply::HasReplica(ServerId(2)));
    assert_eq!(change(1, 9).0, GroupReply::NoServer(ServerId(9)));

    // The desired members were the same two changes ago, but a report from that time does not complete the
    // change.
    let generation = table.group(GroupId(2)).unwrap().generation - 4;
    let outdated = GroupChange::MarkConverged { group: GroupId(2), generation };
    table.run(outdated, &all);
    assert_eq!(table.converging().count(), 1);
    mark_converged(&mut table, 2);
    let placement = table.group(GroupId(2)).unwrap().clone();
    assert_eq!((placement.replica_on(ServerId(3)), table.converging().count()), (None, 0));
    assert_eq!(placement.initial_members(), Membership::of_voters([1, 2, 3].map(NodeId)));

    table.run(replace(4, 3), &all);
    assert_eq!(table.group(GroupId(2)).unwrap().replica_on(ServerId(3)), Some(replica_on(NodeId(3), 1)));
}

#[test]
fn placement_adapts_to_added_and_removed_servers() {
    let (mut table, alone) = (empty(), voters([1]));
    table.run(create("a", &[]), &alone);
    table.run(create("b", &[1]), &alone);
    assert_eq!(adapt(&mut table, [1], []), []);
    // The cluster grows from one server to three.
    assert_eq!(adapt(&mut table, 1..=3, []), [GroupId(2)]);
    assert_eq!(members(&table, 2), (vec![1, 2, 3], false));
    assert_eq!(members(&table, 3), (vec![1], true), "the application chose the servers");
    mark_converged(&mut table, 2);

    // Server 1 leaves. The second group has its only replica there, so it gets one on another server.
    assert_eq!(adapt(&mut table, 2..=3, []), [GroupId(2), GroupId(3)]);
    assert_eq!((members(&table, 2).0, members(&table, 3).0), (vec![2, 3], vec![2]));
    assert!(table.removal_blocker(ServerId(1)).is_some(), "the groups may still need its replicas");
    mark_converged(&mut table, 2);
    mark_converged(&mut table, 3);
    assert_eq!(table.removal_blocker(ServerId(1)), None);

    // Server 4 replaces server 1.
    assert_eq!(adapt(&mut table, 2..=4, []), [GroupId(2)]);
    assert_eq!(members(&table, 2).0, [2, 3, 4]);
}

#[test]
fn joining_server_gets_learners_only_where_needed() {
    let (mut table, learners) =
        (empty(), |table: &PlacementTable| table.group(GroupId(2)).unwrap().learners.clone());
    table.run(create("a", &[]), &voters([1]));
    table.run(create("b", &[1]), &voters([1]));
    assert_eq!(adapt(&mut table, [1], [2, 3]), [GroupId(2)]);
    assert_eq!((members(&table, 2).0, learners(&table)), (vec![1], vec![NodeId(2), NodeId(3)]));
    // One join completes, and the other is canceled.
    adapt(&mut table, [1, 2], []);
    assert_eq!((members(&table, 2).0, learners(&table)), (vec![1, 2], vec![]));
    assert!(!table.has_replicas_on(ServerId(3)), "a canceled join waits for no group");

    adapt(&mut table, [1, 2, 4], []);
    assert_eq!(adapt(&mut table, [1, 2, 4], [5]), [], "four servers have three replicas");
}

#[test]
fn moved_replicas_avoid_down_servers() {
    let mut table = empty();
    table.run(create("a", &[1, 2, 3]), &voters(1..=5));
    table.adapt(&voters(2..=5), &servers([4]));
    assert_eq!(members(&table, 2).0, [2, 3, 5]);
}

#[test]
fn demoted_replica_is_kept_while_it_may_vote() {
    let (mut table, none) = (empty(), BTreeSet::new());
    let with_learner = |voter, learner| PlacementTargets { learners: servers([learner]), ..voters([voter]) };
    table.run(create("a", &[]), &with_learner(1, 3));
    assert_eq!(table.group(GroupId(2)).unwrap().initial_members().learners, [NodeId(3)]);
    table.adapt(&with_learner(2, 1), &none);
    assert_eq!(table.group(GroupId(2)).unwrap().learners, [NodeId(1)]);
    assert!(!table.has_replicas_on(ServerId(3)), "n3 was never a voter");
    // Server 1 is removed while it still has the only voter.
    table.adapt(&voters([2]), &none);
    assert!(table.has_replicas_on(ServerId(1)));
    mark_converged(&mut table, 2);
    assert!(!table.has_replicas_on(ServerId(1)));
}

#[test]
fn learner_is_kept_until_its_group_converges_or_its_server_is_removed() {
    for is_removed in [false, true] {
        let (mut table, none) = (empty(), BTreeSet::new());
        table.run(create("a", &[1]), &PlacementTargets { learners: servers([2]), ..voters([1]) });
        table.adapt(&voters([1, 2]), &none);
        let placement = table.group(GroupId(2)).unwrap();
        assert_eq!((&placement.leaving[..], placement.may_vote_on(ServerId(2))), (&[NodeId(2)][..], false));
        if is_removed {
            table.adapt(&voters([1]), &none);
        } else {
            mark_converged(&mut table, 2);
        }
        assert!(!table.has_replicas_on(ServerId(2)));
    }
}

#[test]
fn skip_is_limited_to_its_round_generation_and_cluster() {
    let (mut table, all, group) = (empty(), voters(1..=4), GroupId(2));
    table.run(create("a", &[1, 2, 3]), &all);
    table.run(GroupChange::Replace { group, old: ServerId(3), new: ServerId(4) }, &all);
    let generation = table.groups[&group].generation;
    let skip = |index, round, generation| {
        GroupChange::Skip(Skip { group, index, round, generation, left: vec![NodeId(3)] })
    };
    let end = |round| GroupChange::EndSkipRound { group, round };
    let mut run = |change| {
        table.run(change, &all);
        let placement = &table.groups[&group];
        (placement.skip_round, placement.skipped.clone(), table.last_replica_on(group, ServerId(3)))
    };
    for change in [end(0), end(0), skip(7, 0, generation), skip(7, 1, generation - 1)] {
        assert_eq!(run(change), (1, [].into(), None));
    }
    for change in [skip(7, 1, generation), skip(8, 1, generation), end(1)] {
        assert_eq!(run(change), (2, [7].into(), Some(NodeId(3))));
    }
    assert!(!table.has_replicas_on(ServerId(3)));
    table.force_new_cluster(&ForceNewCluster {
        predecessor: 7,
        node: ServerId(5),
        dir_id: 5,
        clock_ms: 0,
        groups: vec![(group, group)],
    });
    assert_eq!(table.groups[&group].skipped, [].into());
}

#[test]
fn new_group_starts_at_lowest_reported_version() {
    let mut cluster = example(4, "orders").1;
    for (node, state_type, version) in [(1, "Shop", 3), (2, "Shop", 2), (3, "Other", 3)] {
        let versions = [(state_type.to_owned(), version)].into();
        cluster.apply(MetadataCommand::Members(MemberChange::ReportProgram {
            node: ServerId(node),
            versions,
            priority: 0,
        }));
    }
    for (name, on, version) in [("a", &[1][..], 3), ("b", &[1, 2], 2), ("c", &[1, 3], 1), ("d", &[1, 4], 1)] {
        let group = cluster.apply(MetadataCommand::Groups(create(name, on))).1[0];
        assert_eq!(cluster.groups.groups[&group].version, version, "on {on:?}");
    }
}

#[test]
fn main_group_has_replica_on_every_server() {
    let change = |cluster: &mut ClusterMetadata, change| {
        cluster.apply(MetadataCommand::Members(change));
        let learners =
            cluster.groups.groups[&GroupId::MAIN].learners.iter().map(|node| node.0).collect::<Vec<_>>();
        (members(&cluster.groups, 1).0, learners)
    };
    let cluster = &mut example(3, "orders").1;
    assert_eq!(change(cluster, MemberChange::Register(NewMember::new("4:1", 4))), (vec![1, 2, 3], vec![4]));
    assert_eq!(
        change(cluster, MemberChange::MarkConverged { node: ServerId(4), generation: 0 }),
        (vec![1, 2, 3, 4], vec![])
    );
    let demote =
        MemberChange::Demote { node: ServerId(1), generation: 0, voters: servers(1..=4), down: servers([]) };
    assert_eq!(change(cluster, demote), (vec![2, 3, 4], vec![1]));
    let decommission =
        MemberChange::Decommission { node: ServerId(2), voters: cluster.members.voters(), down: servers([]) };
    assert_eq!(change(cluster, decommission), (vec![3, 4], vec![1]));
    cluster.apply(MetadataCommand::Groups(GroupChange::Remove(GroupId::MAIN)));
    assert_eq!(cluster.groups.groups[&GroupId::MAIN].leaving, [NodeId(2)]);
}

/// The derived fields are correct after any sequence of commands, and after restoring a snapshot.
#[test]
fn random_changes_never_duplicate_a_replica_or_reuse_a_node_id() {
    for seed in 0..100 {
        let (mut random, mut table) = (Pcg32::seed_from_u64(seed), PlacementTable::new(&voters(1..=3), 1));
        let (mut all, mut gone) = (BTreeSet::from_iter(1..=3), BTreeSet::new());
        for step in 0..100 {
            let group = GroupId(random.random_range(1..=5));
            let mut server = || random.random_range(1..=6);
            let (old, new) = (server(), server());
            let before = table.clone();
            match random.random_range(0..6) {
                0 => drop(table.run(create(&format!("{}", group.0 % 3), &[]), &voters(all.clone()))),
                1 if step % 5 == 0 => drop(table.run(GroupChange::Remove(group), &voters(all.clone()))),
                2 if old != new => {
                    _ = table.run(
                        GroupChange::Replace { group, old: ServerId(old), new: ServerId(new) },
                        &voters(all.clone()),
                    );
                }
                3 => {
                    if !all.remove(&old) || all.is_empty() {
                        all.insert(old);
                    }
                    adapt(&mut table, all.clone(), Some(new).filter(|new| !all.contains(new)));
                }
                _ if table.group(group).is_some() => mark_converged(&mut table, group.0),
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
                let on: BTreeSet<_> = placement.replicas().map(ServerId::of).collect();
                assert_eq!(on.len(), placement.replicas().count(), "seed {seed}: {placement:?}");
                assert!(!placement.members.is_empty(), "seed {seed}: {placement:?}");
                assert!(
                    placement.replicas().all(|node| !gone.contains(&(group, node))),
                    "seed {seed}: {placement:?}"
                );
                assert!(placement.is_converged || table.converging().any(|(other, _)| other == group));
            }
            let restored: PlacementTable = codec::decode(&codec::encode(&table)).unwrap();
            assert_eq!(restored, table, "seed {seed}");
        }
    }
}
