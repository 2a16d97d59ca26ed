//! `lin-kv`: reads, writes and compare-and-swaps on a few keys at a time. New keys replace old ones.
//!
//! Modeled on Jepsen's linearizable-register. Each key has two clients per node: one reads, and the other
//! sends one write for every two compare-and-swaps. The value range is small so that some compare-and-swaps
//! succeed. The number of operations and clients per key is limited to keep its history short. Some reads
//! target retired keys, to detect older data lost in a crash.

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome},
};

/// A client request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Reads a key.
    Read {
        /// The key.
        key: u32,
    },
    /// Sets the value of a key, whether it exists or not.
    Write {
        /// The key.
        key: u32,
        /// The new value.
        value: u8,
    },
    /// Sets an existing key to `to` if its current value is `from`.
    Cas {
        /// The key.
        key: u32,
        /// The expected value.
        from: u8,
        /// The new value.
        to: u8,
    },
}

impl Request {
    /// Returns the key of the request.
    pub fn key(self) -> u32 {
        match self {
            Self::Read { key } | Self::Write { key, .. } | Self::Cas { key, .. } => key,
        }
    }
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The result of reading an existing key.
    ReadOk {
        /// The key's value.
        value: Value,
    },
    /// The value was set.
    WriteOk {},
    /// The key had the expected value, and was set.
    CasOk {},
}

/// Values range from 0 to 4.
const VALUE_COUNT: u8 = 5;

/// The approximate number of operations per key. It is jittered so that keys are not all replaced at once.
const OPERATIONS_PER_KEY: u32 = 100;

/// The maximum number of clients per key. Each replaced client leaves behind an indefinitely pending request,
/// which slows down the checker.
const CLIENTS_PER_KEY: u32 = 20;

/// The probability that a read targets a retired key.
const FORMER_KEY: f64 = 0.05;

/// Generates requests for all clients.
pub(crate) struct LinKv {
    random: Pcg64Mcg,
    client_count: usize,
    node_count: usize,
    groups: Vec<Group>,
    next_key: u32,
}

/// Clients that use the same key.
struct Group {
    key: u32,
    operations_left: u32,
    clients_left: u32,
}

impl LinKv {
    pub(crate) fn new(client_count: usize, node_count: usize, random: Pcg64Mcg) -> Self {
        let mut workload = Self { random, client_count, node_count, groups: Vec::new(), next_key: 0 };
        for _ in 0..client_count.div_ceil(2 * node_count) {
            let group = workload.fresh_group();
            workload.groups.push(group);
        }
        workload
    }

    /// Records that the client in `row` was replaced after a write with an unknown outcome.
    fn replaced(&mut self, row: usize) {
        let group_index = self.group_of(row);
        let group = &mut self.groups[group_index];
        group.clients_left = group.clients_left.saturating_sub(1);
        if group.clients_left == 0 {
            self.groups[group_index] = self.fresh_group();
        }
    }

    fn group_of(&self, row: usize) -> usize {
        row / (2 * self.node_count)
    }

    /// Returns whether the client's next request is a read. The first half of each group only reads. Clients
    /// are assigned to nodes round-robin, so every node has both readers and writers. If a group has no
    /// second half, its clients both read and write.
    fn is_reader(&mut self, row: usize) -> bool {
        let second_half = 2 * self.node_count * self.group_of(row) + self.node_count;
        if self.client_count > second_half { row < second_half } else { self.random.random_bool(0.5) }
    }

    fn fresh_group(&mut self) -> Group {
        let key = self.next_key;
        self.next_key += 1;
        let operations_left =
            self.random.random_range(OPERATIONS_PER_KEY * 9 / 10..=OPERATIONS_PER_KEY * 11 / 10);
        let replacements =
            CLIENTS_PER_KEY.saturating_sub(u32::try_from(2 * self.node_count).unwrap_or(u32::MAX));
        Group { key, operations_left, clients_left: replacements.max(CLIENTS_PER_KEY / 4) }
    }

