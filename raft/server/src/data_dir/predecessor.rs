//! Reads a cluster's metadata offline, from the metadata group's snapshot and log. A [restored
//! cluster](super::RestoredCluster) starts from this data.

use std::{collections::BTreeSet, io::Read};

use crate::{
    consensus::{ConfChange, Entry, EntryKind, Membership, WriteSnapshotFn},
    metadata::{ClusterMetadata, MetadataCommand},
    node::BoxError,
    sessions::{SessionCommand, SnapshotHeader, StoredSessions, SystemState},
    state::InitialState,
    util::codec,
};

/// Information that a restored cluster needs about the old cluster.
#[derive(Clone, Debug)]
pub(crate) struct Predecessor {
    /// The old cluster's ID.
    pub(crate) cluster: u64,
    /// The predecessors of the old cluster.
    pub(crate) ancestors: BTreeSet<u64>,
    /// A node ID greater than any in the restored metadata. It may still have been used by a server that
    /// joined the old cluster after the backup.
    pub(crate) free_node: u64,
    /// The main group's initial state. A backup does not contain it.
    pub(crate) initial_state: Option<InitialState>,
}

/// Reads a snapshot of the metadata.
pub(crate) fn read_metadata(snapshot: &mut dyn Read) -> Result<ClusterMetadata, BoxError> {
    SnapshotHeader::read(snapshot)?;
    let mut bytes = Vec::new();
    snapshot.read_to_end(&mut bytes)?;
    Ok(codec::decode(&bytes)?)
}

/// Returns the command in a metadata log entry, if any.
pub(crate) fn metadata_command(entry: &Entry) -> Option<MetadataCommand> {
    if entry.kind() != EntryKind::Normal {
        return None;
    }
    let command = SessionCommand::decode(entry.data()).ok()?;
    codec::decode(command.payload()?).ok()
}

/// Returns the new membership if `entry` is a membership change. Invalid changes are ignored, as they are by
/// a running node.
pub(crate) fn changed_membership(before: &Membership, entry: &Entry) -> Option<Membership> {
    if entry.kind() != EntryKind::ConfChange {
        return None;
    }
    before.after(&ConfChange::from_data(entry.data())?).ok()
}

/// Returns a snapshot of a group that has applied nothing. Without `metadata`, the group starts from its
/// recorded initial state. If log entries follow the snapshot, `system` must be the system state on
/// which they were originally applied.
pub(crate) fn initial_snapshot(system: SystemState, metadata: Option<&ClusterMetadata>) -> WriteSnapshotFn {
    let state = metadata.map(codec::encode).unwrap_or_default();
    Box::new(move |output| {
        SnapshotHeader { system, sessions: StoredSessions::default() }.write(output)?;
        output.write_all(&state)
    })
}

/// Returns a test cluster with `servers` servers and one group that is replicated on all of them.
#[cfg(test)]
pub(crate) fn example(servers: u64, group: &str) -> (crate::metadata::InitialMembers, ClusterMetadata) {
    use crate::metadata::{GroupChange, InitialMember};

    let member = |number| InitialMember { address: format!("{number}:1"), dir_id: number, created_ms: 1 };
    let initial = crate::metadata::InitialMembers::new((1..=servers).map(member)).unwrap();
    let mut metadata = ClusterMetadata::new(&initial);
    let create = GroupChange::Create {
        name: group.to_owned(),
        servers: Vec::new(),
        clock_ms: 1,
        state_type: String::new(),
        initial_state: None,
    };
    metadata.apply(MetadataCommand::Groups(create));
    (initial, metadata)
}
