//! Replays a script on a user's database, in the order in which a server may call its methods.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use quorate::{
    internals::encode_snapshot,
    state::{DatabaseError, Digest},
};
use tempfile::TempDir;

use super::script::{Call, Script};
use crate::{
    panics,
    typed::{AnyDatabase, AnyTypedWorkload, AnyView, Held, OpenDatabase, Watchdog},
    workload::{
        input::Input,
        mirror::{read_settled_files, write_files},
    },
};

/// What can be seen of a state. A digest alone would miss what the database caches in memory.
#[derive(PartialEq, Eq)]
pub(crate) struct Observation {
    pub(crate) digest: Option<Digest>,
    /// The digest of each query's answer, if the query succeeds.
    pub(super) answers: Vec<Option<Digest>>,
    deadline: Option<Duration>,
}

/// The result of a step. The error describes the failure for the user.
pub(crate) type Checked<T = ()> = Result<T, String>;

/// A user's type of database, and the script to replay on it.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) workload: &'a dyn AnyTypedWorkload,
    pub(crate) open: &'a OpenDatabase,
    pub(crate) script: &'a Script,
}

impl Subject<'_> {
    /// Returns whether `view` has the digest of `state`, or without a digest, its answers.
    pub(super) fn shows(self, view: &dyn AnyView, state: &Observation) -> Checked<bool> {
        let digest = attempt("digest", || view.digest())?;
        Ok(digest == state.digest && (digest.is_some() || self.answers(view) == state.answers))
    }

    /// Describes how `state` differs from `expected`, if it does.
    pub(crate) fn difference(self, state: &Observation, expected: &Observation) -> Option<String> {
        if state.digest != expected.digest {
            return Some("the digest differs".to_owned());
        }
        for (index, query) in self.script.queries.iter().enumerate() {
            if state.answers[index] != expected.answers[index] {
                return Some(format!(
                    "the answer to {} differs",
                    Input::Query(query).describe(self.workload)
                ));
            }
        }
        if state.deadline == expected.deadline {
            return None;
        }
        Some(format!("`time_until_deadline` returns {:?} instead of {:?}", state.deadline, expected.deadline))
    }

    pub(super) fn answers(self, view: &dyn AnyView) -> Vec<Option<Digest>> {
        // A query may fail on a state that is older than the one that it was sent to.
        let answer = |query| self.workload.answer_digest(&attempt("query", || view.query(query)).ok()?).ok();
        self.script.queries.iter().map(answer).collect()
    }

    /// Describes the call at `index`.
    pub(crate) fn describe(self, index: usize) -> String {
        self.script.calls[index].input().describe(self.workload)
    }
}

/// An open database that has executed a prefix of the script.
///
/// The metadata is only the length of that prefix. It is thus equal wherever the states must be equal.
pub(crate) struct Replay<'a> {
    subject: Subject<'a>,
    /// An earlier view, and its position.
    pub(super) held_view: Option<(usize, Box<dyn AnyView>)>,
    /// An earlier snapshot, and its contents.
    pub(super) held_snapshot: Option<(Held, Vec<u8>)>,
    /// Declared before `directory`, so that it is closed before its files are deleted.
    pub(crate) database: Box<dyn AnyDatabase>,
    directory: TempDir,
    /// The number of calls executed, including uncommitted ones.
    pub(crate) position: usize,
}

impl<'a> Replay<'a> {
    /// Creates a new database, or restores one from a `snapshot` at `position`.
    pub(crate) fn create(subject: Subject<'a>, snapshot: Option<&[u8]>, position: usize) -> Checked<Self> {
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let method = if snapshot.is_some() { "restore" } else { "open" };
        let database = open(subject, method, directory.path(), snapshot)?;
        let mut replay =
            Self { subject, held_view: None, held_snapshot: None, database, directory, position };
        replay.commit()?;
        replay.sync()?;
        Ok(replay)
    }

    /// Opens a copy of the files, as a new process would find them after a crash now. Closing the database
    /// instead would let it tidy up.
    pub(super) fn crash_image(&self) -> Checked<Self> {
        let copy = read_settled_files(self.directory.path()).and_then(write_files);
        Self::recover(self.subject, copy.map_err(|error| error.to_string())?)
    }

