//! Starts and ends processes.

use std::{sync::Arc, time::Duration};

use super::{
    Event, GroupState, Machine, Node, NodeCluster, PowerLoss, Seen, Step, What, group::seed_of,
    network::machine_of, process::Process,
};
use crate::{
    counts::Count,
    disk::{Fault, SimulatedFileSystem},
    violation::{BrokenGuarantee, Violation, ensure},
    workload::{Leadership, Workload},
};
use quorate::{
    Membership, NodeId, StateError, StateMachine,
    internals::{ApplyJob, Driver},
    runtime::{StartError, StopReason},
    storage::{DiskLog, DiskStorage, OpenError},
    typed::States,
};

/// The directory with the log of every machine.
pub(crate) const DIRECTORY: &str = "/log";
/// The directory with the states of nodes that store them durably by themselves.
const STATES: &str = "/states";
/// After which time a process is started again that has ended by itself.
const RESTART_AFTER: Duration = Duration::from_millis(500);
/// How many disk operations are completed at most before a crash interrupts a write.
const OPERATIONS_OF_A_WRITE: u64 = 4;

impl<W: Workload> NodeCluster<W> {
    /// Adds a node to the current group, with an empty disk and without a process. Its id decides its machine, which is
    /// created if necessary. Returns the position of the machine.
    pub(crate) fn set_up(&mut self, id: NodeId, initial_members: Membership) -> usize {
        let seed = seed_of(&self.plan, self.group.number);
        let node = Node::new(id, initial_members, seed);
        if let Some(at) = self.place_of(id) {
            // Events that were planned for an earlier node do not happen to this one.
            let boot = self.group.nodes[at].boot + 1;
            self.group.nodes[at] = Node { boot, ..node };
            return at;
        }
        let at = self.machines.len();
        let rate = self.plan.clock_rates.get(at).copied().unwrap_or_default();
        self.machines.push(Machine::new(id, self.plan.seed, rate));
        self.group.nodes.push(node);
        self.others.iter_mut().flatten().for_each(|group| group.nodes.push(Node::absent(id)));
        at
    }

    /// Plans the start of a machine's process.
    pub(crate) fn plan_start(&mut self, at: usize, after: Duration) {
        let boot = self.machines[at].boot;
        self.plan_event(self.now + after, Event::Start { at, boot });
    }

    /// Returns the machine for a node of the current group, if this machine exists.
    pub(crate) fn place_of(&self, id: NodeId) -> Option<usize> {
        self.group.nodes.iter().position(|node| machine_of(node.id) == machine_of(id))
    }

    /// Plans the start of a new node. If its machine is down, the node starts together with it.
    pub(crate) fn start_newcomer(&mut self, at: usize, after: Duration) {
        if self.machines[at].boot == 0 || self.is_up(at) {
            self.plan_start(at, after);
        }
    }

    /// Starts a machine's process, unless it is running, with the nodes of all groups.
    pub(super) fn start(&mut self, at: usize, boot: u32) -> Step {
        if self.machines[at].boot != boot || !self.groups().any(|group| group.nodes[at].is_wanted()) {
            return Ok(());
        }
        let is_up = self.is_up(at);
        if !is_up {
            let machine = &mut self.machines[at];
            if std::mem::take(&mut machine.is_without_power) {
                machine.files.restart();
            } else if machine.boot > 0 {
                machine.files.restart_processes();
            }
            machine.boot += 1;
            machine.log = None;
            self.start_failure_detector(at);
        }
        let mut started = Ok(true);
        self.in_each_group(|cluster| {
            let may_start = !is_up || !cluster.group.nodes[at].has_run;
            if may_start && matches!(started, Ok(true)) {
                started = cluster.start_node(at);
            }
        });
        if started? {
            let machine = &mut self.machines[at];
            if !is_up {
                machine.disk_failures = machine.files.statistics().injected(Fault::Broken);
            }
            return Ok(());
        }
        if self.is_up(at) {
            self.end_process(at, PowerLoss::None, "the log of another group cannot be opened");
        }
        self.plan_start(at, RESTART_AFTER);
        Ok(())
    }

