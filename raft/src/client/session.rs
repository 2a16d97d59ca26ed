//! The client's side of a [session](crate::sessions): one queue with all commands that wait for their
//! replies.
//!
//! Each command has a sequence number, which it keeps when it is sent again. It goes through these steps:
//!
//! 1. It is **ready**, and waits for a session, for room in the window, or until a [batch is
//!    due](is_batch_due).
//! 2. It is **in flight**, in one request with the other commands that were ready.
//! 3. It ends. Or it is **paused**, if there was no reply and another attempt may get one. After the pause,
//!    it is ready again.
//!
//! A refused command that holds up the window [gives up its number](SessionState::unblock_window).
//!
//! The first command opens the session. If the cluster has ended the session, the next command opens another
//! one. No thread runs the queue: the thread that has changed it sends what is due.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    client::CallError,
    env::{
        Instant, random_u64,
        sync::{Mutex, MutexGuard, unlocked},
    },
    node::{
        Outcome, Refusal, RefusalReason, Ticket, UnknownReason,
        internals::{Completion, ThreadRole, WakeUp},
    },
    protocol::{BATCH_BYTES, Replies, Reply, batch_len, is_batch_due},
    sessions::{SessionCommand, SessionId, SessionOptions, SessionRefusal, SessionResponse},
    task::{block_on_timeout, wake_after},
    util::{
        backoff::{Backoff, RETRY_PAUSE},
        latch::{Latch, LatchGuard},
    },
};

/// The first pause if the leader may be transferring its leadership, which takes only two flushes and a few
/// messages.
const TRANSFER_PAUSE: Duration = Duration::from_millis(2);

/// How many pauses in a row end early because a leader was elected. A server that has just started refuses
/// commands although it knows a leader, so without a limit, the attempts would follow each other without any
/// pause.
const SHORT_PAUSES_MAX: u8 = 3;

/// How long dropping a [`CloseBarrier`] waits for a cluster that does not answer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The way to a group: through a replica in this process, or to another server.
pub(super) trait Route: Send + Sync {
    /// Proposes encoded [`SessionCommand`]s. Does not wait.
    ///
    /// An error must be [`CallError::Unknown`] unless none of them will ever be applied, because they may be
    /// sent in another session then.
    fn propose(&self, commands: Vec<Bytes>, on_replies: OnReplies);

    /// Returns a ticket that is applied as soon as a quorum has confirmed a leader.
    fn await_leader(&self) -> Ticket<()>;

    /// Returns whether the same command may be accepted later, after it was refused with this error.
    fn is_retryable(&self, error: &CallError) -> bool;
}

pub(super) type OnReplies = Box<dyn FnOnce(Result<Replies, CallError>) + Send>;

/// Sends commands so that each is applied at most once. It is closed when this is dropped and its commands
/// have ended.
pub(super) struct Session(Arc<SessionQueue>);

/// A command whose reply the caller has not collected yet. If this is dropped, the command is not sent again.
pub(super) struct Call {
    queue: Arc<SessionQueue>,
    /// See [`Command::sequence`].
    sequence: Arc<AtomicU64>,
    stage: CallState,
}

enum CallState {
    Queued(Ticket<CommandResult>),
    /// The caller has seen a refusal. If it waits again, the command returns to the queue.
    Refused(Command),
    /// The caller has seen the result, and gets this error from now on.
    Ended(CallError),
}

/// How a command leaves the queue.
enum CommandResult {
    Final(Result<Reply, CallError>),
    Refused(CallError, Command),
}

struct SessionQueue {
    route: Arc<dyn Route>,
    options: SessionOptions,
    /// See [`CloseBarrier`].
    barrier: Weak<LatchGuard>,
    state: Mutex<SessionState>,
}

