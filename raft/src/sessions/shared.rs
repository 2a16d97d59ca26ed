//! The state that a session shares with its tickets: the route to the cluster, the open session, and the commands that
//! wait for a response.
//!
//! A command is sent at once if a session is open and its sequence number is inside the
//! [window](SessionOptions::window). Otherwise it waits in a queue. The first command opens the session in the cluster.
//! When the cluster has ended the session, the next command opens another one. The new session does not reuse sequence
//! numbers, so a command keeps its number when it is sent there again.
//!
//! The session is closed when the user has dropped all its handles, and no command waits for a response any more.

mod close;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

pub(crate) use self::close::CloseBarrier;
use self::close::{BarrierToken, close};
use super::{
    command::{SessionCommand, SessionId, SessionOptions},
    response::{SessionResponse, StoredResponse},
    route::Route,
};
use crate::{
    env::random_u64,
    env::sync::{Mutex, MutexGuard, RwLock, unlocked},
    runtime::{Completion, Outcome, RefusalReason, Ticket, call},
};

pub(super) struct Shared<R> {
    options: SessionOptions,
    route: RwLock<Arc<dyn Route<R>>>,
    state: Mutex<State<R>>,
    /// The seed for random pauses. It differs between clients, so that they do not all send their commands again at the
    /// same moment. The commands of one client share it, so that those which fail together are sent again together.
    seed: u64,
}

struct State<R> {
    /// The session to which new commands belong.
    open: Option<SessionId>,
    /// Whether an attempt to open a session is in progress.
    is_opening: bool,
    /// The sequence number of the next command.
    next: u64,
    /// The size of the window, which begins with the first outstanding command.
    window: u64,
    /// The commands whose responses have not arrived, by their sequence numbers.
    outstanding: BTreeMap<u64, OutstandingCommand>,
    /// The commands that wait for a session or for room in the window, by their sequence numbers.
    queue: BTreeMap<u64, QueuedCommand<R>>,
    /// Whether a thread is sending commands from the queue. Only one does, so that they keep their order, and so that
    /// a command which fails at once does not send the next one recursively.
    is_draining: bool,
    /// The number of clones of the [`Session`](super::Session).
    handles: usize,
    barrier: BarrierToken,
}

#[derive(Default)]
struct OutstandingCommand {
    /// The session in which the command was sent.
    session: Option<SessionId>,
    /// Whether the command was refused, and is sent again only if its caller asks for that.
    is_suspended: bool,
}

struct QueuedCommand<R> {
    command: Bytes,
    completion: Completion<SessionResponse<R>>,
}

