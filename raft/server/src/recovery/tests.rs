//! Tests which entries are kept. `tests/system/tests/simulated/recovery.rs` tests the rest with real servers.

use std::path::PathBuf;

use super::{
    RecoveryError, RecoveryPlan,
    inspect::{DataDirReport, GroupDataReport, ServerIdentity, UsableSnapshot},
};
use crate::{
    consensus::{ChangeStep, ConfChange, EntryId, EntryKind, Membership, NodeId, Proposal},
    data_dir::{Predecessor, RestoredCluster, Skips, example, initial_snapshot},
    env::file_system,
    group::{GroupId, replica_on},
    log::{CorruptEntries, internals::LogSummary},
    sessions::SystemState,
};

/// The group "orders", which has replicas on all three servers.
const ORDERS: GroupId = GroupId(2);

fn snapshot(term: u64, index: u64) -> UsableSnapshot {
    let membership = Some(Membership::of_voters([1, 2, 3].map(NodeId)));
    let metadata = Some(example(3, "orders").1);
    UsableSnapshot { last: EntryId::new(term, index), is_initial: index == 1, membership, metadata }
}

/// Returns a log starting at entry 1. `terms` lists each term with the index of its last entry.
fn log(commit: u64, terms: &[(u64, u64)]) -> GroupDataReport {
    let mut part = LogSummary { commit, terms: vec![(0, 0)], ..LogSummary::default() };
    for &(term, last) in terms {
        part.terms.push((part.last + 1, term));
        part.last = last;
    }
    GroupDataReport {
        parts: vec![part],
        is_end_known: true,
        snapshots: terms.first().map(|(term, _)| snapshot(*term, 1)).into_iter().collect(),
        ..GroupDataReport::default()
    }
}

impl GroupDataReport {
    fn corrupt(mut self, index: u64) -> Self {
        self.parts[0].corrupt.push(CorruptEntries { first: index, last: index, is_unconfirmed: false });
        self
    }

    /// Replaces the entries up to `base` with a snapshot.
    fn compacted(mut self, base: u64) -> Self {
        let term = self.parts[0].term(base).unwrap();
        self = self.after_gap(base);
        (self.parts[0].terms[0].1, self.parts[0].snapshot) = (term, base);
        Self { snapshots: vec![snapshot(term, base)], ..self }
    }

    /// Removes the entries up to `base`, as a missing segment does.
    fn after_gap(mut self, base: u64) -> Self {
        let part = &mut self.parts[0];
        let next = part.term(base + 1).map(|term| (base + 1, term));
        part.terms.retain(|(first, _)| *first > base + 1);
        part.terms.splice(..0, [(base, 0)].into_iter().chain(next));
        part.base = base;
        Self { snapshots: Vec::new(), ..self }
    }

    fn without_snapshot(mut self) -> Self {
        self.parts[0].is_snapshot_corrupt = true;
        Self { snapshots: Vec::new(), ..self }
    }
}

/// Returns a report for server `node`. `groups` holds the data of the metadata group, the main group and
/// "orders", in that order.
fn report(node: u64, groups: impl IntoIterator<Item = GroupDataReport>) -> DataDirReport {
    let groups = groups.into_iter().map(|held| GroupDataReport { replica: Some(NodeId(node)), ..held });
    let initial_members = example(3, "orders").0;
    DataDirReport {
        directory: PathBuf::from(node.to_string()),
        server: Some(ServerIdentity {
            initial_state: None,
            cluster: 7,
            node: NodeId(node),
            dir_id: node,
            initial_members,
        }),
        log: Some(node),
        groups: [GroupId::METADATA, GroupId::MAIN, ORDERS].into_iter().zip(groups).collect(),
        corruption: None,
    }
}

/// Returns the plan for the servers n1, n2, …, whose three groups all have these logs.
fn plan<const N: usize>(logs: [GroupDataReport; N]) -> RecoveryPlan {
    RecoveryPlan::of_reports((1..).zip(logs).map(|(node, log)| report(node, vec![log; 3])).collect()).unwrap()
}

/// Returns the last recovered entry, the last index that existed, and the directories used.
fn kept<const N: usize>(logs: [GroupDataReport; N]) -> String {
    let plan = plan(logs);
    let choice = &plan.groups()[2];
    assert_eq!(plan.has_loss(), choice.end > choice.last.index);
    format!("{} of {} from {}", choice.last, choice.end, plan.directories_of(choice))
}

