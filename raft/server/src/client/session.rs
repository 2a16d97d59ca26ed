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
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;

use super::{connection::Attempt, queue::RequestQueue};
use crate::{
    client::CallError,
    env::{Instant, random_u64},
    node::{Rejection, RejectionReason, UnknownReason},
    protocol::{BATCH_BYTES, Replies, Reply, batch_len, is_batch_due},
    sessions::{SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse},
    task::block_on_timeout,
    util::{
        backoff::BackoffRange,
        oneshot::{self, WakeUp},
    },
};

/// How long a command is retried after it is first rejected because of a full disk. This gives the leader
/// time to transfer leadership to a voter with free space.
const STORAGE_FULL_GRACE: Duration = Duration::from_secs(2);

/// Sends commands with at-most-once semantics. The session is closed once this is dropped and all of its
/// commands have completed.
pub(super) struct Session {
    pub(super) queue: Arc<RequestQueue>,
}

/// A command whose reply the caller has not collected yet. Dropping this stops retries.
pub(super) struct Call {
    queue: Arc<RequestQueue>,
    /// See [`Command::sequence`].
    sequence: Arc<AtomicU64>,
    stage: CallState,
}

enum CallState {
    Queued(oneshot::Receiver<CommandResult>),
    /// The caller has seen a rejection. Waiting again re-enqueues the command.
    Rejected(Command),
    /// The caller has seen the result, and gets this error from now on.
    Ended(CallError),
}

/// The result of a command that was removed from the queue.
enum CommandResult {
    Final(Result<Reply, CallError>),
    Rejected(CallError, Command),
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
    /// Whether the [`Session`] was dropped.
    is_dropped: bool,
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
    /// Why the last attempt was rejected, and how long it took.
    rejection: Option<(CallError, Duration)>,
    /// When the caller started waiting, and its timeout.
    wait: Option<(Instant, Duration)>,
    /// Whether the command must be sent individually, because its batch was rejected for a reason that may
    /// apply to only one command.
    is_alone: bool,
    /// When the command was first rejected because of a full disk.
    storage_full_since: Option<Instant>,
}

impl QueuedCommand {
    /// Returns whether `rejection` reports a full disk and the [grace period](STORAGE_FULL_GRACE) has not
    /// expired.
    fn awaits_leader_with_space(&mut self, rejection: &CallError) -> bool {
        if rejection.rejection_reason() != Some(RejectionReason::StorageFull) {
            return false;
        }
        let since = self.storage_full_since.get_or_insert_with(Instant::now);
        since.elapsed() < STORAGE_FULL_GRACE
    }
}

struct Command {
    payload: Vec<u8>,
    /// The current sequence number, which the [`Call`] uses to find the command. Access only while the queue
    /// is locked.
    sequence: Arc<AtomicU64>,
    /// The session used by earlier attempts.
    session: Option<SessionId>,
    /// Whether an earlier attempt may have been applied.
    is_in_doubt: bool,
}

/// The commands that are sent in one request.
pub(super) struct CommandBatch {
    /// Empty if the request opens a session.
    sequences: Vec<u64>,
    pub(super) attempt: Attempt,
    sent_at: Instant,
}