impl<R: StoredResponse> Shared<R> {
    pub(super) fn new(route: Arc<dyn Route<R>>, options: SessionOptions) -> Self {
        let state = State {
            open: None,
            is_opening: false,
            next: 1,
            window: options.window.max(1),
            outstanding: BTreeMap::new(),
            queue: BTreeMap::new(),
            is_draining: false,
            handles: 1,
            barrier: BarrierToken::new(),
        };
        let seed = random_u64();
        Self { options, route: RwLock::new(route), state: Mutex::new(state), seed }
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    pub(super) fn redirect(&self, route: Arc<dyn Route<R>>) {
        *self.route.write() = route;
    }

    pub(super) fn set_barrier(&self, barrier: BarrierToken) {
        self.state.lock().barrier = barrier;
    }

    pub(super) fn add_handle(&self) {
        self.state.lock().handles += 1;
    }

    pub(super) fn remove_handle(&self) {
        let mut state = self.state.lock();
        state.handles -= 1;
        self.close_if_unused(state);
    }

    fn close_if_unused(&self, mut state: MutexGuard<'_, State<R>>) {
        if state.handles == 0
            && state.outstanding.is_empty()
            && let Some(session) = state.open.take()
        {
            let barrier = BarrierToken::clone(&state.barrier);
            drop(state);
            let route = Arc::clone(&self.route.read());
            close(route, session, &barrier);
        }
    }

    /// Sends a command of any kind, once.
    pub(super) fn send(&self, command: &SessionCommand) -> Ticket<SessionResponse<R>> {
        // Do not hold the lock during the call, because the route checks the command with code of the user.
        let route = Arc::clone(&self.route.read());
        route.propose(command.encode())
    }

    /// Returns whether a command may be accepted later, after it was refused for this reason.
    pub(super) fn is_retryable(&self, reason: RefusalReason) -> bool {
        self.route.read().is_retryable(reason)
    }

    /// See [`Route::await_leader`].
    pub(super) fn await_leader(&self) -> Option<Ticket<()>> {
        let route = Arc::clone(&self.route.read());
        route.await_leader()
    }

    /// Returns a command that opens a session.
    pub(super) fn opening(&self) -> SessionCommand {
        SessionCommand::Open { nonce: random_u64(), options: self.options }
    }

    /// Returns the open session. The cluster may have ended it without this client's knowledge.
    pub(super) fn open_session(&self) -> Option<SessionId> {
        self.state.lock().open
    }

    pub(super) fn note_opened(&self, session: SessionId) {
        self.state.lock().open = Some(session);
    }

    pub(super) fn note_ended(&self, session: SessionId) {
        self.state.lock().note_ended(session);
    }

    pub(super) fn outstanding(&self) -> usize {
        self.state.lock().outstanding.len()
    }

    /// Returns a new sequence number, and notes that its command waits for a response.
    pub(super) fn take_sequence(&self) -> u64 {
        let mut state = self.state.lock();
        let sequence = state.next;
        state.next += 1;
        state.outstanding.insert(sequence, OutstandingCommand::default());
        sequence
    }

    /// Notes that the client no longer waits for the response, so that the window can move on and the nodes may forget
    /// the response.
    pub(super) fn release(&self, sequence: u64) {
        self.state.lock().outstanding.remove(&sequence);
    }

    /// Handles a command whose ticket was dropped. If it waits for room in the window, it is never sent. Otherwise it
    /// keeps its place until `attempt` has ended, so that the window also limits commands that nobody waits for.
    pub(super) fn abandon(self: &Arc<Self>, sequence: u64, attempt: Option<Ticket<SessionResponse<R>>>) {
        let mut state = self.state.lock();
        let unsent = if state.is_in_window(sequence) { None } else { state.queue.remove(&sequence) };
        drop(state);
        // This ends the attempt.
        drop(unsent);
        let shared = Arc::clone(self);
        let release = move || {
            shared.release(sequence);
            shared.send_queued();
        };
        match attempt {
            Some(attempt) => attempt.on_done(move |_| release()),
            None => release(),
        }
    }

    /// Notes that a command was refused, and is not sent again for now. It keeps its sequence number until a later
    /// command needs its place in the window.
    pub(super) fn suspend(&self, sequence: u64) {
        self.state.lock().outstanding.entry(sequence).and_modify(|command| command.is_suspended = true);
    }

    /// Notes that a suspended command is sent again. Returns whether it still has its sequence number.
    pub(super) fn resume(&self, sequence: u64) -> bool {
        let mut state = self.state.lock();
        state.outstanding.get_mut(&sequence).map(|command| command.is_suspended = false).is_some()
    }

    /// Removes a command from its session, which has ended without applying the command. The next attempt belongs to
    /// another session.
    pub(super) fn leave_session(&self, sequence: u64) {
        let mut state = self.state.lock();
        if let Some(ended) = state.outstanding.get_mut(&sequence).and_then(|command| command.session.take()) {
            state.note_ended(ended);
        }
    }

    /// Sends a command, for the first time or again. If it cannot be sent yet, it waits in the queue.
    pub(super) fn propose(self: &Arc<Self>, sequence: u64, command: &Bytes) -> Ticket<SessionResponse<R>> {
        let mut state = self.state.lock();
        let is_next = !state.is_draining && state.first_queued().is_none_or(|first| sequence < first);
        if is_next
            && state.is_in_window(sequence)
            && let Some(session) = state.session_of(sequence)
        {
            let apply = state.apply(session, sequence, command.clone());
            drop(state);
            return self.send(&apply);
        }
        let (completion, ticket) = Completion::ticket();
        state.queue.insert(sequence, QueuedCommand { command: command.clone(), completion });
        self.drain(state);
        ticket
    }

    /// Sends the queued commands that are inside the window, and opens a session for them if necessary.
    pub(super) fn send_queued(self: &Arc<Self>) {
        self.drain(self.state.lock());
    }

    fn drain(self: &Arc<Self>, mut state: MutexGuard<'_, State<R>>) {
        if std::mem::replace(&mut state.is_draining, true) {
            return;
        }
        while let Some(sequence) = state.first_queued()
            && state.make_room_for(sequence)
        {
            if let Some(session) = state.session_of(sequence)
                && let Some(QueuedCommand { command, mut completion }) = state.queue.remove(&sequence)
            {
                let apply = state.apply(session, sequence, command);
                completion.mark_in_doubt();
                self.send_unlocked(&mut state, &apply, |outcome| completion.complete(outcome));
            } else if std::mem::replace(&mut state.is_opening, true) {
                break;
            } else {
                let shared = Arc::clone(self);
                self.send_unlocked(&mut state, &self.opening(), move |outcome| shared.end_opening(&outcome));
            }
        }
        state.is_draining = false;
        self.close_if_unused(state);
    }

    /// Sends a command without holding the lock, and passes its outcome to `on_done`.
    fn send_unlocked(
        &self,
        state: &mut MutexGuard<'_, State<R>>,
        command: &SessionCommand,
        on_done: impl FnOnce(Outcome<SessionResponse<R>>) + Send + 'static,
    ) {
        // The route checks the command with code of the user. If that panics, the other commands must still be sent.
        unlocked(state, || call(|on_done| self.send(command).on_done(on_done), on_done));
    }

    /// Handles the outcome of an attempt to open a session. If it was opened, sends the commands that have waited for
    /// it. Otherwise, this was an attempt for those inside the window, and it has failed.
    fn end_opening(self: &Arc<Self>, outcome: &Outcome<SessionResponse<R>>) {
        let mut state = self.state.lock();
        state.is_opening = false;
        if let Outcome::Applied(SessionResponse::Opened(session)) = outcome {
            state.open = Some(*session);
            return self.drain(state);
        }
        let window_end = state.window_end();
        let later = state.queue.split_off(&window_end);
        let failed = std::mem::replace(&mut state.queue, later);
        drop(state);
        for QueuedCommand { completion, .. } in failed.into_values() {
            completion.complete(match outcome {
                // The session may have been opened, but its id is not known here, so it is not used, and ends after its
                // timeout. The command was not sent, and its next attempt opens another session.
                Outcome::Unknown(_) => Outcome::refused(RefusalReason::NoLeader, None),
                Outcome::Applied(_) | Outcome::NotAccepted(_) => outcome.clone(),
            });
        }
    }
}

impl<R> State<R> {
    fn first_queued(&self) -> Option<u64> {
        self.queue.first_key_value().map(|(first, _)| *first)
    }

