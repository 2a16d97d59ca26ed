//! The data that a node shares with its handles.

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use super::{
    event::{Event, LoopSender, OpenProposal},
    lazy_wakeup::LazyWakeup,
};
use crate::{
    applier::{ApplyReport, activity::Activity},
    clock::SystemClock,
    consensus::{Bytes, NodeId, StateRole},
    driver::{Driver, inputs::Request, proposals::Proposal},
    env::{Instant, sync::Mutex},
    error::StopReason,
    health::{Conditions, event},
    leadership::guard::SharedGuard,
    metrics::{AddedSources, node::NodeMetrics},
    report::Reporter,
    request::{
        batch::Waiter,
        outcome::{Outcome, RejectionReason},
        ticket::Completion,
    },
    state_machine::extension::Checks,
    status::NodeStatus,
    util::notifier::Notifier,
};

/// Extra queue capacity reserved for events that are [sent only once](Event::is_sent_once).
const RESERVED_EVENTS: usize = 64;

pub(crate) struct Shared {
    pub(crate) id: NodeId,
    pub(crate) to_loop: LoopSender,
    pub(super) report_wakeup: LazyWakeup,
    pub(crate) requests: QueueLimit,
    /// The batch that new commands may join. Cleared when a request arrives that later commands must not
    /// overtake.
    open: Mutex<Weak<OpenProposal>>,
    max_open_commands: usize,
    /// A report with a nearer deadline wakes the loop, because the next tick might find it too late.
    near_deadline: Duration,
    pub(crate) messages: QueueLimit,
    checks: Checks,
    conditions: Conditions,
    pub(crate) clock: SystemClock,
    pub(crate) tick: Duration,
    pub(crate) election_ticks: u64,
    /// The status last published by the loop.
    status: Mutex<NodeStatus>,
    stopped: OnceLock<StopReason>,
    /// Wakes threads waiting for a status change, a leadership guard, or the node to stop.
    pub(crate) notifier: Notifier,
    /// See `HandleExt::next_leader`.
    pub(crate) leader_waiters: Mutex<Vec<Completion<()>>>,
    pub(crate) activity: Arc<Activity>,
    wants_guard: AtomicBool,
    pub(crate) metrics: Arc<NodeMetrics>,
    /// Metric sources added by the application. Created on first access to the metrics.
    pub(crate) metric_sources: OnceLock<Arc<AddedSources>>,
}

/// Limits how many events of one kind may be queued for a node.
pub(crate) struct QueueLimit {
    max: usize,
    queued: AtomicUsize,
    rejected: AtomicU64,
}

impl QueueLimit {
    const fn new(max: usize) -> Self {
        Self { max, queued: AtomicUsize::new(0), rejected: AtomicU64::new(0) }
    }

    /// Tries to reserve a queue slot, allowing `reserve` slots beyond the limit. On success, the loop later
    /// calls [`release`](Self::release) for it.
    fn acquire(&self, reserve: usize) -> bool {
        let max = self.max.saturating_add(reserve);
        let add = |queued| if queued < max { Some(queued + 1) } else { None };
        let has_room = self.queued.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if !has_room {
            self.rejected.fetch_add(1, Ordering::Relaxed);
        }
        has_room
    }

    pub(crate) fn release(&self, count: usize) {
        self.queued.fetch_sub(count, Ordering::Relaxed);
    }
}

impl Shared {
    pub(crate) fn new(
        driver: &Driver,
        activity: Arc<Activity>,
        to_loop: LoopSender,
        clock: SystemClock,
        metrics: Arc<NodeMetrics>,
    ) -> Self {
        let options = driver.options();
        Self {
            id: driver.raw.id(),
            to_loop,
            report_wakeup: LazyWakeup::default(),
            requests: QueueLimit::new(options.max_pending_requests),
            open: Mutex::default(),
            max_open_commands: options.overrides.max_events_per_iteration,
            near_deadline: options.tick.saturating_mul(2),
            messages: QueueLimit::new(options.overrides.max_pending_messages),
            checks: driver.checks(),
            conditions: driver.conditions().clone(),
            clock,
            tick: options.tick,
            election_ticks: driver.election_ticks(),
            status: Mutex::new(driver.status()),
            stopped: OnceLock::new(),
            notifier: Notifier::default(),
            leader_waiters: Mutex::default(),
            activity,
            wants_guard: AtomicBool::new(false),
            metrics,
            metric_sources: OnceLock::new(),
        }
    }

    /// Checks that the state machine recognizes a client's command, and logs the reason if it does not.
    pub(crate) fn check(&self, command: &Bytes) -> Result<(), RejectionReason> {
        let Err(error) = (self.checks.new)(command) else { return Ok(()) };
        event!(self.conditions, "command_unknown", "rejected a client's command: {error}");
        Err(RejectionReason::UnknownCommand)
    }

    /// Reserves a queue slot for a request.
    fn admit(&self) -> Result<(), RejectionReason> {
        if self.stopped.get().is_some() {
            return Err(RejectionReason::Stopped);
        }
        if self.requests.acquire(0) { Ok(()) } else { Err(RejectionReason::Busy) }
    }

    /// Sends a request to the loop, or rejects it.
    pub(crate) fn request(&self, request: Request) {
        if let Err(reason) = self.admit() {
            return self.reject(request, reason);
        }
        // Later commands must not overtake this request by joining the open batch. Reads are exempt, because
        // a query may always see later commands.
        let keeps_order = !matches!(request, Request::Read(_));
        self.to_loop.send(Event::Request(request));
        if keeps_order {
            *self.open.lock() = Weak::new();
        }
    }

