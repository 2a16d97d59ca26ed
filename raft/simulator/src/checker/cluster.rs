//! Tracks the nodes of all groups, and the machines on which they run.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{
    GroupId, NodeId,
    consensus::{LogIndex, Term},
};

use super::{Group, View};

/// State shared by all observers in a cluster.
#[derive(Default)]
pub struct Checker {
    pub(crate) groups: BTreeMap<GroupId, Group>,
    /// The running nodes, by machine and group.
    pub(crate) nodes: BTreeMap<(usize, GroupId), View>,
    /// The highest applied index per machine and group since the disk was last replaced.
    pub(crate) applied: BTreeMap<(usize, GroupId), LogIndex>,
    /// The machines whose disks were corrupted.
    pub(crate) corrupt: BTreeSet<usize>,
    /// The machines whose data directory was replaced with an older copy.
    pub(crate) restored: BTreeSet<usize>,
    /// The machine and group of the last node that lost its leader, or stepped down, without a term change.
    pub lost_leader: Option<(usize, GroupId)>,
}

impl Checker {
    /// Records that a machine's disk was replaced by one with unknown contents.
    pub(crate) fn on_disk_replaced(&mut self, host: usize, is_old_copy: bool) {
        self.applied.retain(|(at, _), _| *at != host);
        self.corrupt.remove(&host);
        if is_old_copy {
            self.restored.insert(host);
        } else {
            self.restored.remove(&host);
        }
        for group in self.groups.values_mut() {
            group.disks.retain(|(at, _), _| *at != host);
        }
    }

    /// Records that a disk was corrupted. Its nodes may then start without their last writes.
    pub(crate) fn on_disk_corrupt(&mut self, host: usize) {
        self.corrupt.insert(host);
    }

    /// Returns the nodes that run on a machine.
    pub(crate) fn nodes_on(&self, host: usize) -> Vec<(GroupId, NodeId)> {
        self.nodes
            .iter()
            .filter(|((at, _), _)| *at == host)
            .map(|((_, group), node)| (*group, node.id))
            .collect()
    }

    /// Records that the process on a machine has ended.
    pub(crate) fn on_exit(&mut self, host: usize) {
        self.nodes.retain(|(at, _), _| *at != host);
    }

    /// Returns the machine and term of the group's running leader with the highest term.
    pub fn leader(&self, group: GroupId) -> Option<(usize, Term)> {
        let leaders = self.nodes.iter().filter(|((_, id), node)| *id == group && node.is_leader);
        leaders.map(|((host, _), node)| (*host, node.hard_state.term)).max_by_key(|(_, term)| *term)
    }

    pub fn commit(&self, group: GroupId) -> LogIndex {
        self.groups.get(&group).map_or(LogIndex::ZERO, |group| group.commit)
    }

    pub fn applied(&self, host: usize, group: GroupId) -> LogIndex {
        self.applied.get(&(host, group)).copied().unwrap_or_default()
    }

    /// Returns whether the group's latest membership change left no voter on this server.
    pub(crate) fn has_lost_vote(&self, id: GroupId, server: NodeId) -> bool {
        let latest = self.groups.get(&id).and_then(|group| group.memberships.values().next_back());
        latest.is_some_and(|membership| membership.voters.nodes().all(|node| id.server_of(node) != server))
    }

    /// Returns whether any group has ever made a replica on this server a voter.
    pub(crate) fn has_got_vote(&self, server: NodeId) -> bool {
        self.groups.iter().any(|(id, group)| {
            let mut voters = group.memberships.values().flat_map(|membership| membership.voters.nodes());
            voters.any(|node| id.server_of(node) == server)
        })
    }

    /// Returns how many of the main group's committed entries are missing from a machine's log, or `None` if
    /// its node is down.
    pub fn lag(&self, host: usize) -> Option<u64> {
        // With `Plan::bare_nodes`, there is no main group, so use the only group.
        let main = if self.groups.contains_key(&GroupId::MAIN) { GroupId::MAIN } else { GroupId::DEFAULT };
        let last = self.nodes.get(&(host, main))?.last.index;
        Some(self.groups.get(&main)?.commit.0.saturating_sub(last.0))
    }
}
