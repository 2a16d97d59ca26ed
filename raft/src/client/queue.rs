//! The queue that owns all requests of a handle and its clones: commands, reads and watches.
//!
//! The queue sends and repeats a request until that has ended, or its caller has dropped it. So progress
//! never depends on how the caller waits. Each request goes through these steps:
//!
//! 1. It is **ready**, and waits for room, or until a [batch is due](crate::protocol::is_batch_due).
//! 2. It is **in flight**, alone or in a batch.
//! 3. It ends. Or it is **paused**, if there was no result and another attempt may get one. All paused
//!    requests share one pause, which also ends when a leader is elected. Then they are ready again.
//!
//! Two tables decide what to send, and what a response means: the [session](super::session) for commands,
//! which must take effect only once, and [that of reads](super::read_table). This file has the lock, the
//! backoff and the timer for both. No thread runs the queue: the thread that has changed it sends what is
//! due.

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
        sync::{Mutex, MutexGuard, unlocked},
        thread_role::ThreadRole,
    },
    node::{Outcome, RefusalReason, Ticket, WakeUp},
    protocol::Replies,
    sessions::{SessionCommand, SessionOptions},
    task::wake_after,
    util::{
        backoff::Backoff,
        latch::{Latch, LatchGuard},
    },
};

/// The first pause if the leader may be transferring its leadership, which takes only two flushes and a few
/// messages.
const TRANSFER_PAUSE: Duration = Duration::from_millis(2);

/// How often a confirmed leader may make the paused requests ready before their pause has ended. A server may
/// refuse them although it knows a leader, so without a limit, there would be no pause between the attempts.
const EARLY_RETRIES_MAX: u8 = 3;

/// How long dropping a [`CloseBarrier`] waits for a cluster that does not answer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The way to a group: through a replica in this process, or to another server.
pub(super) trait Route: Send + Sync {
    /// Proposes encoded [`SessionCommand`]s. Does not wait.
    ///
    /// An error must be [`CallError::Unknown`] unless none of them will ever be applied, because they may be
    /// sent in another session then.
    fn propose(&self, commands: Vec<Bytes>, attempt: Attempt, on_replies: OnReplies);

    /// Has a replica serve reads. Does not wait.
    fn read(self: Arc<Self>, batch: Arc<ReadBatch>, on_outcomes: OnOutcomes);

    /// Returns a ticket that is applied as soon as a quorum has confirmed or elected a leader, or when no
    /// server is left to ask.
    fn await_leader(&self) -> Ticket<()>;

    /// Returns whether the same command may be accepted later, after it was refused with this error.
    fn is_retryable(&self, error: &CallError) -> bool;
}

pub(super) type OnReplies = Box<dyn FnOnce(Result<Replies, CallError>) + Send>;

/// Gets the outcomes of the first reads of a batch. The others have not run.
pub(super) type OnOutcomes = Box<dyn FnOnce(Vec<ReadOutcome>) + Send>;

/// Sends requests to one group until they have ended.
pub(super) struct RequestQueue {
    route: Arc<dyn Route>,
    /// See [`CloseBarrier`].
    barrier: Weak<LatchGuard>,
    pub(super) state: Mutex<QueueState>,
}

pub(super) struct QueueState {
    pub(super) session: SessionState,
    pub(super) reads: ReadTable,
    pub(super) pause: Pause,
    /// Whether a thread is sending. Only one does, so that the commands keep their order, and so that a
    /// request which fails at once does not send the next one recursively.
    is_sending: bool,
    /// The earliest time for which the timer is set.
    timer: Option<Instant>,
}

