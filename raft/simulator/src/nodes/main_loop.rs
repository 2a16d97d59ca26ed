//! Runs the main loops of nodes, and applies their effects to the simulated world.

use std::time::Duration;

use super::{
    Event, NodeCluster, Packet, Seen, Step, What,
    network::{Recorders, Sender},
};
use crate::{counts::Count, trace::Fate, violation::BrokenGuarantee, workload::Workload};
use quorate::{
    Entries, Envelope, GroupId, Message, NodeId, SnapshotStatus,
    internals::{Driver, Effects, PeerEvent, SnapshotTask, quiesce::FailureDetector},
    runtime::StopReason,
};

/// The longest time that it takes to wake a thread.
pub(super) const WAKEUP_MAX: Duration = Duration::from_micros(50);

/// The effects of one turn of a node's loop on the simulated world.
struct TurnEffects<'a, W: Workload> {
    cluster: &'a mut NodeCluster<W>,
    at: usize,
    /// The messages that were sent in this turn. They are put on the network after the checker has seen what will be
    /// written.
    sent: Vec<Envelope>,
}

/// Why a turn ends early.
enum Halt {
    /// The node stops.
    Stopped(StopReason),
    /// A guarantee is violated.
    Seen(Seen),
}

impl From<StopReason> for Halt {
    fn from(reason: StopReason) -> Self {
        Self::Stopped(reason)
    }
}

impl From<Seen> for Halt {
    fn from(seen: Seen) -> Self {
        Self::Seen(seen)
    }
}

impl<W: Workload> TurnEffects<'_, W> {
    fn post(&mut self) -> Step {
        self.cluster.put_on_network(self.at, std::mem::take(&mut self.sent))
    }
}

impl<W: Workload> Effects for TurnEffects<'_, W> {
    type Halt = Halt;

    fn now(&self) -> Duration {
        self.cluster.machines[self.at].clock.shows(self.cluster.now)
    }

    fn group(&self) -> GroupId {
        self.cluster.group.id()
    }

    fn on_message(&mut self, envelope: &Envelope) {
        let id = self.cluster.group.nodes[self.at].id;
        self.cluster.group.checker.on_heard(id, envelope);
    }

    fn send(&mut self, messages: &mut Vec<Envelope>) -> Result<(), Halt> {
        self.sent.append(messages);
        Ok(())
    }

    fn execute(&mut self, driver: &mut Driver, _outbox: &mut Vec<Envelope>) -> Result<(), Halt> {
        self.cluster.take_jobs(self.at, driver)?;
        self.post()?;
        Ok(self.cluster.begin_jobs(self.at)?)
    }

    fn make_snapshot(&mut self, task: SnapshotTask) {
        self.cluster.begin_snapshot(self.at, task);
    }

    /// The first group does not quiesce. This is the same on servers.
    fn with_failure_detector<T>(
        &mut self,
        ask: impl FnOnce(GroupId, &mut FailureDetector) -> T,
    ) -> Option<T> {
        let group = self.cluster.group.id();
        let failure_detector =
            self.cluster.machines[self.at].failure_detector.as_mut().filter(|_| group != GroupId::MAIN)?;
        Some(ask(group, failure_detector))
    }
}

impl<W: Workload> NodeCluster<W> {
    /// Plans a turn of a node's loop after this time, unless an earlier one is planned.
    pub(super) fn wake(&mut self, at: usize, after: Duration) {
        let then = self.now + after;
        let Some(process) = &mut self.group.nodes[at].process else { return };
        if process.next_turn.is_none_or(|turn| turn > then) {
            process.next_turn = Some(then);
            self.plan_for(at, after, |at, boot| Event::Turn { at, boot });
        }
    }

    /// Plans a turn of a node's loop for the moment when its thread wakes up.
    pub(crate) fn wake_soon(&mut self, at: usize) {
        let after = self.group.nodes[at].random.duration(Duration::from_micros(1), WAKEUP_MAX);
        self.wake(at, after);
    }

