//! The main loop: one thread that owns some nodes, and drives their [`RawNode`](crate::consensus::RawNode)s
//! from one channel.
//!
//! ```text
//!  clients ──requests──► ┌──────┐ ──messages──► transport
//!  peers ───messages───► │ loop │ ──entries───► writer  (storage)
//!  writer ───reports───► │      │ ──committed─► applier (state machine) ──responses──► clients
//!  applier ──reports───► └──────┘
//! ```
//!
//! Clients use a [`handle`](crate::handle). The loop keeps what it knows about each node in a
//! [`driver`](crate::driver). Peers are reached by a transport. Each part has the folder of its name.
//!
//! A command takes three iterations of its leader's loop:
//!
//! 1. It arrives in [`Event::Commands`], and is [proposed](Driver::propose). The next
//!    [`Ready`](Driver::handle_ready) has its entry for the writer, and the appends for the followers.
//! 2. The writer's [report](Driver::on_written) and the followers' [answers](Driver::step) arrive, and commit
//!    the entry. The next `Ready` has it for the applier, which answers the client.
//! 3. The applier's [report](Driver::on_applied) arrives.
//!
//! The loop waits for its channel. It reads the disk only for the header of a snapshot that it sends, and to
//! repeat a read that has failed on [another thread](crate::fetcher). Whatever arrives during an iteration is
//! handled together in the next one, for all nodes. So batches grow with the load: one write to each peer and
//! one sync serve all groups.

pub(crate) mod commit_notices;
pub(crate) mod event;
pub(crate) mod running_node;
pub(crate) mod shared;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use crate::{
    applier::{ApplyReport, pool::ApplierPool},
    clock::Clock,
    consensus::{Envelope, Message, StepError},
    driver::{Driver, proposals::Proposal},
    env::channel::Receiver,
    error::{Component, StopReason},
    main_loop::{
        event::{Event, NodeKey, PeerEvent, Request},
        running_node::{RunningNode, Tasks},
    },
    metrics::node::NodeMetrics,
    status::NodeStatus,
    writer::{WriteReport, thread::WriterThread},
};

pub(super) struct MainLoop<C> {
    events: Receiver<(NodeKey, Event)>,
    nodes: BTreeMap<NodeKey, Box<RunningNode>>,
    /// The requests of clients that were taken from the channel, and wait for their turn.
    requests: VecDeque<(NodeKey, Request)>,
    /// When each node needs its next tick or has to send something. A quiesced node is not in here.
    timers: BTreeSet<(Duration, NodeKey)>,
    /// The nodes for which something has happened since their last `Ready`.
    touched: BTreeSet<NodeKey>,
    /// The work for the writer and the appliers that this iteration has created.
    tasks: Tasks,
    /// The maximum number of requests in an iteration, and of other events.
    limit: usize,
    clock: C,
    is_closed: bool,
}

impl<C: Clock> MainLoop<C> {
    pub(super) fn new(events: Receiver<(NodeKey, Event)>, limit: usize, clock: C) -> Self {
        Self {
            events,
            nodes: BTreeMap::new(),
            requests: VecDeque::new(),
            timers: BTreeSet::new(),
            touched: BTreeSet::new(),
            tasks: Tasks::default(),
            limit,
            clock,
            is_closed: false,
        }
    }

    /// Runs until the host is dropped and all nodes have stopped.
    pub(super) fn run(mut self, writer: &WriterThread, appliers: &ApplierPool, metrics: &NodeMetrics) {
        while !self.is_closed || !self.nodes.is_empty() {
            let first = self.events.recv_timeout(self.time_to_wait()).ok();
            let begin = self.clock.now();
            let Tasks { writes, applies } = self.iterate(first, begin);
            writer.schedule(writes);
            appliers.schedule(applies);
            metrics.iterations.observe_duration(self.clock.now().saturating_sub(begin));
        }
    }

    fn time_to_wait(&self) -> Duration {
        if !self.touched.is_empty() || !self.requests.is_empty() {
            return Duration::ZERO;
        }
        self.timers.first().map_or(Duration::MAX, |(due, _)| due.saturating_sub(self.clock.now()))
    }

