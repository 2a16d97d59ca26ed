//! The client side of a [session](crate::sessions), which tracks the commands in a [queue](super).
//!
//! A command waits in the [backlog](super::backlog) until it gets a sequence number in the [window](super::window). The
//! first command opens the session. If the cluster expires the session, the next command opens a new one.
//!
//! # Failures
//! A failure that concerns the group **pauses** the window until the backoff ends. A command that the servers do not
//! support is **set aside** instead. Retrying it in the window would cost an entry for each command behind it, so it is
//! retried as a [dry run](crate::sessions#dry-runs), and returns once that is accepted.
//!
//! # Commands in doubt
//! A command that ends with an unknown outcome may still be on its way. It is **decided** once the group has committed
//! a request that acknowledges its sequence number, or once its session has ended. Until then, its
//! [ordered handle](super::fifo) holds reads. If no other command is there to decide it, the session is replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
    time::Duration,
};

use bytes::Bytes;

use super::{
    backlog::Backlog,
    command::{Command, CommandResult, QueuedCommand, Stage},
    fifo::Ended,
    retry::Attempts,
    window::Window,
};
use crate::{
    client::{error::CallError, route::Failure},
    connection::{Attempt, Diagnosis},
    env::{Instant, random_u64},
    node::RejectionReason,
    protocol::{BATCH_BYTES, Replies, batch_len, is_batch_due},
    sessions::{SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse},
    util::oneshot::{self, WakeUp},
};

/// No further commands are sent while this many bytes are in flight, because each attempt holds a copy of its commands.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

pub(crate) struct SessionState {
    options: SessionOptions,
    /// The session for new commands. It may have expired without this client's knowledge.
    id: Option<SessionId>,
    /// An earlier session, which must be closed before the next one applies anything.
    abandoned: Option<SessionId>,
    /// When the last command entered the window.
    used_at: Option<Instant>,
    is_opening: bool,
    /// Random nonce shared by all attempts to open the next session.
    nonce: Option<u64>,
    /// Whether the handle's `Session` was dropped.
    pub(crate) is_dropped: bool,
    /// All outstanding commands, by number.
    commands: BTreeMap<u64, QueuedCommand>,
    backlog: Backlog,
    window: Window,
    in_flight_bytes: usize,
    is_paused: bool,
    /// The failure that has paused the window.
    blocker: Option<Failure>,
    /// The unsupported commands that wait for the backoff to end, and those whose dry run is due.
    parked: BTreeSet<u64>,
    dry_runs: BTreeSet<u64>,
    /// The commands of ordered handles that have ended, but are not decided, by sequence number.
    undecided: BTreeMap<u64, Ended>,
    /// The commands that have ended since their FIFOs were last told.
    pub(super) ended: Vec<Ended>,
    /// The callers to wake once the queue is unlocked.
    pub(super) callers: Vec<WakeUp>,
}

/// One request of a session.
pub(super) struct CommandBatch {
    pub(super) content: Content,
    pub(super) attempt: Attempt,
    pub(super) sent_at: Instant,
}

pub(super) enum Content {
    Open,
    /// A dry run of the command with this number.
    DryRun(u64),
    Commands(SentCommands),
}

pub(super) struct SentCommands {
    session: SessionId,
    first_outstanding: u64,
    sequences: Range<u64>,
    bytes: usize,
    /// The number of commands that were in flight, including these.
    in_flight: usize,
}

impl CommandBatch {
    fn new(content: Content, attempt: Attempt) -> Self {
        Self { content, attempt, sent_at: Instant::now() }
    }
}

/// The events that callers and the timer cause.
impl SessionState {
    pub(super) fn new(options: SessionOptions) -> Self {
        Self {
            options,
            id: None,
            abandoned: None,
            used_at: None,
            is_opening: false,
            nonce: None,
            is_dropped: false,
            commands: BTreeMap::new(),
            backlog: Backlog::default(),
            window: Window::new(options.window),
            in_flight_bytes: 0,
            is_paused: false,
            blocker: None,
            parked: BTreeSet::new(),
            dry_runs: BTreeSet::new(),
            undecided: BTreeMap::new(),
            ended: Vec::new(),
            callers: Vec::new(),
        }
    }

