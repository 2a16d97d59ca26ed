//! Figure 2, Rules for Servers: what a server does in each role.

use harness::{Cluster, envelope, kind};
use quorate_consensus::{EntryId, LogIndex, Message, ProgressState, RawNode, StateRole};

use crate::messages::{
    ELECTION, accepted, agreement, empty_append, heartbeat, no_pre_vote, vote, vote_request,
};

/// All servers: committed entries are applied, in the order of the log.
#[test]
fn committed_entries_are_applied_in_order() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[], &[]]);
    cluster.step(agreement(3));
    cluster.step(envelope(2, 1, 1, heartbeat(3)));
    assert_eq!(cluster.applied(1), ["1@1", "2@1", "3@1"]);
}

/// All servers: if any message contains a newer term, the server adopts it and becomes a follower.
#[test]
fn newer_term_turns_every_role_into_a_follower() {
    let messages = [
        empty_append(),
        vote_request(EntryId::new(9, 9)),
        vote(false),
        accepted(0),
        Message::AppendRejected { rejected: LogIndex(1), hint: EntryId::ZERO },
        heartbeat(0),
        Message::HeartbeatResponse { echo: quorate_consensus::Bytes::new(), applied: None },
        Message::PreVoteResponse { granted: false, committed: None },
    ];
    for message in messages {
        for role in [StateRole::Follower, StateRole::PreCandidate, StateRole::Candidate, StateRole::Leader] {
            let mut cluster = Cluster::with_config(3, |config| {
                (config.pre_vote, config.check_quorum) = (role == StateRole::PreCandidate, false);
            });
            if role != StateRole::Follower {
                cluster.on(1, RawNode::campaign).unwrap();
            }
            if role == StateRole::Leader {
                cluster.settle();
            }
            assert_eq!(cluster.role(1), role);
            cluster.step(envelope(2, 1, 7, message.clone()));
            assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 7), "{message}");
        }
    }
}

/// Followers: they answer requests, and send nothing else.
#[test]
fn follower_sends_only_responses() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.tick(2, ELECTION - 1);
    assert_eq!(cluster.take_sent().len(), 0);
    cluster.step(envelope(1, 2, 1, heartbeat(0)));
    assert_eq!(cluster.take_sent(), ["n2@1 → n1 HeartbeatResponse"]);
}

/// Followers: an append from the current leader restarts the election timer, and one from an old leader does
/// not.
#[test]
fn only_the_current_leader_restarts_the_timer() {
    for (term, stays) in [(3, true), (2, false)] {
        let mut cluster = Cluster::with_logs(&[&[3], &[3], &[3]]);
        for _ in 0..10 {
            cluster.tick(1, ELECTION / 2);
            cluster.step(envelope(2, 1, term, empty_append()));
        }
        assert_eq!(cluster.role(1) == StateRole::Follower, stays, "hears from a leader of term {term}");
    }
}

/// Followers: granting a vote restarts the election timer, and refusing one does not.
#[test]
fn granted_vote_restarts_the_timer() {
    for (last, waits) in [(EntryId::new(1, 1), true), (EntryId::ZERO, false)] {
        // The test ends one tick before the longest possible timeout.
        let mut stood = 0;
        for seed in 0..20 {
            let mut cluster = Cluster::with_logs(&[&[1], &[], &[]]).with_seeds(|_| seed);
            cluster.tick(1, ELECTION - 1);
            cluster.step(envelope(2, 1, 1, vote_request(last)));
            cluster.tick(1, ELECTION - 1);
            stood += usize::from(cluster.role(1) != StateRole::Follower);
        }
        assert_eq!(stood == 0, waits, "{stood} of 20 stood");
    }
}

/// Candidates: at the beginning of an election, a candidate increments its term, votes for itself, and asks
/// all others for their votes. It does so in parallel, without waiting for responses (§5.2).
#[test]
fn candidate_votes_for_itself_and_asks_all_others() {
    let mut cluster = no_pre_vote(3);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 1));
    assert_eq!(cluster.node(1).disk().hard_state().vote, Some(quorate_consensus::NodeId(1)));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 VoteRequest last=0@0", "n1@1 → n3 VoteRequest last=0@0"]);
}