    fn iterate(&mut self, first: Option<(NodeKey, Event)>, begin: Duration) -> Tasks {
        self.receive(first);
        let mut calls = 0;
        while calls < self.limit
            && let Some((key, request)) = self.requests.pop_front()
        {
            calls += request.calls();
            self.with_node(key, |node, _, clock| {
                node.on_request(request, clock);
                Ok(())
            });
        }
        // Read the clock only after the events. A lease must be checked at a time after its query has
        // arrived. And a node that was suspended must handle the waiting messages of its leader before its
        // next tick.
        let now = self.clock.now();
        self.touched.extend(self.timers.iter().take_while(|(due, _)| *due <= now).map(|(_, key)| *key));
        let touched: Vec<_> = self.touched.iter().copied().collect();
        for key in &touched {
            self.with_node(*key, |node, tasks, _| node.run(now, tasks));
        }
        // The transport has only queued the messages so far, so that those of all nodes leave together.
        for key in &touched {
            self.with_node(*key, |node, _, _| node.flush());
        }
        self.touched.clear();
        for key in &touched {
            let Some(node) = self.nodes.get_mut(key) else { continue };
            node.update_timer(&mut self.timers);
            if node.driver.has_work() {
                self.touched.insert(*key);
            }
        }
        let mut nodes = touched.iter().filter_map(|key| self.nodes.get(key));
        if let Some(node) = nodes.find(|node| node.driver.raw.leader().is_some()) {
            node.warn_if_slow(self.clock.now().saturating_sub(begin));
        }
        mem::take(&mut self.tasks)
    }

    /// Takes events from the channel. Requests are only put aside, so that a flood of them delays neither
    /// peers nor ticks. Their number is bounded, because senders count them until they are handled.
    fn receive(&mut self, mut next: Option<(NodeKey, Event)>) {
        let mut handled = 0;
        while let Some((key, event)) = next {
            handled += usize::from(!matches!(event, Event::Request(_) | Event::Commands(_)));
            self.on_event(key, event);
            next = if handled < self.limit { self.events.try_recv().ok() } else { None };
        }
    }

    fn on_event(&mut self, key: NodeKey, event: Event) {
        match event {
            Event::Request(request) => self.requests.push_back((key, request)),
            Event::Commands(open) => {
                if let Some(proposal) = open.lock().take() {
                    self.requests.push_back((key, Request::ProposeEach(proposal)));
                }
            }
            Event::Peer(event) => self.with_node(key, |node, _, clock| node.on_peer_event(event, clock)),
            Event::Written(report) => self.update(key, |node| node.driver.on_written(report)),
            Event::Applied(report) => self.update(key, |node| node.driver.on_applied(*report)),
            Event::Control(control) => self.update(key, |node| node.on_control(control)),
            Event::Start(node) => {
                self.nodes.insert(key, node);
                self.touched.insert(key);
            }
            Event::Stop(reason) => self.with_node(key, |_, _, _| Err(reason)),
            Event::Close => self.is_closed = true,
        }
    }

    /// Does `work` with a node, unless it has stopped. An error or a panic stops that node, and the others go
    /// on.
    fn with_node(
        &mut self,
        key: NodeKey,
        work: impl FnOnce(&mut RunningNode, &mut Tasks, &C) -> Result<(), StopReason>,
    ) {
        let Some(node) = self.nodes.get_mut(&key) else { return };
        self.touched.insert(key);
        let result = catch_unwind(AssertUnwindSafe(|| work(node, &mut self.tasks, &self.clock)));
        if let Err(reason) =
            result.unwrap_or_else(|payload| Err(StopReason::panicked(Component::Core, &*payload)))
            && let Some(mut node) = self.nodes.remove(&key)
        {
            self.timers.remove(&(node.timer.unwrap_or_default(), key));
            let _panic = catch_unwind(AssertUnwindSafe(|| {
                node.close(reason, &mut self.tasks);
                // Dropping a request refuses it. The node's owner may wait for that, until the node is
                // dropped.
                self.requests.retain(|(other, _)| *other != key);
                drop(node);
            }));
        }
    }

    fn update(&mut self, key: NodeKey, work: impl FnOnce(&mut RunningNode)) {
        self.with_node(key, |node, _, _| {
            work(node);
            Ok(())
        });
    }
}

