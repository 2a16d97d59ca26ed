//! The state of the [`GroupId::METADATA`] group, and the commands that change it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    initial_members::InitialMembers,
    members::{MemberChange, MemberReply, MemberTable},
    placement::{ForceNewCluster, GroupChange, GroupReply, PlacementTable},
};
use crate::{
    group::{GroupId, METADATA_NAME},
    sessions::SessionCommand,
    util::codec,
};

/// The servers and the groups of a cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterMetadata {
    pub(crate) members: MemberTable,
    pub(crate) groups: PlacementTable,
    /// IDs of the clusters from which this one was restored, directly or transitively.
    pub(crate) predecessors: BTreeSet<u64>,
}

/// A command that changes the metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MetadataCommand {
    Members(MemberChange),
    Groups(GroupChange),
    ForceNewCluster(ForceNewCluster),
}

/// The reply to a [`MetadataCommand`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MetadataReply {
    Done,
    Members(MemberReply),
    Groups(GroupReply),
}

impl MetadataCommand {
    /// Encodes the command for the log. It needs no session, because it is idempotent.
    pub(crate) fn encode(&self) -> Bytes {
        SessionCommand::Plain(codec::encode(self)).encode()
    }
}

impl ClusterMetadata {
    /// Returns the initial metadata of a new cluster.
    pub(crate) fn new(initial: &InitialMembers) -> Self {
        let members = MemberTable::new(initial);
        let groups = PlacementTable::new(&members.servers(), initial.epoch());
        Self { members, groups, predecessors: BTreeSet::new() }
    }

    /// Returns a group's name for reports, or its ID if the group does not exist.
    pub(crate) fn name_of(&self, group: GroupId) -> String {
        match self.groups.group(group) {
            Some(placement) => placement.name.clone(),
            None if group == GroupId::METADATA => METADATA_NAME.to_owned(),
            None => group.to_string(),
        }
    }

    /// Applies a command. Returns the reply, and the groups whose placement has changed.
    pub(crate) fn apply(&mut self, command: MetadataCommand) -> (MetadataReply, Vec<GroupId>) {
        let before = self.members.servers();
        match command {
            MetadataCommand::Members(change) => {
                let down = if let MemberChange::Decommission { down, .. }
                | MemberChange::Demote { down, .. } = &change
                {
                    down.clone()
                } else {
                    BTreeSet::new()
                };
                let reply = self.members.apply(change);
                let now = self.members.servers();
                let changed = if now == before { Vec::new() } else { self.groups.adapt(&now, &down) };
                (MetadataReply::Members(reply), changed)
            }
            MetadataCommand::Groups(change) => {
                let version_on = |server, state_type: &str| {
                    self.members.get(server).and_then(|member| member.versions.get(state_type).copied())
                };
                let (reply, changed) = self.groups.apply(change, &before, version_on);
                (MetadataReply::Groups(reply), changed.into_iter().collect())
            }
            MetadataCommand::ForceNewCluster(command) => {
                self.members.force_new_cluster(command.node, command.dir_id);
                self.predecessors.insert(command.predecessor);
                (MetadataReply::Done, self.groups.force_new_cluster(&command))
            }
        }
    }
}
