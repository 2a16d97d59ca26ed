//! Creates the first server of a new cluster from the data of the surviving servers.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::RecoveryError,
    inspect::{DataDirReport, for_each_portion},
    plan::{Choice, Plan},
};
use crate::{
    consensus::{EntryId, EntryKind, LogIndex, SnapshotWriter, Storage as _, Term},
    data_dir::{Predecessor, RestoredCluster, write_initial_snapshot},
    env::file_system,
    group::GroupId,
    metadata::ClusterMetadata,
    storage::{FileSystem, OfflineGroup, OfflineLog},
};

impl Plan {
    /// Creates the directory `into` for the first server of a new cluster, which continues with the state of the old
    /// one. The directory must be empty, or not exist. The directories of the surviving servers are not changed.
    ///
    /// Calls `on_progress` with the number of completed groups and the number of all groups.
    ///
    /// Start the first server with the directory `into`, and the others with empty directories and
    /// [`join`](crate::ServerBuilder::join).
    ///
    /// # Errors
    /// Returns a [`RecoveryError`]. You can try again with the same directory.
    pub fn execute(
        &self,
        into: impl AsRef<Path>,
        mut on_progress: impl FnMut(usize, usize),
    ) -> Result<(), RecoveryError> {
        let files = &file_system();
        let mut successor = RestoredCluster::begin(Arc::clone(files), into.as_ref(), self.predecessor()?)?;
        let mut opened = BTreeMap::new();
        for (done, choice) in self.choices.iter().enumerate() {
            on_progress(done, self.choices.len());
            let Some(report) = self.reports.get(choice.from) else { continue };
            let survivor = match opened.entry(choice.from) {
                Entry::Occupied(opened) => opened.into_mut(),
                Entry::Vacant(place) => place.insert(Survivor::open(files, report)?),
            };
            let held = survivor.log.group(choice.group);
            let held = held.filter(|held| held.runs().2 == choice.last);
            let held = held.ok_or_else(|| RecoveryError::Changed(report.directory.clone()))?;
            self.copy(choice, &held, &mut successor)?;
        }
        on_progress(self.choices.len(), self.choices.len());
        if let Some(main) = self.choices.first().and_then(|main| self.reports.get(main.from)) {
            successor.copy_versions(&main.directory)?;
        }
        successor.finish()?;
        Ok(())
    }

    /// Returns the old cluster.
    fn predecessor(&self) -> Result<Predecessor, RecoveryError> {
        let cluster = self.choices.first().and_then(|main| self.reports.get(main.from)?.cluster.as_ref());
        let nothing = || RecoveryError::MainGroupLost("it cannot be read".to_owned());
        let free_node = cluster.ok_or_else(nothing)?.members.free_node();
        Ok(Predecessor { cluster: self.server.cluster, free_node })
    }

    /// Copies the latest snapshot of a group, and the entries after it.
    fn copy(
        &self,
        choice: &Choice,
        held: &OfflineGroup,
        successor: &mut RestoredCluster,
    ) -> Result<(), RecoveryError> {
        let (last, write): (EntryId, SnapshotWriter) = if held.current_snapshot().is_some() {
            let snapshot = held.reader.snapshot()?;
            let data = snapshot.data;
            (snapshot.last, Box::new(move |output| io::copy(&mut *data.open()?, output).map(drop)))
        } else {
            (self.first(choice, held)?, self.beginning(choice.group))
        };
        successor.add_group(choice.group, last, write)?;
        let replica = held.replica().map_or(self.server_of(choice), |replica| replica.0);
        let state = format!("states/{}-{replica}", choice.group.0);
        successor.copy_state(choice.group, &self.directory_of(choice).join(state))?;
        for_each_portion(held, last.index.next(), |entries| {
            successor.add_entries(choice.group, entries).map_err(RecoveryError::from)
        })
    }

    /// Returns the node id of the server whose data is used for the group.
    fn server_of(&self, choice: &Choice) -> u64 {
        let server = self.reports.get(choice.from).and_then(|report| report.server.as_ref());
        server.map_or(0, |server| server.node.0)
    }

    /// Returns the first entry of a group without a snapshot. Its first leader has created this entry at the beginning
    /// of its term. It does not change the state, so the state after it is still the initial one.
    fn first(&self, choice: &Choice, held: &OfflineGroup) -> Result<EntryId, RecoveryError> {
        let first = held.reader.entries(LogIndex(1), LogIndex(1), 0)?;
        let blank = first.iter().find(|entry| entry.kind() == EntryKind::Noop && entry.id.term > Term::ZERO);
        blank
            .map(|entry| entry.id)
            .ok_or_else(|| RecoveryError::Changed(self.directory_of(choice).to_owned()))
    }

    /// Returns a snapshot of the group's initial state.
    fn beginning(&self, group: GroupId) -> SnapshotWriter {
        let members = &self.server.initial_members;
        let (epoch, cluster) = if group == GroupId::MAIN {
            (members.epoch(), Some(ClusterMetadata::new(members)))
        } else {
            let main = self.choices.first().and_then(|main| self.reports.get(main.from)?.cluster.as_ref());
            (main.and_then(|main| main.groups.group(group)).map_or(0, |placement| placement.epoch), None)
        };
        Box::new(move |output| write_initial_snapshot(epoch, cluster.clone(), output))
    }
}

/// The data of a surviving server, locked so that no server uses it at the same time.
struct Survivor {
    log: OfflineLog,
    _lock: Option<Box<dyn Send + Sync>>,
}

impl Survivor {
    fn open(files: &Arc<dyn FileSystem>, report: &DataDirReport) -> Result<Self, RecoveryError> {
        let directory = &report.directory;
        let names = files.list(directory).map_err(|source| RecoveryError::read(directory, source))?;
        // Do not create the lock file if it is missing, because these directories must not be changed. A running server
        // has created it.
        let is_there = names.contains(&PathBuf::from("lock"));
        let lock = match is_there.then(|| files.lock(&directory.join("lock"))).transpose() {
            Ok(lock) => lock,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(RecoveryError::InUse(directory.clone()));
            }
            // No server can be running if the directory is not writable.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied
                ) =>
            {
                None
            }
            Err(source) => return Err(RecoveryError::read(directory, source)),
        };
        let log = OfflineLog::open(Arc::clone(files), &directory.join("log"))?;
        if Some(log.incarnation()) != report.log {
            return Err(RecoveryError::Changed(directory.clone()));
        }
        Ok(Self { log, _lock: lock })
    }
}
