//! Tracks the last error from each server, so that a router can try healthy servers first and explain
//! failures to the user.

use std::{fmt, sync::Arc};

use crate::{
    node::RejectionReason,
    protocol::{ErrorResponse, RpcError},
};

/// Why a group does not serve requests, as far as the client can tell.
#[derive(Clone, Debug)]
pub(crate) struct Diagnosis {
    /// `None` if the problem may be brief, such as an election or overload.
    pub(crate) outage: Option<Outage>,
    /// Describes the problem with each server.
    pub(crate) servers: Arc<str>,
}

impl Diagnosis {
    /// Describes a problem that may be brief.
    pub(crate) fn of(problem: &str) -> Self {
        Self { outage: None, servers: problem.into() }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Outage {
    /// Servers have responded, and none of them knows a group with this name.
    NoGroup(Arc<str>),
    /// No server is connected, and at least one connection failed authentication.
    Unauthenticated,
    /// So many servers are down that the rest may not form a majority.
    NoMajority,
}

/// The reason a server failed to serve a request.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ServerProblem {
    #[error("{0}")]
    Down(RpcError),
    #[error("server is up, but is overloaded, has a slow state machine, or cannot reach a majority")]
    Slow,
    #[error("no such group")]
    NoGroup,
    /// The server responded, but did not serve the request for the given reason.
    #[error("{0}")]
    Rejected(&'static str),
}

impl ServerProblem {
    /// Returns the server problem that `error` indicates, if any.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other errors concern the request, not the server"
    )]
    pub(super) fn of(error: &RpcError) -> Option<Self> {
        let RpcError::Server(response) = error else { return Some(Self::Down(error.clone())) };
        Some(Self::Rejected(match response {
            ErrorResponse::Rejected { reason, .. } => match reason {
                RejectionReason::NoLeader => "no known leader",
                RejectionReason::NotLeader => "not the leader",
                RejectionReason::ReadTimeout => "no known leader, or the state machine is busy",
                RejectionReason::Stopped => "server has stopped",
                RejectionReason::StateMachineFailed { .. } => "state machine failed",
                RejectionReason::StorageFull => "disk is full on this server or the leader",
                _ => return None,
            },
            ErrorResponse::NoReplica => "server runs no replica of the group",
            ErrorResponse::Unknown => "could not reach a majority of the servers",
            ErrorResponse::NoMember => "server does not belong to a cluster yet",
            ErrorResponse::NoGroup => return Some(Self::NoGroup),
            _ => return None,
        }))
    }
}

/// Each server's address and latest problem, oldest first.
#[derive(Clone, Default)]
pub(super) struct LastErrors(Vec<(String, ServerProblem)>);

impl LastErrors {
    pub(super) fn record(&mut self, server: &str, problem: ServerProblem) {
        self.clear(server);
        self.0.push((server.to_owned(), problem));
    }

    /// Clears the problem recorded for a server that has recovered.
    pub(super) fn clear(&mut self, server: &str) {
        self.0.retain(|(other, _)| other != server);
    }

    /// Records a probe response, which proves that the server is reachable but not that it can serve
    /// requests.
    pub(super) fn on_reached(&mut self, server: &str) {
        self.0.retain(|(other, problem)| other != server || !matches!(problem, ServerProblem::Down(_)));
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &ServerProblem> {
        self.0.iter().map(|(_, problem)| problem)
    }

    /// Returns the error of each server that is down.
    pub(super) fn of_down_servers(&self) -> impl Iterator<Item = &RpcError> {
        self.problems()
            .filter_map(|problem| if let ServerProblem::Down(error) = problem { Some(error) } else { None })
    }

    /// Returns a sort key: 0 for a healthy server, and higher for more recent failures.
    pub(super) fn order_of(&self, server: &str) -> usize {
        self.0.iter().position(|(other, _)| other == server).map_or(0, |place| place + 1)
    }
}

impl fmt::Display for LastErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut errors: Vec<_> =
            self.0.iter().map(|(server, problem)| format!("{server}: {problem}")).collect();
        errors.sort();
        if errors.is_empty() {
            f.write_str("no server has responded yet")
        } else {
            f.write_str(&errors.join("; "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_errors_are_kept_per_server_and_ordered_by_recency() {
        let mut errors = LastErrors::default();
        assert_eq!(errors.to_string(), "no server has responded yet");
        errors.record("b", ServerProblem::Rejected("server has stopped"));
        errors.record("a", ServerProblem::Rejected("no known leader"));
        errors.record("b", ServerProblem::Down(RpcError::NoResponse));
        assert_eq!(errors.to_string(), "a: no known leader; b: server did not respond");
        assert!(errors.order_of("c") < errors.order_of("a") && errors.order_of("a") < errors.order_of("b"));
        errors.on_reached("a");
        assert_eq!(errors.problems().count(), 2);
        errors.clear("a");
        assert_eq!(errors.to_string(), "b: server did not respond");
        errors.on_reached("b");
        assert_eq!(errors.problems().count(), 0);
    }
}
