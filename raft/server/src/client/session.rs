//! The client side of a [session](crate::sessions), which tracks the commands in a [queue](super::queue).
//!
//! Each command has a sequence number, which it keeps across retries. A command is sent once the session is
//! open and its number is within the window. A rejected command that blocks the window is
//! [renumbered](SessionState::unblock_window).
//!
//! The first command opens the session. If the cluster expires the session, the next command opens a new one.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{
    connection::{Attempt, Diagnosis},
    error::CallError,
    failure::Failure,
    retry::Attempts,
};
use crate::{
    env::{Instant, random_u64},
    node::RejectionReason,
    protocol::{BATCH_BYTES, Replies, Reply, batch_len, is_batch_due},
    sessions::{SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse},
    util::oneshot::{self, WakeUp},
};

/// The result of a command that was removed from the queue.
pub(super) enum CommandResult {
    Final(Result<Reply, CallError>),
    /// The last attempt had no effect, and the caller may enqueue the command again.
    Rejected(Failure, Command),
}

#[derive(Default)]
pub(super) struct SessionState {
    options: SessionOptions,
    /// The session for new commands. It may have expired without this client's knowledge.
    id: Option<SessionId>,
    /// When the last command was added.
    used_at: Option<Instant>,
    is_opening: bool,
    /// Random nonce shared by all attempts to open the next session.
    nonce: Option<u64>,
    /// Whether the [`Session`](super::call::Session) was dropped.
    pub(super) is_dropped: bool,
    next_sequence: u64,
    /// All outstanding commands, keyed by sequence number. The window starts at the first one.
    slots: BTreeMap<u64, QueuedCommand>,
    ready: BTreeSet<u64>,
    paused: BTreeSet<u64>,
    in_flight: usize,
}

/// A command in the queue.
struct QueuedCommand {
    command: Command,
    caller: oneshot::Sender<CommandResult>,
    attempts: Attempts,
    /// When the caller started waiting, and its timeout.
    wait: Option<(Instant, Duration)>,
    /// Whether the command must be sent individually, because its batch was rejected for a reason that may
    /// apply to only one command.
    is_alone: bool,
}

#[derive(Default)]
pub(super) struct Command {
    payload: Vec<u8>,
    pub(super) sequence: Sequence,
    /// The session used by earlier attempts.
    session: Option<SessionId>,
    /// Whether an earlier attempt may have been applied.
    pub(super) is_in_doubt: bool,
}

/// A command's current sequence number, by which its caller finds it. Accessed only while the queue is locked.
#[derive(Clone, Default)]
pub(super) struct Sequence(Arc<AtomicU64>);

impl Command {
    pub(super) fn new(payload: Vec<u8>) -> Self {
        Self { payload, ..Self::default() }
    }
}

impl Sequence {
    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The commands that are sent in one request.
pub(super) struct CommandBatch {
    /// Empty if the request opens a session.
    sequences: Vec<u64>,
    pub(super) attempt: Attempt,
    sent_at: Instant,
}

/// Returns [`Attempt::First`] if any of the commands is being sent for the first time.
fn attempt_of<'a>(slots: impl Iterator<Item = &'a QueuedCommand>) -> Attempt {
    let attempt =
        |slot: &QueuedCommand| if slot.command.is_in_doubt { Attempt::Retry } else { slot.attempts.next() };
    slots.map(attempt).min().unwrap_or(Attempt::Retry)
}

impl SessionState {
    pub(super) fn new(options: SessionOptions) -> Self {
        Self { options, next_sequence: 1, ..Self::default() }
    }

    pub(super) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn push(&mut self, command: Command, caller: oneshot::Sender<CommandResult>) {
        if self.slots.is_empty() {
            self.abandon_if_idle();
        }
        self.used_at = Some(Instant::now());
        // Servers deduplicate by sequence number, so a command that may have been applied must keep its
        // number.
        let sequence =
            if command.is_in_doubt { command.sequence.get() } else { self.assign_sequence(&command) };
        let slot =
            QueuedCommand { command, caller, attempts: Attempts::default(), wait: None, is_alone: false };
        self.slots.insert(sequence, slot);
        self.ready.insert(sequence);
    }

    /// Records that a command's caller has started waiting with the given `timeout`.
    pub(super) fn on_wait(&mut self, sequence: &Sequence, timeout: Duration) {
        if let Some(slot) = self.slots.get_mut(&sequence.get()) {
            slot.wait = Some((Instant::now(), timeout));
        }
    }

