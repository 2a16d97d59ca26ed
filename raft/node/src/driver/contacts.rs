//! Records when this node last received a message from each member, and which members do not answer.

use std::time::Duration;

use super::context::Context;
use crate::consensus::{LogIndex, NodeId, RawNode, StateRole};

#[derive(Default)]
pub(crate) struct Contacts {
    /// Former members are not removed, because there are only few.
    heard: Vec<Contact>,
    /// The tick in which the leader, or its term, last changed.
    leadership_since: u64,
}

struct Contact {
    node: NodeId,
    /// The tick in which the last message arrived.
    tick: u64,
    /// Whether the member was reported as down after that message.
    is_down: bool,
}

impl Contacts {
    pub(super) fn on_leadership(&mut self, now: u64) {
        self.leadership_since = now;
    }

    /// Records that a message from `node` has arrived.
    pub(crate) fn on_message(&mut self, node: NodeId, raw: &RawNode, now: u64) {
        let contact = Contact { node, tick: now, is_down: false };
        if let Some(known) = self.heard.iter_mut().find(|known| known.node == node) {
            *known = contact;
        } else if raw.membership().contains(node) {
            // Record only members. Otherwise a non-member could fill the memory with any number of ids.
            self.heard.push(contact);
        }
    }

    /// Records that the members for which `is_down` returns `true` seem to have ended.
    pub(super) fn on_down(&mut self, is_down: impl Fn(&NodeId) -> bool) {
        self.heard
            .iter_mut()
            .filter(|contact| is_down(&contact.node))
            .for_each(|contact| contact.is_down = true);
    }

    fn last(&self, node: NodeId) -> Option<u64> {
        self.heard.iter().find(|contact| contact.node == node).map(|contact| contact.tick)
    }

    /// Returns the time since the last message from each member, in whole ticks.
    pub(super) fn last_heard(&self, context: &Context) -> Vec<(NodeId, Duration)> {
        let ago = |heard: u64| u32::try_from(context.now() - heard).unwrap_or(u32::MAX);
        let heard = self.heard.iter();
        heard.map(|contact| (contact.node, context.options.tick.saturating_mul(ago(contact.tick)))).collect()
    }

    /// Returns whether nothing has arrived from `node` for an election timeout. A leader does not wait for such a node
    /// before it quiesces.
    pub(crate) fn is_silent(&self, node: NodeId, context: &Context) -> bool {
        self.last(node).is_none_or(|heard| context.now() > heard + context.election_ticks)
    }

    /// Returns the members that do not answer this leader. On a follower this is empty, because a follower only hears
    /// from its leader.
    pub(super) fn silent_members(&self, raw: &RawNode, context: &Context) -> Vec<NodeId> {
        if raw.role() != StateRole::Leader {
            return Vec::new();
        }
        let is_silent = |node: &NodeId| {
            let since = self.last(*node).unwrap_or_default().max(self.leadership_since);
            // Every member answers each heartbeat. So after two election timeouts without an answer, something is
            // wrong.
            *node != raw.id() && context.now() > since + 2 * context.election_ticks
        };
        raw.membership().members().filter(is_silent).collect()
    }

    /// Returns whether this node, which is not the leader, has missed some heartbeats.
    pub(crate) fn misses_its_leader(&self, raw: &RawNode, context: &Context) -> bool {
        let heard = raw.leader().and_then(|leader| self.last(leader));
        let since = heard.unwrap_or_default().max(self.leadership_since);
        // The news that the leader has quiesced arrives up to one interval after a heartbeat was due, and later if the
        // delay of the network varies. A follower that gave up before that would wake the leader each time.
        let timeout = (3 * context.heartbeat_ticks).max(context.election_ticks / 3);
        context.now() > since + timeout
    }

    /// Returns the other voters that have answered this leader recently, and how much of its log each of them has.
    pub(super) fn successors(&self, raw: &RawNode, context: &Context) -> Vec<(NodeId, LogIndex)> {
        let status = raw.status();
        // Each check for a quorum clears `recent_active`. Until the next answers arrive, use the time of the last message.
        let has_answers = status.progress.iter().any(|(_, progress)| progress.recent_active);
        let voters = status.progress.iter().filter(|(node, progress)| {
            let is_active =
                if has_answers { progress.recent_active } else { !self.is_silent(*node, context) };
            let is_down = self.heard.iter().any(|contact| contact.node == *node && contact.is_down);
            status.membership.voters.incoming.contains(*node) && is_active && !is_down
        });
        voters.map(|(node, progress)| (*node, progress.matched)).collect()
    }
}