impl RunningNode {
    fn on_peer_event(&mut self, event: PeerEvent, clock: &impl Clock) -> Result<(), StopReason> {
        self.shared.messages.release(1);
        let driver = &mut self.driver;
        match event {
            PeerEvent::Message(envelope) => {
                self.quiescence.on_message(&envelope, &driver.raw);
                self.notices.on_message(&envelope, driver.raw.hard_state().commit);
                driver.step(envelope, || clock.now())?;
            }
            PeerEvent::Unreachable(node) => driver.raw.report_unreachable(node),
            PeerEvent::Down(server) => driver.report_down(self.transport.group(), server),
            PeerEvent::Snapshot(node, status) => driver.raw.report_snapshot(node, status),
        }
        Ok(())
    }

    /// Ticks the node if that is due, proposes what has arrived, and passes on the work of one `Ready`.
    fn run(&mut self, now: Duration, tasks: &mut Tasks) -> Result<(), StopReason> {
        let driver = &mut self.driver;
        if let Some(clock) = &mut driver.log_clock {
            clock.advance(now);
        }
        if self.ticker.has_missed_tick(now) {
            // More time has passed than the ticks have counted. A leader that was suspended may have been
            // replaced.
            driver.raw.expire_lease();
        }
        let is_tick = !self.quiescence.is_quiesced() && self.ticker.take_due(now);
        if is_tick {
            driver.tick(self.shared.wants_guard().then_some(now));
            driver.context.check_overload(self.shared.rejected_count());
        }
        driver.propose();
        driver.reads.ask(&mut driver.raw);
        let has_changed = driver.handle_ready()?;
        if let Some(fetcher) = driver.storage_reads.fetcher.get() {
            fetcher.release(is_tick);
        }

        if let Some(report) = self.writer.write(&mut driver.writes.jobs, tasks, &self.shared.metrics)? {
            driver.on_written(report);
        }
        self.notices.filter(&mut driver.outbox, now);
        self.send()?;
        let has_toggled = self.update_quiescence(is_tick, now);
        let driver = &mut self.driver;
        if self.applier.queue.push(&mut driver.dispatch.jobs) {
            tasks.applies.push(Arc::clone(&self.applier));
        }
        self.begin_snapshot_task();
        if is_tick {
            self.expire_stalled_requests();
        }
        if is_tick || has_changed || has_toggled {
            self.shared
                .publish(NodeStatus { is_quiesced: self.quiescence.is_quiesced(), ..self.driver.status() });
        }

        // A client that learns of a change may plan the next one from the status, so the status came first.
        let driver = &mut self.driver;
        driver.membership.settle(&driver.raw, driver.dispatch.applied, driver.writes.persisted);
        if driver.may_stop() { Err(StopReason::Requested) } else { Ok(()) }
    }
}

impl Driver {
    /// Processes a message from a peer. An invalid message is counted and otherwise ignored.
    pub(super) fn step(
        &mut self,
        mut envelope: Envelope,
        now: impl FnOnce() -> Duration,
    ) -> Result<(), StopReason> {
        self.context.counters.messages += 1;
        self.contacts.on_message(&envelope, &self.raw, self.context.now());
        if matches!(envelope.message, Message::AppendRequest { .. })
            && self.dispatch.is_backlog_full(&self.context)
        {
            return Ok(());
        }
        self.outbox.extend(self.proposals.remove_unknown(&mut envelope, &self.raw, &self.context));
        if let Some(clock) = &mut self.log_clock {
            clock.stamp_forwarded(&mut envelope, &self.raw, now);
        }
        match self.raw.step(envelope) {
            Ok(()) => {}
            Err(StepError::Storage(error)) => return Err(error.into()),
            Err(error) => self.context.on_wrong_message(&error),
        }
        Ok(())
    }

    /// Processes one tick. If the program uses leadership guards, `guard_time` is the current time.
    pub(super) fn tick(&mut self, guard_time: Option<Duration>) {
        if let Some(now) = guard_time {
            self.guards.renew(&mut self.raw, self.context.now(), now);
        }
        self.context.counters.ticks += 1;
        self.raw.tick();
        self.check_timeouts();
    }

