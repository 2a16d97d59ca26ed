//! Leadership transfers.

use harness::{Cluster, command, envelope, kind};
use quorate_consensus::{
    ChangeStep, ConfChange, ForwardOutcome, Message, NodeId, ProposeError, Proposed, TransferOutcome,
    Transition,
};

const ELECTION: u32 = 10;

fn transfer_to(cluster: &mut Cluster, to: u64) {
    cluster.on(1, |raw| raw.transfer_leader(NodeId(to))).unwrap();
}

fn outcomes(cluster: &mut Cluster) -> Vec<TransferOutcome> {
    cluster.node(1).transfers.drain(..).map(|transfer| transfer.outcome).collect()
}

/// The target of a leadership transfer was removed or became a learner. The transfer was not cancelled,
/// and the leader rejected proposals until the transfer timed out.
/// <https://github.com/etcd-io/etcd/issues/11326>
#[test]
fn transfer_aborts_when_target_is_demoted_or_removed() {
    for step in [ChangeStep::AddLearner(NodeId(2)), ChangeStep::Remove(NodeId(2))] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.lose("timeout_now");
        let change = ConfChange::of([step], Transition::Implicit);
        cluster.on(1, |raw| raw.propose_conf_change(&change)).unwrap();
        transfer_to(&mut cluster, 2);
        cluster.settle();
        assert_eq!(outcomes(&mut cluster), [TransferOutcome::NotVoter], "without a tick");
        cluster.propose(1, "a");
        cluster.settle();
        assert_eq!(cluster.applied(3), ["a"]);
    }
}

/// A transfer to a node that does not respond is cancelled, or redirected to another target.
#[test]
fn transfer_is_cancelled_or_redirected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(2);
    transfer_to(&mut cluster, 2);
    transfer_to(&mut cluster, 1);
    assert_eq!(outcomes(&mut cluster), [TransferOutcome::Cancelled]);
    assert!(cluster.on(1, |raw| raw.propose(command("a"))).is_ok(), "it leads as before");
    transfer_to(&mut cluster, 2);
    transfer_to(&mut cluster, 3);
    cluster.settle();
    assert_eq!(outcomes(&mut cluster), [TransferOutcome::Cancelled, TransferOutcome::Done]);
    assert!(cluster.leads(3));
}

/// The leader accepted new proposals during a leadership transfer. The target's log was therefore behind
/// again when it started its election, and it lost.
/// <https://github.com/redpanda-data/redpanda/issues/2606>
/// <https://github.com/hashicorp/raft/issues/581>
#[test]
fn transfer_succeeds_while_clients_keep_writing() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(2);
    let mut taken: Vec<_> = (0..10).map(|number| format!("before {number}")).collect();
    for text in &taken {
        cluster.propose(1, text);
    }
    cluster.settle();
    cluster.heal();
    transfer_to(&mut cluster, 2);
    let mut rejected = 0;
    // Clients propose a command after each delivery of messages, and after each tick.
    for number in 0..60 {
        let text = format!("during {number}");
        match cluster.on(1, |raw| raw.propose(command(&text))) {
            Ok(Proposed::Appended(_)) => taken.push(text),
            Ok(Proposed::Forwarded(_)) => {
                taken.push(text);
                break;
            }
            Err(_) => rejected += 1,
        }
        if number % 6 == 0 {
            cluster.tick(1, 1);
        }
        cluster.deliver(|_| true);
    }
    cluster.lose_in_flight();
    cluster.pass(3);
    assert!(cluster.leads(2) && cluster.term(2) == 2, "the first attempt succeeds");
    assert!(taken.len() > 10 && rejected > 0, "{} are taken, and {rejected} refused", taken.len());
    assert_eq!(cluster.applied(2), taken);
    cluster.assert_agreement();
}

/// The `TimeoutNow` message was lost, or the target crashed after receiving it. The cluster had no leader
/// for a long time.
/// <https://github.com/databendlabs/openraft/issues/2088>
/// <https://github.com/tikv/raft-rs/issues/144>
#[test]
fn transfer_tolerates_lost_timeout_now() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("timeout_now");
    transfer_to(&mut cluster, 2);
    cluster.pass(ELECTION);
    assert_eq!(outcomes(&mut cluster), [TransferOutcome::TimedOut]);
    assert!(cluster.leads(1) && cluster.term(1) == 1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.assert_agreement();

    cluster.heal();
    transfer_to(&mut cluster, 2);
    cluster.lose_in_flight();
    cluster.pass(1);
    assert!(cluster.leads(2), "it is said again");
    assert_eq!(outcomes(&mut cluster), [TransferOutcome::Done]);
}

/// The transfer target crashes after receiving `TimeoutNow`.
#[test]
fn cluster_recovers_when_transfer_target_crashes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    transfer_to(&mut cluster, 2);
    cluster.deliver(|m| kind(m) == "timeout_now");
    cluster.deliver(|m| kind(m) == "vote_request");
    cluster.crash(2);
    cluster.isolate(1);
    cluster.pass(2 * ELECTION + 1);
    assert_eq!(outcomes(&mut cluster), [TransferOutcome::TimedOut], "who asked is told");
    cluster.heal();
    cluster.pass(4 * ELECTION);
    assert!(cluster.leader().is_some());
}

