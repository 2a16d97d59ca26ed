//! The file `skips`: which calls to the states are skipped, and which decisions this server has promised to await.
//! [`failure`](crate::replica::failure) explains both.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::meta_file;
use crate::{
    env::sync::Mutex,
    error::ServerError,
    group::GroupId,
    metadata::{Call, Skip},
    storage::FileSystem,
};

/// What a server knows about the skipped calls of one group.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct GroupSkips {
    /// The calls for which a decision is committed.
    pub(crate) decided: BTreeSet<Call>,
    /// The replica does not make this call before it has seen the entry at which the decision would be.
    pub(crate) promise: Option<Skip>,
}

/// The file `skips` and its content.
pub(crate) struct Skips {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    groups: Mutex<BTreeMap<GroupId, GroupSkips>>,
    /// Held during a write, so that an older content cannot replace a newer one.
    writing: Mutex<()>,
}

impl Skips {
    pub(super) fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, ServerError> {
        let groups = Mutex::new(meta_file::read(&*files, &path)?.unwrap_or_default());
        Ok(Self { files, path, groups, writing: Mutex::new(()) })
    }

    pub(crate) fn of(&self, group: GroupId) -> GroupSkips {
        self.groups.lock().get(&group).cloned().unwrap_or_default()
    }

    /// Promises to await this decision. The promise is durable when this returns. Returns `false` if the server already
    /// awaits another decision at the same index or a later one, so that this one is out of date.
    pub(crate) fn promise(&self, group: GroupId, skip: Skip) -> io::Result<bool> {
        {
            let mut groups = self.groups.lock();
            let promise = &mut groups.entry(group).or_default().promise;
            if promise.is_some_and(|before| before.at >= skip.at && before != skip) {
                return Ok(false);
            }
            *promise = Some(skip);
        }
        self.write().map(|()| true)
    }

    /// Records that the replica has seen the log up to `index`, and that these calls are skipped. That ends a promise to
    /// await an entry up to there.
    ///
    /// A write that fails is not repeated. The file then still has the promise, and the log has the decisions.
    pub(crate) fn learn(&self, group: GroupId, index: u64, decided: impl IntoIterator<Item = Call>) {
        let before = self.of(group);
        let mut decided = decided.into_iter().filter(|call| !before.decided.contains(call)).peekable();
        if decided.peek().is_none() && before.promise.is_none_or(|promise| promise.at > index) {
            return;
        }
        {
            let mut groups = self.groups.lock();
            let known = groups.entry(group).or_default();
            known.decided.extend(decided);
            known.promise.take_if(|promise| promise.at <= index);
        }
        let _written = self.write();
    }

    fn write(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let groups = self.groups.lock().clone();
        meta_file::write(&*self.files, &self.path, &groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{env, metadata::Method, server::format_tests};

    const GROUP: GroupId = GroupId(3);
    const CALL: Call = Call { index: 7, method: Method::Apply };

    #[test]
    fn a_promise_lasts_until_its_entry_is_seen_and_a_decision_for_ever() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Skips::open(env::file_system(), directory.path().join("skips")).unwrap();
        let skip = Skip { call: CALL, at: 10 };
        assert!(open().promise(GROUP, skip).unwrap());
        assert!(!open().promise(GROUP, Skip { at: 9, ..skip }).unwrap(), "a request that was delayed");
        open().learn(GROUP, 9, []);
        assert_eq!(open().of(GROUP), GroupSkips { decided: [].into(), promise: Some(skip) });
        open().learn(GROUP, 10, [CALL]);
        assert_eq!(open().of(GROUP), GroupSkips { decided: [CALL].into(), promise: None });
        assert_eq!(open().of(GroupId::MAIN), GroupSkips::default());
    }

    #[test]
    fn files_of_every_version_can_be_read() {
        let skips = GroupSkips { decided: [CALL].into(), promise: Some(Skip { call: CALL, at: 10 }) };
        format_tests::check(&["server-skips-1"], &[BTreeMap::from([(GROUP, skips)])]);
    }
}
