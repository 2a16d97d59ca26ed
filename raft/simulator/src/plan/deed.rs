//! What can happen to the machine of a server.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{PowerLoss, serde_micros};

/// What happens to the machine of a [`Server`](quorate::Server), or what its operator does. Machines are counted from
/// 1: first the founders, then those that may join later.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deed {
    /// The server's process ends, and is started again.
    Crash {
        /// What is lost with it.
        power: PowerLoss,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The power fails while the server is writing.
    CrashInWrite {
        /// The number of the disk operation that is interrupted, counted from now on.
        operation: u64,
        /// How long the server is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The machine is cut off from all others, and from clients.
    Isolate {
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// The machine is cut off from all others. Clients can still reach it, so a leader keeps accepting commands until
    /// it steps down.
    Separate {
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// The server's directory is emptied, and the server is started again with the same options.
    Empty {
        /// How long the server is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The server's process ends, and a file of its directory is damaged or lost: a bit flips, the file ends too early,
    /// or it is missing. Then the server is started again.
    Damage {
        /// A random number that chooses the file and the damage.
        choice: u64,
        /// Whether the server is started with `rejoin_if_damaged`. Otherwise, its operator only does so after reading
        /// the error.
        rejoins: bool,
        /// How long the server is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The directory is backed up, as a power failure would leave it.
    BackUp,
    /// The directory is replaced by its latest backup.
    Restore {
        /// How long the server is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The operator gives this founder a list of founders in which one is missing. It has no effect if the server has
    /// run before.
    LeaveOut {
        /// The machine that is missing in the list.
        founder: u64,
    },
    /// The server is stopped, and started again with another version of the program.
    Install {
        /// The latest version of the state that this program knows.
        version: u32,
        /// How long the server is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The operator starts a server here, with `join`.
    Join,
    /// The operator starts a server here that waits to be added, and tells another server to add it.
    Add,
    /// The operator removes the server, and then switches it off.
    Remove,
    /// The operator starts a server on another machine, and lets it replace this one.
    Replace {
        /// The machine of the new server.
        new: u64,
    },
    /// The operator wants this server to lead.
    Transfer,
    /// The disks of several machines are lost, perhaps more than a cluster can survive, and all servers stop. The
    /// operators continue with what is left, in a new cluster. Its first server runs on this machine.
    Disaster {
        /// The machines whose disks are lost.
        lost: Vec<u64>,
        /// A random number that chooses one of the other disks, and damage to a file there. `None` if all of them are
        /// intact.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        damage: Option<u64>,
        /// After which time the first server is started.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The server is stopped, and started again with another address.
    Move {
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
}

impl Deed {
    /// Returns all durations in this deed.
    pub(super) fn times(&mut self) -> Vec<&mut Duration> {
        match self {
            Self::Crash { down, .. }
            | Self::CrashInWrite { down, .. }
            | Self::Empty { down }
            | Self::Damage { down, .. }
            | Self::Restore { down }
            | Self::Disaster { down, .. }
            | Self::Install { down, .. }
            | Self::Move { down } => vec![down],
            Self::Isolate { lasts } | Self::Separate { lasts } => vec![lasts],
            Self::BackUp
            | Self::LeaveOut { .. }
            | Self::Join
            | Self::Add
            | Self::Remove
            | Self::Replace { .. }
            | Self::Transfer => Vec::new(),
        }
    }
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash { power, down } => write!(f, "{power}, back after {down:?}"),
            Self::CrashInWrite { operation, down } => {
                write!(f, "loses its power at operation {operation} of its disk, back after {down:?}")
            }
            Self::Isolate { lasts } => write!(f, "cut off, for {lasts:?}"),
            Self::Separate { lasts } => write!(f, "cut off from the other machines, for {lasts:?}"),
            Self::Empty { down } => write!(f, "has its directory emptied, back after {down:?}"),
            Self::Damage { rejoins, down, .. } => {
                let option = if *rejoins { " with `rejoin_if_damaged`" } else { "" };
                write!(f, "has a damaged file in its directory, back after {down:?}{option}")
            }
            Self::BackUp => f.write_str("has its directory backed up"),
            Self::Restore { down } => {
                write!(f, "has its directory restored from a backup, back after {down:?}")
            }
            Self::LeaveOut { founder } => write!(f, "is given a list of founders without m{founder}"),
            Self::Install { version, down } => {
                write!(f, "gets a program for version {version} of the state, back after {down:?}")
            }
            Self::Join => f.write_str("is started with `join`"),
            Self::Add => f.write_str("is started, and another server adds it"),
            Self::Remove => f.write_str("is removed"),
            Self::Replace { new } => write!(f, "is replaced by m{new}"),
            Self::Transfer => f.write_str("becomes leader by a transfer"),
            Self::Disaster { lost, damage, down } => {
                let lost: Vec<_> = lost.iter().map(|machine| format!("m{machine}")).collect();
                write!(
                    f,
                    "starts a new cluster after {down:?}, because the disks of {} are lost{}",
                    lost.join(", "),
                    if damage.is_some() { ", and another one is damaged" } else { "" }
                )
            }
            Self::Move { down } => write!(f, "gets another address, back after {down:?}"),
        }
    }
}
