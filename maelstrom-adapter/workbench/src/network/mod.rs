//! The simulated network between nodes, with latency, loss, duplication and partitions. Messages to and from
//! services are subject only to latency.
//!
//! Clients are colocated with their node, so their messages bypass the network. Client latency would only
//! hide anomalies (Maelstrom, net.clj).

pub(crate) mod journal;
pub(crate) mod wire;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde_json::Value;

use crate::{
    cluster::node_names::Names,
    network::{
        journal::Journal,
        wire::{Body, line},
    },
    options::{LatencyDistribution, TestOptions},
    services::{Service, Services},
};

/// A message between two nodes, or between a node and a service. It references a line in the batch it was
/// read from.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    pub(crate) from: Place,
    pub(crate) to: Place,
    pub(crate) bytes: Arc<Vec<u8>>,
    pub(crate) range: Range<usize>,
    /// The position of the body in `bytes`.
    pub(crate) body: Range<usize>,
    /// The message's number in the journal, set once it is recorded.
    pub(crate) number: usize,
}

/// The sender or the receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Node(usize),
    Service(Service),
    Client(u32),
}

impl Place {
    /// Returns the name used in the `src` and `dest` fields.
    pub(crate) fn name(self, names: &Names) -> String {
        match self {
            Self::Node(node) => names.of(node).to_owned(),
            Self::Service(service) => service.name().to_owned(),
            Self::Client(client) => format!("c{client}"),
        }
    }
}

impl Message {
    pub(crate) fn line(&self) -> &[u8] {
        &self.bytes[self.range.clone()]
    }

    fn body(&self) -> &str {
        // The reader thread already validated the UTF-8.
        std::str::from_utf8(&self.bytes[self.body.clone()]).unwrap_or_default()
    }
}

/// The simulated network and its services.
pub(crate) struct Network {
    /// Records all messages, including client messages.
    pub(crate) journal: Journal,
    random: Pcg64Mcg,
    names: Names,
    services: Services,
    latency: Latency,
    loss: f64,
    duplicate: f64,
    cut_links: Vec<(usize, usize)>,
    /// Messages to deliver immediately, in FIFO order.
    ready: VecDeque<Message>,
    /// Delayed messages, ordered by delivery time and then by send order.
    delayed: BinaryHeap<Reverse<Delayed>>,
    sequence: u64,
}

struct Delayed {
    due: Instant,
    sequence: u64,
    message: Message,
}

impl PartialEq for Delayed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Delayed {}

impl PartialOrd for Delayed {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Delayed {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.due, self.sequence).cmp(&(other.due, other.sequence))
    }
}

impl Network {
    pub(crate) fn new(options: &TestOptions, names: Names, services: Services, random: Pcg64Mcg) -> Self {
        Self {
            journal: Journal::new(options),
            random,
            names,
            services,
            latency: Latency { mean: options.latency / 1000.0, distribution: options.latency_dist },
            loss: options.loss,
            duplicate: options.duplicate,
            cut_links: Vec::new(),
            ready: VecDeque::new(),
            delayed: BinaryHeap::new(),
            sequence: 0,
        }
    }

    /// Sends a message of type `kind`. `due` returns it after the simulated latency, but it may be dropped or
    /// duplicated.
    pub(crate) fn send(&mut self, now: Instant, mut message: Message, kind: &str) {
        self.journal.count(message.from, message.to, kind);
        self.note(now, &mut message);
        let (Place::Node(_), Place::Node(_)) = (message.from, message.to) else {
            // Service messages are never dropped or duplicated, because nodes cannot cope with a service
            // executing a request twice.
            return self.enqueue(now, message);
        };
        if self.happens(self.loss) {
            return;
        }
        if self.happens(self.duplicate) {
            let mut copy = message.clone();
            self.note(now, &mut copy);
            self.enqueue(now, copy);
        }
        self.enqueue(now, message);
    }

    fn note(&mut self, now: Instant, message: &mut Message) {
        let way = (message.from, message.to);
        message.number = self.journal.sent(now, way, message.body());
    }

    fn happens(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.random.random_bool(probability)
    }

    fn enqueue(&mut self, now: Instant, message: Message) {
        let latency = self.latency.draw(&mut self.random);
        if latency.is_zero() {
            self.ready.push_back(message);
            return;
        }
        self.sequence += 1;
        self.delayed.push(Reverse(Delayed { due: now + latency, sequence: self.sequence, message }));
    }

    /// Returns the next message due for delivery and its destination node. As in Maelstrom, links are checked
    /// on arrival: an in-flight message is lost if its link is cut, unless the link heals before the message
    /// arrives.
    pub(crate) fn due(&mut self, now: Instant) -> Option<(usize, Message)> {
        loop {
            let message = match self.ready.pop_front() {
                Some(message) => message,
                None if self.next_due()? > now => return None,
                None => self.delayed.pop()?.0.message,
            };
            match (message.from, message.to) {
                (Place::Node(from), Place::Node(to)) if self.cut_links.contains(&(from, to)) => {}
                (_, Place::Node(to)) => return Some((to, message)),
                (Place::Node(node), Place::Service(service)) => {
                    self.journal.received(message.number, now);
                    let answer = self.services.answer(service, node, message.body());
                    let kind = answer.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
                    let reply = self.reply(service, node, answer);
                    self.send(now, reply, &kind);
                }
                // Services do not send requests, and messages to clients do not use the network.
                (Place::Service(_) | Place::Client(_), Place::Service(_)) | (_, Place::Client(_)) => {}
            }
        }
    }

