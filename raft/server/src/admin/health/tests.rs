//! Tests the health computation with synthetic statuses.

use super::*;
use crate::{
    admin::{Failure, FailureCause, MemberStatus, Method, ReplicaRole, ReplicaStatus},
    consensus::LogIndex,
};

fn ids(servers: &[u64]) -> Vec<NodeId> {
    servers.iter().copied().map(NodeId).collect()
}

fn quorum(group: &str, voters: &[u64], unhealthy: &[u64]) -> Quorum {
    Quorum { group: group.to_owned(), voters: ids(voters), outgoing: Vec::new(), unhealthy: ids(unhealthy) }
}

/// Returns the statuses of a healthy cluster whose first `voters` servers are voters.
fn cluster(servers: u64, voters: u64) -> Vec<ServerStatus> {
    let all = || (1..=servers).map(NodeId);
    let member = |id| {
        let mut member = MemberStatus::default();
        member.id = id;
        member
    };
    let members: Vec<_> = all().map(member).collect();
    let server = |id| ServerStatus {
        id,
        main: ReplicaStatus { leader: Some(NodeId(1)), members: members.clone(), ..ReplicaStatus::default() },
        addresses: all().map(|id| (id, Some(id.to_string()))).collect(),
        connected: all().filter(|other| *other != id).collect(),
        quorums: vec![quorum(MAIN_GROUP, &Vec::from_iter(1..=voters), &[])],
        ..ServerStatus::default()
    };
    all().map(server).collect()
}

fn status(servers: &[ServerStatus]) -> ClusterStatus {
    ClusterStatus::of(
        servers.iter().map(|server| (Some(server.id.to_string()), Ok(server.clone()))).collect(),
    )
}

fn health(servers: &[ServerStatus]) -> Health {
    status(servers).health
}

fn cut(servers: &mut [ServerStatus], from: usize, to: u64) {
    servers[from - 1].connected.retain(|other| other.0 != to);
}

#[test]
fn healthy_cluster_tolerates_minority_failure() {
    let tolerances = [1, 2, 3, 4, 5].map(|voters| health(&cluster(5, voters)).fault_tolerance);
    assert_eq!(tolerances, [0, 0, 1, 1, 2].map(Some), "the other servers are learners");
    assert_eq!(health(&cluster(5, 3)).problems, [""; 0]);
    assert_eq!(health(&cluster(5, 3)[..3]).fault_tolerance, Some(1), "the learners are down");
    let without_two = health(&cluster(3, 3)[..1]);
    assert!(without_two.fault_tolerance.is_none() && !without_two.problems.is_empty());
}

/// Two followers could not reach each other. The leader saw no problem, but when it failed, no new leader
/// could be elected.
#[test]
fn one_way_partition_between_followers_lowers_fault_tolerance() {
    let mut servers = cluster(3, 3);
    cut(&mut servers, 2, 3);
    assert_eq!(health(&servers).fault_tolerance, Some(0));
    assert_eq!(health(&servers).problems, ["n2 has no connection to n3"]);
}

#[test]
fn fault_tolerance_is_minimum_over_groups() {
    let mut servers = cluster(5, 5);
    servers[0].quorums.push(quorum("a", &[1, 2, 3], &[1]));
    servers[1].quorums.push(quorum("b", &[1, 2, 3], &[2]));
    assert_eq!(
        health(&servers).to_string(),
        "The cluster can tolerate no more failures, because of the group a"
    );
    servers[2].quorums.push(quorum("b", &[1, 2, 3], &[3]));
    assert_eq!(health(&servers).to_string(), "There is no majority of healthy servers in the group b");
}

#[test]
fn both_halves_of_a_joint_membership_need_a_majority() {
    let mut servers = cluster(5, 5);
    servers[0].quorums[0].outgoing = ids(&[1, 2]);
    assert_eq!(health(&servers).fault_tolerance, Some(0));
}

#[test]
fn server_lag_is_computed_from_the_reported_indexes() {
    let mut servers = cluster(4, 4);
    servers.truncate(2);
    servers[0].main.role = ReplicaRole::Leader;
    for (member, matched) in servers[0].main.members.iter_mut().zip([563, 563, 500, 0]) {
        member.matched = Some(matched);
    }
    (
        servers[0].main.committed,
        servers[0].main.applied,
        servers[1].main.committed,
        servers[1].main.applied,
    ) = [563, 563, 515, 515].map(LogIndex).into();
    assert_eq!(
        health(&servers).behind,
        [(1, 0), (2, 48), (3, 63)].map(|(id, behind)| (NodeId(id), behind)).into(),
        "the leader knows nothing about n4"
    );
}

