//! The main loop of a node: what it processes, in which order, and how much at a time.
//!
//! A [worker](super::scheduler) runs the loop. All side effects of a turn go through [`NodeEffects`].

pub(crate) mod apply_reports;
pub(crate) mod channel;
pub(crate) mod commit_notices;
pub(crate) mod effects;
pub(crate) mod executors;
pub(crate) mod mailbox;
mod quiesce;
pub(crate) mod reporter;
pub(crate) mod stall_detector;
#[cfg(test)]
mod tests;
pub(crate) mod threads;
pub(crate) mod writer_thread;

use std::{sync::atomic::Ordering, time::Duration};

use self::{
    commit_notices::CommitNotices,
    effects::NodeEffects,
    mailbox::{Control, Mailbox, PeerEvent, Request},
    quiesce::QuiesceState,
};
use super::{
    clock::{Clock, Ticker},
    driver::Driver,
    error::StopReason,
    request::outcome::RefusalReason,
    status::NodeStatus,
};
use crate::consensus::{Envelope, Message, StateRole, StorageWriter};

/// The number of ticks after which a node that is awake frees unused memory.
const TICKS_TO_SHRINK: u64 = 128;

/// A node's driver, its mailbox and its clock.
pub(crate) struct MainLoop {
    driver: Driver,
    mailbox: Mailbox,
    ticker: Ticker,
    notices: CommitNotices,
    quiesce: QuiesceState,
    /// The messages to send next.
    outbox: Vec<Envelope>,
}

impl MainLoop {
    /// Creates the loop of a node that starts at `now`.
    pub(crate) fn new(driver: Driver, mailbox: Mailbox, now: Duration) -> Self {
        let ticker = Ticker::new(driver.options.tick, now);
        Self {
            driver,
            mailbox,
            ticker,
            notices: CommitNotices::default(),
            quiesce: QuiesceState::default(),
            outbox: Vec::new(),
        }
    }

    /// Processes what has arrived, then does what the node asks for, and returns without waiting. The order is:
    ///
    /// 1. rare events that must not be lost ([`Control`]), such as reports of the writer, finished snapshots, and the
    ///    request to stop;
    /// 2. reports of the **applier**;
    /// 3. **messages from peers**, up to a limit;
    /// 4. one **tick**, if it is due. Even if the loop is very late, it is only one. It comes after the messages, so
    ///    that a node that was suspended hears from its leader before its election timeout ends;
    /// 5. **requests from clients**, up to a limit, so that the peers get their turn again;
    /// 6. one [`Ready`](crate::Ready) of the node: messages are sent, and then jobs are executed.
    ///
    /// Commit notices wait for some turns, because an append often carries the same information before that. A
    /// [quiesced](Self::is_quiesced) node gets no ticks.
    ///
    /// # Errors
    /// Returns an error if the node must stop, because the program has stopped it or because a part of it has failed.
    pub(crate) fn turn(
        &mut self,
        effects: &mut NodeEffects<impl StorageWriter, impl Clock>,
    ) -> Result<(), StopReason> {
        while let Some(control) = self.mailbox.control.take() {
            self.on_control(control)?;
        }
        self.receive_apply_report();
        for _ in 0..self.driver.options.overrides.max_messages_per_turn {
            let Some(event) = self.mailbox.peers.take() else { break };
            self.on_peer_event(event, effects)?;
        }
        let now = effects.now();
        self.driver.read_clock(|| now);
        self.expire_lease_if_paused(now);
        let is_tick = !self.is_quiesced() && self.ticker.take_due(now);
        if is_tick {
            if self.mailbox.shared.wants_guard() {
                self.driver.update_guard(now);
            }
            self.driver.on_tick();
            self.driver.tick_overload(self.mailbox.shared.rejected_count());
        }
        for _ in 0..self.driver.options.overrides.max_requests_per_turn {
            let Some(request) = self.mailbox.requests.take() else { break };
            self.driver.read_clock(|| effects.now());
            self.on_request(request);
        }
        // Check again, because the process may have been suspended since the first check. The lease is used only after
        // this point. Only leaders have one.
        if self.driver.raw().role() == StateRole::Leader {
            self.expire_lease_if_paused(effects.now());
        }

        let is_news = self.driver.run(&mut self.outbox)?;
        if self.driver.take_membership_change() {
            // A client that learns of the change may plan the next one from the status, so the status comes first.
            self.publish_status();
        }
        self.send(effects)?;
        effects.execute(&mut self.driver, &mut self.outbox)?;
        self.send(effects)?;
        self.receive_apply_report();
        self.mailbox.shared.is_congested.store(self.driver.is_congested(), Ordering::Relaxed);
        let mut due = self.notices.end_turn(is_tick);
        if !due.is_empty() {
            effects.send(&mut due)?;
        }
        if let Some(task) = self.driver.take_snapshot_task() {
            effects.make_snapshot(task);
        }
        let has_turned = self.update_quiescence(is_tick, effects);
        self.shrink_if_idle(is_tick);
        if is_tick || is_news || has_turned {
            self.publish_status();
        }
        if self.driver.may_stop() { Err(StopReason::Requested) } else { Ok(()) }
    }

    fn publish_status(&self) {
        self.mailbox.shared.publish(NodeStatus { is_quiesced: self.is_quiesced(), ..self.driver.status() });
    }

    /// Returns whether another turn would have something to do before the next tick.
    pub(crate) fn has_work(&self) -> bool {
        self.driver.has_work() || !self.mailbox.is_empty()
    }

    /// Returns whether there are commit notices that have not been sent yet.
    pub(crate) fn holds_notices(&self) -> bool {
        !self.notices.is_empty()
    }

