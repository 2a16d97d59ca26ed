//! The main loop, which drives [`RawNode`](crate::consensus::RawNode)s from one channel.
//!
//! ```text
//!  clients ──requests──► ┌──────┐ ──messages──► transport
//!  peers ───messages───► │ loop │ ──entries───► writer  (storage)
//!  writer ───reports───► │      │ ──committed─► applier (state machine) ──replies──► clients
//!  applier ──reports───► └──────┘
//! ```
//!
//! The writer and the applier need not be threads. If the storage or the state machine declares that it never blocks, the loop's
//! own thread writes or applies. The Maelstrom node `lin-kv` runs that way by default. A busy loop's thread also makes
//! quick calls to any other state machine, while a [standby](crate::host::relay) is ready to take over the loop.
//!
//! Each iteration has the eight steps that are numbered below. On a leader, a command needs two iterations.
//! [`Handle::propose`](crate::Handle::propose) puts it in the channel, together with a `waiter` for its client. The first
//! iteration proposes it, and passes the entry to the writer and to the followers. In a later iteration, the writer's
//! report and the followers' responses commit the entry, and the loop passes the entry and the `waiter` to the
//! applier. The applier replies to the client itself, in `Applier::end_batch`.
//!
//! Everything that arrives during an iteration is handled together in the next one, so batches grow with load.
//!
//! This file only puts the steps in order. The [`Driver`] holds the `RawNode` (in its field `raw`), and decides what
//! each step does. The [host](crate::host) lets many nodes share the loop, and connects them to their threads.

#[cfg(test)]
pub(crate) mod tests;

use std::{sync::Arc, time::Duration};

use crate::{
    applier::{
        ApplyReport,
        pool::{ApplierPool, ApplyTask},
    },
    clock::Clock,
    consensus::Envelope,
    driver::{Driver, inputs::Request, proposals::Commands},
    error::StopReason,
    host::{
        Nodes,
        event::{Event, NodeKey},
        receiver::LoopReceiver,
        running_node::{RunningNode, Tasks},
    },
    metrics::node::NodeMetrics,
    writer::{WriteReport, thread::WriterThread},
};

/// A main loop, which waits only for its channel. It reads from disk only to get the header of an outgoing
/// snapshot, and to retry a read that failed on a [fetcher thread](crate::fetcher).
pub(crate) struct MainLoop<C> {
    events: LoopReceiver,
    nodes: Nodes,
    /// Per-iteration limit, applied separately to requests and to other events.
    limit: usize,
    clock: C,
}

impl<C: Clock> MainLoop<C> {
    pub(crate) fn new(events: LoopReceiver, limit: usize, clock: C, metrics: Arc<NodeMetrics>) -> Self {
        Self { events, nodes: Nodes::new(metrics), limit, clock }
    }

    /// Iterates until the host is dropped and all nodes have stopped.
    ///
    /// Rather than wake an applier for one quick task and go to sleep, the loop returns that task early. The caller
    /// [runs it](crate::host::relay), and then calls this method again.
    pub(crate) fn run(&mut self, writer: &WriterThread, appliers: &ApplierPool) -> Option<Arc<ApplyTask>> {
        while !self.nodes.has_ended() {
            let mut tasks = self.iterate(self.time_to_wait());
            writer.schedule(tasks.writes);
            // The task's own node can wait for its events, which then form a larger batch.
            let delays_no_other_node = self.events.is_empty() || self.nodes.running.len() == 1;
            if delays_no_other_node && tasks.applies.len() == 1 && tasks.applies[0].is_quick() {
                return tasks.applies.pop();
            }
            // A state machine that never blocks applies its commands in this call.
            appliers.schedule(tasks.applies);
        }
        None
    }

    /// Returns for how long the loop has nothing to do, unless an event arrives.
    pub(crate) fn time_to_wait(&self) -> Duration {
        self.nodes.time_to_wait(&self.clock)
    }

    /// Waits up to `timeout` for events, and gives a turn to each node that got one or whose timer is due. Returns the
    /// writers and appliers that received jobs.
    fn iterate(&mut self, timeout: Duration) -> Tasks {
        // 1. Receive. Client requests are only queued at first, so that a flood delays neither peers nor ticks.
        let mut next = self.events.recv_timeout(timeout);
        let begin = self.clock.now();
        let mut handled = 0;
        while let Some((key, event)) = next {
            if !event.is_request() {
                handled += 1;
            }
            self.handle(key, event);
            next = if handled < self.limit { self.events.try_recv() } else { None };
        }
        self.nodes.admit_requests(self.limit, |node, request| admit(node, request, &self.clock));

        // Read the clock only now: a query must not be answered as of a time before it arrived, and a node that was
        // suspended must step its leader's queued messages before its next tick.
        let now = self.clock.now();
        let driven = self.nodes.drive_due(now, |node, tasks| take_turn(node, now, tasks));
        self.nodes.end_iteration(&driven, self.clock.now().saturating_sub(begin))
    }

