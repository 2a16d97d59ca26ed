//! Tests which surviving server is chosen. `tests/nodes/server/recovery.rs` tests the rest with real servers.

use std::path::PathBuf;

use super::{DataDirReport, GroupDataReport, Plan, RecoveryError, Run, inspect::ServerIdentity};
use crate::{consensus::NodeId, data_dir::example, group::GroupId, metadata::ClusterMetadata};

/// The group "orders", which has replicas on all three servers.
const ORDERS: GroupId = GroupId(1);

fn cluster() -> (ServerIdentity, ClusterMetadata) {
    let (initial_members, cluster) = example(3, "orders");
    let server =
        ServerIdentity { cluster: 7, node: NodeId(1), address: String::new(), store: 1, initial_members };
    (server, cluster)
}

/// Returns a log. `terms` contains each term with its number of entries, and the first `committed` entries are known to
/// be committed.
fn log(node: u64, committed: u64, terms: &[(u64, u64)]) -> GroupDataReport {
    let mut next = 1;
    let runs = terms.iter().map(|&(term, count)| {
        next += count;
        Run { term, first: next - count, last: next - 1 }
    });
    GroupDataReport {
        replica: NodeId(node),
        committed,
        entries: runs.collect(),
        voters: ([1, 2, 3].map(NodeId).into(), Vec::new()),
        has_lost_entries: false,
        damage: None,
    }
}

/// Returns the report of server `node`, with these data of the main group and of "orders".
fn left_of(node: u64, main: GroupDataReport, orders: Option<GroupDataReport>) -> DataDirReport {
    let (server, cluster) = cluster();
    let orders = orders.map(|orders| (ORDERS, orders));
    DataDirReport {
        directory: PathBuf::from(node.to_string()),
        server: Some(ServerIdentity { node: NodeId(node), store: node, ..server }),
        log: Some(node),
        groups: [(GroupId::MAIN, main)].into_iter().chain(orders).collect(),
        cluster: Some(cluster),
        damage: None,
    }
}

/// Returns the chosen directory for each group.
fn chosen(reports: Vec<DataDirReport>) -> Vec<String> {
    let plan = Plan::of(reports).unwrap();
    plan.choices().iter().map(|choice| plan.directory_of(choice).display().to_string()).collect()
}

#[test]
fn the_last_term_counts_for_more_than_the_length_of_the_log() {
    let main = [left_of(1, log(1, 2, &[(1, 90)]), None), left_of(2, log(2, 2, &[(1, 2), (3, 1)]), None)];
    assert_eq!(chosen(main.to_vec()), ["2"]);
}

#[test]
fn what_any_survivor_knows_to_be_committed_is_kept() {
    // The disk of server 2 was restored from an older copy, and the server has started an election since.
    let restored = left_of(2, log(2, 1, &[(1, 2), (5, 1)]), None);
    assert_eq!(chosen(vec![left_of(1, log(1, 4, &[(1, 2), (2, 2)]), None), restored.clone()]), ["1"]);

    let mut damaged = left_of(1, log(1, 4, &[(1, 2), (2, 2)]), None);
    damaged.groups.get_mut(&GroupId::MAIN).unwrap().damage = Some("bad".to_owned());
    let error = Plan::of(vec![damaged, restored.clone()]).unwrap_err().to_string();
    assert!(error.contains("entry 4 is committed, but only damaged data contains it, in 1"), "{error}");
    assert_eq!(chosen(vec![restored]), ["2"], "somebody has decided so");
}

#[test]
fn a_damaged_log_that_has_lost_the_term_of_its_committed_entry_does_not_rule_out_a_complete_one() {
    // The first segment is missing, so the log begins after entry 4, whose term is unknown.
    let damaged = |later: &[Run]| GroupDataReport {
        entries: [&[Run { term: 0, first: 4, last: 4 }], later].concat(),
        damage: Some("bad".to_owned()),
        ..log(2, 4, &[])
    };
    let is_chosen = |intact, later: &[Run]| {
        Plan::of(vec![left_of(1, intact, None), left_of(2, damaged(later), None)]).is_ok()
    };
    let fifth = [Run { term: 2, first: 5, last: 5 }];
    assert!(is_chosen(log(1, 4, &[(1, 2), (2, 2)]), &[]), "it knows itself that the entry is committed");
    assert!(is_chosen(log(1, 1, &[(1, 2), (2, 3)]), &fifth), "it has the same entry after it");
    assert!(!is_chosen(log(1, 1, &[(1, 5)]), &fifth), "it has other entries");
    assert!(!is_chosen(log(1, 3, &[(1, 2), (2, 1)]), &[]), "it is too short");
}

#[test]
fn each_group_is_chosen_by_itself_and_one_that_nobody_holds_is_lost() {
    let main = |node, entries| log(node, 1, &[(1, entries)]);
    let one = left_of(1, main(1, 9), Some(log(1, 3, &[(1, 3)])));
    let two = left_of(2, main(2, 8), Some(log(2, 3, &[(1, 4)])));
    assert_eq!(chosen(vec![one, two]), ["1", "2"]);

    let empty = log(1, 0, &[]);
    for orders in [None, Some(empty)] {
        let plan = Plan::of(vec![left_of(1, main(1, 9), orders)]).unwrap();
        assert_eq!(plan.choices().len(), 1);
        assert_eq!((plan.lost().len(), &plan.lost()[0].name[..]), (1, "orders"));
        assert!(
            plan.to_string().contains("the group orders is lost: no directory contains any of its data"),
            "{plan}"
        );
    }
    let nothing = Plan::of(vec![left_of(1, log(1, 0, &[]), None)]);
    assert!(matches!(nothing, Err(RecoveryError::MainGroupLost(_))), "{nothing:?}");
}

#[test]
fn nothing_is_lost_if_the_missing_voters_are_no_majority() {
    let left = |node| left_of(node, log(node, 1, &[(1, 5)]), Some(log(node, 1, &[(1, 5)])));
    assert!(Plan::of(vec![left(1), left(3)]).unwrap().is_needless());
    let alone = Plan::of(vec![left(3)]).unwrap();
    assert!(!alone.is_needless());
    assert_eq!(alone.choices()[0].missing, [NodeId(1), NodeId(2)]);
    let mut forgetful = left(1);
    forgetful.groups.values_mut().for_each(|held| held.has_lost_entries = true);
    assert!(!Plan::of(vec![forgetful, left(3)]).unwrap().is_needless(), "it may have acknowledged more");
}
