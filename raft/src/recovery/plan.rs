//! Chooses the surviving server whose data is used for each group.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    error::RecoveryError,
    inspect::{DataDirReport, GroupDataReport, ServerIdentity},
};
use crate::{
    consensus::{EntryId, LogIndex, NodeId},
    group::GroupId,
};

/// A plan for recovering a cluster: the surviving server whose data is used for each group, and what may be lost. The
/// `Display` implementation prints a table, followed by warnings.
///
/// Creating a plan changes nothing. [`execute`](Self::execute) creates the directory of the new cluster's first
/// server.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) reports: Vec<DataDirReport>,
    pub(super) server: ServerIdentity,
    pub(super) choices: Vec<Choice>,
    pub(super) lost: Vec<LostGroup>,
}

/// The choice for one group.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Choice {
    /// The group.
    pub group: GroupId,
    /// The name of the group. It is empty for the main group.
    pub name: String,
    /// The last entry of the chosen server.
    pub last: EntryId,
    /// The index of the latest entry that any survivor knows to be committed. The chosen server has it.
    pub committed: Option<LogIndex>,
    /// The lost servers that may have committed later entries without the survivors. Such entries are lost. If the list
    /// is empty, nothing is lost.
    pub missing: Vec<NodeId>,
    /// The index of the chosen report.
    pub(super) from: usize,
}

/// A group that cannot be recovered.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LostGroup {
    /// The group.
    pub group: GroupId,
    /// The name of the group.
    pub name: String,
    /// The reason.
    pub reason: String,
}

impl Plan {
    /// Creates a plan from the reports of **all** surviving servers of a cluster, including the damaged ones. Even a
    /// damaged server may know that an entry is committed, and the chosen server must have that entry.
    ///
    /// # Errors
    /// Returns a [`RecoveryError`] if the reports do not belong together, or if none contains the main group, without
    /// which no cluster can run.
    pub fn of(reports: Vec<DataDirReport>) -> Result<Self, RecoveryError> {
        let server = check(&reports)?.clone();
        let all: Vec<_> = reports.iter().enumerate().collect();
        let main = choose(GroupId::MAIN, String::new(), &all).map_err(RecoveryError::MainGroupLost)?;
        let (mut choices, mut lost) = (vec![main], Vec::new());
        let cluster = reports.get(choices[0].from).and_then(|report| report.cluster.as_ref());
        let cluster = cluster.ok_or_else(|| RecoveryError::MainGroupLost("it cannot be read".to_owned()))?;
        for (group, entry) in cluster.groups.groups() {
            // Ignore replicas that have left the group, because they may have missed all later entries.
            let belongs = |report: &DataDirReport| {
                let (Some(server), Some(held)) = (&report.server, report.groups.get(&group)) else {
                    return true;
                };
                cluster.groups.last_replica_on(group, server.node).is_none_or(|left| left < held.replica)
            };
            let of_group: Vec<_> = all.iter().copied().filter(|(_, report)| belongs(report)).collect();
            match choose(group, entry.name.clone(), &of_group) {
                Ok(choice) => choices.push(choice),
                Err(reason) => lost.push(LostGroup { group, name: entry.name.clone(), reason }),
            }
        }
        Ok(Self { reports, server, choices, lost })
    }

    /// Returns the choice for each group. The first one is the main group.
    #[must_use]
    pub fn choices(&self) -> &[Choice] {
        &self.choices
    }

    /// Returns the groups that cannot be recovered. They are missing in the new cluster. If a program starts a group
    /// with the same name, that group is empty.
    #[must_use]
    pub fn lost(&self) -> &[LostGroup] {
        &self.lost
    }

    /// Returns the directory with the data of a choice.
    #[must_use]
    pub fn directory_of(&self, choice: &Choice) -> &Path {
        self.reports.get(choice.from).map_or(Path::new(""), DataDirReport::directory)
    }

    /// Returns the directories that are needed on this machine to carry out the plan.
    pub fn directories(&self) -> impl Iterator<Item = &Path> {
        let needed: BTreeSet<_> = self.choices.iter().map(|choice| choice.from).collect();
        needed.into_iter().filter_map(|from| self.reports.get(from)).map(DataDirReport::directory)
    }

