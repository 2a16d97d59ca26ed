//! Plans the recovery of each group and determines what data is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    inspect::{DataDirReport, GroupDataReport, NEEDS_IDENTITY, ServerIdentity},
    merge::{MergedLog, known_term},
};
use crate::{
    consensus::{EntryId, LogIndex, Membership, NodeId},
    data_dir::RecoveryError,
    group::GroupId,
    metadata::{ClusterMetadata, ServerId},
};

/// A plan for recovering a cluster: how far each group's log is readable, what is lost, and what is unknown.
/// The `Display` implementation prints each directory's contents, the plan for each group, and any warnings.
///
/// Creating a plan changes nothing. [`execute`](Self::execute) creates the directory of the new cluster's
/// first server.
#[derive(Clone, Debug)]
pub struct RecoveryPlan {
    pub(super) reports: Vec<DataDirReport>,
    pub(super) server: ServerIdentity,
    /// The servers and groups as of the last recovered metadata entry.
    pub(super) metadata: ClusterMetadata,
    /// A node ID greater than any known to the survivors.
    pub(super) free_node: u64,
    pub(super) groups: Vec<GroupPlan>,
    /// Each unrecoverable group's name (or its ID, if the name is lost too), with the reason.
    pub(super) lost: Vec<(String, String)>,
    pub(super) is_loss_accepted: bool,
}

/// The recovery plan for one group.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct GroupPlan {
    /// The group's ID.
    pub group: GroupId,
    /// The name of the group.
    pub name: String,
    /// The last entry that is kept.
    pub last: EntryId,
    /// The highest index that any survivor knows to be committed. If it is after `last`, committed entries
    /// are lost.
    pub committed: LogIndex,
    /// The last index of the most up-to-date log. If it is after `last`, no survivor has an intact copy of
    /// the next entry, and all entries from there on are lost. Those after `committed` may have been
    /// committed too.
    pub end: LogIndex,
    /// The servers that may have committed entries after `end` without the survivors' knowledge. Empty if
    /// they do not form a majority.
    pub missing: Vec<NodeId>,
    /// The servers in `missing` that survived, but whose logs cannot be read to the end.
    pub unreadable: Vec<NodeId>,
    pub(super) log: MergedLog,
    /// The indexes of the commands that an operator has skipped.
    pub(super) skipped: BTreeSet<u64>,
    /// Whether the survivors that can start are a majority of the voters.
    has_majority: bool,
}

impl RecoveryPlan {
    /// Creates a plan from the directories of **all** surviving servers, including corrupt directories, which
    /// may hold the only intact copy of an entry. The servers must be stopped.
    ///
    /// Reads and verifies all entries and snapshots, continuing past any corruption.
    ///
    /// # Errors
    /// Returns a [`RecoveryError`] if a directory is inaccessible or does not belong to a cluster member, if
    /// the directories are inconsistent with each other, or if none contains the metadata or the main group.
    pub fn of(directories: impl IntoIterator<Item = impl AsRef<Path>>) -> Result<Self, RecoveryError> {
        let reports = directories.into_iter().map(|directory| DataDirReport::of(directory.as_ref()));
        Self::of_reports(reports.collect::<Result<_, _>>()?)
    }

    pub(super) fn of_reports(reports: Vec<DataDirReport>) -> Result<Self, RecoveryError> {
        let server = check(&reports)?.clone();
        check_histories(&reports)?;
        let own = Survivors::of(GroupId::METADATA, &reports, &ClusterMetadata::default());
        // The initial metadata can be rebuilt from the initial members, which every server knows, so the main
        // group is recoverable even if the metadata is lost.
        let log = own.merge().or_else(|| {
            let from = reports.iter().position(|report| report.groups.contains_key(&GroupId::MAIN));
            let initial = |from| MergedLog::initial(from, &own.replicas, server.initial_members.membership());
            from.map(initial)
        });
        let log = log.ok_or_else(|| RecoveryError::MetadataLost(own.describe_loss()))?;
        let [metadata, latest] =
            [log.last.index.0, u64::MAX].map(|index| log.metadata(Some(&server.initial_members), index));
        let mut groups = vec![own.plan(log, &metadata)];
        let mut lost = Vec::new();
        for (group, _) in metadata.groups.groups() {
            let survivors = Survivors::of(group, &reports, &metadata);
            match survivors.merge() {
                Some(log) => groups.push(survivors.plan(log, &metadata)),
                None => lost.push((metadata.name_of(group), survivors.describe_loss())),
            }
        }
        let held = reports.iter().flat_map(|report| report.groups.keys().copied());
        let mut later: BTreeSet<_> = held.chain(latest.groups.groups().map(|(group, _)| group)).collect();
        later.retain(|group| {
            *group != GroupId::METADATA
                && metadata.groups.group(*group).is_none()
                && !latest.groups.was_removed(*group)
        });
        let reason = "the metadata entry that created it is lost";
        lost.extend(later.into_iter().map(|group| (latest.name_of(group), reason.to_owned())));
        let survivors = reports.iter().filter_map(DataDirReport::node);
        let free_node =
            survivors.map(|node| node.0.saturating_add(1)).fold(latest.members.free_node(), u64::max);
        Ok(Self { reports, server, metadata, free_node, groups, lost, is_loss_accepted: false })
    }

