//! The main loop: one thread that owns some nodes, and drives their [`RawNode`](crate::consensus::RawNode)s
//! from one channel. [`MainLoop::iterate`] and [`RunningNode::drive`] are its five steps.
//!
//! ```text
//!  clients ──requests──► ┌──────┐ ──messages──► transport
//!  peers ───messages───► │ loop │ ──entries───► writer  (storage)
//!  writer ───reports───► │      │ ──committed─► applier (state machine) ──responses──► clients
//!  applier ──reports───► └──────┘
//! ```
//!
//! A [`MainLoop`] has [`RunningNode`]s. Each has its threads, its transport and a [`Driver`], which does no
//! I/O: it has the `RawNode` in its field `raw`, and the clients that wait for it.
//!
//! A command takes three iterations of its leader's loop:
//!
//! - It arrives in [`Event::Commands`], and is [proposed](Driver::propose). The next `Ready` has the appends
//!   for the followers, and its entry [for the writer](Driver::pass_to_writer).
//! - The writer's [report](Driver::on_written) and the followers' [answers](Driver::step) arrive, and commit
//!   the entry. The next `Ready` has it [for the applier](Driver::pass_to_applier), which completes the
//!   client's [`Ticket`](crate::Ticket) with the response.
//! - The applier's [report](Driver::on_applied) arrives.
//!
//! Whatever arrives during an iteration is handled together in the next one, for all nodes. So batches grow
//! with the load: one write to each peer and one sync serve all groups.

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
    /// Runs one iteration, which waits for its first event for at most `timeout`. Returns the writers and
    /// appliers that have got jobs, so that [`run`](Self::run) wakes their threads.
    fn iterate(&mut self, timeout: Duration) -> Tasks {
        let nodes = &mut self.nodes;
        let clock = &self.clock;

        // 1. Receive from the channel, and step the messages of peers. The requests of clients are only
        //    queued, so that a flood of them delays neither peers nor ticks.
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
        // Give the drivers as many of the queued requests as one iteration may handle.
        nodes.admit_requests(self.limit, clock);

        // Read the clock only after the events. A lease must be checked at a time after its query has
        // arrived. And a node that was suspended must handle the waiting messages of its leader before its
        // next tick.
        let now = clock.now();
        let due = nodes.due_at(now);
        for key in &due {
            // Steps 2 to 5.
            nodes.try_update(*key, |node, tasks| node.drive(now, tasks));
        }
        // The transport has only queued the messages so far, so that those of all nodes leave together.
        for key in &due {
            nodes.try_update(*key, |node, _| node.flush_messages());
        }
        nodes.end_iteration(&due, clock.now().saturating_sub(begin))
    }
}

impl RunningNode {
    /// The rest of an iteration, for a node that has got an event or whose tick is due.
    fn drive(&mut self, now: Duration, tasks: &mut Tasks) -> Result<(), StopReason> {
        // The end of step 1: propose the commands that were admitted.
        self.driver.advance_log_clock(now);
        self.driver.propose();

        // 2. Tick, if that is due. Then ask for one read index for all the queries that have arrived.
        let is_tick = self.take_due_tick(now);
        if is_tick {
            self.renew_leadership_guard(now);
            self.driver.tick();
        }
        self.driver.campaign_if_sole_voter();
        self.driver.ask_for_read_index();

        // 3. Take the `Ready`, and turn it into messages and jobs. A leader's appends need not wait for its
        //    own write (thesis §10.2.1). Neither need committed entries: the core returns only those that
        //    this node has persisted.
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

        // 5. Publish the status. A client that learns of a change of membership may plan the next one from
        //    the status, so it gets its outcome only afterwards.
        self.publish_status(is_tick);
        self.driver.complete_membership_changes();
        if self.driver.may_stop() { Err(StopReason::Requested) } else { Ok(()) }
    }
}

/// The calls of the `RawNode` in these steps.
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

    /// Proposes the commands that have arrived. The `waiter` of a proposal stands for its clients, and is
    /// kept with the indexes of its entries.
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

    /// Creates the jobs for a snapshot or for committed entries. The clients that wait for these entries go
    /// with the job, so that the applier can answer them without the loop.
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

    /// Tells the node that the work of `ready` was passed on.
    pub(crate) fn advance(&mut self, ready: &Ready) {
        self.context.counters.readys += 1;
        self.raw.advance_append_async(ready);
        // The writer does not report a `Ready` without a write. That is done when the earlier ones are.
        let last_reported = self.writes.persisted;
        self.on_persisted(last_reported);
    }

    /// Processes a report of the writer.
    pub(crate) fn on_written(&mut self, mut report: WriteReport) {
        if let Some(installed) = report.compacted.take() {
            self.snapshots.on_installed(installed, &mut self.raw, &self.dispatch, &mut self.context);
        }
        self.writes.on_report(&mut report, &mut self.raw, &mut self.context);
        self.on_persisted(report.number);
    }

    /// Tells the node that its `Ready`s up to number `written` are durable. It then counts its own copy of
    /// their entries, and releases the votes and acknowledgements that had to wait for that.
    fn on_persisted(&mut self, written: u64) {
        if let Some(number) = self.writes.take_persisted(written) {
            self.raw.on_persist_ready(number);
            self.outbox.extend(self.raw.persisted_messages());
        }
    }

    /// Processes a report of the applier, which has answered the clients already.
    pub(crate) fn on_applied(&mut self, report: ApplyReport) {
        if let Some(index) = report.applied {
            self.raw.advance_apply_to(index);
        }
        self.record_applied(report);
    }
}

/// The loop waits only for its channel. It reads the disk only for the header of a snapshot that it sends, and
/// to repeat a read that has failed on [another thread](crate::fetcher).
pub(crate) struct MainLoop<C> {
    events: Receiver<(NodeKey, Event)>,
    nodes: Nodes,
    /// The maximum number of requests in an iteration, and of other events.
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