    pub(super) fn has_paused(&self) -> bool {
        self.is_paused || !self.parked.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns whether a command may be undecided, and none in the window can decide it.
    pub(super) fn is_decision_stalled(&self) -> bool {
        !self.undecided.is_empty() && self.window.is_empty()
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.commands.contains_key(&number)
    }

    /// Adds a command, which is held until it is [released](Self::release).
    pub(super) fn push(&mut self, command: Command, caller: oneshot::Sender<CommandResult>) {
        if let Some((_, sequence)) = command.in_doubt {
            self.undecided.remove(&sequence);
        }
        self.commands.insert(command.number, QueuedCommand::new(command, caller));
    }

    /// Moves a command that is held or set aside to the window, or to the backlog if the window is full.
    pub(super) fn release(&mut self, number: u64) {
        let Some(queued) = self.commands.get_mut(&number) else { return };
        if let Some((_, sequence)) = queued.command.in_doubt {
            if self.window.restore(sequence, number) {
                queued.stage = Stage::Window(sequence);
            } else {
                self.reject(number, Failure::Permanent(CallError::UNDECIDED));
            }
        } else if self.window.is_full() || self.backlog.len() > 0 {
            queued.stage = Stage::Backlog;
            self.backlog.push(queued.command.submitter.id, number);
        } else {
            let was_idle = self.window.is_empty();
            queued.stage = Stage::Window(self.window.push(number));
            self.mark_used(was_idle);
        }
    }

    /// Fails a command that is set aside, if a later request of its handle keeps it from returning.
    pub(super) fn reject_if_overtaken(&mut self, number: u64) {
        if let Some(queued) = self.commands.get(&number)
            && queued.stage == Stage::Aside
            && !queued.command.may_go_last()
            && let Some(failure) = queued.attempts.last_failure()
        {
            self.reject(number, failure.clone());
        }
    }

    /// Records that a command's caller has started waiting with the given `timeout`.
    pub(crate) fn on_wait(&mut self, number: u64, timeout: Duration) {
        if let Some(queued) = self.commands.get_mut(&number) {
            queued.wait = Some((Instant::now(), timeout));
        }
    }

    /// Handles the caller's timeout. Rejects the command if it definitely was not applied, and a failure keeps it
    /// from being sent. `outage` is such a failure of the read that holds it.
    pub(super) fn on_timeout(&mut self, number: u64, outage: Option<Failure>) {
        let is_in_flight = self.is_in_flight(number);
        let Some(queued) = self.commands.get_mut(&number) else { return };
        let has_waited = queued.wait.take().is_some_and(|(_, timeout)| !timeout.is_zero());
        if is_in_flight || queued.command.in_doubt.is_some() {
            return;
        }
        let failure = match queued.stage {
            Stage::Window(_) | Stage::Aside => {
                queued.attempts.last_failure().or(self.blocker.as_ref()).cloned()
            }
            // A caller that can wait again must not lose its whole backlog to a brief failure.
            Stage::Backlog if queued.command.is_blocking => self.blocker.clone(),
            Stage::Held if has_waited => self.blocker.clone().filter(Failure::is_outage).or(outage),
            Stage::Backlog | Stage::Held => None,
        };
        if let Some(failure) = failure {
            self.reject(number, failure.before_sending());
        }
    }

    /// Cancels a command that its caller dropped. A command inside the window still gets its first attempt
    /// and holds its slot until that attempt completes, so that the window also limits abandoned commands.
    pub(crate) fn cancel(&mut self, number: u64) {
        let is_in_flight = self.is_in_flight(number);
        let Some(queued) = self.commands.get_mut(&number) else { return };
        queued.is_canceled = true;
        let has_failed = queued.attempts.last_failure().is_some();
        if !matches!(queued.stage, Stage::Window(_)) || (has_failed && !is_in_flight) {
            self.remove(number, false);
        }
    }

    /// Ends the backoff.
    pub(super) fn resume(&mut self) {
        if self.is_paused {
            self.window.stop_draining();
            for number in self.window.ready() {
                if self.commands[&number].is_too_late() {
                    self.set_aside(number);
                }
            }
        }
        self.unpause();
        self.dry_runs.append(&mut self.parked);
    }

    /// Returns the session to close once no command can use it anymore.
    pub(super) fn take_unused(&mut self) -> Option<SessionId> {
        if self.is_dropped && self.is_empty() { self.abandon() } else { None }
    }

    /// Makes the next request close the session, and open a new one. Returns the session.
    fn abandon(&mut self) -> Option<SessionId> {
        self.abandoned = Some(self.id.take()?);
        self.abandoned
    }

    fn is_in_flight(&self, number: u64) -> bool {
        let stage = self.commands.get(&number).map(|queued| queued.stage);
        matches!(stage, Some(Stage::Window(sequence)) if self.window.in_flight_at(sequence).is_some())
    }
}

/// Sending.
impl SessionState {
    /// Returns the next request and its encoded commands, if one is due. `awaits_decision` says whether a read waits
    /// for an undecided command.
    pub(super) fn take_batch(&mut self, awaits_decision: bool) -> Option<(CommandBatch, Vec<Bytes>)> {
        if let Some(number) = self.dry_runs.pop_first() {
            let payload = &self.commands[&number].command.payload;
            let command = SessionCommand::encode_apply(SessionId::NONE, 1, 1, true, payload);
            return Some((CommandBatch::new(Content::DryRun(number), Attempt::Retry), vec![command]));
        }
        if self.is_paused {
            return None;
        }
        self.close_gaps();
        while !self.window.is_full()
            && let Some(number) = self.backlog.pop()
        {
            self.enter_window(number);
        }
        if awaits_decision && self.window.is_empty() {
            self.abandon();
            return self.open();
        }
        let first = self.sendable().next()?;
        let Some(session) = self.session_of(first) else { return self.open() };
        let count = self.batch_len(first);
        if count > 0 { Some(self.send(session, count)) } else { None }
    }

