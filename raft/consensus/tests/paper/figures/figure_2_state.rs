//! Figure 2, State: a server's persistent and volatile state, and its initial values.

use harness::{Cluster, envelope, kind, run_after};
use quorate_consensus::{EntryId, LogIndex, Message, NodeId, RawNode};

use crate::messages::{accepted, agreement, append, heartbeat, no_pre_vote, vote_request};

/// currentTerm: starts at 0, and never decreases.
#[test]
fn term_starts_at_zero_and_is_monotonic() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.term(1), 0);
    for (said, expected) in [(2, 2), (7, 7), (3, 7)] {
        cluster.step(envelope(2, 1, said, heartbeat(0)));
        assert_eq!(cluster.term(1), expected);
    }
}

/// votedFor: the candidate that got the vote in the current term, or none in a new term.
#[test]
fn vote_is_cleared_in_a_new_term() {
    let mut cluster = Cluster::of(3);
    cluster.step(envelope(2, 1, 1, vote_request(EntryId::ZERO)));
    assert_eq!(cluster.status(1).hard_state.vote, Some(NodeId(2)));
    cluster.step(envelope(3, 1, 2, heartbeat(0)));
    assert_eq!(cluster.status(1).hard_state.vote, None);
}

/// Persistent state is written before responding: a vote is sent after the vote and its term are durable.
#[test]
fn vote_is_durable_before_it_is_sent() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(envelope(2, 1, 4, vote_request(EntryId::ZERO)));
    assert_eq!(cluster.take_sent().len(), 0);
    cluster.finish_write(1);
    let hard_state = cluster.node(1).disk().hard_state();
    assert_eq!((hard_state.term.0, hard_state.vote), (4, Some(NodeId(2))));
    assert_eq!(cluster.take_sent(), ["n1@4 → n2 VoteResponse granted=true"]);
}

/// Persistent state is written before responding: entries are acknowledged after they are durable.
#[test]
fn entries_are_durable_before_they_are_acknowledged() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(append(1, 1, EntryId::ZERO, run_after(0, &[1, 1]), 0));
    assert_eq!((cluster.take_sent().len(), cluster.terms(1).len()), (0, 0));
    cluster.finish_write(1);
    assert_eq!(cluster.terms(1), [1, 1]);
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=2"]);
}

/// Persistent state is also written before a request: a candidate's vote for itself is durable before it asks
/// others.
#[test]
fn candidate_persists_vote_before_requesting_votes() {
    let mut cluster = no_pre_vote(3);
    cluster.hold_writes(1);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!(cluster.take_sent().len(), 0);
    cluster.finish_write(1);
    assert_eq!(cluster.node(1).disk().hard_state().vote, Some(NodeId(1)));
    assert_eq!(cluster.take_sent().len(), 2);
}

/// log[]: the first index is 1.
#[test]
fn first_entry_has_index_1() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    assert_eq!(cluster.last_on_disk(1), EntryId::new(1, 1));
}

/// commitIndex: starts at 0, and never decreases.
#[test]
fn commit_index_starts_at_zero_and_is_monotonic() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[], &[]]);
    assert_eq!(cluster.committed(1), 0);
    cluster.step(agreement(3));
    for (said, expected) in [(1, 1), (3, 3), (2, 3), (0, 3)] {
        cluster.step(envelope(2, 1, 1, heartbeat(said)));
        assert_eq!(cluster.committed(1), expected);
    }
}

/// lastApplied: is increased up to the commit index, and never beyond it.
#[test]
fn applied_index_never_exceeds_the_commit_index() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[], &[]]);
    cluster.step(agreement(3));
    for commit in 0..=3 {
        cluster.step(envelope(2, 1, 1, heartbeat(commit)));
        assert_eq!(
            (cluster.status(1).applied, cluster.node(1).machine.index().0),
            (LogIndex(commit), commit)
        );
    }
}

/// nextIndex[]: starts just after the leader's last entry, so the first append follows this entry.
#[test]
fn next_index_starts_after_leaders_last_entry() {
    let mut cluster = Cluster::with_logs(&[&[1, 1], &[], &[]]);
    cluster.on(1, RawNode::campaign).unwrap();
    while cluster.deliver(|m| kind(m).contains("vote")) > 0 {}
    let appends = cluster.network.take(|m| kind(m) == "append_request");
    assert_eq!(appends.len(), 2);
    for envelope in appends {
        let Message::AppendRequest { previous, .. } = envelope.message else { continue };
        assert_eq!(previous, EntryId::new(1, 2));
    }
}

/// matchIndex[]: starts at 0, and never decreases.
#[test]
fn match_index_starts_at_zero_and_is_monotonic() {
    let mut cluster = Cluster::with_logs(&[&[1, 1], &[1, 1], &[1, 1]]);
    cluster.lose("append_accepted");
    cluster.elect(1);
    assert_eq!(cluster.progress(1, 2).matched, LogIndex(0), "although it holds all");
    for (said, expected) in [(2, 2), (3, 3), (1, 3)] {
        cluster.step(envelope(2, 1, 2, accepted(said)));
        assert_eq!(cluster.progress(1, 2).matched, LogIndex(expected));
    }
}

/// After each election, the leader initializes its data about the followers again.
#[test]
fn leader_resets_follower_progress_after_each_election() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    assert_eq!(cluster.progress(1, 2).matched, LogIndex(1));
    cluster.on(1, RawNode::step_down);
    assert_eq!(cluster.status(1).progress, []);
    cluster.expire_leader_timeout(&[1, 2, 3]);
    cluster.lose("append_accepted");
    cluster.elect(1);
    assert_eq!(cluster.progress(1, 2).matched, LogIndex(0));
}
