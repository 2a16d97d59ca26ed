//! Copies the states of all groups as they were at one instant: a consistent cut.
//!
//! 1. All servers pause their commands, and report the commit index of each group.
//! 2. Then one replica of each group copies its state, after a linearizable read.
//! 3. The pause ends. The cut is used only if each copy ends exactly at the index from step 1.
//!
//! **Why this is consistent.** Take the instant between steps 1 and 2. Each copy contains only entries that were committed
//! before it, by step 3, and all of them, by step 2. This is the double collect of Afek et al., "Atomic Snapshots of Shared
//! Memory" (JACM 1993). The argument needs neither clocks nor the pause. So a server that is cut off, or whose pause has ended
//! early, can only cause another attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    time::Duration,
};

use super::exports::{Exports, PAUSE_MAX};
use crate::{
    client::Download,
    cluster::{Cluster, RESPONSE_TIMEOUT},
    consensus::NodeId,
    group::GroupId,
    protocol::PeerRequest,
    runtime::RefusalReason,
    task::{block_on, join_all, timeout},
};

/// The server from which each group is copied.
#[derive(Default)]
pub(super) struct Sources {
    found: BTreeMap<GroupId, NodeId>,
    /// The groups that no server can copy now, each with the best reason. That is `Stopped` if no replica has answered.
    pub(super) unavailable: BTreeMap<GroupId, RefusalReason>,
}

/// The copies of the states. Those on other servers wait there until they are downloaded.
pub(super) struct Cut {
    pub(super) local: Exports,
    pub(super) remote: Vec<Download>,
}

impl Sources {
    /// Returns the number of groups, with or without a source.
    pub(super) fn len(&self) -> usize {
        self.found.len() + self.unavailable.len()
    }

    /// Returns a group that may be available soon, and why it is not now.
    pub(super) fn awaited(&self) -> Option<(GroupId, RefusalReason)> {
        let mut awaited = self.unavailable.iter().filter(|(_, reason)| !needs_operator(**reason));
        awaited.next().map(|(group, reason)| (*group, *reason))
    }

    fn on(&self, server: NodeId) -> Vec<GroupId> {
        self.found.iter().filter(|(_, source)| **source == server).map(|(group, _)| *group).collect()
    }
}

/// Returns whether it is of no use to wait for a replica that gives this reason.
const fn needs_operator(reason: RefusalReason) -> bool {
    matches!(reason, RefusalReason::StateMachineFailed { .. })
}

impl Cluster {
    /// Returns all groups, including that of the metadata.
    pub(super) fn all_groups(&self) -> BTreeSet<GroupId> {
        self.context
            .metadata
            .read()
            .groups
            .groups()
            .map(|(group, _)| group)
            .chain([GroupId::METADATA])
            .collect()
    }

    /// Looks for a server with a current state of each group, among `servers`. Prefers this one.
    pub(super) async fn find_sources(
        &self,
        groups: &BTreeSet<GroupId>,
        servers: &BTreeSet<NodeId>,
    ) -> Sources {
        let unavailable = groups.iter().map(|group| (*group, RefusalReason::Stopped)).collect();
        let (mut sources, own) = (Sources { unavailable, ..Sources::default() }, self.context.server);
        for server in [own].into_iter().chain(servers.iter().copied().filter(|server| *server != own)) {
            let mut groups: Vec<_> = sources.unavailable.keys().copied().collect();
            // A restore needs the metadata before all other groups.
            groups.retain(|group| {
                self.is_placed_on(*group, server) && (*group != GroupId::METADATA || server == own)
            });
            if groups.is_empty() {
                continue;
            }
            let obstacles: Vec<_> = self
                .ask(server, PeerRequest::CanExport(groups.clone()), RESPONSE_TIMEOUT)
                .await
                .unwrap_or_default();
            for (group, obstacle) in groups.into_iter().zip(obstacles) {
                match (obstacle, sources.unavailable.get_mut(&group)) {
                    (None, _) => {
                        sources.unavailable.remove(&group);
                        sources.found.insert(group, server);
                    }
                    (Some(RefusalReason::Stopped), _) | (_, None) => {}
                    // It is worth waiting if any replica may recover by itself.
                    (Some(new), Some(known))
                        if *known == RefusalReason::Stopped || needs_operator(*known) =>
                    {
                        *known = new;
                    }
                    (Some(_), Some(_)) => {}
                }
            }
        }
        sources
    }

    fn is_placed_on(&self, group: GroupId, server: NodeId) -> bool {
        let metadata = self.context.metadata.read();
        let placement = metadata.groups.group(group);
        placement.is_none_or(|placement| placement.replica_on(server).is_some())
    }

