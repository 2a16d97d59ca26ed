//! Decides where the requests of a [`Group`](super::Group) go: to the replica in this process, or to other servers.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{
    connection::ConnectionPool,
    connection::{Preference, Router, Target},
    queries::QueryQueue,
    session::Route,
    watermark::ReadWatermark,
};
use crate::{
    protocol::{Batch, GroupRequest, Reason, Replies, Response},
    replica::{Replica, ReplicaSlot},
    runtime::{Completion, Outcome, Refusal, RefusalReason, StopReason, Ticket, UnknownReason},
    typed::CallError,
};

/// The route to one group. All clones of a handle share it.
pub(super) struct GroupRoute {
    pub(super) target: Arc<Target>,
    pub(super) pool: Arc<ConnectionPool>,
    /// `None` if this program does not run a server.
    pub(super) slot: Option<Arc<ReplicaSlot>>,
    /// The routers, by their preference. They are created when they are first needed, because there may be thousands of
    /// groups.
    routers: [OnceLock<Arc<Router>>; 2],
    /// The queries for the leader.
    pub(super) queries: Arc<QueryQueue>,
    pub(super) watermark: ReadWatermark,
}

/// Where the next request goes.
pub(super) enum Destination<'a> {
    Local(Arc<Replica>),
    Remote(&'a Arc<Router>),
}

impl GroupRoute {
    pub(super) fn new(
        target: Arc<Target>,
        pool: Arc<ConnectionPool>,
        slot: Option<Arc<ReplicaSlot>>,
    ) -> Self {
        Self {
            target,
            pool,
            slot,
            routers: Default::default(),
            queries: Arc::default(),
            watermark: ReadWatermark::default(),
        }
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

    /// Returns the destination for a request, or the reason why this group takes no more requests in this process.
    pub(super) fn destination(&self, preference: Preference) -> Result<Destination<'_>, RefusalReason> {
        if let Some(replica) = self.replica() {
            return Ok(Destination::Local(replica));
        }
        if let Some(reason) = self.ended() {
            return Err(reason);
        }
        let router = || Router::new(&self.pool, &self.target, preference);
        Ok(Destination::Remote(self.routers[preference as usize].get_or_init(router)))
    }

    fn ended(&self) -> Option<RefusalReason> {
        self.slot.as_ref()?.ended()
    }

    /// Returns the error that says what is wrong with each server. `None` if requests do not go to other servers.
    pub(super) fn unreachable(&self, preference: Preference) -> Option<CallError> {
        match self.destination(preference) {
            Ok(Destination::Remote(router)) if router.is_group_unknown() => {
                Some(CallError::NoGroup(self.target.name.as_str().into()))
            }
            Ok(Destination::Remote(router)) => Some(CallError::Unreachable(router.last_errors())),
            Ok(Destination::Local(_)) | Err(_) => None,
        }
    }

    /// Returns the error for the last refusal of a request.
    pub(super) fn error_of(&self, mut refusal: Refusal, preference: Preference) -> CallError {
        if refusal.reason == RefusalReason::Stopped {
            // The replica may have stopped because its group was removed.
            refusal.reason = self.ended().unwrap_or(RefusalReason::Stopped);
        }
        let is_about_servers = matches!(refusal.reason, RefusalReason::Unreachable | RefusalReason::NoLeader);
        is_about_servers.then(|| self.unreachable(preference)).flatten().unwrap_or_else(|| refusal.into())
    }
}

impl Route for GroupRoute {
    fn propose(&self, commands: Vec<Bytes>) -> Ticket<Replies> {
        match self.destination(Preference::Leader) {
            Ok(Destination::Local(replica)) => replica.propose(commands),
            Ok(Destination::Remote(router)) => {
                let (mut completion, ticket) = Completion::ticket();
                completion.mark_in_doubt();
                let on_response =
                    |outcome: Outcome<_>| completion.complete(outcome.and_then(command_outcome));
                router.send_to_group(GroupRequest::Propose(Batch(commands)), Box::new(on_response));
                ticket
            }
            Err(reason) => Ticket::refused(reason),
        }
    }

    fn await_leader(&self) -> Option<Ticket<()>> {
        Some(match self.destination(Preference::Leader).ok()? {
            Destination::Local(replica) => replica.read_barrier(),
            Destination::Remote(router) => router.await_leader(),
        })
    }

    fn is_retryable(&self, reason: RefusalReason) -> bool {
        // A client may be newer than the servers, and then waits for their update. But the program in this process stays.
        if reason == RefusalReason::UnknownCommand {
            return self.replica().is_none();
        }
        if reason != RefusalReason::Stopped {
            return reason.is_retryable();
        }
        // If the replica was moved to another server, it has stopped here, but the group continues there.
        let stop_reason = self.replica().and_then(|replica| replica.node.stop_reason());
        matches!(stop_reason, None | Some(StopReason::Requested)) && self.ended().is_none()
    }
}

/// Converts the response to a batch of commands into its outcome.
fn command_outcome(response: Response) -> Outcome<Replies> {
    match response {
        Response::Applied(response) => Outcome::Applied(response),
        Response::Refused { reason, .. } => Outcome::NotAccepted(cluster_refusal(reason)),
        Response::NotUnderstood => Outcome::refused(RefusalReason::UnknownCommand, None),
        _ => Outcome::Unknown(UnknownReason::Undecided),
    }
}

/// Converts the refusal of one server into one of the cluster. If this server cannot serve a request, another one may.
pub(super) fn cluster_refusal(reason: Reason) -> Refusal {
    match reason {
        Reason::NotLeader | Reason::Stopped | Reason::ReadTimeout => Reason::NoLeader.into(),
        other => other.into(),
    }
}
