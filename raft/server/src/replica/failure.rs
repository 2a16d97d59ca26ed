//! What a replica does when the user's state fails, and why it is safe to skip the command at which it has
//! failed.
//!
//! # A replica halts
//! If a [method](Method) of the state panics or returns an error, the state may be half changed. The replica
//! then **halts**: it no longer applies commands, answers reads, commits its state or makes snapshots. It
//! still stores the log and votes.
//!
//! A halt is not stored. After a restart the replica makes the call again, so a corrected program simply
//! continues.
//!
//! If the commit of a whole batch fails, any of its commands may be the cause. The replica halts at the first
//! one and acknowledges none. It is then restarted, and commits these commands one at a time.
//!
//! # Skipping a command
//! The [placement](crate::metadata::Placement) of each group has a list of skipped indexes, and the number of
//! a **round**.
//!
//! 1. A server asks every replica in the placement for a **promise**: "I have not applied the command at this
//!    index, and I do not apply it before I know that this round has ended." The promise is durable. A
//!    replica gives it only if it has failed at that command, or if its log does not reach that far.
//! 2. The server commits the [skip](crate::metadata::Skip) to the metadata. They accept it only if the round
//!    and the replicas are still the same, and then the round ends.
//! 3. Each server that sees the end of the round stores the list, and forgets its promise, in one write. It
//!    restarts its replica if that is halted at a command that it may now pass.
//!
//! A replica that halts because of its promise, for example after a restart with a corrected program, has the
//! round ended without a skip. So an interrupted skip blocks nothing.
//!
//! # Why no replica applies a skipped command
//! The metadata order the skip, the end of the round, and all changes of the placement. Take a skip that they
//! have accepted.
//!
//! - A replica that was in the placement then has promised. It had not applied the command before. It stores
//!   the promise first and checks that afterwards, so it has not applied it meanwhile. It keeps the promise
//!   until it sees a later round, and those metadata contain the skip.
//! - A replica that is added later starts only when its server has seen the entry that adds it, which follows
//!   the skip. The replica of the main group starts earlier, so a server gets that list when it joins.
//! - A snapshot comes from another replica, for which the same holds.
//! - A replica that is being removed need not promise if it is no longer a member of the Raft group. It can
//!   neither lead nor confirm a read, and the skip takes it out of the placement for good.
//!
//! # What is not covered
//! A new program may fail at a command that an earlier one has applied and acknowledged. A replica refuses to
//! promise then, but a state in memory knows how far it had got only as of its last orderly stop. If all
//! replicas that had applied the command were killed or removed, it can be skipped. A replica that was
//! removed may also show the command to local reads until its server learns of that.
//!
//! A database must keep nothing of a commit that returns an error. Otherwise its replica promises although it
//! has the command, and only a comparison of the digests finds that. The same goes for a directory that is
//! replaced by a copy from before a skip, and started with a corrected program: its replica of the main group
//! has neither the promise nor the list.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use slog::{Logger, error, info};

use crate::{
    consensus::LogIndex,
    data_dir::{ApplyingFile, Call, CrashLoopDetector, DataDir, Skips},
    env::sync::Mutex,
    error::ServerError,
    group::{GroupId, describe_group},
    node::{Failure, FailureCause, Method, UnknownCommand},
    state::DatabaseError,
    util::panics::panic_message,
};

/// A command and a message are cut off after this many bytes in a [`Failure`].
pub(super) const TEXT_BYTES: usize = 1_000;

/// What the replicas on a server share to handle failures.
pub(crate) struct Failures {
    /// The commands that are skipped on this server, and its promises.
    skips: Arc<Skips>,
    applying: Arc<ApplyingFile>,
    /// The replicas that are halted.
    halted: Mutex<BTreeMap<GroupId, Arc<Failure>>>,
    /// Whether `halted` has any entry, so that the usual request needs no lock.
    is_any_halted: AtomicBool,
    /// The last index of each batch whose commit has failed, until its replica is restarted.
    failed_batches: Mutex<BTreeMap<GroupId, u64>>,
    logger: Logger,
}

