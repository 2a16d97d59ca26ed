//! Maps each request to the role it requires. `docs/guide/security.md` has the same table for users.
//!
//! The request kind determines the required role, except that the commands in a proposal may require a more
//! privileged role.
//!
//! A server authorizes each request before handling or forwarding it. Proposals are inspected down to the
//! innermost command, using the same decoders as the replicas. Undecodable commands are rejected, because a
//! server running a newer release might interpret them as system commands.

use bytes::Bytes;

use super::{ErrorResponse, GroupRequest, PeerRequest, Request};
use crate::{
    group::GroupId,
    sessions::{SessionCommand, SystemCommand},
    tcp::Role::{self, Admin, Client, Server},
};

impl Request {
    /// Checks that `role` may send this request.
    pub(crate) fn authorize(&self, role: Role) -> Result<(), ErrorResponse> {
        match self.required_role() {
            Some(needs) if role >= needs => Ok(()),
            Some(needs) => Err(ErrorResponse::Forbidden(needs)),
            None => Err(ErrorResponse::NotUnderstood),
        }
    }

    /// Returns the least privileged role that may send this request, or `None` if no caller may.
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
        // Allow only `AdvanceTime`, because a server changes the metadata only through its local node, after
        // checking that the change is safe.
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
        // A client cannot hijack another's session, because session IDs contain 64 unguessable random bits.
        SessionCommand::Open { .. } | SessionCommand::Close(_) => Client,
        SessionCommand::AdvanceTime => Server,
    })
}

fn of_payload(command: &[u8]) -> Option<Role> {
    match SystemCommand::decode(command).ok()? {
        // An application command.
        None => Some(Client),
        Some(SystemCommand::BeginEpoch(_)) => Some(Admin),
        // A server proposes these only to its local node, after checking that they are safe.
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
            request.clone().to(GroupId::MAIN).authorize(Client).unwrap();
            assert_eq!(request.to(GroupId::METADATA).required_role(), None);
        }
        assert_eq!(propose(SessionCommand::AdvanceTime).to(GroupId::METADATA).required_role(), Some(Server));
    }
}
