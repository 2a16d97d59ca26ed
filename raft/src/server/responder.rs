//! Answers the requests of clients to a group, with the group's replica on this server.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bytes::Bytes;

use super::{
    address_book::AddressBook,
    changes::find,
    machine::Machine,
    protocol::{Answer, GroupRequest, Response},
    reception::Pending,
    replica_handle::ReplicaHandle,
    report::{ReplicaReport, to_json},
    service::{in_words, later, say},
    surroundings::{Later, Surroundings, until},
    versions::propose,
};
use crate::{
    consensus::{LogIndex, NodeId, TransferError},
    env::sync::Mutex,
    group::GroupId,
    runtime::{Consistency, Handle, Outcome, Refusal, RefusalReason},
    typed::{self, MachineOf as _, Query, State},
};

/// The data that a replica needs to answer a request, besides its state.
#[derive(Clone, Copy)]
pub(super) struct RequestContext<'a> {
    pub(super) group: GroupId,
    pub(super) book: &'a Arc<AddressBook>,
    pub(super) surroundings: &'a Arc<dyn Surroundings>,
    /// The size of the largest answer that a visitor accepts.
    pub(super) max_bytes: usize,
}

/// Answers a client of one group.
pub(super) struct Responder<'a, R: State> {
    /// The replica on this server.
    pub(super) handle: &'a Handle<Machine<R>>,
    pub(super) context: RequestContext<'a>,
}

/// The maximum number of bytes in an answer besides the user's data.
const HEAD_BYTES: usize = 64;

/// How long a watch waits for a change before the server replies that there was none. The client asks again, so a
/// leader confirms that this server is not cut off.
pub(super) const WATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A read is refused if the state machine has not begun it after this time, so that the visitor can try another server.
/// This one may be cut off, or its state machine may hang. A read that has begun has no timeout.
const READ_START_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the answer if it fits into a message. Otherwise returns an error.
fn if_it_fits(answer: Answer, max_bytes: usize) -> Answer {
    let size = match &answer {
        Answer::Seen(Some(bytes))
        | Answer::SeenAt { reply: Some(bytes), .. }
        | Answer::State(bytes)
        | Answer::Applied(Response::Applied(bytes)) => bytes.len(),
        _ => 0,
    };
    if size <= max_bytes.saturating_sub(HEAD_BYTES) {
        return answer;
    }
    Answer::Impossible(format!(
        "the answer has {size} bytes, and messages have {max_bytes} at most: ask for less (`Replicated::look`), or raise \
         max_message_bytes of the servers and of this program"
    ))
}

