//! The queue that owns all requests of a handle and its clones: commands, reads and watches.
//!
//! The queue sends and retries a request until it completes or its caller drops it, so progress never depends
//! on how the caller waits. Each request goes through these states:
//!
//! 1. **Ready**: waiting for space in the window, or until a [batch is due](crate::protocol::is_batch_due).
//! 2. **In flight**: sent individually or in a batch.
//! 3. Completed, or **paused** if the attempt failed and is retryable. All paused requests share one backoff,
//!    and become ready again when it expires or a leader is elected.
//!
//! Two tables decide what to send and how to interpret responses: the [session](super::session) for commands,
//! which need exactly-once semantics, and the [read table](super::read_table). This module provides the lock,
//! backoff and timer for both. The queue has no thread of its own: whichever thread modifies it sends the
//! requests that are due.
//!
//! # Locking
//! [`QueueState`] makes all decisions under the lock. [`RequestQueue`] executes them after releasing it,
//! because a [`Route`] may invoke a callback synchronously. Each event handler is a single call to
//! [`update`](RequestQueue::update).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;

use super::{
    connection::Attempt,
    read_table::{EndedRead, ReadBatch, ReadOutcome, ReadTable},
    session::{CommandBatch, SessionState},
};
use crate::{
    client::CallError,
    env::{
        Instant,
        sync::{Mutex, unlocked},
        thread_role::ThreadRole,
    },
    node::RejectionReason,
    protocol::Replies,
    sessions::{SessionCommand, SessionOptions},
    task::{TimerGuard, sleep},
    util::{
        backoff::Backoff,
        latch::{Latch, LatchGuard},
        oneshot::{self, WakeUp},
    },
};

/// Initial backoff during a possible leadership transfer, which takes only two fsyncs and a few messages.
const TRANSFER_PAUSE: Duration = Duration::from_millis(2);

/// Maximum number of times that a confirmed leader may trigger a retry before the backoff expires. A server
/// may reject requests even though it knows a leader, so without this limit the client would retry in a tight
/// loop.
const EARLY_RETRIES_MAX: u8 = 3;

/// How long dropping a [`CloseBarrier`] waits for an unresponsive cluster.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delivers requests to a group, through either a local replica or another server.
pub(super) trait Route: Send + Sync {
    /// Proposes encoded [`SessionCommand`]s. Does not block.
    ///
    /// The error must be [`CallError::Unknown`] if any of the commands might ever be applied, because after
    /// any other error they may be retried in a different session.
    fn propose(&self, commands: Vec<Bytes>, attempt: Attempt, on_replies: OnReplies);

    /// Sends a batch of reads to a replica. Does not block.
    fn read(self: Arc<Self>, batch: Arc<ReadBatch>, on_outcomes: OnOutcomes);

    /// Signals `on_leader` as soon as a quorum confirms or elects a leader, or when no server is left to ask.
    /// Drops it if the wait fails. Does not block.
    fn await_leader(&self, on_leader: oneshot::Sender<()>);

    /// Returns whether a command rejected with this error may succeed on retry.
    fn is_retryable(&self, error: &CallError) -> bool;
}

pub(super) type OnReplies = Box<dyn FnOnce(Result<Replies, CallError>) + Send>;

/// Receives the outcomes for a prefix of a read batch. The remaining reads were not executed.
pub(super) type OnOutcomes = Box<dyn FnOnce(Vec<ReadOutcome>) + Send>;

/// Sends requests to one group and retries them until they complete.
pub(super) struct RequestQueue {
    route: Arc<dyn Route>,
    /// See [`CloseBarrier`].
    barrier: Weak<LatchGuard>,
    state: Mutex<QueueState>,
    /// Retries depend on the timer thread.
    _timer: TimerGuard,
}

pub(super) struct QueueState {
    pub(super) session: SessionState,
    pub(super) reads: ReadTable,
    pub(super) pause: Pause,
    /// Whether a thread is sending. Allowing only one sender keeps commands in order, and prevents recursion
    /// when a request fails synchronously.
    is_sending: bool,
    /// The earliest pending timer deadline.
    timer: Option<Instant>,
}

/// Backoff state shared by all paused requests.
#[derive(Default)]
pub(super) struct Pause {
    backoff: Backoff,
    /// When the backoff expires, or `None` if the queue is not backing off.
    pub(super) end: Option<Instant>,
    awaits_leader: bool,
    /// See [`EARLY_RETRIES_MAX`].
    early_retries: u8,
}

