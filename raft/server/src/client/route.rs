//! Routes a [`Group`](super::Group)'s requests to the local replica or to other servers.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use super::{
    connection::{Attempt, ConnectionPool, GroupRef, Outage, Preference, Router},
    queue::{OnOutcomes, OnReplies, Route},
    read::Answer,
    read_table::{Mode, ReadBatch, ReadOutcome},
    watermark::{OpenRead, ReadWatermark},
};
use crate::{
    client::CallError,
    node::{Rejection, RejectionReason, StopReason, Ticket, internals::HandleExt as _},
    protocol::{ErrorResponse, ReadReply, ReadResult, RpcError, rpc},
    replica::{CloseReason, ReadOptions, Replica, ReplicaSlot},
    task::spawn_inline,
    tcp::internals::ConnectError,
    util::{is_address, oneshot},
};

/// The route to one group. All clones of a handle share it.
pub(super) struct GroupRoute {
    pub(super) target: Arc<GroupRef>,
    pub(super) pool: Arc<ConnectionPool>,
    /// `None` if the application does not run a server.
    pub(super) slot: Option<Arc<ReplicaSlot>>,
    /// One router per preference, created lazily because there may be thousands of groups.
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

    /// Returns the local replica, if there is one.
    pub(super) fn replica(&self) -> Option<Arc<Replica>> {
        self.slot.as_ref()?.replica()
    }

    /// Fails if blocking would deadlock, because the current thread runs the group's local replica.
    pub(super) fn check_may_wait(&self, was_sent: bool) -> Result<(), CallError> {
        let would_deadlock = self.replica().is_some_and(|replica| replica.node.would_deadlock());
        if would_deadlock { Err(CallError::WouldDeadlock { was_sent }) } else { Ok(()) }
    }

    /// Returns the destination for a request, or an error if this process no longer accepts requests for the
    /// group.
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

    /// Returns an error describing the problem with each server, or `None` if requests are not sent to other
    /// servers.
    fn unreachable(&self, preference: Preference) -> Option<CallError> {
        let Ok(Destination::Remote(router)) = self.destination(preference) else { return None };
        let diagnosis = router.diagnose();
        Some(match diagnosis.outage {
            Some(Outage::NoGroup(name)) => CallError::NoGroup(name),
            Some(Outage::Unauthenticated) => CallError::Unauthenticated(diagnosis.servers),
            Some(Outage::NoMajority) | None => CallError::Unreachable(diagnosis.servers),
        })
    }

    /// Adds routing context to the error from a request's last attempt.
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

    /// Returns the error for a read that timed out. `last_error` is the error from its last attempt, if one
    /// failed recently.
    pub(super) fn explain_read(&self, last_error: Option<CallError>, preference: Preference) -> CallError {
        // Reads have no side effects, so never report an unknown outcome.
        let error = match last_error {
            Some(CallError::Unknown(_)) => self.unreachable(preference),
            error => error.map(|error| self.explain(error, preference)),
        };
        match (error, self.destination(preference)) {
            (Some(error @ CallError::Unreachable(_)), Ok(Destination::Remote(router)))
                if matches!(router.diagnose_timeout().outage, Some(Outage::NoMajority)) =>
            {
                error
            }
            (None | Some(CallError::Unreachable(_)), Ok(Destination::Remote(router))) => {
                CallError::ReadTimedOut(router.diagnose_timeout().servers)
            }
            (
                None
                | Some(CallError::Rejected(Rejection {
                    reason: RejectionReason::ReadTimeout,
                    leader: Some(_),
                })),
                _,
            ) => CallError::ReadTimedOut(
                "this server's state machine is slow, or no leader confirmed the read".into(),
            ),
            (Some(error), _) => error,
        }
    }

    /// Converts a remote server's response into the outcomes for a read batch.
    fn outcomes_in(
        &self,
        response: Result<ReadReply, CallError>,
        open: &OpenRead,
        count: usize,
        preference: Preference,
    ) -> Vec<ReadOutcome> {
        let error = match response {
            Ok(ReadReply { results, index }) if !results.is_empty() => {
                self.watermark.end(open, index);
                let outcome_of = |result| match result {
                    // The client may be newer than the servers, so retry until they are upgraded.
                    ReadResult::UnknownQuery => {
                        ReadOutcome::Retry(CallError::rejected(RejectionReason::UnknownCommand))
                    }
                    result => ReadOutcome::Answered(Answer::Encoded(result)),
                };
                return results.into_iter().map(outcome_of).collect();
            }
            Ok(_) => CallError::UNDECIDED,
            Err(error) => error,
        };
        if let Some(RejectionReason::TooLarge { size, max, .. }) = error.rejection_reason() {
            if count > 1 {
                // The batch exceeds the cluster's message size limit, so retry each read individually.
                return Vec::new();
            }
            let reason = format!("read request of {size} bytes exceeds `tcp.max_message_bytes` ({max})");
            return vec![ReadOutcome::Failed(CallError::ReadFailed(reason.into()))];
        }
        (0..count).map(|_| self.failed_read(error.clone(), preference)).collect()
    }

