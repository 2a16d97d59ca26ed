//! The versions of the states on this server, and the file `versions`, which records what its program must support.
//! [`upgrade`](crate::cluster) explains how the servers agree on a new version.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use super::meta_file;
use crate::{
    env::sync::Mutex,
    error::{ProgramTooOld, ServerError},
    group::GroupId,
    protocol::VersionSupport,
    storage::FileSystem,
};

/// The versions of the states on this server. Groups that have always had version 1 are not listed, and cost nothing.
#[derive(Default)]
pub(crate) struct Versions {
    groups: Mutex<BTreeMap<GroupId, Version>>,
    /// The file `versions` and its content. `None` in tests.
    file: Option<Mutex<VersionsFile>>,
}

#[derive(Clone, Copy)]
struct Version {
    support: VersionSupport,
    active: u32,
}

struct VersionsFile {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    needed: BTreeMap<GroupId, u32>,
}

impl Default for Version {
    fn default() -> Self {
        Self { support: VersionSupport::default(), active: 1 }
    }
}

impl Versions {
    /// Reads the versions from the file `path` in the server's directory.
    pub(crate) fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, ServerError> {
        let needed: BTreeMap<GroupId, u32> = meta_file::read(&*files, &path)?.unwrap_or_default();
        let version = |needed| {
            let support = VersionSupport { needed, ..VersionSupport::default() };
            Version { support, ..Version::default() }
        };
        let groups = needed.iter().map(|(group, needed)| (*group, version(*needed))).collect();
        let file = Some(Mutex::new(VersionsFile { files, path, needed }));
        Ok(Self { groups: Mutex::new(groups), file })
    }

    fn of(&self, group: GroupId) -> Version {
        self.groups.lock().get(&group).copied().unwrap_or_default()
    }

    /// Returns the active version of the group's state, as far as this server has applied its log.
    pub(crate) fn active(&self, group: GroupId) -> u32 {
        self.of(group).active
    }

    /// Returns which versions of these groups' states this server supports and needs.
    pub(crate) fn support(&self, groups: &[GroupId]) -> Vec<VersionSupport> {
        groups.iter().map(|group| self.of(*group).support).collect()
    }

    /// Records that the program supports the group's state up to version `known`. The other servers ask for this before
    /// the group gets a replica here.
    pub(crate) fn register(&self, group: GroupId, known: u32) {
        if known > 1 {
            self.groups.lock().entry(group).or_default().support.known = known;
        }
    }

    /// Checks the version before the program runs a replica of this group. The program supports the state up to version
    /// `known`.
    pub(crate) fn begin_replica(&self, group: GroupId, known: u32) -> Result<(), ProgramTooOld> {
        let mut groups = self.groups.lock();
        if known == 1 && !groups.contains_key(&group) {
            return Ok(());
        }
        let version = groups.entry(group).or_default();
        version.support.known = known;
        ProgramTooOld::check(version.support)
    }

    /// Checks that the program supports a version that the group's log or a snapshot needs.
    pub(crate) fn require(&self, group: GroupId, version: u32) -> Result<(), ProgramTooOld> {
        if version == 1 {
            return Ok(());
        }
        let mut groups = self.groups.lock();
        let known = groups.entry(group).or_default();
        known.support.needed = known.support.needed.max(version);
        ProgramTooOld::check(known.support)
    }

    /// Records that the replica's state has this version, which was [required](Self::require) before.
    pub(crate) fn activate(&self, group: GroupId, version: u32) {
        self.groups.lock().entry(group).and_modify(|known| known.active = version);
    }

    /// Returns all groups for which the program supports a later version than the active one.
    pub(crate) fn outdated(&self) -> Vec<GroupId> {
        let groups = self.groups.lock();
        let outdated = groups.iter().filter(|(_, version)| version.active < version.support.known);
        outdated.map(|(group, _)| *group).collect()
    }

    /// Removes a group that no longer has a replica on this server. The program supports its state up to version
    /// `known`, if it still uses the group.
    pub(crate) fn forget(&self, group: GroupId, known: Option<u32>) {
        self.groups.lock().remove(&group);
        self.register(group, known.unwrap_or(1));
    }

    /// Promises not to run a program that is too old for these versions. The promise is durable when this returns.
    /// Returns `false` if the current program does not support the versions.
    pub(crate) fn promise(&self, versions: &[(GroupId, u32)]) -> io::Result<bool> {
        {
            let mut groups = self.groups.lock();
            let knows = |(group, version): &(GroupId, u32)| {
                groups.get(group).is_some_and(|known| known.support.known >= *version)
            };
            if !versions.iter().all(knows) {
                return Ok(false);
            }
            for (group, version) in versions {
                let support = &mut groups.entry(*group).or_default().support;
                support.needed = support.needed.max(*version);
            }
        }
        self.write().map(|()| true)
    }

    /// Stores the needed versions in the file, unless it already contains them.
    pub(crate) fn write(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut file = file.lock();
        let needed: BTreeMap<_, _> = {
            let groups = self.groups.lock();
            let needed = groups.iter().map(|(group, version)| (*group, version.support.needed));
            needed.filter(|(_, needed)| *needed > 1).collect()
        };
        if needed != file.needed {
            meta_file::write(&*file.files, &file.path, &needed)?;
            file.needed = needed;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{server::format_tests, storage::LocalFileSystem};

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn a_promise_outlives_the_program_and_refuses_an_older_one() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Versions::open(Arc::new(LocalFileSystem), directory.path().join("versions")).unwrap();
        let versions = open();
        versions.begin_replica(GROUP, 2).unwrap();
        assert!(!versions.promise(&[(GROUP, 3)]).unwrap(), "it does not know version 3");
        assert!(!versions.promise(&[(GroupId::MAIN, 2)]).unwrap(), "it knows version 1 of all others");
        assert!(open().begin_replica(GROUP, 1).is_ok(), "nothing was promised");

        assert!(versions.promise(&[(GROUP, 2)]).unwrap());
        assert_eq!(open().begin_replica(GROUP, 1), Err(ProgramTooOld { needed: 2, known: 1 }));
        assert_eq!(open().begin_replica(GROUP, 3), Ok(()));
        assert_eq!(open().begin_replica(GroupId::MAIN, 1), Ok(()));
    }

    #[test]
    fn only_groups_that_the_program_knows_better_are_outdated() {
        let versions = Versions::default();
        versions.begin_replica(GroupId::MAIN, 1).unwrap();
        versions.begin_replica(GROUP, 3).unwrap();
        assert_eq!(versions.outdated(), [GROUP]);
        versions.activate(GROUP, 2);
        assert_eq!((versions.active(GROUP), versions.outdated()), (2, vec![GROUP]));
        versions.activate(GROUP, 3);
        assert_eq!((versions.active(GROUP), versions.outdated()), (3, vec![]));
        assert_eq!(versions.require(GROUP, 4), Err(ProgramTooOld { needed: 4, known: 3 }));
    }

    #[test]
    fn files_of_every_version_can_be_read() {
        format_tests::check(&["server-versions-1"], &[BTreeMap::from([(GROUP, 2_u32)])]);
    }
}
