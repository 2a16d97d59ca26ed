//! The client side of a [session](crate::sessions), which tracks the commands in a [queue](super::queue).
//!
//! Each command gets a sequence number in the [window](super::window), and keeps it across retries. A failure that
//! concerns the group pauses the command, and with it all later ones. A command whose failure concerns only itself
//! [steps aside](SessionState::step_aside).
//!
//! The first command opens the session. If the cluster expires the session, the next command opens a new one.

use std::{
    collections::BTreeMap,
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
    fifo::{Ended, FifoId, FifoTable},
    retry::Attempts,
    window::Window,
};
use crate::{
    env::{Instant, random_u64},
    node::RejectionReason,
    protocol::{BATCH_BYTES, Replies, Reply, batch_len, is_batch_due},
    sessions::{SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse},
    util::oneshot::{self, WakeUp},
};

/// How long a session sends unordered commands after a server has refused ordered ones.
pub(super) const ORDER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A follower is not told why the leader rejects a command. The reason is taken to concern only that command once the
/// leader has accepted a later one this many times.
const OVERTAKEN_MAX: u8 = 3;

/// The result of a command that was removed from the queue.
pub(super) enum CommandResult {
    Final(Result<Reply, CallError>),
    /// The last attempt had no effect, and the caller may enqueue the command again.
    Rejected(Failure, Command),
}

pub(super) struct SessionState {
    options: SessionOptions,
    /// The session for new commands. It may have expired without this client's knowledge.
    id: Option<SessionId>,
    /// An earlier session, which must be closed before the next one applies anything.
    abandoned: Option<SessionId>,
    /// When the last command was added.
    used_at: Option<Instant>,
    is_opening: bool,
    /// Random nonce shared by all attempts to open the next session.
    nonce: Option<u64>,
    order: OrderSupport,
    /// The highest sequence number that was sent unordered. Later commands may overtake it.
    last_unordered: u64,
    /// Whether the [`Session`](super::call::Session) was dropped.
    pub(super) is_dropped: bool,
    window: Window<QueuedCommand>,
    /// The commands that their [FIFOs](super::fifo) hold, by number.
    held: BTreeMap<u64, QueuedCommand>,
    /// The commands that have [stepped aside](Self::step_aside) until the backoff ends, by number.
    parked: BTreeMap<u64, QueuedCommand>,
    /// The commands that have ended since their FIFOs were last told.
    pub(super) ended: Vec<Ended>,
}

/// Whether the servers accept ordered commands, which they do only once all of them have been upgraded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OrderSupport {
    Unknown,
    RefusedAt(Instant),
    /// An ordered command was committed. A server that still refuses them is about to switch.
    Confirmed,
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
    /// See [`OVERTAKEN_MAX`].
    overtaken: u8,
}

#[derive(Default)]
pub(super) struct Command {
    payload: Vec<u8>,
    pub(super) id: CommandId,
    pub(super) fifo: Option<FifoId>,
    /// Whether the caller blocks until the command ends, so that no later command can depend on its place.
    is_blocking: bool,
    /// The session used by earlier attempts.
    session: Option<SessionId>,
    /// Whether an earlier attempt may have been applied.
    pub(super) is_in_doubt: bool,
}

/// Lets a caller find its command in the queue.
#[derive(Clone, Default)]
pub(super) struct CommandId {
    /// The command's position among all requests of the queue.
    pub(super) number: u64,
    /// The command's latest sequence number. Accessed only while the queue is locked.
    sequence: Arc<AtomicU64>,
}

/// The commands that are sent in one request.
pub(super) struct CommandBatch {
    /// Empty if the request opens a session.
    sequences: Vec<u64>,
    is_ordered: bool,
    pub(super) attempt: Attempt,
    sent_at: Instant,
}

impl Command {
    pub(super) fn new(payload: Vec<u8>, fifo: Option<FifoId>, is_blocking: bool) -> Self {
        Self { payload, fifo, is_blocking, ..Self::default() }
    }
}

impl CommandId {
    fn sequence(&self) -> u64 {
        self.sequence.load(Relaxed)
    }
}