    fn first_outstanding(&self) -> Option<u64> {
        self.outstanding.first_key_value().map(|(first, _)| *first)
    }

    /// Returns the first sequence number after the window.
    fn window_end(&self) -> u64 {
        self.first_outstanding().map_or(u64::MAX, |first| first.saturating_add(self.window))
    }

    fn is_in_window(&self, sequence: u64) -> bool {
        sequence < self.window_end()
    }

    /// Moves the window past suspended commands until it contains `sequence`. Returns whether it does.
    fn make_room_for(&mut self, sequence: u64) -> bool {
        while !self.is_in_window(sequence) {
            let Some(first) = self.outstanding.first_entry().filter(|first| first.get().is_suspended) else {
                return false;
            };
            first.remove();
        }
        true
    }

    /// Returns the session in which to send a command. That is the session of its earlier attempts, or else the open
    /// one.
    fn session_of(&mut self, sequence: u64) -> Option<SessionId> {
        let open = self.open;
        let command = self.outstanding.entry(sequence).or_default();
        command.session = command.session.or(open);
        command.session
    }

    /// Returns the next attempt of a command. It acknowledges all responses that have arrived by now.
    fn apply(&self, session: SessionId, sequence: u64, command: Bytes) -> SessionCommand {
        let first_outstanding = self.first_outstanding().unwrap_or(sequence);
        SessionCommand::Apply { session, sequence, first_outstanding, command }
    }

    fn note_ended(&mut self, session: SessionId) {
        // Keep the open session if it is another one already.
        self.open = self.open.filter(|open| *open != session);
    }
}
