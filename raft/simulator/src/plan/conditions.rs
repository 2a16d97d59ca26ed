//! Network, disk and client settings.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_micros;

/// Network conditions. TCP hides duplication and reordering, so only [bare nodes](super::Plan::bare_nodes)
/// see them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkConditions {
    /// The minimum message delay.
    #[serde(with = "serde_micros")]
    pub delay_min: Duration,
    /// The maximum message delay, except for reordered messages.
    #[serde(with = "serde_micros")]
    pub delay_max: Duration,
    /// The message loss rate, per mille. With TCP, this is the probability that a connection breaks in each
    /// 20 ms interval.
    pub lost: u32,
    /// The message duplication rate, per mille.
    pub doubled: u32,
    /// The message reordering rate, per mille. All other messages on a link arrive in order.
    pub overtaken: u32,
    /// The bandwidth of each TCP link in each direction, in bytes per second. `None` means that there is no
    /// limit.
    pub bandwidth: Option<u64>,
}

/// The properties of a disk.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskSettings {
    /// The minimum fsync latency.
    #[serde(with = "serde_micros")]
    pub sync_min: Duration,
    /// The maximum fsync latency.
    #[serde(with = "serde_micros")]
    pub sync_max: Duration,
}

/// Settings for the simulated clients.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientSettings {
    /// The number of clients. Each sends one request at a time.
    pub count: usize,
    /// The maximum think time between a client's requests.
    #[serde(with = "serde_micros")]
    pub pause: Duration,
    /// The request timeout.
    #[serde(with = "serde_micros")]
    pub timeout: Duration,
    /// The per-mille probability that a client connection breaks in each 20 ms interval.
    pub lost: u32,
    /// The maximum number of requests across all clients during the fault phase.
    pub requests: u64,
    /// Whether a [typed](crate::typed) workload expects backups to be restored. If not, restore actions are
    /// omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expect_restores: bool,
    /// See [`Simulation::extreme_arguments`](crate::Simulation::extreme_arguments).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub extreme_arguments: bool,
    /// The exact tasks that a [typed](crate::typed) workload's clients run. Shrinking sets this list. If
    /// `None`, tasks are generated from the plan's seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<Vec<Task>>,
}

/// One call of [`run_client`](crate::typed::TypedWorkload::run_client).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Task {
    /// The index of the client that runs the task.
    pub client: usize,
    /// The task's earliest start time, relative to the moment when clients are first allowed to run tasks.
    #[serde(with = "serde_micros")]
    pub at: Duration,
    /// The seed that determines the task's requests, timeouts and think times.
    pub seed: u64,
}

impl NetworkConditions {
    /// Returns a fault-free network that only delays messages.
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