#[test]
fn voter_check_follows_fault_tolerance_rules() {
    let mut servers = cluster(4, 4);
    servers[0].quorums.push(quorum("a", &[1, 2, 3], &[3]));
    cut(&mut servers, 2, 4);
    let status = status(&servers);
    let servers = VoterHealth::new(&status.servers);
    assert_eq!(servers.check(MAIN_GROUP, &ids(&[1, 3])), Ok(()));
    assert_eq!(servers.check("a", &ids(&[1, 2, 3])), Ok(()));
    assert_eq!(servers.check("a", &ids(&[1, 3])), Err((NodeId(3), Unhealthy::NotFollowing)));
    assert_eq!(servers.check(MAIN_GROUP, &ids(&[1, 5])), Err((NodeId(5), Unhealthy::NoAnswer)));
    assert_eq!(
        servers.check(MAIN_GROUP, &ids(&[2, 4])),
        Err((NodeId(2), Unhealthy::NoConnection(NodeId(4))))
    );
}

#[test]
fn halted_replicas_are_accepted_only_in_a_group_without_a_healthy_one() {
    let accepts = |unhealthy: &[u64], halted: usize| {
        let mut servers = cluster(3, 3);
        servers[0].quorums.push(quorum("a", &[1, 2, 3], unhealthy));
        let (method, cause, message) = (Method::Apply, FailureCause::Panic, String::new());
        let failure =
            Failure { group: "a".to_owned(), index: LogIndex(7), method, cause, message, command: None };
        servers[..halted].iter_mut().for_each(|report| report.failures.push(failure.clone()));
        VoterHealth::new(&status(&servers).servers)
            .accepting_failed_groups()
            .check("a", &ids(&[1, 2, 3]))
            .is_ok()
    };
    assert!(accepts(&[1, 2, 3], 3) && accepts(&[1, 2, 3], 2));
    assert!(!accepts(&[1, 2], 2), "n3 has the only good state");
    assert!(!accepts(&[1, 2, 3], 1), "the others are unhealthy for another reason");
}

/// Checks every combination of missing links among five servers against every set of failures that the
/// reported fault tolerance allows.
#[test]
fn majority_stays_connected_after_tolerated_failures() {
    let pairs: Vec<(usize, usize)> = (0..5).flat_map(|one| (0..one).map(move |other| (one, other))).collect();
    for missing in 0..1_u32 << pairs.len() {
        let missing: Vec<_> =
            (0..pairs.len()).filter(|bit| missing >> bit & 1 == 1).map(|bit| pairs[bit]).collect();
        let mut servers = cluster(5, 5);
        missing.iter().for_each(|(one, other)| cut(&mut servers, one + 1, *other as u64 + 1));
        let is_quorum = |set: &u32| {
            set.count_ones() == 3 && missing.iter().all(|(one, other)| set >> one & set >> other & 1 == 0)
        };
        let quorums: Vec<u32> = (0..32).filter(is_quorum).collect();
        let fatal = (0..32_u32).filter(|failed| quorums.iter().all(|quorum| quorum & failed != 0));
        let exact = fatal.map(u32::count_ones).min().unwrap().saturating_sub(1) as usize;
        let promised = health(&servers).fault_tolerance.unwrap_or(0);
        assert!(
            promised == exact || (promised < exact && missing.len() > 2),
            "expected {exact}, got {promised}, with missing links {missing:?}"
        );
    }
}

#[test]
fn fault_tolerance_after_a_removal_counts_down_servers_and_moved_replicas() {
    let without =
        |servers: &[ServerStatus], server| Health::without(&status(servers), NodeId(server)).fault_tolerance;
    let mut servers = cluster(4, 4);
    servers[0].quorums.push(quorum("a", &[1, 2, 3], &[]));
    assert_eq!([without(&servers, 1), without(&cluster(3, 3), 1)], [Some(1), Some(0)]);
    assert_eq!([without(&servers[..3], 4), without(&servers[..3], 3)], [Some(1), Some(0)], "n4 is down");
}
