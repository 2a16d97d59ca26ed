//! A server's log, with methods to create, open and remove groups.

use std::{fmt, sync::Arc};

use super::{
    disk_storage::DiskStorage,
    error::{Corruption, OpenError},
    format::record::{Change, Frame, GroupFrame, LogStart},
    groups::GroupLog,
    log_state::LogState,
    writer::{LogWriter, open_log::OpenLog, require},
};
use crate::{
    consensus::{HardState, Membership, NodeId, StorageError},
    group::GroupId,
};

/// A server's log, shared by all its groups. It needs a dedicated directory. See the [crate
/// documentation](super) for how it works.
///
/// Clones refer to the same log. The log is closed when all clones, and the [`DiskStorage`]s of all groups,
/// have been dropped.
///
/// ```
/// use quorate_log::{DiskLog, DiskOptions, GroupId, consensus::{Membership, NodeId}, logging};
///
/// # let directory = std::env::temp_dir().join(format!("disk_log_example-{}", std::process::id()));
/// let log = DiskLog::open(&directory, DiskOptions::default(), logging::discard())?;
/// let members = Membership::of_voters([1, 2, 3].map(NodeId));
/// let tasks = log.group(GroupId(1), NodeId(1), members.clone())?;
/// let payments = log.group(GroupId(2), NodeId(1), members)?;
/// # drop((tasks, payments, log));
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct DiskLog {
    pub(super) open: Arc<OpenLog>,
}

impl fmt::Debug for DiskLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskLog").field("directory", &self.open.shared.directory).finish_non_exhaustive()
    }
}

/// The size of a log, and the free space on its disk.
#[derive(Clone, Copy, Default, Debug)]
pub struct DiskUsage {
    /// The total size of the entries and snapshots.
    pub used_bytes: u64,
    /// The total size of the files, including preallocated space.
    pub allocated_bytes: u64,
    /// The free disk space, if the file system reports it.
    pub free_bytes: Option<u64>,
}