    /// Starts the current group's node, if it has one there that is not running. Returns false if another attempt is
    /// necessary.
    fn start_node(&mut self, at: usize) -> Result<bool, Seen> {
        let node = &self.group.nodes[at];
        if node.is_deleted {
            self.check_stays_removed(at)?;
        }
        if !node.is_wanted() || node.process.is_some() {
            return Ok(true);
        }
        let id = node.id;
        let process = match self.open(at).map_err(|broken| broken.at(id))? {
            Opened::Runs(process) => process,
            Opened::IsLost => return Ok(true),
            Opened::TryAgain => return Ok(false),
        };
        let is_durable = process.applier.state_machine().is_durable();
        if let Some(driver) = process.driver()
            && let Err(broken) = self.group.checker.on_started(id, driver, &process.writer, is_durable)
        {
            // The power may have failed while the checker was reading the disk.
            return if self.machines[at].files.is_down() { Ok(false) } else { Err(broken.at(id)) };
        }
        let mut process = process;
        if let Some(main_loop) = &mut process.main_loop {
            let config = self.plan.nodes.config(id, self.plan.seed);
            self.group.checker.specify(id, main_loop, &config, self.trace.journal());
        }
        let node = &mut self.group.nodes[at];
        (node.process, node.has_run) = (Some(*process), true);
        let is_restart = node.boot > 1;
        self.disturb();
        if self.group.checker.is_repaired(id) {
            self.counts.count(Count::DisksRepaired);
        }
        if is_restart {
            self.counts.count(Count::Restarts);
        }
        if is_restart && is_durable {
            self.counts.count(Count::StatesRecovered);
        }
        self.record(Some(id), What::Started);
        self.wake(at, Duration::ZERO);
        self.check_state(at)?;
        Ok(true)
    }

    /// Opens the log of a node, and creates its process.
    fn open(&mut self, at: usize) -> Result<Opened<W::Machine>, BrokenGuarantee> {
        self.group.nodes[at].boot += 1;
        let seed = self.group.nodes[at].random.number();
        let opened = self.open_log(at, seed);
        let (node, machine) = (&self.group.nodes[at], &self.machines[at]);
        let storage = match opened {
            Ok(storage) => storage,
            // Any error is possible here. For example, a flipped bit can make the log look like one of another version.
            Err(error) if self.group.checker.may_be_damaged(node.id) => return Ok(self.give_up(at, &error)),
            // The group was marked as removed before the deletion of its files failed.
            Err(OpenError::GroupRemoved { .. }) if self.group.state == GroupState::Removed => {
                self.record_deleted(at);
                return Ok(Opened::IsLost);
            }
            Err(error @ OpenError::GroupRemoved { .. }) => {
                return Err(BrokenGuarantee::new("recovery", error.to_string()));
            }
            Err(OpenError::Damaged(damage)) => {
                return Err(BrokenGuarantee::new(
                    "recovery",
                    format!("an undamaged log was refused: {damage}"),
                ));
            }
            Err(error) => return Ok(self.try_again(at, &error)),
        };
        let incarnation = storage.incarnation();
        let config = self.plan.nodes.config(node.id, seed);
        let now = machine.clock.shows(self.now);
        let options = self.plan.nodes.options();
        let opened = self.state_machine(at).map_err(StartError::State).and_then(|state_machine| {
            Driver::open(config, options.clone(), state_machine, storage, self.logger.clone())
        });
        match opened {
            Ok(parts) => {
                let wants_guard = self.group.keeps_guard;
                let process = Process::new(parts, incarnation, now, wants_guard);
                Ok(Opened::Runs(Box::new(process)))
            }
            Err(error) if self.group.checker.may_be_damaged(node.id) => Ok(self.give_up(at, &error)),
            // The power has failed during the start.
            Err(error) if machine.files.is_down() => Ok(self.try_again(at, &error)),
            // The node has the disk of another node.
            Err(error @ StartError::StateLost { .. }) if node.is_lost => Ok(self.give_up(at, &error)),
            Err(
                error @ (StartError::Options(_)
                | StartError::Core(_)
                | StartError::Restore(_)
                | StartError::StateLost { .. }
                | StartError::StateOfAnotherLog { .. }),
            ) => Err(BrokenGuarantee::new("recovery", error.to_string())),
            Err(error) => Ok(self.try_again(at, &error)),
        }
    }

    /// Creates the state machine of the current group's node.
    fn state_machine(&self, at: usize) -> Result<W::Machine, StateError> {
        let (node, workload) = (self.group.nodes[at].id, &self.group.clients.workload);
        if !self.plan.machines.is_durable(node) {
            return Ok(workload.machine());
        }
        let files = Arc::new(self.machines[at].files.clone());
        workload.durable_machine(States::new(files, STATES.into()).place(self.group.id(), node))
    }