    /// Cancels a command that its caller dropped. A command inside the window still gets its first attempt
    /// and holds its slot until that attempt completes, so that the window also limits abandoned commands.
    pub(super) fn cancel(&mut self, sequence: &Sequence) {
        let sequence = sequence.get();
        let is_beyond_window = sequence >= self.window_end();
        if self.paused.remove(&sequence) || (is_beyond_window && self.ready.remove(&sequence)) {
            self.slots.remove(&sequence);
        }
    }

    /// Returns the session to close once no command can use it anymore.
    pub(super) fn take_unused(&mut self) -> Option<SessionId> {
        if self.is_dropped && self.slots.is_empty() { self.id.take() } else { None }
    }

    /// Makes the next command open a new session if the current one may expire soon. A connection that has
    /// been idle this long may be broken and lose the command. If the session then expired before the retry,
    /// the command's outcome could never be determined.
    fn abandon_if_idle(&mut self) {
        if self.used_at.is_some_and(|used_at| used_at.elapsed() >= self.options.timeout / 2) {
            self.id = None;
        }
    }

    /// Returns the first sequence number after the window.
    fn window_end(&self) -> u64 {
        self.slots
            .first_key_value()
            .map_or(u64::MAX, |(first, _)| first.saturating_add(self.options.window.max(1)))
    }