    /// Returns the plan for each group, starting with the metadata group.
    ///
    /// Unrecoverable groups are not included. If the application starts a group with the same name, that creates a
    /// new group. A lost main group returns to its initial state.
    #[must_use]
    pub fn groups(&self) -> &[GroupPlan] {
        &self.groups
    }

    /// Returns whether the survivors show evidence of data loss: a whole group, or [part of
    /// one](GroupPlan::has_loss). Such a plan can be executed only after [`accept_loss`](Self::accept_loss).
    ///
    /// Even if this returns `false`, the [missing servers](GroupPlan::missing) may have committed more
    /// entries.
    #[must_use]
    pub fn has_loss(&self) -> bool {
        !self.lost.is_empty() || self.groups.iter().any(GroupPlan::has_loss)
    }

    /// Allows the plan to be executed even though it [loses data](Self::has_loss).
    #[must_use]
    pub const fn accept_loss(mut self) -> Self {
        self.is_loss_accepted = true;
        self
    }

    /// Returns whether the survivors that can start form a majority in every group. If so, try starting them
    /// as they are before recovering: they repair each other if possible (`docs/guide/recovery.md`), and no
    /// new cluster is needed.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.lost.is_empty() && self.groups.iter().all(|group| group.has_majority)
    }
}

impl GroupPlan {
    /// Returns whether entries that a survivor once had are lost. An entry is lost if all its copies are
    /// corrupt, if it follows such an entry, or if it may have been in an [unreadable](Self::unreadable) part
    /// of a log.
    #[must_use]
    pub fn has_loss(&self) -> bool {
        self.end > self.last.index || !self.unreadable.is_empty()
    }

    /// Returns the indexes of the reports whose data is used.
    pub(super) fn sources(&self) -> impl Iterator<Item = usize> {
        self.log.entries.iter().map(|range| range.from).chain([self.log.snapshot_from])
    }
}

/// Checks that the reports come from distinct servers of the same cluster. Returns the identity of one of
/// them.
fn check(reports: &[DataDirReport]) -> Result<&ServerIdentity, RecoveryError> {
    let mut dir_ids = BTreeMap::new();
    let mut first: Option<(&DataDirReport, &ServerIdentity)> = None;
    for report in reports {
        let Some(server) = &report.server else { continue };
        let (known, before) = *first.get_or_insert((report, server));
        if before.cluster != server.cluster {
            return Err(RecoveryError::OtherCluster(known.directory.clone(), report.directory.clone()));
        }
        if let Some(other) = dir_ids.insert(server.dir_id, &report.directory) {
            return Err(RecoveryError::SameServer(other.clone(), report.directory.clone(), server.node));
        }
    }
    let nothing =
        || RecoveryError::MetadataLost(format!("none has a readable `identity` file, and {NEEDS_IDENTITY}"));
    first.map(|(_, server)| server).ok_or_else(nothing)
}

/// Checks that no two servers have committed different entries.
fn check_histories(reports: &[DataDirReport]) -> Result<(), RecoveryError> {
    let pairs =
        reports.iter().enumerate().flat_map(|(at, one)| reports[..at].iter().map(move |other| (other, one)));
    for (one, other) in pairs {
        for (&group, held) in &one.groups {
            let others = other.groups.get(&group).into_iter().flat_map(|held| &held.parts);
            for (theirs, own) in others.flat_map(|theirs| held.parts.iter().map(move |own| (theirs, own))) {
                let index = own.commit.min(theirs.commit);
                let terms = known_term(own, index).zip(known_term(theirs, index));
                if terms.is_some_and(|(own, theirs)| own != theirs) {
                    let [one, other] = [one, other].map(|report| report.directory.clone());
                    return Err(RecoveryError::Diverged { group, index, one, other });
                }
            }
        }
    }
    Ok(())
}