    /// Opens the current group's part of a machine's log. If there is only one group, the log closes with its storage.
    fn open_log(&mut self, at: usize, seed: u64) -> Result<DiskStorage, OpenError> {
        let (node, machine) = (&self.group.nodes[at], &mut self.machines[at]);
        let options = self.plan.nodes.disk_options(&machine.files, seed);
        let (initial_members, logger) = (node.initial_members.clone(), self.logger.clone());
        if self.others.len() == 1 {
            return DiskLog::open(DIRECTORY, options, logger)?.group(
                self.group.id(),
                node.id,
                initial_members,
            );
        }
        let log = match machine.log.take() {
            Some(log) => log,
            None => DiskLog::open(DIRECTORY, options, logger)?,
        };
        machine.log.insert(log).group(self.group.id(), node.id, initial_members)
    }

    /// Gives up a node that refuses to open its damaged log. It must be replaced.
    fn give_up(&mut self, at: usize, error: &dyn std::error::Error) -> Opened<W::Machine> {
        let node = &mut self.group.nodes[at];
        node.is_lost = true;
        let id = node.id;
        self.counts.count(Count::FaultLogRefused);
        self.record(Some(id), What::Stopped(format!("its log is damaged: {error}")));
        Opened::IsLost
    }

    fn try_again(&mut self, at: usize, error: &dyn std::error::Error) -> Opened<W::Machine> {
        let id = self.group.nodes[at].id;
        self.record(Some(id), What::Stopped(error.to_string()));
        Opened::TryAgain
    }

    /// Handles a process that has stopped by itself, for example because its disk has failed. It is started again.
    pub(super) fn on_failed(&mut self, at: usize, reason: &StopReason) -> Step {
        let id = self.group.nodes[at].id;
        if let StopReason::Panicked { .. }
        | StopReason::CommandPanicked { .. }
        | StopReason::Restore(_)
        | StopReason::UnknownCommand { .. } = reason
        {
            return Err(BrokenGuarantee::new(Violation::NO_PANIC, reason.to_string()).at(id));
        }
        if !matches!(reason, StopReason::State(_)) {
            // Unlike the log, a state machine that is durable by itself does not wait if its disk is full.
            self.check_has_cause(at, reason)?;
        }
        self.end_process(at, PowerLoss::None, &reason.to_string());
        let after = self.machines[at].down.take().unwrap_or(RESTART_AFTER);
        self.plan_start(at, after);
        Ok(())
    }

    /// Checks that the disk is broken. There is no other reason for a process to stop by itself: if the disk is full or
    /// file descriptors run out, it has to wait.
    fn check_has_cause(&self, at: usize, reason: &StopReason) -> Step {
        let (node, machine) = (&self.group.nodes[at], &self.machines[at]);
        let has_failed = machine.files.statistics().injected(Fault::Broken) > machine.disk_failures;
        let is_broken = has_failed || machine.files.is_down();
        let message = || format!("the node has stopped by itself, although its disk is not broken: {reason}");
        ensure(is_broken || self.group.checker.may_be_damaged(node.id), "tolerance of shortages", message)
            .map_err(|broken| broken.at(node.id))
    }

    /// Ends a machine's process at once, in the middle of whatever it does.
    pub(crate) fn crash(&mut self, at: usize, power: PowerLoss) {
        self.machines[at].is_without_power |= power == PowerLoss::Whole;
        if !self.is_up(at) {
            if power == PowerLoss::Whole {
                self.machines[at].files.crash();
            }
            return;
        }
        let mut round = Vec::new();
        self.in_each_group(|cluster| {
            if cluster.leave_work_half_done(at, power, !round.is_empty()) {
                round.push(cluster.group.number);
            }
        });
        if !round.is_empty() {
            self.counts.count(Count::FaultTornWrite);
        }
        self.in_each_group(|cluster| {
            if let (Some(process), true) =
                (&mut cluster.group.nodes[at].process, round.contains(&cluster.group.number))
            {
                let _unheard = process.writer.sync();
            }
        });
        let why = if power == PowerLoss::Whole { "the power failed" } else { "killed" };
        self.end_process(at, power, why);
    }

    /// Shuts down the current group's node gracefully.
    pub(crate) fn shut_down(&mut self, at: usize) {
        if let Some(process) = &mut self.group.nodes[at].process {
            process.close();
            self.record_end(at, "shut down");
            // Dropping the process closes its log.
            self.group.nodes[at].process = None;
            if let Some(failure_detector) = &mut self.machines[at].failure_detector {
                failure_detector.leave(self.group.id());
            }
            if !self.is_up(at) {
                self.on_shutdown(at);
            }
        }
    }

