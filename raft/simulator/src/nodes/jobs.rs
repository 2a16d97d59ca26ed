//! The work of disks and state machines. Each job takes a random time.

use std::time::Duration;

use super::{Event, NodeCluster, Step, What, process::Process};
use crate::{
    checker::Turn,
    counts::Count,
    violation::{BrokenGuarantee, Violation},
    workload::Workload,
    world::Fault,
};
use quorate::{
    internals::{ApplyJob, Control, Driver, SnapshotTask},
    runtime::StopReason,
};

/// After which time a stalled disk is checked again.
pub(super) const STALL: Duration = Duration::from_millis(5);

impl<W: Workload> NodeCluster<W> {
    /// Takes the jobs that a driver has given out. The checker checks them.
    pub(super) fn take_jobs(&mut self, at: usize, driver: &mut Driver) -> Step {
        let node = &mut self.group.nodes[at];
        let Some(process) = &mut node.process else { return Ok(()) };
        let id = node.id;
        let writes: Vec<_> = driver.take_write_jobs().collect();
        let applies: Vec<_> = driver.take_apply_jobs().collect();
        let turn = Turn { driver, writes: &writes, applies: &applies };
        self.group
            .checker
            .on_turn(id, self.now, &turn, &mut self.trace, &mut self.counts)
            .map_err(|broken| broken.at(id))?;
        process.disk.waiting.extend(writes);
        process.machine.waiting.extend(applies);
        Ok(())
    }

    /// Begins the waiting jobs that can begin now.
    pub(super) fn begin_jobs(&mut self, at: usize) -> Step {
        let node = &mut self.group.nodes[at];
        let Some(process) = &mut node.process else { return Ok(()) };
        if process.disk.begin() {
            self.group.checker.on_begun(node.id);
            let slowest = self.faults.sync_time(at).unwrap_or_default();
            let disks = &self.plan.disks;
            let after = node.random.duration(disks.sync_min, disks.sync_max).max(slowest);
            self.plan_for(at, after, |at, boot| Event::Written { at, boot });
        }
        self.begin_apply(at)
    }

    fn begin_apply(&mut self, at: usize) -> Step {
        let node = &mut self.group.nodes[at];
        let Some(process) = &mut node.process else { return Ok(()) };
        if !process.machine.begin() {
            return Ok(());
        }
        let machines = &self.plan.machines;
        let slowest = self.faults.apply_time(at).unwrap_or_default();
        let mut after = node.random.duration(Duration::ZERO, machines.applying).max(slowest);
        let is_snapshot = |job: &ApplyJob| matches!(job, ApplyJob::BeginSnapshot(_));
        let copies = process.machine.in_progress.iter().any(is_snapshot) && !machines.copying.is_zero();
        if copies {
            after += machines.copying;
            process.copying_until = self.now + after;
        }
        if self.plan.nodes.applies_in_line() {
            process.held_up_until = self.now + after;
            self.apply(at)?;
        } else {
            self.plan_for(at, after, |at, boot| Event::Applied { at, boot });
        }
        if copies {
            self.count_copies();
        }
        Ok(())
    }

    /// Counts how often most nodes take a snapshot at the same moment. A node that begins a snapshot does little else,
    /// so no client gets an answer then.
    fn count_copies(&mut self) {
        let now = self.now;
        let copies = |process: &Process<_>| process.copying_until > now;
        let copying =
            self.group.nodes.iter().filter(|node| node.process.as_ref().is_some_and(copies)).count();
        let running = self.group.nodes.iter().filter(|node| node.process.is_some()).count();
        if copying > running / 2 {
            self.counts.count(Count::SnapshotsTogether);
        }
    }

    pub(super) fn begin_snapshot(&mut self, at: usize, task: SnapshotTask) {
        let node = &mut self.group.nodes[at];
        let Some(process) = &mut node.process else { return };
        process.snapshot = Some(task);
        let after = node.random.duration(Duration::ZERO, self.plan.machines.writing);
        self.plan_for(at, after, |at, boot| Event::SnapshotMade { at, boot });
    }

    /// Returns whether a job of a node's process can finish now. If the process is paused, this is tried again later.
    fn is_ready(&mut self, at: usize, boot: u32, uses_disk: bool, again: fn(usize, u32) -> Event<W>) -> bool {
        let node = &self.group.nodes[at];
        if node.boot != boot || node.process.is_none() {
            return false;
        }
        let machine = &self.machines[at];
        let is_stalled = machine.is_paused || (uses_disk && self.faults.contains(&Fault::StallDisk(at)));
        if is_stalled {
            self.plan_for(at, STALL, again);
        }
        !is_stalled
    }

