//! Explorations small enough for every test run, and checks that they detect injected bugs.

use std::collections::{BTreeSet, HashSet};

use stateright::{Checker, CheckerBuilder, HasDiscoveries, Model};

use crate::{Bounds, Cluster, Flaw, Guarantee, Start};

/// Only messages and writes, in any order.
const NOTHING: Bounds = Bounds {
    timeouts: 0,
    proposals: 0,
    crashes: 0,
    forgotten_terms: 0,
    losses: 0,
    duplicates: 0,
    heartbeats: 0,
};

/// Explores until a guarantee is violated, or to the end. Returns the names of everything that was found, including
/// violations.
fn explore(cluster: CheckerBuilder<Cluster>) -> BTreeSet<&'static str> {
    let checker = cluster.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{} states to depth {}", checker.unique_state_count(), checker.max_depth());
    checker.discoveries().into_keys().collect()
}

fn broken(found: &BTreeSet<&'static str>) -> Vec<Guarantee> {
    Guarantee::ALL.into_iter().filter(|guarantee| found.contains(guarantee.name())).collect()
}

/// Explores to the end, and checks that `reached` has happened and that there was no violation.
fn expect_kept(cluster: Cluster, depth: Option<usize>, reached: &str) {
    let command = cluster.command();
    let checker = cluster.checker();
    let found = explore(if let Some(depth) = depth { checker.target_max_depth(depth) } else { checker });
    let broken: Vec<_> = broken(&found).into_iter().map(Guarantee::name).collect();
    assert!(broken.is_empty(), "not kept: {}\n  see the schedule: {command}", broken.join(", "));
    assert!(found.contains(reached), "only {found:?} was reached\n  run it again: {command}");
}

#[test]
fn election_with_one_command_is_safe() {
    let bounds = Bounds { timeouts: 1, proposals: 1, ..NOTHING };
    expect_kept(Cluster::new(Start::New, bounds), None, "an entry is committed");
}

#[test]
fn election_with_crash_is_safe() {
    let bounds = Bounds { timeouts: 1, crashes: 1, ..NOTHING };
    expect_kept(Cluster::new(Start::Figure8, bounds), None, "an entry is committed");
}

#[test]
fn election_with_divergent_logs_is_safe() {
    let bounds = Bounds { timeouts: 1, ..NOTHING };
    expect_kept(Cluster::new(Start::Diverged, bounds), None, "an entry is committed");
}

/// If entries of earlier terms were committed by counting replicas, 17 steps would be enough to lose one. The checker
/// also counts the start, and does not check the states after the last step.
#[test]
fn figure_8_loses_no_committed_entry() {
    let cluster = Cluster::new(Start::Figure8, Bounds { timeouts: 2, ..NOTHING });
    expect_kept(cluster, Some(19), "a second leader is elected");
}

/// Two elections, and a crash in which a node forgets a term that it may have told others already.
const FORGOTTEN_TERM: Bounds = Bounds { timeouts: 2, forgotten_terms: 1, ..NOTHING };

/// Rejections are sent before the sender's term is durable. See `docs/design.md`.
#[test]
fn rejections_sent_before_their_term_is_persisted_are_safe() {
    let reached = "a message has a term that its sender has forgotten";
    expect_kept(Cluster::new(Start::New, FORGOTTEN_TERM), Some(17), reached);
}

/// The counterpart of the test above: with votes, the same crashes do harm.
#[test]
fn checker_finds_votes_sent_before_persisting() {
    let flaw = Some(Flaw::ReportsVotesTooEarly);
    let found = explore(Cluster::with_flaw(Start::New, FORGOTTEN_TERM, flaw).checker());
    assert_eq!(broken(&found), [Guarantee::OneVoteATerm]);
}

#[test]
fn checker_finds_writes_reported_too_early() {
    let bounds = Bounds { timeouts: 1, ..NOTHING };
    let found = explore(Cluster::with_flaw(Start::New, bounds, Some(Flaw::ReportsTooEarly)).checker());
    assert_eq!(broken(&found), [Guarantee::NothingCommittedIsLost]);
}

#[test]
fn checker_finds_votes_lost_in_crash() {
    let bounds = Bounds { timeouts: 2, crashes: 1, ..NOTHING };
    let found = explore(Cluster::with_flaw(Start::New, bounds, Some(Flaw::ForgetsVotes)).checker());
    assert_eq!(broken(&found), [Guarantee::OneVoteATerm]);
}

/// Returns everything that is visible of the states within this number of steps, and the number of these states.
fn seen(cluster: &Cluster, depth: u32) -> (HashSet<String>, usize) {
    let mut states: HashSet<_> = cluster.init_states().into_iter().collect();
    let mut edge: Vec<_> = states.iter().cloned().collect();
    for _ in 0..depth {
        let next = edge.iter().flat_map(|state| cluster.next_states(state));
        let next: Vec<_> = next.filter(|state| states.insert(state.clone())).collect();
        edge = next;
    }
    (states.iter().map(|state| cluster.describe(state)).collect(), states.len())
}

/// Compares the visible states with and without merging nodes that have the same key. They must be the same.
fn expect_merging_hides_nothing(start: Start, bounds: Bounds, depth: u32) {
    let (merged, fewer) = seen(&Cluster::new(start, bounds), depth);
    let (unmerged, more) = seen(&Cluster::unmerged(start, bounds), depth);
    println!("{fewer} states merged, {more} unmerged");
    assert!(fewer < more, "nothing was merged: nothing is shown");
    let missing = unmerged.symmetric_difference(&merged).next();
    assert_eq!(missing, None, "two nodes have one key and do not behave alike");
}

#[test]
fn state_merging_hides_no_behavior_in_elections() {
    expect_merging_hides_nothing(Start::New, Bounds { timeouts: 2, ..NOTHING }, 11);
}

#[test]
fn state_merging_hides_no_behavior_under_faults() {
    let bounds =
        Bounds { timeouts: 1, proposals: 1, crashes: 1, losses: 1, duplicates: 1, heartbeats: 1, ..NOTHING };
    expect_merging_hides_nothing(Start::Figure8, bounds, 7);
}
