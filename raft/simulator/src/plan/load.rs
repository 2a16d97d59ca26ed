//! Load settings for simulations with large commands and one slow server.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_micros;

/// Load settings for the [`Heavy`](super::Profile::Heavy) profile.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// The size of the largest commands, in bytes.
    pub command_bytes: usize,
    /// How many commands each group's state machine retains.
    pub keys: u64,
    /// The operation that is slow on the last machine.
    pub slow_part: SlowPart,
    /// How long the slow operation takes.
    #[serde(with = "serde_micros")]
    pub slow_time: Duration,
}

/// An operation that is slower on one server than on the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SlowPart {
    /// Reading a MiB from the disk.
    Read,
    /// An fsync.
    Sync,
    /// Applying a command.
    Apply,
    /// Applying a single command, which stalls a few seconds into the run. Later commands are slightly
    /// delayed too.
    Stall,
    /// Decoding a snapshot, to restore or to verify it.
    Restore,
}