    /// Adds a command to the open batch if the loop has not taken it yet, or else sends a new batch. Rejects
    /// the command if it cannot be admitted.
    pub(crate) fn propose<T: Send + 'static>(&self, command: Bytes, completion: Completion<T>) {
        if let Err(reason) = self.check(&command).and_then(|()| self.admit()) {
            return self.reject(Request::ProposeEach(self.proposal(command, completion)), reason);
        }
        let latest = self.open.lock().upgrade();
        if let Some(latest) = latest
            && let Some(proposal) = &mut *latest.lock()
            && proposal.commands.len() < self.max_open_commands
        {
            proposal.commands.push(command);
            return proposal.waiter.push(completion);
        }
        let next = Arc::new(Mutex::new(Some(self.proposal(command, completion))));
        // Hold the lock while sending, so that no other thread adds to this proposal before it is in the
        // channel.
        let mut open = self.open.lock();
        *open = Arc::downgrade(&next);
        let LoopSender { node, events } = &self.to_loop;
        let unsent = events.send_without_wakeup((*node, Event::Proposal(next)));
        // The loop may preempt this thread, so release the lock first.
        drop((open, unsent));
        events.wake_receiver();
    }

    /// Starts a batch of independent commands. The latency metric of each is measured from now.
    fn proposal<T: Send + 'static>(&self, command: Bytes, completion: Completion<T>) -> Proposal {
        let metrics = Arc::clone(&self.metrics);
        let begin = Instant::now();
        let record =
            Box::new(move |outcome: &_, count| metrics.commands.record(outcome, begin.elapsed(), count));
        Proposal { commands: vec![command], term: None, waiter: Waiter::separate(completion, record) }
    }

    /// Returns the last published leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.status.lock().core.leader
    }

    /// Rejects a request, with the last published leader as a hint.
    pub(crate) fn reject(&self, request: Request, reason: RejectionReason) {
        let leader = self.leader();
        // A stopped node is no longer the leader, whatever its last published status says.
        let is_outdated = reason == RejectionReason::Stopped && leader == Some(self.id);
        request.reject(reason, if is_outdated { None } else { leader });
    }

    /// Sends a transport event to the loop, or drops it if the queue is full.
    pub(crate) fn deliver(&self, event: Event) {
        let reserve = if event.is_sent_once() { RESERVED_EVENTS } else { 0 };
        if self.stopped.get().is_none() && self.messages.acquire(reserve) {
            self.to_loop.send(event);
        }
    }

    pub(crate) fn publish(&self, status: NodeStatus) {
        let mut published = self.status.lock();
        let must_notify = status.must_notify(&published);
        let has_new_leader = status.core.leader.is_some() && status.core.leader != published.core.leader;
        let before = std::mem::replace(&mut *published, status);
        // Release the lock first, because dropping the old status may close a snapshot file.
        drop((published, before));
        if must_notify {
            self.notifier.notify();
        }
        if has_new_leader {
            let waiters = std::mem::take(&mut *self.leader_waiters.lock());
            for waiter in waiters {
                waiter.complete(Outcome::Applied(()));
            }
        }
    }

    /// Tells the node to maintain a leadership guard while it is the leader. This is opt-in because it
    /// requires heartbeats on every tick.
    pub(crate) fn want_guard(&self) {
        self.wants_guard.store(true, Ordering::Relaxed);
    }

    pub(crate) fn wants_guard(&self) -> bool {
        self.wants_guard.load(Ordering::Relaxed)
    }

    /// Returns the leadership guard that was last published.
    pub(crate) fn guard(&self) -> Option<Arc<SharedGuard>> {
        self.status.lock().guard.clone()
    }

    /// See `HandleExt::is_idle`.
    pub(crate) fn is_idle(&self) -> bool {
        let status = self.status.lock();
        status.is_quiesced && status.failure.is_none() && self.stopped.get().is_none()
    }

    /// Returns the last published status, updated with the values that can be read outside the loop.
    pub(crate) fn status(&self) -> NodeStatus {
        let mut status = self.status.lock().clone();
        status.stopped = self.stop_reason();
        if status.stopped.is_none() {
            status.queued_requests = self.requests.queued.load(Ordering::Relaxed);
            status.queued_messages = self.messages.queued.load(Ordering::Relaxed);
        } else {
            status.core.role = StateRole::Follower;
            status.core.leader = None;
            status.core.progress.clear();
        }
        status.counters.messages_dropped = self.messages.rejected.load(Ordering::Relaxed);
        status.counters.requests_rejected += self.requests.rejected.load(Ordering::Relaxed);

        status
    }

    /// Returns the number of requests and messages that were dropped because too many were waiting.
    pub(crate) fn rejected_count(&self) -> u64 {
        self.requests.rejected.load(Ordering::Relaxed) + self.messages.rejected.load(Ordering::Relaxed)
    }

    /// Returns the applier's reporter. It records a failure immediately, because the applier notifies its
    /// clients before the loop stops the node, and they may ask for the stop reason.
    pub(crate) fn applier_reporter(self: &Arc<Self>) -> Reporter<ApplyReport> {
        let shared = Arc::clone(self);
        Arc::new(move |result| match result {
            Ok(report) if report.is_routine(shared.near_deadline) => {
                let LoopSender { node, events } = &shared.to_loop;
                shared.report_wakeup.send(events, (*node, Event::Applied(Box::new(report))));
            }
            Ok(report) => shared.to_loop.send(Event::Applied(Box::new(report))),
            Err(reason) => {
                shared.record_stopped(reason.clone());
                shared.to_loop.send(Event::Stop(reason));
            }
        })
    }

    /// Records why the node has stopped. Only the first reason is kept.
    pub(crate) fn record_stopped(&self, reason: StopReason) {
        self.stopped.get_or_init(|| reason);
        self.notifier.notify();
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped.get().is_some()
    }

    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        self.stopped.get().cloned()
    }
}
