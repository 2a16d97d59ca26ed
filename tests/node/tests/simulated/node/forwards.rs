//! Tests proposal forwarding from followers to the leader.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_consensus::{Envelope, Message, SnapshotStatus};
use quorate_node::{Handle, transport::Inbox};

use super::*;

/// An inbox of node 1 that keeps the forwarded commands for the test, and delivers all other messages.
#[derive(Clone)]
struct Interceptor {
    leader: Handle<Journal>,
    held: Arc<Mutex<Vec<Envelope>>>,
}

impl Interceptor {
    fn attach(nodes: &Nodes) -> Self {
        let interceptor = Self { leader: nodes.handle(N1), held: Arc::default() };
        nodes.network.attach(N1, interceptor.clone());
        interceptor
    }

    fn next(&self) -> Envelope {
        eventually("a command is forwarded", || self.held.lock().pop())
    }
}

impl Inbox for Interceptor {
    fn deliver(&self, envelope: Envelope) {
        if matches!(envelope.message, Message::Propose { .. }) {
            self.held.lock().push(envelope);
        } else {
            self.leader.deliver(envelope);
        }
    }

    fn report_unreachable(&self, _: NodeId) {}

    fn report_snapshot(&self, _: NodeId, _: SnapshotStatus) {}
}

#[test]
fn follower_that_restarts_with_the_same_config_gets_no_earlier_response() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        let interceptor = Interceptor::attach(&nodes);
        drop(nodes.handle(N2).propose("before"));
        let before = interceptor.next();
        drop(nodes.take(N2));
        nodes.start_node(N2);
        nodes.leader();
        let ticket = nodes.handle(N2).propose("after");
        for message in [before, interceptor.next()] {
            nodes.handle(N1).deliver(message);
        }
        assert_eq!(outcome(ticket), Outcome::Applied(2));
        assert_eq!(nodes.agree(), ["before", "after"]);
    });
}

#[test]
fn reordered_forward_is_applied_and_a_duplicate_is_not_rejected() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let interceptor = Interceptor::attach(&nodes);
        let [first, second, third] =
            ["first", "second", "third"].map(|text| (nodes.handle(N2).propose(text), interceptor.next()));
        for (_, message) in [&first, &third, &second, &first] {
            nodes.handle(N1).deliver(message.clone());
        }
        assert_eq!(outcome(first.0), Outcome::Applied(1));
        assert_eq!(outcome(second.0), Outcome::Applied(2));
        assert_eq!(nodes.agree(), ["first", "second", "third"]);
    });
}

#[test]
fn batch_over_leader_limit_is_rejected_atomically() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| {
            nodes.has_writer = true;
            nodes.config.max_uncommitted_bytes = 1000;
        });
        nodes.disk(N1).gate.close();
        let earlier = nodes.handle(N1).propose("x".repeat(500));
        sleep(TICK);
        let batch = nodes.handle(N2).propose_all(["begin".to_owned(), "x".repeat(600), "commit".to_owned()]);
        let other = nodes.handle(N2).propose("other");
        sleep(TICK);
        nodes.disk(N1).gate.open();
        assert_eq!(rejection_reason(&outcome(batch)), Some(RejectionReason::RejectedByLeader));
        assert_eq!([earlier, other].map(outcome), [1, 2].map(Outcome::Applied));
    });
}

#[test]
fn batch_is_sent_in_one_message_or_rejected_at_once() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let interceptor = Interceptor::attach(&nodes);
        let propose = |count| nodes.handle(N2).propose_all(vec!["x".repeat(1 << 20); count]);
        let ticket = propose(3);
        nodes.handle(N1).deliver(interceptor.next());
        assert_eq!(outcome(ticket), Outcome::Applied(vec![1, 2, 3]));
        assert!(matches!(rejection_reason(&outcome(propose(9))), Some(RejectionReason::TooLarge { .. })));
    });
}
