//! The queue that owns all requests of a handle and its clones: commands, reads and watches. It sends and retries a
//! request until it completes or its caller drops it, so progress never depends on how the caller waits.
//!
//! 1. On an ordered handle, a [`fifo`] **holds** the request until the handle's earlier requests allow it. A held
//!    read may join the request of the read before it, as far as [`read_ahead`] allows.
//! 2. A [`command`] waits in the [`backlog`] until its [`session`] gives it a sequence number in the [`window`]. A read
//!    waits in the [`read_table`], and the [`watermark`] keeps it from seeing an older state than the handle has seen.
//! 3. Once a [batch is due](crate::protocol::is_batch_due), a [`Route`] makes one attempt.
//! 4. The request completes, or is **paused** until the backoff ends if the [`retry`] policy allows another attempt.
//!
//! # After a leader change
//! This queue resends the command. No node proposes a command twice, and a router tries another server only if the last
//! one did not execute the request.
//!
//! 1. The attempt ends with a [`Failure`]: the replica rejects the command or loses track of it, the connection breaks,
//!    or the router abandons the old leader.
//! 2. The session marks the command for resending, and pauses the window (`SessionState::on_failure`).
//! 3. When the backoff ends, [`do_due_work`](RequestQueue::do_due_work) resends the window from that command on. If the
//!    failure shows that the leader is gone, [`await_leader`](RequestQueue::await_leader) ends it at the next election.
//! 4. A command that may have taken effect keeps its session and sequence number, so the [servers](crate::sessions)
//!    deduplicate it.
//!
//! # Locking
//! The queue has no thread of its own: whichever thread modifies it sends the requests that are due. [`QueueState`]
//! makes all decisions under the lock. [`RequestQueue`] executes them after releasing it, because a route may invoke a
//! callback synchronously. Each event handler is a single call to [`update`](RequestQueue::update).
//!
//! The queue's lock is never held together with one of the [connections' locks](crate::connection), and no application
//! code runs under it.

mod backlog;
pub(super) mod command;
pub(super) mod fifo;
mod read_ahead;
pub(super) mod read_table;
mod retry;
mod session;
mod watermark;
mod window;

