//! Checks the values of options, beyond their types.

use std::collections::BTreeSet;

use crate::error::Error;
use crate::services::Service;

use super::{FaultKind, TestOptions};

/// The maximum number of nodes, and of clients. Larger numbers are certainly a mistake.
const NODE_COUNT_MAX: usize = 100;
const CLIENT_COUNT_MAX: usize = 10_000;

impl TestOptions {
    /// Checks what the argument parser cannot check.
    ///
    /// # Errors
    ///
    /// Returns the first option with an invalid value, and describes the valid ones.
    pub fn validate(&self) -> Result<(), Error> {
        let is_probability = |p: f64| (0.0..1.0).contains(&p);
        let node_count = self.names().count();
        let demands = [
            (
                (1..=NODE_COUNT_MAX).contains(&node_count),
                "--node-count and --nodes: give a number from 1 to 100, or as many names",
            ),
            (
                self.nodes.iter().all(|name| is_name_of_a_node(name)),
                "--nodes: give other names; c1, c2, … are clients, and lin-kv, seq-kv, lww-kv and lin-tso are services",
            ),
            (
                self.nodes.iter().collect::<BTreeSet<_>>().len() == self.nodes.len(),
                "--nodes: give different names",
            ),
            (
                (1..=CLIENT_COUNT_MAX).contains(&self.client_count()),
                "--concurrency: give 1 to 10000 clients, such as 10 or 4n",
            ),
            (
                self.rate == 0.0 || (1e-6..=1e6).contains(&self.rate),
                "--rate: give requests a second, from 0.000001 to 1000000, or 0 for none",
            ),
            (
                self.time_limit > 0.0 && self.time_limit <= 1e6,
                "--time-limit: give a positive number of seconds",
            ),
            (self.test_count > 0, "--test-count: give a positive number"),
            ((1..=60).contains(&self.key_count), "--key-count: give a number from 1 to 60"),
            ((1..=1000).contains(&self.max_txn_length), "--max-txn-length: give a number from 1 to 1000"),
            (self.max_writes_per_key > 0, "--max-writes-per-key: give a positive number"),
            ((0.0..=60_000.0).contains(&self.latency), "--latency: give milliseconds from 0 to 60000"),
            (
                self.nemesis_interval > 0.0 && self.nemesis_interval <= 1e6,
                "--nemesis-interval: give a positive number of seconds",
            ),
            ((0.0..=1e6).contains(&self.recovery_time), "--recovery-time: give a number of seconds"),
            (is_probability(self.loss), "--loss: give a probability, 0 or more and less than 1"),
            (is_probability(self.duplicate), "--duplicate: give a probability, 0 or more and less than 1"),
            (
                node_count >= 2 || !self.nemesis.contains(&FaultKind::Partition),
                "--nemesis partition: give --node-count 2 or more, one node has no links to cut",
            ),
            (
                self.bin.is_none()
                    || self.data_dir_flag.is_some()
                    || !self.nemesis.contains(&FaultKind::Kill),
                "--nemesis kill with --bin: say with which flag the binary takes the directory that outlives a kill, \
                 such as --data-dir-flag=--data-dir",
            ),
            (
                crate::platform::CAN_PAUSE || !self.nemesis.contains(&FaultKind::Pause),
                "--nemesis pause is not supported on Windows; use partition or kill",
            ),
        ];
        match demands.into_iter().find(|(is_met, _)| !is_met) {
            Some((_, advice)) => Err(Error::Usage(advice)),
            None => Ok(()),
        }
    }
}

fn is_name_of_a_node(name: &str) -> bool {
    let is_client = name.strip_prefix('c').is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_digit()));
    !name.is_empty() && !is_client && Service::named(name).is_none()
}
