//! The network between the machines: its faults, the proxy of some clients, and servers of other clusters.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Shutdown},
    time::Duration,
};

use quorate::NodeId;

use crate::{
    counts::Count,
    disk::Unsynced,
    os::{
        self, Link, Machine, Process,
        net::{TcpListener, TcpStream},
    },
    plan::{ClientRoute, NetworkConditions},
    random::Random,
    servers::{
        ServerCluster, api, clients,
        hosts::{Host, ip},
        shared::Context,
    },
    world::{Fault, Injector},
};

/// The machines without servers, by their numbers in their own network. Number 1 is that of the operators.
const CLIENTS: usize = 2;
const CLIENTS_BEHIND_PROXY: usize = 3;
const PROXY: usize = 4;
const FOREIGN: usize = 5;

/// The properties of a [slow](Fault::SlowLinks) link.
const SLOW: Link = Link {
    min_latency: Duration::from_millis(40),
    max_latency: Duration::from_millis(150),
    bytes_per_second: 50_000,
    buffer_bytes: 16 << 10,
};

pub(in crate::servers) struct Network {
    /// The machine of the remote clients, and that of those behind the proxy.
    clients: [Machine; 2],
    /// The pairs of machines between which packets are lost, in one direction.
    blocked: BTreeSet<(IpAddr, IpAddr)>,
    /// The servers that do not belong to the cluster, each with its address and its end.
    foreign: Vec<(Process, String, Duration)>,
    /// Whether the server runs that operators name by mistake.
    has_wrong_server: bool,
    /// Whether connections break, as often as the plan says.
    pub(in crate::servers) is_unreliable: bool,
    random: Random,
}

/// Returns the address at which the proxy forwards to the server on a host.
pub(in crate::servers) fn proxy_address(host: usize) -> String {
    format!("{}:{}", ip(1, PROXY), 8000 + host)
}

fn link(network: &NetworkConditions) -> Link {
    let usual = Link::default();
    let bytes_per_second = network.bandwidth.unwrap_or(usual.bytes_per_second);
    Link { min_latency: network.delay_min, max_latency: network.delay_max, bytes_per_second, ..usual }
}

impl Network {
    pub(in crate::servers) fn new(context: &Context, hosts: &[Host]) -> Self {
        let (os, mut random) = (&context.os, Random::new(context.plan.seed, "network"));
        os.set_default_link(link(&context.plan.network));
        let clients = [("clients", CLIENTS), ("outside", CLIENTS_BEHIND_PROXY)]
            .map(|(name, number)| os.add_machine(name, ip(1, number)));
        if clients::programs(&context.plan).any(|(_, program)| program.route == ClientRoute::Proxy) {
            let (proxy, rejects) =
                (os.add_machine("proxy", ip(1, PROXY)).start_process("proxy"), random.per_mille(500));
            for (at, host) in hosts.iter().enumerate() {
                let (outside, server, context) = (clients[1].host(), host.machine.host(), context.clone());
                if rejects {
                    os.set_refusing(outside, server, true);
                } else {
                    os.block(outside, server);
                }
                proxy.spawn("listener", move || run_proxy(&context, at));
            }
        }
        let (blocked, foreign) = (BTreeSet::new(), Vec::new());
        Self { clients, blocked, foreign, has_wrong_server: false, is_unreliable: true, random }
    }

    /// Returns the address of a running server of another cluster, which was never an address of this one.
    pub(in crate::servers) fn foreign_address(&mut self, context: &Context) -> String {
        let address = format!("{}:7000", ip(1, FOREIGN));
        if !std::mem::replace(&mut self.has_wrong_server, true) {
            let (process, context, address) = (
                context.os.add_machine("foreign", ip(1, FOREIGN)).start_process("foreign"),
                context.clone(),
                address.clone(),
            );
            process.spawn("main", move || api::run_foreign_server(&context, api::DIRECTORY, &address));
        }
        address
    }

    pub(in crate::servers) fn has_foreign_server(&self, address: &str) -> bool {
        self.foreign.iter().any(|(_, taken, _)| taken == address)
    }

    pub(in crate::servers) fn has_foreign_servers(&self) -> bool {
        !self.foreign.is_empty()
    }

    /// Registers a process that uses an address of the cluster until `end`.
    pub(super) fn add_foreign_server(&mut self, process: Process, address: String, end: Duration) {
        self.foreign.push((process, address, end));
    }

    /// Stops all servers of other clusters at addresses of this one. A server without data could join them.
    pub(in crate::servers) fn stop_foreign_servers(&mut self) {
        self.foreign.drain(..).for_each(|(process, ..)| process.kill());
    }
}

/// Forwards each connection to the current address of the server on a host.
fn run_proxy(context: &Context, host: usize) -> io::Result<()> {
    let listener =
        TcpListener::bind(proxy_address(host).parse::<std::net::SocketAddr>().map_err(io::Error::other)?)?;
    loop {
        let (client, _) = listener.accept()?;
        let address = context.lock().addresses.get(&host).and_then(|address| address.parse().ok());
        os::spawn("forward", move || -> io::Result<()> {
            let server =
                TcpStream::connect_timeout(&address.ok_or(io::ErrorKind::NotFound)?, Duration::from_secs(2))?;
            let (from, to) = (server.try_clone()?, client.try_clone()?);
            os::spawn("forward", move || forward(from, to));
            forward(client, server);
            Ok(())
        });
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    let _ended = io::copy(&mut from, &mut to);
    let _closed = [from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)];
}

