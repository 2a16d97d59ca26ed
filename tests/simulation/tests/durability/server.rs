//! The log of a server on a simulated disk, with a model for each group.

use quorate::{
    GroupId, NodeId,
    consensus::StorageWriter as _,
    log::{DiskLog, DiskStorage, OpenError},
};
use quorate_simulator::disk::SimulatedFileSystem;
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;
use slog::{Discard, Logger, o};

use crate::{
    model::{Action, Model, State, initial_members},
    node::{DIRECTORY, Failure, options, save},
    workload::Workload,
};

/// An action on a server's log.
#[derive(Debug)]
pub(crate) enum GroupAction {
    /// An action on the group with this number.
    Group(usize, Box<Action>),
    /// The group's replica is removed, and another one is created.
    Replace(usize),
    Reopen,
    Kill,
}

/// A group's model. `lives` counts how many times its replica was replaced.
#[derive(Clone)]
struct Group {
    lives: u64,
    model: Model,
    /// Whether a removal has started, in which case the replica may or may not still exist.
    is_being_removed: bool,
}

/// A log on its disk, which may be open or not.
pub(crate) struct Server {
    pub(crate) files: SimulatedFileSystem,
    log: Option<DiskLog>,
    groups: Vec<Group>,
    /// The storage of each group, while the log is open.
    storages: Vec<DiskStorage>,
}

fn id(group: usize) -> GroupId {
    GroupId(u32::try_from(group).unwrap())
}

const fn replica(lives: u64) -> NodeId {
    NodeId(lives << 32 | 1)
}

/// Returns a sequence of actions that leaves nothing unsynced. Half of them concern the first group, so the
/// others need old parts of the log.
pub(crate) fn deeds(seed: u64, states: Vec<State>, count: usize) -> Vec<GroupAction> {
    let mut random = Pcg64Mcg::seed_from_u64(seed);
    let mut seeds = (seed << 8..).step_by(1);
    let mut workload = |state| Workload::from(seeds.next().unwrap(), state);
    let mut workloads: Vec<_> = states.into_iter().map(&mut workload).collect();
    let mut deeds = Vec::new();
    let sync = |deeds: &mut Vec<GroupAction>, workload: &mut Workload, group| {
        while workload.is_staged() {
            deeds.push(GroupAction::Group(group, Box::new(workload.step())));
        }
    };
    while deeds.len() < count {
        let group = if random.random() { 0 } else { random.random_range(0..workloads.len()) };
        match workloads[group].step() {
            end @ (Action::Reopen | Action::Kill) => {
                for (group, workload) in workloads.iter_mut().enumerate() {
                    sync(&mut deeds, workload, group);
                }
                deeds.push(if matches!(end, Action::Kill) { GroupAction::Kill } else { GroupAction::Reopen });
            }
            Action::Sync if group > 0 && random.random_ratio(1, 12) => {
                deeds.push(GroupAction::Group(group, Box::new(Action::Sync)));
                deeds.push(GroupAction::Replace(group));
                workloads[group] = workload(State::new());
            }
            action @ (Action::Stage(_) | Action::Sync | Action::Compact(..)) => {
                deeds.push(GroupAction::Group(group, Box::new(action)));
            }
        }
    }
    for (group, workload) in workloads.iter_mut().enumerate() {
        sync(&mut deeds, workload, group);
    }
    deeds
}

impl Server {
    /// Creates a log with the given number of groups, on a disk with this seed.
    pub(crate) fn new(seed: u64, groups: usize) -> Self {
        let group = Group { lives: 0, model: Model::new(), is_being_removed: false };
        Self::on(SimulatedFileSystem::new(seed), vec![group; groups])
    }

    fn on(files: SimulatedFileSystem, groups: Vec<Group>) -> Self {
        Self { files, log: None, groups, storages: Vec::new() }
    }

    /// Returns the same log on another disk.
    pub(crate) fn at(&self, files: SimulatedFileSystem) -> Self {
        Self::on(files, self.groups.clone())
    }

    /// Returns the states of the groups after everything that was attempted.
    pub(crate) fn latest(&self) -> Vec<State> {
        self.groups.iter().map(|group| group.model.latest().clone()).collect()
    }

