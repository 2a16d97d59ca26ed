//! A log on a simulated disk, with a model of its contents.

use std::sync::Arc;

use quorate::{
    GroupId, NodeId,
    consensus::{HardState, Snapshot, StorageError, StorageWriter as _, WriteSnapshotFn},
    log::{DiskLog, DiskOptions, DiskStorage, OpenError, internals::Overrides},
};
use quorate_simulator::disk::SimulatedFileSystem;
use slog::{Discard, Logger, o};

use crate::{
    model::{Action, Model, State, Write, initial_members},
    workload::Workload,
};

pub(crate) const DIRECTORY: &str = "/node/log";

/// A log on its disk, which may be open or not.
pub(crate) struct Node {
    pub(crate) files: SimulatedFileSystem,
    pub(crate) model: Model,
    storage: Option<DiskStorage>,
}

/// Why a node or a server could not finish its actions.
#[derive(Debug)]
#[expect(dead_code, reason = "printed")]
pub(crate) enum Failure {
    Open(OpenError),
    Storage(StorageError),
    /// The power failed during file preallocation, so the log did not report an error.
    Down,
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// Returns options without background threads, and with a fixed id.
pub(crate) fn options(files: &SimulatedFileSystem) -> DiskOptions {
    DiskOptions {
        segment_bytes: DiskOptions::SEGMENT_BYTES_MIN,
        file_system: Arc::new(files.clone()),
        overrides: Overrides { log_seed: Some(7) },
    }
}

/// Opens the log on this disk.
pub(crate) fn open(files: &SimulatedFileSystem) -> Result<DiskStorage, OpenError> {
    let logger = Logger::root(Discard, o!());
    DiskLog::open(DIRECTORY, options(files), logger)?.group(GroupId::DEFAULT, NodeId(1), initial_members())
}

/// Saves a snapshot, written in pieces.
pub(crate) fn save(storage: &DiskStorage, snapshot: &Snapshot) -> Result<Snapshot, StorageError> {
    let data = snapshot.data.to_bytes()?;
    let write: WriteSnapshotFn =
        Box::new(move |to| data.chunks(700).try_for_each(|piece| to.write_all(piece)));
    storage.snapshot_saver().save(snapshot.last, snapshot.membership.clone(), write)
}

impl Node {
    pub(crate) fn on(files: SimulatedFileSystem, model: Model) -> Self {
        Self { files, model, storage: None }
    }

    /// Opens the log if necessary, and compares its contents with the model.
    pub(crate) fn open(&mut self) -> Result<(), Failure> {
        if self.storage.is_none() {
            let storage = open(&self.files).map_err(Failure::Open)?;
            let found = State::read(&storage)?;
            self.model.observe(found);
            self.storage = Some(storage);
        }
        Ok(())
    }

    /// Does all actions, and checks the contents at the end. Stops at the first failure.
    pub(crate) fn run(&mut self, actions: &[Action]) -> Result<(), Failure> {
        self.open()?;
        actions.iter().try_for_each(|action| self.act(action))?;
        let found = State::read(self.storage.as_ref().unwrap())?;
        self.model.observe(found);
        Ok(())
    }

    fn act(&mut self, action: &Action) -> Result<(), Failure> {
        if std::env::var_os("QUORATE_TRACE").is_some() {
            println!("{} {action:?}", self.files.statistics().operations());
        }
        self.begin(action);
        self.execute(action)
    }

    /// Records that the effects of an action may become durable from now on.
    fn begin(&mut self, action: &Action) {
        match action {
            Action::Stage(write) => self.model.attempt(|state| state.write(write)),
            Action::Compact(snapshot, keep) => self.model.attempt(|state| state.compact(snapshot, *keep)),
            Action::Sync | Action::Reopen | Action::Kill => {}
        }
    }

    /// Does an action, and notes what is acknowledged.
    fn execute(&mut self, action: &Action) -> Result<(), Failure> {
        let storage = self.storage.as_mut().unwrap();
        match action {
            Action::Stage(write) => storage.stage(&write.ready())?,
            Action::Sync => {
                storage.sync()?;
                self.model.acknowledge();
            }
            Action::Compact(snapshot, keep) => {
                let saved = save(storage, snapshot)?;
                storage.compact(saved, *keep)?;
                self.model.acknowledge();
            }
            Action::Reopen => {
                self.storage = None;
                self.open()?;
            }
            Action::Kill => {
                if self.files.is_down() {
                    return Err(Failure::Down);
                }
                self.kill();
                self.open()?;
            }
        }
        Ok(())
    }

    /// Like [`run`](Self::run), but `make_full` makes the disk intermittently full. Rejected actions are
    /// retried without reopening the log. Returns the number of rejections.
    pub(crate) fn run_on_full_disk(&mut self, actions: &[Action], make_full: impl Fn(&Self)) -> u32 {
        let mut rejections = 0;
        for action in actions {
            // Opening a log reads all of it, and needs room for repairs. This is tested elsewhere.
            let is_opened = matches!(action, Action::Reopen | Action::Kill);
            self.files.stop_failing();
            if !is_opened {
                make_full(self);
            }
            self.begin(action);
            while let Err(failure) = self.execute(action) {
                assert!(
                    matches!(failure, Failure::Storage(StorageError::Full(_))),
                    "{action:?} on a full disk ended with {failure:?}"
                );
                rejections += 1;
            }
        }
        self.files.stop_failing();
        self.run(&[]).expect("a log goes on when there is room");
        rejections
    }

    /// Kills the process.
    pub(crate) fn kill(&mut self) {
        // This comes first, so that dropping the storage cannot write anything.
        self.files.restart_processes();
        self.storage = None;
    }

    /// Shuts the process down gracefully.
    pub(crate) fn close(&mut self) {
        self.storage = None;
    }

    /// Writes a vote after a failure. If the log accepts it, it must keep it.
    pub(crate) fn try_to_vote(&mut self) {
        let Some(storage) = &mut self.storage else { return };
        // If the commit index is not certain, a node cannot continue.
        let Some(HardState { term, commit, .. }) = self.model.hard_state_but_for_votes() else { return };
        let hard_state =
            HardState { term: term.next(), vote: Some(NodeId(3)), commit, ..HardState::default() };
        let write = Write { hard_state: Some(hard_state), ..Write::default() };
        if storage.stage(&write.ready()).is_ok() && storage.sync().is_ok() {
            self.model.acknowledge_after_failure(&write);
        }
    }

    /// Continues to use the log after a recovery, followed by another power failure.
    pub(crate) fn go_on(&mut self, seed: u64) {
        let actions = Workload::from(seed, self.model.latest().clone()).actions(6);
        self.run(&actions).expect("a log that was recovered goes on");
        self.files.restart();
        self.storage = None;
        self.open().expect("a log that went on opens again");
    }
}