impl Session {
    /// Sends a command and retries it until there is a reply. Does not block.
    pub(super) fn call(&self, payload: Vec<u8>) -> Call {
        let sequence = Arc::default();
        let command = Command { payload, sequence: Arc::clone(&sequence), session: None, is_in_doubt: false };
        let result = push(&self.queue, command);
        Call { queue: Arc::clone(&self.queue), sequence, stage: CallState::Queued(result) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.queue.update(|state| state.session.is_dropped = true);
    }
}

impl Call {
    /// Waits up to `timeout` for the reply. If every attempt until then was rejected, removes the command
    /// from the queue and returns the rejection.
    pub(super) fn wait(&mut self, timeout: Duration) -> Result<Reply, CallError> {
        if let Poll::Ready(result) = self.poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
        self.queue.update(|state| state.session.on_wait(self.sequence.load(Relaxed), timeout));
        block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            self.queue.update(|state| state.session.on_timeout(self.sequence.load(Relaxed)));
            let Poll::Ready(result) = self.poll(&mut Context::from_waker(Waker::noop())) else {
                return Err(CallError::TimedOut);
            };
            result
        })
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, CallError>> {
        loop {
            let end = match &mut self.stage {
                CallState::Queued(result) => ready!(Pin::new(result).poll(context)),
                CallState::Ended(error) => return Poll::Ready(Err(error.clone())),
                CallState::Rejected(command) => {
                    let command = Command {
                        payload: mem::take(&mut command.payload),
                        sequence: Arc::clone(&self.sequence),
                        ..*command
                    };
                    self.stage = CallState::Queued(push(&self.queue, command));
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
                CommandResult::Rejected(rejection, command) => {
                    let error = if command.is_in_doubt { in_doubt(&rejection) } else { rejection };
                    self.stage = CallState::Rejected(command);
                    Err(error)
                }
            });
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let CallState::Queued(_) = self.stage {
            self.queue.update(|state| state.session.cancel(self.sequence.load(Relaxed)));
        }
    }
}

fn push(queue: &Arc<RequestQueue>, command: Command) -> oneshot::Receiver<CommandResult> {
    let (caller, result) = oneshot::channel();
    queue.update(|state| {
        if state.session.slots.is_empty() {
            state.reset_backoff();
            state.session.abandon_if_idle();
        }
        state.session.push(command, caller);
    });
    result
}

/// Returns the error for a rejected command that an earlier attempt may have applied.
fn in_doubt(rejection: &CallError) -> CallError {
    match *rejection {
        CallError::Rejected(Rejection { reason: RejectionReason::StateMachineFailed { index }, .. }) => {
            CallError::Unknown(UnknownReason::StateMachineFailed { index })
        }
        _ => CallError::UNDECIDED,
    }
}

/// Returns whether a rejection may be specific to one command, so that the cluster may still accept others.
fn may_concern_one(rejection: &CallError) -> bool {
    use RejectionReason::{TooLarge, UnknownCommand, VersionPending};
    matches!(rejection.rejection_reason(), Some(TooLarge { .. } | UnknownCommand | VersionPending))
        || matches!(rejection, CallError::Forbidden { .. })
}

/// Returns [`Attempt::First`] if any of the commands is being sent for the first time.
fn attempt_of<'a>(mut slots: impl Iterator<Item = &'a QueuedCommand>) -> Attempt {
    let is_new = slots.any(|slot| slot.rejection.is_none() && !slot.command.is_in_doubt);
    if is_new { Attempt::First } else { Attempt::Retry }
}

impl SessionState {
    pub(super) fn new(options: SessionOptions) -> Self {
        Self { options, next_sequence: 1, ..Self::default() }
    }

    pub(super) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    fn push(&mut self, command: Command, caller: oneshot::Sender<CommandResult>) {
        self.used_at = Some(Instant::now());
        // Servers deduplicate by sequence number, so a command that may have been applied must keep its
        // number.
        let sequence =
            if command.is_in_doubt { command.sequence.load(Relaxed) } else { self.assign_sequence(&command) };
        let slot = QueuedCommand {
            command,
            caller,
            rejection: None,
            wait: None,
            is_alone: false,
            storage_full_since: None,
        };
        self.slots.insert(sequence, slot);
        self.ready.insert(sequence);
    }

    /// Records that a command's caller has started waiting with the given `timeout`.
    fn on_wait(&mut self, sequence: u64, timeout: Duration) {
        if let Some(slot) = self.slots.get_mut(&sequence) {
            slot.wait = Some((Instant::now(), timeout));
        }
    }

    /// Cancels a command that its caller dropped. A command inside the window still gets its first attempt
    /// and holds its slot until that attempt completes, so that the window also limits abandoned commands.
    fn cancel(&mut self, sequence: u64) {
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
        command.sequence.store(sequence, Relaxed);
        sequence
    }