#[test]
fn higher_last_term_wins_over_a_longer_log() {
    assert_eq!(kept([log(2, &[(1, 90)]), log(2, &[(1, 2), (3, 3)])]), "3@3 of 3 from 2");
}

#[test]
fn entries_committed_on_any_survivor_are_kept() {
    // The disk of server 2 was restored from an older copy, and the server has started an election since.
    for last in [3, 9] {
        assert_eq!(kept([log(4, &[(1, 2), (2, 4)]), log(1, &[(1, 2), (5, last)])]), "4@2 of 4 from 1");
    }
}

#[test]
fn hole_is_filled_only_from_matching_log() {
    let chosen = || log(2, &[(1, 4), (3, 9)]);
    assert_eq!(kept([chosen().corrupt(4), log(2, &[(1, 20)])]), "9@3 of 9 from 1 2");
    assert_eq!(kept([chosen().corrupt(5), log(2, &[(1, 20)])]), "4@1 of 9 from 1");
    assert_eq!(kept([chosen().corrupt(7), log(2, &[(1, 4), (3, 6)])]), "6@3 of 9 from 1");
}

#[test]
fn recovery_keeps_entries_up_to_the_first_without_an_intact_copy() {
    for corruption in 0..1_u64 << 12 {
        let is_corrupt = |server: u64, index: u64| (corruption >> (4 * server + index - 2)) & 1 == 1;
        let reports = (0..3).map(|server| {
            let corrupt = (2..=5).filter(|index| is_corrupt(server, *index));
            report(server + 1, [corrupt.fold(log(5, &[(1, 3), (2, 5)]), GroupDataReport::corrupt)])
        });
        let plan = RecoveryPlan::of_reports(reports.collect()).unwrap();
        let hole = (2..=5).find(|index| (0..3).all(|server| is_corrupt(server, *index)));
        let own = &plan.groups()[0];
        assert_eq!(
            (own.last.index.0 + 1, own.has_loss()),
            (hole.unwrap_or(6), hole.is_some()),
            "{corruption}"
        );
        for range in &own.log.entries {
            assert!((range.first..=range.last.index.0).all(|index| !is_corrupt(range.from as u64, index)));
        }
    }
}

#[test]
fn peer_snapshot_covers_corrupt_snapshot_or_hole() {
    let (chosen, other) = (|| log(8, &[(1, 4), (3, 9)]), || log(6, &[(1, 4), (3, 6)]));
    assert_eq!(kept([chosen().corrupt(3), other().compacted(4)]), "9@3 of 9 from 2 1");
    assert_eq!(kept([chosen().compacted(5).without_snapshot(), other().compacted(2)]), "9@3 of 9 from 2 1");
    assert_eq!(kept([chosen().compacted(7).without_snapshot(), other()]), "6@3 of 9 from 2");
    let alone = RecoveryPlan::of_reports(vec![report(1, [chosen().compacted(5).without_snapshot()])]);
    assert!(matches!(alone, Err(RecoveryError::MetadataLost(_))), "{alone:?}");
}

#[test]
fn main_group_is_recovered_without_metadata() {
    let main = || log(9, &[(1, 9)]);
    // The metadata group has not elected its first leader yet.
    let early = RecoveryPlan::of_reports(vec![report(1, [log(0, &[]), main()])]).unwrap();
    assert_eq!((early.groups()[1].last.index.0, early.has_loss()), (9, false));
    let corrupt =
        RecoveryPlan::of_reports(vec![report(1, [main().compacted(5).without_snapshot(), main(), main()])])
            .unwrap();
    assert_eq!((corrupt.groups()[1].last.index.0, corrupt.lost.len(), corrupt.has_loss()), (9, 1, true));
}

#[test]
fn entries_after_a_gap_are_kept_only_if_they_provably_continue_the_log() {
    let late = |commit| log(commit, &[(1, 4), (3, 9)]).after_gap(4);
    assert_eq!(kept([late(4), log(4, &[(1, 4)])]), "9@3 of 9 from 2 1", "both know that 4 is committed");
    assert_eq!(kept([late(2), log(2, &[(1, 4), (3, 5)])]), "9@3 of 9 from 2 1", "both have entry 5");
    assert_eq!(kept([late(4), log(3, &[(1, 4)])]), "3@1 of 9 from 2", "entry 4 may differ");
    assert_eq!(kept([late(2), log(4, &[(1, 4)])]), "4@1 of 9 from 2", "5 may follow another entry");
}

