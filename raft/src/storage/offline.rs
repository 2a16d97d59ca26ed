//! Reads the log of a stopped server without changing it. It is read past all damage that an index describes.

use std::{path::Path, sync::Arc};

use super::{
    disk_reader::DiskReader,
    error::OpenError,
    groups::{GroupLog, Groups},
    options::OnDamage,
    recovery::{FIRST_SEQUENCE, Listing, Opened, check_group, check_snapshot},
    shared::Shared,
};
use crate::{
    consensus::{EntryId, NodeId},
    env::{FileSystem, OpenMode},
    group::GroupId,
    health::Conditions,
    logging,
};

/// The log of a stopped server, opened for reading only.
pub(crate) struct OfflineLog {
    shared: Arc<Shared>,
    groups: Groups,
    /// The error that stopped the replay before the end of the log.
    damage: Option<OpenError>,
}

/// One group in a [`OfflineLog`].
pub(crate) struct OfflineGroup {
    pub(crate) group: GroupId,
    pub(crate) reader: DiskReader,
    /// An error that affects only this group, and that no repair can help. Damaged entries and snapshots are in the
    /// [summary](DiskReader::summary) instead.
    pub(crate) damage: Option<OpenError>,
}

impl OfflineLog {
    /// Reads the log in `directory`.
    ///
    /// # Errors
    /// Returns an [`OpenError`] if nothing can be read.
    pub(crate) fn open(files: Arc<dyn FileSystem>, directory: &Path) -> Result<Self, OpenError> {
        let listing = Listing::read(&*files, directory)?;
        let mut opened = Opened::open(&*files, directory, &listing, OpenMode::Read, OnDamage::Repair)?;
        let mut groups = Groups::new(FIRST_SEQUENCE);
        let damage = opened.replay(directory, &mut groups).err();
        let shared = Shared::new(
            files,
            directory.to_owned(),
            opened.log,
            OnDamage::Repair,
            Conditions::new(logging::discard()),
        );
        Ok(Self { shared, groups, damage })
    }

    /// Returns the id of the log.
    pub(crate) fn incarnation(&self) -> u64 {
        self.shared.log
    }

    /// Returns the damage that affects the whole log. In that case, all groups are in their state from before the
    /// damage, and newer data may be missing.
    pub(crate) const fn damage(&self) -> Option<&OpenError> {
        self.damage.as_ref()
    }

    /// Returns the groups, ordered by id.
    pub(crate) fn groups(&self) -> impl Iterator<Item = OfflineGroup> {
        self.groups.iter().map(|log| self.read(log))
    }

    /// Returns the given group, if it is in the log.
    pub(crate) fn group(&self, group: GroupId) -> Option<OfflineGroup> {
        self.groups.get(group).map(|log| self.read(log))
    }

    fn read(&self, log: &Arc<GroupLog>) -> OfflineGroup {
        let Shared { files, directory, .. } = &*self.shared;
        let unreadable = check_snapshot(&**files, directory, log, self.shared.log)
            .err()
            .filter(|error| !error.is_damage());
        let damage = check_group(directory, log).err().or(unreadable);
        let reader = DiskReader { shared: Arc::clone(&self.shared), group: Arc::clone(log) };
        OfflineGroup { group: log.id, reader, damage }
    }
}

impl OfflineGroup {
    /// Returns the id of the group's replica on this server, if it was recorded when the group was created.
    pub(crate) fn replica(&self) -> Option<NodeId> {
        self.reader.group.state.read().description.replica
    }

    /// Returns the last entry of the current snapshot.
    pub(crate) fn current_snapshot(&self) -> Option<EntryId> {
        self.reader.group.state.read().mark.snapshot()
    }

    /// Returns the id of the entry before the first one in the log, the first entry of each later term, and the last
    /// entry.
    pub(crate) fn runs(&self) -> (EntryId, Vec<EntryId>, EntryId) {
        let state = self.reader.group.state.read();
        (state.base(), state.terms().collect(), state.last_id())
    }
}