#[derive(Default)]
struct SessionState {
    /// The session for new commands. The cluster may have ended it without this client's knowledge.
    id: Option<SessionId>,
    is_opening: bool,
    /// The random number of the attempts to open the next session.
    nonce: Option<u64>,
    /// Whether the [`Session`] was dropped.
    is_dropped: bool,
    next_sequence: u64,
    /// All commands without a reply, by their sequence numbers. The window begins with the first one.
    slots: BTreeMap<u64, QueuedCommand>,
    ready: BTreeSet<u64>,
    paused: BTreeSet<u64>,
    in_flight: usize,
    /// Whether a thread is sending. Only one does, so that the commands keep their order, and so that a
    /// request which fails at once does not send the next one recursively.
    is_sending: bool,
    has_timer: bool,
    awaits_leader: bool,
    short_pauses: u8,
    backoff: Backoff,
}

/// A command in the queue.
struct QueuedCommand {
    command: Command,
    caller: Completion<CommandResult>,
    /// Why the last attempt was refused, and how long it took.
    refusal: Option<(CallError, Duration)>,
    /// When the caller stops waiting, and for how long it does.
    wait: Option<(Instant, Duration)>,
    /// Whether it needs a request of its own, because its batch was refused for a reason that may concern
    /// only one command.
    is_alone: bool,
}

struct Command {
    payload: Vec<u8>,
    /// Its current number, by which its [`Call`] finds it. Use it only while the queue is locked.
    sequence: Arc<AtomicU64>,
    /// The session of its earlier attempts.
    session: Option<SessionId>,
    /// Whether an earlier attempt may have been applied.
    is_in_doubt: bool,
}

/// The end of one request.
struct Attempt {
    /// The commands in the request. Empty if it opens a session.
    sequences: Vec<u64>,
    took: Duration,
    /// Whether waiting may help, if it was refused.
    is_retryable: bool,
}

impl Session {
    /// Returns a session, which its first command opens.
    pub(super) fn new(
        route: Arc<dyn Route>,
        options: SessionOptions,
        barrier: Option<&CloseBarrier>,
    ) -> Self {
        let state = Mutex::new(SessionState { next_sequence: 1, ..SessionState::default() });
        let barrier =
            barrier.and_then(|barrier| barrier.token.as_ref()).map(Arc::downgrade).unwrap_or_default();
        Self(Arc::new(SessionQueue { route, options, barrier, state }))
    }

    /// Sends a command, and repeats it until there is a reply. Does not wait.
    pub(super) fn call(&self, payload: Vec<u8>) -> Call {
        let sequence = Arc::default();
        let ticket = self.0.push(Command {
            payload,
            sequence: Arc::clone(&sequence),
            session: None,
            is_in_doubt: false,
        });
        Call { queue: Arc::clone(&self.0), sequence, stage: CallState::Queued(ticket) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_dropped = true;
        self.0.send_due(state);
    }
}

impl Call {
    /// Waits for the reply, at most for `timeout`. If the command has only been refused until then, takes it
    /// out of the queue, and returns the refusal.
    pub(super) fn wait(&mut self, timeout: Duration) -> Result<Reply, CallError> {
        if let Poll::Ready(result) = self.poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
        if let Some(slot) = self.queue.state.lock().slots.get_mut(&self.sequence.load(Relaxed)) {
            slot.wait = Some((Instant::now(), timeout));
        }
        block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            self.queue.on_timeout(&self.sequence);
            let Poll::Ready(result) = self.poll(&mut Context::from_waker(Waker::noop())) else {
                return Err(CallError::TimedOut);
            };
            result
        })
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, CallError>> {
        loop {
            let end = match &mut self.stage {
                CallState::Queued(ticket) => ready!(Pin::new(ticket).poll(context)).applied(),
                CallState::Ended(error) => return Poll::Ready(Err(error.clone())),
                CallState::Refused(command) => {
                    let command = Command {
                        payload: mem::take(&mut command.payload),
                        sequence: Arc::clone(&self.sequence),
                        ..*command
                    };
                    self.stage = CallState::Queued(self.queue.push(command));
                    continue;
                }
            };
            return Poll::Ready(match end.unwrap_or(CommandResult::Final(Err(CallError::UNDECIDED))) {
                CommandResult::Final(result) => {
                    self.stage = CallState::Ended(
                        result.as_ref().err().cloned().unwrap_or(CallError::AlreadyReturned),
                    );
                    result
                }
                CommandResult::Refused(refusal, command) => {
                    let error = if command.is_in_doubt { in_doubt(&refusal) } else { refusal };
                    self.stage = CallState::Refused(command);
                    Err(error)
                }
            });
        }
    }
}

