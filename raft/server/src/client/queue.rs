//! The queue that owns all requests of a handle and its clones: commands, reads and watches.
//!
//! The queue sends and retries a request until it completes or its caller drops it, so progress never depends
//! on how the caller waits. Each request goes through these states:
//!
//! 1. **Held**, if its handle is [ordered](super::fifo): waiting for earlier requests of that handle.
//! 2. **Ready**: waiting for space in the window, or until a [batch is due](crate::protocol::is_batch_due).
//! 3. **In flight**: sent individually or in a batch.
//! 4. Completed, or **paused** until the backoff ends if the [policy](super::retry) is to retry it.
//!
//! Two tables decide what to send and how to interpret responses: the [session](super::session) for commands,
//! which need exactly-once semantics, and the [read table](super::read_table). This module provides the lock
//! and the timer for both. The queue has no thread of its own: whichever thread modifies it sends the
//! requests that are due.
//!
//! [`QueueState`] makes all decisions under the lock. [`RequestQueue`] executes them after releasing it,
//! because a [`Route`] may invoke a callback synchronously. Each event handler is a single call to
//! [`update`](RequestQueue::update).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;

use super::{
    connection::{Attempt, Preference},
    error::CallError,
    failure::Failure,
    fifo::{FifoId, FifoTable, Released, RequestKind},
    read_table::{EndedRead, ReadOutcome, ReadReceiver, ReadTable},
    retry::SharedBackoff,
    route::{Answers, ReadBatch, ReadRequest, Route},
    session::{Command, CommandBatch, CommandId, CommandResult, SessionState},
    watermark::{OpenRead, ReadWatermark},
};
use crate::{
    env::{
        Instant,
        sync::{Mutex, MutexGuard, unlocked},
        thread_role::ThreadRole,
    },
    protocol::Replies,
    sessions::{SessionCommand, SessionOptions, SessionResponse},
    task::{InlineTask, TimerGuard, sleep},
    util::{
        latch::{Latch, LatchGuard},
        oneshot::{self, WakeUp},
    },
};

/// How long dropping a [`CloseBarrier`] waits for an unresponsive cluster.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type CommandReceiver = oneshot::Receiver<CommandResult>;

/// Sends requests to one group and retries them until they complete.
pub(super) struct RequestQueue {
    pub(super) route: Arc<dyn Route>,
    watermark: ReadWatermark,
    /// See [`CloseBarrier`].
    barrier: Weak<LatchGuard>,
    state: Mutex<QueueState>,
    /// Retries depend on the timer thread.
    _timer: TimerGuard,
}