/// Decides when the paused requests are ready again.
#[derive(Default)]
pub(super) struct Pause {
    backoff: Backoff,
    /// `None` between two pauses.
    pub(super) end: Option<Instant>,
    awaits_leader: bool,
    /// See [`EARLY_RETRIES_MAX`].
    early_retries: u8,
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
        Arc::new(Self { route, barrier: token.map(Arc::downgrade).unwrap_or_default(), state })
    }

    /// Sends the requests that are due, closes the session if it is no longer used, and sets the timer. Call
    /// this after each change of the state.
    pub(super) fn send_due(self: &Arc<Self>, mut state: MutexGuard<'_, QueueState>) {
        while let Some(caller) = state.session.unblock_window() {
            unlocked(&mut state, || drop(caller));
        }
        if !state.is_sending {
            state.is_sending = true;
            while self.send_commands(&mut state) || self.send_reads(&mut state) {}
            state.is_sending = false;
        }
        if let Some(id) = state.session.take_unused() {
            // If this is lost, the session ends after its timeout.
            let close = vec![SessionCommand::Close(id).encode()];
            let barrier = self.barrier.upgrade();
            unlocked(&mut state, || self.route.propose(close, Attempt::First, Box::new(|_| drop(barrier))));
        }
        // A thread that is sending sets the timer when it has finished.
        if !state.is_sending
            && let Some(time) = state.next_timer()
        {
            drop(state);
            let queue = Arc::clone(self);
            wake_after(time - Instant::now(), move || queue.on_timer(time));
        }
    }

    /// Sends the next batch of commands. Returns whether one was due.
    fn send_commands(self: &Arc<Self>, state: &mut MutexGuard<'_, QueueState>) -> bool {
        let Some((batch, commands)) = state.session.take_batch() else { return false };
        let attempt = batch.attempt;
        let queue = Arc::clone(self);
        let on_replies = move |outcome| queue.on_replies(&batch, outcome);
        unlocked(state, || self.route.propose(commands, attempt, Box::new(on_replies)));
        true
    }

    /// Sends the next batch of reads. Returns whether one was due.
    fn send_reads(self: &Arc<Self>, state: &mut MutexGuard<'_, QueueState>) -> bool {
        let Some(batch) = state.reads.take_batch().map(Arc::new) else { return false };
        let queue = Arc::clone(self);
        let sent = Arc::clone(&batch);
        let on_outcomes = Box::new(move |outcomes| queue.on_read_outcomes(&sent, outcomes));
        unlocked(state, || Arc::clone(&self.route).read(batch, on_outcomes));
        true
    }

    fn on_replies(self: &Arc<Self>, batch: &CommandBatch, outcome: Result<Replies, CallError>) {
        let error = outcome.as_ref().err();
        let is_retryable = error.is_some_and(|error| self.route.is_retryable(error));
        let awaits_leader = error.is_some_and(needs_new_leader);
        let mut state = self.state.lock();
        if outcome.as_ref().is_ok_and(|replies| replies.iter().any(Option::is_some)) {
            state.reset_backoff();
        }
        if batch.attempt == Attempt::First && state.pause.end.is_none() && error.is_some_and(may_transfer) {
            state.pause.backoff.restart_at(TRANSFER_PAUSE);
        }
        let callers = state.session.on_outcome(batch, outcome, is_retryable);
        self.end_attempt(state, callers, awaits_leader);
    }

    fn on_read_outcomes(self: &Arc<Self>, batch: &ReadBatch, outcomes: Vec<ReadOutcome>) {
        let mut state = self.state.lock();
        let awaits_leader = match outcomes.first() {
            Some(ReadOutcome::Retry(error)) => batch.prefers_leader() && needs_new_leader(error),
            Some(ReadOutcome::Answered(_)) => {
                state.reset_backoff();
                false
            }
            Some(ReadOutcome::Failed(_)) | None => false,
        };
        let ended = state.reads.on_outcomes(batch, outcomes);
        let callers = unlocked(&mut state, || ended.into_iter().filter_map(EndedRead::fill).collect());
        self.end_attempt(state, callers, awaits_leader);
    }

    /// Wakes the callers whose requests have ended. If the attempt has failed because the group
    /// `needs_leader`, also waits for an election, which ends the pause early.
    fn end_attempt(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, QueueState>,
        callers: Vec<WakeUp>,
        needs_leader: bool,
    ) {
        let pause = &mut state.pause;
        let asks = needs_leader && !pause.awaits_leader && pause.early_retries < EARLY_RETRIES_MAX;
        pause.awaits_leader |= asks;
        self.send_due(state);
        // All tickets are filled before any thread is woken, so a caller that waits for many results finds
        // all of them.
        drop(callers);
        if asks {
            let queue = Arc::downgrade(self);
            self.route.await_leader().on_done(move |elected| {
                if let Some(queue) = queue.upgrade() {
                    queue.on_leader(&elected);
                }
            });
        }
    }

    pub(super) fn on_leader(self: &Arc<Self>, elected: &Outcome<()>) {
        let mut state = self.state.lock();
        state.pause.awaits_leader = false;
        if *elected == Outcome::Applied(()) {
            state.pause.early_retries += 1;
            state.resume();
            self.send_due(state);
        }
    }

    fn on_timer(self: &Arc<Self>, time: Instant) {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.timer == Some(time) {
            state.timer = None;
        }
        if now < time {
            // The system cannot start the timer's thread. The next change of the queue tries again.
            return;
        }
        if state.pause.end.is_some_and(|end| end <= now) {
            state.pause.end = None;
            state.pause.early_retries = 0;
            state.resume();
        }
        self.send_due(state);
    }
}

impl QueueState {
    fn has_paused(&self) -> bool {
        self.session.has_paused() || self.reads.has_paused()
    }

    /// Begins again with the shortest pause, unless a request is paused.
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

    /// Begins a pause if requests need one. Returns the time for which the timer must be set, unless it is
    /// already set for that or an earlier time.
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
        || error.refusal_reason() == Some(RefusalReason::NoLeader)
        || may_transfer(error)
}

/// Returns whether the leader may be transferring its leadership. A follower does not learn why its leader
/// has refused a command.
fn may_transfer(error: &CallError) -> bool {
    use RefusalReason::{RefusedByLeader, TransferringLeadership};
    matches!(error.refusal_reason(), Some(TransferringLeadership | RefusedByLeader))
}

/// When this is dropped, it waits until the cluster has answered the requests that close its sessions.
/// Without it, a process that exits right after its last call would leave its sessions open.
pub(super) struct CloseBarrier {
    /// Each of these requests holds a reference.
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
        // A closure of the user may own a client, and be dropped by a thread of its node.
        if !ThreadRole::is_any() {
            self.ended.wait(CLOSE_TIMEOUT);
        }
    }
}
