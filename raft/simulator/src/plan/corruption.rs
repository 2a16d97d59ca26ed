//! The damage that servers must repair by themselves.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{PowerLoss, Target, serde_micros};

/// Flipped bits, zeroed pages and pages that cannot be read. Each `choice` is a random number that decides
/// which of these happens, and where.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Corruption {
    /// Any places in the files of some servers are damaged, while the other faults continue. An intact copy
    /// of each entry that may be committed remains on some server.
    Scattered {
        /// The servers.
        targets: Vec<Target>,
        /// The number of places on each server.
        places: u32,
        /// Decides the damage.
        choice: u64,
        /// How the servers end just before. With `None`, they keep running.
        crash: Option<PowerLoss>,
        /// How long they are down after that.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// All faults end, and then every copy of a committed entry is damaged.
    AllCopies {
        /// Decides the damage.
        choice: u64,
        /// Whether the servers keep running. Then they must replace the entry with snapshots. Otherwise the
        /// group must wait and say what is missing, until one copy can be read again.
        are_running: bool,
    },
    /// All faults end, and then a running server loses both copies of the last records in its log. It must
    /// write them again.
    BothZones {
        /// The server.
        target: Target,
        /// Decides the damage.
        choice: u64,
    },
    /// All faults end, and then a bare majority acknowledges a command, is idle, and is killed. The entry is
    /// damaged on all of these servers but one, which stays down. The others must wait for it.
    LastWrite {
        /// The server that keeps its copy.
        target: Target,
        /// Decides the damage.
        choice: u64,
        /// How long the majority is idle. A log confirms its last write within half a second.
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
                write!(f, "damage in {places} places on {}", targets.join(", "))?;
                crash.map_or(Ok(()), |power| write!(f, ", after a crash ({power:?}), back after {down:?}"))
            }
            Self::AllCopies { are_running, .. } => {
                let state = if *are_running { "running" } else { "stopped" };
                write!(f, "all copies of an entry are damaged on {state} servers")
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