impl DiskLog {
    /// Returns the log's ID, a random number chosen when the log was created. A changed ID means that the
    /// server lost its disk. The ID is durable once the log is open, so it can serve as the node's ID.
    /// A new log's ID is nonzero and below 2<sup>53</sup>, so JavaScript reads it exactly.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.open.shared.log
    }

    /// Returns the log's disk usage, and warns if the disk is almost full. Blocks if the disk hangs.
    pub fn disk_usage(&self) -> Option<DiskUsage> {
        let (unused_bytes, segment_bytes) = {
            let writer = self.open.writer().ok()?;
            (writer.staged.free_bytes() + writer.background.spare_bytes(), writer.background.segment_bytes())
        };
        let shared = &self.open.shared;
        let allocated_bytes = shared.files.used_bytes(&shared.directory).ok()?;
        let free_bytes = shared.check_free_space(segment_bytes);
        let used_bytes = allocated_bytes.saturating_sub(unused_bytes);
        Some(DiskUsage { used_bytes, allocated_bytes, free_bytes })
    }

    /// Checks that the log has not failed and that its segment files are still in place. Waits for any write
    /// in progress.
    ///
    /// # Errors
    /// Returns [`StorageError::Io`] if the check fails. The log then rejects all writes.
    pub fn check(&self) -> Result<(), StorageError> {
        let writer = self.open.writer()?;
        Ok(writer
            .segments
            .iter()
            .try_for_each(|segment| segment.check_name())
            .map_err(|error| self.open.shared.fail(error))?)
    }

    /// Returns the IDs of all groups in the log, in ascending order.
    ///
    /// # Errors
    /// Returns a [`StorageError`] if an earlier write failed.
    pub fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.open.writer()?.groups.iter().map(|log| log.id).collect())
    }

    /// Returns the ID of the replica stored for `group`, if any.
    ///
    /// # Errors
    /// Returns a [`StorageError`] if an earlier write failed.
    pub fn replica(&self, group: GroupId) -> Result<Option<NodeId>, StorageError> {
        Ok(held_replica(&*self.open.writer()?, group))
    }

    /// Opens a group, creating it if it is not in the log. `replica` is the ID of the group's node on this
    /// server. Single-group applications use [`GroupId::DEFAULT`].
    ///
    /// `initial` is the group's initial membership, and must be identical on all initial members. A node that
    /// joins later passes `Membership::default()` and [learns the membership from the
    /// log](crate::consensus::RawNode::new). If the log already contains the group, `initial` is ignored.
    ///
    /// A new group becomes durable with its first write. This method never deletes anything: to replace a
    /// replica, [remove](Self::remove_group) it first.
    ///
    /// # Errors
    /// Returns
    ///
    /// - [`OpenError::GroupRemoved`] if this replica, or a later one, was [removed](Self::remove_group) from
    ///   this log. It must not vote again, because it no longer knows its earlier votes.
    /// - [`OpenError::OtherReplica`] if the log contains the group with a different replica ID.
    /// - [`OpenError::GroupInUse`] if the group is already open.
    /// - [`OpenError::Io`] if the log cannot be written.
    pub fn group(
        &self,
        group: GroupId,
        replica: NodeId,
        initial: Membership,
    ) -> Result<DiskStorage, OpenError> {
        let failed = |error| OpenError::from_storage(&self.open.shared.directory, error);
        let mut writer = self.open.writer().map_err(failed)?;
        let held = writer.groups.get(group).map(Arc::clone);
        if held.as_ref().is_some_and(|log| log.is_open()) {
            return Err(OpenError::GroupInUse(group));
        }
        if writer.groups.removed(group) >= Some(replica) {
            return Err(OpenError::GroupRemoved { group, replica });
        }
        if let Some(held) = held_replica(&writer, group).filter(|held| *held != replica) {
            return Err(OpenError::OtherReplica { group, held, replica });
        }
        let log = match held {
            Some(log) if log.state.read().is_corrupt() => {
                return Err(Corruption::new(
                    &self.open.shared.directory,
                    0,
                    format!("{group} has not been repaired yet"),
                )
                .into());
            }
            Some(log) => {
                if writer.staged.has(group) {
                    // A previous `DiskStorage` for this group left staged data. Persist it first, so that the
                    // new one continues from there.
                    writer.flush().map_err(failed)?;
                }
                log
            }
            None => {
                let start = LogStart { replica: Some(replica), membership: initial, ..LogStart::default() };
                begin(&mut writer, group, start).map_err(failed)?
            }
        };
        log.usage.lock().is_open = true;
        drop(writer);
        Ok(DiskStorage::new(Arc::clone(&self.open), log))
    }

    /// Removes a replica with its entries and snapshots, and writes a permanent tombstone. The replica cannot
    /// be recreated, because it would have forgotten its votes. The group's next replica in this log needs a
    /// higher ID.
    ///
    /// Does nothing if the replica was already removed.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk is full; retry later. Returns [`StorageError::Io`] if the
    /// log holds a different replica, or if the group's [`DiskStorage`] has not been dropped yet.
    /// [`GroupId::DEFAULT`] cannot be removed.
    pub fn remove_group(&self, group: GroupId, replica: NodeId) -> Result<(), StorageError> {
        let mut writer = self.open.writer()?;
        let held = writer.groups.get(group).map(Arc::clone);
        let rejection = "group 0 cannot be removed";
        require(group != GroupId::DEFAULT, rejection)?;
        let rejection = "cannot remove a group that is in use; stop its node first";
        require(held.as_ref().is_none_or(|log| !log.is_open()), rejection)?;
        if writer.groups.removed(group) >= Some(replica) {
            return Ok(());
        }
        let rejection =
            "the log holds a different replica of this group; start each server with its own directory";
        require(held_replica(&writer, group).is_none_or(|held| held == replica), rejection)?;
        writer.write_alone(|writer| writer.stage_frame(Frame::Remove(group, replica), std::iter::empty()))?;
        if let Some(log) = held {
            writer.background.remove_snapshots(group, log.take_snapshots());
        }
        Ok(())
    }
}

fn held_replica(writer: &LogWriter, group: GroupId) -> Option<NodeId> {
    writer.groups.get(group)?.state.read().start.replica
}

/// Creates a group. It becomes durable with the next flush.
fn begin(writer: &mut LogWriter, group: GroupId, start: LogStart) -> Result<Arc<GroupLog>, StorageError> {
    writer.collect_garbage(0)?;
    writer.stage(
        GroupFrame::new(group, HardState::default(), Change::Install(start.clone())),
        std::iter::empty(),
    )?;
    Ok(writer.groups.insert(group, LogState::new(start)))
}
