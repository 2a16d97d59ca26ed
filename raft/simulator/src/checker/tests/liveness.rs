//! Tests the checks that a cluster makes progress.

use std::{collections::BTreeSet, time::Duration};

use super::{cluster::Cluster, guarantee_broken_by};
use crate::{
    checker::{
        Reachability,
        invariants::{CATCHING_UP, LEADER_IN_TIME},
    },
    violation::BrokenGuarantee,
};
use quorate::NodeId;

/// A time that is longer than every limit.
const LONG: Duration = Duration::from_secs(10_000);

fn reach(able: &[u64]) -> Reachability {
    Reachability { able: able.iter().copied().map(NodeId).collect(), restored: BTreeSet::new(), slowest: 0 }
}

/// Checks a cluster twice in which only these nodes are running and connected. There is a long time between the checks
/// in which nothing else happens.
fn looks_apart(cluster: &mut Cluster, able: &[u64]) -> Result<bool, BrokenGuarantee> {
    cluster.checker.check_progress(LONG, Some(reach(able)), true)?;
    cluster.checker.check_progress(LONG * 2, Some(reach(able)), true)?;
    cluster.checker.check_progress(LONG * 3, Some(reach(able)), true)
}

#[test]
fn a_leader_in_time_nobody_leads() {
    assert_eq!(guarantee_broken_by(looks_apart(&mut Cluster::new(), &[1, 3])), LEADER_IN_TIME);
}

#[test]
fn a_leader_in_time_it_commits_nothing() {
    let mut cluster = Cluster::with_a_leader();
    assert_eq!(guarantee_broken_by(looks_apart(&mut cluster, &[1, 3])), LEADER_IN_TIME);
    let mut cluster = Cluster::with_a_leader();
    cluster.commit(1, 2).unwrap();
    assert_eq!(guarantee_broken_by(looks_apart(&mut cluster, &[2, 3])), LEADER_IN_TIME, "it leads elsewhere");
}

#[test]
fn a_minority_needs_no_leader() {
    assert_eq!(looks_apart(&mut Cluster::new(), &[2]), Ok(false));
    assert_eq!(looks_apart(&mut Cluster::new(), &[2, 4]), Ok(false));
}

#[test]
fn the_time_begins_anew_with_each_disturbance() {
    let mut cluster = Cluster::new();
    for look in 1..10 {
        let able: &[u64] = if look % 2 == 0 { &[1, 2] } else { &[1, 2, 3] };
        cluster.checker.check_progress(LONG * look, Some(reach(able)), true).unwrap();
    }
    for look in 10..20 {
        cluster.checker.check_progress(LONG * look, Some(reach(&[1, 2])), false).unwrap();
    }
}

#[test]
fn followers_catch_up_in_time_one_stays_where_it_is() {
    let mut cluster = Cluster::with_a_leader();
    cluster.append(1, &[(1, 3)]).unwrap();
    cluster.append(2, &[(1, 3)]).unwrap();
    cluster.commit(1, 3).unwrap();
    cluster.commit(2, 3).unwrap();
    assert_eq!(looks_apart(&mut cluster, &[1, 2]), Ok(true));
    assert_eq!(guarantee_broken_by(looks_apart(&mut cluster, &[1, 2, 3])), CATCHING_UP);
}

#[test]
fn a_follower_that_comes_closer_has_its_time_again() {
    let mut cluster = Cluster::with_a_leader();
    for (look, index) in (1..).zip(3..10) {
        cluster.append(1, &[(1, index)]).unwrap();
        cluster.append(2, &[(1, index)]).unwrap();
        cluster.commit(1, index).unwrap();
        cluster.commit(2, index - 1).unwrap();
        cluster.checker.check_progress(LONG * look, Some(reach(&[1, 2])), true).unwrap();
    }
}