/// Candidates: at the beginning of an election, the election timer restarts.
#[test]
fn candidate_waits_a_whole_timeout_before_it_campaigns_again() {
    let mut cluster = no_pre_vote(3);
    cluster.tick(1, ELECTION - 1);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.tick(1, ELECTION - 1);
    assert_eq!(cluster.term(1), 1);
    cluster.tick(1, ELECTION);
    assert_eq!(cluster.term(1), 2);
}

/// Leaders: a new leader informs all other servers immediately. Deviation: it sends the append of its no-op
/// entry instead of an empty one.
#[test]
fn new_leader_sends_appends_to_all_followers_immediately() {
    let mut cluster = Cluster::of(5);
    cluster.on(1, RawNode::campaign).unwrap();
    while cluster.deliver(|m| kind(m).contains("vote")) > 0 {}
    assert!(cluster.leads(1));
    assert_eq!(cluster.network.take(|m| kind(m) == "append_request").len(), 4);
}

/// Leaders: an idle leader sends heartbeats to all followers, more often than any election timeout.
#[test]
fn idle_leader_sends_heartbeats() {
    let mut cluster = Cluster::with_config(3, |config| config.heartbeat_ticks = 3);
    cluster.elect(1);
    for _ in 0..3 {
        cluster.tick(1, 2);
        assert_eq!(cluster.take_sent().len(), 0);
        cluster.tick(1, 1);
        assert_eq!(cluster.network.take(|m| kind(m) == "heartbeat").len(), 2);
    }
}

/// Leaders: a client's command is appended to the leader's log, and answered when it is applied.
#[test]
fn command_is_appended_first_and_applied_later() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    assert_eq!((cluster.terms(1).len(), cluster.applied(1).len()), (2, 0));
    cluster.settle();
    assert_eq!(cluster.applied(1), ["a"]);
}

/// Leaders: if the leader's log reaches beyond a follower's nextIndex, the leader sends the entries from
/// there on.
#[test]
fn leader_sends_entries_from_the_next_index() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.propose(1, "a");
    assert_eq!(cluster.progress(1, 2).next, LogIndex(3));
    cluster.propose(1, "b");
    let sent = cluster.network.take(|m| kind(m) == "append_request");
    let previous = |m: &quorate_consensus::Envelope| {
        let Message::AppendRequest { previous, entries, .. } = &m.message else { return None };
        Some((previous.index.0, entries.len()))
    };
    assert_eq!(sent.iter().filter_map(previous).collect::<Vec<_>>(), [(1, 1), (2, 1)]);
}

/// Leaders: an accepted append advances nextIndex and matchIndex.
#[test]
fn accepted_append_moves_both_indexes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    let progress = cluster.progress(1, 2);
    assert_eq!((progress.matched, progress.next), (LogIndex(2), LogIndex(3)));
    assert!(matches!(progress.state, ProgressState::Replicate));
}

/// Leaders: a rejected append decreases nextIndex, and the leader tries again immediately.
#[test]
fn rejected_append_is_retried_with_a_lower_next_index() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[1], &[1, 1, 1]]);
    cluster.isolate(2);
    cluster.elect(1);
    cluster.heal();
    cluster.tick(1, 1);
    let rejection = Message::AppendRejected { rejected: LogIndex(3), hint: EntryId::new(1, 1) };
    cluster.lose_in_flight();
    cluster.step(envelope(2, 1, 2, rejection));
    let said = cluster.take_sent();
    assert!(said.len() == 1 && said[0].contains("AppendRequest previous=1@1"), "{said:?}");
}

/// Leaders: an entry of the leader's own term is committed as soon as a majority has it, and not earlier.
#[test]
fn current_term_entry_on_majority_is_committed() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.lose_in_flight();
    cluster.step(envelope(2, 1, 1, accepted(2)));
    assert_eq!(cluster.committed(1), 1, "two of five");
    cluster.step(envelope(3, 1, 1, accepted(2)));
    assert_eq!(cluster.committed(1), 2, "three of five");
}