    /// Opens the log if necessary, and compares the contents of each group with its model.
    pub(crate) fn open(&mut self) -> Result<(), Failure> {
        if self.log.is_some() {
            return Ok(());
        }
        let logger = Logger::root(Discard, o!());
        let log = DiskLog::open(DIRECTORY, options(&self.files), logger)?;
        for (number, group) in self.groups.iter_mut().enumerate() {
            let open = |lives| log.group(id(number), replica(lives), initial_members());
            let storage = match open(group.lives) {
                Err(OpenError::GroupRemoved { .. }) if group.is_being_removed => {
                    (group.lives, group.model) = (group.lives + 1, Model::new());
                    open(group.lives)?
                }
                opened => opened?,
            };
            group.is_being_removed = false;
            group.model.observe(State::read(&storage)?);
            self.storages.push(storage);
        }
        self.log = Some(log);
        Ok(())
    }

    /// Does all actions, and checks the contents at the end. Stops at the first failure.
    pub(crate) fn run(&mut self, deeds: &[GroupAction]) -> Result<(), Failure> {
        self.open()?;
        for group_action in deeds {
            if std::env::var_os("QUORATE_TRACE").is_some() {
                println!("{} {group_action:?}", self.files.statistics().operations());
            }
            self.act(group_action)?;
        }
        for (group, storage) in self.groups.iter_mut().zip(&self.storages) {
            group.model.observe(State::read(storage)?);
        }
        Ok(())
    }

    fn act(&mut self, group_action: &GroupAction) -> Result<(), Failure> {
        match group_action {
            GroupAction::Group(group, action) => {
                let (model, storage) = (&mut self.groups[*group].model, &mut self.storages[*group]);
                match &**action {
                    Action::Stage(write) => {
                        model.attempt(|state| state.write(write));
                        storage.stage(&write.ready())?;
                    }
                    Action::Compact(snapshot, keep) => {
                        model.attempt(|state| state.compact(snapshot, *keep));
                        let saved = save(storage, snapshot)?;
                        storage.compact(saved, *keep)?;
                        model.acknowledge();
                    }
                    Action::Sync | Action::Reopen | Action::Kill => {
                        storage.sync()?;
                        model.acknowledge();
                    }
                }
            }
            GroupAction::Replace(group) => self.replace(*group)?,
            GroupAction::Reopen => {
                self.close();
                self.open()?;
            }
            GroupAction::Kill if self.files.is_down() => return Err(Failure::Down),
            GroupAction::Kill => {
                self.kill();
                self.open()?;
            }
        }
        Ok(())
    }

    fn replace(&mut self, number: usize) -> Result<(), Failure> {
        let (log, group) = (self.log.as_ref().unwrap(), &mut self.groups[number]);
        group.is_being_removed = true;
        // The log has one storage for each group, so this one has to be dropped first. Another storage takes
        // its place for a moment.
        let other = log.group(GroupId(u32::MAX), NodeId(1), initial_members())?;
        drop(std::mem::replace(&mut self.storages[number], other));
        log.remove_group(id(number), replica(group.lives))?;
        match log.group(id(number), replica(group.lives), initial_members()) {
            Err(OpenError::GroupRemoved { .. }) => {}
            // The disk may fail while the log removes the snapshots.
            Err(error @ OpenError::Io { .. }) => return Err(error.into()),
            other => panic!("a removed replica was reopened: {:?}", other.err()),
        }
        *group = Group { lives: group.lives + 1, model: Model::new(), is_being_removed: false };
        self.storages[number] = log.group(id(number), replica(group.lives), initial_members())?;
        Ok(())
    }

    /// Kills the process.
    pub(crate) fn kill(&mut self) {
        // This comes first, so that dropping the log cannot write anything.
        self.files.restart_processes();
        self.close();
    }

    /// Shuts the process down gracefully.
    pub(crate) fn close(&mut self) {
        self.storages.clear();
        self.log = None;
    }

    /// Continues to use the log after a recovery, followed by another power failure.
    pub(crate) fn go_on(&mut self, seed: u64) {
        self.run(&deeds(seed, self.latest(), 8)).expect("a log that was recovered goes on");
        self.files.restart();
        self.close();
        self.open().expect("a log that went on opens again");
    }
}