impl Drop for Call {
    /// A command inside the window gets its first attempt. It keeps its place until that has ended, so that
    /// the window also limits commands for which nobody waits.
    fn drop(&mut self) {
        let CallState::Queued(_) = self.stage else { return };
        let mut state = self.queue.state.lock();
        let sequence = self.sequence.load(Relaxed);
        let is_beyond_window = sequence >= state.window_end(self.queue.options);
        if state.paused.remove(&sequence) || (is_beyond_window && state.ready.remove(&sequence)) {
            state.slots.remove(&sequence);
            self.queue.send_due(state);
        }
    }
}

/// Returns the error for a command that is refused, after an earlier attempt may have been applied.
fn in_doubt(refusal: &CallError) -> CallError {
    match *refusal {
        CallError::OtherCluster { expected, found, .. } => {
            CallError::OtherCluster { expected, found, was_sent: true }
        }
        CallError::Refused(Refusal { reason: RefusalReason::StateMachineFailed { index }, .. }) => {
            CallError::Unknown(UnknownReason::StateMachineFailed { index })
        }
        _ => CallError::UNDECIDED,
    }
}

/// Returns whether the cluster may accept other commands, although it has refused one with this error.
fn may_concern_one(refusal: &CallError) -> bool {
    use RefusalReason::{TooLarge, UnknownCommand, VersionPending};
    matches!(refusal.refusal_reason(), Some(TooLarge { .. } | UnknownCommand | VersionPending))
        || matches!(refusal, CallError::Forbidden { .. })
}

impl SessionQueue {
    /// Adds a command.
    fn push(self: &Arc<Self>, command: Command) -> Ticket<CommandResult> {
        let (caller, ticket) = Completion::ticket();
        let mut state = self.state.lock();
        if state.slots.is_empty() {
            state.reset_pauses();
        }
        // Only with the same number do the servers recognize a command that they may have applied.
        let sequence = if command.is_in_doubt {
            command.sequence.load(Relaxed)
        } else {
            state.assign_sequence(&command)
        };
        state
            .slots
            .insert(sequence, QueuedCommand { command, caller, refusal: None, wait: None, is_alone: false });
        state.ready.insert(sequence);
        self.send_due(state);
        ticket
    }

    /// Sends the requests that are due, begins a pause if commands need one, and closes the session if it is
    /// no longer used.
    fn send_due(self: &Arc<Self>, mut state: MutexGuard<'_, SessionState>) {
        while let Some(caller) = state.unblock_window(self.options) {
            unlocked(&mut state, || drop(caller));
        }
        if !mem::replace(&mut state.is_sending, true) {
            while let Some((sequences, commands)) = state.take_request(self.options) {
                unlocked(&mut state, || self.send(sequences, commands));
            }
            state.is_sending = false;
        }
        let is_unused = state.is_dropped && state.slots.is_empty();
        if let Some(id) = state.id.take_if(|_| is_unused) {
            drop(state);
            // If this is lost, the session ends after its timeout.
            let barrier = self.barrier.upgrade();
            self.route.propose(vec![SessionCommand::Close(id).encode()], Box::new(|_| drop(barrier)));
        } else if !state.paused.is_empty() && !mem::replace(&mut state.has_timer, true) {
            let length = state.backoff.next();
            drop(state);
            let queue = Arc::clone(self);
            let end = Instant::now() + length;
            wake_after(length, move || queue.on_pause_end(end));
        }
    }

