//! Decides where the requests of a [`Group`](super::Group) go: to the replica in this process, or to other
//! servers.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use super::{
    connection::{Attempt, ConnectionPool, GroupRef, Preference, Router, RpcResult},
    queue::{OnOutcomes, OnReplies, Route},
    read::Answer,
    read_table::{Mode, ReadBatch, ReadOutcome},
    watermark::{OpenRead, ReadWatermark},
};
use crate::{
    client::CallError,
    node::{Completion, Rejection, RejectionReason, StopReason, Ticket},
    protocol::{Batch, GroupRequest, ReadResult, Replies, Response},
    replica::{CloseReason, ReadOptions, Replica, ReplicaSlot},
    task::spawn_inline,
    util::is_address,
};

/// The route to one group. All clones of a handle share it.
pub(super) struct GroupRoute {
    pub(super) target: Arc<GroupRef>,
    pub(super) pool: Arc<ConnectionPool>,
    /// `None` if this program does not run a server.
    pub(super) slot: Option<Arc<ReplicaSlot>>,
    /// The routers, by their preference. They are created when they are first needed, because there may be
    /// thousands of groups.
    routers: [OnceLock<Arc<Router>>; 2],
    pub(super) watermark: ReadWatermark,
}

/// Where the next request goes.
enum Destination<'a> {
    Local(Arc<Replica>),
    Remote(&'a Arc<Router>),
}

impl GroupRoute {
    pub(super) fn new(
        target: Arc<GroupRef>,
        pool: Arc<ConnectionPool>,
        slot: Option<Arc<ReplicaSlot>>,
    ) -> Self {
        Self { target, pool, slot, routers: Default::default(), watermark: ReadWatermark::default() }
    }

    /// Returns the replica in this process, if there is one.
    pub(super) fn replica(&self) -> Option<Arc<Replica>> {
        self.slot.as_ref()?.replica()
    }

    /// Fails if this thread runs the state of the group's replica.
    pub(super) fn check_may_wait(&self, was_sent: bool) -> Result<(), CallError> {
        let would_deadlock = self.replica().is_some_and(|replica| replica.node.would_deadlock());
        if would_deadlock { Err(CallError::WouldDeadlock { was_sent }) } else { Ok(()) }
    }

