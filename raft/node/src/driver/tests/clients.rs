//! Tests for request outcomes when the leader steps down or the node stops.

use super::*;
use crate::driver::memory_budget::MemoryBudget;

#[test]
fn leaders_share_a_memory_budget_without_starving_an_idle_one() {
    let budget = MemoryBudget::of(2_000);
    let [mut busy, mut quiet] = [(); 2].map(|()| Cluster::new(3, &options()));
    for cluster in [&mut busy, &mut quiet] {
        cluster.node(1).proposals.budget = budget.share();
        cluster.cut_off.insert(1);
    }
    let is_rejected = |cluster: &mut Cluster| {
        let mut ticket = cluster.propose(1, "a");
        cluster.settle();
        ticket.try_take() == Some(rejected(RejectionReason::Busy, Some(1)))
    };
    let taken = (0..1_000).position(|_| is_rejected(&mut busy));
    assert!(taken > Some(1), "{taken:?}");
    assert_eq!([(); 3].map(|()| is_rejected(&mut quiet)), [false, true, true]);
    busy.cut_off.clear();
    busy.tick(2);
    assert!(!is_rejected(&mut busy) && !is_rejected(&mut quiet), "the budget has room again");
}

#[test]
fn batch_of_commands_is_applied_or_rejected_as_a_whole() {
    let mut cluster = Cluster::new(3, &options());
    let propose = |cluster: &mut Cluster, commands: [&'static str; 2]| {
        let (waiter, ticket) = many::<usize>(commands.len());
        cluster.node(1).admit_commands(&commands, None, waiter);
        ticket
    };
    let mut applied = propose(&mut cluster, ["a", "b"]);
    cluster.settle();
    assert_eq!(applied.try_take(), Some(Outcome::Applied(vec![1, 2])));
    cluster.cut_off.insert(1);
    let mut lost = propose(&mut cluster, ["c", "d"]);
    cluster.tick(24);
    let mut kept = cluster.propose(2, "e");
    cluster.settle();
    cluster.cut_off.clear();
    cluster.tick(2);
    assert_eq!(kept.try_take(), Some(Outcome::Applied(3)));
    let leader = cluster.node(1).status().core.leader.map(|id| id.0);
    assert_eq!(lost.try_take(), Some(rejected(RejectionReason::Overwritten, leader)));
}

#[test]
fn command_committed_by_next_leader_is_not_rejected() {
    let mut cluster = Cluster::new(3, &options());
    // The other nodes receive the command, but their responses to n1 are lost.
    cluster.is_lost = |envelope| envelope.to == NodeId(1);
    let mut ticket = cluster.propose(1, "a");
    cluster.tick(40);
    assert_ne!(cluster.node(1).status().core.role, StateRole::Leader, "n1 stepped down");
    assert_eq!(cluster.lines(2), ["a"]);
    assert_eq!(ticket.try_take(), None, "n1 does not know the outcome yet");
    cluster.is_lost = |_| false;
    cluster.tick(3);
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(1)));
}

/// An applied entry must complete its own request, not the oldest pending one, which may belong to another client after
/// a leader change.
#[test]
fn each_client_gets_its_own_response_after_a_leader_change() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.insert(1);
    let mut lost = ["a", "b", "c"].map(|command| cluster.propose(1, command));
    cluster.tick(24);
    let mut kept = ["d", "e"].map(|command| cluster.propose(2, command));
    cluster.settle();
    cluster.cut_off.clear();
    cluster.tick(2);
    let mut later = cluster.propose(1, "f");
    cluster.settle();
    assert_eq!(cluster.lines(1), ["d", "e", "f"]);
    let leader = cluster.node(1).status().core.leader.map(|id| id.0);
    for ticket in &mut lost {
        assert_eq!(ticket.try_take(), Some(rejected(RejectionReason::Overwritten, leader)));
    }
    for (ticket, line) in kept.iter_mut().chain([&mut later]).zip(1..) {
        assert_eq!(ticket.try_take(), Some(Outcome::Applied(line)));
    }
}

/// A client waited forever for its response, because the leader stepped down with the command in its log,
/// the state machine panicked, or the node was stopped.
/// <https://github.com/databendlabs/openraft/issues/1816>
/// <https://github.com/databendlabs/openraft/commit/dd29c2e9>
/// <https://github.com/databendlabs/openraft/commit/43dd8b6f>
#[test]
fn isolated_deposed_leader_reports_an_unknown_outcome() {
    let mut cluster = Cluster::new(3, &with_request_timeout(30));
    cluster.cut_off.insert(1);
    let mut ticket = cluster.propose(1, "a");
    // The leader steps down within two election timeouts. After that, it waits for 30 more ticks.
    cluster.tick(30);
    assert_eq!(ticket.try_take(), None);
    cluster.tick(30);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Undecided)));
}

#[test]
fn unanswered_forward_has_an_unknown_outcome() {
    let mut cluster = Cluster::new(3, &with_request_timeout(30));
    cluster.cut_off.insert(2);
    let mut ticket = cluster.propose(2, "a");
    cluster.tick(30);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::ForwardUnanswered)));
}

