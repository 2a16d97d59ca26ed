//! The main loop: one thread that owns some nodes and drives their [`RawNode`](crate::consensus::RawNode)s
//! from one channel. [`MainLoop::iterate`] and [`RunningNode::drive`] implement its five steps.
//!
//! ```text
//!  clients ──requests──► ┌──────┐ ──messages──► transport
//!  peers ───messages───► │ loop │ ──entries───► writer  (storage)
//!  writer ───reports───► │      │ ──committed─► applier (state machine) ──responses──► clients
//!  applier ──reports───► └──────┘
//! ```
//!
//! A [`MainLoop`] owns [`RunningNode`]s, each with its worker threads, its transport and a [`Driver`]. The
//! driver does no I/O: it holds the `RawNode` (in the field `raw`) and the pending client requests.
//!
//! A command takes three iterations of its leader's loop:
//!
//! - The command arrives in [`Event::Commands`] and is [proposed](Driver::propose). The next `Ready` contains
//!   the appends for the followers and the entry [for the writer](Driver::pass_to_writer).
//! - The writer's [report](Driver::on_written) and the followers' [responses](Driver::step) arrive and commit
//!   the entry. The next `Ready` passes it [to the applier](Driver::pass_to_applier), which completes the
//!   client's [`Ticket`](crate::Ticket) with the response.
//! - The applier's [report](Driver::on_applied) arrives.
//!
//! The loop itself acts as the writer or the applier if the storage or the state machine
//! [does not block](crate::StateMachine::may_block).
//!
//! Everything that arrives during an iteration is handled together in the next one, across all nodes. Batches
//! therefore grow with load: one write per peer and one fsync serve all groups.

pub(crate) mod commit_notices;
pub(crate) mod event;
mod nodes;
pub(crate) mod running_node;
pub(crate) mod shared;

use std::{mem, sync::Arc, time::Duration};

use self::{
    event::{Event, NodeKey, Request},
    nodes::Nodes,
    running_node::{RunningNode, Tasks},
};
use crate::{
    applier::{ApplyReport, pool::ApplierPool},
    clock::Clock,
    consensus::{Envelope, Message, Ready, StepError},
    driver::Driver,
    env::channel::Receiver,
    error::StopReason,
    metrics::node::NodeMetrics,
    writer::{WriteReport, thread::WriterThread},
};

impl<C: Clock> MainLoop<C> {
    /// Runs one iteration, waiting up to `timeout` for the first event. Returns the writers and appliers that
    /// received jobs, so that [`run`](Self::run) can schedule them.
    fn iterate(&mut self, timeout: Duration) -> Tasks {
        let nodes = &mut self.nodes;
        let clock = &self.clock;

        // 1. Receive from the channel and step peer messages. Client requests are only queued, so that a
        //    flood of them delays neither peers nor ticks.
        let mut next = self.events.recv_timeout(timeout).ok();
        let begin = clock.now();
        let mut handled = 0;
        while let Some((key, event)) = next {
            if !event.is_request() {
                handled += 1;
            }
            match event {
                Event::Message(envelope) => nodes.try_update(key, |node, _| node.step(envelope, clock)),
                // Clients add their commands to this batch until the loop takes it.
                Event::Commands(commands) => {
                    if let Some(proposal) = commands.lock().take() {
                        nodes.queue_request(key, Request::ProposeEach(proposal));
                    }
                }
                Event::Request(request) => nodes.queue_request(key, request),
                Event::Written(report) => nodes.update(key, |node| node.driver.on_written(report)),
                Event::Applied(report) => nodes.update(key, |node| node.driver.on_applied(*report)),
                Event::Transport(report) => nodes.update(key, |node| node.on_transport_report(report)),
                Event::Control(control) => nodes.update(key, |node| node.on_control(control)),
                Event::Start(node) => nodes.insert(key, node),
                Event::Stop(reason) => nodes.stop(key, reason),
                Event::Close => self.is_closed = true,
            }
            next = if handled < self.limit { self.events.try_recv().ok() } else { None };
        }
        // Pass queued requests to the drivers, up to the per-iteration limit.
        nodes.admit_requests(self.limit, clock);

        // Read the clock only after handling the events: a lease must be checked against a time after its
        // query arrived, and a node that was suspended must process its leader's queued messages before its
        // next tick.
        let now = clock.now();
        let due = nodes.due_at(now);
        for key in &due {
            // Steps 2 to 5.
            nodes.try_update(*key, |node, tasks| node.drive(now, tasks));
        }
        // So far the transport has only queued the messages, so that all nodes' messages are sent together.
        for key in &due {
            nodes.try_update(*key, |node, _| node.flush_messages());
        }
        nodes.end_iteration(&due, clock.now().saturating_sub(begin))
    }
}