    fn handle(&mut self, key: NodeKey, event: Event) {
        let nodes = &mut self.nodes;
        match event {
            Event::Message(envelope) => nodes.try_update(key, |node, _| step(node, envelope, &self.clock)),
            Event::Proposal(open) => nodes.queue_proposal(key, &open),
            Event::Request(request) => nodes.queue_request(key, request),
            Event::Written(report) => nodes.update(key, |node| on_written(&mut node.driver, report)),
            Event::Applied(report) => nodes.update(key, |node| on_applied(&mut node.driver, *report)),
            Event::Transport(report) => nodes.update(key, |node| node.on_transport_report(report)),
            Event::Control(control) => nodes.update(key, |node| node.driver.on_control(control)),
            Event::Signal(signal) => nodes.update(key, |node| node.on_signal(signal)),
            Event::Start(node) => nodes.insert(key, node),
            Event::Stop(reason) => nodes.stop(key, reason),
            Event::Close => nodes.close(),
        }
    }
}

/// Step 2. Passes a message from a peer to the core, unless the driver drops it or holds it back.
fn step(node: &mut RunningNode, envelope: Envelope, clock: &impl Clock) -> Result<(), StopReason> {
    node.on_message(&envelope)?;
    let driver = &mut node.driver;
    let Some(envelope) = driver.before_step(envelope, clock) else { return Ok(()) };
    driver.raw.step(envelope).or_else(|error| driver.on_step_error(error))
}

/// Passes a client's request to the driver. Commands and queries wait there for the node's turn.
fn admit(node: &mut RunningNode, request: Request, clock: &impl Clock) -> Result<(), StopReason> {
    if request.takes_effect_at_once() {
        // The request must not overtake the commands that were submitted before it.
        propose(&mut node.driver, clock.now())?;
    }
    node.admit(request);
    Ok(())
}

/// Lets a node act on everything that it has received.
fn take_turn(node: &mut RunningNode, now: Duration, tasks: &mut Tasks) -> Result<(), StopReason> {
    // 3. Propose.
    propose(&mut node.driver, now)?;

    // 4. Tick.
    let is_tick = node.check_timers(now)?;
    if is_tick {
        tick(&mut node.driver);
    }

    // 5. Take the `Ready`.
    handle_ready(&mut node.driver, is_tick)?;

    // 6. Persist, send and apply. Their order does not matter for safety: the core holds back each message that needs a
    //    write, and returns committed entries only once this node has persisted them (thesis §10.2.1).
    if let Some(report) = node.persist(tasks)? {
        on_written(&mut node.driver, report);
    }
    node.send(now)?;
    node.apply(tasks);

    node.end_turn(is_tick, now, tasks);
    // A graceful shutdown ends here, once it has drained the node's requests.
    if node.driver.may_stop() { Err(StopReason::Requested) } else { Ok(()) }
}

/// Proposes this node's waiting commands, and any that a follower has forwarded and the driver has held back.
pub(crate) fn propose(driver: &mut Driver, now: Duration) -> Result<(), StopReason> {
    while let Some(commands) = driver.next_commands(now) {
        match commands {
            Commands::Own(proposal) => {
                let proposed = driver.raw.propose_all(proposal.commands);
                driver.on_proposed(proposed, proposal.waiter);
            }
            Commands::Forwarded(envelope) => {
                driver.raw.step(*envelope).or_else(|error| driver.on_step_error(error))?;
            }
        }
    }
    Ok(())
}

pub(crate) fn tick(driver: &mut Driver) {
    if driver.is_participating() {
        driver.raw.tick();
    }
    driver.on_tick();
}

/// Turns the `Ready` into messages, write jobs and apply jobs, which the driver collects.
pub(crate) fn handle_ready(driver: &mut Driver, is_tick: bool) -> Result<(), StopReason> {
    driver.before_ready()?;
    if driver.raw.has_ready() {
        let mut ready = driver.raw.ready()?;
        driver.on_ready(&mut ready);
        // Advance without waiting for the jobs. `on_written` and `on_applied` finish what raft-rs's `advance` does.
        driver.raw.advance_append_async(&ready);
        // A `Ready` that writes nothing gets no report.
        advance_persisted(driver);
    }
    driver.after_ready(is_tick);
    Ok(())
}

/// Step 7. Advances once entries are durable. The core then counts its own copy toward the quorum, and releases the votes
/// and acknowledgments that were waiting for the write.
pub(crate) fn on_written(driver: &mut Driver, report: WriteReport) {
    driver.on_written(report);
    advance_persisted(driver);
}

fn advance_persisted(driver: &mut Driver) {
    if let Some(number) = driver.take_persisted() {
        driver.raw.on_persist_ready(number);
        driver.queue_persisted_messages();
    }
}

/// Step 8. Advances once entries are applied. The applier has already replied to their clients.
pub(crate) fn on_applied(driver: &mut Driver, report: ApplyReport) {
    if let Some(index) = report.applied {
        driver.raw.advance_apply_to(index);
    }
    driver.on_applied(report);
}