    /// Assigns the next sequence number to a command that is known not to have been applied.
    fn assign_sequence(&mut self, command: &Command) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        command.sequence.0.store(sequence, Relaxed);
        sequence
    }

    /// Moves rejected commands from the front of the window to the back of the queue while others are waiting
    /// for a slot. A command that may have been applied cannot be renumbered. It fails with an unknown
    /// outcome instead, and this method returns its caller to wake.
    pub(super) fn unblock_window(&mut self) -> Option<WakeUp> {
        while *self.ready.last()? >= self.window_end() {
            let (&first, slot) = self.slots.first_key_value()?;
            let rejection = slot.attempts.rejection()?.clone();
            // Unless the rejection may be specific to this command, renumber it only once half the window has
            // completed. If the cluster rejects all commands, the window must still limit how many are sent.
            let remaining = self.slots.range(..self.window_end()).count() as u64;
            let is_overtaken = remaining <= self.options.window / 2 && !slot.command.is_in_doubt;
            if !(rejection.may_concern_one() || is_overtaken) || !self.paused.remove(&first) {
                break;
            }
            if slot.command.is_in_doubt {
                return self.end(first, |command| CommandResult::Rejected(rejection, command));
            }
            let slot = self.slots.remove(&first)?;
            let sequence = self.assign_sequence(&slot.command);
            self.slots.insert(sequence, slot);
            self.paused.insert(sequence);
        }
        None
    }

    /// Returns the next batch and its encoded commands, if one is due.
    pub(super) fn take_batch(&mut self) -> Option<(CommandBatch, Vec<Bytes>)> {
        let first_outstanding = *self.slots.first_key_value()?.0;
        let window = ..self.window_end();
        let mut ready = self.ready.range(window).filter_map(|sequence| self.slots.get(sequence)).peekable();
        let first = *ready.peek()?;
        if first.command.session.or(self.id).is_none() {
            if self.is_opening {
                return None;
            }
            self.is_opening = true;
            let nonce = *self.nonce.get_or_insert_with(random_u64);
            let open = SessionCommand::Open { nonce, options: self.options };
            let batch =
                CommandBatch { sequences: Vec::new(), attempt: attempt_of(ready), sent_at: Instant::now() };
            return Some((batch, vec![open.encode()]));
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
        let slots = sequences.iter().filter_map(|sequence| self.slots.get(sequence));
        let attempt = attempt_of(slots);
        Some((CommandBatch { sequences, attempt, sent_at: Instant::now() }, commands))
    }

    /// Handles the outcome of a request. Returns the callers to wake.
    pub(super) fn on_outcome(
        &mut self,
        batch: &CommandBatch,
        outcome: Result<Replies, Failure>,
    ) -> Vec<WakeUp> {
        if batch.sequences.is_empty() {
            return self.on_opened(batch, outcome);
        }
        self.in_flight -= batch.sequences.len();
        let sequences = batch.sequences.iter().copied();
        match outcome {
            Err(failure) => {
                sequences.filter_map(|sequence| self.on_failure(sequence, failure.clone(), batch)).collect()
            }
            Ok(responses) => {
                let mut responses = responses.into_iter();
                sequences
                    .filter_map(|sequence| self.on_response(sequence, responses.next().flatten(), batch))
                    .collect()
            }
        }
    }

    /// Handles the outcome of opening a session. A failure counts as a failed attempt for each waiting
    /// command. If the session was opened after all, the next attempt replaces it.
    fn on_opened(&mut self, batch: &CommandBatch, outcome: Result<Replies, Failure>) -> Vec<WakeUp> {
        self.is_opening = false;
        let failure = match outcome.map(|mut responses| responses.pop().flatten()) {
            Ok(Some(SessionResponse::Opened(id))) => {
                self.id = Some(id);
                self.nonce = None;
                return Vec::new();
            }
            Ok(_) => Failure::Unreachable(Diagnosis::of("no response to the request to open a session")),
            Err(failure) => failure.before_sending(),
        };
        let later = self.ready.split_off(&self.window_end());
        let waiting = mem::replace(&mut self.ready, later).into_iter();
        waiting.filter_map(|sequence| self.on_failure(sequence, failure.clone(), batch)).collect()
    }

    /// Arranges for a retry, or ends the command and returns its caller to wake.
    fn on_failure(&mut self, sequence: u64, failure: Failure, batch: &CommandBatch) -> Option<WakeUp> {
        let slot = self.slots.get_mut(&sequence)?;
        slot.command.is_in_doubt |= failure.may_have_taken_effect();
        let is_rejected_again = failure.rejection_reason() == Some(RejectionReason::RejectedByLeader)
            && slot.attempts.rejection().is_some();
        if batch.sequences.len() > 1 && (failure.may_concern_one() || is_rejected_again) {
            slot.is_alone = true;
            self.ready.insert(sequence);
        } else if let Err(failure) = slot.attempts.retry(failure, batch.sent_at) {
            return self.end(sequence, |command| CommandResult::Rejected(failure, command));
        } else {
            self.paused.insert(sequence);
        }
        None
    }

    /// Completes a command or pauses it for a retry, depending on `response`, which is `None` if the outcome
    /// is unknown. Returns the caller to wake if the command has completed.
    fn on_response(
        &mut self,
        sequence: u64,
        response: Option<SessionResponse>,
        batch: &CommandBatch,
    ) -> Option<WakeUp> {
        use SessionRejection::{Acknowledged, Expired, ResponseDiscarded, WindowFull};
        let command = &mut self.slots.get_mut(&sequence)?.command;
        let end = match response {
            Some(SessionResponse::Applied(reply)) => Some(Ok(reply)),
            Some(SessionResponse::Rejected(ResponseDiscarded)) => Some(Err(CallError::ReplyDiscarded)),
            // The servers no longer know whether they applied the command. Retrying in a new session could
            // apply it twice.
            Some(SessionResponse::Rejected(Expired | Acknowledged)) if command.is_in_doubt => {
                Some(Err(CallError::UNDECIDED))
            }
            Some(SessionResponse::Rejected(Expired)) => {
                if self.id == command.session {
                    self.id = None;
                }
                command.session = None;
                None
            }
            Some(SessionResponse::Rejected(WindowFull)) => None,
            Some(_) => Some(Err(CallError::TypeMismatch)),
            None => {
                let failure = Failure::Undecided(Diagnosis::of("the server dropped the reply"));
                return self.on_failure(sequence, failure, batch);
            }
        };
        let Some(end) = end else {
            self.paused.insert(sequence);
            return None;
        };
        self.end(sequence, |_| CommandResult::Final(end))
    }

    /// Handles the caller's timeout by dequeuing the command if it definitely was not applied. Returns no
    /// caller to wake, because the caller is the current thread.
    pub(super) fn on_timeout(&mut self, sequence: &Sequence) {
        let sequence = sequence.get();
        let Some(slot) = self.slots.get_mut(&sequence) else { return };
        slot.wait = None;
        if let Some(rejection) = slot.attempts.rejection().cloned()
            && !slot.command.is_in_doubt
            && (self.paused.remove(&sequence) || self.ready.remove(&sequence))
        {
            drop(self.end(sequence, |command| CommandResult::Rejected(rejection, command)));
        }
    }

    /// Removes a command from the queue and passes the result to its caller.
    fn end(&mut self, sequence: u64, end: impl FnOnce(Command) -> CommandResult) -> Option<WakeUp> {
        let QueuedCommand { command, caller, .. } = self.slots.remove(&sequence)?;
        Some(caller.send_deferred(end(command)))
    }

    /// Makes the paused commands ready, except abandoned ones.
    pub(super) fn resume(&mut self) {
        for sequence in mem::take(&mut self.paused) {
            let Some(QueuedCommand { command, caller, attempts, wait, .. }) = self.slots.get(&sequence)
            else {
                continue;
            };
            // Skip a retry that could outlast the caller's timeout, which would turn a definite rejection
            // into an unknown outcome.
            let is_too_late = !command.is_in_doubt
                && wait.is_some_and(|(since, timeout)| {
                    attempts.may_outlast(timeout.saturating_sub(since.elapsed()))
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
}