#[test]
fn stopping_node_resolves_pending_commands_and_queries() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.insert(1);
    let (mut appended, mut query) = (cluster.propose(1, "a"), cluster.query(1));
    let mut forwarded = cluster.propose(2, "b");
    cluster.settle();
    cluster.restart(1);
    cluster.restart(2);
    assert_eq!(appended.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    assert_eq!(forwarded.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
    assert_eq!(query.try_take(), Some(rejected(RejectionReason::Stopped, None)));
}

/// The command is committed and a slow state machine is applying it, so the outcome is certain whichever node
/// becomes the next leader.
#[test]
fn command_being_applied_is_answered_after_the_leader_steps_down() {
    let mut cluster = Cluster::new(1, &managed(options()));
    let mut command = cluster.propose(1, "a");
    cluster.nodes[0].write(&mut Outgoing::default());
    cluster.node(1).raw.step_down();
    let mut query = cluster.query(1);
    for _ in 0..200 {
        cluster.node(1).tick();
        cluster.nodes[0].write(&mut Outgoing::default());
    }
    assert_eq!(command.try_take(), None, "the command is still pending");
    let status = cluster.node(1).status();
    assert_eq!((status.waiting_proposals, status.entries_being_applied > 0), (1, true));
    cluster.nodes[0].run(&mut Outgoing::default());
    assert_eq!(command.try_take(), Some(Outcome::Applied(1)));
    assert_eq!(query.try_take(), Some(Outcome::Applied(vec!["a".to_owned()])));
    assert_eq!(cluster.node(1).status().waiting_proposals, 0);
}

#[test]
fn command_from_an_earlier_leadership_is_rejected() {
    let mut cluster = Cluster::new(3, &options());
    let term = cluster.node(1).status().core.hard_state.term;
    let propose = |cluster: &mut Cluster, id, term| {
        let (waiter, ticket) = one::<usize>();
        cluster.node(id).admit_commands(&["worked out"], Some(term), waiter);
        cluster.settle();
        ticket
    };
    assert_eq!(propose(&mut cluster, 1, term).try_take(), Some(Outcome::Applied(1)));
    let not_led = |leader| Some(rejected(RejectionReason::NotLeaderInTerm { term }, Some(leader)));
    assert_eq!(propose(&mut cluster, 2, term).try_take(), not_led(1), "a follower must not forward it");
    for (former, next) in [(1, 2), (2, 1)] {
        cluster.node(former).transfer_leader(next).on_done(drop);
        cluster.settle();
        cluster.propose(usize::try_from(next).unwrap(), "changes the state").on_done(drop);
        cluster.settle();
    }
    assert_eq!(cluster.node(1).status().core.role, StateRole::Leader);
    assert_eq!(propose(&mut cluster, 1, term).try_take(), not_led(1));
    assert_eq!(cluster.lines(1), ["worked out", "changes the state", "changes the state"]);
    let term = cluster.node(1).status().core.hard_state.term;
    assert_eq!(propose(&mut cluster, 1, term).try_take(), Some(Outcome::Applied(4)));
}

#[test]
fn unknown_forwarded_command_is_rejected_and_the_others_are_applied() {
    let mut cluster = Cluster::new(3, &options());
    let (mut before, mut newer, mut after) =
        (cluster.propose(2, "a"), cluster.propose(2, "newer"), cluster.propose(2, "b"));
    cluster.settle();
    assert_eq!(newer.try_take(), Some(rejected(RejectionReason::RejectedByLeader, Some(1))));
    assert_eq!(before.try_take(), Some(Outcome::Applied(1)));
    assert_eq!(after.try_take(), Some(Outcome::Applied(2)));
    assert_eq!(cluster.lines(3), ["a", "b"]);
}

#[test]
fn command_waits_for_leader_until_timeout() {
    // The leader timeout is a fifth of the request timeout: 30 ticks.
    let mut cluster = Cluster::new(3, &with_request_timeout(150));
    cluster.cut_off.extend([1, 3]);
    cluster.tick(24);
    assert_eq!(cluster.node(2).status().core.leader, None);
    let mut kept = ["a", "b"].map(|command| cluster.propose(2, command));
    assert_eq!(cluster.node(2).status().waiting_proposals, 2);
    cluster.cut_off.remove(&3);
    cluster.tick(28);
    // The commands are applied in the order in which they arrived.
    assert_eq!(kept.each_mut().map(Ticket::try_take), [Some(Outcome::Applied(1)), Some(Outcome::Applied(2))]);

    // The former leader has stepped down, and knows no other leader.
    let mut late = cluster.propose(1, "c");
    cluster.tick(29);
    assert_eq!(late.try_take(), None);
    cluster.tick(1);
    assert_eq!(late.try_take(), Some(rejected(RejectionReason::NoLeader, None)));
    let mut stopped = cluster.propose(1, "d");
    cluster.restart(1);
    assert_eq!(stopped.try_take(), Some(rejected(RejectionReason::Stopped, None)));
}

#[test]
fn pause_reports_the_commit_index_in_time_despite_undecided_commands() {
    let mut cluster = Cluster::new(3, &options());
    cluster.is_lost = |envelope| matches!(envelope.message, Message::AppendRequest { .. });
    let _undecided = cluster.propose(1, "a");
    let ((client, mut ticket), node) = (Completion::ticket(), cluster.node(1));
    node.proposals.pause(20 * options().tick, client, &node.raw, &node.context);
    assert_eq!(ticket.try_take(), None);
    cluster.tick(19);
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(LogIndex(1))));
}

#[test]
fn end_of_a_pause_is_reported_despite_undecided_commands() {
    let mut cluster = Cluster::new(3, &options());
    let _undecided = cluster.propose(1, "a");
    let (client, mut ticket) = Completion::ticket();
    cluster.node(1).admit(inputs::Request::Pause(Duration::ZERO, client));
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(LogIndex(1))));
}