    /// Makes one attempt to copy the groups that have a source, and those that were created since these were found.
    pub(super) fn cut(&self, sources: &mut Sources, servers: &BTreeSet<NodeId>) -> Result<Cut, String> {
        let is_listed_exactly = |sources: &Sources| {
            self.all_groups().iter().eq(sources.found.keys()) && sources.unavailable.is_empty()
        };
        if sources.len() == 2 && sources.on(self.context.server).len() == 2 && is_listed_exactly(sources) {
            // The main group alone needs no pause. This server has applied the metadata in its copy, so the list is current then.
            let (cut, _) = self.copy_states(sources)?;
            return is_listed_exactly(sources).then_some(cut).ok_or_else(|| "a group was created".to_owned());
        }
        let committed = block_on(self.pause_servers(servers, PAUSE_MAX));
        let copied = block_on(self.update_sources(sources, servers, &committed))
            .and_then(|()| self.copy_states(sources));
        block_on(self.pause_servers(servers, Duration::ZERO));
        let (cut, indexes) = copied?;
        match indexes.into_iter().find(|(group, index)| committed.get(group) != Some(index)) {
            None => Ok(cut),
            Some((group, _)) => Err(format!(
                "{} has not paused its commands. Check that all servers can reach each other, and are not overloaded",
                self.describe(group)
            )),
        }
    }

    /// Pauses the commands on these servers. Returns the greatest commit index that they know of each group.
    async fn pause_servers(&self, servers: &BTreeSet<NodeId>, time: Duration) -> BTreeMap<GroupId, u64> {
        let request = PeerRequest::Pause { millis: u32::try_from(time.as_millis()).unwrap_or(u32::MAX) };
        let pause = |server| self.ask::<Vec<(GroupId, u64)>>(server, request.clone(), PAUSE_MAX * 3 / 4);
        let mut committed = BTreeMap::new();
        for (group, index) in
            join_all(servers.iter().copied().map(pause)).await.into_iter().flatten().flatten()
        {
            let known = committed.entry(group).or_insert(index);
            *known = index.max(*known);
        }
        committed
    }

    /// Adapts the sources to the groups that were created or removed before the pause.
    async fn update_sources(
        &self,
        sources: &mut Sources,
        servers: &BTreeSet<NodeId>,
        committed: &BTreeMap<GroupId, u64>,
    ) -> Result<(), String> {
        if timeout(PAUSE_MAX, self.refresh()).await != Some(true) {
            return Err("the metadata have no leader".to_owned());
        }
        let mut groups = self.all_groups();
        sources.found.retain(|group, _| groups.remove(group));
        sources.unavailable.retain(|group, _| groups.remove(group));
        // A new group that has no entry yet is left out. A program that starts it in the restored cluster creates it again.
        let has_no_entry = |group: &GroupId| {
            let is_asked = |server: &NodeId| servers.contains(server) || !self.is_placed_on(*group, *server);
            committed.get(group).is_none_or(|index| *index == 0) && self.servers().iter().all(is_asked)
        };
        groups.retain(|group| !has_no_entry(group));
        let new = self.find_sources(&groups, servers).await;
        sources.found.extend(new.found);
        new.unavailable.keys().next().map_or(Ok(()), |group| Err(format!("{} is new", self.describe(*group))))
    }

    /// Returns the ids of all servers.
    pub(in crate::cluster) fn servers(&self) -> BTreeSet<NodeId> {
        self.context.metadata.latest_addresses().into_keys().collect()
    }

    /// Has all sources copy their states at the same time. Also returns the last index in each copy.
    fn copy_states(&self, sources: &Sources) -> Result<(Cut, BTreeMap<GroupId, u64>), String> {
        let own = self.context.server;
        let others: BTreeSet<_> = sources.found.values().copied().filter(|server| *server != own).collect();
        let begin = |server: &NodeId| {
            self.connection_to(*server).download(&PeerRequest::Export(sources.on(*server)).into())
        };
        let mut remote =
            others.iter().map(begin).collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        let local = block_on(self.export(&sources.on(own)))?;
        let mut indexes: BTreeMap<_, _> = local.indexes().collect();
        for (server, download) in others.into_iter().zip(&mut remote) {
            for group in sources.on(server) {
                let mut index = [0; 8];
                download.read_exact(&mut index).map_err(|error| error.to_string())?;
                indexes.insert(group, u64::from_le_bytes(index));
            }
        }
        Ok((Cut { local, remote }, indexes))
    }
}
