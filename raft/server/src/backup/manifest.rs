//! The description of a backup's contents.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

use crate::{
    consensus::NodeId,
    group::{GroupId, describe_group},
    util::hexadecimal,
};

/// The contents of a backup. The `Display` implementation prints a line for each server and each group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The id of the cluster. In JSON it is text, because many programs round such large numbers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// When the states were copied, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The address of each server, by node id, or `None` if it had none.
    pub servers: BTreeMap<NodeId, Option<String>>,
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
    /// The name of the group.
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

impl Manifest {
    /// Returns the groups whose states could not be saved.
    pub fn missing(&self) -> impl Iterator<Item = &GroupManifest> {
        self.groups.iter().filter(|group| group.error.is_some())
    }

    /// Returns a line for each group that is missing. Each begins with a line break.
    pub(super) fn list_missing(&self) -> String {
        let line = |group: &GroupManifest| {
            Some(format!("\n  ! {} is missing: {}", describe_group(&group.name), group.error.as_ref()?))
        };
        self.groups.iter().filter_map(line).collect()
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, clock_ms, servers, library_version, groups } = self;
        // `humantime` cannot print a time after the year 9999.
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(*clock_ms.min(&253_402_300_799_000));
        let time = humantime::format_rfc3339_seconds(time);
        write!(f, "cluster {cluster:016x}, backed up at {time} by version {library_version}")?;
        for (node, address) in servers {
            write!(f, "\n  {node}")?;
            if let Some(address) = address {
                write!(f, " at {address}")?;
            }
        }
        let saved = groups.iter().filter(|group| group.error.is_none());
        for GroupManifest { name, index, term, state_version, bytes, .. } in saved {
            write!(f, "\n  {name}: {bytes} bytes of version {state_version}, up to entry {index}@{term}")?;
        }
        f.write_str(&self.list_missing())
    }
}
