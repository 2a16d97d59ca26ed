//! Server and group names for traces and violations. They match the names that real servers use.
//!
//! They are stored outside [`Shared`](super::shared::Shared) because messages are also formatted while it is
//! locked.

use std::{cell::RefCell, collections::BTreeMap, net::IpAddr};

use quorate::{
    GroupId, NodeId,
    internals::env::group::{MAIN_NAME, METADATA_NAME},
};

use super::hosts::ip;
use crate::{os::Process, plan::Plan};

thread_local! {
    /// The id of the server on each machine that has one.
    static SERVERS: RefCell<BTreeMap<IpAddr, NodeId>> = const { RefCell::new(BTreeMap::new()) };
    static GROUPS: RefCell<BTreeMap<GroupId, String>> = const { RefCell::new(BTreeMap::new()) };
}

/// Resets the names to the plan's initial members and the built-in groups.
pub(super) fn reset(plan: &Plan) {
    let initial_members = (1..=plan.voters).zip(1..).map(|(id, number)| (ip(0, number), NodeId(id)));
    SERVERS.set(initial_members.collect());
    GROUPS.take();
    if plan.bare_nodes {
        set_group(GroupId::DEFAULT, MAIN_NAME);
    } else {
        set_group(GroupId::METADATA, METADATA_NAME);
        set_group(GroupId::MAIN, MAIN_NAME);
    }
}

/// Records the ID of the server on a host. `None` means that it has no ID yet.
pub(crate) fn set_server(host: usize, id: Option<NodeId>) {
    SERVERS.with_borrow_mut(|servers| match id {
        Some(id) => servers.insert(ip(0, host + 1), id),
        None => servers.remove(&ip(0, host + 1)),
    });
}

pub(super) fn set_group(id: GroupId, name: &str) {
    GROUPS.with_borrow_mut(|groups| groups.insert(id, name.to_owned()));
}

/// Returns the name of the server on a host: its node ID, or its IP address until it has an ID.
pub(super) fn server(host: usize) -> String {
    server_at(ip(0, host + 1))
}

/// Returns the name of the server to which the running thread belongs.
pub(super) fn current_server() -> String {
    server_at(Process::current().machine().host())
}

fn server_at(address: IpAddr) -> String {
    SERVERS
        .with_borrow(|servers| servers.get(&address).map_or_else(|| address.to_string(), NodeId::to_string))
}

/// Returns the name of a group, or its number if no server has reported the name yet.
pub(crate) fn group(id: GroupId) -> String {
    GROUPS.with_borrow(|groups| groups.get(&id).cloned().unwrap_or_else(|| format!("#{}", id.0)))
}