/// Leadership was transferred to a node immediately after it had been promoted to a voter. The target, or
/// the nodes that it asked for votes, did not know about the promotion yet, and a node panicked.
/// <https://github.com/databendlabs/openraft/issues/1805>
/// <https://github.com/databendlabs/openraft/issues/1806>
/// <https://github.com/tikv/raft-rs/issues/165>
#[test]
fn transfer_to_newly_promoted_voter_succeeds() {
    let mut cluster = Cluster::with_learners(3, 1);
    cluster.elect(1);
    let promote = ConfChange::single(ChangeStep::AddVoter(NodeId(4)));
    cluster.on(1, |raw| raw.propose_conf_change(&promote)).unwrap();
    cluster.deliver(|_| true);
    cluster.deliver(|_| true);
    cluster.lose_in_flight();
    let knows = |cluster: &Cluster, id| cluster.status(id).membership.voters.contains(NodeId(4));
    assert_eq!([1, 2, 3, 4].map(|id| knows(&cluster, id)), [true, false, false, false]);
    transfer_to(&mut cluster, 4);

    // n4 knows that it is a voter when it receives the `TimeoutNow` message. n2 and n3 do not know it yet,
    // but vote for n4.
    cluster.tick(1, 1);
    for _ in 0..8 {
        cluster.deliver(|m| m.to == NodeId(4) || m.from == NodeId(4) && m.to == NodeId(1));
    }
    cluster.network.take(|m| m.from == NodeId(1));
    assert_eq!([2, 3, 4].map(|id| knows(&cluster, id)), [false, false, true]);
    let ignored = cluster.status(4).ignored;
    cluster.step(envelope(9, 4, 2, Message::VoteResponse { granted: true, committed: None }));
    assert_eq!(cluster.status(4).ignored, ignored + 1);
    cluster.settle();
    assert!(cluster.leads(4));
    cluster.pass(2);
    cluster.assert_agreement();
}

/// A `TimeoutNow` message arrived long after the leader had cancelled the transfer. The target started an
/// election with an old log, or was elected while the old leader still used its lease.
/// <https://github.com/tikv/raft-rs/issues/234>
/// <https://github.com/cockroachdb/cockroach/issues/130123>
///
/// The late message must do no more harm than an unnecessary election.
#[test]
fn late_timeout_now_is_safe() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    transfer_to(&mut cluster, 2);
    let late = cluster.network.take(|m| kind(m) == "timeout_now").pop().unwrap();
    cluster.lose("timeout_now");
    cluster.pass(ELECTION);
    assert_eq!(outcomes(&mut cluster), [TransferOutcome::TimedOut]);
    cluster.heal();
    cluster.network.cut(NodeId(1), NodeId(2));
    cluster.propose(1, "n2 lacks this");
    cluster.settle();
    cluster.heal();
    cluster.step(late.clone());
    cluster.settle();
    assert!(!cluster.leads(2), "who has it refuses n2");
    cluster.pass(6 * ELECTION);
    let (leader, term) = (cluster.leader(), cluster.term(3));
    assert!(leader.is_some());
    assert_eq!(cluster.applied(2), ["n2 lacks this"]);
    // The same message arrives again in another term, and is ignored.
    cluster.step(late);
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.term(3)), (leader, term));
}

/// Proposals that arrived during a leadership transfer were dropped, and their clients were never
/// answered.
/// <https://github.com/rabbitmq/ra/issues/228>
#[test]
fn proposals_during_a_transfer_are_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("timeout_now");
    transfer_to(&mut cluster, 2);
    let rejected = cluster.on(1, |raw| raw.propose(command("here")));
    assert_eq!(rejected, Err(ProposeError::TransferringLeadership { to: NodeId(2) }));
    cluster.propose(3, "passed on");
    cluster.settle();
    let forwards: Vec<_> = cluster.node(3).forwards.drain(..).map(|forward| forward.outcome).collect();
    assert_eq!(forwards, [ForwardOutcome::Rejected], "without a tick");
    cluster.pass(ELECTION);
    cluster.propose(1, "here, later");
    cluster.propose(3, "passed on, later");
    cluster.settle();
    assert_eq!(cluster.applied(1), ["here, later", "passed on, later"]);
}

/// A flag marked an election as requested by the leader, so that voters accept it although they still
/// hear from that leader. Two threads shared the flag, and an ordinary election used it by mistake.
/// <https://github.com/hashicorp/raft/issues/570>
#[test]
fn transfer_flag_applies_to_one_campaign() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    transfer_to(&mut cluster, 2);
    cluster.deliver(|m| kind(m) == "timeout_now");
    let said = cluster.take_sent();
    assert!(
        said.iter()
            .all(|line| line.ends_with("VoteRequest last=1@1 priority=highest committed=1@1 transfer")),
        "{said:?}"
    );
    cluster.tick(2, 2 * ELECTION);
    let said = cluster.take_sent();
    assert!(
        !said.is_empty() && said.iter().all(|line| line.ends_with("PreVoteRequest last=1@1 committed=1@1")),
        "{said:?}"
    );
}
