//! Tests the latency of requests on a network that loses and reorders messages.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_consensus::{Envelope, SnapshotStatus};
use quorate_env::{Instant, random_u64};
use quorate_node::{Handle, Ticket, transport::Inbox};

use super::*;

const LOSS_PERCENT: u64 = 10;
const DELAY_MILLIS_MAX: u64 = 27;
const REQUESTS: usize = 300;

/// The messages in transit, each with its arrival time.
#[derive(Clone, Default)]
struct LossyNetwork(Arc<Mutex<Vec<(Instant, Envelope)>>>);

impl Inbox for LossyNetwork {
    fn deliver(&self, envelope: Envelope) {
        if random_u64() % 100 >= LOSS_PERCENT {
            let delay = Duration::from_millis(random_u64() % (DELAY_MILLIS_MAX + 1));
            self.0.lock().push((Instant::now() + delay, envelope));
        }
    }

    fn report_unreachable(&self, _: NodeId) {}

    fn report_snapshot(&self, _: NodeId, _: SnapshotStatus) {}
}

impl LossyNetwork {
    fn attach(nodes: &Nodes) -> Self {
        let network = Self::default();
        for id in nodes.ids() {
            nodes.network.attach(id, network.clone());
        }
        network
    }

    /// Sends [`REQUESTS`] requests to `id`, one at a time. Returns the 90th percentile of their latency.
    fn measure<T>(&self, nodes: &Nodes, id: NodeId, request: fn(&Handle<Journal>) -> Ticket<T>) -> Duration {
        let mut latencies = Vec::new();
        let mut failures = 0;
        for _ in 0..REQUESTS {
            let start = Instant::now();
            let outcome = self.deliver_until_done(nodes, request(&nodes.handle(id)));
            failures += usize::from(outcome.applied().is_none());
            latencies.push(start.elapsed());
        }
        assert!(failures * 100 < REQUESTS, "{failures} requests to {id} failed");
        latencies.sort_unstable();
        latencies[REQUESTS * 9 / 10]
    }

    fn deliver_until_done<T>(&self, nodes: &Nodes, mut ticket: Ticket<T>) -> Outcome<T> {
        loop {
            match ticket.wait(2 * MILLISECOND) {
                Ok(outcome) => return outcome,
                Err(pending) => ticket = pending.ticket,
            }
            let now = Instant::now();
            let arrived: Vec<_> = self.0.lock().extract_if(.., |(arrival, _)| *arrival <= now).collect();
            for (_, envelope) in arrived {
                nodes.handle(envelope.to).deliver(envelope);
            }
        }
    }
}

fn check_follower_keeps_up_with_leader<T>(request: fn(&Handle<Journal>) -> Ticket<T>) {
    let nodes = Nodes::start(3);
    let network = LossyNetwork::attach(&nodes);
    let [leader, follower] = [N1, N2].map(|id| network.measure(&nodes, id, request));
    assert!(follower <= leader + 3 * TICK, "{follower:?} at a follower, and {leader:?} at the leader");
}

#[test]
fn write_at_a_follower_costs_no_timeout() {
    simulate(|| check_follower_keeps_up_with_leader(|handle| handle.propose("x")));
}

#[test]
fn read_at_a_follower_costs_no_timeout() {
    simulate(|| check_follower_keeps_up_with_leader(|handle| handle.query(())));
}
