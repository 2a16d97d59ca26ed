//! Chapter 4.1: single-server membership changes.

use harness::{Cluster, envelope, run_after};
use quorate_consensus::{
    ChangeStep::{AddLearner, AddVoter, Remove},
    ConfChange, ConfChangeError, EntryId, LogIndex, Message, NodeId, RawNode, StateRole,
};

use crate::messages::{ELECTION, append, vote_request};

/// 4.1: a change of one server needs no joint configuration, because the old and new majorities overlap.
#[test]
fn single_voter_change_skips_joint_consensus() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    for (step, expected) in [
        (AddVoter(NodeId(4)), "voters=[n1 n2 n3 n4]"),
        (Remove(NodeId(2)), "voters=[n1 n3 n4]"),
        (AddLearner(NodeId(2)), "voters=[n1 n3 n4] learners=[n2]"),
    ] {
        cluster.change_by(1, step);
        assert_eq!(cluster.membership(1), expected);
    }
}

/// 4.1: with four voters, a majority consists of three.
#[test]
fn added_voter_counts() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.change_by(1, AddVoter(NodeId(4)));
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to.0 == 2);
    cluster.deliver(|m| m.to.0 == 1);
    assert_eq!(cluster.applied(1).len(), 0, "two of four");
    cluster.deliver(|m| m.to.0 == 4);
    cluster.deliver(|m| m.to.0 == 1);
    assert_eq!(cluster.applied(1), ["a"]);
}

/// 4.1: a removed voter does not count any more, and gets no more entries.
#[test]
fn removed_voter_neither_counts_nor_receives() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.change_by(1, Remove(NodeId(3)));
    let ignored = cluster.status(1).ignored;
    cluster.propose(1, "a");
    assert!(cluster.network.in_flight.iter().all(|m| m.to.0 == 2));
    cluster.step(envelope(3, 1, 1, Message::AppendAccepted { matched: LogIndex(4) }));
    assert_eq!((cluster.applied(1).len(), cluster.status(1).ignored), (0, ignored + 1));
}

/// 4.1: a second change is refused until the first one is committed and, here, also applied.
#[test]
fn second_change_waits_for_the_first() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.try_change(1, &ConfChange::single(AddVoter(NodeId(4)))).unwrap();
    let second = ConfChange::single(AddVoter(NodeId(5)));
    assert!(matches!(cluster.try_change(1, &second), Err(ConfChangeError::InFlight { .. })));
    cluster.settle();
    assert!(cluster.try_change(1, &second).is_ok());
}

/// 4.1, as corrected after publication: a leader makes no change before it has committed an entry of its own
/// term.
#[test]
fn change_waits_for_commit_in_current_term() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.lose("append_accepted");
    cluster.elect(1);
    let change = ConfChange::single(AddVoter(NodeId(4)));
    assert_eq!(cluster.try_change(1, &change), Err(ConfChangeError::TermNotCommitted));
    cluster.heal();
    cluster.pass(5);
    assert!(cluster.try_change(1, &change).is_ok());
}

/// 4.1: two successive leaders cannot make different changes to the same configuration.
#[test]
fn change_of_a_deposed_leader_is_replaced() {
    let mut cluster = Cluster::with_spares(4, 1);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.try_change(1, &ConfChange::single(AddVoter(NodeId(5)))).unwrap();
    cluster.expire_leader_timeout(&[2, 3, 4]);
    cluster.elect(2);
    cluster.change_by(2, Remove(NodeId(1)));
    assert_eq!(cluster.membership(2), "voters=[n2 n3 n4]");
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3 n4]", "its own change never came into force");
}

/// 4.1: only a leader changes the membership.
#[test]
fn follower_rejects_a_change() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let rejected = cluster.try_change(2, &ConfChange::single(Remove(NodeId(3))));
    assert_eq!(rejected, Err(ConfChangeError::NotLeader { leader: Some(NodeId(1)) }));
}

/// 4.1: a server accepts appends from a leader that is not in its configuration. Otherwise, no server could
/// ever be added.
#[test]
fn append_from_unknown_leader_is_accepted() {
    let mut cluster = Cluster::of(1);
    cluster.step(append(1, 3, EntryId::ZERO, run_after(0, &[3]), 0));
    assert_eq!((cluster.terms(1), cluster.status(1).leader), (vec![3], Some(NodeId(2))));
}

/// 4.1: a server also votes for a candidate that is not in its configuration, because it may not know about
/// the change yet. Deviation: only if the candidate knows a committed entry that is not applied here, because
/// the change could be this entry.
#[test]
fn unknown_candidate_gets_a_vote() {
    for (committed, said) in [
        (Some(EntryId::new(1, 7)), "n1@2 → n9 VoteResponse granted=true"),
        (None, "n1@2 → n9 VoteResponse granted=false"),
    ] {
        let mut cluster = Cluster::of(3);
        let last = EntryId::new(1, 9);
        let request = Message::VoteRequest { last, priority: 0, committed, transfer: false };
        cluster.step(envelope(9, 1, 2, request));
        assert_eq!(cluster.take_sent(), [said]);
    }
}

/// 4.1: a server votes when it is asked, even if it is not a voter in its own configuration.
#[test]
fn server_outside_its_configuration_votes_when_asked() {
    let mut cluster = Cluster::with_learners(2, 1);
    cluster.step(envelope(2, 3, 1, vote_request(EntryId::ZERO)));
    assert_eq!(cluster.take_sent(), ["n3@1 → n2 VoteResponse granted=true"]);
}

/// 4.1: a server that is not in its own configuration does not start elections.
#[test]
fn server_outside_its_configuration_does_not_campaign() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.change_by(1, Remove(NodeId(3)));
    // The removed server learns about its removal from a copy of the log.
    let notice = Message::CommitNotice { commit: LogIndex(2) };
    cluster.step(envelope(1, 3, 1, notice));
    assert_eq!(cluster.membership(3), "voters=[n1 n2]");
    cluster.tick(3, 10 * ELECTION);
    assert_eq!((cluster.role(3), cluster.take_sent().len()), (StateRole::Follower, 0));
}

/// 4.1. Deviation: since a change takes effect when it is applied, a server does not start an election before
/// it has applied all committed changes.
#[test]
fn node_with_an_unapplied_change_does_not_campaign() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.hold_writes(2);
    cluster.try_change(1, &ConfChange::single(AddVoter(NodeId(4)))).unwrap();
    cluster.settle();
    assert_eq!((cluster.committed(2), cluster.status(2).applied), (2, LogIndex(1)));
    let rejected = cluster.on(2, RawNode::campaign);
    assert!(matches!(rejected, Err(quorate_consensus::CampaignError::UnappliedChange)), "{rejected:?}");
}

/// 4.1: after all servers were restarted, they find the membership in their logs.
#[test]
fn membership_survives_full_cluster_restart() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.change_by(1, AddVoter(NodeId(4)));
    (1..=4).for_each(|id| cluster.crash(id));
    (1..=4).for_each(|id| cluster.restart(id));
    cluster.lose_in_flight();
    // Each node knows that the change is committed, and applies it before it starts an election.
    cluster.settle();
    cluster.elect(1);
    assert!((1..=4).all(|id| cluster.membership(id) == "voters=[n1 n2 n3 n4]"));
}
