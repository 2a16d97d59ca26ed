//! Simulates connection resets, a client proxy, and servers of other clusters.

use std::{io, net::Shutdown, sync::Arc, time::Duration};

use super::{api, hosts::ip, shared::Context};
use crate::{
    Random,
    counts::Count,
    os::{
        self, Process,
        net::{TcpListener, TcpStream},
    },
    plan::NetworkConditions,
};

/// Host numbers in the IP addresses of the machines that are not cluster members. The operators' machine has
/// number 1.
pub(super) const CLIENTS: usize = 2;
pub(super) const CLIENTS_BEHIND_PROXY: usize = 3;
pub(super) const PROXY: usize = 4;
const FOREIGN: usize = 5;

pub(super) struct Network {
    /// The number of server machines.
    hosts: usize,
    /// Servers of other clusters, each with its address and stop time.
    foreign: Vec<(Process, String, Duration)>,
    /// Whether the target of misdirected admin operations, a server of another cluster, has been started.
    has_wrong_server: bool,
    /// Whether connections are reset at the plan's loss rates.
    pub(super) is_unreliable: bool,
    random: Random,
}

/// Returns the address at which the proxy forwards to the server on a host.
pub(super) fn proxy_address(host: usize) -> String {
    format!("{}:{}", ip(1, PROXY), 8000 + host)
}

impl Network {
    pub(super) fn new(context: &Context, hosts: usize) -> Self {
        let random = Random::new(context.plan.seed, "network");
        Self { hosts, foreign: Vec::new(), has_wrong_server: false, is_unreliable: true, random }
    }

    /// Returns the address of another cluster's server, which is started on first use. The cluster under test
    /// never uses this address.
    pub(super) fn foreign_address(&mut self, context: &Context) -> String {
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

    pub(super) fn has_foreign_servers(&self) -> bool {
        !self.foreign.is_empty()
    }

    /// Registers a foreign server process that occupies one of this cluster's addresses until time `end`.
    pub(super) fn add_foreign_server(&mut self, process: Process, address: String, end: Duration) {
        self.foreign.push((process, address, end));
    }

    /// Stops expired foreign servers, and resets random connections.
    pub(super) fn tick(&mut self, context: &Context, conditions: NetworkConditions) {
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

/// Forwards each connection to the current address of the server on a host.
pub(super) fn run_proxy(context: &Context, host: usize) -> io::Result<()> {
    let listener =
        TcpListener::bind(proxy_address(host).parse::<std::net::SocketAddr>().map_err(io::Error::other)?)?;
    loop {
        let (client, _) = listener.accept()?;
        let address = context.lock().addresses.get(&host).and_then(|address| address.parse().ok());
        os::spawn("forward", move || -> io::Result<()> {
            let server =
                TcpStream::connect_timeout(&address.ok_or(io::ErrorKind::NotFound)?, Duration::from_secs(2))?;
            let ends = Arc::new((client, server));
            let back = Arc::clone(&ends);
            os::spawn("forward", move || forward(&back.1, &back.0));
            forward(&ends.0, &ends.1);
            Ok(())
        });
    }
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    let _ended = io::copy(&mut from, &mut to);
    let _closed = [from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)];
}