/// Work that must be done after releasing the lock.
enum Action {
    WakeCaller(WakeUp),
    SendCommands(CommandBatch, Vec<Bytes>),
    SendReads(ReadBatch),
}

impl RequestQueue {
    pub(super) fn new(
        route: Arc<dyn Route>,
        options: SessionOptions,
        barrier: Option<&CloseBarrier>,
    ) -> Arc<Self> {
        let state = Mutex::new(QueueState {
            session: SessionState::new(options),
            reads: ReadTable::default(),
            pause: Pause::default(),
            is_sending: false,
            timer: None,
        });
        let token = barrier.and_then(|barrier| barrier.token.as_ref());
        Arc::new(Self {
            route,
            barrier: token.map(Arc::downgrade).unwrap_or_default(),
            state,
            _timer: TimerGuard::new(),
        })
    }

    /// Applies `change` to the state, and then does all work that has become due. The result of `change` is
    /// returned after the lock is released, so it may own values whose drop runs application code.
    pub(super) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut QueueState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let mut timer = None;
        // A thread that is already sending will see the change.
        if !state.is_sending {
            state.is_sending = true;
            while let Some(action) = state.next_action() {
                unlocked(&mut state, || self.execute(action));
            }
            state.is_sending = false;
            timer = state.next_timer();
        }
        // Close the session on this thread, because the caller may drop the `CloseBarrier` next.
        let unused_session = state.session.take_unused();
        let barrier = if unused_session.is_some() { self.barrier.upgrade() } else { None };
        drop(state);

        if let Some(id) = unused_session {
            // If this request is lost, the session expires.
            let close = vec![SessionCommand::Close(id).encode()];
            self.route.propose(close, Attempt::First, Box::new(|_| drop(barrier)));
        }
        if let Some(time) = timer {
            let queue = Arc::clone(self);
            sleep(time - Instant::now()).on_done(move || queue.on_timer(time));
        }
        result
    }

    fn execute(self: &Arc<Self>, action: Action) {
        let queue = Arc::clone(self);
        match action {
            Action::WakeCaller(caller) => drop(caller),
            Action::SendCommands(batch, commands) => {
                let attempt = batch.attempt;
                self.route.propose(
                    commands,
                    attempt,
                    Box::new(move |outcome| queue.on_replies(&batch, outcome)),
                );
            }
            Action::SendReads(batch) => {
                let batch = Arc::new(batch);
                let sent = Arc::clone(&batch);
                Arc::clone(&self.route)
                    .read(batch, Box::new(move |outcomes| queue.on_read_outcomes(&sent, outcomes)));
            }
        }
    }

    fn on_replies(self: &Arc<Self>, batch: &CommandBatch, outcome: Result<Replies, CallError>) {
        let is_retryable = outcome.as_ref().is_err_and(|error| self.route.is_retryable(error));
        let needs_leader = outcome.as_ref().is_err_and(needs_new_leader);
        let callers = self.update(|state| state.on_replies(batch, outcome, is_retryable));
        // Dropping wakes the callers. All results are sent by now, so a caller waiting on several sees all
        // of its results at once.
        drop(callers);
        if needs_leader {
            self.await_leader();
        }
    }

    fn on_read_outcomes(self: &Arc<Self>, batch: &ReadBatch, outcomes: Vec<ReadOutcome>) {
        let needs_leader =
            matches!(outcomes.first(), Some(ReadOutcome::Retry(error)) if needs_new_leader(error));
        let ended = self.update(|state| state.on_read_outcomes(batch, outcomes));
        let callers: Vec<WakeUp> = ended.into_iter().filter_map(EndedRead::fill).collect();
        drop(callers);
        if needs_leader && batch.prefers_leader() {
            self.await_leader();
        }
    }

    /// Arranges for the next election to end the backoff early.
    fn await_leader(self: &Arc<Self>) {
        if !self.update(QueueState::begin_leader_wait) {
            return;
        }
        let queue = Arc::downgrade(self);
        let (on_leader, elected) = oneshot::channel();
        self.route.await_leader(on_leader);
        elected.on_done(move |elected| {
            if let Some(queue) = queue.upgrade() {
                queue.on_leader(elected.is_some());
            }
        });
    }

    pub(super) fn on_leader(self: &Arc<Self>, is_elected: bool) {
        self.update(|state| state.end_leader_wait(is_elected));
    }

    fn on_timer(self: &Arc<Self>, time: Instant) {
        self.update(|state| state.on_timer(time));
    }
}

