//! Simulates nodes that exchange requests while some links are down.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const TIMEOUT: Duration = Duration::from_millis(250);
/// The interval between requests.
const INTERVAL: Duration = Duration::from_millis(100);

/// The outcome of one request, and the number of messages that it took.
#[derive(Default)]
struct Exchange {
    is_answered: bool,
    messages: usize,
}

struct Cluster {
    nodes: Vec<Relay>,
    /// The links that are cut, as (from, to).
    cut: BTreeSet<(usize, usize)>,
    now: Duration,
}

impl Cluster {
    fn new(count: usize, cut: &[(usize, usize)]) -> Self {
        let nodes = (0..count).map(|own| Relay::new(own, count, TIMEOUT)).collect();
        Self { nodes, cut: cut.iter().copied().collect(), now: Duration::ZERO }
    }

    /// Sends a message directly and through any relays that the sender chooses. Returns how many copies
    /// arrive.
    fn send(&mut self, from: usize, to: usize, expects_response: bool, messages: &mut usize) -> usize {
        let Route { through, heard_through } = self.nodes[from].on_send(to, expects_response, self.now);
        let mut arrivals = Vec::new();
        *messages += 1;
        if !self.cut.contains(&(from, to)) {
            arrivals.push(None);
        }
        for node in through {
            assert!(node != from && node != to, "{node} cannot relay messages from {from} to {to}");
            *messages += 1;
            if !self.cut.contains(&(from, node)) {
                *messages += 1;
                if !self.cut.contains(&(node, to)) {
                    arrivals.push(Some(node));
                }
            }
        }
        for relayed_by in &arrivals {
            self.nodes[to].on_receive(from, *relayed_by, heard_through.clone(), self.now);
        }
        arrivals.len()
    }

    /// Sends a request to a node, which responds to every copy that arrives.
    fn ask(&mut self, from: usize, to: usize) -> Exchange {
        let mut exchange = Exchange::default();
        for _ in 0..self.send(from, to, true, &mut exchange.messages) {
            exchange.is_answered |= self.send(to, from, false, &mut exchange.messages) > 0;
        }
        exchange
    }

    /// Runs `rounds` rounds of requests from `leader` to all other nodes, and returns the last round's
    /// exchanges.
    fn lead(&mut self, leader: usize, rounds: usize) -> Vec<Exchange> {
        let mut last = Vec::new();
        for _ in 0..rounds {
            self.now += INTERVAL;
            let others = (0..self.nodes.len()).filter(|node| *node != leader);
            last = others.collect::<Vec<_>>().into_iter().map(|node| self.ask(leader, node)).collect();
        }
        last
    }

    fn is_joined(&self, from: usize, to: usize) -> bool {
        let is_up = |from, to| from == to || !self.cut.contains(&(from, to));
        (0..self.nodes.len()).any(|node| is_up(from, node) && is_up(node, to))
    }
}

proptest! {
    #[test]
    fn common_neighbor_relays_around_cut_links(
        count in 3_usize..8,
        cut in prop::collection::vec((0_usize..8, 0_usize..8), 0..30),
    ) {
        let mut cluster = Cluster::new(count, &cut);
        let exchanges = cluster.lead(0, 12);
        for (node, exchange) in (1..).zip(&exchanges) {
            let is_possible = cluster.is_joined(0, node) && cluster.is_joined(node, 0);
            prop_assert_eq!(exchange.is_answered, is_possible, "0 asks {}", node);
        }
        cluster.cut.clear();
        cluster.lead(0, 12);
        let healed = cluster.lead(0, 1);
        prop_assert!(healed.iter().all(|exchange| exchange.messages == 2), "relaying continues after all links recovered");
    }
}

#[test]
fn healthy_links_use_no_relays() {
    let mut cluster = Cluster::new(5, &[]);
    for _ in 0..50 {
        assert!(cluster.lead(2, 1).iter().all(|exchange| exchange.messages == 2));
    }
    assert_eq!(cluster.nodes[2].on_send(0, true, cluster.now), Route::default());
}

#[test]
fn slow_link_stops_relaying_once_responses_arrive() {
    let mut relay = Relay::new(0, 5, TIMEOUT);
    let round_trip = 2 * TIMEOUT;
    assert_eq!(relay.on_send(1, true, Duration::ZERO), Route::default());
    assert_eq!(relay.on_send(1, true, TIMEOUT).through, [2, 3, 4]);
    for round in 0..20 {
        let now = round_trip + round * INTERVAL;
        relay.on_receive(1, None, None, now);
        // Relayed copies of earlier responses must not keep the relay path in use.
        relay.on_receive(1, Some(2), None, now);
        assert_eq!(relay.on_send(1, true, now), Route::default());
    }
}

#[test]
fn relaying_settles_on_one_node() {
    let mut cluster = Cluster::new(5, &[(0, 1), (1, 0)]);
    cluster.lead(0, 10);
    let exchange = &cluster.lead(0, 1)[0];
    // In each direction, one message is lost, and two are sent on the relay path.
    assert!(exchange.is_answered && exchange.messages == 6, "{} messages", exchange.messages);
}

#[test]
fn relay_attempts_to_a_dead_node_back_off() {
    let links: Vec<_> = (1..5).flat_map(|node| [(0, node), (node, 0)]).collect();
    let mut cluster = Cluster::new(5, &links);
    let messages =
        |exchanges: Vec<Exchange>| exchanges.iter().map(|exchange| exchange.messages).sum::<usize>();
    assert!(messages(cluster.lead(1, 5)) > 4 + 3);
    cluster.lead(1, 20);
    let mut all = 0;
    for _ in 0..10 {
        all += messages(cluster.lead(1, 1));
    }
    // The dead node is sent ten requests, one of which is also relayed. Each other node receives and responds
    // to ten requests.
    assert_eq!(all, 10 + 3 * 2 + 10 * 3 * 2);
}

#[test]
fn sole_working_relay_is_found_in_large_cluster() {
    // Node 0 can only send through the last node.
    let links: Vec<_> = (1..24).map(|node| (0, node)).collect();
    let mut cluster = Cluster::new(25, &links);
    let is_answered =
        |exchanges: &[Exchange]| exchanges.iter().filter(|exchange| exchange.is_answered).count();
    cluster.lead(0, 12);
    assert!(is_answered(&cluster.lead(0, 1)) >= 1);
}