#[test]
fn data_loss_is_described_and_needs_consent() {
    let text = |commit| plan([log(commit, &[(1, 9)]).corrupt(5)]).to_string();
    assert!(text(9).contains("the group orders loses entries 5 to 9"), "{}", text(9));
    assert!(text(9).contains("all lost entries were committed"), "{}", text(9));
    assert!(text(6).contains("at least entries 5 to 6 had been committed"), "{}", text(6));
    assert!(text(4).contains("it is unknown whether"), "{}", text(4));

    for orders in [None, Some(log(0, &[]))] {
        let plan =
            RecoveryPlan::of_reports(vec![report(1, vec![log(1, &[(1, 9)]); 2].into_iter().chain(orders))])
                .unwrap();
        assert_eq!((plan.groups().len(), plan.lost.len()), (2, 1));
        let error = plan.execute("/nowhere", |_, _| ()).unwrap_err().to_string();
        assert!(error.contains("the group orders is lost: no directory contains any of its data"), "{error}");
    }
}

#[test]
fn membership_change_is_read_from_other_survivor() {
    let change = ConfChange::single(ChangeStep::AddVoter(NodeId(4)));
    let change = Proposal { kind: EntryKind::ConfChange, ..Proposal::command(change.to_data()) };
    let changes = vec![change.into_entry(EntryId::new(1, 3))];
    let plan = plan([log(5, &[(1, 5)]).corrupt(3), GroupDataReport { changes, ..log(3, &[(1, 3)]) }]);
    assert!(!plan.has_loss() && !plan.has_majority(), "two of four are not a majority: {plan}");
}

#[test]
fn only_survivors_that_can_start_count_for_a_majority() {
    let whole = || log(1, &[(1, 5)]);
    assert!(plan([whole(), whole()]).has_majority());
    assert_eq!(plan([whole()]).groups()[0].missing, [NodeId(2), NodeId(3)]);
    let mut forgetful = whole();
    forgetful.parts[0].has_lost_entries = true;
    assert!(!plan([forgetful, whole()]).has_majority(), "n1 may have acknowledged more");

    let repairable = plan([whole().corrupt(2), whole().corrupt(3)]);
    assert!(repairable.has_majority() && repairable.groups()[0].missing.is_empty());
    let waiting = plan([whole().corrupt(5), log(1, &[(1, 4)])]);
    assert!(waiting.has_loss() && waiting.has_majority(), "only n3 knows whether 5 is committed");
}

#[test]
fn survivor_is_not_reported_missing_if_the_membership_is_unknown() {
    let whole = || log(1, &[(1, 5)]);
    let mut orders = whole();
    orders.snapshots[0].membership = None;
    let mut survivor = report(1, [whole(), whole(), orders]);
    // This is the group's second replica on the server, so its ID differs from the server's.
    survivor.groups.get_mut(&ORDERS).unwrap().replica = Some(replica_on(NodeId(1), 1));
    let plan = RecoveryPlan::of_reports(vec![survivor]).unwrap();
    assert_eq!(plan.groups()[2].missing, [NodeId(2), NodeId(3)]);
}

#[test]
fn survivors_that_have_committed_different_entries_are_not_merged() {
    let reports = vec![report(1, [log(32, &[(1, 30), (2, 33)])]), report(2, [log(36, &[(1, 37)])])];
    assert!(matches!(RecoveryPlan::of_reports(reports), Err(RecoveryError::Diverged { index: 32, .. })));
}

/// The metadata entry that decided the skip may be lost.
#[test]
fn skip_recorded_only_in_a_survivors_file_is_kept() {
    let (directory, predecessor) = (
        tempfile::tempdir().unwrap(),
        Predecessor { cluster: 7, ancestors: [].into(), free_node: 4, initial_state: None },
    );
    let mut survivor = RestoredCluster::begin(directory.path(), crate::metadata::ServerId(4)).unwrap();
    let metadata = initial_snapshot(SystemState::new(0, 1), Some(&example(3, "orders").1));
    survivor.add_group(GroupId::METADATA, EntryId::new(1, 1), metadata).unwrap();
    survivor.finish(predecessor).unwrap();
    let skips = Skips::open(file_system(), directory.path().join("skips")).unwrap();
    skips.learn(GroupId::MAIN, 1, &[2].into());
    skips.promise(GroupId::MAIN, 3, 1).unwrap();
    let plan = RecoveryPlan::of([directory.path()]).unwrap();
    assert_eq!(plan.groups()[1].skipped, [2].into(), "a promise is not a decision");
    assert!(plan.to_string().contains("a skip of entry 3 was promised"), "{plan}");
}
