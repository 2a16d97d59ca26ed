//! The addresses of machines, and the names of servers and groups in traces and violations.
//!
//! The names match those that real servers use. They are stored outside [`Shared`](super::Shared) because messages are
//! also formatted while it is locked.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use quorate::{
    GroupId, NodeId,
    internals::env::group::{MAIN_NAME, METADATA_NAME},
};

use super::local::local;
use crate::{os::Process, plan::Plan};

#[derive(Default)]
struct Names {
    /// The id of the server on each machine that has one.
    servers: BTreeMap<IpAddr, NodeId>,
    groups: BTreeMap<GroupId, String>,
}

/// Returns the IP address `10.0.network.number`. Network 0 holds the servers, and network 1 all other
/// machines.
pub fn ip(network: u8, number: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, network, u8::try_from(number).unwrap_or(u8::MAX)).into()
}

/// Names the plan's initial members and the built-in groups.
pub(super) fn start(plan: &Plan) {
    for (host, id) in (1..=plan.voters).enumerate() {
        set_server(host, Some(NodeId(id)));
    }
    if plan.bare_nodes {
        set_group(GroupId::DEFAULT, MAIN_NAME);
    } else {
        set_group(GroupId::METADATA, METADATA_NAME);
        set_group(GroupId::MAIN, MAIN_NAME);
    }
}

/// Records the ID of the server on a host. `None` means that it has no ID yet.
pub(crate) fn set_server(host: usize, id: Option<NodeId>) {
    let names = local::<Names>();
    let servers = &mut names.borrow_mut().servers;
    match id {
        Some(id) => servers.insert(ip(0, host + 1), id),
        None => servers.remove(&ip(0, host + 1)),
    };
}

pub(crate) fn set_group(id: GroupId, name: &str) {
    local::<Names>().borrow_mut().groups.insert(id, name.to_owned());
}

/// Returns the name of the server on a host: its node ID, or its IP address until it has an ID.
pub fn server(host: usize) -> String {
    server_at(ip(0, host + 1))
}

/// Returns the name of the server to which the running thread belongs.
pub(crate) fn current_server() -> String {
    server_at(Process::current().machine().host())
}

fn server_at(address: IpAddr) -> String {
    local::<Names>().borrow().servers.get(&address).map_or_else(|| address.to_string(), NodeId::to_string)
}

/// Returns the name of a group, or its number if no server has reported the name yet.
pub(crate) fn group(id: GroupId) -> String {
    local::<Names>().borrow().groups.get(&id).cloned().unwrap_or_else(|| format!("#{}", id.0))
}