impl ServerCluster {
    /// Starts the remote clients. If they are running, their machines lose the power first.
    pub(in crate::servers) fn start_clients(&self) {
        let [inside, outside] = &self.network.clients;
        for machine in [inside, outside].into_iter().filter(|machine| machine.is_on()) {
            machine.power_off(Unsynced::Lost);
        }
        clients::spawn_remote(&self.context, inside, outside);
    }

    pub(in crate::servers) fn is_address_taken(&self, at: usize) -> bool {
        self.network.has_foreign_server(&self.hosts[at].options.address)
    }

    pub(in crate::servers) fn is_without_faults(&self) -> bool {
        let is_reliable = !self.network.is_unreliable || self.context.plan.network.lost == 0;
        is_reliable && self.faults.is_empty() && self.hosts.iter().all(|host| host.downtime.is_none())
    }

    /// Starts the only server of another cluster at the address of a server that is down.
    pub(super) fn start_foreign_server(&mut self, at: usize, lasts: Duration) {
        let (context, address) = (self.context.clone(), self.hosts[at].address());
        let (directory, process) =
            (format!("/foreign-{}", self.now().as_micros()), self.hosts[at].machine.start_process("foreign"));
        self.network.add_foreign_server(process.clone(), address.clone(), self.now() + lasts);
        process.spawn("main", move || api::run_foreign_server(&context, &directory, &address));
    }

    pub(in crate::servers) fn end_network_faults(&mut self) {
        self.network.is_unreliable = false;
        self.network.stop_foreign_servers();
        if !self.faults.is_empty() {
            Injector(self).end_all();
            self.disturb();
        }
        (0..self.hosts.len()).for_each(|at| self.update_machine(at));
    }

    pub(in crate::servers) fn tick_network(&mut self) {
        let (now, network) = (self.now(), &mut self.network);
        let ended = network.foreign.extract_if(.., |(process, _, end)| *end <= now || !process.is_alive());
        ended.for_each(|(process, ..)| process.kill());
        let (plan, network) = (&self.context.plan, &mut self.network);
        let any_server = |random: &mut Random| ip(0, 1 + random.index(self.hosts.len()));
        // TCP hides lost and corrupted packets, unless the connection breaks.
        let conditions = self.faults.conditions().unwrap_or(&plan.network);
        if network.is_unreliable && network.random.per_mille(conditions.lost + conditions.corrupted) {
            let (one, other) = (any_server(&mut network.random), any_server(&mut network.random));
            self.context.os.reset_connections(one, other);
        }
        if network.is_unreliable && network.random.per_mille(plan.clients.lost) {
            let client = ip(1, [CLIENTS, PROXY][network.random.index(2)]);
            let broken = self.context.os.reset_connections(client, any_server(&mut network.random));
            self.context.lock().counts.add(Count::ConnectionsBroken, broken as u64);
        }
    }

    /// Makes the links match the active faults.
    pub(super) fn update_links(&mut self) {
        let (os, faults) = (&self.context.os, &self.faults);
        let usual = link(faults.conditions().unwrap_or(&self.context.plan.network));
        let id = |at: usize| NodeId(at as u64 + 1);
        let mut blocked = BTreeSet::new();
        for (at, host) in self.hosts.iter().enumerate() {
            let own = host.machine.host();
            let servers = (0..self.hosts.len())
                .filter(|other| *other != at)
                .map(|other| (Some(other), ip(0, other + 1)));
            for (other, peer) in servers.chain([1, CLIENTS, PROXY].map(|number| (None, ip(1, number)))) {
                if faults.contains(&Fault::Unreachable(at)) {
                    blocked.extend([(own, peer), (peer, own)]);
                }
                // The bytes on a blocked link arrive when the fault has ended, like messages that are held back.
                if other.is_some_and(|other| faults.is_held_back(at) || faults.is_cut((id(at), id(other)))) {
                    blocked.insert((own, peer));
                }
                if let Some(other) = other {
                    let is_refused = faults.has_firewall((id(at), id(other)));
                    os.set_refusing(own, peer, is_refused);
                    if is_refused {
                        os.reset_connections(own, peer);
                    }
                }
                let is_slow = faults.contains(&Fault::SlowLinks(at))
                    || faults.contains(&other.map_or(Fault::SlowClientLinks(at), Fault::SlowLinks));
                let link = if is_slow { SLOW } else { usual };
                os.set_link(own, peer, link);
                os.set_link(peer, own, link);
            }
        }
        self.network.blocked.difference(&blocked).for_each(|(from, to)| os.unblock(*from, *to));
        blocked.difference(&self.network.blocked).for_each(|(from, to)| os.block(*from, *to));
        self.network.blocked = blocked;
    }
}
