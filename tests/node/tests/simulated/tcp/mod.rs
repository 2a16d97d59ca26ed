//! Tests the TCP transport on the simulated network, with and without nodes.

mod clusters;
mod conditions;
mod forwards;
mod groups;
mod handshakes;
mod inboxes;
mod lost_disks;
mod peers;
mod quiesce;
mod secret;
mod shared_links;
mod slow_links;
mod snapshots;

use std::{net::IpAddr, time::Duration};

use quorate_consensus::NodeId;
use quorate_node::GroupId;
use quorate_simulated_os::os::{Link, Machine, Process, net::TcpListener};
use quorate_tcp::{ConnectionRefusal, Secret, TcpOptions};
use test_support::{endpoints::*, nodes::*, *};

/// Nothing listens at this address.
const NOWHERE: &str = "127.0.0.1:1";

fn defaults() -> TcpOptions {
    TcpOptions::default()
}

fn secured() -> TcpOptions {
    TcpOptions { secret: Some(secret()), ..defaults() }
}

/// Returns options with this maximum pause between two attempts to connect. The first pause is a fortieth of it.
fn with_backoff(max: Duration) -> TcpOptions {
    let mut options = defaults();
    options.overrides.max_backoff = max;
    options
}

/// Starts endpoint 1 in the test's process and endpoint 2 on `machine`, and connects the first to the second.
fn apart_on(machine: &Machine, one: TcpOptions, two: TcpOptions) -> (Endpoint, Endpoint) {
    let two = machine.start_process("endpoint").spawn("bind", || bind_on_machine(2, two));
    let (one, two) = (Endpoint::new(1, one), Endpoint::of(two.join().unwrap()));
    one.connect(2, &two);
    (one, two)
}

/// Like [`apart_on`], with a new machine 2.
fn apart(one: TcpOptions, two: TcpOptions) -> (Endpoint, Endpoint) {
    apart_on(&machine(2), one, two)
}

/// Keeps all bytes from the test's process from reaching machine 2, until they are unblocked.
fn stall() {
    os().block(Process::current().machine().host(), host(N2));
}

/// Resets the connections between the test's process and machine 2.
fn reset() {
    os().reset_connections(Process::current().machine().host(), host(N2));
}

/// Limits the bandwidth of each link between machines.
fn throttle(bytes_per_second: u64) {
    os().set_default_link(Link { bytes_per_second, ..Link::default() });
}

/// Starts three nodes on the machines 1, 2 and 3, and waits until they have elected a leader.
fn over_tcp(tcp: &TcpOptions, configure: impl FnOnce(&mut Nodes)) -> (Nodes, NodeId) {
    let mut nodes = Nodes::new(3);
    nodes.sites =
        (1..=3).map(|id| (NodeId(id.into()), Site::start(&machine(id), id.into(), tcp, None))).collect();
    configure(&mut nodes);
    nodes.start_all();
    let leader = nodes.leader();
    (nodes, leader)
}

/// Returns the routes from and to a node.
fn around(node: NodeId) -> impl Iterator<Item = (IpAddr, IpAddr)> {
    let others = [N1, N2, N3].into_iter().filter(move |other| *other != node);
    others.flat_map(move |other| [(host(node), host(other)), (host(other), host(node))])
}

/// Resets the connections of a node and refuses new ones, or accepts them again.
fn set_cut_off(node: NodeId, is_cut_off: bool) {
    for (from, to) in around(node) {
        os().set_refusing(from, to, is_cut_off);
        os().reset_connections(from, to);
    }
}
