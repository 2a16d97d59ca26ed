//! The three key-value stores, which differ in their consistency model.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde_json::Value;

use super::requests::Request;
use crate::network::wire::Body;

/// A store in which every request sees the latest state.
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

/// The number of versions that the sequential store retains.
const STATES: u64 = 32;

/// A sequentially consistent store. A request that changes nothing may see any retained version that is no
/// older than the last one its node saw. All other requests see the latest version. This yields a total order
/// that preserves each node's request order.
#[derive(Default)]
pub(super) struct Sequential {
    /// The latest version. Version 0 is the empty store.
    last: u64,
    /// Each key's values, with the version in which they were written.
    keys: BTreeMap<String, Vec<(u64, Value)>>,
    /// The latest version that each node has seen.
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
        // Reads are monotonic, so a node that keeps reading eventually sees the latest version.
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
        // Of the values written before the oldest retained version, only the last is still visible.
        let forgotten = values.iter().filter(|(since, _)| since + STATES <= self.last + 1).count();
        values.drain(..forgotten.saturating_sub(1));
    }
}

/// Two replicas that occasionally merge their contents. Each request goes to a random replica.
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
