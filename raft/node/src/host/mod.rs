//! Lets many nodes share a [main loop](crate::main_loop), and connects each to its transport and its worker threads. A
//! standalone node is a host with only one node. [`Host`](crate::Host) starts the threads.
//!
//! [`Nodes`] tracks which nodes of one loop are due for a turn, and their queued requests. One node's failure does not
//! affect the others.

mod backoff;
pub(crate) mod event;
mod lazy_wakeup;
pub(crate) mod quiesce;
pub(crate) mod receiver;
pub(crate) mod relay;
pub(crate) mod running_node;
pub(crate) mod shared;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use self::{
    event::{NodeKey, OpenProposal},
    running_node::{RunningNode, Tasks},
};
use crate::{
    clock::Clock,
    driver::inputs::Request,
    error::{Component, StopReason},
    metrics::node::NodeMetrics,
};

pub(crate) struct Nodes {
    pub(crate) running: BTreeMap<NodeKey, Box<RunningNode>>,
    /// Requests taken from the channel but not yet admitted. Bounded, because they count against the senders'
    /// queue limit until they are admitted.
    requests: VecDeque<(NodeKey, Request)>,
    /// When each node next needs to tick or send a message. Quiesced nodes have no timer.
    timers: BTreeSet<(Duration, NodeKey)>,
    /// Nodes that received an event since their last `Ready`.
    touched: BTreeSet<NodeKey>,
    /// Writer and applier work created by the current iteration.
    tasks: Tasks,
    metrics: Arc<NodeMetrics>,
    /// Whether the host was dropped, so that no more nodes will start.
    is_closed: bool,
}

impl Nodes {
    pub(crate) fn new(metrics: Arc<NodeMetrics>) -> Self {
        Self {
            running: BTreeMap::new(),
            requests: VecDeque::new(),
            timers: BTreeSet::new(),
            touched: BTreeSet::new(),
            tasks: Tasks::default(),
            metrics,
            is_closed: false,
        }
    }

    pub(crate) const fn close(&mut self) {
        self.is_closed = true;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed && self.running.is_empty()
    }

    pub(crate) fn insert(&mut self, key: NodeKey, node: Box<RunningNode>) {
        self.running.insert(key, node);
        self.touched.insert(key);
    }

    /// Runs `work` on a node unless it has stopped. An error or panic stops that node.
    pub(crate) fn try_update(
        &mut self,
        key: NodeKey,
        work: impl FnOnce(&mut RunningNode, &mut Tasks) -> Result<(), StopReason>,
    ) {
        let Some(node) = self.running.get_mut(&key) else { return };
        self.touched.insert(key);
        match catch_unwind(AssertUnwindSafe(|| work(node, &mut self.tasks))) {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => self.stop(key, reason),
            Err(panic) => self.stop(key, StopReason::panicked(Component::Core, &*panic)),
        }
    }

    /// Like [`try_update`](Self::try_update), for work that returns no error.
    pub(crate) fn update(&mut self, key: NodeKey, work: impl FnOnce(&mut RunningNode)) {
        self.try_update(key, |node, _| {
            work(node);
            Ok(())
        });
    }

    /// Stops a node, unless it has stopped already.
    pub(crate) fn stop(&mut self, key: NodeKey, reason: StopReason) {
        let Some(mut node) = self.running.remove(&key) else { return };
        if let Some(due) = node.timer {
            self.timers.remove(&(due, key));
        }
        let _panic = catch_unwind(AssertUnwindSafe(|| {
            node.close(reason, &mut self.tasks);
            // Dropping a request rejects it. Drop the requests before the node, because the node's owner
            // expects every request to have an outcome once the node is dropped.
            self.requests.retain(|(other, _)| *other != key);
            drop(node);
        }));
    }

    pub(crate) fn queue_request(&mut self, key: NodeKey, request: Request) {
        self.requests.push_back((key, request));
    }

    /// Queues a batch of commands. Clients could add to it until now.
    pub(crate) fn queue_proposal(&mut self, key: NodeKey, open: &OpenProposal) {
        if let Some(proposal) = open.lock().take() {
            self.queue_request(key, Request::ProposeEach(proposal));
        }
    }

    /// Passes the oldest requests to their nodes until `limit` client calls have been admitted.
    pub(crate) fn admit_requests(
        &mut self,
        limit: usize,
        admit: impl Fn(&mut RunningNode, Request) -> Result<(), StopReason>,
    ) {
        let mut calls = 0;
        while calls < limit
            && let Some((key, request)) = self.requests.pop_front()
        {
            calls += request.calls();
            self.try_update(key, |node, _| admit(node, request));
        }
    }

    /// Gives a turn to each node that received an event or whose timer is due, and returns these nodes.
    pub(crate) fn drive_due(
        &mut self,
        now: Duration,
        take_turn: impl Fn(&mut RunningNode, &mut Tasks) -> Result<(), StopReason>,
    ) -> Vec<NodeKey> {
        for (_, key) in self.timers.iter().take_while(|(due, _)| *due <= now) {
            self.touched.insert(*key);
        }
        let due: Vec<_> = self.touched.iter().copied().collect();
        for key in &due {
            self.try_update(*key, &take_turn);
        }
        // Flush last, so that one write per peer carries the messages of all nodes.
        for key in &due {
            self.try_update(*key, |node, _| node.flush_messages());
        }
        due
    }

    /// Reschedules the `driven` nodes, records the iteration's duration `took`, and returns its tasks.
    pub(crate) fn end_iteration(&mut self, driven: &[NodeKey], took: Duration) -> Tasks {
        self.touched.clear();
        for key in driven {
            let Some(node) = self.running.get_mut(key) else { continue };
            node.update_timer(&mut self.timers);
            if node.driver.has_work() {
                self.touched.insert(*key);
            }
        }
        self.metrics.iterations.observe_duration(took);
        // Warn through only one node, and only one that has a leader: without a leader, nobody expects
        // heartbeats.
        let mut nodes = driven.iter().filter_map(|key| self.running.get(key));
        if let Some(node) = nodes.find(|node| node.driver.raw.leader().is_some()) {
            node.driver.warn_if_slow(took);
        }
        mem::take(&mut self.tasks)
    }

    /// Returns for how long the loop may wait for its next event.
    pub(crate) fn time_to_wait(&self, clock: &impl Clock) -> Duration {
        if !self.touched.is_empty() || !self.requests.is_empty() {
            return Duration::ZERO;
        }
        match self.timers.first() {
            Some((due, _)) => due.saturating_sub(clock.now()),
            None => Duration::MAX,
        }
    }
}
