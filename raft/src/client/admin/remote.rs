//! Has a server of the cluster execute operations.

use std::{sync::Arc, time::Duration};

use crate::{
    client::{
        connection::{ConnectionPool, Preference, Router, Target},
        operation::{AdminBackend, Obstacle, OperationError, refused},
    },
    env::{Instant, sync::Mutex, thread},
    group::GroupId,
    protocol::{AdminRequest, Reason, Request, Response},
    runtime::{Completion, Outcome},
    typed::CallError,
    util::backoff::Backoff,
};

/// An operation that a server has begun fails if for this time no server that knows a leader has responded. This is
/// longer than the usual timeout, because a new leader may have to be elected during the operation, and a user who repeats
/// it waits from the beginning.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest and the longest pause before a request is repeated.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// Sends the requests of operators to the servers.
pub(in crate::client) struct RemoteAdmin {
    pub(super) pool: Arc<ConnectionPool>,
    /// Stays with one server until that fails, because two servers that execute the same operation hinder each other.
    router: Arc<Router>,
    /// The addresses under which the members were last asked for their reports.
    pub(super) reported: Mutex<Vec<String>>,
    pub(super) timeout: Duration,
}

impl RemoteAdmin {
    pub(in crate::client) fn new(pool: &Arc<ConnectionPool>, timeout: Duration) -> Self {
        let router = Router::new(pool, &Target::main(), Preference::First);
        Self { pool: Arc::clone(pool), router, reported: Mutex::default(), timeout }
    }

    /// Asks the servers one after the other, until one of them knows a leader and responds.
    pub(super) fn request(&self, request: &Request) -> Result<Response, OperationError> {
        self.request_within(request, self.timeout, false)
    }

    /// Fails at once if no server can be reached, unless `is_cluster_known` to be running.
    fn request_within(
        &self,
        request: &Request,
        timeout: Duration,
        mut is_cluster_known: bool,
    ) -> Result<Response, OperationError> {
        let (begin, mut pauses) = (Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, 0));
        loop {
            let (completion, ticket) = Completion::ticket();
            self.router.send(request, Box::new(|result| completion.complete(Outcome::Applied(result))));
            let outcome = ticket.wait(timeout.saturating_sub(begin.elapsed())).ok();
            match outcome.and_then(Outcome::applied).unwrap_or(Err(CallError::UNANSWERED)) {
                Ok(Response::Failed(reason)) => return refused(reason),
                Ok(Response::NotUnderstood) => return not_understood(),
                Ok(Response::Refused { reason: Reason::Forbidden { needs }, .. }) => {
                    return refused(CallError::Forbidden { needs }.to_string());
                }
                // If the connection was lost, the server may have stopped because it was removed.
                Ok(Response::Refused { .. }) | Err(CallError::Unknown(_)) => is_cluster_known = true,
                Ok(response) => return Ok(response),
                Err(_) => {}
            }
            if !is_cluster_known || begin.elapsed() >= timeout {
                return Err(OperationError::Unreachable(self.router.last_errors().to_string()));
            }
            thread::sleep(pauses.next());
        }
    }
}

impl AdminBackend for RemoteAdmin {
    fn find_server(&self, server: &str) -> Result<u64, OperationError> {
        match self.request(&Request::FindServer(server.to_owned())) {
            Ok(Response::Server(node)) => Ok(node),
            Ok(_) => not_understood(),
            // This program may reach the server under an address that the cluster does not know, for example a proxy.
            Err(error @ OperationError::Refused(_))
                if self.pool.seeds().iter().any(|seed| seed == server) =>
            {
                let servers = self.ask_for_reports(vec![server.to_owned()]);
                servers
                    .iter()
                    .find(|status| status.address == server)
                    .and_then(|status| status.node)
                    .ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    fn find_group(&self, name: &str) -> Result<GroupId, OperationError> {
        match self.request(&Request::FindGroup { name: name.to_owned(), must_exist: true })? {
            Response::Group(group) => Ok(group),
            _ => not_understood(),
        }
    }

    fn execute(&self, id: u64, request: AdminRequest, obstacle: &Obstacle) -> Result<(), OperationError> {
        let request = Request::Admin { id, request };
        let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, 0);
        let mut response = self.request(&request)?;
        while let Response::InProgress(text) = response {
            obstacle.set(text);
            thread::sleep(pauses.next());
            response = self.request_within(&request, self.timeout.max(RESUME_TIMEOUT), true)?;
        }
        match response {
            Response::Done => Ok(()),
            Response::Unknown => Err(OperationError::Aborted),
            _ => not_understood(),
        }
    }
}

pub(super) fn not_understood<T>() -> Result<T, OperationError> {
    refused("the server runs a release that does not understand this program: use the same release for both")
}