    fn enter_window(&mut self, number: u64) {
        self.mark_used(self.window.is_empty());
        if let Some(queued) = self.commands.get_mut(&number) {
            queued.stage = Stage::Window(self.window.push(number));
        }
    }

    /// Records that a command enters the window.
    fn mark_used(&mut self, was_idle: bool) {
        let now = Instant::now();
        // A connection that has been idle this long may be broken and lose the command. If the session then expired
        // before the retry, the command's outcome could never be determined.
        if was_idle && self.used_at.is_some_and(|at| now >= at + self.options.timeout / 2) {
            self.abandon();
        }
        self.used_at = Some(now);
    }

    /// Gives the commands in the window new, consecutive sequence numbers, because each gap costs a round trip. This is
    /// safe only if none of them can be applied under its old number.
    fn close_gaps(&mut self) {
        if self.window.in_flight() > 0 || !self.window.has_gap() {
            return;
        }
        let numbers = self.window.ready();
        if numbers.iter().all(|number| self.commands[number].command.in_doubt.is_none()) {
            self.window.clear();
            for number in numbers {
                self.enter_window(number);
            }
        }
    }

    fn sendable(&self) -> impl Iterator<Item = &QueuedCommand> {
        self.window.sendable().map(|number| &self.commands[&number])
    }

    fn session_of(&self, queued: &QueuedCommand) -> Option<SessionId> {
        queued.command.in_doubt.map(|(session, _)| session).or(self.id)
    }

    /// Returns how many of the sendable commands to send now, given the `first`.
    fn batch_len(&self, first: &QueuedCommand) -> usize {
        let waiting = self.window.unsent() + self.backlog.len();
        if !is_batch_due(waiting, first.command.payload.len(), self.window.in_flight())
            || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
        {
            return 0;
        }
        if first.is_alone {
            return 1;
        }
        let session = self.session_of(first);
        let together = self.sendable().take_while(|it| !it.is_alone && self.session_of(it) == session);
        batch_len(together.map(|queued| queued.command.payload.len()), BATCH_BYTES)
    }