    /// Ends a pause.
    fn on_pause_end(self: &Arc<Self>, end: Instant) {
        let mut state = self.state.lock();
        state.has_timer = false;
        // Otherwise the system cannot start the timer's thread. The next change of the queue tries again.
        if Instant::now() >= end {
            state.end_pause();
            self.send_due(state);
        }
    }

    fn send(self: &Arc<Self>, sequences: Vec<u64>, commands: Vec<Bytes>) {
        let queue = Arc::clone(self);
        let begin = Instant::now();
        let on_replies = move |outcome: Result<_, _>| {
            let is_retryable = outcome.as_ref().is_err_and(|error| queue.route.is_retryable(error));
            queue.on_outcome(&Attempt { sequences, took: begin.elapsed(), is_retryable }, outcome);
        };
        self.route.propose(commands, Box::new(on_replies));
    }

    fn on_outcome(self: &Arc<Self>, attempt: &Attempt, outcome: Result<Replies, CallError>) {
        let lacks_leader = outcome.as_ref().is_err_and(|error| {
            *error == CallError::UNANSWERED || error.refusal_reason() == Some(RefusalReason::NoLeader)
        });
        let mut state = self.state.lock();
        let callers = state.on_outcome(attempt, outcome, self.options);
        let awaits_leader = lacks_leader
            && state.short_pauses < SHORT_PAUSES_MAX
            && !mem::replace(&mut state.awaits_leader, true);
        self.send_due(state);
        // All tickets are filled before any thread is woken, so a caller that waits for many replies finds
        // all of them.
        drop(callers);
        if awaits_leader {
            let queue = Arc::downgrade(self);
            let elected = self.route.await_leader();
            elected.on_done(move |elected| {
                if let Some(queue) = queue.upgrade() {
                    queue.on_leader(&elected);
                }
            });
        }
    }

    fn on_leader(self: &Arc<Self>, elected: &Outcome<()>) {
        let mut state = self.state.lock();
        state.awaits_leader = false;
        if *elected == Outcome::Applied(()) {
            state.short_pauses += 1;
            state.end_pause();
            self.send_due(state);
        }
    }

    /// Takes a command out of the queue if it is certain that it has not been applied.
    fn on_timeout(self: &Arc<Self>, sequence: &AtomicU64) {
        let mut state = self.state.lock();
        let sequence = sequence.load(Relaxed);
        let Some(slot) = state.slots.get_mut(&sequence) else { return };
        slot.wait = None;
        if let Some((refusal, _)) = slot.refusal.clone()
            && !slot.command.is_in_doubt
            && (state.paused.remove(&sequence) || state.ready.remove(&sequence))
        {
            drop(state.end(sequence, |command| CommandResult::Refused(refusal, command)));
            self.send_due(state);
        }
    }
}

impl SessionState {
    /// Returns the first sequence number after the window.
    fn window_end(&self, options: SessionOptions) -> u64 {
        self.slots
            .first_key_value()
            .map_or(u64::MAX, |(first, _)| first.saturating_add(options.window.max(1)))
    }

