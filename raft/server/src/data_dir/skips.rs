//! The `skips` file, which records skipped commands and this server's promises to wait for a skip decision.
//! [`skip`](crate::cluster::skip) explains both.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use serde::{Deserialize, Serialize};

use super::{MetaFile, meta_file::Stored};
use crate::{
    env::sync::Mutex,
    error::ServerError,
    group::GroupId,
    log::FileSystem,
    util::codec::{self, DecodeError},
};

/// One group's skip decisions and promises on this server.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct GroupSkips {
    /// Indexes of skipped commands.
    pub(crate) skipped: BTreeSet<u64>,
    /// Maps a command's index to the skip round that must end before the replica may apply it.
    pub(crate) promises: BTreeMap<u64, u64>,
}

impl Stored for BTreeMap<GroupId, GroupSkips> {
    const VERSION: u8 = 1;

    fn encode(&self) -> Vec<u8> {
        codec::encode(self).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

/// The `skips` file and its contents.
pub(crate) struct Skips {
    file: MetaFile,
    groups: Mutex<BTreeMap<GroupId, GroupSkips>>,
    /// Whether `groups` is non-empty, so that the common case needs no lock.
    is_used: AtomicBool,
    /// Serializes writes, so that older contents cannot overwrite newer ones.
    writing: Mutex<()>,
}

impl Skips {
    pub(crate) fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, ServerError> {
        let file = MetaFile::new(files, path);
        let groups: BTreeMap<_, _> = file.read()?.unwrap_or_default();
        let is_used = AtomicBool::new(!groups.is_empty());
        Ok(Self { file, groups: Mutex::new(groups), is_used, writing: Mutex::new(()) })
    }

    /// Rewrites the file if it is corrupt. Returns a message if it remains corrupt.
    pub(crate) fn repair(&self, logger: &slog::Logger) -> Option<String> {
        self.file.repair(logger)
    }

    pub(crate) fn of(&self, group: GroupId) -> GroupSkips {
        self.groups.lock().get(&group).cloned().unwrap_or_default()
    }

    /// Returns the round that must end before the replica may apply the command at `index`, if this server has
    /// promised to wait.
    pub(crate) fn promised_round(&self, group: GroupId, index: u64) -> Option<u64> {
        self.groups.lock().get(&group)?.promises.get(&index).copied()
    }

    /// Returns whether the command at `index` is skipped, or `None` if this server has promised to await the
    /// decision.
    pub(crate) fn is_skipped(&self, group: GroupId, index: u64) -> Option<bool> {
        if !self.is_used.load(Ordering::SeqCst) {
            return Some(false);
        }
        match self.groups.lock().get(&group) {
            Some(known) if known.skipped.contains(&index) => Some(true),
            Some(known) if known.promises.contains_key(&index) => None,
            _ => Some(false),
        }
    }

    /// Promises not to apply the command at `index` until `round` ends. The promise is durable when this
    /// returns.
    pub(crate) fn promise(&self, group: GroupId, index: u64, round: u64) -> io::Result<()> {
        self.change(group, |known| {
            // A request from an earlier round may arrive late.
            let promised = known.promises.entry(index).or_default();
            *promised = round.max(*promised);
        })
    }

    /// Records that all rounds before `round` have ended, and which commands they skipped.
    ///
    /// A failed write is not retried. This is safe because the file still holds the promises, and the
    /// metadata holds the decisions.
    pub(crate) fn learn(&self, group: GroupId, round: u64, skipped: &BTreeSet<u64>) {
        let known = self.of(group);
        if !skipped.is_subset(&known.skipped) || known.promises.values().any(|promised| *promised < round) {
            let _written = self.change(group, |known| {
                known.skipped.extend(skipped);
                known.promises.retain(|_, promised| *promised >= round);
            });
        }
    }

    fn change(&self, group: GroupId, change: impl FnOnce(&mut GroupSkips)) -> io::Result<()> {
        let _writing = self.writing.lock();
        self.is_used.store(true, Ordering::SeqCst);
        let groups = {
            let mut groups = self.groups.lock();
            change(groups.entry(group).or_default());
            groups.clone()
        };
        self.file.write(&groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{env, server::format_tests};

    const GROUP: GroupId = GroupId(3);

    #[test]
    fn skip_promise_expires_with_its_round_but_a_decision_is_permanent() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Skips::open(env::file_system(), directory.path().join("skips")).unwrap();
        let known = || [7, 8, 9].map(|index| open().is_skipped(GROUP, index));
        // The last request was delayed.
        for (index, round) in [(7, 5), (8, 5), (7, 4)] {
            open().promise(GROUP, index, round).unwrap();
        }
        open().learn(GROUP, 5, &[].into());
        assert_eq!(known(), [None, None, Some(false)]);
        open().learn(GROUP, 6, &[7].into());
        open().learn(GROUP, 0, &[].into());
        assert_eq!(known(), [Some(true), Some(false), Some(false)]);
        assert_eq!(open().of(GroupId::MAIN), GroupSkips::default());
    }

    #[test]
    fn files_of_every_version_can_be_read() {
        let skips = GroupSkips { skipped: [7].into(), promises: [(300, 2)].into() };
        format_tests::check(&["server-skips-1"], &[BTreeMap::from([(GROUP, skips)])]);
    }
}