    fn send(&mut self, session: SessionId, count: usize) -> (CommandBatch, Vec<Bytes>) {
        let first_outstanding = self.window.first();
        let sequences = self.window.send(count);
        let mut attempt = Attempt::Retry;
        let mut commands = Vec::with_capacity(count);
        for sequence in sequences.clone() {
            let Some(number) = self.window.in_flight_at(sequence) else { continue };
            let queued = &self.commands[&number];
            attempt = attempt.min(queued.next_attempt());
            let payload = &queued.command.payload;
            commands.push(SessionCommand::encode_apply(session, sequence, first_outstanding, true, payload));
        }
        let bytes = commands.iter().map(Bytes::len).sum();
        self.in_flight_bytes += bytes;
        let in_flight = self.window.in_flight();
        let sent = SentCommands { session, first_outstanding, sequences, bytes, in_flight };
        (CommandBatch::new(Content::Commands(sent), attempt), commands)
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
        let attempt = self.sendable().map(QueuedCommand::next_attempt).min().unwrap_or(Attempt::Retry);
        Some((CommandBatch::new(Content::Open, attempt), commands))
    }
}

/// Outcomes.
impl SessionState {
    /// Handles the outcome of a request. Returns whether it has decided a command in doubt.
    pub(super) fn on_outcome(&mut self, batch: &CommandBatch, outcome: Result<Replies, Failure>) -> bool {
        let first_undecided = match &batch.content {
            Content::Open => self.on_opened(&outcome, batch.sent_at),
            Content::Commands(sent) => self.on_commands(sent, outcome, batch.sent_at),
            Content::DryRun(number) => {
                self.on_dry_run(*number, outcome, batch.sent_at);
                None
            }
        };
        let before = self.undecided.len();
        while let Some(entry) = self.undecided.first_entry()
            && Some(*entry.key()) < first_undecided
        {
            self.ended.push(entry.remove());
        }
        self.undecided.len() < before
    }

    /// Handles the outcome of opening a session, which decides all earlier commands. A failure counts as a failed
    /// attempt for each waiting command. If the session was opened after all, the next attempt replaces it.
    fn on_opened(&mut self, outcome: &Result<Replies, Failure>, sent_at: Instant) -> Option<u64> {
        use SessionResponse::{Closed, Opened};
        self.is_opening = false;
        let failure = match outcome.as_deref() {
            Ok([Some(Opened(id))] | [Some(Closed), Some(Opened(id))]) => {
                self.id = Some(*id);
                self.abandoned = None;
                self.nonce = None;
                return Some(u64::MAX);
            }
            Ok(_) => Failure::Unreachable(Diagnosis::of("no response to the request to open a session")),
            Err(failure) => failure.clone().before_sending(),
        };
        self.pause(&failure);
        for number in self.window.ready() {
            self.may_retry(number, failure.clone(), sent_at);
        }
        None
    }

    fn on_dry_run(&mut self, number: u64, outcome: Result<Replies, Failure>, sent_at: Instant) {
        let Some(queued) = self.commands.get_mut(&number).filter(|it| it.stage == Stage::Aside) else {
            return;
        };
        match outcome {
            Ok(_) => {
                queued.attempts = Attempts::default();
                self.leave_stage(number, Stage::Aside, false);
                self.release(number);
            }
            Err(failure) => {
                if self.may_retry(number, failure.before_sending(), sent_at) {
                    self.parked.insert(number);
                }
            }
        }
    }

    /// Returns the sequence number below which the outcome decides all commands, if any.
    fn on_commands(
        &mut self,
        sent: &SentCommands,
        outcome: Result<Replies, Failure>,
        sent_at: Instant,
    ) -> Option<u64> {
        self.in_flight_bytes -= sent.bytes;
        let mut responses = match outcome {
            Ok(responses) => responses.into_iter(),
            Err(failure) => {
                for sequence in sent.sequences.clone() {
                    self.on_failure(sent, sequence, &failure, sent_at);
                }
                return None;
            }
        };
        let mut first_undecided = None;
        for sequence in sent.sequences.clone() {
            let Some(response) = responses.next().flatten() else {
                let failure = Failure::Undecided(Diagnosis::of("the server dropped the reply"));
                self.on_failure(sent, sequence, &failure, sent_at);
                continue;
            };
            if response.was_applied() {
                first_undecided = Some(sent.first_outstanding);
            }
            self.on_response(sent.session, sequence, response);
        }
        first_undecided
    }

    /// Arranges for a retry, or ends the command.
    fn on_failure(&mut self, sent: &SentCommands, sequence: u64, failure: &Failure, sent_at: Instant) {
        let Some((number, queued)) = self.in_flight_at(sequence) else { return };
        if failure.may_have_taken_effect() {
            queued.command.in_doubt = Some((sent.session, sequence));
        }
        if failure.may_concern_one() && sent.sequences.end - sent.sequences.start > 1 {
            queued.is_alone = true;
            return self.window.mark_for_resend(sequence);
        }
        if failure.rejection_reason() == Some(RejectionReason::Busy) {
            self.window.on_overload(sent.in_flight);
        }
        if !self.may_retry(number, failure.clone(), sent_at) {
            return;
        }
        if failure.may_concern_one() {
            self.parked.insert(number);
            self.set_aside(number);
        } else {
            self.window.mark_for_resend(sequence);
            self.pause(failure);
        }
    }

