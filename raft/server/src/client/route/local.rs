//! Makes attempts on the replica in this process.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    failure::Failure,
    forwarded_batch::ForwardedBatch,
    interface::{Answer, Answers, Closure, Mode, OnAnswers, OnReplies, ReadBatch, ReadRequest, Route},
};
use crate::{
    client::error::CallError,
    connection::{Attempt, ConnectionPool, Diagnosis, Preference},
    env::Instant,
    node::{
        Outcome, Rejection, RejectionReason, RequestError, StopReason, Ticket, UnknownReason,
        internals::HandleExt as _,
    },
    protocol::{LOCAL_WATCH_TIMEOUT, ReadResult},
    replica::{CloseReason, ReadFailure, Replica, ReplicaRead, ReplicaSlot},
    task::{InlineTask, spawn_inline},
    util::oneshot,
};

/// The route to a running replica, and the slot that holds it.
pub(super) struct LocalRoute<'a> {
    pub(super) replica: Arc<Replica>,
    pub(super) slot: &'a Arc<ReplicaSlot>,
    pub(super) pool: &'a Arc<ConnectionPool>,
}

impl Route for LocalRoute<'_> {
    fn propose(&self, commands: Vec<Bytes>, _: Attempt, on_replies: OnReplies) {
        let forwarded = ForwardedBatch::of(&self.replica, self.pool, &commands);
        // The replica validates commands with application code. Turn a panic there into a rejection,
        // or the session would wait forever for the replies.
        let ticket = catch_unwind(AssertUnwindSafe(|| self.replica.propose(commands)));
        let ticket = match ticket {
            Ok(ticket) => ticket,
            Err(_panic) => Ticket::rejected(RejectionReason::UnknownCommand),
        };
        let slot = Arc::clone(self.slot);
        ticket.on_done(move |outcome| match (outcome, forwarded) {
            (Outcome::Rejected(rejection), Some(forwarded)) if forwarded.lacks_reason(rejection) => {
                spawn_inline(async move {
                    on_replies(Err(match forwarded.ask_for_reason().await {
                        RejectionReason::UnknownCommand => Failure::NotUnderstood,
                        reason => Failure::Rejected(Rejection { reason, ..rejection }),
                    }));
                });
            }
            (outcome, _) => on_replies(outcome.into_result().map_err(|error| failure_of(error, &slot))),
        });
    }

    fn mode(&self, read: &ReadRequest) -> Mode {
        if read.waits { Mode::Unlimited } else { Mode::Alone }
    }

    fn read(&self, batch: Arc<ReadBatch>, on_answers: OnAnswers) -> Option<Arc<InlineTask>> {
        if batch.mode != self.mode(batch.first()) {
            // The replica started after these reads were queued, so have them queued again.
            on_answers(Answers::default());
            return None;
        }
        let watch_time = if batch.first().waits { Some(LOCAL_WATCH_TIMEOUT) } else { None };
        let mut read = ReplicaRead::new(Arc::clone(&self.replica), batch.options, watch_time);
        read.subscriber.clone_from(&batch.first().subscriber);
        let slot = Arc::clone(self.slot);
        Some(spawn_inline(async move {
            on_answers(match serve(&mut read, &batch).await {
                Ok(answer) => Answers { results: vec![Ok(answer)], index: Some(read.index()) },
                Err(error) => batch.fail(&failure_of(error, &slot)),
            });
        }))
    }

    fn await_leader(&self, on_leader: oneshot::Sender<()>) {
        let replica = Arc::clone(&self.replica);
        spawn_inline(async move {
            if replica.await_leader().await {
                on_leader.send(());
            }
        });
    }

    fn missing_leader(&self) -> Option<Failure> {
        let rejection = Rejection { reason: RejectionReason::NoLeader, leader: None };
        if self.replica.node.leader().is_none() { Some(Failure::Rejected(rejection)) } else { None }
    }

    fn diagnose_timeout(&self, _: Preference) -> Diagnosis {
        Diagnosis::of("this server's state machine is slow, or no leader confirmed the read")
    }

    fn would_deadlock(&self) -> bool {
        self.replica.node.would_deadlock()
    }
}

/// Serves the only read in `batch`.
async fn serve(read: &mut ReplicaRead, batch: &ReadBatch) -> Result<Answer, RequestError> {
    if batch.is_barrier {
        read.replica.read_barrier().await.into_result()?;
        return Ok(Answer::Encoded(ReadResult::Unchanged));
    }
    let request = batch.first();
    let begun = Instant::now();
    let mut outcome = read.check(evaluator(&read.replica, request)).await;
    // The later checks of a watch do not count as queries.
    if !request.is_recheck {
        read.replica.node.record_queries(&outcome, begun.elapsed(), 1);
    }
    loop {
        match outcome.into_result()? {
            Ok(Some(answer)) => return Ok(answer),
            Ok(None) => {}
            Err(ReadFailure::Panicked(panic)) if request.closure.is_some() => {
                return Ok(Answer::Value(Err(panic)));
            }
            Err(failure) => return Ok(Answer::Encoded(failure.into())),
        }
        if let Some(on_waiting) = &batch.on_waiting {
            on_waiting();
        }
        let stopped = |reason| RequestError::Rejected(Rejection { reason, leader: None });
        if !read.await_change().await.map_err(stopped)? {
            return Ok(Answer::Encoded(ReadResult::Unchanged));
        }
        outcome = read.check(evaluator(&read.replica, request)).await;
    }
}

/// Returns the function that runs `request` on a state.
fn evaluator(replica: &Replica, request: &ReadRequest) -> Box<Closure> {
    if let Some(closure) = request.closure.clone() {
        return Box::new(move |state: &dyn Any| closure.upgrade()?(state));
    }
    let evaluate = replica.evaluator(request.read.clone(), usize::MAX);
    Box::new(move |state: &dyn Any| match evaluate(state) {
        ReadResult::Unchanged => None,
        result => Some(Answer::Encoded(result)),
    })
}

fn failure_of(error: RequestError, slot: &ReplicaSlot) -> Failure {
    let diagnosis = || Diagnosis::of("this server's replica got no response from a leader");
    match error {
        RequestError::Unknown(UnknownReason::ForwardUnanswered) => Failure::NoResponse(diagnosis()),
        RequestError::Unknown(_) => Failure::Undecided(diagnosis()),
        RequestError::Rejected(rejection) if rejection.reason == RejectionReason::Stopped => {
            match (slot.ended(), slot.replica().and_then(|replica| replica.node.stop_reason())) {
                (Some(reason), _) => failure_of_closed(reason),
                (None, None | Some(StopReason::Requested)) => Failure::ReplicaStopped,
                (None, Some(_)) => Failure::Rejected(rejection),
            }
        }
        RequestError::Rejected(rejection) => Failure::Rejected(rejection),
    }
}

/// Returns the failure of all requests to a group whose slot is closed.
pub(super) const fn failure_of_closed(reason: CloseReason) -> Failure {
    Failure::Permanent(match reason {
        CloseReason::Stopped => CallError::STOPPED,
        CloseReason::GroupRemoved => CallError::GroupRemoved,
    })
}
