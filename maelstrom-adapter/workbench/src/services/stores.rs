//! The three stores. They differ in the state that a request sees.

use std::collections::BTreeMap;

use rand::Rng as _;
use rand_pcg::Pcg64Mcg;
use serde_json::Value;

use super::requests::Request;
use crate::network::wire::Body;

/// Every request sees the latest state.
#[derive(Default)]
pub(super) struct Linearizable(BTreeMap<String, Value>);

impl Linearizable {
    pub(super) fn answer(&mut self, key: String, request: &Request) -> Body {
        let (answer, written) = request.apply(self.0.get(&key));
        if let Some(value) = written {
            self.0.insert(key, value);
        }
        answer
    }
}

/// How many states the sequential store keeps.
const STATES: u64 = 32;

/// A request that changes nothing may see any of the stored states, unless the node has already seen a later
/// one. Every other request sees the latest state. So there is an order of all requests in which the requests
/// of each node keep their order.
#[derive(Default)]
pub(super) struct Sequential {
    /// The number of the latest state. The first one, which is empty, is 0.
    last: u64,
    /// The values of each key, with the number of the state in which they were written.
    keys: BTreeMap<String, Vec<(u64, Value)>>,
    /// The latest state that each node has seen.
    seen: BTreeMap<usize, u64>,
}

impl Sequential {
    pub(super) fn answer(
        &mut self,
        node: usize,
        key: String,
        request: &Request,
        random: &mut Pcg64Mcg,
    ) -> Body {
        let oldest = self.seen.get(&node).copied().unwrap_or(0).max((self.last + 1).saturating_sub(STATES));
        // A node that keeps reading reaches the latest state, because it never goes back.
        let state = random.random_range(oldest..=self.last);
        let held = self.value(&key, state);
        let (answer, written) = request.apply(held);
        if written.is_none() || written.as_ref() == held {
            self.seen.insert(node, state);
            return answer;
        }
        let (answer, written) = request.apply(self.value(&key, self.last));
        if let Some(value) = written {
            self.last += 1;
            self.change(key, value);
        }
        self.seen.insert(node, self.last);
        answer
    }

    fn value(&self, key: &str, state: u64) -> Option<&Value> {
        let values = self.keys.get(key)?;
        values.iter().rev().find(|(since, _)| *since <= state).map(|(_, value)| value)
    }

    fn change(&mut self, key: String, value: Value) {
        let values = self.keys.entry(key).or_default();
        values.push((self.last, value));
        // Among the values from before the oldest state, only the last one is still visible.
        let forgotten = values.iter().filter(|(since, _)| since + STATES <= self.last + 1).count();
        values.drain(..forgotten.saturating_sub(1));
    }
}

/// Two replicas that exchange their contents from time to time. A request is sent to one of them.
#[derive(Default)]
pub(super) struct LastWriteWins([Replica; 2]);

#[derive(Default)]
struct Replica {
    /// A Lamport clock.
    clock: u64,
    keys: BTreeMap<String, (u64, Value)>,
}

impl LastWriteWins {
    pub(super) fn answer(&mut self, key: String, request: &Request, random: &mut Pcg64Mcg) -> Body {
        let [left, right] = &mut self.0;
        // Maelstrom chooses the source and the destination at random. Half of the time they are the same
        // replica.
        match random.random_range(0..4) {
            0 => left.learn_from(right),
            1 => right.learn_from(left),
            _ => {}
        }
        let replica = if random.random_bool(0.5) { left } else { right };
        let (answer, written) = request.apply(replica.keys.get(&key).map(|(_, value)| value));
        if let Some(value) = written {
            replica.keys.insert(key, (replica.clock, value));
            replica.clock += 1;
        }
        answer
    }
}

impl Replica {
    fn learn_from(&mut self, other: &Self) {
        self.clock = self.clock.max(other.clock);
        for (key, (time, value)) in &other.keys {
            if self.keys.get(key).is_none_or(|(known, _)| known <= time) {
                self.keys.insert(key.clone(), (*time, value.clone()));
            }
        }
    }
}