impl RunningNode {
    /// Runs the rest of an iteration for a node that received an event or whose tick is due.
    fn drive(&mut self, now: Duration, tasks: &mut Tasks) -> Result<(), StopReason> {
        // Finish step 1 by proposing the admitted commands.
        self.driver.advance_log_clock(now);
        self.driver.propose();

        // 2. Tick if due. Then request one read index for all queries that have arrived.
        let is_tick = self.take_due_tick(now);
        if is_tick {
            self.renew_leadership_guard(now);
            self.driver.tick();
        }
        self.driver.campaign_if_sole_voter();
        self.driver.ask_for_read_index();

        // 3. Take the `Ready` and turn it into messages and jobs. A leader's appends need not wait for its
        //    own write (thesis §10.2.1). Committed entries need not wait either, because the core returns
        //    only those that this node has persisted.
        let driver = &mut self.driver;
        driver.check_storage()?;
        if driver.raw.has_ready() {
            let mut ready = driver.raw.ready()?;
            driver.queue_messages(&mut ready.messages);
            driver.record_outcomes(&mut ready);
            driver.pass_to_applier(&mut ready);
            driver.pass_to_writer(&mut ready);

            // 4. Advance, without waiting for the writer or the applier. They report in later iterations.
            driver.advance(&ready);
        }
        driver.begin_queries_and_snapshots(is_tick);

        // The driver has only collected jobs and messages. Hand them to the writer, transport and applier.
        self.schedule_writes(tasks)?;
        self.hold_back_commit_notices(now);
        self.send_messages()?;
        self.update_quiescence(is_tick, now);
        self.schedule_applies(is_tick, tasks);
        self.begin_snapshot();

        // 5. Publish the status before completing membership changes, because a client may plan its next
        //    change from the status.
        self.publish_status(is_tick);
        self.driver.complete_membership_changes();
        if self.driver.may_stop() { Err(StopReason::Requested) } else { Ok(()) }
    }
}