    /// Runs a turn of a node's loop, unless the plan has changed since.
    pub(super) fn turn(&mut self, at: usize, boot: u32) -> Step {
        let node = &mut self.group.nodes[at];
        let Some(process) = &mut node.process else { return Ok(()) };
        if node.boot != boot || process.next_turn != Some(self.now) {
            return Ok(());
        }
        process.next_turn = None;
        if self.machines[at].is_paused {
            // The loop runs when the process continues.
            return Ok(());
        }
        if process.held_up_until > self.now {
            let left = process.held_up_until - self.now;
            self.wake(at, left);
            return Ok(());
        }
        let Some(mut main_loop) = process.main_loop.take() else { return Ok(()) };
        let was_quiesced = main_loop.is_quiesced();
        let is_tick = main_loop.until_next_tick(self.machines[at].clock.shows(self.now)).is_zero();
        if is_tick && self.plan.clients.steady_reads && self.group.number == 0 {
            // This comes before the tick, like the confirmation for a leadership guard. So one heartbeat serves both.
            main_loop.driver_mut().confirm_leadership();
        }
        let mut effects = TurnEffects { cluster: self, at, sent: Vec::new() };
        let turned = main_loop.turn(&mut effects).and_then(|()| Ok(effects.post()?));
        match &mut self.group.nodes[at].process {
            Some(process) => process.main_loop = Some(main_loop),
            // The node has stopped in this turn.
            None => main_loop.close(),
        }
        match turned {
            Ok(()) => {
                self.record_quiescence(at, was_quiesced);
                self.work_as_leader(at)?;
                self.plan_next_turn(at);
            }
            // The node has stopped because it was told to.
            Err(Halt::Stopped(StopReason::Requested | StopReason::Removed)) => self.shut_down(at),
            Err(Halt::Stopped(reason)) => return self.on_failed(at, &reason),
            Err(Halt::Seen(seen)) => return Err(seen),
        }
        Ok(())
    }

    fn plan_next_turn(&mut self, at: usize) {
        let node = &self.group.nodes[at];
        let Some(main_loop) = node.process.as_ref().and_then(|process| process.main_loop.as_ref()) else {
            return;
        };
        let clock = &self.machines[at].clock;
        let until_tick = main_loop.until_next_tick(clock.shows(self.now));
        let wait = if main_loop.has_work() {
            Some(Duration::ZERO)
        } else if main_loop.is_quiesced() {
            None
        } else {
            clock.until_counted(until_tick)
        };
        let has_notices = main_loop.holds_notices();
        if let Some(wait) = wait {
            // A turn always takes some time, even if it is planned for the same moment.
            self.wake(at, wait.max(Duration::from_micros(1)));
        }
        // The worker thread sends these notices when it has nothing else to do. If clients run the loop themselves, the
        // notices may have to wait for the next tick.
        if has_notices && self.group.nodes[at].random.per_mille(500) {
            self.wake(at, WAKEUP_MAX);
        }
    }

    fn put_on_network(&mut self, at: usize, messages: Vec<Envelope>) -> Step {
        let node = &self.group.nodes[at];
        let Some(process) = &node.process else { return Ok(()) };
        let id = node.id;
        let sender = Sender {
            group: self.group.number,
            incarnation: process.incarnation,
            is_later_version: self.machines[at].is_later_version,
        };
        let empty_appends = self.plan.nodes.empty_appends;
        for envelope in messages {
            if empty_appends > 0
                && let Some(empty) = without_entries(&envelope)
                && self.group.nodes[at].random.per_mille(empty_appends)
            {
                self.put_one_on_network(&empty, sender).map_err(|broken| broken.at(id))?;
            }
            let arrives = self.put_one_on_network(&envelope, sender).map_err(|broken| broken.at(id))?;
            if matches!(envelope.message, Message::TimeoutNow) {
                self.on_transfer_outcome(id);
            }
            if !arrives && matches!(envelope.message, Message::SnapshotRequest { .. }) {
                self.report_snapshot(at, envelope.to, false);
            }
        }
        Ok(())
    }

