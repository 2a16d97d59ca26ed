//! Figure 2, RequestVote RPC and AppendEntries RPC: the requests and their responses.

use harness::{Cluster, envelope, run_after};
use quorate_consensus::{Entries, EntryId, Message, RawNode, StateRole};

use crate::messages::{append, empty_append, no_pre_vote, vote_request};

/// Either RPC, 1: a request with a stale term is rejected, and the response carries the newer term.
/// Deviation: a stale append is rejected with a heartbeat response.
#[test]
fn request_with_stale_term_is_rejected() {
    for request in [
        empty_append(),
        vote_request(EntryId::new(9, 9)),
        Message::PreVoteRequest { last: EntryId::ZERO, priority: 0, committed: None },
    ] {
        let mut cluster = Cluster::with_logs(&[&[1, 5], &[1], &[1]]);
        cluster.step(envelope(2, 1, 3, request));
        let said = cluster.take_sent();
        assert!(said.len() == 1 && said[0].starts_with("n1@5 → n2"), "{said:?}");
        assert!(!said[0].contains("Accepted") && !said[0].contains("granted=true"), "{said:?}");
        assert_eq!((cluster.term(1), cluster.terms(1)), (5, vec![1, 5]));
    }
}

/// RequestVote, arguments: the candidate's term and itself, and the index and term of its last entry.
#[test]
fn vote_request_carries_term_candidate_and_last_entry() {
    let mut cluster = Cluster::with_logs_and_config(&[&[1, 3], &[]], |config| config.pre_vote = false);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!(cluster.take_sent(), ["n1@4 → n2 VoteRequest last=2@3"]);
}

/// RequestVote, results: the term, from which a candidate learns that its own term is old.
#[test]
fn candidate_learns_a_newer_term_from_a_rejection() {
    let mut cluster = no_pre_vote(3);
    cluster.restart_with(2, 6, None, 0);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.deliver(|m| m.to.0 == 2);
    cluster.deliver(|m| m.to.0 == 1);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 6));
}

/// RequestVote 2: a candidate that asks again gets the same vote again.
#[test]
fn vote_is_given_again_to_the_same_candidate() {
    let mut cluster = Cluster::of(3);
    for _ in 0..2 {
        cluster.step(envelope(2, 1, 1, vote_request(EntryId::ZERO)));
        assert_eq!(cluster.take_sent(), ["n1@1 → n2 VoteResponse granted=true"]);
    }
}

/// RequestVote 2: if the voter has already voted for another candidate, it refuses, however recent the second
/// candidate's log is.
#[test]
fn vote_is_granted_to_the_first_candidate_only() {
    let mut cluster = Cluster::of(3);
    cluster.step(envelope(2, 1, 1, vote_request(EntryId::ZERO)));
    cluster.step(envelope(3, 1, 1, vote_request(EntryId::new(1, 9))));
    cluster.step(envelope(3, 1, 2, vote_request(EntryId::new(1, 9))));
    let expected = [
        "n1@1 → n2 VoteResponse granted=true",
        "n1@1 → n3 VoteResponse granted=false",
        "n1@2 → n3 VoteResponse granted=true",
    ];
    assert_eq!(cluster.take_sent(), expected);
}

/// AppendEntries, arguments: the entry before the new ones, the new ones, and the leader's commit index.
#[test]
fn append_carries_previous_id_entries_and_commit() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    let said = cluster.take_sent();
    assert!(said[0].starts_with("n1@1 → n2 AppendRequest previous=1@1 entries="), "{said:?}");
    assert!(said[0].contains("2@1") && said[0].ends_with("commit=1"), "{said:?}");
}

/// AppendEntries, results: the term, from which a leader learns that it was replaced.
#[test]
fn leader_learns_a_newer_term_from_a_rejection() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.restart_with(2, 6, None, 0);
    cluster.propose(1, "a");
    cluster.settle();
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 6));
}

/// AppendEntries 2: a follower that does not have the previous entry refuses the append.
#[test]
fn append_is_rejected_where_the_previous_entry_differs() {
    let cases = [
        (EntryId::ZERO, "AppendAccepted matched=0"),
        (EntryId::new(1, 1), "AppendAccepted matched=1"),
        (EntryId::new(2, 2), "AppendAccepted matched=2"),
        (EntryId::new(1, 2), "AppendRejected rejected=2 hint=1@1"),
        (EntryId::new(3, 2), "AppendRejected rejected=2 hint=2@2"),
        (EntryId::new(3, 3), "AppendRejected rejected=3 hint=2@2"),
    ];
    for (previous, expected) in cases {
        let mut cluster = Cluster::with_logs(&[&[1, 2], &[], &[]]);
        cluster.step(append(1, 4, previous, Entries::EMPTY, 0));
        assert_eq!(cluster.take_sent(), [format!("n1@4 → n2 {expected}")]);
    }
}

/// AppendEntries 2: a refused append changes neither the log nor the commit index.
#[test]
fn rejected_append_changes_nothing() {
    let mut cluster = Cluster::with_logs(&[&[1, 2], &[], &[]]);
    cluster.step(append(1, 4, EntryId::new(3, 3), run_after(3, &[4]), 4));
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1, 2], 0));
}

/// AppendEntries 3 and 4: a conflicting entry is deleted with all entries after it. Entries that are equal
/// stay.
#[test]
fn only_conflicting_entries_are_deleted() {
    let cases: [(EntryId, &[u64], &[u64]); 6] = [
        (EntryId::new(2, 2), &[3], &[1, 2, 3]),
        (EntryId::new(1, 1), &[3, 4], &[1, 3, 4]),
        (EntryId::ZERO, &[1], &[1, 2]),
        (EntryId::ZERO, &[3], &[3]),
        (EntryId::new(1, 1), &[2, 3], &[1, 2, 3]),
        (EntryId::new(1, 1), &[], &[1, 2]),
    ];
    for (previous, new, expected) in cases {
        let mut cluster = Cluster::with_logs(&[&[1, 2], &[], &[]]);
        cluster.step(append(1, 4, previous, run_after(previous.index.0, new), 0));
        assert_eq!(cluster.terms(1), expected, "{new:?} after {previous}");
    }
}

/// AppendEntries 4: the follower acknowledges only entries up to the last one in the request, even if its own
/// log is longer.
#[test]
fn acknowledgement_stops_at_last_new_entry() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1, 1], &[], &[]]);
    cluster.step(append(1, 1, EntryId::new(1, 1), run_after(1, &[1]), 0));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=2"]);
}

/// AppendEntries 5: the follower takes the leader's commit index, but not beyond the last new entry.
#[test]
fn commit_index_stops_at_the_last_new_entry() {
    for (new, commit, expected) in [(&[1, 1][..], 2, 2), (&[1, 1], 9, 3), (&[], 9, 1), (&[1], 1, 1)] {
        let mut cluster = Cluster::with_logs(&[&[1, 1, 1, 1], &[], &[]]);
        cluster.step(append(1, 1, EntryId::new(1, 1), run_after(1, new), commit));
        assert_eq!(cluster.committed(1), expected, "{new:?} and commit {commit}");
    }
}
