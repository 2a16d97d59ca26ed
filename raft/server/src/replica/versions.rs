//! Tracks the state machine versions on this server. They are not persisted separately: a replica recovers
//! them from its snapshot and log. `cluster/upgrade.rs` explains how the servers agree on a new version.

use std::collections::BTreeMap;

use super::state_type::StateType;
use crate::{env::sync::Mutex, error::ServerError, group::GroupId, protocol::VersionSupport};

/// The state machine versions on this server. Groups that have always been at version 1 are not listed, and
/// cost nothing.
#[derive(Default)]
pub(crate) struct Versions {
    groups: Mutex<BTreeMap<GroupId, Version>>,
    /// The latest version that the application supports, by state machine type name. Version 1 is omitted.
    types: Mutex<BTreeMap<String, u32>>,
}

#[derive(Clone, Copy)]
struct Version {
    support: VersionSupport,
    active: u32,
}

/// Default versions for an unlisted group.
const FIRST: Version = Version { support: VersionSupport { known: 1, needed: 1 }, active: 1 };

impl Versions {
    /// Returns the versions that the application supports, by state machine type name.
    pub(crate) fn of_types(&self) -> BTreeMap<String, u32> {
        self.types.lock().clone()
    }

    fn of(&self, group: GroupId) -> Version {
        self.groups.lock().get(&group).copied().unwrap_or(FIRST)
    }

    /// Returns the group's active state machine version as of the local applied index.
    pub(crate) fn active(&self, group: GroupId) -> u32 {
        self.of(group).active
    }

    /// Returns the latest version of the group's state machine that the application supports.
    pub(crate) fn supported(&self, group: GroupId) -> u32 {
        self.of(group).support.known
    }

    /// Returns the supported and required state machine version for each of `groups`.
    pub(crate) fn support(&self, groups: &[GroupId]) -> Vec<VersionSupport> {
        groups.iter().map(|group| self.of(*group).support).collect()
    }

    /// Records that the application supports the group's state machine up to version `known`. Peers query
    /// this before adding a replica on this server.
    pub(crate) fn register(&self, group: GroupId, known: u32) {
        if known > 1 {
            self.groups.lock().entry(group).or_insert(FIRST).support.known = known;
        }
    }

    /// Records the latest supported version of a state machine type.
    pub(super) fn register_type(&self, &StateType { name, version, .. }: &StateType) {
        if version > 1 {
            self.types.lock().insert(name().to_owned(), version);
        }
    }

    /// Fails if the group's replica encountered a version that the application does not support.
    pub(super) fn check(&self, group: GroupId) -> Result<(), ServerError> {
        self.of(group).support.check()
    }

    /// Checks that the application supports a version required by the group's log or a snapshot.
    pub(crate) fn require(&self, group: GroupId, version: u32) -> Result<(), ServerError> {
        if version == 1 {
            return Ok(());
        }
        let mut groups = self.groups.lock();
        let known = groups.entry(group).or_insert(FIRST);
        known.support.needed = known.support.needed.max(version);
        known.support.check()
    }

    /// Records the replica's active version, which must have been [required](Self::require) first.
    pub(crate) fn activate(&self, group: GroupId, version: u32) {
        self.groups.lock().entry(group).and_modify(|known| known.active = version);
    }

    /// Returns all groups for which the application supports a newer version than the active one.
    pub(crate) fn outdated(&self) -> Vec<GroupId> {
        let groups = self.groups.lock();
        let outdated = groups.iter().filter(|(_, version)| version.active < version.support.known);
        outdated.map(|(group, _)| *group).collect()
    }

    /// Resets a group that no longer has a local replica. `known` is the latest supported version, if the
    /// application still uses the group.
    pub(crate) fn forget(&self, group: GroupId, known: Option<u32>) {
        self.groups.lock().remove(&group);
        self.register(group, known.unwrap_or(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn group_is_outdated_only_if_the_program_supports_a_newer_version() {
        let versions = Versions::default();
        versions.register(GroupId::MAIN, 1);
        versions.register(GROUP, 3);
        assert_eq!(versions.outdated(), [GROUP]);
        versions.activate(GROUP, 2);
        assert_eq!((versions.active(GROUP), versions.outdated()), (2, vec![GROUP]));
        versions.activate(GROUP, 3);
        assert_eq!((versions.active(GROUP), versions.outdated()), (3, vec![]));
        assert!(matches!(versions.require(GROUP, 4), Err(ServerError::ApplicationTooOld { .. })));
    }
}