pub(super) struct QueueState {
    pub(super) session: SessionState,
    pub(super) reads: ReadTable,
    fifos: FifoTable,
    pub(super) backoff: SharedBackoff,
    /// The last number given to a request or a FIFO.
    last_number: u64,
    /// The number of the last request that no earlier command may follow.
    last_in_order: u64,
    /// Whether a thread is sending. Allowing only one sender keeps commands in order, and prevents recursion
    /// when a request fails synchronously.
    is_sending: bool,
    /// The earliest pending timer deadline.
    timer: Option<Instant>,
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
            fifos: FifoTable::default(),
            backoff: SharedBackoff::default(),
            last_number: 0,
            last_in_order: 0,
            is_sending: false,
            timer: None,
        });
        let token = barrier.and_then(|barrier| barrier.token.as_ref());
        Arc::new(Self {
            route,
            watermark: ReadWatermark::default(),
            barrier: token.map(Arc::downgrade).unwrap_or_default(),
            state,
            _timer: TimerGuard::new(),
        })
    }

    /// Fails if blocking would deadlock, because the current thread runs the group's local replica.
    pub(super) fn check_may_wait(&self, was_sent: bool) -> Result<(), CallError> {
        if self.route.would_deadlock() { Err(CallError::WouldDeadlock { was_sent }) } else { Ok(()) }
    }

    pub(super) fn new_fifo(&self) -> FifoId {
        FifoId(self.state.lock().assign_number())
    }

    pub(super) fn push_command(self: &Arc<Self>, mut command: Command) -> (CommandId, CommandReceiver) {
        self.update(|state| {
            command.id.number = state.assign_number();
            (command.id.clone(), state.push_command(command))
        })
    }

    /// Enqueues a rejected command again, unless it would then follow a later request.
    pub(super) fn retry_command(self: &Arc<Self>, command: Command) -> Option<CommandReceiver> {
        self.update(|state| {
            if command.id.number == state.last_in_order { Some(state.push_command(command)) } else { None }
        })
    }

    /// Returns the read's number, and the receiver for its result.
    pub(super) fn push_read(self: &Arc<Self>, request: ReadRequest) -> (u64, ReadReceiver) {
        let mode = self.route.mode(&request);
        let request = Arc::new(request);
        self.update(|state| {
            if state.reads.is_empty() {
                state.reset_backoff();
            }
            let number = state.assign_number();
            if let Some(fifo) = request.fifo {
                state.last_in_order = number;
                state.fifos.push(
                    fifo,
                    number,
                    if request.waits { RequestKind::Watch } else { RequestKind::Read },
                );
            }
            (number, state.reads.push(number, request, mode))
        })
    }

    pub(super) fn cancel_read(self: &Arc<Self>, number: u64) {
        if let Some(task) = self.update(|state| state.reads.remove(number)).and_then(|read| read.task) {
            task.cancel();
        }
    }

    /// Applies `change` to the state, and then does all work that has become due. The result of `change` is
    /// returned after the lock is released, so it may own values whose drop runs application code.
    pub(super) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut QueueState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.do_due_work(state);
        result
    }

    fn do_due_work(self: &Arc<Self>, mut state: MutexGuard<'_, QueueState>) {
        let mut timer = None;
        state.release_held();
        // A thread that is already sending will see the change.
        if !state.is_sending {
            state.is_sending = true;
            loop {
                if let Some(caller) = state.step_aside() {
                    unlocked(&mut state, || drop(caller));
                } else if let Some((batch, commands)) = state.session.take_batch() {
                    unlocked(&mut state, || self.send_commands(batch, commands));
                } else if let Some(batch) = state.reads.take_batch() {
                    let number = batch.reads[0].0;
                    let task = unlocked(&mut state, || self.send_reads(batch));
                    state.reads.on_sent(number, task);
                } else {
                    break;
                }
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
            sleep(time - Instant::now()).on_done(move || queue.update(|state| state.on_timer(time)));
        }
    }

    fn send_commands(self: &Arc<Self>, batch: CommandBatch, commands: Vec<Bytes>) {
        let queue = Arc::clone(self);
        self.route.propose(
            commands,
            batch.attempt,
            Box::new(move |outcome| queue.on_replies(&batch, outcome)),
        );
    }

    fn on_replies(self: &Arc<Self>, batch: &CommandBatch, outcome: Result<Replies, Failure>) {
        if outcome.iter().flatten().flatten().any(SessionResponse::was_applied) {
            self.watermark.record_write();
        }
        let needs_leader = outcome.as_ref().is_err_and(Failure::needs_new_leader);
        let callers = self.update(|state| {
            match &outcome {
                Ok(replies) if replies.iter().any(Option::is_some) => state.reset_backoff(),
                Ok(_) => {}
                Err(failure) => state.backoff.on_failure(batch.attempt, failure),
            }
            state.session.on_outcome(batch, outcome)
        });
        // Dropping wakes the callers. All results are sent by now, so a caller waiting on several sees all
        // of its results at once.
        drop(callers);
        if needs_leader {
            self.await_leader();
        }
    }

    fn send_reads(self: &Arc<Self>, mut batch: ReadBatch) -> Option<Arc<InlineTask>> {
        let open = self.watermark.begin(batch.options.consistency);
        batch.options.consistency = open.consistency;
        if batch.first().waits {
            let queue = Arc::clone(self);
            let number = batch.reads[0].0;
            batch.on_waiting = Some(Box::new(move || queue.state.lock().reads.on_unchanged(number)));
        }
        let queue = Arc::clone(self);
        let batch = Arc::new(batch);
        self.route.read(Arc::clone(&batch), Box::new(move |answers| queue.on_answers(&batch, &open, answers)))
    }

    fn on_answers(self: &Arc<Self>, batch: &ReadBatch, open: &OpenRead, answers: Answers) {
        if let Some(index) = answers.index {
            self.watermark.end(open, index);
        }
        let is_answered = matches!(answers.results.first(), Some(Ok(_)));
        let needs_leader =
            matches!(answers.results.first(), Some(Err(failure)) if failure.needs_new_leader());
        let mut results = answers.results.into_iter();
        let outcomes = batch
            .reads
            .iter()
            .map(|(_, read)| ReadOutcome::of(read, batch.mode, results.next(), &*self.route));
        let outcomes = outcomes.collect();
        let ended = self.update(|state| {
            if is_answered {
                state.reset_backoff();
            }
            state.reads.on_outcomes(batch, outcomes)
        });
        let callers: Vec<WakeUp> = ended.into_iter().filter_map(EndedRead::fill).collect();
        drop(callers);
        if needs_leader && batch.first().preference == Preference::Leader {
            self.await_leader();
        }
    }

    /// Arranges for the next election to end the backoff early.
    fn await_leader(self: &Arc<Self>) {
        if !self.update(|state| state.backoff.begin_leader_wait()) {
            return;
        }
        let queue = Arc::downgrade(self);
        let (on_leader, elected) = oneshot::channel();
        self.route.await_leader(on_leader);
        elected.on_done(move |elected| {
            if let Some(queue) = queue.upgrade() {
                queue.update(|state| state.on_leader(elected.is_some()));
            }
        });
    }
}

