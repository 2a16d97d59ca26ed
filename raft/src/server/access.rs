//! Commands and reads of programs. Both the server's own state and the groups use this code.

use std::{borrow::Borrow, panic::resume_unwind, sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    address_book::AddressBook,
    call::{Call, error_of, reply_of},
    changes::find,
    directory::{Change, ChangeReply},
    group_line::Ask,
    look::{Look, fetch_state},
    machine::{Machine, Replica, ReplicaResponse},
    protocol::{Answer, GroupRequest, Reason},
    register::Order,
    surroundings::Surroundings,
    versions::propose,
    waiting::{Trouble, Waiting},
};
use crate::{
    env::{sync::Mutex, thread, unix_millis},
    group::GroupId,
    runtime::{
        Clock as _, Completion, Consistency, Handle, Outcome, Refusal, RefusalReason, SystemClock, Ticket,
    },
    sessions::{Route, Session, SessionOptions, SessionResponse},
    typed::{self, CallError, MachineOf as _, ReadResult, Reading, State},
};

/// The pause before a read is repeated, if the replica that should have answered it has left this server.
const PAUSE: Duration = Duration::from_millis(20);

/// The interval at which a read that waits for a change asks the leader again. This server may be cut off from the
/// others, which would know of newer changes.
const CONFIRMATION: Duration = Duration::from_secs(5);

/// The interval at which a read that waits for a change fetches the state, if this server has no replica.
const FETCHING: Duration = Duration::from_millis(200);

/// A connection to a replicated state: either through a replica on this server, or over the network to the other
/// servers.
pub(super) trait Way<R: State>: Route<ReplicaResponse<R::Reply>> {
    /// Returns the replica on this server.
    fn replica(&self) -> Option<Handle<Machine<R>>>;

    /// Returns the connection to the other servers. `None` if this server has a replica.
    fn line(&self) -> Option<Arc<dyn Ask>>;

    /// Returns the server's surroundings, whose clock is needed.
    fn surroundings(&self) -> &Arc<dyn Surroundings>;
}

/// The connection to the main group, which has a replica on every server.
pub(super) struct MainGroup<R: State> {
    pub(super) handle: Handle<Machine<R>>,
    pub(super) book: Arc<AddressBook>,
    pub(super) surroundings: Arc<dyn Surroundings>,
}

impl<R: State> Route<ReplicaResponse<R::Reply>> for MainGroup<R> {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<ReplicaResponse<R::Reply>>> {
        propose(&self.handle, &self.book, GroupId::MAIN, command)
    }
}

impl<R: State> Way<R> for MainGroup<R> {
    fn replica(&self) -> Option<Handle<Machine<R>>> {
        Some(self.handle.clone())
    }

    fn line(&self) -> Option<Arc<dyn Ask>> {
        None
    }

    fn surroundings(&self) -> &Arc<dyn Surroundings> {
        &self.surroundings
    }
}

/// Sends commands and reads to a replicated state.
pub(super) struct Access<R: State> {
    way: Arc<dyn Way<R>>,
    session: Session<Replica<R>>,
    timeout: Duration,
}

impl<R: State> Access<R> {
    pub(super) fn new(way: Arc<dyn Way<R>>) -> Self {
        let session = Session::over(Arc::clone(&way) as _, SessionOptions::default());
        Self { way, session, timeout: super::TIMEOUT }
    }

    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(super) fn with_key_lifetime(self, lifetime: Duration) -> Self {
        Self { session: self.session.with_key_lifetime(lifetime), ..self }
    }

    pub(super) fn call(&self, command: &R::Command) -> Result<R::Reply, CallError> {
        self.propose(command)?.wait(self.timeout)
    }

    pub(super) fn call_once(&self, key: &[u8], command: &R::Command) -> Result<R::Reply, CallError> {
        let response = self.session.call_once(key.to_vec(), typed::encode(command)?, self.timeout);
        reply_of(response, self.way.line().as_deref())
    }

