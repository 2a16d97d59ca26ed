//! Machines monitor each other, so that idle groups can quiesce. This runs the real [`FailureDetector`], and simulates
//! its signals.
//!
//! If there is only one group, there are no such signals, because this group never quiesces. But every machine notices
//! when its connections are closed.

use std::time::Duration;

use super::{Event, NodeCluster, Step, jobs::STALL, machine_of};
use crate::{counts::Count, random::Random, trace::What, workload::Workload};
use quorate::{
    NodeId,
    internals::{
        Control, PeerEvent,
        quiesce::{FailureDetector, QuiesceSignals, ServerHeartbeat},
    },
};

/// A signal from one machine to another. Machines are identified by their positions.
pub(crate) struct Signal {
    from: usize,
    to: usize,
    /// The connection on which it must arrive, or `None` if it was held back. In that case it arrives even if its
    /// connection has ended.
    connection: Option<u32>,
    heartbeat: ServerHeartbeat,
}

impl<W: Workload> NodeCluster<W> {
    /// Starts to monitor the other machines when the process of a machine has started.
    pub(super) fn start_failure_detector(&mut self, at: usize) {
        if self.others.len() == 1 {
            return;
        }
        let nodes = &self.plan.nodes;
        let (timeout, now) = (nodes.election_timeout(), self.now);
        let machine = &mut self.machines[at];
        let seed = self.plan.seed.wrapping_add(machine.id.0 << 32).wrapping_add(u64::from(machine.boot));
        let boot = Random::new(seed, "watch").number();
        machine.failure_detector = Some(FailureDetector::new(boot, timeout, machine.clock.shows(now)));
        self.schedule_server_heartbeats(at);
    }

    /// Plans the next signals of a machine, by its own clock.
    fn schedule_server_heartbeats(&mut self, at: usize) {
        let interval = self.plan.nodes.tick * self.plan.nodes.heartbeat_ticks;
        let machine = &self.machines[at];
        // A clock that is stopped may continue at any time.
        let after = machine.clock.until_counted(interval).unwrap_or(interval);
        let boot = machine.boot;
        self.plan_event(self.now + after, Event::ServerHeartbeats { at, boot });
    }

    /// Sends the signals of a machine to the others.
    pub(super) fn send_server_heartbeats(&mut self, at: usize, boot: u32) -> Step {
        let now = self.now;
        let machine = &mut self.machines[at];
        let Some(failure_detector) = machine.failure_detector.as_mut().filter(|_| machine.boot == boot)
        else {
            return Ok(());
        };
        if machine.is_paused {
            self.plan_event(now + STALL, Event::ServerHeartbeats { at, boot });
            return Ok(());
        }
        let mut calls = QuiesceSignals::new();
        let heartbeats = failure_detector.turn(machine.clock.shows(now), &mut calls);
        let from = machine.id;
        for (id, heartbeat) in heartbeats {
            let Some(to) = self.machines.iter().position(|machine| machine.id == id) else { continue };
            if let Some((arrives, connection)) = self.network.send_server_heartbeat(from, id, now) {
                self.plan_event(arrives, Event::Signal(Signal { from: at, to, connection, heartbeat }));
            }
        }
        self.call(at, &calls);
        self.schedule_server_heartbeats(at);
        Ok(())
    }

    /// Handles a signal that arrives.
    pub(super) fn receive_server_heartbeat(&mut self, signal: Signal) -> Step {
        let [from, to]: [NodeId; 2] = [signal.from, signal.to].map(|at| self.machines[at].id);
        let now = self.now;
        let machine = &mut self.machines[signal.to];
        if machine.is_paused {
            self.plan_event(now + STALL, Event::Signal(signal));
            return Ok(());
        }
        let arrives =
            signal.connection.is_none_or(|connection| self.network.is_connected(from, to, connection));
        if let (Some(failure_detector), true) = (&mut machine.failure_detector, arrives) {
            let mut calls = QuiesceSignals::new();
            failure_detector.on_server_heartbeat(
                from,
                &signal.heartbeat,
                machine.clock.shows(now),
                &mut calls,
            );
            self.call(signal.to, &calls);
        }
        Ok(())
    }

    /// Lets the machine of `to` report that of `down` as down, up to two round trips from now.
    pub(super) fn plan_down_report(&mut self, down: NodeId, to: NodeId) {
        let (down, to) = (machine_of(down), machine_of(to));
        let Some(at) = self.machines.iter().position(|machine| machine.id == to && to != down) else {
            return;
        };
        let after = self.group.nodes[at].random.duration(Duration::ZERO, self.plan.network.delay_max * 4);
        self.plan_event(self.now + after, Event::DownReport { at, down });
    }

    /// Tells all nodes on a machine that another machine seems to be down.
    pub(super) fn report_down(&mut self, at: usize, down: NodeId) {
        self.disturb();
        self.in_each_group(|cluster| {
            if let Some(process) = &cluster.group.nodes[at].process {
                process.notify(PeerEvent::Down(down));
                cluster.wake_soon(at);
            }
        });
    }

    /// Wakes nodes on a machine, as its failure detector has decided.
    fn call(&mut self, at: usize, calls: &QuiesceSignals) {
        let present = self.group.number;
        for (group, call) in calls {
            self.select_group(group.0 as usize);
            if let Some(process) = &self.group.nodes[at].process {
                process.control(Control::Quiesce(*call));
                self.wake_soon(at);
            }
        }
        self.select_group(present);
    }

    /// Records after a turn of a node's loop whether the node quiesced, or woke up.
    pub(super) fn record_quiescence(&mut self, at: usize, was_quiesced: bool) {
        let is_quiesced = self.is_quiesced(at);
        if is_quiesced != was_quiesced {
            if is_quiesced {
                self.counts.count(Count::NodesQuiesced);
            }
            let id = self.group.nodes[at].id;
            self.record(Some(id), What::Quiesced(is_quiesced));
        }
    }

    pub(super) fn is_quiesced(&self, at: usize) -> bool {
        let process = self.group.nodes[at].process.as_ref();
        process
            .and_then(|process| process.main_loop.as_ref())
            .is_some_and(|main_loop| main_loop.is_quiesced())
    }

    /// Returns a member of the current group that is awake although there is nothing to do and its group may quiesce.
    pub(super) fn find_unquiesced(&self) -> Option<NodeId> {
        let (nodes, network) = (&self.plan.nodes, &self.plan.network);
        // If signals are often lost, or are hardly sent more often than necessary, groups are woken without any other
        // reason.
        let is_quiet = network.lost == 0 && network.corrupted == 0 && network.overtaken == 0;
        let may_sleep = self.group.number > 0
            && !self.group.keeps_guard
            && is_quiet
            && nodes.heartbeat_ticks * 3 <= nodes.election_ticks;
        let running: Vec<_> =
            (0..self.machines.len()).filter(|at| self.group.nodes[*at].process.is_some()).collect();
        // A node that is not a member has no leader, and wakes the others again and again.
        let are_members = running.iter().all(|at| self.group.checker.is_member(self.group.nodes[*at].id));
        let awake = running.into_iter().find(|at| !self.is_quiesced(*at));
        awake.filter(|_| may_sleep && are_members).map(|at| self.group.nodes[at].id)
    }
}
