//! Inspects the servers' disks to determine whether enough intact copies remain for a repair.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use quorate::{
    GroupId,
    consensus::{EntryId, HardState},
    internals::{GroupContents, LogContents, StoredEntry},
};

use crate::{
    disk::{SimulatedFileSystem, Unsynced},
    servers::api::DIRECTORY,
};

/// Returns the durable part of the log on a disk, or why a server could not open it.
pub fn read_log(disk: &SimulatedFileSystem) -> Result<LogContents, String> {
    read_log_with(disk, Unsynced::Lost)
}

/// Returns the log that a server would find after a restart, with unsynced data handled as specified.
pub(crate) fn read_log_with(disk: &SimulatedFileSystem, unsynced: Unsynced) -> Result<LogContents, String> {
    let copy = disk.fork(0);
    copy.stop_failing();
    copy.restart_with(unsynced);
    LogContents::read(&copy, &Path::new(DIRECTORY).join("log")).map_err(|error| error.to_string())
}

/// Returns the state that Raft requires a server to remember for each group: its hard state and its last
/// entry ID.
pub fn promises(log: &LogContents) -> Vec<(GroupId, HardState, EntryId)> {
    log.groups.iter().map(|(id, group)| (*id, group.report.hard_state, group.report.last)).collect()
}

/// A corrupt item in a server's log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Item {
    Entry(GroupId, EntryId),
    Snapshot(GroupId, EntryId),
    /// One of the redundant copies of a header or record.
    Copy,
}

/// The logs of all servers.
pub struct Copies {
    /// The logs, keyed by host index.
    pub logs: BTreeMap<usize, LogContents>,
    /// The host indexes of the voters. Empty if a membership change may be in progress.
    pub(crate) voters: Vec<usize>,
    /// The hosts that some member already considers removed. They cannot be relied on as repair sources.
    pub(crate) removed: BTreeSet<usize>,
}

impl Copies {
    /// Returns all corrupt items with their hosts.
    pub(crate) fn corrupt(&self) -> BTreeSet<(usize, Item)> {
        let mut corrupt = BTreeSet::new();
        for (at, log) in &self.logs {
            if log.has_lost_copies {
                corrupt.insert((*at, Item::Copy));
            }
            for (id, group) in &log.groups {
                let entries = group.entries.iter().filter(|entry| entry.place.is_none());
                corrupt.extend(entries.map(|entry| (*at, Item::Entry(*id, entry.id))));
                if let Some(last) = group.report.snapshot
                    && group.report.is_snapshot_corrupt
                {
                    corrupt.insert((*at, Item::Snapshot(*id, last)));
                }
            }
        }
        corrupt
    }

    /// Returns the corrupt items that may be committed and have no intact copy on any server.
    pub fn lost(&self) -> BTreeSet<(usize, Item)> {
        self.corrupt().into_iter().filter(|(at, item)| !self.can_repair(*at, *item)).collect()
    }

    /// Returns the replicas of a group, with their hosts.
    pub fn replicas(&self, group: GroupId) -> impl Iterator<Item = (usize, &GroupContents)> {
        self.logs.iter().filter_map(move |(at, log)| Some((*at, log.groups.get(&group)?)))
    }

    /// Returns whether `owner`'s log marks this item as part of a write that a crash may have torn.
    pub(super) fn is_unconfirmed(&self, owner: usize, item: Item) -> bool {
        let (Item::Entry(group, id) | Item::Snapshot(group, id)) = item else { return false };
        let own = self.logs.get(&owner).and_then(|log| log.groups.get(&group));
        let mut runs = own.into_iter().flat_map(|own| &own.report.corrupt);
        runs.any(|run| run.is_unconfirmed && (run.first..=run.last).contains(&id.index.0))
    }

    fn can_repair(&self, owner: usize, item: Item) -> bool {
        let (Item::Entry(group, id) | Item::Snapshot(group, id)) = item else { return true };
        // Before a server discards its last write, it waits for the voters, but not for a read replica that
        // is down.
        let is_last_write = self.is_unconfirmed(owner, item);
        let is_asked =
            |at: &usize| !self.removed.contains(at) && (!is_last_write || self.voters.contains(at));
        let sources = || self.replicas(group).filter(|(at, _)| *at == owner || is_asked(at));
        let intact = sources().filter(|(_, replica)| !replica.report.is_snapshot_corrupt);
        let snapshot =
            intact.filter_map(|(_, replica)| Some(replica.report.snapshot?.index)).max().unwrap_or_default();
        let mut copies = sources().filter_map(|(_, replica)| Some((replica, find(replica, id)?)));
        if id.index <= snapshot {
            return true;
        }
        match item {
            // An older snapshot and the entries after it can rebuild this snapshot. Corrupt entries among
            // them are tracked as separate items.
            Item::Snapshot(..) => copies.any(|(replica, _)| replica.report.first <= snapshot.next()),
            Item::Entry(..) | Item::Copy => {
                copies.any(|(_, entry)| entry.place.is_some()) || self.is_uncommitted(group, id)
            }
        }
    }

    /// Returns whether the entry is missing from a majority of the voters.
    fn is_uncommitted(&self, group: GroupId, id: EntryId) -> bool {
        let voters = self.replicas(group).filter(|(at, _)| self.voters.contains(at));
        let (without, with): (Vec<_>, Vec<_>) =
            voters.partition(|(_, replica)| id.index >= replica.report.first && find(replica, id).is_none());
        without.len() > with.len()
    }
}

/// Returns the entry with this index and term, if the replica has it.
pub fn find(replica: &GroupContents, id: EntryId) -> Option<&StoredEntry> {
    let position = id.index.0.checked_sub(replica.report.first.0)?;
    replica.entries.get(usize::try_from(position).ok()?).filter(|entry| entry.id == id)
}
