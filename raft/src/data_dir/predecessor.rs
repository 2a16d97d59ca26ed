//! Reads the metadata of a cluster from the data of its main group, without running it. A [restored
//! cluster](super::RestoredCluster) continues with these data.

use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

use crate::{
    consensus::{Entry, EntryKind},
    metadata::{ClusterMetadata, SystemCommand, SystemSnapshot, SystemState},
    sessions::{SessionCommand, skip_sessions, write_no_sessions},
    state_machine::RestoreError,
};

/// What a restored cluster must know about the old one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    /// The id of the old cluster.
    pub(crate) cluster: u64,
    /// A free node id. None of the old servers ever had this id or a greater one.
    pub(crate) free_node: u64,
}

/// Reads the metadata from the beginning of a snapshot of the main group.
pub(crate) fn read_metadata(snapshot: &mut dyn Read) -> Result<ClusterMetadata, RestoreError> {
    skip_sessions(snapshot)?;
    let cluster = SystemSnapshot::read(snapshot)?.cluster;
    cluster.ok_or_else(|| RestoreError::new("this is not a snapshot of the main group"))
}

/// Returns the command in an entry of the main group, if it changes the metadata.
pub(crate) fn metadata_command(entry: &Entry) -> Option<SystemCommand> {
    let command = SessionCommand::decode(entry.data()).ok().filter(|_| entry.kind() == EntryKind::Normal)?;
    let command = SystemCommand::decode(command.payload()?).ok()??;
    matches!(command, SystemCommand::Members(_) | SystemCommand::Groups(_) | SystemCommand::Supersede(_))
        .then_some(command)
}

/// Writes a snapshot without the user's state, so that the group begins with the initial state of the program. Only the
/// main group has the metadata of the `cluster`. If entries follow, `epoch` must be the one in which they were first applied.
pub(crate) fn write_initial_snapshot(
    epoch: u64,
    cluster: Option<ClusterMetadata>,
    output: &mut dyn Write,
) -> io::Result<()> {
    write_no_sessions(output)?;
    SystemSnapshot { state: SystemState::new(epoch), cluster }.write(output)
}

/// Returns a cluster with this number of servers, and with one group that has replicas on all of them.
#[cfg(test)]
pub(crate) fn example(servers: u64, group: &str) -> (crate::metadata::InitialMembers, ClusterMetadata) {
    use crate::metadata::{GroupChange, InitialMember};

    let member = |number| InitialMember { address: format!("{number}:1"), store: number, created_ms: 1 };
    let initial = crate::metadata::InitialMembers::new((1..=servers).map(member)).unwrap();
    let mut metadata = ClusterMetadata::new(&initial);
    let create = GroupChange::Create { name: group.to_owned(), servers: Vec::new(), clock_ms: 1 };
    metadata.apply(SystemCommand::Groups(create));
    (initial, metadata)
}