    /// Finishes a write. One thread writes for all nodes of a machine: it first stages the writes of each node, and
    /// then syncs all of them together.
    pub(super) fn finish_write(&mut self, at: usize, boot: u32) -> Step {
        if !self.is_ready(at, boot, true, |at, boot| Event::Written { at, boot }) {
            return Ok(());
        }
        let mut round = Vec::new();
        let mut staged = Ok(());
        self.in_each_group(|cluster| {
            let Some(process) = &mut cluster.group.nodes[at].process else { return };
            if staged.is_ok() && !process.disk.in_progress.is_empty() {
                round.push(cluster.group.number);
                staged = process.writer.stage(process.disk.in_progress.drain(..));
            }
        });
        if let Err(reason) = staged {
            return self.on_failed(at, &reason);
        }
        let present = self.group.number;
        for group in round {
            self.select_group(group);
            self.sync(at)?;
        }
        self.select_group(present);
        Ok(())
    }

    /// Makes everything durable that the current group's node has staged.
    fn sync(&mut self, at: usize) -> Step {
        let node = &mut self.group.nodes[at];
        // The sync of another group may have failed, and have ended the process.
        let Some(process) = &mut node.process else { return Ok(()) };
        match process.writer.sync() {
            Ok(report) => {
                let id = node.id;
                if report.is_full() {
                    self.counts.count(Count::StorageFull);
                }
                let durable = self.group.checker.on_written(id, report.readys(), report.is_compacted());
                process.control(Control::Written(report));
                if self.group.checker.is_repaired(id) {
                    self.counts.count(Count::DisksRepaired);
                }
                if let Some(index) = durable {
                    self.record(Some(id), What::Durable(index));
                }
                self.wake_soon(at);
                self.begin_jobs(at)
            }
            Err(reason) => self.on_failed(at, &reason),
        }
    }

    pub(super) fn finish_apply(&mut self, at: usize, boot: u32) -> Step {
        if !self.is_ready(at, boot, false, |at, boot| Event::Applied { at, boot }) {
            return Ok(());
        }
        self.apply(at)?;
        self.begin_apply(at)
    }

    /// Lets the state machine execute its jobs.
    fn apply(&mut self, at: usize) -> Step {
        let node = &mut self.group.nodes[at];
        let Some(process) = &mut node.process else { return Ok(()) };
        let id = node.id;
        let has_changed = process.machine.in_progress.iter().any(changes_state);
        let reported = process.applier.run(process.machine.in_progress.drain(..));
        let report = match reported {
            Ok(report) => report,
            Err(reason @ (StopReason::Panicked { .. } | StopReason::CommandPanicked { .. })) => {
                return Err(BrokenGuarantee::new(Violation::NO_PANIC, reason.to_string()).at(id));
            }
            Err(reason) => {
                self.group.checker.on_apply_failed(id, process.applier.reached());
                // Check the answers from this turn before the checker forgets the process.
                self.receive_outcomes()?;
                return self.on_failed(at, &reason);
            }
        };
        if has_changed {
            if let Some(index) = report.applied() {
                self.group.checker.on_applied(id, index).map_err(|broken| broken.at(id))?;
                self.record(Some(id), What::Applied(index));
            }
            self.check_state(at)?;
        }
        let Some(process) = &mut self.group.nodes[at].process else { return Ok(()) };
        let is_awaited = process.senders.applied.put(report);
        if is_awaited && !self.plan.nodes.applies_in_line() {
            self.wake_soon(at);
        }
        Ok(())
    }

    /// Lets the workload check a node's state after a change.
    pub(super) fn check_state(&self, at: usize) -> Step {
        let node = &self.group.nodes[at];
        let Some(process) = &node.process else { return Ok(()) };
        let checked = self.group.clients.workload.check(process.applier.state_machine());
        checked.map_err(|what| BrokenGuarantee::new("the workload's invariant", what).at(node.id))
    }

    pub(super) fn finish_snapshot(&mut self, at: usize, boot: u32) -> Step {
        if !self.is_ready(at, boot, true, |at, boot| Event::SnapshotMade { at, boot }) {
            return Ok(());
        }
        if let Some(process) = &mut self.group.nodes[at].process
            && let Some(task) = process.snapshot.take()
        {
            let made = task.run().with_transfer_bytes(self.plan.machines.snapshot_bytes);
            process.control(Control::SnapshotMade(Box::new(made)));
            self.counts.count(Count::SnapshotsMade);
            self.wake_soon(at);
        }
        Ok(())
    }
}

fn changes_state(job: &ApplyJob) -> bool {
    matches!(job, ApplyJob::Apply(_) | ApplyJob::Restore { .. })
}
