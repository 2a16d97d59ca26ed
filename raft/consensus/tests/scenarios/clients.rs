//! Proposal outcomes, as reported to clients.

use harness::{Cluster, envelope, kind};
use quorate_consensus::{
    ChangeStep, ConfChange, EntryId, ForwardId, ForwardOutcome, Message, NodeId, Proposal, ProposeError,
    Proposed, RawNode, StepError, Term,
};

fn outcomes(cluster: &mut Cluster, id: u64) -> Vec<ForwardOutcome> {
    cluster.node(id).forwards.drain(..).map(|forward| forward.outcome).collect()
}

/// A client received the error "no leader", which suggests that nothing has happened. But its write was
/// committed later.
/// <https://github.com/RedisLabs/redisraft/issues/23>
#[test]
fn forward_outcome_is_unknown_after_leader_loss() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(3, "from n3");
    cluster.deliver(|m| kind(m) == "propose");
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.crash(1);
    cluster.lose_in_flight();
    cluster.pass(60);
    assert_eq!(cluster.applied(2), ["from n3"], "n2 had it, and leads");
    // Unless n3 has learned of the commit, it must not report an outcome as certain.
    assert!(!outcomes(&mut cluster, 3).contains(&ForwardOutcome::Rejected));
    let mut cut_off = Cluster::of(3);
    cut_off.elect(1);
    cut_off.isolate(3);
    cut_off.propose(3, "on its way to nowhere");
    cut_off.pass(40);
    assert_eq!(outcomes(&mut cut_off, 3), [ForwardOutcome::Unknown]);
}

/// A rejected proposal never appears in the log, and an accepted one does.
#[test]
fn rejections_are_final_and_reported() {
    let mut cluster = Cluster::with_config(3, |config| config.max_uncommitted_bytes = 1);
    assert_eq!(cluster.on(1, |raw| raw.propose("a")), Err(ProposeError::NoLeader));
    cluster.elect(1);
    cluster.isolate(2);
    cluster.node(1).raw().propose("fills the leader").unwrap();
    cluster.propose(3, "refused");
    let twice: Vec<_> = cluster.network.in_flight.iter().cloned().collect();
    cluster.deliver(|m| kind(m) == "propose");
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 3), [ForwardOutcome::Rejected]);
    twice.into_iter().for_each(|message| cluster.step(message));
    cluster.settle();
    assert_eq!(cluster.applied(1), ["fills the leader"]);
}

/// If the leader is lost before a forwarded proposal is sent, the proposal cannot be in any log. The client
/// therefore gets an immediate, definite rejection.
#[test]
fn unsent_forward_is_rejected_after_leader_loss() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.node(3).raw().propose("kept back").unwrap();
    cluster.on(3, RawNode::forget_leader);
    assert_eq!(outcomes(&mut cluster, 3), [ForwardOutcome::Rejected]);
}

/// The follower may have a greater size limit for proposals than its leader, and a malicious peer may forward
/// anything. The leader applies its own limits.
#[test]
fn leader_enforces_its_limits_on_forwarded_proposals() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let limit = quorate_consensus::Config::new(NodeId(1)).max_entry_bytes;
    let passed_on = |origin, size: usize| {
        let context = ForwardId { origin: NodeId(origin), sequence: 1 }.to_context();
        let proposal = Proposal { context, ..Proposal::command(vec![0; size].into()) };
        envelope(3, 1, 1, Message::Propose { proposals: vec![proposal], order: None })
    };
    let last = cluster.node(1).status().last_index;
    cluster.step(passed_on(2, 1));
    cluster.step(passed_on(3, limit));
    assert_eq!(cluster.node(1).status().last_index, last);
    let rejected = |m: &quorate_consensus::Envelope| matches!(&m.message, Message::ProposeRejected { sequences, .. } if *sequences == [1]);
    assert!(cluster.network.in_flight.iter().any(rejected));
}

/// A follower forwarded a proposal to the leader, and the message arrived twice. The command was appended
/// twice.
/// <https://github.com/RedisLabs/redisraft/issues/13>
#[test]
fn duplicate_forward_is_appended_once() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(3, "once");
    let message = cluster.network.take(|m| kind(m) == "propose").pop().unwrap();
    for _ in 0..3 {
        cluster.step(message.clone());
    }
    cluster.settle();
    assert_eq!(cluster.applied(1), ["once"]);
    assert_eq!(outcomes(&mut cluster, 3), [ForwardOutcome::Appended(EntryId::new(1, 2))]);
}

/// A delayed copy arrives at the leader of another term, which must not append it.
#[test]
fn forward_from_earlier_term_is_dropped() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(3, "for n1 in term 1");
    let message = cluster.network.take(|m| kind(m) == "propose").pop().unwrap();
    cluster.tick(1, 20);
    cluster.tick(2, 10);
    cluster.tick(3, 10);
    cluster.lose_in_flight();
    cluster.elect(1);
    cluster.step(message);
    cluster.settle();
    assert_eq!((cluster.term(1), cluster.applied(1).len()), (2, 0));
}

