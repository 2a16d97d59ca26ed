//! Answers the requests of clients to a group, with the group's replica on this server.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    address_book::AddressBook,
    changes::find,
    machine::Machine,
    protocol::{Answer, GroupRequest, Response},
    reception::Pending,
    replica_handle::ReplicaHandle,
    report::{ReplicaReport, to_json},
    service::{in_words, later, say},
    surroundings::{Later, Surroundings},
    versions::propose,
};
use crate::{
    consensus::{LogIndex, NodeId, TransferError},
    group::GroupId,
    runtime::{Consistency, Handle, Outcome, Refusal, RefusalReason},
    sessions::SessionCommand,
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

/// After this time, a visitor that waits for a change is told that there was none. Otherwise it would assume that the
/// server is down.
const PATIENCE_MAX: Duration = Duration::from_secs(2);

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
        // Clients must not send this command. Only servers measure how much time has passed.
        if let Ok(SessionCommand::PassTime { .. }) = SessionCommand::decode(&command) {
            return say(&Answer::NotUnderstood).into();
        }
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
        let look =
            move |state: &R::View| Some(seen_in::<R>(state, &command)).filter(|answer| *answer != seen);
        Pending::Waits(Box::pin(async move {
            let (look, patience) = (Arc::new(look), patience.min(PATIENCE_MAX));
            let is_current = || book.note_current_in(group);
            let found = find(&handle, &look, &*surroundings, patience, is_current).await;
            say(&in_words(found, &book, |found| match found {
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
        let query = Query::new(move |state: &R::View| *slot.lock() = Some(look(state)));
        let (ticket, book, max_bytes, group) = (
            self.handle.query_at(query.into(), consistency),
            Arc::clone(self.context.book),
            self.context.max_bytes,
            self.context.group,
        );
        async move {
            // If `look` has panicked, there is no answer.
            in_words(ticket.await, &book, |()| {
                if consistency == Consistency::Linearizable {
                    book.note_current_in(group);
                }
                seen.lock().take().map_or_else(panicked, |answer| if_it_fits(answer, max_bytes))
            })
        }
    }
}

/// Returns the state's reply to a read-only command.
fn seen_in<R: State>(state: &R::View, command: &Bytes) -> Answer {
    let Ok(command) = typed::decode_command::<R::Command>(command) else { return Answer::NotUnderstood };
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
