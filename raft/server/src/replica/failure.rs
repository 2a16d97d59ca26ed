//! Halts a replica whose state machine fails. An operator can then [skip](crate::cluster::skip) the command.
//!
//! If a state machine [method](Method) panics or returns an error, the state may be partially updated. The
//! replica then **halts**: it no longer applies commands, serves reads, commits its state or takes snapshots.
//! It still stores the log and votes.
//!
//! A halt is not persisted. After a restart, the replica retries the call, so a fixed application simply
//! continues.
//!
//! If a transaction with several entries fails, in a call or in its commit, none of them is committed, and it is
//! unknown whether the earlier ones can be. The replica halts at the first one and acknowledges none. It is
//! then restarted, and commits these entries one at a time.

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

/// The command and message in a [`Failure`] are truncated to this many bytes.
pub(super) const TEXT_BYTES: usize = 1_000;

/// Failure handling state shared by all replicas on a server.
pub(crate) struct Failures {
    /// This server's skipped commands and skip promises.
    skips: Arc<Skips>,
    pub(crate) applying: Arc<ApplyingFile>,
    halted: Mutex<BTreeMap<GroupId, Arc<Failure>>>,
    /// Whether `halted` is non-empty, so that the common case needs no lock.
    is_any_halted: AtomicBool,
    /// The last index of each batch that failed to commit, kept until its replica restarts.
    failed_batches: Mutex<BTreeMap<GroupId, u64>>,
    logger: Logger,
}

/// Tracks a replica's calls to the application's state machine, so that it can attribute a failure to one of them.
/// `ReplicaMachine::guarded` catches the failure, and calls [`halt`](Self::halt).
pub(super) struct ApplyGuard {
    failures: Arc<Failures>,
    group: GroupId,
    name: String,
    /// The entry being applied. `applied` is the last fully applied one.
    index: u64,
    applied: u64,
    /// The last method that made uncommitted changes for the current entry.
    uncommitted: Option<Method>,
    /// The earliest previous entry with uncommitted changes.
    batch_start: Option<u64>,
    /// The last index of a batch that failed to commit before the replica restarted.
    failed_batch_end: Option<u64>,
    /// The method whose call or commit has started but not succeeded, plus the cause if the call was never
    /// made.
    current: Option<(Method, Option<FailureCause>)>,
    /// `None` once the replica has replayed the entries that were in its log at startup.
    detector: Option<Box<CrashLoopDetector>>,
    failure: Option<Arc<Failure>>,
}

impl Failures {
    pub(crate) fn open(
        directory: &DataDir,
        skips: &Arc<Skips>,
        logger: &Logger,
    ) -> Result<Self, ServerError> {
        Ok(Self {
            skips: Arc::clone(skips),
            applying: Arc::new(ApplyingFile::open(directory.shared_files(), directory.join("applying"))?),
            halted: Mutex::default(),
            is_any_halted: AtomicBool::new(false),
            failed_batches: Mutex::default(),
            logger: logger.clone(),
        })
    }

    /// Returns why the group's replica is halted, if it is.
    pub(crate) fn of(&self, group: GroupId) -> Option<Arc<Failure>> {
        self.is_any_halted.load(Ordering::Acquire).then(|| self.halted.lock().get(&group).cloned())?
    }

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

    /// Returns whether the current entry must be committed on its own, to find out whether it caused a batch
    /// to fail.
    pub(super) fn is_retrying_batch(&self) -> bool {
        self.failed_batch_end.is_some_and(|end| self.index <= end)
    }

    /// Returns whether the command at `index` is skipped. Fails if the replica has promised not to apply it
    /// yet.
    pub(super) fn is_skipped(&mut self, index: LogIndex) -> Result<bool, DatabaseError> {
        self.failures.skips.is_skipped(self.group, index.0).ok_or_else(|| {
            self.current = Some((Method::Apply, Some(FailureCause::Promise)));
            "the replica promised to wait until the cluster decides whether to skip the command".into()
        })
    }

    /// Calls a state machine method, unless this call has repeatedly crashed the process.
    pub(super) fn call<T>(
        &mut self,
        method: Method,
        call: impl FnOnce() -> Result<T, DatabaseError>,
    ) -> Result<T, DatabaseError> {
        if self.detector.as_mut().is_some_and(|detector| !detector.begin(Call { index: self.index, method }))
        {
            self.current = Some((method, Some(FailureCause::Abort)));
            return Err("the process crashed repeatedly during this call".into());
        }
        // The metadata is not an application state machine. If it fails, the server stops.
        self.current = (self.group != GroupId::METADATA).then_some((method, None));
        let result = call()?;
        self.current = None;
        // `begin_epoch` leaves nothing to commit, because an on-disk state machine keeps the epoch in memory.
        self.uncommitted = if method == Method::BeginEpoch { None } else { Some(method) };
        Ok(result)
    }

    /// Returns whether a call for this entry has left changes to commit.
    pub(super) const fn has_called(&self) -> bool {
        self.uncommitted.is_some()
    }

    /// Commits the changes. A database may detect invalid changes only at commit time, so a failure is
    /// attributed to the last call, or to the batch if the transaction spans several entries.
    pub(super) fn commit<T>(
        &mut self,
        commit: impl FnOnce() -> Result<T, DatabaseError>,
    ) -> Result<T, DatabaseError> {
        let last_call = self.uncommitted.take();
        self.current = match self.batch_start {
            Some(_) => Some((Method::Apply, None)),
            None => last_call.map(|method| (method, None)),
        };
        let result = commit()?;
        self.current = None;
        self.batch_start = None;
        Ok(result)
    }

    /// Halts the replica after an error or panic. Returns `false` if the application's state machine was not
    /// the cause. Only an on-disk state machine loses the earlier entries of its batch.
    pub(super) fn halt(
        &mut self,
        is_on_disk: bool,
        failed: &Result<DatabaseError, Box<dyn Any + Send>>,
        show_command: impl FnOnce() -> String,
    ) -> bool {
        // Mark the last call as returned, so that the next startup does not blame that call if this process
        // later dies.
        self.end_batch();
        let Some((method, known_cause)) = self.current.take() else { return false };
        let (cause, message) = match failed {
            Ok(error) => match error.downcast_ref::<UnknownCommand>() {
                Some(unknown) => (FailureCause::UnknownCommand, unknown.reason().to_string()),
                None => (known_cause.unwrap_or(FailureCause::Error), error.to_string()),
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
        if is_on_disk && let Some(first) = self.batch_start {
            failure = Failure {
                index: LogIndex(first),
                method: Method::Apply,
                cause: FailureCause::BatchCommit,
                command: None,
                ..failure
            };
            self.applied = first - 1;
            self.failures.failed_batches.lock().insert(self.group, self.index);
        }
        error!(self.failures.logger, "cannot apply the log: {failure}");
        self.report_applied();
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
            info!(self.failures.logger, # "resolved", "this replica of {group} resumed applying commands");
        }
    }

    /// Records that the calls of a batch have returned.
    pub(super) fn end_batch(&mut self) {
        if let Some(detector) = &mut self.detector {
            detector.end_batch();
        }
        self.detector.take_if(|detector| detector.until <= self.applied);
    }

    /// Reports the applied index. The entries up to it must be committed to the state machine.
    pub(super) fn report_applied(&self) {
        if self.group != GroupId::METADATA {
            self.failures.applying.on_applied(self.group, self.applied);
        }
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
        text.truncate(text.floor_char_boundary(TEXT_BYTES));
        text.push('…');
    }
    text
}