    fn change(&mut self, key: u32) -> Request {
        let value = self.random.random_range(0..VALUE_COUNT);
        match self.random.random_range(0..3) {
            0 => Request::Write { key, value },
            _ => Request::Cas { key, from: value, to: self.random.random_range(0..VALUE_COUNT) },
        }
    }
}

impl super::Workload for LinKv {
    type Request = Request;
    type Reply = Reply;

    fn next(&mut self, row: usize) -> Request {
        let is_reader = self.is_reader(row);
        if is_reader && self.random.random_bool(FORMER_KEY) {
            // The chosen key may still be active.
            return Request::Read { key: self.random.random_range(0..self.next_key) };
        }
        let group_index = self.group_of(row);
        let group = &mut self.groups[group_index];
        group.operations_left -= 1;
        let key = group.key;
        if group.operations_left == 0 {
            self.groups[group_index] = self.fresh_group();
        }
        if is_reader { Request::Read { key } } else { self.change(key) }
    }

    fn ended(&mut self, operation: &Operation<Request, Reply>) {
        let is_read = matches!(operation.request, Request::Read { .. });
        // A pending read does not slow down the checker, so it does not count toward the key's client limit.
        if matches!(operation.outcome, Outcome::Unknown(_)) && !is_read {
            self.replaced(operation.row as usize);
        }
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        checker::lin_kv::check(history, names)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::SeedableRng as _;

    use super::super::Workload as _;
    use super::*;

    fn workload(client_count: usize, node_count: usize) -> LinKv {
        LinKv::new(client_count, node_count, Pcg64Mcg::seed_from_u64(1))
    }

    fn is_read(request: &Request) -> bool {
        matches!(request, Request::Read { .. })
    }

    #[test]
    fn active_keys_and_key_histories_are_bounded() {
        let mut workload = workload(12, 3);
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for round in 0..1000 {
            let requests = (0..12).map(|row| workload.next((row + round) % 12));
            let keys: BTreeSet<u32> =
                requests.filter(|request| !is_read(request)).map(Request::key).collect();
            assert!(keys.len() <= 4, "two groups, each of which may change its key in a round");
            for row in 0..12 {
                *counts.entry(workload.next(row).key()).or_default() += 1;
            }
        }
        assert!(counts.values().all(|count| *count <= 150));
        assert!((200..=280).contains(&counts.len()), "{}", counts.len());
    }

    #[test]
    fn clients_are_split_into_readers_and_writers() {
        let mut workload = workload(4, 1);
        let mut reads = |row| (0..200).filter(|_| is_read(&workload.next(row))).count();
        assert_eq!([reads(0), reads(1), reads(2), reads(3)], [200, 0, 200, 0]);
    }

    #[test]
    fn small_client_group_both_reads_and_writes() {
        let mut workload = workload(3, 3);
        let reads = (0..300).filter(|count| is_read(&workload.next(count % 3))).count();
        assert!((100..200).contains(&reads), "{reads}");
    }

    #[test]
    fn retired_keys_are_still_read_but_never_written() {
        let mut workload = workload(6, 3);
        let requests: Vec<Request> = (0..6000).map(|count| workload.next(count % 6)).collect();
        let is_former = |(place, request): &(usize, &Request)| {
            requests[..*place].iter().any(|earlier| earlier.key() > request.key())
        };
        let former: Vec<_> = requests.iter().enumerate().filter(is_former).collect();
        assert!(former.len() > 50, "{}", former.len());
        assert!(former.iter().all(|(_, request)| is_read(request)));
    }

    #[test]
    fn key_is_retired_after_many_clients_were_replaced() {
        let mut workload = workload(6, 3);
        let key = workload.next(0).key();
        (0..CLIENTS_PER_KEY).for_each(|_| workload.replaced(4));
        assert_ne!(workload.next(0).key(), key);
    }
}