    /// Classifies a read attempt's error as retryable or final.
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
                // The replica validates commands with application code. Turn a panic there into a rejection,
                // or the session would wait forever for the replies.
                let ticket = catch_unwind(AssertUnwindSafe(|| replica.propose(commands)));
                let ticket = ticket.unwrap_or_else(|_| Ticket::rejected(RejectionReason::UnknownCommand));
                ticket.on_done(|outcome| on_replies(CallError::check(outcome)));
            }
            Ok(Destination::Remote(router)) => {
                router.send_to_group(
                    |group| rpc::Propose(group, commands),
                    attempt,
                    |result| on_replies(result.map_err(call_error)),
                );
            }
            Err(error) => on_replies(Err(error)),
        }
    }

    fn read(self: Arc<Self>, batch: Arc<ReadBatch>, on_outcomes: OnOutcomes) {
        let reader = batch.first();
        let preference = reader.preference;
        let count = batch.readers.len();
        let open = self.watermark.begin(batch.consistency);
        let options = ReadOptions { consistency: open.consistency, ..reader.options };
        let route = Arc::clone(&self);
        match self.destination(preference) {
            // The local replica started after these reads were queued. Return an empty list, so that each
            // read is retried individually.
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
                // If a replica is still placed on this server, retry: a skip, a repair or a rebuild may be
                // restarting it.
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
                let reads = batch.reads();
                let request = move |group| rpc::ReadState(group, reads, consistency, in_background);
                router.send_to_group(request, batch.attempt, move |result| {
                    on_outcomes(route.outcomes_in(result.map_err(call_error), &open, count, preference));
                });
            }
            Err(error) => on_outcomes(self.outcomes_in(Err(error), &open, count, preference)),
        }
    }

    fn await_leader(&self, on_leader: oneshot::Sender<()>) {
        match self.destination(Preference::Leader) {
            Ok(Destination::Local(replica)) => {
                spawn_inline(async move {
                    if replica.await_leader().await {
                        on_leader.send(());
                    }
                });
            }
            Ok(Destination::Remote(router)) => router.await_leader(on_leader),
            Err(_) => {}
        }
    }

    fn is_retryable(&self, error: &CallError) -> bool {
        match error.rejection_reason() {
            // Retry only without a local replica. Remote servers may be upgraded to support the command, but
            // this process will not be.
            Some(RejectionReason::UnknownCommand) => self.replica().is_none(),
            // Retry unless the replica failed or the slot is closed. A replica that moved to another server
            // has stopped here, but the group continues there.
            Some(RejectionReason::Stopped) => {
                let stop_reason = self.replica().and_then(|replica| replica.node.stop_reason());
                matches!(stop_reason, None | Some(StopReason::Requested)) && self.ended().is_none()
            }
            Some(reason) => reason.is_retryable(),
            None => matches!(error, CallError::Unreachable(_)),
        }
    }
}

/// Converts one server's error into a cluster-level error, since another server may still be able to serve the
/// request.
fn call_error(error: RpcError) -> CallError {
    use RejectionReason::{NoLeader, NotLeader, ReadTimeout, UnknownCommand};
    match error {
        RpcError::Server(ErrorResponse::Rejected { reason: NotLeader | ReadTimeout, .. }) => {
            CallError::rejected(NoLeader)
        }
        RpcError::Server(ErrorResponse::Rejected { reason, .. }) | RpcError::OverLimit(reason) => {
            CallError::rejected(reason)
        }
        RpcError::Server(ErrorResponse::GroupRemoved) => CallError::GroupRemoved,
        RpcError::Server(ErrorResponse::Forbidden(needs)) => CallError::Forbidden { needs },
        RpcError::Server(ErrorResponse::NotUnderstood) => CallError::rejected(UnknownCommand),
        RpcError::Unreachable(error) => match *error {
            ConnectError::OtherCluster { expected, found } => CallError::OtherCluster { expected, found },
            ConnectError::AmbiguousCluster { found, other } => CallError::AmbiguousCluster { found, other },
            _ => CallError::unreachable(),
        },
        RpcError::Unavailable => CallError::unreachable(),
        RpcError::NoResponse => CallError::UNANSWERED,
        _ => CallError::UNDECIDED,
    }
}
