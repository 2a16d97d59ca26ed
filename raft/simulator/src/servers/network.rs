//! Simulates connection resets, and servers of other clusters.

use std::time::Duration;

use super::api;
use crate::{
    Random,
    context::{Context, names::ip},
    counts::Count,
    os::Process,
    plan::NetworkConditions,
};

/// Host numbers in the IP addresses of the machines that are not cluster members. The operators' machine has
/// number 1.
pub const CLIENTS: usize = 2;
pub(crate) const CLIENTS_BEHIND_PROXY: usize = 3;
pub const PROXY: usize = 4;
const FOREIGN: usize = 5;

pub struct Network {
    /// The number of server machines.
    hosts: usize,
    /// Servers of other clusters, each with its address and stop time.
    foreign: Vec<(Process, String, Duration)>,
    /// Whether the target of misdirected admin operations, a server of another cluster, has been started.
    has_wrong_server: bool,
    /// Whether connections are reset at the plan's loss rates.
    pub(crate) is_unreliable: bool,
    random: Random,
}

/// Returns the address at which the proxy forwards to the server on a host.
pub fn proxy_address(host: usize) -> String {
    format!("{}:{}", ip(1, PROXY), 8000 + host)
}

impl Network {
    pub(crate) fn new(context: &Context, hosts: usize) -> Self {
        let random = Random::new(context.plan.seed, "network");
        Self { hosts, foreign: Vec::new(), has_wrong_server: false, is_unreliable: true, random }
    }

    /// Returns the address of another cluster's server, which is started on first use. The cluster under test
    /// never uses this address.
    pub(crate) fn foreign_address(&mut self, context: &Context) -> String {
        let address = format!("{}:7000", ip(1, FOREIGN));
        if !self.has_wrong_server {
            self.has_wrong_server = true;
            let process = context.os.add_machine("foreign", ip(1, FOREIGN)).start_process("foreign");
            let context = context.clone();
            let address = address.clone();
            process.spawn("main", move || api::run_foreign_server(&context, api::DIRECTORY, &address));
        }
        address
    }

    pub(super) fn has_foreign_server(&self, address: &str) -> bool {
        self.foreign.iter().any(|(_, taken, _)| taken == address)
    }

    pub(crate) fn has_foreign_servers(&self) -> bool {
        !self.foreign.is_empty()
    }

    /// Registers a foreign server process that occupies one of this cluster's addresses until time `end`.
    pub fn add_foreign_server(&mut self, process: Process, address: String, end: Duration) {
        self.foreign.push((process, address, end));
    }

    /// Stops expired foreign servers, and resets random connections.
    pub(crate) fn tick(&mut self, context: &Context, conditions: NetworkConditions) {
        let now = context.now();
        let ended = self.foreign.extract_if(.., |(process, _, end)| *end <= now || !process.is_alive());
        for (process, ..) in ended {
            process.kill();
        }
        let any_server = |random: &mut Random| ip(0, 1 + random.index(self.hosts));
        // TCP retransmits lost packets, so packet loss is modeled as a connection reset.
        if self.is_unreliable && self.random.per_mille(conditions.lost) {
            context.os.reset_connections(any_server(&mut self.random), any_server(&mut self.random));
        }
        if self.is_unreliable && self.random.per_mille(context.plan.clients.lost) {
            let client = ip(1, [CLIENTS, PROXY][self.random.index(2)]);
            let broken = context.os.reset_connections(client, any_server(&mut self.random));
            context.lock().counts.add(Count::ConnectionsBroken, broken as u64);
        }
    }

    /// Stops all foreign servers that occupy this cluster's addresses. Otherwise, a server that has lost its
    /// data could join the wrong cluster.
    pub(super) fn stop_foreign_servers(&mut self) {
        for (process, ..) in self.foreign.drain(..) {
            process.kill();
        }
    }
}