impl<R: State> Responder<'_, R> {
    pub(super) fn answer(self, request: GroupRequest) -> Pending {
        match request {
            GroupRequest::Command(command) => self.propose(command),
            GroupRequest::Look(command) => self.look(command),
            GroupRequest::LookWhenChanged { command, seen, patience_ms } => {
                self.look_when_changed(command, seen, Duration::from_millis(patience_ms))
            }
            GroupRequest::LookAt { command, at_least } => self.look_at(command, at_least),
            GroupRequest::State => self.state(),
            GroupRequest::Servers => {
                let leader = self.handle.status().core.leader;
                say(&Answer::Servers(self.context.book.servers(self.context.group, leader))).into()
            }
            GroupRequest::Transfer { to } => {
                later(hand_over(self.context.group, self.handle, self.context.book, to))
            }
            GroupRequest::Report => {
                let report = ReplicaReport::new(self.handle.status(), self.context.book);
                say(&Answer::Report(to_json(&report))).into()
            }
        }
    }

    fn propose(&self, command: Bytes) -> Pending {
        let (ticket, book, max_bytes, group) = (
            propose(self.handle, self.context.book, self.context.group, command),
            Arc::clone(self.context.book),
            self.context.max_bytes,
            self.context.group,
        );
        later(async move {
            in_words(ticket.await, &book, |response| {
                // This server has applied the command, and so everything that was committed before it.
                book.note_current_in(group);
                if_it_fits(Answer::Applied(Response::of(&response)), max_bytes)
            })
        })
    }

    fn look(&self, command: Bytes) -> Pending {
        later(self.read(Consistency::Linearizable, move |state| seen_in::<R>(state, &command)))
    }

    fn look_when_changed(&self, command: Bytes, seen: Bytes, patience: Duration) -> Pending {
        let (handle, surroundings) = (self.handle.clone(), Arc::clone(self.context.surroundings));
        let (book, max_bytes, group) =
            (Arc::clone(self.context.book), self.context.max_bytes, self.context.group);
        let seen = Answer::Seen(Some(seen));
        let (is_claimed, timeout) = self.start_timeout();
        let look = move |state: &R::View| {
            is_claimed.store(true, Ordering::Relaxed);
            Some(seen_in::<R>(state, &command)).filter(|answer| *answer != seen)
        };
        Pending::Waits(Box::pin(async move {
            let (look, patience) = (Arc::new(look), patience.min(WATCH_TIMEOUT));
            let is_current = || book.note_current_in(group);
            let found = until(timeout, find(&handle, &look, &*surroundings, patience, is_current)).await;
            say(&in_words(found.unwrap_or_else(not_started), &book, |found| match found {
                Some(Ok(answer)) => if_it_fits(answer, max_bytes),
                Some(Err(_)) => panicked(),
                None => Answer::UnderWay,
            }))
        }))
    }

    fn look_at(&self, command: Bytes, at_least: Option<u64>) -> Pending {
        let consistency =
            at_least.map_or(Consistency::Linearizable, |index| Consistency::AtLeast(LogIndex(index)));
        let (answer, handle) =
            (self.read(consistency, move |state| seen_in::<R>(state, &command)), self.handle.clone());
        later(async move {
            match answer.await {
                Answer::Seen(reply) => Answer::SeenAt { reply, index: handle.reached().0 },
                other => other,
            }
        })
    }

    fn state(&self) -> Pending {
        let state = self.read(Consistency::Linearizable, |state| match R::Machine::encode_view(state) {
            Ok(bytes) => Answer::State(bytes),
            Err(error) => Answer::Impossible(error.to_string()),
        });
        Pending::Large(Box::pin(async move { say(&state.await) }))
    }

    /// Passes the state to `look`, and returns its answer. `consistency` determines how current the state must be.
    fn read(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&R::View) -> Answer + Send + 'static,
    ) -> impl Future<Output = Answer> + Send + 'static {
        let seen = Arc::<Mutex<Option<Answer>>>::default();
        let slot = Arc::clone(&seen);
        let (is_claimed, timeout) = self.start_timeout();
        let query = Query::new(move |state: &R::View| {
            if !is_claimed.swap(true, Ordering::Relaxed) {
                let answer = look(state);
                *slot.lock() = Some(answer);
            }
        });
        let (ticket, book, max_bytes, group) = (
            self.handle.query_at(query.into(), consistency),
            Arc::clone(self.context.book),
            self.context.max_bytes,
            self.context.group,
        );
        async move {
            // If `look` has panicked, there is no answer.
            in_words(until(timeout, ticket).await.unwrap_or_else(not_started), &book, |()| {
                if consistency == Consistency::Linearizable {
                    book.note_current_in(group);
                }
                seen.lock().take().map_or_else(panicked, |answer| if_it_fits(answer, max_bytes))
            })
        }
    }

    /// Returns a flag that a read sets when it begins, and a future that is ready if the read has not done so within
    /// [`READ_START_TIMEOUT`]. The future then sets the flag itself, which cancels the read.
    ///
    /// The future needs no timer, because the reception polls it with each pong.
    fn start_timeout(&self) -> (Arc<AtomicBool>, impl Future<Output = ()> + Send + use<R>) {
        let (is_claimed, surroundings) =
            (Arc::<AtomicBool>::default(), Arc::clone(self.context.surroundings));
        let (flag, deadline) = (Arc::clone(&is_claimed), surroundings.now() + READ_START_TIMEOUT);
        let timeout = poll_fn(move |_| {
            let is_cancelled = surroundings.now() >= deadline && !is_claimed.swap(true, Ordering::Relaxed);
            if is_cancelled { Poll::Ready(()) } else { Poll::Pending }
        });
        (flag, timeout)
    }
}

fn not_started<T>() -> Outcome<T> {
    Outcome::refused(RefusalReason::ReadTimeout, None)
}

/// Returns the state's reply to a read-only command.
fn seen_in<R: State>(state: &R::View, command: &Bytes) -> Answer {
    let Ok(command) = typed::decode_new_command::<R::Command>(command) else { return Answer::NotUnderstood };
    let reply = R::look(state, &command).map(|reply| typed::encode(&reply));
    match reply.transpose() {
        Ok(reply) => Answer::Seen(reply),
        Err(error) => Answer::Impossible(format!("the reply cannot be encoded: {error}")),
    }
}

fn panicked() -> Answer {
    Answer::Impossible("the state machine panicked when it looked at the state".to_owned())
}

/// Transfers leadership of `group` to `to`, if `replica` is the leader.
pub(super) fn hand_over(
    group: GroupId,
    replica: &dyn ReplicaHandle,
    book: &Arc<AddressBook>,
    to: u64,
) -> Later<'static, Answer> {
    // The directory contains a server that has just joined before it is a voter. So the caller tries again.
    let joins = group == GroupId::MAIN && book.address_of(NodeId(to)).is_some();
    let (ticket, book) = (replica.transfer_leader(NodeId(to)), Arc::clone(book));
    Box::pin(async move {
        let outcome = ticket.await;
        match &outcome {
            Outcome::NotAccepted(Refusal { reason: RefusalReason::Transfer(error), .. }) => match error {
                TransferError::AlreadyLeader => Answer::Done,
                TransferError::NotVoter { .. } if joins => Answer::Unknown,
                TransferError::NotVoter { .. } => Answer::Impossible(error.to_string()),
                TransferError::NotLeader { .. } | TransferError::InProgress { .. } => {
                    in_words(outcome, &book, |()| Answer::Done)
                }
            },
            _ => in_words(outcome, &book, |()| Answer::Done),
        }
    })
}