/// The surviving replicas of one group.
struct Survivors<'a> {
    group: GroupId,
    reports: &'a [DataDirReport],
    /// The replicas, each with the index of its report.
    replicas: Vec<(usize, &'a GroupDataReport)>,
}

impl<'a> Survivors<'a> {
    fn of(group: GroupId, reports: &'a [DataDirReport], metadata: &ClusterMetadata) -> Self {
        // Ignore replicas that have left the group, because they may have missed all later entries.
        let has_left = |replica: NodeId| {
            let last_left = metadata.groups.last_replica_on(group, ServerId::of(replica));
            last_left.is_some_and(|left| left >= replica)
        };
        let replicas = reports.iter().enumerate().filter_map(|(from, report)| {
            let held = report.groups.get(&group)?;
            (!held.replica.is_some_and(has_left)).then_some((from, held))
        });
        Self { group, reports, replicas: replicas.collect() }
    }

    /// Returns the group's recovered log, if there is one.
    fn merge(&self) -> Option<MergedLog> {
        MergedLog::of(self.group, &self.replicas)
    }

    /// Explains why the group's log cannot be recovered.
    fn describe_loss(&self) -> String {
        let with_data = self.replicas.iter().filter(|(_, held)| held.last().is_some());
        let places: Vec<_> =
            with_data.map(|(from, _)| self.reports[*from].directory.display().to_string()).collect();
        if places.is_empty() {
            "no directory contains any of its data".to_owned()
        } else {
            let places = places.join(", ");
            format!("its snapshot or the start of its log is corrupt in {places}")
        }
    }

    fn plan(&self, log: MergedLog, metadata: &ClusterMetadata) -> GroupPlan {
        let group = self.group;
        let name = metadata.name_of(self.group);
        let last = log.last;
        let committed = LogIndex(log.committed);
        let end = LogIndex(log.end);
        let membership = log.membership();
        // A replica's acknowledgments are known if the end of its log is known and it has lost no entries.
        // Corrupt entries do not matter, because they still show what the replica acknowledged.
        let is_known = |node| {
            let mut replicas = self.replicas.iter().map(|(_, held)| held);
            replicas.any(|held| held.replica == Some(node) && held.is_end_known && !held.has_lost_entries())
        };
        let has_known_replica = |server: NodeId| {
            let mut survivors = self.replicas.iter().filter_map(|(_, held)| held.replica);
            survivors.any(|node| group.server_of(node) == server && is_known(node))
        };
        let unknown: BTreeSet<_> = match &membership {
            Some(Membership { voters, .. }) if voters.is_quorum(|node| !is_known(node)) => {
                voters.nodes().filter(|node| !is_known(*node)).map(|node| group.server_of(node)).collect()
            }
            Some(_) => BTreeSet::new(),
            // The membership is unknown, so any server may have been the only voter.
            None => metadata
                .members
                .matching(|_| true)
                .map(ServerId::node_id)
                .filter(|server| !has_known_replica(*server))
                .collect(),
        };
        let is_unreadable = |server: &NodeId| {
            let mut reports = self.reports.iter().filter(|report| report.node() == Some(*server));
            reports.any(|report| {
                report.groups.get(&group).map_or(report.corruption.is_some(), |held| !held.is_end_known)
            })
        };
        let unreadable = unknown.iter().copied().filter(is_unreadable).collect();
        let has_majority = membership.is_some_and(|it| it.voters.is_quorum(|node| self.can_start(node)));
        let missing = unknown.into_iter().collect();
        // Also use the replicas' `skips` files, because the metadata entry that decided a skip may be lost.
        let decided = metadata.groups.group(group).into_iter().flat_map(|placement| &placement.skipped);
        let skipped =
            self.replicas.iter().flat_map(|(_, held)| &held.skips.skipped).chain(decided).copied().collect();
        GroupPlan { group, name, last, committed, end, missing, unreadable, log, skipped, has_majority }
    }

    /// Returns whether this replica survived without losing acknowledged entries and without unrepairable
    /// corruption.
    fn can_start(&self, replica: NodeId) -> bool {
        self.replicas.iter().any(|(from, held)| {
            let is_corrupt = self.reports[*from].corruption.is_some() || held.corruption.is_some();
            held.replica == Some(replica) && !is_corrupt && !held.has_lost_entries()
        })
    }
}