    pub(super) fn reopen(self) -> Checked<Self> {
        drop(self.database);
        Self::recover(self.subject, self.directory)
    }

    fn recover(subject: Subject<'a>, directory: TempDir) -> Checked<Self> {
        let database = open(subject, "open", directory.path(), None)?;
        let metadata = attempt("metadata", || database.metadata(0))?;
        let position = metadata.and_then(|bytes| Some(usize::from_le_bytes(bytes.try_into().ok()?)));
        let position = position.ok_or("`metadata` does not return what was committed and synced")?;
        Ok(Self { subject, held_view: None, held_snapshot: None, database, directory, position })
    }

    /// Returns whether the next call must be alone in its transaction.
    pub(crate) fn needs_own_commit(&self) -> Checked<bool> {
        let Call::Command(command) = &self.subject.script.calls[self.position] else { return Ok(false) };
        attempt("needs_own_commit", || Ok(self.database.needs_own_commit(command)))
    }

    /// Executes the next call without committing it. Returns the reply if the call is a command.
    pub(crate) fn apply(&mut self) -> Checked<Option<Bytes>> {
        let database = &mut self.database;
        self.position += 1;
        match &self.subject.script.calls[self.position - 1] {
            Call::Command(command) => attempt("apply", || database.apply(command)).map(Some),
            Call::Time(passed) => attempt("advance_time", || database.advance_time(*passed)).map(|()| None),
            Call::Version(new) => attempt("begin_version", || database.begin_version(*new)).map(|()| None),
        }
    }

    /// Commits. If the database rejects the last command, commits again and returns its new reply.
    pub(crate) fn commit(&mut self) -> Checked<Option<Bytes>> {
        let mut commit = || attempt("commit", || self.database.commit(0, &self.position.to_le_bytes()));
        let rejection = commit()?;
        if rejection.is_some() {
            commit()?;
        }
        Ok(rejection)
    }

    /// Executes and commits the next call. Returns the reply if the call is a command.
    pub(crate) fn step(&mut self) -> Checked<Option<Bytes>> {
        let reply = self.apply()?;
        Ok(self.commit()?.or(reply))
    }

    pub(crate) fn sync(&mut self) -> Checked {
        attempt("sync", || self.database.sync())
    }

    /// Syncs with `begin_sync`. Returns false if the database does not implement it.
    pub(crate) fn sync_in_two_steps(&mut self) -> Checked<bool> {
        attempt("begin_sync", || self.database.sync_in_two_steps())
    }

    /// Syncs, and takes a snapshot for [`read_snapshot`].
    pub(crate) fn snapshot(&mut self) -> Checked<Held> {
        self.sync()?;
        attempt("snapshot", || Watchdog::current().hold(self.database.snapshot()?))
    }

    pub(crate) fn view(&self) -> Checked<Box<dyn AnyView>> {
        attempt("view", || self.database.view())
    }

    pub(crate) fn observe(&self) -> Checked<Observation> {
        let deadline = attempt("time_until_deadline", || Ok(self.database.time_until_deadline()))?;
        let view = self.view()?;
        let digest = attempt("digest", || view.digest())?;
        Ok(Observation { digest, answers: self.subject.answers(&*view), deadline })
    }
}

pub(super) fn read_snapshot(snapshot: &Held) -> Checked<Vec<u8>> {
    attempt("snapshot", || Ok(encode_snapshot(&*snapshot.get()?)?))
}

fn open(
    subject: Subject<'_>,
    method: &str,
    path: &Path,
    snapshot: Option<&[u8]>,
) -> Checked<Box<dyn AnyDatabase>> {
    attempt(method, || {
        let mut database = (subject.open)(path, snapshot)?;
        database.set_epoch(0);
        Ok(database)
    })
}

/// Calls a method of the user's database, and describes any error or panic.
pub(crate) fn attempt<T>(method: &str, call: impl FnOnce() -> Result<T, DatabaseError>) -> Checked<T> {
    match panics::listen(call) {
        (Ok(result), _) => result.map_err(|error| format!("`{method}` fails: {error}")),
        (Err(message), located) => Err(format!("`{method}` panics: {}", located.unwrap_or(message))),
    }
}