    /// Puts a message on the network. Returns whether it will arrive, as far as the transport knows.
    fn put_one_on_network(&mut self, envelope: &Envelope, sender: Sender) -> Result<bool, BrokenGuarantee> {
        self.group.checker.on_sent(envelope, &mut self.counts)?;
        let mut recorders = Recorders { now: self.now, trace: &mut self.trace, counts: &mut self.counts };
        let event_queue = &mut self.event_queue;
        let add = |then, packet| _ = event_queue.add(then, (sender.group, Event::Arrival(packet)));
        let sent = self.network.send(envelope, sender, &mut recorders, add);
        // If a snapshot cannot be read, it counts as lost.
        Ok(sent.unwrap_or(false))
    }

    /// Sends a message that does not come from a running node.
    pub(crate) fn send_stray_message(&mut self, envelope: &Envelope) {
        let group = self.group.number;
        let incarnation = self.network.incarnation_of(group, envelope.from);
        let sender = Sender { group, incarnation, is_later_version: false };
        let mut recorders = Recorders { now: self.now, trace: &mut self.trace, counts: &mut self.counts };
        let event_queue = &mut self.event_queue;
        let add = |then, packet| _ = event_queue.add(then, (sender.group, Event::Arrival(packet)));
        // Non-members send no snapshots, so nothing is read from a disk and this cannot fail.
        let _arrives = self.network.send(envelope, sender, &mut recorders, add);
    }

    pub(super) fn arrive(&mut self, packet: Packet) -> Step {
        if packet.is_late {
            self.disturb();
        }
        if let Some(after) = self.network.pass_on(&packet) {
            if let Some(sender) = self.position(packet.from)
                && let Some(process) = &mut self.group.nodes[sender].process
            {
                process.notify(PeerEvent::Snapshot { node: packet.to, status: SnapshotStatus::InProgress });
                self.wake_soon(sender);
            }
            self.plan_event(self.now + after, Event::Arrival(packet));
            return Ok(());
        }
        if packet.is_late {
            self.disturb();
        }
        let fate = match self.network.receive(&packet, &mut self.counts) {
            Ok(_) if packet.is_corrupted() => {
                let message = format!("message #{} was damaged on the network, and accepted", packet.number);
                return Err(BrokenGuarantee::new("integrity of messages", message).into());
            }
            // After the fault phase, messages that were held back do not arrive any more.
            Ok(_) if packet.is_late && self.is_liveness_phase => Fate::Lost,
            Ok(envelope) => self.deliver(&packet, envelope),
            Err(fate) => fate,
        };
        self.record(Some(packet.to), What::Ended { number: packet.number, fate });
        if packet.is_snapshot
            && fate != Fate::Superseded
            && let Some(sender) = self.position(packet.from)
        {
            self.report_snapshot(sender, packet.to, fate == Fate::Arrived);
        }
        Ok(())
    }

    fn deliver(&mut self, packet: &Packet, envelope: Envelope) -> Fate {
        let Some(at) = self.position(packet.to) else { return Fate::Down };
        let Some(process) = &mut self.group.nodes[at].process else { return Fate::Down };
        let own = process.incarnation;
        if self.plan.nodes.incarnations && !self.network.knows(packet, own) {
            return Fate::Refused;
        }
        let max = self.plan.nodes.max_pending_messages;
        if process.senders.peers.send_within(PeerEvent::Message(envelope), max).is_err() {
            self.counts.count(Count::MessagesDropped);
            return Fate::Dropped;
        }
        self.wake_soon(at);
        Fate::Arrived
    }

    /// Tells a leader whether a snapshot has arrived. Sometimes the transport does not know it.
    pub(super) fn report_snapshot(&mut self, at: usize, node: NodeId, arrived: bool) {
        if self.group.nodes[at].random.per_mille(100) {
            return;
        }
        if let Some(process) = &mut self.group.nodes[at].process {
            let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            process.notify(PeerEvent::Snapshot { node, status });
            if !arrived {
                process.notify(PeerEvent::Unreachable(node));
            }
            self.wake_soon(at);
        }
    }
}

/// Returns the same append without entries, if the message is one. A leader sends such an append as a heartbeat.
fn without_entries(envelope: &Envelope) -> Option<Envelope> {
    let Message::AppendRequest { previous, entries, commit } = &envelope.message else { return None };
    let message = Message::AppendRequest { previous: *previous, entries: Entries::EMPTY, commit: *commit };
    (!entries.is_empty()).then(|| Envelope { message, ..envelope.clone() })
}
