//! Validation of option values.

use std::collections::BTreeSet;

use crate::error::Error;
use crate::services::Service;

use super::{FaultKind, TestOptions};

/// Upper limits on the node and client counts, to catch obvious mistakes.
const NODE_COUNT_MAX: usize = 100;
const CLIENT_COUNT_MAX: usize = 10_000;

impl TestOptions {
    /// Validates the constraints that the argument parser cannot check.
    ///
    /// # Errors
    ///
    /// Returns an error that names the first invalid option and its valid values.
    pub fn validate(&self) -> Result<(), Error> {
        let is_probability = |p: f64| (0.0..1.0).contains(&p);
        let node_count = self.node_count();
        let demands = [
            (
                (1..=NODE_COUNT_MAX).contains(&node_count),
                "--node-count or --nodes must specify between 1 and 100 nodes",
            ),
            (
                self.nodes.iter().all(|name| is_name_of_a_node(name)),
                "--nodes must not contain empty names, client names (c1, c2, …) or service names (lin-kv, \
                 seq-kv, lww-kv, lin-tso)",
            ),
            (
                self.nodes.iter().collect::<BTreeSet<_>>().len() == self.nodes.len(),
                "--nodes must not contain duplicate names",
            ),
            (
                (1..=CLIENT_COUNT_MAX).contains(&self.client_count()),
                "--concurrency must specify between 1 and 10000 clients, such as 10 or 4n",
            ),
            (
                self.rate == 0.0 || (1e-6..=1e6).contains(&self.rate),
                "--rate must be between 0.000001 and 1000000 requests per second, or 0 for no requests",
            ),
            (
                self.time_limit > 0.0 && self.time_limit <= 1e6,
                "--time-limit must be greater than 0 and at most 1000000 seconds",
            ),
            (self.test_count > 0, "--test-count must be greater than 0"),
            ((1..=60).contains(&self.key_count), "--key-count must be between 1 and 60"),
            ((1..=1000).contains(&self.max_txn_length), "--max-txn-length must be between 1 and 1000"),
            (self.max_writes_per_key > 0, "--max-writes-per-key must be greater than 0"),
            ((0.0..=60_000.0).contains(&self.latency), "--latency must be between 0 and 60000 ms"),
            (
                (0.001..=1e6).contains(&self.nemesis_interval),
                "--nemesis-interval must be between 0.001 and 1000000 seconds",
            ),
            (
                (0.0..=1e6).contains(&self.recovery_time),
                "--recovery-time must be between 0 and 1000000 seconds",
            ),
            (is_probability(self.loss), "--loss must be a probability in the range [0, 1)"),
            (is_probability(self.duplicate), "--duplicate must be a probability in the range [0, 1)"),
            (
                node_count >= 2 || !self.nemesis.contains(&FaultKind::Partition),
                "--nemesis partition requires 2 or more nodes",
            ),
            (
                self.bin.is_none()
                    || self.data_dir_flag.is_some()
                    || !self.nemesis.contains(&FaultKind::Kill),
                "--nemesis kill with --bin requires a data directory; specify the binary's flag for it, \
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
