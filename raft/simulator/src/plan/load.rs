//! Large data and a slow server.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_micros;

/// The load of the profile [`Heavy`](super::Profile::Heavy).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// The size of the largest commands, in bytes.
    pub command_bytes: usize,
    /// How many commands the state of each group keeps.
    pub keys: u64,
    /// What is slow on the last machine.
    pub slow_part: SlowPart,
    /// How long that takes.
    #[serde(with = "serde_micros")]
    pub slow_time: Duration,
}

/// Work in which one server is slower than the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SlowPart {
    /// Reading a MiB from the disk.
    Read,
    /// A sync of the disk.
    Sync,
    /// Applying a command.
    Apply,
    /// One command, after a few seconds. The later ones take a moment too.
    Stall,
    /// Decoding a snapshot, to restore or to verify it.
    Restore,
}