    /// Completes a command, or arranges for a retry if it was committed without being applied.
    fn on_response(&mut self, session: SessionId, sequence: u64, response: SessionResponse) {
        use SessionRejection::{Acknowledged, Expired, OutOfOrder, ResponseDiscarded, WindowFull};
        let Some((number, queued)) = self.in_flight_at(sequence) else { return };
        let was_applied = response.was_applied();
        let result = match response {
            SessionResponse::Applied(reply) => Ok(reply),
            SessionResponse::Rejected(ResponseDiscarded) => Err(CallError::ReplyDiscarded),
            // The servers no longer know whether they applied the command. Retrying in a new session could
            // apply it twice.
            SessionResponse::Rejected(Expired | Acknowledged) if queued.command.in_doubt.is_some() => {
                Err(CallError::UNDECIDED)
            }
            SessionResponse::Rejected(rejection @ (Expired | WindowFull | OutOfOrder)) => {
                // The leader has accepted the command, so its earlier failures are over.
                queued.attempts = Attempts::default();
                queued.is_alone = false;
                if rejection == Expired && self.id == Some(session) {
                    self.id = None;
                }
                self.is_paused |= rejection != OutOfOrder;
                return self.window.mark_for_resend(sequence);
            }
            _ => Err(CallError::TypeMismatch),
        };
        if let Some(queued) = self.remove(number, was_applied) {
            self.callers.push(queued.caller.send_deferred(CommandResult::Final(result)));
        }
    }

    fn in_flight_at(&mut self, sequence: u64) -> Option<(u64, &mut QueuedCommand)> {
        let number = self.window.in_flight_at(sequence)?;
        Some((number, self.commands.get_mut(&number)?))
    }

    /// Records a failed attempt. Ends the command, and returns `false`, if it must not be retried.
    fn may_retry(&mut self, number: u64, failure: Failure, sent_at: Instant) -> bool {
        let Some(queued) = self.commands.get_mut(&number) else { return false };
        let result = if queued.is_canceled { Err(failure) } else { queued.attempts.retry(failure, sent_at) };
        let Err(failure) = result else { return true };
        self.reject(number, failure);
        false
    }

    fn pause(&mut self, failure: &Failure) {
        if failure.is_retryable() {
            self.is_paused = true;
            self.blocker = Some(failure.clone());
        }
    }

    fn unpause(&mut self) {
        self.is_paused = false;
        self.blocker = None;
    }

    fn set_aside(&mut self, number: u64) {
        let Some(queued) = self.commands.get_mut(&number) else { return };
        queued.is_alone = false;
        let stage = mem::replace(&mut queued.stage, Stage::Aside);
        self.leave_stage(number, stage, false);
        self.reject_if_overtaken(number);
    }

    /// Returns a command to its caller.
    fn reject(&mut self, number: u64, failure: Failure) {
        if let Some(QueuedCommand { command, caller, .. }) = self.remove(number, false) {
            self.callers.push(caller.send_deferred(CommandResult::Rejected(failure, command)));
        }
    }

    fn remove(&mut self, number: u64, was_applied: bool) -> Option<QueuedCommand> {
        let queued = self.commands.remove(&number)?;
        self.leave_stage(number, queued.stage, was_applied);
        if let Some(fifo) = queued.command.submitter.fifo() {
            let ended = Ended { fifo, number, saw_latest: false };
            match queued.command.in_doubt {
                Some((_, sequence)) if !was_applied => {
                    self.undecided.insert(sequence, ended);
                }
                _ => self.ended.push(ended),
            }
        }
        Some(queued)
    }

    fn leave_stage(&mut self, number: u64, stage: Stage, was_applied: bool) {
        match stage {
            Stage::Held => {}
            Stage::Backlog => self.backlog.remove(number),
            Stage::Window(sequence) => {
                self.window.remove(sequence, was_applied);
                if self.window.is_empty() {
                    self.unpause();
                }
            }
            Stage::Aside => {
                self.parked.remove(&number);
                self.dry_runs.remove(&number);
            }
        }
    }
}
