//! Creates a new cluster's first server from the surviving servers' data.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, WouldBlock},
    path::Path,
};

use super::{
    inspect::{DataDirReport, GroupDataReport, PORTION_BYTES},
    plan::{GroupPlan, RecoveryPlan},
};
use crate::{
    backup::export_of,
    consensus::{Entry, EntryId, LogIndex, Storage as _, WriteSnapshotFn},
    data_dir::{Predecessor, RecoveryError, RestoredCluster, initial_snapshot},
    env::file_system,
    group::GroupId,
    log::{DiskReader, internals::OfflineLog, internals::ReaderRepair as _},
    metadata::{ClusterMetadata, ServerId},
    sessions::SystemState,
};

/// Number of no-op entries written per batch.
const PORTION_ENTRIES: usize = 10_000;

impl RecoveryPlan {
    /// Creates the data directory `into` for the first server of a new cluster, which starts from the old
    /// cluster's state. The directory must be empty or not exist. The surviving servers' data is not
    /// modified.
    ///
    /// Calls `on_progress` with the number of completed groups and the total number of groups.
    ///
    /// Start the first server with the directory `into`, and the others with empty directories, all with
    /// [`join`](crate::ServerBuilder::join).
    ///
    /// # Errors
    /// Returns [`RecoveryError::LossNotAccepted`] without creating anything if the plan [loses
    /// data](Self::has_loss) and the loss was not [accepted](Self::accept_loss). After any other
    /// [`RecoveryError`], you can retry with the same directory.
    pub fn execute(
        &self,
        into: impl AsRef<Path>,
        mut on_progress: impl FnMut(usize, usize),
    ) -> Result<(), RecoveryError> {
        if self.has_loss() && !self.is_loss_accepted {
            let advice =
                "if no other directory or backup has this data, call `accept_loss` to continue without it";
            return Err(RecoveryError::LossNotAccepted(format!("{}; {advice}", self.losses().join("; "))));
        }
        let open = |from: usize| Ok((from, Survivor::open(&self.reports[from])?));
        let sources: BTreeSet<_> = self.groups.iter().flat_map(GroupPlan::sources).collect();
        let survivors = sources.into_iter().map(open).collect::<Result<_, RecoveryError>>()?;
        // Skip one node ID per lost metadata entry, because each of them may have added a server.
        let GroupPlan { last, end, .. } = &self.groups[0];
        let free_node = self.free_node.saturating_add(end.0.saturating_sub(last.index.0));
        let ancestors = self.metadata.predecessors.clone();
        let initial_state = self.server.initial_state.clone();
        let predecessor = Predecessor { cluster: self.server.cluster, ancestors, free_node, initial_state };
        let mut successor = RestoredCluster::begin(into.as_ref(), ServerId(free_node))?;
        for (done, plan) in self.groups.iter().enumerate() {
            on_progress(done, self.groups.len());
            self.copy(plan, &survivors, &mut successor)?;
        }
        on_progress(self.groups.len(), self.groups.len());
        successor.finish(predecessor)?;
        Ok(())
    }

    /// Copies the snapshot of a group, and the entries after it.
    fn copy(
        &self,
        plan: &GroupPlan,
        survivors: &BTreeMap<usize, Survivor>,
        successor: &mut RestoredCluster,
    ) -> Result<(), RecoveryError> {
        let GroupPlan { group, log, .. } = plan;
        let group = *group;
        let from = log.snapshot_from;
        let parts = |from| survivors[&from].parts(group, &self.reports[from]);
        // Check that the source's log has not changed since the inspection. If it has, the on-disk state
        // machine may have advanced too.
        parts(from)?;
        let write: WriteSnapshotFn = if log.snapshot.is_initial {
            self.initial_snapshot(group)
        } else {
            export_of(survivors[&from].log.snapshot(group, log.snapshot.last)?).write
        };
        successor.add_group(group, log.snapshot.last, write)?;
        let with_state = self.reports[from].groups.get(&group).filter(|held| held.has_state);
        if let Some(held) = with_state {
            let states = self.reports[from].directory.join("states");
            successor.copy_state(group, &states.join(held.state_name(group)))?;
        }
        for range in &log.entries {
            let reader = &parts(range.from)?[range.part];
            let mut next = LogIndex(range.first);
            while next <= range.last.index {
                let entries = reader.entries(next, range.last.index, PORTION_BYTES)?;
                successor.add_entries(group, &entries, &plan.skipped)?;
                next = entries.last_id().unwrap_or(range.last).index.next();
            }
        }
        let mut padding = Self::padding(plan, with_state).map(Entry::noop).peekable();
        while padding.peek().is_some() {
            let entries: Vec<_> = padding.by_ref().take(PORTION_ENTRIES).collect();
            successor.add_entries(group, &entries, &plan.skipped)?;
        }
        Ok(())
    }

    /// Returns the IDs of the no-op entries that replace lost entries. `with_state` is the replica whose
    /// on-disk state machine is copied.
    ///
    /// An on-disk state machine may already have applied lost entries. If it were ahead of the log, the
    /// server would either fail to start or skip the commands that retire the old cluster.
    fn padding(plan: &GroupPlan, with_state: Option<&GroupDataReport>) -> impl Iterator<Item = EntryId> {
        let EntryId { index, term } = plan.last;
        let has_lost_entries = plan.end > index;
        let part = if has_lost_entries { with_state.and_then(|held| held.parts.last()) } else { None };
        part.into_iter().flat_map(move |part| {
            (index.0 + 1..=part.last)
                .map(move |at| EntryId::new(part.term(at).unwrap_or_default().max(term.0), at))
        })
    }

    /// Returns a snapshot of the group's initial state.
    fn initial_snapshot(&self, group: GroupId) -> WriteSnapshotFn {
        let first = || ClusterMetadata::new(&self.server.initial_members);
        match self.metadata.groups.group(group) {
            Some(placement) => initial_snapshot(SystemState::new(placement.epoch, placement.version), None),
            None => initial_snapshot(SystemState::new(0, 1), Some(&first())),
        }
    }
}

/// A surviving server's data, locked against concurrent use by a server.
struct Survivor {
    log: OfflineLog,
    _lock: Option<Box<dyn Send + Sync>>,
}

impl Survivor {
    fn open(report: &DataDirReport) -> Result<Self, RecoveryError> {
        let files = file_system();
        let directory = &report.directory;
        let lock = match files.lock(directory) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == WouldBlock => return Err(RecoveryError::InUse(directory.clone())),
            // A directory that is not writable cannot be locked, but no server can start in it either.
            Err(error) if matches!(error.kind(), ReadOnlyFilesystem | PermissionDenied) => None,
            Err(error) => return Err(RecoveryError::io("read", directory)(error)),
        };
        let log = OfflineLog::open(files, &directory.join("log"), report.log)?;
        if Some(log.incarnation()) != report.log {
            return Err(RecoveryError::Changed(directory.clone()));
        }
        Ok(Self { log, _lock: lock })
    }

    /// Returns the parts of a group's log. Fails if their last entries no longer match the report.
    fn parts(&self, group: GroupId, report: &DataDirReport) -> Result<Vec<DiskReader>, RecoveryError> {
        let parts = self.log.group(group).parts;
        let now = parts.iter().map(DiskReader::summary).map(|part| (part.last, part.last_term()));
        let before = report.groups.get(&group).into_iter().flat_map(|held| &held.parts);
        if now.eq(before.map(|part| (part.last, part.last_term()))) {
            Ok(parts)
        } else {
            Err(RecoveryError::Changed(report.directory.clone()))
        }
    }
}
