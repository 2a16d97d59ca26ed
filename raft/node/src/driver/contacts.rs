//! Tracks when this node last heard from each member, each member's progress, and which members are
//! unresponsive.

use std::time::Duration;

use super::context::Context;
use crate::consensus::{Envelope, LogIndex, Message, NodeId, RawNode, StateRole};

#[derive(Default)]
pub(crate) struct Contacts {
    /// The members that this node has heard from. Former members stay in the list, because there are few.
    heard: Vec<Contact>,
    /// Members that this leader has never heard from, each with the tick at which it first noticed them.
    unheard: Vec<(NodeId, u64)>,
    /// The tick in which the leader, or its term, last changed.
    leadership_since: u64,
    /// The commit index reported by the last leader that this node heard from.
    pub(super) leader_commit: LogIndex,
}

struct Contact {
    node: NodeId,
    /// The tick in which the last message arrived.
    tick: u64,
    /// Whether the member was reported down since its last message.
    is_down: bool,
    /// The member's applied index, if its last heartbeat response included it.
    applied: Option<LogIndex>,
}

impl Contacts {
    pub(super) fn on_leadership(&mut self, now: u64) {
        self.leadership_since = now;
    }

    /// Starts the liveness timeout for each new member.
    pub(super) fn on_tick(&mut self, raw: &RawNode, now: u64) {
        if raw.role() != StateRole::Leader {
            return;
        }
        let mut unheard = Vec::new();
        for node in raw.membership().members() {
            if node != raw.id() && self.last(node).is_none() {
                unheard.push((node, self.unheard_since(node).unwrap_or(now)));
            }
        }
        self.unheard = unheard;
    }

    fn unheard_since(&self, node: NodeId) -> Option<u64> {
        self.unheard.iter().find(|(unheard, _)| *unheard == node).map(|(_, since)| *since)
    }

    /// Records that a message has arrived.
    pub(crate) fn on_message(&mut self, envelope: &Envelope, raw: &RawNode, now: u64) {
        if let Message::Heartbeat { leader_commit, .. } = envelope.message
            && envelope.term >= raw.hard_state().term
        {
            self.leader_commit = leader_commit;
        } else if let Message::AppendRequest { commit, .. } = envelope.message {
            // Heartbeats can overtake appends, so this commit index may be stale.
            self.leader_commit = self.leader_commit.max(commit);
        }
        let node = envelope.from;
        if let Some(known) = self.heard.iter_mut().find(|known| known.node == node) {
            known.tick = now;
            known.is_down = false;
            if let Message::HeartbeatResponse { applied, .. } = envelope.message {
                known.applied = applied;
            }
        } else if raw.membership().contains(node) {
            // Reserve no spare capacity: a server may have thousands of these lists, and most have two
            // entries.
            self.heard.reserve_exact(1);
            // Track only members, so that a non-member cannot exhaust memory by sending arbitrary IDs.
            self.heard.push(Contact { node, tick: now, is_down: false, applied: None });
        }
    }

    /// Marks the members for which `is_down` returns `true` as suspected down.
    pub(super) fn on_down(&mut self, is_down: impl Fn(&NodeId) -> bool) {
        for contact in self.heard.iter_mut().filter(|contact| is_down(&contact.node)) {
            contact.is_down = true;
        }
    }

    fn last(&self, node: NodeId) -> Option<u64> {
        self.heard.iter().find(|contact| contact.node == node).map(|contact| contact.tick)
    }

    /// Returns the applied index in the member's last heartbeat response, if any.
    pub(super) fn applied(&self, node: NodeId) -> Option<LogIndex> {
        self.heard.iter().find(|contact| contact.node == node)?.applied
    }

    /// Returns the time since the last message from each member, in whole ticks.
    pub(super) fn last_heard(&self, context: &Context) -> Vec<(NodeId, Duration)> {
        let mut times = Vec::with_capacity(self.heard.len());
        for contact in &self.heard {
            let ticks = u32::try_from(context.now() - contact.tick).unwrap_or(u32::MAX);
            times.push((contact.node, context.options.tick.saturating_mul(ticks)));
        }
        times
    }

    /// Returns whether nothing has arrived from `node` for an election timeout. A leader does not wait for
    /// such a node before it quiesces.
    pub(crate) fn is_silent(&self, node: NodeId, context: &Context) -> bool {
        self.last(node).is_none_or(|heard| context.now() > heard + context.election_ticks)
    }

    /// Returns the members that are not responding to this leader. Empty on a follower, which hears only from
    /// its leader.
    pub(super) fn unresponsive_members(&self, raw: &RawNode, context: &Context) -> Vec<NodeId> {
        if raw.role() != StateRole::Leader {
            return Vec::new();
        }
        let is_silent = |node: &NodeId| {
            let Some(since) = self.last(*node).or_else(|| self.unheard_since(*node)) else { return false };
            let since = since.max(self.leadership_since);
            // Members respond to every heartbeat, so two election timeouts of silence indicate a problem.
            *node != raw.id() && context.now() > since + 2 * context.election_ticks
        };
        raw.membership().members().filter(is_silent).collect()
    }

    /// Returns whether this non-leader node has missed several heartbeats.
    pub(crate) fn misses_its_leader(&self, raw: &RawNode, context: &Context) -> bool {
        let heard = raw.leader().and_then(|leader| self.last(leader));
        let since = heard.unwrap_or_default().max(self.leadership_since);
        // Allow several heartbeat intervals. The leader's quiesce notification arrives up to one interval
        // after a heartbeat was due, or later with network jitter. A follower that timed out sooner would
        // wake the leader every time it quiesces.
        let timeout = (3 * context.heartbeat_ticks).max(context.election_ticks / 3);
        context.now() > since + timeout
    }

    /// Returns the recently responsive voter that could start serving soonest as the leader, with its applied
    /// index if it reports one. Picks `avoided` only if there is no alternative.
    pub(super) fn successor(
        &self,
        avoided: Option<NodeId>,
        raw: &RawNode,
        context: &Context,
    ) -> Option<(NodeId, Option<LogIndex>)> {
        if raw.role() != StateRole::Leader {
            return None;
        }
        let status = raw.status();
        let mut candidates = Vec::new();
        for (node, progress) in &status.progress {
            let Some(contact) = self.heard.iter().find(|contact| contact.node == *node) else { continue };
            let is_alive = !contact.is_down && !self.is_silent(*node, context);
            if is_alive && status.membership.voters.incoming.contains(*node) {
                candidates.push(Candidate {
                    is_preferred: avoided != Some(*node),
                    applied: contact.applied.map(|applied| applied.min(progress.matched)),
                    matched: progress.matched,
                    heard_at: contact.tick,
                    node: *node,
                });
            }
        }
        let best = candidates.into_iter().max()?;
        Some((best.node, best.applied))
    }
}

/// A voter that could succeed this leader. Fields are compared in declaration order, and the greatest
/// candidate wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_preferred: bool,
    /// The voter's last known applied index.
    applied: Option<LogIndex>,
    matched: LogIndex,
    heard_at: u64,
    node: NodeId,
}
