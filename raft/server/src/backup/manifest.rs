//! The manifest, which describes a backup's contents.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

use crate::{
    consensus::NodeId,
    group::{GroupId, describe_group},
    util::{hexadecimal, text::escape},
};

/// The contents of a backup. The `Display` implementation prints a line for each server and each group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The cluster ID. Serialized as a string, because many JSON parsers round large integers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// When the backup was taken, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// Each server's address by node ID, or `None` if it had none.
    pub servers: BTreeMap<NodeId, Option<String>>,
    /// The version of this library that wrote the backup.
    pub library_version: String,
    /// The groups, ordered by ID. The first is the metadata group.
    pub groups: Vec<GroupManifest>,
}

/// Describes a group in a backup, whose state was captured at a specific log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupManifest {
    /// The group ID. [`GroupId::METADATA`] holds the list of servers and groups.
    pub id: GroupId,
    /// The name of the group.
    pub name: String,
    /// The index of the last entry applied to the state.
    pub index: u64,
    /// The term of the last entry applied to the state.
    pub term: u64,
    /// The state machine version.
    pub state_version: u32,
    /// The size of the state in this backup, in bytes.
    pub bytes: u64,
    /// The BLAKE2b hash of the state, in `b2sum` format.
    pub blake2b: String,
    /// The error that prevented saving the state. If set, the group is missing from the backup.
    #[serde(deserialize_with = "Option::deserialize")]
    pub error: Option<String>,
}

impl Manifest {
    /// Returns the groups whose states could not be saved.
    pub fn missing(&self) -> impl Iterator<Item = &GroupManifest> {
        self.groups.iter().filter(|group| group.error.is_some())
    }

    /// Returns one line per missing group, each preceded by a newline.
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
            write!(
                f,
                "\n  {}: {bytes} bytes of version {state_version}, up to entry {index}@{term}",
                escape(name)
            )?;
        }
        f.write_str(&self.list_missing())
    }
}