    /// Sends all commit notices that are held back. Call this if no append has made them unnecessary for a while.
    ///
    /// # Errors
    /// Returns an error if the transport panicked.
    pub(crate) fn send_notices(
        &mut self,
        effects: &mut NodeEffects<impl StorageWriter, impl Clock>,
    ) -> Result<(), StopReason> {
        // Nothing else is going to be sent soon, as after a tick.
        let mut all = self.notices.end_turn(true);
        if all.is_empty() { Ok(()) } else { effects.send(&mut all) }
    }

    /// Returns the node's driver.
    pub(crate) fn driver(&self) -> &Driver {
        &self.driver
    }

    /// Stops the node, and tells all waiting clients. This calls nothing but the clients' callbacks, so it is safe
    /// after a panic.
    pub(crate) fn close(&mut self) {
        self.driver.stop();
        self.mailbox.discard();
        self.mailbox.shared.notifier.tell();
    }

    /// Frees unused memory while the node is quiesced, and every few ticks otherwise. A server may have thousands of idle
    /// nodes.
    fn shrink_if_idle(&mut self, is_tick: bool) {
        if self.is_quiesced() || is_tick && self.driver.counters.ticks.is_multiple_of(TICKS_TO_SHRINK) {
            self.mailbox.shrink();
            self.driver.shrink();
            self.notices.shrink();
            self.outbox = Vec::new();
        }
    }

    fn send(&mut self, effects: &mut NodeEffects<impl StorageWriter, impl Clock>) -> Result<(), StopReason> {
        self.notices.hold(&mut self.outbox);
        if self.outbox.is_empty() { Ok(()) } else { effects.send(&mut self.outbox) }
    }

    /// Processes the reports of the applier. If the applier has its own thread, it wakes the loop only for reports for
    /// which the loop waits.
    fn receive_apply_report(&mut self) {
        while let Some(report) = self.mailbox.applied.take(self.driver.awaits_applied()) {
            self.driver.on_applied(report);
        }
    }

    fn expire_lease_if_paused(&mut self, now: Duration) {
        if self.ticker.has_missed_tick(now) {
            self.driver.expire_lease();
        }
    }

    fn on_control(&mut self, control: Control) -> Result<(), StopReason> {
        match control {
            Control::Campaign => {
                self.quiesce.request_wakeup();
                self.driver.campaign();
            }
            Control::Written(report) => self.driver.on_written(report, &mut self.outbox),
            // The loop takes the applier's reports in every turn, so there is nothing to do here.
            Control::Applied => {}
            Control::Failed(reason) => return Err(reason),
            Control::SnapshotMade(made) => self.driver.on_snapshot_made(*made),
            Control::CompactionNeeded => self.driver.hurry_snapshot(),
            Control::Rebuild(request) => {
                self.quiesce.request_wakeup();
                self.driver.on_rebuild_request(request);
            }
            Control::Quiesce(call) => self.quiesce.on_signal(call),
            Control::TransferAndStop => {
                self.quiesce.request_wakeup();
                self.driver.begin_stop();
                if self.driver.may_stop() {
                    return Err(StopReason::Requested);
                }
            }
            Control::Stop => return Err(StopReason::Requested),
        }
        Ok(())
    }

    fn on_peer_event(
        &mut self,
        event: PeerEvent,
        effects: &mut NodeEffects<impl StorageWriter, impl Clock>,
    ) -> Result<(), StopReason> {
        match event {
            PeerEvent::Message(envelope) => {
                self.record_message(&envelope);
                self.expect_commit(&envelope);
                if matches!(envelope.message, Message::Propose { .. }) {
                    self.driver.read_clock(|| effects.now());
                }
                self.driver.on_message(envelope)?;
            }
            PeerEvent::Unreachable(node) => self.driver.report_unreachable(node),
            PeerEvent::Down(server) => self.driver.report_down(effects.transport.group(), server),
            PeerEvent::Snapshot { node, status } => self.driver.report_snapshot(node, status),
        }
        Ok(())
    }

    /// If a follower has passed on a command or a query, its client waits until the follower learns of a commit.
    fn expect_commit(&mut self, Envelope { from, message, .. }: &Envelope) {
        let (_, commit) = self.driver.position();
        if let Message::Propose { .. } = message {
            self.notices.expect(*from, commit.next());
        } else if let Message::ReadIndex { .. } = message {
            self.notices.expect(*from, commit);
        }
    }

    fn on_request(&mut self, mut request: Request) {
        request.measure_for(&self.mailbox.shared.metrics);
        if self.driver.is_stopping() {
            // The node waits for the requests that it has accepted, and that must end under a steady load too.
            let reason = RefusalReason::Stopped;
            return request.refuse(reason, self.mailbox.shared.leader_to_ask(reason));
        }
        self.quiesce.on_request();
        let driver = &mut self.driver;
        match request {
            Request::Propose { command, client } => driver.propose(command, client),
            Request::ProposeAll { commands, client } => driver.propose_all(commands, client),
            Request::ProposeInTerm { term, command, client } => {
                driver.propose_in_term(term, command, client);
            }
            Request::Query { questions, consistency, client } => driver.query(questions, consistency, client),
            Request::ChangeMembership { change, completion } => {
                driver.change_membership(&change, completion);
            }
            Request::Operate { goal, completion } => driver.operate(&goal, completion),
            Request::TransferLeader { to, completion } => driver.transfer_leader(to, completion),
            Request::Export { completion } => driver.export(completion),
            Request::Pause { time, completion } => driver.pause_commands(time, completion),
        }
    }
}