    /// Proposes the commands that have arrived.
    pub(super) fn propose(&mut self) {
        self.proposals.check_pause(&self.raw, self.context.now());
        while let Some(Proposal { mut commands, waiter, .. }) =
            self.proposals.next(&self.raw, &mut self.context)
        {
            if let Some(clock) = &mut self.log_clock {
                for command in &mut commands {
                    clock.stamp(command, &self.raw);
                }
            }
            let proposed = self.raw.propose_all(commands);
            self.proposals.on_proposed(proposed, waiter, &self.raw, self.context.now());
        }
    }

    /// Turns the next `Ready` into messages and jobs, and then creates the jobs that had to wait for those.
    /// Returns whether the leader, the membership or the leadership guard has changed.
    pub(super) fn handle_ready(&mut self) -> Result<bool, StopReason> {
        if let Some(reason) = self.storage_reads.failure.get() {
            return Err(reason.clone());
        }
        let has_changed = self.raw.has_ready() && self.take_ready()?;
        let awaits_restore = self.snapshots.compaction.awaits_restore(self.dispatch.last.index);
        self.reads.dispatch(&mut self.dispatch, &self.raw, awaits_restore);
        self.snapshots.begin_if_due(&self.raw, &mut self.dispatch, &self.context);
        self.proposals.check_pause(&self.raw, self.context.now());
        Ok(has_changed)
    }

    fn take_ready(&mut self) -> Result<bool, StopReason> {
        let mut ready = self.raw.ready()?;
        let leader = self.raw.leader();
        let now = self.context.now();
        self.context.counters.readys += 1;

        // 1. Messages. A leader's appends leave before it has written their entries (thesis §10.2.1).
        self.outbox.append(&mut ready.messages);
        self.hide_applied_if_unfit();

        // 2. What has become of the leadership, and of the requests that are in progress.
        let mut has_changed = ready.leadership.is_some() || !ready.conf_changes.is_empty();
        if let Some(leadership) = ready.leadership {
            self.on_leadership(leadership);
        }
        if let Some(clock) = &mut self.log_clock {
            clock.on_ready(&ready);
        }
        self.membership.on_ready(&ready, &self.raw, &self.context);
        for forward in ready.forwards.drain(..) {
            self.proposals.pending.on_forward(forward, leader, now);
        }
        for transfer in ready.transfers.drain(..) {
            self.transfers.on_end(transfer, leader);
        }
        for read in ready.reads.drain(..) {
            has_changed |= self.guards.on_read(read, self.dispatch.applied, self.raw.hard_state().commit);
            self.membership.on_read(read);
            self.transfers.on_read(read);
            self.reads.on_read(read);
        }

        // 3. For the applier: a snapshot or committed entries. They are durable already, so they need not
        //    wait for step 4.
        if let Some(snapshot) = ready.restore.take() {
            self.proposals.pending.on_restored(snapshot.last, leader, now);
            self.dispatch.restore(*snapshot, &self.context);
        }
        if !ready.committed_entries.is_empty() {
            let entries = mem::take(&mut ready.committed_entries);
            let waiters = self.proposals.on_committed(&entries, &self.raw, now);
            let bytes = entries.iter().map(|run| run.bytes() as u64).sum();
            self.dispatch.apply(entries, waiters);
            self.snapshots.compaction.on_dispatched(self.dispatch.last.index, bytes);
        }
        self.dispatch.count_backlog(&ready, self.raw.hard_state().commit);

        // 4. For the writer: a snapshot, new entries and the hard state. The node goes on without waiting for
        //    it.
        self.raw.advance_append_async(&ready);
        if let Some(snapshot) = &ready.snapshot {
            self.snapshots.on_received(snapshot, &self.context);
        }
        self.writes.write(ready);
        // A `Ready` that has nothing to wait for is done at once.
        self.on_persisted(0);
        Ok(has_changed)
    }

    /// Processes a report of the writer.
    pub(super) fn on_written(&mut self, mut report: WriteReport) {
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
    pub(super) fn on_applied(&mut self, report: ApplyReport) {
        if let Some(index) = report.applied {
            self.raw.advance_apply_to(index);
        }
        self.record_applied(report);
    }
}

#[cfg(test)]
pub(super) mod tests;