/// Makes the calls of one replica to the user's state, and halts the replica if one fails.
pub(super) struct ApplyGuard {
    failures: Arc<Failures>,
    group: GroupId,
    name: String,
    /// The entry that is being applied, and the last one that was applied completely.
    index: u64,
    applied: u64,
    /// The last method that has changed the state for this entry, unless that is committed.
    uncommitted: Option<Method>,
    /// The first of the earlier entries whose changes are not committed.
    batch_start: Option<u64>,
    /// The last index of a batch whose commit has failed before the replica was restarted.
    failed_batch_end: Option<u64>,
    /// The method whose call or commit has begun and not succeeded, and the cause if the call was not even
    /// made.
    current: Option<(Method, Option<FailureCause>)>,
    /// `None` when the replica has applied the entries that it had at its start.
    detector: Option<Box<CrashLoopDetector>>,
    failure: Option<Arc<Failure>>,
}

impl Failures {
    pub(crate) fn open(directory: &DataDir, logger: &Logger) -> Result<Self, ServerError> {
        let skips = Skips::open(directory.shared_files(), directory.join("skips"))?;
        skips.repair(logger);
        Ok(Self {
            skips: Arc::new(skips),
            applying: Arc::new(ApplyingFile::open(directory.shared_files(), directory.join("applying"))?),
            halted: Mutex::default(),
            is_any_halted: AtomicBool::new(false),
            failed_batches: Mutex::default(),
            logger: logger.clone(),
        })
    }

    pub(super) fn skips(&self) -> Arc<Skips> {
        Arc::clone(&self.skips)
    }

    pub(super) fn applied_before_stop(&self, group: GroupId) -> u64 {
        self.applying.applied_before(group)
    }

    pub(super) fn forget_groups(&self, was_removed: impl Fn(GroupId) -> bool) {
        self.applying.forget(was_removed);
    }

    /// Returns why the group's replica is halted, if it is.
    pub(crate) fn of(&self, group: GroupId) -> Option<Arc<Failure>> {
        self.is_any_halted.load(Ordering::Acquire).then(|| self.halted.lock().get(&group).cloned())?
    }

    /// Returns the replicas that are halted.
    pub(crate) fn halted(&self) -> BTreeMap<GroupId, Arc<Failure>> {
        self.halted.lock().clone()
    }
}

impl ApplyGuard {
    /// Returns the guard of a replica that starts with a log up to `last`.
    pub(super) fn new(failures: &Arc<Failures>, group: GroupId, name: &str, last: LogIndex) -> Self {
        let is_tracked = last > LogIndex::ZERO && group != GroupId::METADATA;
        Self {
            failures: Arc::clone(failures),
            group,
            name: name.to_owned(),
            index: 0,
            applied: 0,
            uncommitted: None,
            batch_start: None,
            failed_batch_end: failures.failed_batches.lock().remove(&group),
            current: None,
            detector: is_tracked.then(|| Box::new(failures.applying.detector(group, last.0))),
            failure: None,
        }
    }

    pub(super) const fn failure(&self) -> Option<&Arc<Failure>> {
        self.failure.as_ref()
    }

    pub(super) const fn begin_entry(&mut self, index: LogIndex) {
        self.index = index.0;
    }

    pub(super) const fn end_entry(&mut self) {
        if self.uncommitted.is_some() && self.batch_start.is_none() {
            self.batch_start = Some(self.index);
        }
        self.applied = self.index;
        self.uncommitted = None;
    }

    /// Returns whether the current entry must be committed alone, to find out whether it has failed a batch.
    pub(super) fn is_retrying_batch(&self) -> bool {
        self.failed_batch_end.is_some_and(|end| self.index <= end)
    }

    /// Returns whether the command at `index` is skipped. Fails if the replica has promised not to apply it
    /// yet.
    pub(super) fn is_skipped(&mut self, index: LogIndex) -> Result<bool, DatabaseError> {
        self.failures.skips.is_skipped(self.group, index.0).ok_or_else(|| {
            self.current = Some((Method::Apply, Some(FailureCause::Promise)));
            "it has promised to wait until the cluster has decided whether to skip the command".into()
        })
    }

