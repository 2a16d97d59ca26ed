//! The conditions in which a cluster runs: networks, disks and clients.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_micros;

/// The conditions of a network. TCP hides duplicates and reordering, so only [bare
/// nodes](super::Plan::bare_nodes) see them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkConditions {
    /// The shortest delay of a message.
    #[serde(with = "serde_micros")]
    pub delay_min: Duration,
    /// The longest delay, except for messages that are overtaken.
    #[serde(with = "serde_micros")]
    pub delay_max: Duration,
    /// How many of a thousand messages are lost. With TCP, it is the chance that a connection breaks within
    /// 20 ms.
    pub lost: u32,
    /// How many of a thousand messages arrive twice.
    pub doubled: u32,
    /// How many of a thousand messages are overtaken by later ones. All others on a link arrive in order.
    pub overtaken: u32,
    /// The bandwidth of each TCP link in each direction, in bytes per second. `None` means that there is no
    /// limit.
    pub bandwidth: Option<u64>,
}

/// The properties of a disk.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskSettings {
    /// The shortest time until a write is durable.
    #[serde(with = "serde_micros")]
    pub sync_min: Duration,
    /// The longest time until a write is durable.
    #[serde(with = "serde_micros")]
    pub sync_max: Duration,
}

/// The clients of a cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientSettings {
    /// How many there are. Each sends one request at a time.
    pub count: usize,
    /// The longest pause of a client between two requests.
    #[serde(with = "serde_micros")]
    pub pause: Duration,
    /// How long a client waits for an answer before it gives up.
    #[serde(with = "serde_micros")]
    pub timeout: Duration,
    /// The chance in a thousand that a connection of a client breaks within 20 ms.
    pub lost: u32,
    /// The maximum number of requests of all clients in the fault phase.
    pub requests: u64,
    /// Whether a [typed](crate::typed) workload expects that backups are restored. Otherwise such actions are
    /// left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expect_restores: bool,
    /// See [`Simulation::extreme_arguments`](crate::Simulation::extreme_arguments).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub extreme_arguments: bool,
    /// The only tasks that the clients of a [typed](crate::typed) workload run. Shrinking sets this list. With
    /// `None`, they draw one task after another from the plan's seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<Vec<Task>>,
}

/// One call of [`run_client`](crate::typed::TypedWorkload::run_client).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Task {
    /// The number of the client that runs the task.
    pub client: usize,
    /// The earliest start, measured from when the clients may start their first tasks.
    #[serde(with = "serde_micros")]
    pub at: Duration,
    /// The seed for the task's requests, and for their timeouts and pauses.
    pub seed: u64,
}

impl NetworkConditions {
    /// Returns a network without faults, where messages only have a delay.
    #[must_use]
    pub fn fair() -> Self {
        Self {
            delay_min: Duration::from_micros(100),
            delay_max: Duration::from_millis(2),
            lost: 0,
            doubled: 0,
            overtaken: 0,
            bandwidth: None,
        }
    }
}