    /// Moves rejected commands from the front of the window to the back of the queue while others are waiting
    /// for a slot. A command that may have been applied cannot be renumbered. It fails with an unknown
    /// outcome instead, and this method returns its caller to wake.
    pub(super) fn unblock_window(&mut self) -> Option<WakeUp> {
        while *self.ready.last()? >= self.window_end() {
            let (&first, slot) = self.slots.first_key_value()?;
            let (rejection, _) = slot.rejection.clone()?;
            // Unless the rejection may be specific to this command, renumber it only once half the window has
            // completed. If the cluster rejects all commands, the window must still limit how many are sent.
            let remaining = self.slots.range(..self.window_end()).count() as u64;
            let is_overtaken = remaining <= self.options.window / 2 && !slot.command.is_in_doubt;
            if !(may_concern_one(&rejection) || is_overtaken) || !self.paused.remove(&first) {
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

    /// Handles the outcome of a request. `is_retryable` indicates whether a rejection is transient. Returns
    /// the callers to wake.
    pub(super) fn on_outcome(
        &mut self,
        batch: &CommandBatch,
        outcome: Result<Replies, CallError>,
        is_retryable: bool,
    ) -> Vec<WakeUp> {
        if batch.sequences.is_empty() {
            return self.on_opened(batch, outcome, is_retryable);
        }
        self.in_flight -= batch.sequences.len();
        let sequences = batch.sequences.iter().copied();
        match outcome {
            Err(rejection) if !rejection.may_have_taken_effect() => sequences
                .filter_map(|sequence| self.on_rejection(sequence, rejection.clone(), batch, is_retryable))
                .collect(),
            outcome => {
                let mut responses = outcome.unwrap_or_default().into_iter();
                sequences
                    .filter_map(|sequence| self.on_response(sequence, responses.next().flatten()))
                    .collect()
            }
        }
    }

    /// Handles the outcome of opening a session. A failure counts as a failed attempt for each waiting
    /// command.
    fn on_opened(
        &mut self,
        batch: &CommandBatch,
        outcome: Result<Replies, CallError>,
        is_retryable: bool,
    ) -> Vec<WakeUp> {
        self.is_opening = false;
        let (rejection, is_retryable) = match outcome.map(|mut responses| responses.pop().flatten()) {
            Ok(Some(SessionResponse::Opened(id))) => {
                self.id = Some(id);
                self.nonce = None;
                return Vec::new();
            }
            Err(rejection) if !rejection.may_have_taken_effect() => (rejection, is_retryable),
            // The session may have been opened. The next attempt replaces it.
            _ => (CallError::Unreachable("no response to the request to open a session".into()), true),
        };
        let later = self.ready.split_off(&self.window_end());
        let waiting = mem::replace(&mut self.ready, later).into_iter();
        waiting
            .filter_map(|sequence| self.on_rejection(sequence, rejection.clone(), batch, is_retryable))
            .collect()
    }

    fn on_rejection(
        &mut self,
        sequence: u64,
        rejection: CallError,
        batch: &CommandBatch,
        is_retryable: bool,
    ) -> Option<WakeUp> {
        let slot = self.slots.get_mut(&sequence)?;
        let is_rejected_again = rejection.rejection_reason() == Some(RejectionReason::RejectedByLeader)
            && slot.rejection.is_some();
        if batch.sequences.len() > 1 && (may_concern_one(&rejection) || is_rejected_again) {
            slot.is_alone = true;
            self.ready.insert(sequence);
        } else if is_retryable || slot.awaits_leader_with_space(&rejection) {
            slot.rejection = Some((rejection, batch.sent_at.elapsed()));
            self.paused.insert(sequence);
        } else {
            return self.end(sequence, |command| CommandResult::Rejected(rejection, command));
        }
        None
    }

    /// Completes a command or pauses it for a retry, depending on `response`, which is `None` if the outcome
    /// is unknown. Returns the caller to wake if the command has completed.
    fn on_response(&mut self, sequence: u64, response: Option<SessionResponse>) -> Option<WakeUp> {
        use SessionRejection::{Acknowledged, Expired, ResponseDiscarded, WindowFull};
        let QueuedCommand { command, rejection, .. } = self.slots.get_mut(&sequence)?;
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
                command.is_in_doubt = true;
                *rejection = None;
                None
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
    fn on_timeout(&mut self, sequence: u64) {
        let Some(slot) = self.slots.get_mut(&sequence) else { return };
        slot.wait = None;
        if let Some((rejection, _)) = slot.rejection.clone()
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
            let Some(QueuedCommand { command, caller, rejection, wait, .. }) = self.slots.get(&sequence)
            else {
                continue;
            };
            // Skip a retry that could outlast the caller's timeout, which would turn a definite rejection
            // into an unknown outcome.
            let is_too_late = rejection.as_ref().zip(*wait).is_some_and(|((_, took), (since, timeout))| {
                !command.is_in_doubt && since.elapsed() + *took + BackoffRange::REQUEST.min > timeout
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

#[cfg(test)]
mod tests;