    /// Interrupts what the disk was doing for the current group, so that it is only partly done. Returns whether it was
    /// doing anything. The power may have failed already, during the work for another group.
    fn leave_work_half_done(&mut self, at: usize, power: PowerLoss, has_failed: bool) -> bool {
        let (node, files) = (&mut self.group.nodes[at], &self.machines[at].files);
        let Some(process) = &mut node.process else { return false };
        let jobs = std::mem::take(&mut process.disk.in_progress);
        let snapshot = process.snapshot.take();
        // A state machine that is durable by itself also writes to the disk.
        let is_durable = process.applier.state_machine().is_durable();
        let mut applying =
            if is_durable { std::mem::take(&mut process.machine.in_progress) } else { Vec::new() };
        // A process that has ended sends no answers to clients.
        applying.retain(|job| !matches!(job, ApplyJob::Answer(_) | ApplyJob::Export(_)));
        if jobs.is_empty() && snapshot.is_none() && applying.is_empty() {
            return false;
        }
        if power == PowerLoss::None {
            if node.random.per_mille(500) {
                return false;
            }
        } else if !has_failed {
            let done = 1 + node.random.below(OPERATIONS_OF_A_WRITE);
            files.fail_at(files.statistics().operations() + done, Fault::Crash);
        }
        // The snapshot fails, or is finished without a report to the node.
        if let (Some(task), true) = (snapshot, jobs.is_empty() || node.random.per_mille(500)) {
            let _unheard = task.run();
        }
        let _unheard = process.applier.run(applying);
        let _unheard = process.writer.stage(jobs);
        true
    }

    fn end_process(&mut self, at: usize, power: PowerLoss, why: &str) {
        let files = &self.machines[at].files;
        // The disk must fail first, so that nothing is written while the process is dropped.
        if power == PowerLoss::Whole {
            files.crash();
        } else {
            files.restart_processes();
        }
        self.in_each_group(|cluster| {
            if let Some(mut process) = cluster.group.nodes[at].process.take() {
                process.close();
                drop(process);
                cluster.record_end(at, why);
            }
        });
        self.on_shutdown(at);
    }

    /// Records that a node of the current group has no process any more.
    fn record_end(&mut self, at: usize, why: &str) {
        let node = &mut self.group.nodes[at];
        node.boot += 1;
        let id = node.id;
        if let Some(token) = self.group.checker.on_stopped(id) {
            let (workload, random) = (&mut self.group.clients.workload, &mut node.random);
            workload.on_leadership(id, self.now, Leadership::Ended(token), random);
        }
        self.disturb();
        self.record(Some(id), What::Stopped(why.to_owned()));
    }

    /// Records that a machine has no process any more.
    fn on_shutdown(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.boot += 1;
        (machine.log, machine.failure_detector) = (None, None);
        let (down, closes_connections) = (machine.id, !machine.is_without_power);
        self.network.break_connections(self.group.nodes[at].id);
        if closes_connections {
            (0..self.machines.len()).for_each(|other| self.plan_down_report(down, self.machines[other].id));
        }
    }

    /// Restores the power of a machine before its process starts. What is on the disk at this moment cannot be lost by
    /// an earlier power failure any more.
    pub(crate) fn restore_power(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if std::mem::take(&mut machine.is_without_power) {
            machine.files.restart();
        }
    }

    /// Replaces the disk of a machine by an older backup.
    pub(crate) fn restore_disk(&mut self, at: usize, files: SimulatedFileSystem) {
        let machine = &mut self.machines[at];
        (machine.files, machine.is_without_power) = (files, false);
        self.in_each_group(|cluster| {
            let node = &cluster.group.nodes[at];
            if !node.is_absent {
                cluster.group.checker.on_disk_restored(node.id);
            }
        });
    }

    /// Replaces the disk of a machine by an empty one, or by that of another machine.
    pub(crate) fn lose_disk(&mut self, at: usize, files: Option<SimulatedFileSystem>) {
        let random = &mut self.group.nodes[at].random;
        let machine = &mut self.machines[at];
        machine.files = files.unwrap_or_else(|| SimulatedFileSystem::new(random.number()));
        machine.is_without_power = false;
        self.in_each_group(|cluster| {
            let node = &mut cluster.group.nodes[at];
            if node.is_wanted() {
                // The operator who sets the node up again does not know the initial members of the group.
                node.initial_members = Membership::default();
                node.is_lost = true;
                cluster.group.checker.on_disk_lost(node.id);
            }
        });
    }
}

/// The result of opening a node's log.
enum Opened<S: StateMachine> {
    /// The node is running.
    Runs(Box<Process<S>>),
    /// The log cannot be used, and the node must be replaced.
    IsLost,
    /// The machine is started again after a while.
    TryAgain,
}
