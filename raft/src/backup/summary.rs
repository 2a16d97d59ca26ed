//! The summary of a backup's contents.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

use super::records::{Kind, RecordError};
use crate::{group::GroupId, protocol::hexadecimal};

/// The cluster of a backup, as it was when the backup was taken.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterSummary {
    /// The id of the cluster. In JSON it is text, because many programs round such large numbers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// When the backup was started, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The address of each server, by node id.
    pub servers: BTreeMap<u64, String>,
    /// The version of this library that wrote the backup.
    pub library_version: String,
    /// The number of groups, including that of the metadata and those that are [missing](Summary::missing).
    pub groups: u64,
}

/// The progress of a backup that is being written or restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes that were copied.
    pub bytes: u64,
    /// The number of groups that were started.
    pub groups: u64,
    /// The total number of groups, or 0 if it is not known yet.
    pub groups_total: u64,
}

/// A group in a backup, with its state after a certain entry of its log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupSummary {
    /// The id of the group. [`GroupId::METADATA`] contains the list of servers and groups.
    pub group: GroupId,
    /// The name of the group. It is empty for the main group.
    pub name: String,
    /// The last entry that the state contains, and the term of that entry.
    pub index: u64,
    #[expect(missing_docs, reason = "said above")]
    pub term: u64,
    /// The version of the state.
    #[serde(default)]
    pub state_version: u32,
    /// The node ids of its voters.
    #[serde(default)]
    pub voters: Vec<u64>,
    /// The size of the state in this backup, in bytes.
    #[serde(skip_deserializing)]
    pub bytes: u64,
}

/// The contents of a backup. The `Display` implementation prints them as a table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// The cluster.
    pub cluster: ClusterSummary,
    /// The groups, ordered by id. The first one has the metadata.
    pub groups: Vec<GroupSummary>,
    /// The names of the groups whose states could not be saved, each with the reason. The name of the main group is empty.
    pub missing: BTreeMap<String, String>,
}

/// See [`Summary::missing`].
pub(crate) type Missing = BTreeMap<String, String>;

/// Returns a line for each group that is missing. Each begins with a line break.
pub(super) fn list_missing(missing: &Missing) -> String {
    let line = |(name, reason): (&String, &String)| match &name[..] {
        "" => format!("\n  ! the state of the main group is missing: {reason}"),
        name => format!("\n  ! the group {name} is missing: {reason}"),
    };
    missing.iter().map(line).collect::<Vec<_>>().concat()
}

/// Collects the contents of a backup from its records, and checks their order.
#[derive(Default)]
pub(crate) struct Contents {
    summary: Summary,
    progress: Progress,
    /// The kind of record that must follow.
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Place {
    #[default]
    Begin,
    BetweenGroups,
    InGroup,
    End,
}

impl Contents {
    pub(crate) fn add(&mut self, kind: Kind, content: &[u8]) -> Result<(), RecordError> {
        let groups = &mut self.summary.groups;
        self.place = match (self.place, kind) {
            (Place::Begin, Kind::Cluster) => {
                self.summary.cluster = read(content)?;
                self.progress.groups_total = self.summary.cluster.groups;
                Place::BetweenGroups
            }
            (Place::BetweenGroups, Kind::Group) => {
                groups.push(read(content)?);
                self.progress.groups += 1;
                Place::InGroup
            }
            (Place::InGroup, Kind::State) => {
                groups.iter_mut().last().into_iter().for_each(|group| group.bytes += content.len() as u64);
                self.progress.bytes += content.len() as u64;
                Place::InGroup
            }
            (Place::InGroup, Kind::Complete) => Place::BetweenGroups,
            (Place::InGroup, Kind::Missing) => {
                let reason = String::from_utf8_lossy(content).into_owned();
                self.summary.missing.extend(groups.pop().map(|group| (group.name, reason)));
                Place::BetweenGroups
            }
            (Place::BetweenGroups, Kind::End)
                if groups.iter().any(|group| group.group == GroupId::METADATA) =>
            {
                Place::End
            }
            _ => return Err(RecordError::Damaged("its parts are not in the right order")),
        };
        Ok(())
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.place == Place::End
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress
    }

    pub(super) fn into_summary(self) -> Summary {
        self.summary
    }
}

pub(super) fn read<'a, T: Deserialize<'a>>(content: &'a [u8]) -> Result<T, RecordError> {
    serde_json::from_slice(content).map_err(|_| RecordError::Damaged("a description in it cannot be read"))
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterSummary { cluster, clock_ms, servers, library_version, .. } = &self.cluster;
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(*clock_ms);
        let time = humantime::format_rfc3339_seconds(time);
        writeln!(f, "cluster {cluster:016x}, backed up at {time} by version {library_version}")?;
        for (node, address) in servers {
            writeln!(f, "  n{node}  {address}")?;
        }
        let width =
            self.groups.iter().map(|group| group.name.chars().count()).max().unwrap_or_default().max(6);
        write!(f, "  {:width$}  {:>12}  {:>6}  {:>7}  {:>15}", "group", "index", "term", "version", "bytes")?;
        for GroupSummary { group, name, index, term, state_version, bytes, .. } in &self.groups {
            let name = if *group == GroupId::MAIN { "(main)" } else { name };
            write!(f, "\n  {name:width$}  {index:>12}  {term:>6}  {state_version:>7}  {bytes:>15}")?;
        }
        f.write_str(&list_missing(&self.missing))
    }
}