use std::{
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;

use self::{
    command::{Command, CommandResult},
    fifo::{FifoTable, RequestKind, Submitter},
    read_table::{EndedRead, ReadOutcome, ReadReceiver, ReadTable},
    retry::SharedBackoff,
    session::{CommandBatch, Content, SessionState},
    watermark::{OpenRead, ReadWatermark},
};
use super::{
    error::CallError,
    route::{Answers, Failure, FifoId, ReadBatch, ReadRequest, Route},
};
use crate::{
    connection::{Attempt, Preference},
    consensus::LogIndex,
    env::{
        Instant,
        sync::{Mutex, MutexGuard, unlocked},
        thread_role::ThreadRole,
    },
    node::Consistency,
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
    pub(super) watermark: ReadWatermark,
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

    pub(super) fn new_ordered_handle(&self) -> Arc<Submitter> {
        Arc::new(Submitter::ordered(FifoId(self.state.lock().assign_number())))
    }

    /// Returns the command's number, and the receiver for its result.
    pub(super) fn push_command(self: &Arc<Self>, mut command: Command) -> (u64, CommandReceiver) {
        self.update(|state| {
            command.number = state.assign_number_in_order(&command.submitter);
            (command.number, state.push_command(command))
        })
    }

    /// Enqueues a rejected command again, unless it would then follow a later request of its handle.
    pub(super) fn retry_command(self: &Arc<Self>, command: Command) -> Option<CommandReceiver> {
        self.update(|state| {
            if command.submitter.is_last(command.number) { Some(state.push_command(command)) } else { None }
        })
    }

    /// Handles the timeout of a command's caller. A command that a read of its `handle` holds is rejected if it would
    /// have been on a plain handle.
    pub(super) fn on_command_timeout(self: &Arc<Self>, number: u64, handle: FifoId) {
        let no_leader = if handle == FifoId::default() { None } else { self.route.missing_leader() };
        self.update(|state| {
            let read = state.fifos.first_read(handle).and_then(|read| state.reads.get_mut(read));
            let outage = read.and_then(|read| read.outage()).or(no_leader);
            state.session.on_timeout(number, outage);
        });
    }

    /// Returns the read's number, and the receiver for its result.
    pub(super) fn push_read(
        self: &Arc<Self>,
        request: ReadRequest,
        submitter: &Submitter,
    ) -> (u64, ReadReceiver) {
        let mode = self.route.mode(&request);
        let request = Arc::new(request);
        self.update(|state| {
            if state.reads.is_empty() {
                state.reset_backoff();
            }
            let number = if let Some(fifo) = request.fifo {
                let number = state.assign_number_in_order(submitter);
                state.fifos.push(
                    fifo,
                    number,
                    if request.waits { RequestKind::Watch } else { RequestKind::Read },
                );
                number
            } else {
                state.assign_number()
            };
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
        let callers = mem::take(&mut state.session.callers);
        // A thread that is already sending will see the change.
        if !state.is_sending {
            state.is_sending = true;
            loop {
                let awaits_decision = state.reads_awaiting_decision().next().is_some();
                if let Some((batch, commands)) = state.session.take_batch(awaits_decision) {
                    unlocked(&mut state, || self.send_commands(batch, commands));
                } else if let Some(batch) = state.take_reads() {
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
        // Dropping wakes the callers. All results are sent by now, so a caller waiting on several sees all of its
        // results at once.
        drop(callers);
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
        let failed_reads = self.update(|state| {
            let mut failed_reads = Vec::new();
            match &outcome {
                Ok(replies) if replies.iter().any(Option::is_some) => state.reset_backoff(),
                Ok(_) => {}
                Err(failure) => {
                    state.backoff.on_failure(batch.attempt, failure);
                    failed_reads = state.fail_reads_awaiting(batch, failure);
                }
            }
            let has_decided = state.session.on_outcome(batch, outcome);
            if has_decided {
                // The command in doubt may have been applied, so the next read must not be older.
                self.watermark.record_write();
            }
            failed_reads
        });
        wake(failed_reads);
        if needs_leader {
            self.await_leader();
        }
    }

    fn send_reads(self: &Arc<Self>, mut batch: ReadBatch) -> Option<Arc<InlineTask>> {
        let open = self.watermark.begin(batch.options.consistency);
        batch.options.consistency = open.consistency;
        match (batch.first().min_index, open.consistency) {
            (None, _) => {}
            (Some(min), Consistency::AtLeast(seen)) => {
                batch.options.consistency = Consistency::AtLeast(seen.max(min));
            }
            (Some(_), _) => batch.is_barrier = true,
        }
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
        let outcomes = batch.reads.iter().map(|(_, read)| match answers.index {
            Some(index) if batch.is_barrier => ReadOutcome::PassedBarrier(LogIndex(index)),
            _ => ReadOutcome::of(read, batch.mode, results.next(), &*self.route),
        });
        let outcomes = outcomes.collect();
        let ended = self.update(|state| {
            if is_answered {
                state.reset_backoff();
            }
            state.reads.on_outcomes(batch, outcomes, &mut state.fifos)
        });
        wake(ended);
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

/// Passes all results to their callers, and then wakes them.
fn wake(reads: Vec<EndedRead>) {
    let callers: Vec<WakeUp> = reads.into_iter().filter_map(EndedRead::fill).collect();
    drop(callers);
}

impl QueueState {
    const fn assign_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Numbers a request that no earlier command of its handle may follow.
    fn assign_number_in_order(&mut self, submitter: &Submitter) -> u64 {
        let number = self.assign_number();
        self.session.reject_if_overtaken(submitter.on_request(number));
        number
    }

    fn push_command(&mut self, command: Command) -> CommandReceiver {
        if self.session.is_empty() {
            self.reset_backoff();
        }
        let number = command.number;
        let fifo = command.submitter.fifo();
        let (caller, result) = oneshot::channel();
        self.session.push(command, caller);
        match fifo {
            Some(fifo) => self.fifos.push(fifo, number, RequestKind::Command),
            None => self.session.release(number),
        }
        result
    }

    /// Makes the held requests ready whose turn has come.
    fn release_held(&mut self) {
        loop {
            for ended in self.session.ended.drain(..).chain(self.reads.ended.drain(..)) {
                self.fifos.on_ended(&ended);
            }
            let Some(request) = self.fifos.release() else { return };
            match request.kind {
                RequestKind::Command => self.session.release(request.number),
                RequestKind::Read | RequestKind::Watch => self.reads.release(&request),
            }
        }
    }

    fn take_reads(&mut self) -> Option<ReadBatch> {
        self.reads.take_batch(&mut self.fifos)
    }

    /// Returns the reads that are held until a new session [decides](session#commands-in-doubt) a command.
    fn reads_awaiting_decision(&self) -> impl Iterator<Item = u64> {
        let count = if self.session.is_decision_stalled() { usize::MAX } else { 0 };
        let blocked = self.fifos.blocked_reads().take(count);
        // A command that has left the session holds a read only while it is undecided.
        blocked.filter(|blocked| !self.session.contains(blocked.command)).map(|blocked| blocked.read)
    }

    /// Counts the failure to open a session as a failed attempt of each read that waits for it. Returns those that end.
    fn fail_reads_awaiting(&mut self, batch: &CommandBatch, failure: &Failure) -> Vec<EndedRead> {
        let Content::Open = batch.content else { return Vec::new() };
        let numbers: Vec<_> = self.reads_awaiting_decision().collect();
        let fail = |number| self.reads.on_failure(number, failure.clone(), batch.sent_at);
        numbers.into_iter().filter_map(fail).collect()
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
pub(crate) struct CloseBarrier {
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