    /// Calls a method of the state, unless that has ended the process several times.
    pub(super) fn call<T>(
        &mut self,
        method: Method,
        call: impl FnOnce() -> Result<T, DatabaseError>,
    ) -> Result<T, DatabaseError> {
        if self.detector.as_mut().is_some_and(|detector| !detector.begin(Call { index: self.index, method }))
        {
            self.current = Some((method, Some(FailureCause::Abort)));
            return Err("the process has ended during this call several times".into());
        }
        // The metadata are no state of the user. If they fail, the server stops.
        self.current = (self.group != GroupId::METADATA).then_some((method, None));
        let result = call()?;
        // A state on disk keeps the epoch in memory.
        self.current = None;
        self.uncommitted = Some(method).filter(|it| *it != Method::BeginEpoch);
        Ok(result)
    }

    /// Returns whether a call for this entry has left changes to commit.
    pub(super) const fn has_called(&self) -> bool {
        self.uncommitted.is_some()
    }

    /// Commits the changes. A database may find only now that they are wrong, so a failure is blamed on the
    /// last call, or on the batch if the transaction spans several entries.
    pub(super) fn commit<T>(
        &mut self,
        commit: impl FnOnce() -> Result<T, DatabaseError>,
    ) -> Result<T, DatabaseError> {
        let last_call = self.uncommitted.take();
        self.current = match self.batch_start {
            Some(_) => Some((Method::Apply, Some(FailureCause::BatchCommit))),
            None => last_call.map(|method| (method, None)),
        };
        let result = commit()?;
        self.current = None;
        self.batch_start = None;
        Ok(result)
    }

    /// Halts the replica after an error or a panic. Returns `false` if no call to the user's state was the
    /// cause.
    pub(super) fn halt(
        &mut self,
        failed: &Result<DatabaseError, Box<dyn Any + Send>>,
        show_command: impl FnOnce() -> String,
    ) -> bool {
        // The next start must not blame the last call for the end of this process.
        self.end_batch();
        let Some((method, rejection)) = self.current.take() else { return false };
        let (cause, message) = match failed {
            Ok(error) => match error.downcast_ref::<UnknownCommand>() {
                Some(unknown) => (FailureCause::UnknownCommand, unknown.reason().to_string()),
                None => (rejection.unwrap_or(FailureCause::Error), error.to_string()),
            },
            Err(payload) => (FailureCause::Panic, panic_message(&**payload).to_owned()),
        };
        let mut failure = Failure {
            group: self.name.clone(),
            index: LogIndex(self.index),
            method,
            cause,
            message: shorten(message),
            command: (method == Method::Apply).then(show_command).map(shorten),
        };
        if rejection == Some(FailureCause::BatchCommit)
            && let Some(first) = self.batch_start
        {
            failure = Failure {
                index: LogIndex(first),
                cause: FailureCause::BatchCommit,
                command: None,
                ..failure
            };
            self.applied = first - 1;
            self.failures.failed_batches.lock().insert(self.group, self.index);
        }
        error!(self.failures.logger, "cannot apply the log: {failure}"; "command" => &failure.command);
        self.set_failure(Some(Arc::new(failure)));
        true
    }

    /// Records that the state was replaced with one that contains the log up to `last`.
    pub(super) fn on_restored(&mut self, last: LogIndex) {
        self.applied = last.0;
        self.batch_start = None;
        self.uncommitted = None;
        if self.failure.is_some() {
            self.set_failure(None);
            let group = describe_group(&self.name);
            info!(self.failures.logger, # "resolved", "this replica of {group} applies commands again");
        }
    }

    /// Records that the calls of a batch have returned.
    pub(super) fn end_batch(&mut self) {
        if let Some(detector) = &mut self.detector {
            detector.end_batch();
        }
        self.detector.take_if(|detector| detector.until <= self.applied);
    }

    fn set_failure(&mut self, failure: Option<Arc<Failure>>) {
        let mut halted = self.failures.halted.lock();
        halted.remove(&self.group);
        halted.extend(failure.clone().map(|failure| (self.group, failure)));
        self.failures.is_any_halted.store(!halted.is_empty(), Ordering::Release);
        self.failure = failure;
    }
}

impl Drop for ApplyGuard {
    fn drop(&mut self) {
        if self.group != GroupId::METADATA {
            self.failures.applying.on_stopped(self.group, self.applied);
        }
        if self.failure.is_some() {
            self.set_failure(None);
        }
    }
}

fn shorten(mut text: String) -> String {
    if text.len() > TEXT_BYTES {
        text.truncate((0..=TEXT_BYTES).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0));
        text.push('…');
    }
    text
}
