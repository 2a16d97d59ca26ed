//! What each server does for a backup: it pauses its replicas, and copies their states.

use std::{
    io::{self, Write},
    time::Duration,
};

use super::TIMEOUT;
use crate::{
    backup::{BackupWriter, GroupManifest, Manifest},
    cluster::{Cluster, RESPONSE_TIMEOUT},
    consensus::SnapshotWriter,
    group::GroupId,
    runtime::{Export, Outcome, RefusalReason, Ticket},
    task::{block_on, sleep, until},
};

/// The longest time for which a backup holds commands back.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The copies of some states on this server. They stay as they are, while the groups go on.
pub(super) struct Exports(Vec<(GroupManifest, SnapshotWriter)>);

impl Cluster {
    /// Returns for each group why this server has no current state of it, or `None` if it has.
    pub(crate) async fn export_obstacles(&self, groups: &[GroupId]) -> Vec<Option<RefusalReason>> {
        let stopped = || Ticket::refused(RefusalReason::Stopped);
        let barrier = |group: &GroupId| self.replica(*group).map_or_else(stopped, |it| it.read_barrier());
        let (barriers, mut end): (Vec<_>, _) =
            (groups.iter().map(barrier).collect(), sleep(RESPONSE_TIMEOUT / 2));
        let mut obstacles = Vec::new();
        for (group, barrier) in groups.iter().zip(barriers) {
            obstacles.push(match until(&mut end, barrier).await {
                Some(Outcome::Applied(())) => self
                    .context
                    .failures
                    .of(*group)
                    .map(|it| RefusalReason::StateMachineFailed { index: it.index }),
                Some(Outcome::NotAccepted(refusal)) => Some(refusal.reason),
                Some(Outcome::Unknown(_)) | None => Some(RefusalReason::ReadTimeout),
            });
        }
        obstacles
    }

    /// Has all replicas on this server hold new commands back for `time`, or ends that with a time of zero. Returns their
    /// commit indexes after the earlier commands.
    pub(crate) async fn pause_replicas(&self, time: Duration) -> Vec<(GroupId, u64)> {
        let time = time.min(PAUSE_MAX);
        let replicas = self.replicas();
        let tickets: Vec<_> =
            replicas.iter().map(|replica| (replica.group, replica.node.pause_commands(time))).collect();
        // A replica answers after half of the time, unless its state machine blocks it.
        let (mut end, mut committed) = (sleep(time * 5 / 8), Vec::new());
        for (group, ticket) in tickets {
            committed.extend(
                until(&mut end, ticket).await.and_then(Outcome::applied).map(|index| (group, index.0)),
            );
        }
        committed
    }

    /// Copies the states of these groups. Each contains every command that was acknowledged before this call.
    pub(super) async fn export(&self, groups: &[GroupId]) -> Result<Exports, String> {
        let begin = |group: &GroupId| Some((*group, self.replica(*group)?.node.export()));
        let tickets: Vec<_> = groups.iter().map(begin).collect::<Option<_>>().ok_or("it has no replica")?;
        let (mut end, mut exports) = (sleep(TIMEOUT), Vec::new());
        for (group, ticket) in tickets {
            let problem = match until(&mut end, ticket).await {
                Some(Outcome::Applied(Export { last, write, .. })) => {
                    let (index, term, state_version) =
                        (last.index.0, last.term.0, self.context.versions.active(group));
                    let manifest = GroupManifest { index, term, state_version, ..self.empty_manifest(group) };
                    exports.push((manifest, write));
                    continue;
                }
                Some(Outcome::NotAccepted(refusal)) => refusal.to_string(),
                Some(Outcome::Unknown(reason)) => reason.to_string(),
                None => "its state machine does not answer".to_owned(),
            };
            return Err(format!("{} cannot be copied: {problem}", self.describe(group)));
        }
        Ok(Exports(exports))
    }

    /// Copies the states of these groups for another server. It gets their last indexes at once, and reads the states later.
    pub(crate) fn write_exports(&self, groups: &[GroupId], output: &mut dyn Write) -> io::Result<()> {
        let exports = block_on(self.export(groups)).map_err(io::Error::other)?;
        exports.indexes().try_for_each(|(_, index)| output.write_all(&index.to_le_bytes()))?;
        output.flush()?;
        let mut stream = BackupWriter::begin(output, &Manifest::default())?;
        exports.add_to(&mut stream)?;
        stream.finish().map(drop)
    }

    /// Returns the manifest of a group with nothing but its id and its name.
    pub(super) fn empty_manifest(&self, group: GroupId) -> GroupManifest {
        GroupManifest { id: group, name: self.name_of(group), ..GroupManifest::default() }
    }
}

impl Exports {
    /// Returns the last index that each state contains.
    pub(super) fn indexes(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.0.iter().map(|(group, _)| (group.id, group.index))
    }

    /// Adds the states to a backup. The memory of each is freed when it is written.
    pub(super) fn add_to(self, backup: &mut BackupWriter<'_>) -> io::Result<()> {
        self.0.into_iter().try_for_each(|(group, write)| backup.add_group(&group, write))
    }
}
