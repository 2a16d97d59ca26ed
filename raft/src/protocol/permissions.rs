//! Which role may send which request. `raft/src/guide/security.md` has the same table for users.
//!
//! No `match` here has a wildcard, so a new request or command does not compile until it has a role.
//!
//! A server checks each request before anything else sees it, and before it forwards it. A proposal is checked down to the
//! command that the replicas would apply, with the same decoders as theirs. What cannot be decoded is refused, because a
//! server with a later release might take it for a command of the library.

use bytes::Bytes;

use super::{AdminRequest, DigestRequest, GroupRequest, Reason, Request, Response};
use crate::{
    group::GroupId,
    sessions::{SessionCommand, SystemCommand},
    transport::tcp::Role::{self, Admin, Client, Server},
};

impl Request {
    /// Returns the response for a caller that must not send this request, or `None` if `role` may send it.
    pub(crate) fn refusal_for(&self, role: Role) -> Option<Response> {
        match self.required_role() {
            Some(needs) if role >= needs => None,
            Some(needs) => Some(Response::refused(Reason::Forbidden { needs })),
            None => Some(Response::NotUnderstood),
        }
    }

    /// Returns the weakest role that may send this request, or `None` if no caller may.
    fn required_role(&self) -> Option<Role> {
        Some(match self {
            Self::Group { group, request } => of_group_request(*group, request)?,
            Self::Forwarded { group, request } => of_group_request(*group, request)?.max(Server),
            Self::Admin { request, .. } => of_operation(request),
            Self::Digest { request, .. } => of_digest_step(request),
            Self::FindGroup { .. } => Client,
            Self::FindServer(_) | Self::Report | Self::ListGroups { .. } | Self::LedGroups | Self::Backup => {
                Admin
            }
            Self::Bootstrap { .. }
            | Self::Join { .. }
            | Self::Versions(_)
            | Self::PromiseSkip { .. }
            | Self::Locate { .. }
            | Self::Repair(_)
            | Self::CanExport(_)
            | Self::Pause { .. }
            | Self::Export(_) => Server,
        })
    }
}

fn of_group_request(group: GroupId, request: &GroupRequest) -> Option<Role> {
    Some(match request {
        // A server changes the metadata only through its own node, after it has checked that this is safe.
        GroupRequest::Propose(commands) if group == GroupId::METADATA => commands
            .0
            .iter()
            .all(|command| SessionCommand::decode(command) == Ok(SessionCommand::PassTime))
            .then_some(Server)?,
        GroupRequest::Read { .. } if group == GroupId::METADATA => return None,
        GroupRequest::Propose(commands) => commands
            .0
            .iter()
            .try_fold(Client, |role, command| Some(role.max(of_session_command(command)?)))?,
        GroupRequest::Read { .. } | GroupRequest::Routing | GroupRequest::AwaitLeader => Client,
        GroupRequest::Report => Admin,
        // This is a step of an operation. It leaves out checks that the operation makes.
        GroupRequest::TransferLeader { .. } => Server,
    })
}

fn of_session_command(command: &Bytes) -> Option<Role> {
    Some(match SessionCommand::decode(command).ok()? {
        SessionCommand::Plain(command) | SessionCommand::Apply { command, .. } => of_payload(&command)?,
        // A client cannot use the session of another, because the id contains 64 random bits that it cannot guess.
        SessionCommand::Open { .. } | SessionCommand::KeepAlive(_) | SessionCommand::Close(_) => Client,
        SessionCommand::PassTime => Server,
    })
}

fn of_payload(command: &[u8]) -> Option<Role> {
    match SystemCommand::decode(command).ok()? {
        // A command for the user's state.
        None => Some(Client),
        Some(SystemCommand::BeginEpoch(_)) => Some(Admin),
        // A server proposes these only to its own node, after it has checked that they are safe.
        Some(SystemCommand::BeginVersion(_) | SystemCommand::Digest(_) | SystemCommand::Skipped) => None,
    }
}

const fn of_operation(request: &AdminRequest) -> Role {
    match request {
        AdminRequest::Promote(_)
        | AdminRequest::Demote(_)
        | AdminRequest::RemoveServer(_)
        | AdminRequest::ReplaceServer { .. }
        | AdminRequest::TransferLeader { .. }
        | AdminRequest::MoveReplica { .. }
        | AdminRequest::RemoveGroup(_)
        | AdminRequest::BalanceLeaders
        | AdminRequest::Rebuild { .. }
        | AdminRequest::Skip { .. } => Admin,
    }
}

/// `Admin::verify` runs the whole comparison in the operator's process.
const fn of_digest_step(request: &DigestRequest) -> Role {
    match request {
        DigestRequest::Expect
        | DigestRequest::Propose
        | DigestRequest::ComputeNow
        | DigestRequest::Fetch
        | DigestRequest::Record(_) => Admin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{Batch, Read},
        runtime::Consistency,
    };

    #[test]
    fn no_caller_can_read_or_change_the_metadata() {
        let propose = |command: SessionCommand| GroupRequest::Propose(Batch(vec![command.encode()]));
        let (reads, consistency) = (Batch(vec![Read::State]), Consistency::Local);
        let read = GroupRequest::Read { reads, consistency, in_background: false };
        for request in [read, propose(SessionCommand::Plain("x".into()))] {
            assert_eq!(request.clone().to(GroupId::MAIN).refusal_for(Client), None);
            assert_eq!(request.to(GroupId::METADATA).required_role(), None);
        }
        assert_eq!(propose(SessionCommand::PassTime).to(GroupId::METADATA).required_role(), Some(Server));
    }
}