impl QueueState {
    const fn assign_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn push_command(&mut self, command: Command) -> CommandReceiver {
        if self.session.is_empty() {
            self.reset_backoff();
        }
        self.last_in_order = command.id.number;
        if let Some(fifo) = command.fifo {
            self.fifos.push(fifo, command.id.number, RequestKind::Command);
        }
        let (caller, result) = oneshot::channel();
        self.session.push(command, caller);
        result
    }

    /// Fails a command that [holds up others](SessionState::step_aside), and returns its caller to wake.
    fn step_aside(&mut self) -> Option<WakeUp> {
        let caller = self.session.step_aside(&self.fifos)?;
        self.release_held();
        Some(caller)
    }

    /// Makes the held requests ready whose turn has come.
    fn release_held(&mut self) {
        for ended in self.session.ended.drain(..).chain(self.reads.ended.drain(..)) {
            self.fifos.on_ended(&ended);
        }
        while let Some(Released { number, kind, is_confirmed }) =
            self.fifos.release(self.session.is_ordered())
        {
            match kind {
                RequestKind::Command => self.session.release(number),
                RequestKind::Read | RequestKind::Watch => self.reads.release(number, is_confirmed),
            }
        }
    }

    pub(super) fn on_leader(&mut self, is_elected: bool) {
        self.backoff.end_leader_wait(is_elected);
        if is_elected {
            self.resume();
        }
    }

    fn on_timer(&mut self, time: Instant) {
        if self.timer == Some(time) {
            self.timer = None;
        }
        if self.backoff.expire() {
            self.resume();
        }
    }

    fn has_paused(&self) -> bool {
        self.session.has_paused() || self.reads.has_paused()
    }

    /// Resets the backoff to its minimum, unless a request is paused.
    fn reset_backoff(&mut self) {
        if !self.has_paused() {
            self.backoff.reset();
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
        if self.has_paused() {
            self.backoff.start();
        }
        let next = [self.backoff.end, self.reads.deadline()].into_iter().flatten().min()?;
        if self.timer.is_some_and(|timer| timer <= next) {
            return None;
        }
        self.timer = Some(next);
        self.timer
    }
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