/// The `RawNode` calls made by the main loop's steps.
impl Driver {
    /// Steps a message from a peer. An invalid message is counted and otherwise ignored.
    pub(crate) fn step(&mut self, mut envelope: Envelope, clock: &impl Clock) -> Result<(), StopReason> {
        self.context.counters.messages += 1;
        self.contacts.on_message(&envelope, &self.raw, self.context.now());
        let is_append = matches!(envelope.message, Message::AppendRequest { .. });
        if is_append && self.dispatch.is_backlog_full(&self.context) {
            return Ok(());
        }
        if let Some(rejection) = self.proposals.remove_unknown(&mut envelope, &self.raw, &self.context) {
            self.outbox.push(rejection);
        }
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.stamp_forwarded(&mut envelope, &self.raw, clock);
        }
        match self.raw.step(envelope) {
            Ok(()) => {}
            Err(StepError::Storage(error)) => return Err(error.into()),
            Err(error) => self.context.on_wrong_message(&error),
        }
        Ok(())
    }

    /// Proposes the queued commands. Each proposal's `waiter` represents its clients, and is stored with the
    /// indexes of its entries.
    pub(crate) fn propose(&mut self) {
        self.proposals.check_pause(&self.raw, self.context.now());
        while let Some(mut proposal) = self.proposals.next(&self.raw, &mut self.context) {
            if let Some(log_clock) = &mut self.log_clock {
                for command in &mut proposal.commands {
                    log_clock.stamp(command, &self.raw);
                }
            }
            let proposed = self.raw.propose_all(proposal.commands);
            self.proposals.on_proposed(proposed, proposal.waiter, &self.raw, self.context.now());
        }
    }

    pub(crate) fn tick(&mut self) {
        self.context.counters.ticks += 1;
        self.raw.tick();
        self.check_timeouts();
    }

    /// Creates the jobs that restore a snapshot or apply committed entries. The waiting clients travel with
    /// the job, so that the applier can respond to them without involving the loop.
    pub(crate) fn pass_to_applier(&mut self, ready: &mut Ready) {
        let now = self.context.now();
        if let Some(snapshot) = ready.restore.take() {
            self.proposals.pending.on_restored(snapshot.last, self.raw.leader(), now);
            self.dispatch.restore(*snapshot, &self.context);
        }
        if !ready.committed_entries.is_empty() {
            let entries = mem::take(&mut ready.committed_entries);
            let waiters = self.proposals.on_committed(&entries, &self.raw, now);
            let bytes = entries.iter().map(|run| run.bytes() as u64).sum();
            self.dispatch.apply(entries, waiters);
            self.snapshots.compaction.on_dispatched(self.dispatch.last.index, bytes);
        }
        self.dispatch.count_backlog(ready, self.raw.hard_state().commit);
    }

    /// Creates the job that writes a snapshot, the new entries and the hard state.
    pub(crate) fn pass_to_writer(&mut self, ready: &mut Ready) {
        if let Some(snapshot) = &ready.snapshot {
            self.snapshots.on_received(snapshot, &self.context);
        }
        self.writes.write(ready);
    }

    /// Tells the core that the work in `ready` has been dispatched.
    pub(crate) fn advance(&mut self, ready: &Ready) {
        self.context.counters.readys += 1;
        self.raw.advance_append_async(ready);
        // The writer never reports a `Ready` that writes nothing. It completes when its predecessors do.
        let last_reported = self.writes.persisted;
        self.on_persisted(last_reported);
    }

    /// Processes a report from the writer.
    pub(crate) fn on_written(&mut self, mut report: WriteReport) {
        if let Some(installed) = report.compacted.take() {
            self.snapshots.on_installed(installed, &mut self.raw, &self.dispatch, &mut self.context);
        }
        self.writes.on_report(&mut report, &mut self.raw, &mut self.context);
        self.on_persisted(report.number);
    }

    /// Tells the core that its `Ready`s up to number `written` are durable. The core then counts its own copy
    /// of their entries toward the quorum, and releases the votes and acknowledgments that were waiting for
    /// the write.
    fn on_persisted(&mut self, written: u64) {
        if let Some(number) = self.writes.take_persisted(written) {
            self.raw.on_persist_ready(number);
            self.outbox.extend(self.raw.persisted_messages());
        }
    }

    /// Processes a report from the applier, which has already responded to the clients.
    pub(crate) fn on_applied(&mut self, report: ApplyReport) {
        if let Some(index) = report.applied {
            self.raw.advance_apply_to(index);
        }
        self.record_applied(report);
    }
}

/// A main loop, which blocks only on its channel. It reads from disk only to get the header of an outgoing
/// snapshot, and to retry a read that failed on a [fetcher thread](crate::fetcher).
pub(crate) struct MainLoop<C> {
    events: Receiver<(NodeKey, Event)>,
    nodes: Nodes,
    /// Per-iteration limit, applied separately to requests and to other events.
    limit: usize,
    clock: C,
    is_closed: bool,
}

impl<C: Clock> MainLoop<C> {
    pub(crate) fn new(
        events: Receiver<(NodeKey, Event)>,
        limit: usize,
        clock: C,
        metrics: Arc<NodeMetrics>,
    ) -> Self {
        Self { events, nodes: Nodes::new(metrics), limit, clock, is_closed: false }
    }

    /// Iterates until the host is dropped and all nodes have stopped.
    pub(crate) fn run(mut self, writer: &WriterThread, appliers: &ApplierPool) {
        while !self.is_closed || !self.nodes.running.is_empty() {
            let tasks = self.iterate(self.nodes.time_to_wait(&self.clock));
            writer.schedule(tasks.writes);
            appliers.schedule(tasks.applies);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
