//! Figure 7: follower logs that diverge from a new leader's. Figure 8: why entries from earlier terms are not
//! committed by counting replicas.

use harness::{Cluster, envelope, kind, run_after};
use quorate_consensus::{EntryId, LogIndex, Message, RawNode};

const LEADER: &[u64] = &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
const A: &[u64] = &[1, 1, 1, 4, 4, 5, 5, 6, 6];
const B: &[u64] = &[1, 1, 1, 4];
const C: &[u64] = &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6];
const D: &[u64] = &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7];
const E: &[u64] = &[1, 1, 1, 4, 4, 4, 4];
const F: &[u64] = &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3];

/// The leader is elected in term 8 without this follower's vote, and then connects to it.
fn becomes_equal(follower: &[u64]) {
    let mut cluster = Cluster::with_logs(&[LEADER, follower, &[]]);
    cluster.restart_with(1, 7, None, 0);
    cluster.isolate(2);
    cluster.elect(1);
    assert_eq!(cluster.term(1), 8);
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.terms(2), [LEADER, &[8]].concat());
    cluster.assert_agreement();
}

/// (a): the last entry is missing.
#[test]
fn figure_7a_missing_entry_is_replicated() {
    becomes_equal(A);
}

/// (b): many entries of several terms are missing.
#[test]
fn figure_7b_missing_terms_are_replicated() {
    becomes_equal(B);
}

/// (c): there is one more entry of the leader's last term, which was not committed.
#[test]
fn figure_7c_extra_entry_is_truncated() {
    becomes_equal(C);
}

/// (d): there are two entries of a term that the leader does not know.
#[test]
fn figure_7d_extra_term_is_truncated() {
    becomes_equal(D);
}

/// (e): entries are missing, and there are others in their place.
#[test]
fn figure_7e_missing_and_extra_entries_are_repaired() {
    becomes_equal(E);
}

/// (f): the follower was the leader of two terms, and committed nothing.
#[test]
fn figure_7f_former_leader_of_two_terms_is_repaired() {
    becomes_equal(F);
}

/// All six at once: the followers whose logs are not more recent elect the leader, and (c) and (d) refuse to
/// vote.
#[test]
fn figure_7_only_followers_with_newer_logs_reject_vote() {
    let logs = [LEADER, A, B, C, D, E, F];
    let mut cluster = Cluster::with_logs_and_config(&logs, |config| config.pre_vote = false);
    cluster.restart_with(1, 7, None, 0);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.deliver(|m| kind(m) == "vote_request");
    let rejected: Vec<_> = cluster
        .network
        .in_flight
        .iter()
        .filter(|m| m.to_string().ends_with("=false"))
        .map(|m| m.from.0)
        .collect();
    assert_eq!(rejected, [4, 5]);
    cluster.settle();
    assert!(cluster.leads(1));
    cluster.assert_agreement();
}

/// (a): S1 leads term 2, and has replicated its entry to S2. This is the no-op entry at the beginning of the
/// term.
fn frame_a() -> Cluster {
    let mut cluster = Cluster::with_logs_and_config(&[&[1], &[1], &[1], &[1], &[1]], |config| {
        (config.pre_vote, config.check_quorum) = (false, false);
    });
    stand(&mut cluster, 1);
    cluster.deliver(|m| m.to.0 == 2);
    cluster.lose_in_flight();
    cluster
}

/// (b): S1 has crashed. S5 leads term 3, and only S5 has its entry.
fn frame_b() -> Cluster {
    let mut cluster = frame_a();
    cluster.crash(1);
    stand(&mut cluster, 5);
    cluster.lose_in_flight();
    cluster
}

/// (c): S5 has crashed. S1 is back, leads term 4, and replicates its old entry to S3, but its new one to no
/// other server.
fn frame_c() -> Cluster {
    let mut cluster = frame_b();
    cluster.crash(5);
    cluster.restart_with(1, 3, None, 0);
    stand(&mut cluster, 1);
    cluster.lose_in_flight();
    for follower in [2, 3] {
        let (previous, entries) = (EntryId::new(1, 1), run_after(1, &[2]));
        let message = Message::AppendRequest { previous, entries, commit: LogIndex::ZERO };
        cluster.step(envelope(1, follower, 4, message));
    }
    cluster.deliver(|m| kind(m) == "append_accepted");
    cluster.lose_in_flight();
    cluster
}

/// Elects this server. The messages that it then sends stay on the network.
fn stand(cluster: &mut Cluster, id: u64) {
    cluster.on(id, RawNode::campaign).unwrap();
    cluster.deliver(|m| kind(m) == "vote_request");
    cluster.deliver(|m| kind(m) == "vote_response");
    assert!(cluster.leads(id));
}

/// (a): the leader's entry on two of five servers is not committed.
#[test]
fn figure_8a_entry_on_minority_is_not_committed() {
    let cluster = frame_a();
    assert_eq!((cluster.terms(1), cluster.terms(2), cluster.terms(3)), (vec![1, 2], vec![1, 2], vec![1]));
    assert_eq!((cluster.term(1), cluster.committed(1)), (2, 0));
}

/// (b): a server without that entry is elected by others that do not have it either.
#[test]
fn figure_8b_server_without_entry_is_elected() {
    let cluster = frame_b();
    assert_eq!((cluster.terms(5), cluster.term(5)), (vec![1, 3], 3));
    assert!(cluster.leads(5));
}

/// (c): now a majority has the old entry, but the leader of a later term does not treat it as committed.
#[test]
fn figure_8c_old_entry_on_majority_is_not_committed() {
    let cluster = frame_c();
    assert_eq!(
        (cluster.terms(1), cluster.terms(2), cluster.terms(3)),
        (vec![1, 2, 4], vec![1, 2], vec![1, 2])
    );
    assert_eq!((cluster.term(1), cluster.committed(1)), (4, 0));
}

/// (d): the reason is that S5 can still be elected, and replace the entry everywhere.
#[test]
fn figure_8d_old_entry_on_majority_may_be_replaced() {
    let mut cluster = frame_c();
    cluster.crash(1);
    cluster.restart_with(5, 4, None, 0);
    cluster.elect(5);
    cluster.restart(1);
    cluster.pass(5);
    for id in 1..=5 {
        assert_eq!(cluster.terms(id), [1, 3, 5], "S{id}");
    }
    cluster.assert_agreement();
}

/// (e): as soon as a majority also has an entry of the leader's own term, both are committed, and S5 cannot
/// be elected.
#[test]
fn figure_8e_current_term_entry_protects_old_entry() {
    let mut cluster = frame_c();
    cluster.isolate(4);
    cluster.pass(5);
    assert_eq!((cluster.terms(3), cluster.committed(1)), (vec![1, 2, 4], 3));
    cluster.crash(1);
    cluster.heal();
    cluster.restart_with(5, 4, None, 0);
    cluster.on(5, RawNode::campaign).unwrap();
    cluster.settle();
    assert!(!cluster.leads(5));
    assert_eq!(cluster.terms(3), [1, 2, 4]);
}