impl QueuedCommand {
    /// Returns whether a retry could outlast the caller's timeout, which would turn a definite rejection into an
    /// unknown outcome.
    fn is_too_late(&self) -> bool {
        let may_outlast = |(since, timeout): (Instant, Duration)| {
            self.attempts.may_outlast(timeout.saturating_sub(since.elapsed()))
        };
        !self.command.is_in_doubt && self.wait.is_some_and(may_outlast)
    }

    fn was_rejected_by_leader(&self) -> bool {
        let reason = self.attempts.rejection().and_then(Failure::rejection_reason);
        reason == Some(RejectionReason::RejectedByLeader)
    }
}

/// Returns [`Attempt::First`] if any of the commands is being sent for the first time.
fn attempt_of<'a>(slots: impl Iterator<Item = &'a QueuedCommand>) -> Attempt {
    let attempt =
        |slot: &QueuedCommand| if slot.command.is_in_doubt { Attempt::Retry } else { slot.attempts.next() };
    slots.map(attempt).min().unwrap_or(Attempt::Retry)
}

impl SessionState {
    pub(super) fn new(options: SessionOptions) -> Self {
        Self {
            options,
            id: None,
            abandoned: None,
            used_at: None,
            is_opening: false,
            nonce: None,
            order: OrderSupport::Unknown,
            last_unordered: 0,
            is_dropped: false,
            window: Window::new(options.window),
            held: BTreeMap::new(),
            parked: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    pub(super) fn has_paused(&self) -> bool {
        self.window.first_paused().is_some() || !self.parked.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.window.is_empty() && self.held.is_empty() && self.parked.is_empty()
    }

    /// Returns whether the servers are known to keep this session's commands in order.
    pub(super) fn is_ordered(&self) -> bool {
        self.order == OrderSupport::Confirmed
            && self.window.first().is_none_or(|first| first > self.last_unordered)
    }

    /// Adds a command. One that has a FIFO is held until it is [released](Self::release).
    pub(super) fn push(&mut self, command: Command, caller: oneshot::Sender<CommandResult>) {
        let attempts = Attempts::default();
        let slot = QueuedCommand { command, caller, attempts, wait: None, is_alone: false, overtaken: 0 };
        if slot.command.fifo.is_some() {
            self.held.insert(slot.command.id.number, slot);
        } else {
            self.enter_window(slot);
        }
    }

    pub(super) fn release(&mut self, number: u64) {
        if let Some(slot) = self.held.remove(&number) {
            self.enter_window(slot);
        }
    }

    fn enter_window(&mut self, slot: QueuedCommand) {
        if self.window.is_empty() {
            self.abandon_if_idle();
        }
        self.used_at = Some(Instant::now());
        // Servers deduplicate by sequence number, so a command that may have been applied must keep its
        // number.
        if !slot.command.is_in_doubt {
            slot.command.id.sequence.store(self.window.assign_sequence(), Relaxed);
        }
        self.window.insert(slot.command.id.sequence(), slot);
    }

    /// Makes the next command open a new session if the current one may expire soon. A connection that has
    /// been idle this long may be broken and lose the command. If the session then expired before the retry,
    /// the command's outcome could never be determined.
    fn abandon_if_idle(&mut self) {
        if self.id.is_some() && self.used_at.is_some_and(|at| at.elapsed() >= self.options.timeout / 2) {
            self.abandoned = self.id.take();
        }
    }

    /// Returns the session to close once no command can use it anymore.
    pub(super) fn take_unused(&mut self) -> Option<SessionId> {
        if self.is_dropped && self.is_empty() { self.id.take() } else { None }
    }

    fn find(&mut self, id: &CommandId) -> Option<&mut QueuedCommand> {
        let unnumbered = self.held.get_mut(&id.number).or_else(|| self.parked.get_mut(&id.number));
        unnumbered.or_else(|| self.window.get_mut(id.sequence()))
    }

    /// Records that a command's caller has started waiting with the given `timeout`.
    pub(super) fn on_wait(&mut self, id: &CommandId, timeout: Duration) {
        if let Some(slot) = self.find(id) {
            slot.wait = Some((Instant::now(), timeout));
        }
    }

    /// Handles the caller's timeout by dequeuing the command if it definitely was not applied. Returns no
    /// caller to wake, because the caller is the current thread.
    pub(super) fn on_timeout(&mut self, id: &CommandId) {
        let sequence = id.sequence();
        let is_waiting = self.window.is_paused(sequence)
            || self.window.is_ready(sequence)
            || self.parked.contains_key(&id.number);
        let blocker = self.blocker_of(sequence);
        let Some(slot) = self.find(id) else { return };
        slot.wait = None;
        if is_waiting
            && !slot.command.is_in_doubt
            && let Some(rejection) = slot.attempts.rejection().cloned().or(blocker)
        {
            let slot = self.parked.remove(&id.number).or_else(|| self.window.remove(sequence, false));
            drop(slot.map(|slot| self.reject(slot, rejection)));
        }
    }

    /// Returns the failure of an earlier command, if only that keeps this one from being sent.
    fn blocker_of(&self, sequence: u64) -> Option<Failure> {
        let paused = self.window.first_paused()?;
        let failure = self.window.get(paused)?.attempts.last_failure()?;
        if (paused..self.window.end()).contains(&sequence) {
            Some(failure.clone().before_sending())
        } else {
            None
        }
    }

    /// Cancels a command that its caller dropped. A command inside the window still gets its first attempt
    /// and holds its slot until that attempt completes, so that the window also limits abandoned commands.
    pub(super) fn cancel(&mut self, id: &CommandId) {
        let sequence = id.sequence();
        let mut slot = self.held.remove(&id.number).or_else(|| self.parked.remove(&id.number));
        if self.window.is_paused(sequence)
            || (sequence >= self.window.end() && self.window.is_ready(sequence))
        {
            slot = self.window.remove(sequence, false);
        }
        if let Some(slot) = slot {
            self.record_end(&slot.command);
        }
    }

    /// Removes the first paused command from the window if it holds up others, and the group is not to blame. A
    /// blocking call is retried later with a new sequence number, unless it may have been applied. Any other
    /// command fails, and this method returns its caller to wake.
    pub(super) fn step_aside(&mut self, fifos: &FifoTable) -> Option<WakeUp> {
        loop {
            let sequence = self.window.first_paused()?;
            let slot = self.window.get(sequence)?;
            let rejection = slot.attempts.rejection()?;
            let is_to_blame =
                rejection.may_concern_one() || slot.overtaken >= OVERTAKEN_MAX || slot.is_too_late();
            let holds_up_others = !self.window.is_last(sequence)
                || slot.command.fifo.is_some_and(|fifo| fifos.has_later(fifo, slot.command.id.number));
            if !is_to_blame || !holds_up_others {
                return None;
            }
            let rejection = rejection.clone();
            let mut slot = self.window.remove(sequence, false)?;
            if !slot.command.is_blocking || slot.command.is_in_doubt {
                return Some(self.reject(slot, rejection));
            }
            slot.is_alone = true;
            self.parked.insert(slot.command.id.number, slot);
        }
    }

    /// Makes the paused commands ready.
    pub(super) fn resume(&mut self) {
        self.window.resume(|slot| !slot.is_too_late());
        for (number, slot) in mem::take(&mut self.parked) {
            if slot.caller.is_abandoned() {
                self.record_end(&slot.command);
            } else if slot.is_too_late() {
                self.parked.insert(number, slot);
            } else {
                self.enter_window(slot);
            }
        }
    }

    /// Returns the commands that may be sent now. Those behind a gap will be refused, but only they can
    /// [overtake](OVERTAKEN_MAX) a command that the leader rejects.
    fn sendable(&self) -> impl Iterator<Item = &QueuedCommand> {
        let first = self.window.first().and_then(|first| self.window.get(first));
        self.window.sendable(!first.is_some_and(QueuedCommand::was_rejected_by_leader))
    }

    /// Returns the next batch and its encoded commands, if one is due.
    pub(super) fn take_batch(&mut self) -> Option<(CommandBatch, Vec<Bytes>)> {
        let first = self.sendable().next()?;
        if first.command.session.or(self.id).is_none() {
            return self.open();
        }
        if !is_batch_due(self.window.ready_count(), first.command.payload.len(), self.window.in_flight()) {
            return None;
        }
        let may_share = |slot: &&QueuedCommand| !slot.is_alone && slot.command.session.or(self.id).is_some();
        let sizes = self.sendable().take_while(may_share).map(|slot| slot.command.payload.len());
        let count = batch_len(sizes, BATCH_BYTES).max(1);
        let first_outstanding = self.window.first()?;
        let is_ordered =
            !matches!(self.order, OrderSupport::RefusedAt(at) if at.elapsed() < ORDER_RETRY_INTERVAL);
        let sequences = self.window.send(count);
        if !is_ordered {
            self.last_unordered = self.last_unordered.max(*sequences.last()?);
        }
        let mut commands = Vec::with_capacity(count);
        for &sequence in &sequences {
            let Command { payload, session, .. } = &mut self.window.get_mut(sequence)?.command;
            *session = session.or(self.id);
            commands.push(SessionCommand::encode_apply(
                (*session)?,
                sequence,
                first_outstanding,
                is_ordered,
                payload,
            ));
        }
        let attempt = attempt_of(sequences.iter().filter_map(|sequence| self.window.get(*sequence)));
        Some((CommandBatch { sequences, is_ordered, attempt, sent_at: Instant::now() }, commands))
    }

    /// Returns the request that opens a session, unless one is in flight.
    fn open(&mut self) -> Option<(CommandBatch, Vec<Bytes>)> {
        if self.is_opening {
            return None;
        }
        self.is_opening = true;
        let nonce = *self.nonce.get_or_insert_with(random_u64);
        let open = SessionCommand::Open { nonce, options: self.options };
        // A command of the abandoned session may still be on its way, and must not follow later ones.
        let close = self.abandoned.map(SessionCommand::Close);
        let commands = close.iter().chain([&open]).map(SessionCommand::encode).collect();
        let attempt = attempt_of(self.sendable());
        Some((
            CommandBatch { sequences: Vec::new(), is_ordered: false, attempt, sent_at: Instant::now() },
            commands,
        ))
    }

    /// Handles the outcome of a request. Returns the callers to wake.
    pub(super) fn on_outcome(
        &mut self,
        batch: &CommandBatch,
        outcome: Result<Replies, Failure>,
    ) -> Vec<WakeUp> {
        if batch.sequences.is_empty() {
            return self.on_opened(batch, &outcome);
        }
        let sequences = batch.sequences.iter().copied();
        let callers = match outcome {
            Err(Failure::Unsupported) if batch.is_ordered && self.order != OrderSupport::Confirmed => {
                self.order = OrderSupport::RefusedAt(Instant::now());
                for sequence in sequences {
                    self.window.resend(sequence);
                }
                Vec::new()
            }
            Err(failure) => {
                sequences.filter_map(|sequence| self.on_failure(sequence, failure.clone(), batch)).collect()
            }
            Ok(responses) => {
                if batch.is_ordered && responses.iter().any(Option::is_some) {
                    self.order = OrderSupport::Confirmed;
                }
                let mut responses = responses.into_iter();
                sequences
                    .filter_map(|sequence| self.on_response(sequence, responses.next().flatten(), batch))
                    .collect()
            }
        };
        self.window.on_attempt_ended(batch.sequences.len());
        callers
    }

    /// Handles the outcome of opening a session. A failure counts as a failed attempt for each waiting
    /// command. If the session was opened after all, the next attempt replaces it.
    fn on_opened(&mut self, batch: &CommandBatch, outcome: &Result<Replies, Failure>) -> Vec<WakeUp> {
        use SessionResponse::{Closed, Opened};
        self.is_opening = false;
        let failure = match outcome.as_deref() {
            Ok([Some(Opened(id))] | [Some(Closed), Some(Opened(id))]) => {
                self.id = Some(*id);
                self.abandoned = None;
                self.nonce = None;
                return Vec::new();
            }
            Ok(_) => Failure::Unreachable(Diagnosis::of("no response to the request to open a session")),
            Err(failure) => failure.clone().before_sending(),
        };
        let waiting = self.window.take_ready().into_iter();
        waiting.filter_map(|sequence| self.on_failure(sequence, failure.clone(), batch)).collect()
    }

    /// Arranges for a retry, or ends the command and returns its caller to wake.
    fn on_failure(&mut self, sequence: u64, failure: Failure, batch: &CommandBatch) -> Option<WakeUp> {
        let slot = self.window.get_mut(sequence)?;
        slot.command.is_in_doubt |= failure.may_have_taken_effect();
        let is_rejected_again = failure.rejection_reason() == Some(RejectionReason::RejectedByLeader)
            && slot.attempts.rejection().is_some();
        if batch.sequences.len() > 1 && (failure.may_concern_one() || is_rejected_again) {
            slot.is_alone = true;
            self.window.resend(sequence);
        } else if let Err(failure) = slot.attempts.retry(failure, batch.sent_at) {
            let slot = self.window.remove(sequence, false)?;
            return Some(self.reject(slot, failure));
        } else {
            self.pause(sequence);
        }
        None
    }

    /// Completes a command or arranges for a retry, depending on `response`, which is `None` if the outcome
    /// is unknown. Returns the caller to wake if the command has completed.
    fn on_response(
        &mut self,
        sequence: u64,
        response: Option<SessionResponse>,
        batch: &CommandBatch,
    ) -> Option<WakeUp> {
        use SessionRejection::{Acknowledged, Expired, OutOfOrder, ResponseDiscarded, WindowFull};
        let Some(response) = response else {
            let failure = Failure::Undecided(Diagnosis::of("the server dropped the reply"));
            return self.on_failure(sequence, failure, batch);
        };
        let was_applied = response.was_applied();
        let command = &mut self.window.get_mut(sequence)?.command;
        let result = match response {
            SessionResponse::Applied(reply) => Ok(reply),
            SessionResponse::Rejected(ResponseDiscarded) => Err(CallError::ReplyDiscarded),
            // The servers no longer know whether they applied the command. Retrying in a new session could
            // apply it twice.
            SessionResponse::Rejected(Expired | Acknowledged) if command.is_in_doubt => {
                Err(CallError::UNDECIDED)
            }
            SessionResponse::Rejected(Expired) => {
                if self.id == command.session {
                    self.id = None;
                }
                command.session = None;
                self.pause(sequence);
                return None;
            }
            SessionResponse::Rejected(WindowFull) => {
                self.pause(sequence);
                return None;
            }
            SessionResponse::Rejected(OutOfOrder) => {
                self.on_out_of_order(sequence);
                return None;
            }
            _ => Err(CallError::TypeMismatch),
        };
        let slot = self.window.remove(sequence, was_applied)?;
        self.record_end(&slot.command);
        Some(slot.caller.send_deferred(CommandResult::Final(result)))
    }

    /// Handles a command that was committed, but not applied because its predecessor was missing.
    fn on_out_of_order(&mut self, sequence: u64) {
        for predecessor in self.window.before_mut(sequence).take_while(|slot| slot.was_rejected_by_leader()) {
            predecessor.overtaken = predecessor.overtaken.saturating_add(1);
        }
        if let Some(slot) = self.window.get_mut(sequence) {
            // The leader has accepted the command, so its earlier failures are over.
            slot.attempts = Attempts::default();
            slot.overtaken = 0;
        }
        self.window.resend(sequence);
    }

    /// Pauses a command until the backoff ends, unless its caller has dropped it.
    fn pause(&mut self, sequence: u64) {
        if self.window.get(sequence).is_some_and(|slot| !slot.caller.is_abandoned()) {
            self.window.pause(sequence);
        } else if let Some(slot) = self.window.remove(sequence, false) {
            self.record_end(&slot.command);
        }
    }

    /// Returns a command that has left the queue to its caller.
    fn reject(&mut self, slot: QueuedCommand, failure: Failure) -> WakeUp {
        self.record_end(&slot.command);
        slot.caller.send_deferred(CommandResult::Rejected(failure, slot.command))
    }

    fn record_end(&mut self, command: &Command) {
        if let Some(fifo) = command.fifo {
            self.ended.push(Ended { fifo, number: command.id.number, saw_latest: false });
        }
    }
}