    /// Returns whether the survivors are a majority of every group. In that case no recovery is needed, and these
    /// servers can be started as they are.
    #[must_use]
    pub fn is_needless(&self) -> bool {
        self.lost.is_empty() && self.choices.iter().all(|choice| choice.missing.is_empty())
    }
}

/// Checks that the reports are of different servers of the same cluster. Returns the identity of one of them.
fn check(reports: &[DataDirReport]) -> Result<&ServerIdentity, RecoveryError> {
    let mut stores = BTreeMap::new();
    let mut first: Option<(&DataDirReport, &ServerIdentity)> = None;
    for report in reports {
        let Some(server) = &report.server else { continue };
        if let Some(other) = stores.insert(server.store, &report.directory) {
            let [one, other] = [other, &report.directory].map(Clone::clone);
            return Err(RecoveryError::SameServer { node: server.node, one, other });
        }
        let (known, before) = *first.get_or_insert((report, server));
        if before.cluster != server.cluster {
            let [one, other] = [known, report].map(|report| report.directory.clone());
            return Err(RecoveryError::OtherCluster { one, other });
        }
    }
    let nothing = || {
        RecoveryError::MainGroupLost("the identity of the server is missing in all directories".to_owned())
    };
    first.map(|(_, server)| server).ok_or_else(nothing)
}

/// Chooses the surviving server for a group, or returns why none can be used.
fn choose(group: GroupId, name: String, reports: &[(usize, &DataDirReport)]) -> Result<Choice, String> {
    let replicas = || reports.iter().filter_map(|(from, report)| Some((*from, report.groups.get(&group)?)));
    // Ignore replicas without any entry, because they know nothing about the group.
    let held: Vec<_> = replicas().filter(|(_, held)| held.last().is_some()).collect();
    let committed = held.iter().filter_map(|(_, held)| held.last_committed()).map(|id| id.index).max();
    let is_candidate = |log: &GroupDataReport| {
        log.damage.is_none() && held.iter().all(|(_, other)| log.holds_committed_of(other))
    };
    // §5.4.1: the log with the highest last term and index contains all committed entries that any of these logs has.
    let best = held.iter().filter(|(_, held)| is_candidate(held)).max_by_key(|(_, held)| held.last());
    let Some((from, best, last)) = best.and_then(|(from, held)| Some((*from, held, held.last()?))) else {
        return Err(why_lost(&held, committed, reports));
    };
    let is_whole = |held: &GroupDataReport| held.damage.is_none() && !held.has_lost_entries;
    let is_here = |node| replicas().any(|(_, held)| held.replica == node && is_whole(held));
    let is_lossy = best.is_quorum(|node| !is_here(node));
    let voters = best.voters.0.iter().chain(&best.voters.1).copied();
    let missing: BTreeSet<_> = voters.filter(|node| is_lossy && !is_here(*node)).collect();
    let missing = missing.into_iter().map(|node| group.server_of(node)).collect();
    Ok(Choice { group, name, last, committed, missing, from })
}

fn why_lost(
    held: &[(usize, &GroupDataReport)],
    committed: Option<LogIndex>,
    reports: &[(usize, &DataDirReport)],
) -> String {
    let directories = |is_meant: &dyn Fn(&GroupDataReport) -> bool| {
        let meant = held.iter().filter(|(_, held)| is_meant(held)).map(|(from, _)| from);
        let of = |from| reports.iter().find(|(at, _)| at == from);
        let named: Vec<_> =
            meant.filter_map(of).map(|(_, report)| report.directory.display().to_string()).collect();
        named.join(", ")
    };
    let damaged = directories(&|held| held.damage.is_some());
    match committed {
        _ if held.is_empty() => "no directory contains any of its data".to_owned(),
        Some(committed) if held.iter().any(|(_, held)| held.damage.is_none()) => {
            let whole = directories(&|held| held.damage.is_none());
            format!(
                "entry {committed} is committed, but only damaged data contains it, in {damaged}. To continue with \
                 {whole} and lose that entry, leave out the damaged data"
            )
        }
        _ => format!("it is damaged in {damaged}"),
    }
}
