//! The description of a backup's contents.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

use crate::{group::GroupId, protocol::hexadecimal};

/// The contents of a backup. The `Display` implementation prints them as a table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The id of the cluster. In JSON it is text, because many programs round such large numbers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// When the states were copied, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The address of each server, by node id.
    pub servers: BTreeMap<u64, String>,
    /// The version of this library that wrote the backup.
    pub library_version: String,
    /// The groups, ordered by id. The first one has the metadata.
    pub groups: Vec<GroupManifest>,
}

/// A group in a backup, with its state after a certain entry of its log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupManifest {
    /// The id of the group. [`GroupId::METADATA`] contains the list of servers and groups.
    pub id: GroupId,
    /// The name of the group. It is empty for the main group.
    pub name: String,
    /// The index of the last entry that the state contains.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The version of the state.
    pub state_version: u32,
    /// The size of the state in this backup, in bytes.
    pub bytes: u64,
    /// The BLAKE2b hash of the state, as `b2sum` prints it.
    pub blake2b: String,
    /// Why the state could not be saved. The group is then missing from the backup.
    #[serde(deserialize_with = "Option::deserialize")]
    pub error: Option<String>,
}

/// The progress of a backup that is being written or restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes of states that were copied.
    pub bytes: u64,
    /// The number of groups that were begun.
    pub groups: u64,
}

impl Manifest {
    /// Returns the groups whose states could not be saved.
    pub fn missing(&self) -> impl Iterator<Item = &GroupManifest> {
        self.groups.iter().filter(|group| group.error.is_some())
    }

    /// Returns a line for each group that is missing. Each begins with a line break.
    pub(super) fn list_missing(&self) -> String {
        let line = |group: &GroupManifest| match (group.id, group.error.as_deref().unwrap_or_default()) {
            (GroupId::MAIN, error) => format!("\n  ! the state of the main group is missing: {error}"),
            (_, error) => format!("\n  ! the group {} is missing: {error}", group.name),
        };
        self.missing().map(line).collect::<Vec<_>>().concat()
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, clock_ms, servers, library_version, groups } = self;
        // `humantime` cannot print a time after the year 9999.
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(*clock_ms.min(&253_402_300_799_000));
        let time = humantime::format_rfc3339_seconds(time);
        writeln!(f, "cluster {cluster:016x}, backed up at {time} by version {library_version}")?;
        for (node, address) in servers {
            writeln!(f, "  n{node}  {address}")?;
        }
        let width =
            groups.iter().map(|group| group.name.chars().count()).max().unwrap_or_default().clamp(6, 200);
        write!(f, "  {:width$}  {:>12}  {:>6}  {:>7}  {:>15}", "group", "index", "term", "version", "bytes")?;
        for GroupManifest { id, name, index, term, state_version, bytes, .. } in
            groups.iter().filter(|group| group.error.is_none())
        {
            let name = if *id == GroupId::MAIN { "(main)" } else { name };
            write!(f, "\n  {name:width$}  {index:>12}  {term:>6}  {state_version:>7}  {bytes:>15}")?;
        }
        f.write_str(&self.list_missing())
    }
}