impl QueueState {
    fn next_action(&mut self) -> Option<Action> {
        if let Some(caller) = self.session.unblock_window() {
            return Some(Action::WakeCaller(caller));
        }
        if let Some((batch, commands)) = self.session.take_batch() {
            return Some(Action::SendCommands(batch, commands));
        }
        self.reads.take_batch().map(Action::SendReads)
    }

    /// Returns the callers whose commands have completed.
    fn on_replies(
        &mut self,
        batch: &CommandBatch,
        outcome: Result<Replies, CallError>,
        is_retryable: bool,
    ) -> Vec<WakeUp> {
        if outcome.as_ref().is_ok_and(|replies| replies.iter().any(Option::is_some)) {
            self.reset_backoff();
        }
        let is_first_failure = batch.attempt == Attempt::First && self.pause.end.is_none();
        if is_first_failure && outcome.as_ref().is_err_and(may_transfer) {
            self.pause.backoff.restart_at(TRANSFER_PAUSE);
        }
        self.session.on_outcome(batch, outcome, is_retryable)
    }

    fn on_read_outcomes(&mut self, batch: &ReadBatch, outcomes: Vec<ReadOutcome>) -> Vec<EndedRead> {
        if matches!(outcomes.first(), Some(ReadOutcome::Answered(_))) {
            self.reset_backoff();
        }
        self.reads.on_outcomes(batch, outcomes)
    }

    /// Returns `false` if the queue is already waiting for a leader or has used up its early retries.
    fn begin_leader_wait(&mut self) -> bool {
        if self.pause.awaits_leader || self.pause.early_retries >= EARLY_RETRIES_MAX {
            return false;
        }
        self.pause.awaits_leader = true;
        true
    }

    fn end_leader_wait(&mut self, is_elected: bool) {
        self.pause.awaits_leader = false;
        if is_elected {
            self.pause.early_retries += 1;
            self.resume();
        }
    }

    fn on_timer(&mut self, time: Instant) {
        if self.timer == Some(time) {
            self.timer = None;
        }
        if self.pause.end.is_some_and(|end| end <= Instant::now()) {
            self.pause.end = None;
            self.pause.early_retries = 0;
            self.resume();
        }
    }

    fn has_paused(&self) -> bool {
        self.session.has_paused() || self.reads.has_paused()
    }

    /// Resets the backoff to its minimum, unless a request is paused.
    pub(super) fn reset_backoff(&mut self) {
        if !self.has_paused() {
            self.pause.backoff.reset();
            self.pause.early_retries = 0;
        }
    }

    /// Makes the paused requests ready.
    fn resume(&mut self) {
        self.session.resume();
        self.reads.resume();
    }

    /// Starts a backoff if any request needs one. Returns the deadline to set the timer for, or `None` if no
    /// new timer is needed.
    fn next_timer(&mut self) -> Option<Instant> {
        if self.pause.end.is_none() && self.has_paused() {
            self.pause.end = Some(Instant::now() + self.pause.backoff.next());
        }
        let next = [self.pause.end, self.reads.batch_deadline].into_iter().flatten().min()?;
        if self.timer.is_some_and(|timer| timer <= next) {
            return None;
        }
        self.timer = Some(next);
        self.timer
    }
}

/// Returns whether an attempt may have failed because the leader is changing.
fn needs_new_leader(error: &CallError) -> bool {
    *error == CallError::UNANSWERED
        || error.rejection_reason() == Some(RejectionReason::NoLeader)
        || may_transfer(error)
}

/// Returns whether the error may be due to a leadership transfer. A follower is not told why the leader
/// rejected a command.
fn may_transfer(error: &CallError) -> bool {
    use RejectionReason::{RejectedByLeader, TransferringLeadership};
    matches!(error.rejection_reason(), Some(TransferringLeadership | RejectedByLeader))
}

/// Blocks on drop until the cluster has acknowledged closing the client's sessions. Otherwise, a process that
/// exits right after its last call would leave its sessions open.
pub(super) struct CloseBarrier {
    /// Each in-flight close request holds a reference.
    token: Option<Arc<LatchGuard>>,
    ended: Latch,
}

impl CloseBarrier {
    pub(super) fn new() -> Self {
        let (token, ended) = LatchGuard::new();
        Self { token: Some(Arc::new(token)), ended }
    }
}

impl Drop for CloseBarrier {
    fn drop(&mut self) {
        self.token = None;
        // Never block a node's thread, which may drop an application closure that owns a client.
        if !ThreadRole::is_any() {
            self.ended.wait(CLOSE_TIMEOUT);
        }
    }
}
