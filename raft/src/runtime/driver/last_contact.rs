//! Records when this node last received a message from each member, and which members do not answer.

use std::time::Duration;

use super::Driver;
use crate::{
    consensus::{Config, NodeId, StateRole},
    group::GroupId,
};

/// The tick in which the last message from each member arrived.
pub(crate) struct LastContact {
    /// Former members are not removed, because there are only few.
    heard: Vec<Contact>,
    /// The tick in which the leader, or its term, last changed.
    pub(super) leadership_since: u64,
    pub(super) election_ticks: u64,
    pub(super) heartbeat_ticks: u64,
}

struct Contact {
    node: NodeId,
    tick: u64,
    /// Whether the member was reported as down after that message.
    is_down: bool,
}

impl LastContact {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            heard: Vec::new(),
            leadership_since: 0,
            election_ticks: config.election_ticks.into(),
            heartbeat_ticks: config.heartbeat_ticks.into(),
        }
    }

    pub(crate) fn on_leadership(&mut self, now: u64) {
        self.leadership_since = now;
    }

    pub(super) fn last(&self, node: NodeId) -> Option<u64> {
        self.heard.iter().find(|contact| contact.node == node).map(|contact| contact.tick)
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.heard.iter().any(|contact| contact.node == node && contact.is_down)
    }
}

impl Driver {
    /// Records that a message from `node` has arrived.
    pub(crate) fn record_contact(&mut self, node: NodeId) {
        let contact = Contact { node, tick: self.counters.ticks, is_down: false };
        if let Some(known) = self.last_contact.heard.iter_mut().find(|known| known.node == node) {
            *known = contact;
        } else if self.raw.membership().contains(node) {
            // Record only members. Otherwise a non-member could fill the memory with any number of ids.
            // A group has few members, and a server may have thousands of groups. So allocate no memory for more members.
            self.last_contact.heard.reserve_exact(1);
            self.last_contact.heard.push(contact);
        }
    }

    /// Handles a report that the process of `server` seems to have ended. `group` is the group of this node.
    pub(crate) fn report_down(&mut self, group: GroupId, server: NodeId) {
        let is_on_server = |node: &NodeId| group.server_of(*node) == server;
        let contacts = self.last_contact.heard.iter_mut().filter(|contact| is_on_server(&contact.node));
        contacts.for_each(|contact| contact.is_down = true);
        if let Some(leader) = self.raw.leader().filter(is_on_server) {
            self.raw.report_down(leader);
        }
        if self.is_stopping() && self.raw.role() == StateRole::Leader {
            // It may have been the successor.
            self.hand_over();
        }
    }

    /// Returns the time since the last message from each member, in whole ticks.
    pub(super) fn last_heard(&self) -> Vec<(NodeId, Duration)> {
        let ago = |heard: u64| u32::try_from(self.counters.ticks - heard).unwrap_or(u32::MAX);
        let heard = self.last_contact.heard.iter();
        heard.map(|contact| (contact.node, self.options.tick.saturating_mul(ago(contact.tick)))).collect()
    }

    /// Returns the members that do not answer this leader. On a follower this is empty, because a follower only hears
    /// from its leader.
    pub(super) fn silent_members(&self) -> Vec<NodeId> {
        if self.raw.role() != StateRole::Leader {
            return Vec::new();
        }
        let (id, last_contact) = (self.raw.id(), &self.last_contact);
        let is_silent = |node: &NodeId| {
            let since = last_contact.last(*node).unwrap_or_default().max(last_contact.leadership_since);
            // Every member answers each heartbeat. So after two election timeouts without an answer, something is
            // wrong.
            *node != id && self.counters.ticks > since + 2 * last_contact.election_ticks
        };
        self.raw.membership().members().filter(is_silent).collect()
    }
}
