//! A copy of the catalogue of groups that all threads of the server can read. It contains the changes that this server
//! has applied.

use std::{collections::BTreeSet, mem};

use super::{
    catalogue::{Catalogue, GroupChange, GroupReply},
    successor::Succession,
};
use crate::{
    env::sync::{Mutex, RwLock, RwLockReadGuard},
    group::GroupId,
};

/// The catalogue, and the groups that have changed since the keeper last read them.
///
/// The state machine of the main group changes the catalogue in place, so that a change is as cheap with ten thousand
/// groups as with one.
#[derive(Default)]
pub(crate) struct KnownGroups {
    catalogue: RwLock<Catalogue>,
    changed: Mutex<BTreeSet<GroupId>>,
}

impl KnownGroups {
    /// Returns the current catalogue. The state machine cannot change it until the returned guard is dropped.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Catalogue> {
        self.catalogue.read()
    }

    /// Applies a committed command.
    pub(super) fn change(&self, change: GroupChange, servers: &BTreeSet<u64>) -> GroupReply {
        let (reply, changed) = self.catalogue.write().change(change, servers);
        self.changed.lock().extend(changed);
        reply
    }

    /// Adapts the groups to a change of the cluster's members. `servers` are those that are not being removed.
    pub(super) fn adapt(&self, servers: &BTreeSet<u64>) {
        let changed = self.catalogue.write().adapt(servers);
        self.changed.lock().extend(changed);
    }

    /// Prepares the catalogue for a [successor cluster](super::successor).
    pub(super) fn succeed(&self, succession: &Succession) {
        let changed = self.catalogue.write().succeed(succession);
        self.changed.lock().extend(changed);
    }

    /// Replaces the catalogue with one from a snapshot.
    pub(super) fn replace(&self, catalogue: Catalogue) {
        let before = mem::replace(&mut *self.catalogue.write(), catalogue);
        let after: Vec<_> = self.read().groups().map(|(group, _)| group).collect();
        self.changed.lock().extend(before.groups().map(|(group, _)| group).chain(after));
    }

    /// Returns the groups that have changed since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<GroupId> {
        mem::take(&mut *self.changed.lock())
    }
}
