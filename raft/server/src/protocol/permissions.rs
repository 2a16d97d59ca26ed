//! Which role may send which request. `docs/guide/security.md` has the same table for users.
//!
//! The kind of a request is the role that it needs. Only a proposal may need more.
//!
//! A server checks each request before anything else sees it, and before it forwards it. A proposal is
//! checked down to the command that the replicas would apply, with the same decoders as theirs. What cannot
//! be decoded is refused, because a server with a later release might take it for a command of the library.

use bytes::Bytes;

use super::{GroupRequest, PeerRequest, Request, Response};
use crate::{
    group::GroupId,
    sessions::{SessionCommand, SystemCommand},
    tcp::Role::{self, Admin, Client, Server},
};

impl Request {
    /// Returns the response for a caller that must not send this request, or `None` if `role` may send it.
    pub(crate) fn rejection_for(&self, role: Role) -> Option<Response> {
        match self.required_role() {
            Some(needs) if role >= needs => None,
            Some(needs) => Some(Response::Forbidden(needs)),
            None => Some(Response::NotUnderstood),
        }
    }

    /// Returns the weakest role that may send this request, or `None` if no caller may.
    fn required_role(&self) -> Option<Role> {
        Some(match self {
            Self::Group { group, request } => of_group_request(*group, request)?,
            Self::FindGroup { .. } => Client,
            Self::Admin(_) => Admin,
            Self::Peer(PeerRequest::Forwarded { group, request }) => {
                of_group_request(*group, request)?.max(Server)
            }
            Self::Peer(_) => Server,
        })
    }
}

fn of_group_request(group: GroupId, request: &GroupRequest) -> Option<Role> {
    Some(match request {
        // A server changes the metadata only through its own node, after it has checked that this is safe.
        GroupRequest::Propose(commands) if group == GroupId::METADATA => commands
            .0
            .iter()
            .all(|command| SessionCommand::decode(command) == Ok(SessionCommand::AdvanceTime))
            .then_some(Server)?,
        GroupRequest::Read { .. } if group == GroupId::METADATA => return None,
        GroupRequest::Propose(commands) => commands
            .0
            .iter()
            .try_fold(Client, |role, command| Some(role.max(of_session_command(command)?)))?,
        GroupRequest::Read { .. } | GroupRequest::Topology | GroupRequest::AwaitLeader => Client,
    })
}

fn of_session_command(command: &Bytes) -> Option<Role> {
    Some(match SessionCommand::decode(command).ok()? {
        SessionCommand::Plain(command) | SessionCommand::Apply { command, .. } => of_payload(&command)?,
        // A client cannot use the session of another, because the id contains 64 random bits that it cannot
        // guess.
        SessionCommand::Open { .. } | SessionCommand::Close(_) => Client,
        SessionCommand::AdvanceTime => Server,
    })
}

fn of_payload(command: &[u8]) -> Option<Role> {
    match SystemCommand::decode(command).ok()? {
        // A command for the user's state.
        None => Some(Client),
        Some(SystemCommand::BeginEpoch(_)) => Some(Admin),
        // A server proposes these only to its own node, after it has checked that they are safe.
        Some(SystemCommand::BeginVersion(_) | SystemCommand::Digest | SystemCommand::Skipped) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        node::Consistency,
        protocol::{Batch, Read},
    };

    #[test]
    fn no_caller_can_read_or_change_the_metadata() {
        let propose = |command: SessionCommand| GroupRequest::Propose(Batch(vec![command.encode()]));
        let (reads, consistency) = (Batch(vec![Read::State]), Consistency::Local);
        let read = GroupRequest::Read { reads, consistency, in_background: false };
        for request in [read, propose(SessionCommand::Plain("x".into()))] {
            assert_eq!(request.clone().to(GroupId::MAIN).rejection_for(Client), None);
            assert_eq!(request.to(GroupId::METADATA).required_role(), None);
        }
        assert_eq!(propose(SessionCommand::AdvanceTime).to(GroupId::METADATA).required_role(), Some(Server));
    }
}
