//! The conditions in which a cluster runs: networks, disks, state machines and clients.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_micros;
use quorate::NodeId;

/// The conditions of a network.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NetworkConditions {
    /// The shortest delay of a message.
    #[serde(with = "serde_micros")]
    pub delay_min: Duration,
    /// The longest delay, except for messages that are overtaken.
    #[serde(with = "serde_micros")]
    pub delay_max: Duration,
    /// How many of a thousand messages are lost.
    pub lost: u32,
    /// How many of a thousand messages arrive twice.
    pub doubled: u32,
    /// How many of a thousand messages are overtaken by later ones. All others on a link arrive in order.
    pub overtaken: u32,
    /// How many of a thousand messages are corrupted. The receiver notices it and closes the connection, so all other
    /// messages on it are lost too.
    pub corrupted: u32,
    /// The bandwidth in bytes per second, of each link in each direction. `None` means that there is no limit. As with
    /// TCP, a snapshot has its own connection with the same bandwidth, so that no other message has to wait for it.
    #[serde(default)]
    pub bandwidth: Option<u64>,
}

/// The properties of a disk.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DiskSettings {
    /// The shortest time until a write is durable.
    #[serde(with = "serde_micros")]
    pub sync_min: Duration,
    /// The longest time until a write is durable.
    #[serde(with = "serde_micros")]
    pub sync_max: Duration,
}

/// The properties of a cluster's state machines: how long they take, and how large they are.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MachineSettings {
    /// The longest time for applying a batch. If entries are applied on the thread of the main loop, the node does
    /// nothing else in this time.
    #[serde(with = "serde_micros")]
    pub applying: Duration,
    /// How long [`StateMachine::snapshot`](quorate::StateMachine::snapshot) takes. Nothing is applied in this time. If
    /// entries are applied on the thread of the main loop, the node does nothing else either.
    #[serde(with = "serde_micros")]
    pub copying: Duration,
    /// The longest time for writing the snapshot afterwards, on its own thread.
    #[serde(with = "serde_micros")]
    pub writing: Duration,
    /// The size of a snapshot on a link with a [bandwidth](NetworkConditions::bandwidth). It does not depend on the
    /// real size of the state, so a snapshot can take minutes without using memory.
    pub snapshot_bytes: u64,
    /// Which nodes store their state [durably by themselves](quorate::StateMachine::is_durable), if the workload has
    /// such state machines. It is a set of bits: bit number `id % 64` stands for a node.
    #[serde(default)]
    pub durable: u64,
}

impl MachineSettings {
    /// Returns whether this node stores its state durably by itself.
    #[must_use]
    pub fn is_durable(&self, node: NodeId) -> bool {
        self.durable >> (node.0 % 64) & 1 == 1
    }
}

/// Small and fast state machines.
impl Default for MachineSettings {
    fn default() -> Self {
        Self {
            applying: Duration::from_millis(3),
            copying: Duration::ZERO,
            writing: Duration::from_millis(80),
            snapshot_bytes: 0,
            durable: 0,
        }
    }
}

/// The clients of a cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClientSettings {
    /// How many there are. Each sends one request at a time.
    pub count: usize,
    /// The longest pause of a client between two requests. Four out of five pauses are at most a tenth of it.
    #[serde(with = "serde_micros")]
    pub pause: Duration,
    /// How long a client waits for an answer before it gives up.
    #[serde(with = "serde_micros")]
    pub timeout: Duration,
    /// How many of a thousand answers are lost.
    pub lost: u32,
    /// The maximum number of requests of all clients in the fault phase.
    pub requests: u64,
    /// In addition to these clients, every leader gets a request for a linearizable read in each tick, until the end.
    #[serde(default)]
    pub steady_reads: bool,
    /// Whether a [typed](crate::typed) workload expects that backups are restored. Otherwise such actions are left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expect_restores: bool,
    /// See [`Simulation::extreme_arguments`](crate::Simulation::extreme_arguments).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub extreme_arguments: bool,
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
            corrupted: 0,
            bandwidth: None,
        }
    }

    /// Returns how long it takes to send this many bytes.
    #[must_use]
    pub fn transit_time(&self, bytes: u64) -> Duration {
        let nanoseconds = |bandwidth: u64| u128::from(bytes) * 1_000_000_000 / u128::from(bandwidth.max(1));
        let nanoseconds = self.bandwidth.map_or(0, nanoseconds);
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }
}
