//! Tests commands from proposal until they are applied on every node.

use quorate_consensus::{Envelope, Message, SnapshotStatus, Term};
use quorate_node::transport::Inbox as _;

use super::*;

#[test]
fn commands_through_leader_and_follower_are_applied_once_on_every_node() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let propose = |number: u64| nodes.handle(NodeId(1 + number % 2)).propose(number.to_string());
        let tickets: Vec<_> = (0..200).map(propose).collect();
        let responses: Vec<_> =
            tickets.into_iter().map(|ticket| outcome(ticket).applied().unwrap()).collect();
        let lines = nodes.agree();
        assert_eq!(lines.len(), 200);
        for (number, line) in responses.into_iter().enumerate() {
            assert_eq!(lines[line - 1], number.to_string(), "the response is to this very command");
        }
    });
}

#[test]
fn many_commands_have_one_ticket() {
    simulate(|| {
        let nodes = Nodes::start(3);
        for (id, responses) in [(N1, 1..=100), (N2, 101..=200)] {
            let ticket = nodes.handle(id).propose_all((0..100).map(|number| number.to_string()));
            assert_eq!(outcome(ticket), Outcome::Applied(responses.collect()));
        }
    });
}

#[test]
fn stopped_leader_is_replaced_and_catches_up_after_its_restart() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        nodes.apply(N1, "before");
        nodes.take(N1).stop().unwrap();
        nodes.apply(nodes.leader(), "without");
        nodes.start_node(N1);
        assert_eq!(nodes.agree(), ["before", "without"]);
    });
}

#[test]
fn requests_to_an_isolated_leader_time_out() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.options.request_timeout = Some(SECOND));
        nodes.apply(N1, "before");
        nodes.network.isolate(N1);
        let (command, query) = (nodes.handle(N1).propose("undecided"), nodes.handle(N1).query(()));

        let query = takes(SECOND..SECOND + 2 * TICK, || outcome(query));
        assert_eq!(rejection_reason(&query), Some(RejectionReason::ReadTimeout));
        // The leader has just stepped down, after two election timeouts. The timeout of the command counts from then.
        let command = takes(SECOND - 2 * TICK..SECOND + TICK, || outcome(command));
        assert_eq!(command, Outcome::Unknown(UnknownReason::Undecided));

        nodes.apply(nodes.leader_without(N1), "after");
        nodes.network.heal_all();
        assert_eq!(nodes.agree(), ["before", "after"]);
    });
}

#[test]
fn full_queue_rejects_commands_at_once() {
    simulate(|| {
        let nodes = Nodes::start_with(1, |nodes| nodes.options.max_pending_requests = 10);
        // The main loop does not run until this thread blocks.
        let mut tickets: Vec<_> = (0..40).map(|_| nodes.handle(N1).propose("x")).collect();
        for mut ticket in tickets.split_off(10) {
            assert_eq!(rejection_reason(&ticket.try_take().unwrap()), Some(RejectionReason::Busy));
        }
        assert!(tickets.into_iter().map(outcome).eq((1..=10).map(Outcome::Applied)));
        assert_eq!(nodes.apply(N1, "later"), 11);
    });
}

#[test]
fn invalid_messages_do_not_stop_a_node() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let handle = nodes.handle(N1);
        let messages = [
            Message::AppendAccepted { matched: LogIndex(u64::MAX) },
            Message::CommitNotice { commit: LogIndex(u64::MAX) },
            Message::VoteResponse { granted: true, committed: None },
            Message::ReadIndexResponse { token: "?".into(), index: LogIndex(u64::MAX) },
            Message::ProposeRejected { sequences: vec![0, 1, u64::MAX], is_storage_full: false },
        ];
        for (number, message) in (0..5_000).zip(messages.into_iter().cycle()) {
            let from = NodeId(number % 9);
            // With a later term, this would be an election.
            handle.deliver(Envelope { from, to: NodeId(1 + from.0 % 4), term: Term(0), message });
        }
        handle.report_unreachable(NodeId(77));
        handle.report_snapshot(NodeId(77), SnapshotStatus::Finish);
        nodes.apply(N1, "still here");
        wait_until("it is counted", || handle.status().counters.messages_rejected > 0);
        assert!(handle.stop_reason().is_none());
    });
}

#[test]
fn proposal_for_stale_term_is_rejected() {
    simulate(|| {
        let nodes = Nodes::start(1);
        let (handle, term) = (nodes.handle(N1), nodes.status(N1).core.hard_state.term);
        assert_eq!(outcome(handle.propose_in_term(term, "in time")), Outcome::Applied(1));
        let term = Term(term.0 - 1);
        let late = outcome(handle.propose_in_term(term, "late"));
        assert_eq!(rejection_reason(&late), Some(RejectionReason::NotLeaderInTerm { term }));
        assert_eq!(outcome(handle.query(())).applied().unwrap(), ["in time"]);
    });
}
