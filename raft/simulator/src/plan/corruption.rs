//! Disk corruption that servers must repair automatically.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{PowerLoss, Target, serde_micros};

/// Bit flips, zeroed pages and unreadable pages. Each `choice` is a random number that selects the kind and
/// location of the corruption.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Corruption {
    /// Corrupts random file locations on some servers while other faults continue. Every possibly committed
    /// entry stays intact on at least one server.
    Scattered {
        /// The affected servers.
        targets: Vec<Target>,
        /// The number of locations to corrupt per server.
        places: u32,
        /// Selects the kind and location of the corruption.
        choice: u64,
        /// How the servers crash just before the corruption. If `None`, they keep running.
        crash: Option<PowerLoss>,
        /// How long the servers stay down after the crash.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// Heals all faults, then corrupts every copy of a committed entry.
    AllCopies {
        /// Selects the kind and location of the corruption.
        choice: u64,
        /// Whether the servers keep running, in which case they must recover by using snapshots that cover
        /// the corrupt entry. Otherwise, the group must report the missing entry and wait until a copy is
        /// readable again.
        are_running: bool,
    },
    /// Heals all faults, then corrupts both on-disk copies of the last records in a running server's log. The
    /// server must rewrite these records.
    BothZones {
        /// The affected server.
        target: Target,
        /// Selects the kind and location of the corruption.
        choice: u64,
    },
    /// Heals all faults, commits a command on a bare majority, and kills those servers after an idle period.
    /// One of them stays down with an intact copy of the entry. The others restart with corrupt copies, and
    /// must not complete any command until that server returns.
    LastWrite {
        /// The server whose copy of the entry stays intact.
        target: Target,
        /// Selects the kind and location of the corruption.
        choice: u64,
        /// How long the majority is idle. Within half a second, an idle log appends a record that confirms
        /// its last write, after which corruption in that write cannot be mistaken for a torn write.
        #[serde(with = "serde_micros")]
        idle: Duration,
    },
}

impl Corruption {
    /// Returns all durations in this action.
    pub(super) fn times(&mut self) -> Vec<&mut Duration> {
        match self {
            Self::Scattered { down: time, .. } | Self::LastWrite { idle: time, .. } => vec![time],
            Self::AllCopies { .. } | Self::BothZones { .. } => Vec::new(),
        }
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scattered { targets, places, crash, down, .. } => {
                let targets: Vec<_> = targets.iter().map(Target::to_string).collect();
                write!(f, "corruption at {places} locations on {}", targets.join(", "))?;
                if let Some(power) = crash {
                    write!(f, ", after a crash ({power:?}), back after {down:?}")?;
                }
                Ok(())
            }
            Self::AllCopies { are_running, .. } => {
                let state = if *are_running { "running" } else { "stopped" };
                write!(f, "all copies of an entry are corrupted on {state} servers")
            }
            Self::BothZones { target, .. } => {
                write!(f, "{target} loses both copies of its last records")
            }
            Self::LastWrite { target, .. } => {
                write!(f, "only {target} keeps the last write intact, and starts last")
            }
        }
    }
}