    fn reply(&self, service: Service, node: usize, answer: Body) -> Message {
        let (line, body) = line(service.name(), self.names.of(node), answer);
        let range = 0..line.len();
        let bytes = Arc::new(line.into_bytes());
        let (from, to) = (Place::Service(service), Place::Node(node));
        Message { from, to, bytes, range, body, number: 0 }
    }

    /// Returns when the next delayed message is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.delayed.peek().map(|Reverse(delayed)| delayed.due)
    }

    /// Replaces the set of cut links with the given directed `(from, to)` links.
    pub(crate) fn cut(&mut self, links: Vec<(usize, usize)>) {
        self.cut_links = links;
    }
}

struct Latency {
    /// The mean latency in seconds.
    mean: f64,
    distribution: LatencyDistribution,
}

impl Latency {
    fn draw(&self, random: &mut Pcg64Mcg) -> Duration {
        if self.mean == 0.0 {
            return Duration::ZERO;
        }
        Duration::from_secs_f64(match self.distribution {
            LatencyDistribution::Constant => self.mean,
            LatencyDistribution::Uniform => random.random_range(0.0..2.0 * self.mean),
            // 1 − u is in (0, 1], so the logarithm is finite.
            LatencyDistribution::Exponential => -self.mean * (1.0 - random.random::<f64>()).ln(),
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn latency_mean(distribution: LatencyDistribution) -> f64 {
        let latency = Latency { mean: 0.01, distribution };
        let mut random = Pcg64Mcg::seed_from_u64(1);
        (0..10_000).map(|_| latency.draw(&mut random).as_secs_f64()).sum::<f64>() / 10_000.0
    }

    fn network(latency_milliseconds: f64, loss: f64, duplicate: f64) -> Network {
        let flags =
            format!("--node-count 3 --latency {latency_milliseconds} --loss {loss} --duplicate {duplicate}");
        let options = TestOptions::parsed(&flags).unwrap();
        let services = Services::new(Pcg64Mcg::seed_from_u64(2));
        Network::new(&options, options.names(), services, Pcg64Mcg::seed_from_u64(1))
    }

    fn message(from: usize, to: usize) -> Message {
        let (from, to) = (Place::Node(from), Place::Node(to));
        Message { from, to, bytes: Arc::new(b"{}\n".to_vec()), range: 0..3, body: 0..2, number: 0 }
    }

    fn arrivals(network: &mut Network, now: Instant) -> Vec<(usize, usize)> {
        let from = |message: &Message| match message.from {
            Place::Node(from) => from,
            other @ (Place::Service(_) | Place::Client(_)) => panic!("unexpected sender {other:?}"),
        };
        std::iter::from_fn(|| network.due(now)).map(|(to, message)| (from(&message), to)).collect()
    }

    #[test]
    fn latency_distributions_have_configured_mean() {
        for distribution in
            [LatencyDistribution::Constant, LatencyDistribution::Uniform, LatencyDistribution::Exponential]
        {
            let mean = latency_mean(distribution);
            assert!((0.0095..0.0105).contains(&mean), "{distribution:?}: {mean}");
        }
    }

    #[test]
    fn messages_arrive_in_order_after_latency() {
        let mut network = network(10.0, 0.0, 0.0);
        let start = Instant::now();
        network.send(start, message(0, 1), "x");
        network.send(start, message(0, 2), "x");
        assert_eq!(arrivals(&mut network, start + Duration::from_millis(9)), []);
        assert_eq!(arrivals(&mut network, start + Duration::from_millis(10)), [(0, 1), (0, 2)]);
    }

    #[test]
    fn cut_link_drops_on_arrival_in_one_direction() {
        let mut network = network(10.0, 0.0, 0.0);
        let start = Instant::now();
        network.send(start, message(0, 1), "x");
        network.send(start, message(1, 0), "x");
        network.cut(vec![(0, 1)]);
        assert_eq!(arrivals(&mut network, start + Duration::from_millis(10)), [(1, 0)]);
    }

    #[test]
    fn loss_and_duplication_match_configured_rates() {
        let now = Instant::now();
        let mut network = network(0.0, 0.1, 0.2);
        (0..10_000).for_each(|_| network.send(now, message(0, 1), "x"));
        let count = arrivals(&mut network, now).len();
        assert!((10_500..11_100).contains(&count), "{count} of 10000 × 0.9 × 1.2 = 10800");
    }

    #[test]
    fn service_responds_after_round_trip_despite_faults() {
        let mut network = network(10.0, 0.999, 0.0);
        network.cut(vec![(0, 1), (1, 0)]);
        let start = Instant::now();
        let bytes = Arc::new(br#"{"type":"ts","msg_id":5}"#.to_vec());
        let body = 0..bytes.len();
        let (from, to) = (Place::Node(1), Place::Service(Service::LinTso));
        network.send(start, Message { from, to, bytes, range: body.clone(), body, number: 0 }, "ts");
        assert!(network.due(start + Duration::from_millis(10)).is_none());
        let (node, answer) = network.due(start + Duration::from_millis(20)).unwrap();
        let line = r#"{"src":"lin-tso","dest":"n1","body":{"in_reply_to":5,"ts":0,"type":"ts_ok"}}"#;
        assert_eq!((node, answer.line()), (1, format!("{line}\n").as_bytes()));
    }
}
