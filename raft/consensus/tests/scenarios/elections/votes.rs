//! Voting while the voter's log or leader is changing.

use harness::{Cluster, envelope, run_after};
use quorate_consensus::{Entries, EntryId, Envelope, LogIndex, Message, RawNode, StateRole};

const ELECTION: u32 = 10;

fn vote_request(from: u64, to: u64, term: u64, last: EntryId) -> Envelope {
    envelope(from, to, term, Message::VoteRequest { last, priority: 0, committed: None, transfer: false })
}

fn append(from: u64, to: u64, term: u64, previous: EntryId, entries: Entries) -> Envelope {
    envelope(from, to, term, Message::AppendRequest { previous, entries, commit: LogIndex::ZERO })
}

/// A candidate lost an election, became a follower of the winner in the same term, and forgot that it had
/// voted for itself. When a delayed vote request arrived, it voted a second time, and the term had two
/// leaders.
/// <https://github.com/microsoft/CCF/issues/8094>
/// <https://github.com/nats-io/nats-server/issues/7698>
#[test]
fn candidate_that_lost_remembers_its_vote() {
    let mut cluster =
        Cluster::with_logs_and_config(&[&[1], &[1, 1, 1], &[1, 1]], |config| config.pre_vote = false);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 2));
    // n2 has won the election. Its log is longer, so the follower has to reject the append.
    cluster.step(append(2, 1, 2, EntryId::new(1, 3), Entries::EMPTY));
    assert_eq!(cluster.role(1), StateRole::Follower);
    let rejects = |cluster: &mut Cluster, when: &str| {
        cluster.take_sent();
        cluster.step(vote_request(3, 1, 2, EntryId::new(1, 2)));
        assert_eq!(cluster.take_sent(), ["n1@2 → n3 VoteResponse granted=false"], "{when}");
    };
    rejects(&mut cluster, "while it follows n2");
    cluster.on(1, RawNode::forget_leader);
    rejects(&mut cluster, "when it follows nobody");
    cluster.crash(1);
    cluster.restart(1);
    rejects(&mut cluster, "when it has started again");
}

/// A voter compared the candidate's log only with the entries on its own disk, while another entry was
/// still being written. It then acknowledged this entry to the old leader, and also voted for a candidate
/// that did not have it.
/// <https://github.com/nats-io/nats-server/issues/6072>
#[test]
fn vote_considers_unpersisted_entries() {
    for append_comes_first in [true, false] {
        // Without CheckQuorum, a node votes even if it hears from a leader.
        let mut cluster = Cluster::with_logs_and_config(&[&[1, 1], &[1, 1, 1], &[1, 1]], |config| {
            config.check_quorum = false;
        });
        cluster.hold_writes(1);
        let old_leader = append(2, 1, 1, EntryId::new(1, 2), run_after(2, &[1]));
        let candidate = vote_request(3, 1, 2, EntryId::new(1, 2));
        let messages = if append_comes_first { [old_leader, candidate] } else { [candidate, old_leader] };
        // The node receives both messages before it creates the next Ready.
        messages.into_iter().for_each(|message| cluster.node(1).raw().step(message).unwrap());
        cluster.process(1);
        cluster.finish_writes(1);
        let said = cluster.take_sent();
        let has_said = |what: &str| said.iter().any(|line| line.ends_with(what));
        let (acknowledged, granted) = (has_said("AppendAccepted matched=3"), has_said("granted=true"));
        assert_eq!((acknowledged, granted), (append_comes_first, !append_comes_first), "{said:?}");
    }
}

/// A follower ignored appends that it had to reject when it checked whether its leader was alive. It kept
/// sending pre-vote requests although the leader was healthy.
/// <https://github.com/redpanda-data/redpanda/issues/30817>
#[test]
fn rejected_appends_count_as_contact_with_the_leader() {
    let mut cluster = Cluster::of(3);
    for _ in 0..10 * ELECTION {
        cluster.tick(3, 1);
        cluster.step(append(1, 3, 1, EntryId::new(1, 100), Entries::EMPTY));
        assert_eq!(cluster.take_sent(), ["n3@1 → n1 AppendRejected rejected=100 hint=0@0"]);
    }
}