    /// Gives the next sequence number to a command that has certainly not been applied.
    fn assign_sequence(&mut self, command: &Command) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        command.sequence.store(sequence, Relaxed);
        sequence
    }

    /// Moves refused commands from the front of the window to the end of the queue, while others wait for
    /// room. A command that may have been applied cannot get another number. It ends with an unknown outcome
    /// instead, and this returns its caller.
    fn unblock_window(&mut self, options: SessionOptions) -> Option<WakeUp> {
        while *self.ready.last()? >= self.window_end(options) {
            let (&first, slot) = self.slots.first_key_value()?;
            let (refusal, _) = slot.refusal.clone()?;
            // If the cluster refuses all commands, the window must still limit how many are sent.
            let remaining = self.slots.range(..self.window_end(options)).count() as u64;
            let is_overtaken = remaining <= options.window / 2 && !slot.command.is_in_doubt;
            if !(may_concern_one(&refusal) || is_overtaken) || !self.paused.remove(&first) {
                break;
            }
            if slot.command.is_in_doubt {
                return self.end(first, |command| CommandResult::Refused(refusal, command));
            }
            let slot = self.slots.remove(&first)?;
            let sequence = self.assign_sequence(&slot.command);
            self.slots.insert(sequence, slot);
            self.paused.insert(sequence);
        }
        None
    }

    /// Returns the next request, with the sequence numbers of its commands, if one is due.
    fn take_request(&mut self, options: SessionOptions) -> Option<(Vec<u64>, Vec<Bytes>)> {
        let first_outstanding = *self.slots.first_key_value()?.0;
        let window = ..self.window_end(options);
        let mut ready = self.ready.range(window).filter_map(|sequence| self.slots.get(sequence)).peekable();
        let first = *ready.peek()?;
        if first.command.session.or(self.id).is_none() {
            if mem::replace(&mut self.is_opening, true) {
                return None;
            }
            let nonce = *self.nonce.get_or_insert_with(random_u64);
            return Some((Vec::new(), vec![SessionCommand::Open { nonce, options }.encode()]));
        }
        if !is_batch_due(self.ready.len(), first.command.payload.len(), self.in_flight) {
            return None;
        }
        let together = ready.take_while(|slot| !slot.is_alone && slot.command.session.or(self.id).is_some());
        let count = batch_len(together.map(|slot| slot.command.payload.len()), BATCH_BYTES).max(1);
        let mut sequences = Vec::with_capacity(count);
        let mut commands = Vec::with_capacity(count);
        for _ in 0..count {
            let sequence = self.ready.pop_first()?;
            let Command { payload, session, .. } = &mut self.slots.get_mut(&sequence)?.command;
            *session = session.or(self.id);
            commands.push(SessionCommand::encode_apply((*session)?, sequence, first_outstanding, payload));
            sequences.push(sequence);
        }
        self.in_flight += count;
        Some((sequences, commands))
    }

    /// Handles the outcome of a request. Returns the callers to wake.
    fn on_outcome(
        &mut self,
        attempt: &Attempt,
        outcome: Result<Replies, CallError>,
        options: SessionOptions,
    ) -> Vec<WakeUp> {
        if attempt.sequences.is_empty() {
            return self.on_opened(attempt, outcome, options);
        }
        self.in_flight -= attempt.sequences.len();
        let sequences = attempt.sequences.iter().copied();
        match outcome {
            Err(refusal) if !refusal.may_have_taken_effect() => {
                sequences.filter_map(|sequence| self.on_refusal(sequence, refusal.clone(), attempt)).collect()
            }
            outcome => {
                let mut responses = outcome.unwrap_or_default().into_iter();
                if self.paused.is_empty() && responses.as_slice().iter().any(Option::is_some) {
                    self.reset_pauses();
                }
                sequences
                    .filter_map(|sequence| self.on_response(sequence, responses.next().flatten()))
                    .collect()
            }
        }
    }

    /// If no session was opened, that counts as an attempt of the commands that have waited for it.
    fn on_opened(
        &mut self,
        attempt: &Attempt,
        outcome: Result<Replies, CallError>,
        options: SessionOptions,
    ) -> Vec<WakeUp> {
        self.is_opening = false;
        let (refusal, is_retryable) = match outcome.map(|mut responses| responses.pop().flatten()) {
            Ok(Some(SessionResponse::Opened(id))) => {
                self.id = Some(id);
                self.nonce = None;
                return Vec::new();
            }
            Err(refusal) if !refusal.may_have_taken_effect() => (refusal, attempt.is_retryable),
            // The session may have been opened. The next attempt replaces it.
            _ => (CallError::Unreachable("the request to open a session has got no answer".into()), true),
        };
        let later = self.ready.split_off(&self.window_end(options));
        let attempt = Attempt { sequences: Vec::new(), is_retryable, ..*attempt };
        let waiting = mem::replace(&mut self.ready, later).into_iter();
        waiting.filter_map(|sequence| self.on_refusal(sequence, refusal.clone(), &attempt)).collect()
    }

    fn on_refusal(&mut self, sequence: u64, refusal: CallError, attempt: &Attempt) -> Option<WakeUp> {
        use RefusalReason::{RefusedByLeader, TransferringLeadership};
        let slot = self.slots.get_mut(&sequence)?;
        let reason = refusal.refusal_reason();
        let is_refused_again = reason == Some(RefusedByLeader) && slot.refusal.is_some();
        if attempt.sequences.len() > 1 && (may_concern_one(&refusal) || is_refused_again) {
            slot.is_alone = true;
            self.ready.insert(sequence);
        } else if attempt.is_retryable {
            // A follower does not learn why its leader has refused a command.
            let may_transfer = matches!(reason, Some(TransferringLeadership | RefusedByLeader));
            if slot.refusal.replace((refusal, attempt.took)).is_none() && may_transfer && !self.has_timer {
                self.backoff.restart_at(TRANSFER_PAUSE);
            }
            self.paused.insert(sequence);
        } else {
            return self.end(sequence, |command| CommandResult::Refused(refusal, command));
        }
        None
    }

    /// `response` is `None` if the outcome of the command is unknown.
    fn on_response(&mut self, sequence: u64, response: Option<SessionResponse>) -> Option<WakeUp> {
        use SessionRefusal::{Acknowledged, Expired, ResponseDiscarded, WindowFull};
        let QueuedCommand { command, refusal, .. } = self.slots.get_mut(&sequence)?;
        let end = match response {
            Some(SessionResponse::Applied(reply)) => Some(Ok(reply)),
            Some(SessionResponse::Refused(ResponseDiscarded)) => Some(Err(CallError::ReplyDiscarded)),
            // The servers have forgotten whether they have applied it. In a new session, it could be applied
            // again.
            Some(SessionResponse::Refused(Expired | Acknowledged)) if command.is_in_doubt => {
                Some(Err(CallError::UNDECIDED))
            }
            Some(SessionResponse::Refused(Expired)) => {
                let ended = command.session.take();
                self.id.take_if(|id| Some(*id) == ended);
                None
            }
            Some(SessionResponse::Refused(WindowFull)) => None,
            Some(_) => Some(Err(CallError::TypeMismatch)),
            None => {
                command.is_in_doubt = true;
                *refusal = None;
                None
            }
        };
        let Some(end) = end else {
            self.paused.insert(sequence);
            return None;
        };
        self.end(sequence, |_| CommandResult::Final(end))
    }

    /// Takes a command out of the queue, and tells its caller.
    fn end(&mut self, sequence: u64, end: impl FnOnce(Command) -> CommandResult) -> Option<WakeUp> {
        let QueuedCommand { command, caller, .. } = self.slots.remove(&sequence)?;
        Some(caller.fill(Outcome::Applied(end(command))))
    }

    /// Makes the paused commands ready, except those for which nobody waits any more.
    fn end_pause(&mut self) {
        for sequence in mem::take(&mut self.paused) {
            let Some(QueuedCommand { command, caller, refusal, wait, .. }) = self.slots.get(&sequence) else {
                continue;
            };
            // If the caller's timeout passed during an attempt, it could not be told that nothing was done.
            let is_too_late = refusal.as_ref().zip(*wait).is_some_and(|((_, took), (since, timeout))| {
                !command.is_in_doubt && since.elapsed() + *took + RETRY_PAUSE.0 > timeout
            });
            if caller.is_abandoned() {
                self.slots.remove(&sequence);
            } else if is_too_late {
                self.paused.insert(sequence);
            } else {
                self.ready.insert(sequence);
            }
        }
    }

    fn reset_pauses(&mut self) {
        self.backoff.reset();
        self.short_pauses = 0;
    }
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

#[cfg(test)]
mod tests;
