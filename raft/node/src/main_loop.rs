//! The main loop: one thread that owns some nodes and drives their [`RawNode`](crate::consensus::RawNode)s
//! from one channel.
//!
//! ```text
//!  clients ──requests──► ┌──────┐ ──messages──► transport
//!  peers ───messages───► │ loop │ ──entries───► writer  (storage)
//!  writer ───reports───► │      │ ──committed─► applier (state machine) ──replies──► clients
//!  applier ──reports───► └──────┘
//! ```
//!
//! Each [`RunningNode`] has a [`Driver`](crate::driver::Driver), which holds the `RawNode` (`raw`) and the pending
//! client requests, and does no I/O. A leader proposes and sends a command in one iteration, and passes it to the applier
//! in a later one, once the writer and the followers have reported. Everything that arrives during an iteration is
//! handled together in the next one, so batches grow with load.
//!
//! Only the loop's own thread runs it. Letting the transport's thread step heartbeats while the loop sleeps would gain
//! less than 10% on single reads.

pub(crate) mod commit_notices;
pub(crate) mod event;
mod lazy_wakeup;
mod nodes;
pub(crate) mod running_node;
pub(crate) mod shared;
#[cfg(test)]
pub(crate) mod tests;

use std::{sync::Arc, time::Duration};

use self::{
    event::{Event, NodeKey},
    nodes::Nodes,
    running_node::{RunningNode, Tasks},
};
use crate::{
    applier::pool::ApplierPool, clock::Clock, env::channel::Receiver, error::StopReason,
    metrics::node::NodeMetrics, writer::thread::WriterThread,
};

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

    /// Waits up to `timeout` for events, and drives each node that got one or whose timer is due. Returns the writers and
    /// appliers that received jobs.
    fn iterate(&mut self, timeout: Duration) -> Tasks {
        // 1. Receive. Client requests are only queued at first, so that a flood delays neither peers nor ticks.
        let mut next = self.events.recv_timeout(timeout).ok();
        let begin = self.clock.now();
        let mut handled = 0;
        while let Some((key, event)) = next {
            if !event.is_request() {
                handled += 1;
            }
            self.handle(key, event);
            next = if handled < self.limit { self.events.try_recv().ok() } else { None };
        }
        self.nodes.admit_requests(self.limit, &self.clock);

        // Read the clock only now: a lease must be checked against a time after its query arrived, and a node
        // that was suspended must step its leader's queued messages before its next tick.
        let now = self.clock.now();
        let due = self.nodes.due_at(now);
        for key in &due {
            self.nodes.try_update(*key, |node, tasks| Self::drive(node, now, tasks));
        }
        // Flush last, so that one write per peer carries the messages of all nodes.
        for key in &due {
            self.nodes.try_update(*key, |node, _| node.flush_messages());
        }
        self.nodes.end_iteration(&due, self.clock.now().saturating_sub(begin))
    }

    fn handle(&mut self, key: NodeKey, event: Event) {
        let nodes = &mut self.nodes;
        match event {
            // 2. Step.
            Event::Message(envelope) => nodes.try_update(key, |node, _| {
                node.on_message(&envelope);
                node.update_awaited_voters()?;
                node.driver.step(envelope, &self.clock)
            }),
            Event::Commands(commands) => nodes.queue_commands(key, &commands),
            Event::Request(request) => nodes.queue_request(key, request),
            Event::Written(report) => nodes.update(key, |node| node.driver.on_written(report)),
            Event::Applied(report) => nodes.update(key, |node| node.driver.on_applied(*report)),
            Event::Transport(report) => nodes.update(key, |node| node.on_transport_report(report)),
            Event::Control(control) => nodes.update(key, |node| node.on_control(control)),
            Event::Start(node) => nodes.insert(key, node),
            Event::Stop(reason) => nodes.stop(key, reason),
            Event::Close => self.is_closed = true,
        }
    }

    fn drive(node: &mut RunningNode, now: Duration, tasks: &mut Tasks) -> Result<(), StopReason> {
        // 3. Propose the admitted commands, and a timestamp if the state machine's deadline has come.
        node.driver.advance_log_clock(now);
        node.driver.propose();
        node.driver.propose_time_if_due(now);

        // 4. Tick, and request one read index for all queries that have arrived.
        node.update_awaited_voters()?;
        let is_tick = node.take_due_tick(now);
        if is_tick {
            node.renew_leadership_guard(now);
            node.driver.tick();
        }
        let driver = &mut node.driver;
        driver.ask_for_read_index();

        // 5. Take the `Ready`. A leader's appends need not wait for its own write (thesis §10.2.1), and the core
        //    returns committed entries only once this node has persisted them.
        driver.check_storage()?;
        if driver.raw.has_ready() {
            let mut ready = driver.raw.ready()?;
            driver.queue_messages(&mut ready.messages);
            driver.record_outcomes(&mut ready);
            driver.pass_to_applier(&mut ready);
            driver.pass_to_writer(&mut ready);

            // 6. Advance without waiting. `Event::Written` and `Event::Applied` report the results later.
            driver.advance(&ready);
        }
        driver.campaign_if_sole_voter();
        driver.begin_queries_and_snapshots(is_tick);

        // 7. Persist, send and apply. So far, the driver has only collected the jobs and messages.
        node.schedule_writes(tasks)?;
        node.send_messages(now)?;
        node.update_quiescence(is_tick, now);
        node.schedule_applies(is_tick, tasks);
        node.end_iteration(is_tick)
    }
}
