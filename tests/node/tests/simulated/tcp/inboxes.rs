//! Tests inboxes that panic or call back into their transport.

use std::panic::resume_unwind;

use quorate_consensus::{Envelope, SnapshotStatus};
use quorate_node::transport::Inbox;
use quorate_simulated_os::os::channel::unbounded;

use super::*;

#[derive(PartialEq)]
enum Call {
    Deliver,
    Unreachable,
    Down,
    Snapshot(NodeId),
}

/// Passes each call to a function.
struct Calling<F>(F);

impl<F: Fn(Call) + Send + Sync + 'static> Inbox for Calling<F> {
    fn deliver(&self, _envelope: Envelope) {
        self.0(Call::Deliver);
    }

    fn report_unreachable(&self, _node: NodeId) {
        self.0(Call::Unreachable);
    }

    fn report_down(&self, _server: NodeId) {
        self.0(Call::Down);
    }

    fn report_snapshot(&self, node: NodeId, _status: SnapshotStatus) {
        self.0(Call::Snapshot(node));
    }
}

#[test]
fn inbox_may_drop_the_last_handle_of_its_transport() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let ((keep, kept), (tell, told), metrics) = (unbounded(), unbounded(), two.transport.metrics());
        two.transport.attach(Calling(move |_| tell.send(kept.try_recv().map(drop)).unwrap()));
        keep.send(two).unwrap();
        one.send(notice(1, 2, 1));
        assert_eq!(told.recv_timeout(TIMEOUT), Ok(Ok(())));
        assert_eq!(TransportStatistics::of(&metrics).panics, 0);
    });
}

#[test]
fn inbox_that_calls_the_transport_or_panics_stops_nothing() {
    simulate(|| {
        let [one, two] = [1, 2].map(Endpoint::with_defaults);
        let transport = one.transport.clone();
        one.transport.attach(Calling(move |call| {
            transport.remove_peer(NodeId(9));
            if [Call::Unreachable, Call::Snapshot(N2)].contains(&call) {
                resume_unwind(Box::new("a faulty inbox"));
            }
        }));
        one.send(snapshot(1, 3, 9, vec![7]));
        one.transport.set_peer(N2, NOWHERE);
        wait_until("it has failed twice", || one.peer(2).failed_attempts >= 2);
        one.knows(2, &two);
        wait_until("snapshots keep arriving", || {
            one.send(snapshot(1, 2, 9, vec![7]));
            two.messages().len() >= 3
        });
        one.transport.stop();
    });
}

#[test]
fn inbox_that_panics_does_not_harm_the_other_groups() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let (healthy, sender) = (one.replica(GroupId(1), 1), two.replica(GroupId(1), 2));
        one.transport.attach(Calling(|_| resume_unwind(Box::new("a faulty inbox"))));
        two.send(notice(2, 1, 1));
        sender.send(notice(2, 1, 2));
        assert_eq!(healthy.receive(1), [notice(2, 1, 2)]);
        two.transport.stop();
        wait_until("it learns that the peer is down", || healthy.record(|record| record.down == [N2]));
    });
}