    /// Returns the destination for a request, or the reason why this group takes no more requests in this
    /// process.
    fn destination(&self, preference: Preference) -> Result<Destination<'_>, CallError> {
        if let Some(replica) = self.replica() {
            return Ok(Destination::Local(replica));
        }
        if let Some(error) = self.ended() {
            return Err(error);
        }
        let router = &self.routers[preference as usize];
        if router.get().is_none()
            && self.slot.is_none()
            && let Some(wrong) = self.pool.seeds().into_iter().find(|seed| !is_address(seed))
        {
            return Err(CallError::InvalidAddress(wrong.into()));
        }
        Ok(Destination::Remote(router.get_or_init(|| Router::new(&self.pool, &self.target, preference))))
    }

    fn ended(&self) -> Option<CallError> {
        Some(match self.slot.as_ref()?.ended()? {
            CloseReason::Stopped => CallError::STOPPED,
            CloseReason::GroupRemoved => CallError::GroupRemoved,
        })
    }

    /// Returns the error that says what is wrong with each server. `None` if requests do not go to other
    /// servers.
    fn unreachable(&self, preference: Preference) -> Option<CallError> {
        let Ok(Destination::Remote(router)) = self.destination(preference) else { return None };
        if router.is_group_unknown() {
            return Some(CallError::NoGroup(self.target.name.as_str().into()));
        }
        let error =
            if router.is_unauthenticated() { CallError::Unauthenticated } else { CallError::Unreachable };
        Some(error(router.last_errors()))
    }

    /// Adds what this route knows to the error of the last attempt of a request.
    pub(super) fn explain(&self, error: CallError, preference: Preference) -> CallError {
        match (&error, error.rejection_reason()) {
            // The replica may have stopped because its group was removed.
            (_, Some(RejectionReason::Stopped)) => self.ended(),
            (CallError::Unreachable(_), _) | (_, Some(RejectionReason::NoLeader)) => {
                self.unreachable(preference)
            }
            _ => None,
        }
        .unwrap_or(error)
    }

    /// Returns the error for a read whose timeout has passed. `last_error` is that of its last attempt,
    /// unless none has failed lately.
    pub(super) fn explain_read(&self, last_error: Option<CallError>, preference: Preference) -> CallError {
        // A read has no effect that could be in doubt.
        let error = match last_error {
            Some(CallError::Unknown(_)) => self.unreachable(preference),
            error => error.map(|error| self.explain(error, preference)),
        };
        match (error, self.destination(preference)) {
            (Some(error @ CallError::Unreachable(_)), Ok(Destination::Remote(router)))
                if router.lacks_majority() =>
            {
                error
            }
            (None | Some(CallError::Unreachable(_)), Ok(Destination::Remote(router))) => {
                CallError::ReadTimedOut(router.last_errors())
            }
            (
                None
                | Some(CallError::Rejected(Rejection {
                    reason: RejectionReason::ReadTimeout,
                    leader: Some(_),
                })),
                _,
            ) => CallError::ReadTimedOut(
                "this server's state machine is slow, or no leader confirms the read".into(),
            ),
            (Some(error), _) => error,
        }
    }

    /// Returns the outcomes of the reads of a batch, from the response of another server.
    fn outcomes_in(
        &self,
        response: RpcResult,
        open: &OpenRead,
        count: usize,
        preference: Preference,
    ) -> Vec<ReadOutcome> {
        let error = match response {
            Ok(Response::Read { results, index }) if !results.is_empty() => {
                self.watermark.end(open, index);
                let outcome_of = |result| match result {
                    // The client may be newer than the servers, and then waits for their update.
                    ReadResult::UnknownQuery => {
                        ReadOutcome::Retry(CallError::rejected(RejectionReason::UnknownCommand))
                    }
                    result => ReadOutcome::Answered(Answer::Encoded(result)),
                };
                return results.into_iter().map(outcome_of).collect();
            }
            Ok(response) => error_in(&response),
            Err(error) => error,
        };
        if let Some(RejectionReason::TooLarge { size, max }) = error.rejection_reason() {
            if count > 1 {
                // The messages of this cluster are smaller than a batch, so each read is sent alone.
                return Vec::new();
            }
            let reason =
                format!("the read has {size} bytes, more than the {max} that `tcp.max_message_bytes` allows");
            return vec![ReadOutcome::Failed(CallError::ReadFailed(reason.into()))];
        }
        (0..count).map(|_| self.failed_read(error.clone(), preference)).collect()
    }

    /// Returns the outcome of a read whose attempt has ended with this error.
    fn failed_read(&self, error: CallError, preference: Preference) -> ReadOutcome {
        if matches!(error, CallError::Unknown(_)) || self.is_retryable(&error) {
            ReadOutcome::Retry(error)
        } else {
            ReadOutcome::Failed(self.explain(error, preference))
        }
    }
}

impl Route for GroupRoute {
    fn propose(&self, commands: Vec<Bytes>, attempt: Attempt, on_replies: OnReplies) {
        match self.destination(Preference::Leader) {
            Ok(Destination::Local(replica)) => {
                // The replica checks the commands with code of the user, whose panic must not block the
                // session.
                let ticket = catch_unwind(AssertUnwindSafe(|| replica.propose(commands)));
                let ticket = ticket.unwrap_or_else(|_| Ticket::rejected(RejectionReason::UnknownCommand));
                ticket.on_done(|outcome| on_replies(CallError::check(outcome)));
            }
            Ok(Destination::Remote(router)) => {
                let on_response = |result: RpcResult| on_replies(result.and_then(replies_in));
                router.send_to_group(GroupRequest::Propose(Batch(commands)), attempt, Box::new(on_response));
            }
            Err(error) => on_replies(Err(error)),
        }
    }