/// A restarted follower may use lower sequence numbers than before. The leader must not treat its forwarded proposals
/// as duplicates.
#[test]
fn proposals_of_a_restarted_follower_are_accepted() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let mut expected = Vec::new();
    for life in 0..10 {
        let text = format!("life {life}");
        let proposed = cluster.propose(3, &text);
        assert!(matches!(proposed, Proposed::Forwarded(_)));
        let copies: Vec<_> = cluster.network.in_flight.iter().cloned().collect();
        cluster.settle();
        cluster.crash(3);
        cluster.restart(3);
        cluster.pass(2);
        // Delayed copies of proposals from before the restart are still recognized.
        copies.into_iter().for_each(|message| cluster.step(message));
        expected.push(text);
    }
    cluster.settle();
    assert_eq!(cluster.applied(1), expected);
}

/// A node passed messages addressed to itself to the transport, which could not deliver them or delivered
/// them in an endless loop.
/// <https://github.com/etcd-io/raft/commit/f215eff>
#[test]
fn node_never_sends_to_itself() {
    // The harness network rejects such messages, so the simulation checks this too.
    for size in 1..=3 {
        let mut cluster = Cluster::of(size);
        cluster.elect(1);
        for id in 1..=size {
            cluster.propose(id, "a");
            cluster.read(id);
            cluster.settle();
        }
        assert_eq!(cluster.node(1).reads.len(), 1);
        cluster.on(1, |raw| raw.transfer_leader(NodeId(1))).unwrap_err();
        cluster.on(size, |raw| raw.transfer_leader(NodeId(size))).ok();
        cluster.pass(2);
        let leader = cluster.leader().unwrap();
        let change = ConfChange::single(ChangeStep::AddVoter(NodeId(9)));
        cluster.on(leader, |raw| raw.propose_conf_change(&change)).unwrap();
        cluster.pass(2);
        cluster.on(leader, RawNode::step_down);
        cluster.pass(40);
        assert_eq!(cluster.leader().is_some(), size > 1, "n9 does not run");
    }
    // A node that receives such a message returns an error.
    let mut cluster = Cluster::of(3);
    cluster.step(envelope(1, 1, 1, Message::VoteResponse { granted: true, committed: None }));
    assert!(matches!(cluster.rejected.pop(), Some(StepError::Misdirected { .. })));
}

#[test]
fn term_beyond_the_maximum_is_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.step(envelope(2, 1, u64::MAX, Message::TimeoutNow));
    assert!(matches!(cluster.rejected.pop(), Some(StepError::TermOverflow { .. })));
}

#[test]
fn size_limit_includes_the_documented_overhead() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for (id, overhead) in [(1, 48), (2, 65)] {
        let largest = cluster.node(id).config().max_entry_bytes - overhead;
        assert!(cluster.on(id, |raw| raw.propose(vec![0; largest + 1])).is_err(), "n{id}");
        assert!(cluster.on(id, |raw| raw.propose(vec![0; largest])).is_ok(), "n{id}");
    }
}

#[test]
fn membership_change_that_fits_no_message_is_rejected() {
    let mut cluster = Cluster::with_config(3, |config| config.max_entry_bytes = 1);
    cluster.elect(1);
    let add = ConfChange::single(ChangeStep::AddLearner(NodeId(4)));
    let large = ConfChange { context: vec![0; 1 << 20].into(), ..add.clone() };
    let error = cluster.try_change(1, &large).unwrap_err();
    assert!(error.to_string().contains("raise max_entry_bytes"), "{error}");
    assert!(cluster.try_change(1, &add).is_ok(), "it fits into max_message_bytes");
}

/// A leader computed a command from its current state. Before the command was appended, another node led
/// for a while and changed the state, and then the first node was elected again. The outdated command
/// overwrote the other leader's changes.
/// <https://github.com/nats-io/nats-server/issues/8370>
///
/// A proposal can be limited to one term, with `RawNode::propose_in_term` or `Handle::propose_in_term`.
#[test]
fn propose_in_term_rejects_stale_term() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = Term(cluster.term(1));
    for (former, next) in [(1, 2), (2, 1)] {
        cluster.succeed(former, next);
        cluster.propose(next, "changes the state");
        cluster.settle();
        cluster.heal();
        cluster.pass(2);
    }
    assert!(cluster.leads(1) && cluster.term(1) > term.0);
    for id in 1..=3 {
        let late = cluster.on(id, |raw| raw.propose_in_term(term, "from what was there before"));
        assert_eq!(late, Err(ProposeError::NotLeaderInTerm { term }));
    }
    let term = Term(cluster.term(1));
    let elsewhere = cluster.on(2, |raw| raw.propose_in_term(term, "passed on"));
    assert_eq!(elsewhere, Err(ProposeError::NotLeaderInTerm { term }), "another leader never gets it");
    assert!(cluster.on(1, |raw| raw.propose_in_term(term, "worked out anew")).is_ok());
    cluster.settle();
    assert_eq!(cluster.applied(3), ["changes the state", "changes the state", "worked out anew"]);
}