    pub(super) fn set_key_budget(&self, keys: u64) -> Result<(), CallError> {
        let set = self.session.set_key_budget(keys, self.timeout);
        set.map_err(|error| error_of(error, self.way.line().as_deref()))
    }

    pub(super) fn propose(&self, command: &R::Command) -> Result<Call<R>, CallError> {
        Ok(Call::new(self.session.propose(typed::encode(command)?), self.way.line()))
    }

    pub(super) fn look(&self, command: impl Borrow<R::Command>) -> Result<R::Reply, CallError> {
        let command = typed::encode(command.borrow())?;
        if let Some(line) = self.way.line() {
            return Look::<R>::new(line, GroupRequest::Look(command), Arc::default()).wait(self.timeout);
        }
        let look = move |state: &R::View| R::look(state, &typed::decode(&command).ok()?);
        self.read_at(Consistency::Linearizable, look)?.ok_or(CallError::NotReadOnly)
    }

    pub(super) fn read_at<T: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let clock = SystemClock::new();
        let look = Arc::new(Mutex::new(Some(look)));
        let mut trouble = CallError::TimedOut;
        loop {
            let remaining = self.timeout.saturating_sub(clock.now());
            let Some(handle) = self.way.replica() else {
                return match (self.way.line(), look.lock().take()) {
                    (Some(line), Some(look)) => match fetch_state(line, Arc::default(), remaining)? {
                        Answer::State(state) => Ok(look(&R::Machine::decode_view(&state)?)),
                        _ => Err(CallError::Misunderstood),
                    },
                    _ => Err(stopped()),
                };
            };
            let taken = Arc::clone(&look);
            let reading = Reading::begin(&handle, consistency, move |state: &R::View| {
                let look = taken.lock().take();
                look.map(|look| look(state))
            });
            match reading.wait(remaining) {
                // There may be no leader yet, or the replica is leaving this server. The closure has not run.
                Err(CallError::NotAccepted(refusal))
                    if remaining > PAUSE && self.way.is_retryable(refusal.reason) =>
                {
                    trouble = refusal.into();
                    thread::sleep(PAUSE);
                }
                Err(CallError::TimedOut) => return Err(trouble),
                end => return end?.ok_or_else(stopped),
            }
        }
    }

    pub(super) fn query<T: Send + 'static>(
        &self,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
    ) -> Reading<T> {
        match self.way.replica() {
            Some(handle) => Reading::begin(&handle, Consistency::Linearizable, look),
            None => self.query_elsewhere(look, Trouble::default()),
        }
    }

    /// Like [`query`](Self::query), with the state of another server. Notes in `trouble` why that takes long.
    fn query_elsewhere<T: Send + 'static>(
        &self,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
        trouble: Trouble,
    ) -> Reading<T> {
        let ((completion, ticket), seen) = (Completion::ticket(), ReadResult::default());
        let slot = Arc::clone(&seen);
        let Some(line) = self.way.line() else {
            completion.complete(Outcome::refused(RefusalReason::Stopped, None));
            return Reading::of(ticket, seen);
        };
        ask_for_state(line, completion, trouble, move |outcome| match outcome {
            Outcome::Applied(Answer::State(state)) => match R::Machine::decode_view(&state) {
                Ok(state) => {
                    *slot.lock() = Some(Ok(look(&state)));
                    Outcome::Applied(())
                }
                Err(_) => Outcome::refused(RefusalReason::UnknownCommand, None),
            },
            Outcome::Applied(Answer::GroupRemoved) => Outcome::refused(RefusalReason::GroupRemoved, None),
            Outcome::Applied(_) => Outcome::refused(RefusalReason::NoLeader, None),
            Outcome::NotAccepted(refusal) => Outcome::NotAccepted(refusal),
            Outcome::Unknown(_) => Outcome::refused(RefusalReason::Unreachable, None),
        });
        Reading::of(ticket, seen)
    }

    pub(super) fn query_when<T: Send + 'static>(
        &self,
        look: impl Fn(&R::View) -> Option<T> + Send + Sync + 'static,
    ) -> Waiting<T> {
        let (access, trouble) = (self.clone(), Trouble::default());
        let noted = Arc::clone(&trouble);
        Waiting::new(Box::pin(async move { access.search(Arc::new(look), noted).await }), trouble)
    }

    pub(super) fn read_when<T: Send + 'static>(
        &self,
        look: impl Fn(&R::View) -> Option<T> + Send + Sync + 'static,
    ) -> Result<T, CallError> {
        self.query_when(look).wait(self.timeout)
    }

    pub(super) fn look_when_changed(
        &self,
        command: &R::Command,
        seen: &R::Reply,
    ) -> Result<R::Reply, CallError> {
        let (command, seen) = (typed::encode(command)?, typed::encode(seen)?);
        if let Some(line) = self.way.line() {
            return Look::<R>::when_changed(&line, command, seen, self.timeout, Arc::default())
                .wait(self.timeout);
        }
        let look = move |state: &R::View| {
            let reply = typed::decode(&command).ok().and_then(|command| R::look(state, &command));
            let is_seen = reply.as_ref().is_some_and(|reply| typed::encode(reply).as_ref() == Ok(&seen));
            (!is_seen).then_some(reply)
        };
        self.read_when(look)?.ok_or(CallError::NotReadOnly)
    }

    /// Repeats the read until `look` returns `Some`, or until an error occurs that will not go away.
    async fn search<T: Send + 'static>(
        self,
        look: Arc<impl Fn(&R::View) -> Option<T> + Send + Sync + 'static>,
        trouble: Trouble,
    ) -> Result<T, CallError> {
        let surroundings = self.way.surroundings();
        loop {
            let is_well = || *trouble.lock() = None;
            let (end, pause) = match self.way.replica() {
                Some(handle) => {
                    let found = find(&handle, &look, &**surroundings, CONFIRMATION, is_well).await;
                    (typed::result_of(found), PAUSE)
                }
                None => {
                    let look = Arc::clone(&look);
                    let found = self.query_elsewhere(move |state| look(state), Arc::clone(&trouble)).await;
                    (found.map(|found| found.map(Ok)), FETCHING)
                }
            };
            match end {
                Ok(Some(found)) => return Ok(found.unwrap_or_else(|panic| resume_unwind(panic))),
                Ok(None) => is_well(),
                Err(CallError::NotAccepted(refusal)) if self.way.is_retryable(refusal.reason) => {
                    *trouble.lock() = Some(refusal.into());
                }
                Err(error) => return Err(error),
            }
            surroundings.pause(pause).await;
        }
    }

    pub(super) fn begin_epoch(&self, at_least: u64) -> Result<u64, CallError> {
        let change = Change::BeginEpoch(unix_millis().max(at_least));
        match self.session.call(Order::Change(change).encode(), self.timeout) {
            Ok(ReplicaResponse::Change(ChangeReply::EpochBegun(epoch))) => Ok(epoch),
            end => reply_of(end, self.way.line().as_deref()).and(Err(CallError::Misunderstood)),
        }
    }
}

impl<R: State> Clone for Access<R> {
    fn clone(&self) -> Self {
        Self { way: Arc::clone(&self.way), session: self.session.clone(), timeout: self.timeout }
    }
}

/// Fetches the state, and completes the read with the result of `finish`. Asks again if a server has not begun the read
/// in time, because its state machine may only be slow.
fn ask_for_state(
    line: Arc<dyn Ask>,
    completion: Completion<()>,
    trouble: Trouble,
    finish: impl FnOnce(Outcome<Answer>) -> Outcome<()> + Send + 'static,
) {
    Arc::clone(&line).ask(&GroupRequest::State).on_done(move |outcome| match outcome {
        Outcome::Applied(Answer::Refused { reason: reason @ Reason::ReadTimeout, .. })
            if !completion.is_abandoned() =>
        {
            *trouble.lock() = Some(Refusal::from(reason).into());
            ask_for_state(line, completion, trouble, finish);
        }
        outcome => completion.complete(finish(outcome)),
    });
}

fn stopped() -> CallError {
    Refusal { reason: RefusalReason::Stopped, leader: None }.into()
}