    fn read(self: Arc<Self>, batch: Arc<ReadBatch>, on_outcomes: OnOutcomes) {
        let reader = batch.first();
        let preference = reader.preference;
        let count = batch.readers.len();
        let open = self.watermark.begin(batch.consistency, self.pool.pin().generation());
        let options = ReadOptions { consistency: open.consistency, ..reader.options };
        let route = Arc::clone(&self);
        match self.destination(preference) {
            // The replica is new. Without an outcome, each read is sent again alone.
            Ok(Destination::Local(_)) if batch.mode != Mode::Alone => on_outcomes(Vec::new()),
            Ok(Destination::Local(replica)) => {
                let reader = Arc::clone(reader);
                let task = spawn_inline(async move {
                    let outcome = match CallError::check(reader.run_on(&replica, options).await) {
                        Ok(answer) => {
                            route.watermark.end(&open, replica.node.last_applied().0);
                            ReadOutcome::Answered(answer)
                        }
                        Err(error) => route.failed_read(error, preference),
                    };
                    on_outcomes(vec![outcome]);
                });
                *batch.first().task.lock() = Some(task);
            }
            Ok(Destination::Remote(_)) if reader.needs_replica => {
                // A skip, a repair or a rebuild restarts the replica.
                let is_restarting = self.slot.as_ref().is_some_and(|slot| slot.is_listed());
                let outcome = if is_restarting {
                    ReadOutcome::Retry(CallError::ReadTimedOut("this server's replica is not running".into()))
                } else {
                    ReadOutcome::Failed(CallError::NoLocalReplica)
                };
                on_outcomes(vec![outcome]);
            }
            Ok(Destination::Remote(router)) => {
                let ReadOptions { consistency, in_background } = options;
                let request = GroupRequest::Read { reads: Batch(batch.reads()), consistency, in_background };
                let on_response =
                    move |response| on_outcomes(route.outcomes_in(response, &open, count, preference));
                router.send_to_group(request, batch.attempt, Box::new(on_response));
            }
            Err(error) => on_outcomes(self.outcomes_in(Err(error), &open, count, preference)),
        }
    }

    fn await_leader(&self) -> Ticket<()> {
        match self.destination(Preference::Leader) {
            Ok(Destination::Local(replica)) => {
                let (completion, ticket) = Completion::ticket();
                spawn_inline(async move { completion.complete(replica.await_leader().await) });
                ticket
            }
            Ok(Destination::Remote(router)) => router.await_leader(),
            Err(_) => Ticket::rejected(RejectionReason::Stopped),
        }
    }

    fn is_retryable(&self, error: &CallError) -> bool {
        match error.rejection_reason() {
            // A client may be newer than the servers, and then waits for their update. But the program in
            // this process stays.
            Some(RejectionReason::UnknownCommand) => self.replica().is_none(),
            // If the replica was moved to another server, it has stopped here, but the group continues there.
            Some(RejectionReason::Stopped) => {
                let stop_reason = self.replica().and_then(|replica| replica.node.stop_reason());
                matches!(stop_reason, None | Some(StopReason::Requested)) && self.ended().is_none()
            }
            Some(reason) => reason.is_retryable(),
            None => matches!(error, CallError::Unreachable(_)),
        }
    }
}

fn replies_in(response: Response) -> Result<Replies, CallError> {
    if let Response::Applied(replies) = response { Ok(replies) } else { Err(error_in(&response)) }
}

/// Converts the response of one server that has not served a command or a read into an error of the cluster.
/// If this server cannot serve it, another one may.
const fn error_in(response: &Response) -> CallError {
    use RejectionReason::{NoLeader, NotLeader, ReadTimeout, UnknownCommand};
    match *response {
        Response::Rejected { reason: NotLeader | ReadTimeout, .. } => CallError::rejected(NoLeader),
        Response::Rejected { reason, .. } => CallError::rejected(reason),
        Response::GroupRemoved => CallError::GroupRemoved,
        Response::Forbidden(needs) => CallError::Forbidden { needs },
        Response::NotUnderstood => CallError::rejected(UnknownCommand),
        _ => CallError::UNDECIDED,
    }
}
