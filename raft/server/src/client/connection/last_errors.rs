//! What a router has seen go wrong with each server. It tries the others first, and its errors tell the user.

use std::fmt;

use super::pool::RpcError;
use crate::{node::RejectionReason, protocol::Response};

/// What is wrong with a server.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ServerProblem {
    #[error("{0}")]
    Down(RpcError),
    #[error("it is running, but it is overloaded, its state machine is slow, or it cannot reach a majority")]
    Slow,
    #[error("it knows no group with this name")]
    NoGroup,
    /// It has responded, and has not served the request for this reason.
    #[error("{0}")]
    Rejected(&'static str),
}

impl ServerProblem {
    /// Returns what is wrong with a server that gives this response.
    pub(super) const fn of(response: &Response) -> Option<Self> {
        Some(Self::Rejected(match response {
            Response::Rejected { reason: RejectionReason::NoLeader, .. } => "it knows no leader",
            Response::Rejected { reason: RejectionReason::NotLeader, .. } => "it is not the leader",
            Response::NoReplica => "it runs no replica of the group",
            Response::Rejected { reason: RejectionReason::ReadTimeout, .. } => {
                "it knows no leader, or its state machine is busy"
            }
            Response::Rejected { reason: RejectionReason::Stopped, .. } => "it has stopped",
            Response::Rejected { reason: RejectionReason::StateMachineFailed { .. }, .. } => {
                "its state machine has failed"
            }
            Response::Rejected { reason: RejectionReason::StorageFull, .. } => {
                "its disk, or its leader's, is full"
            }
            Response::Unknown => "it could not reach a majority of the servers",
            Response::NoMember => "it does not belong to a cluster yet",
            Response::NoGroup => return Some(Self::NoGroup),
            _ => return None,
        }))
    }
}

/// The address of each server and its latest problem, in the order in which the problems have occurred.
#[derive(Clone, Default)]
pub(super) struct LastErrors(Vec<(String, ServerProblem)>);

impl LastErrors {
    pub(super) fn record(&mut self, server: &str, problem: ServerProblem) {
        self.clear(server);
        self.0.push((server.to_owned(), problem));
    }

    /// Removes the problem with this server, because the server works again.
    pub(super) fn clear(&mut self, server: &str) {
        self.0.retain(|(other, _)| other != server);
    }

    /// Records that a server has responded to a probe, which does not show that it can serve requests.
    pub(super) fn on_reached(&mut self, server: &str) {
        self.0.retain(|(other, problem)| other != server || !matches!(problem, ServerProblem::Down(_)));
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &ServerProblem> {
        self.0.iter().map(|(_, problem)| problem)
    }

    /// Returns a number that is the greater the more recently the server has failed, and 0 if it works.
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
            f.write_str("no server has answered yet")
        } else {
            f.write_str(&errors.join("; "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_of_each_server_is_shown_and_the_latest_one_is_tried_last() {
        let mut errors = LastErrors::default();
        assert_eq!(errors.to_string(), "no server has answered yet");
        errors.record("b", ServerProblem::Rejected("it has stopped"));
        errors.record("a", ServerProblem::Rejected("it knows no leader"));
        errors.record("b", ServerProblem::Down(RpcError::NoResponse));
        assert_eq!(errors.to_string(), "a: it knows no leader; b: it has not answered");
        assert!(errors.order_of("c") < errors.order_of("a") && errors.order_of("a") < errors.order_of("b"));
        errors.on_reached("a");
        assert_eq!(errors.problems().count(), 2);
        errors.clear("a");
        assert_eq!(errors.to_string(), "b: it has not answered");
        errors.on_reached("b");
        assert_eq!(errors.problems().count(), 0);
    }
}
