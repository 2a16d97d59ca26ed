//! Judges clusters whose reports are made up.

use super::*;
use crate::{
    protocol::{QuorumReport, ServerReport},
    runtime::{Failure, MemberReport},
};

fn quorum(group: &str, voters: &[u64], impaired: &[u64]) -> QuorumReport {
    QuorumReport {
        group: group.to_owned(),
        voters: voters.to_vec(),
        outgoing: Vec::new(),
        impaired: impaired.to_vec(),
    }
}

/// Returns the reports of a healthy cluster in which the first servers vote.
fn cluster(servers: u64, voters: u64) -> Vec<ServerReport> {
    let report = |node| ServerReport {
        node,
        leader: Some(1),
        members: (1..=servers).map(|node| MemberReport { node, ..MemberReport::default() }).collect(),
        connected: (1..=servers).filter(|other| *other != node).collect(),
        quorums: vec![quorum("", &Vec::from_iter(1..=voters), &[])],
        ..ServerReport::default()
    };
    (1..=servers).map(report).collect()
}

fn health(reports: &[ServerReport]) -> Health {
    let status = |report: &ServerReport| ServerStatus {
        node: Some(report.node),
        address: String::new(),
        report: Ok(report.clone()),
    };
    Health::of(&reports.iter().map(status).collect::<Vec<_>>())
}

fn cut(reports: &mut [ServerReport], from: usize, to: u64) {
    reports[from - 1].connected.retain(|other| *other != to);
}

#[test]
fn a_healthy_cluster_can_lose_a_minority_of_its_voters() {
    let tolerances = [1, 2, 3, 4, 5].map(|voters| health(&cluster(5, voters)).fault_tolerance);
    assert_eq!(tolerances, [0, 0, 1, 1, 2].map(Some), "the other servers are learners");
    assert_eq!(health(&cluster(5, 3)).problems, [""; 0]);
    assert_eq!(health(&cluster(5, 3)[..3]).fault_tolerance, Some(1), "the learners are down");
    let without_two = health(&cluster(3, 3)[..1]);
    assert!(without_two.fault_tolerance.is_none() && !without_two.problems.is_empty());
}

#[test]
fn l5_missing_link_between_followers_counts_even_in_one_direction() {
    let mut reports = cluster(3, 3);
    cut(&mut reports, 2, 3);
    assert_eq!(health(&reports).fault_tolerance, Some(0));
    assert_eq!(health(&reports).problems, ["n2 has no connection to n3"]);
}

#[test]
fn the_worst_group_counts_and_faults_in_different_groups_do_not_add_up() {
    let mut reports = cluster(5, 5);
    reports[0].quorums.push(quorum("a", &[1, 2, 3], &[1]));
    reports[1].quorums.push(quorum("b", &[1, 2, 3], &[2]));
    assert_eq!(health(&reports).to_string(), "The cluster can take no more failures, because of the group a");
    reports[2].quorums.push(quorum("b", &[1, 2, 3], &[3]));
    assert_eq!(health(&reports).to_string(), "There is no majority of healthy servers in the group b");
}

#[test]
fn both_halves_of_a_joint_membership_need_a_majority() {
    let mut reports = cluster(5, 5);
    reports[0].quorums[0].outgoing = vec![1, 2];
    assert_eq!(health(&reports).fault_tolerance, Some(0));
}

#[test]
fn a_server_is_behind_by_what_the_same_table_shows() {
    let mut reports = cluster(4, 4);
    reports.truncate(2);
    reports[0].role = "leader".to_owned();
    for (member, matched) in reports[0].members.iter_mut().zip([563, 563, 500, 0]) {
        member.matched = Some(matched);
    }
    (reports[0].committed, reports[0].applied, reports[1].committed, reports[1].applied) =
        (563, 563, 515, 515);
    assert_eq!(
        health(&reports).behind,
        [(1, 0), (2, 48), (3, 63)].into(),
        "the leader knows nothing about n4"
    );
}

#[test]
fn voters_are_checked_by_the_rules_of_the_fault_tolerance() {
    let mut reports = cluster(4, 4);
    reports[0].quorums.push(quorum("a", &[1, 2, 3], &[3]));
    cut(&mut reports, 2, 4);
    let reports = Reports::new(&reports);
    assert_eq!(reports.check_voters("", &[1, 3]), Ok(()));
    assert_eq!(reports.check_voters("a", &[1, 2, 3]), Ok(()));
    assert_eq!(reports.check_voters("a", &[1, 3]), Err((3, Impairment::NotFollowing)));
    assert_eq!(reports.check_voters("", &[1, 5]), Err((5, Impairment::NoAnswer)));
    assert_eq!(reports.check_voters("", &[2, 4]), Err((2, Impairment::NoConnection(4))));
}

#[test]
fn halted_replicas_are_accepted_only_in_a_group_without_a_healthy_one() {
    let accepts = |impaired: &[u64], halted: usize| {
        let mut reports = cluster(3, 3);
        reports[0].quorums.push(quorum("a", &[1, 2, 3], impaired));
        let [method, cause, message] = <[String; 3]>::default();
        let failure = Failure { group: "a".to_owned(), index: 7, method, cause, message, command: None };
        reports[..halted].iter_mut().for_each(|report| report.failures.push(failure.clone()));
        Reports::new(&reports).accepting_failed_groups().check_voters("a", &[1, 2, 3]).is_ok()
    };
    assert!(accepts(&[1, 2, 3], 3) && accepts(&[1, 2, 3], 2));
    assert!(!accepts(&[1, 2], 2), "n3 has the only good state");
    assert!(!accepts(&[1, 2, 3], 1), "the others are impaired for another reason");
}

/// Tries every set of missing links among five servers, and every set of failures that the result allows.
#[test]
fn after_the_promised_failures_a_majority_still_reaches_each_other() {
    let pairs: Vec<(usize, usize)> = (0..5).flat_map(|one| (0..one).map(move |other| (one, other))).collect();
    for missing in 0..1_u32 << pairs.len() {
        let missing: Vec<_> =
            (0..pairs.len()).filter(|bit| missing >> bit & 1 == 1).map(|bit| pairs[bit]).collect();
        let mut reports = cluster(5, 5);
        missing.iter().for_each(|(one, other)| cut(&mut reports, one + 1, *other as u64 + 1));
        let is_quorum = |set: &u32| {
            set.count_ones() == 3 && missing.iter().all(|(one, other)| set >> one & set >> other & 1 == 0)
        };
        let quorums: Vec<u32> = (0..32).filter(is_quorum).collect();
        let fatal = (0..32_u32).filter(|failed| quorums.iter().all(|quorum| quorum & failed != 0));
        let exact = fatal.map(u32::count_ones).min().unwrap().saturating_sub(1) as usize;
        let promised = health(&reports).fault_tolerance.unwrap_or(0);
        assert!(
            promised == exact || (promised < exact && missing.len() > 2),
            "{promised}, and not {exact}, without {missing:?}"
        );
    }
}
