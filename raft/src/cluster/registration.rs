//! Serves the requests of servers that join the cluster or have moved.

use super::{ClusterAgent, startup::check_clocks};
use crate::{
    consensus::NodeId,
    group::GroupId,
    metadata::{MemberChange, MemberInfo, MemberReply, MetadataCommand, MetadataReply, NewMember},
    node::RefusalReason,
    protocol::Response,
    replica::ServerContext,
};

/// Records the address of another server, and responds with the identity of this one. A server that was removed hears no leader,
/// so it learns that here.
pub(crate) fn serve_announce(context: &ServerContext, server: NodeId, address: &str) -> Response {
    if context.metadata.read().members.was_removed(server) {
        return Response::Removed;
    }
    context.metadata.on_announce(server, address);
    Response::of(&(context.server, context.metadata.latest_addresses()))
}

impl ClusterAgent {
    /// [Registers](Self::register) another server, if its clock is right.
    pub(crate) async fn serve_join(&self, new_member: NewMember, clock_ms: u64) -> Response {
        match check_clocks(clock_ms) {
            Ok(()) => self.register(new_member).await,
            Err(apart) => Response::Failed(format!(
                "the clocks of the two machines are {apart:.0?} apart: set both by NTP, then start it again"
            )),
        }
    }

    /// Adds a server to the table of members, or updates its address. Returns the information with which it can start.
    pub(super) async fn register(&self, new_member: NewMember) -> Response {
        if !self.sync_metadata().await {
            return Response::refused(RefusalReason::NoLeader);
        }
        if let Some(response) = self.check_registration(&new_member).await {
            return response;
        }
        let outcome = self.propose(&[MetadataCommand::Members(MemberChange::Register(new_member))]).await;
        self.response_of(outcome, |replies| match replies[..] {
            [MetadataReply::Members(MemberReply::Registered { node })] => Response::of(&self.member_info(node)),
            [MetadataReply::Members(MemberReply::AddressTaken { by })] => Response::Failed(format!(
                "n{by} is already listed at its address. If n{by} is this server, and its data are lost, start it with \
                `take_over`; if it is another server, use another address for this one"
            )),
            [MetadataReply::Members(MemberReply::WasRemoved { .. })] => Response::Removed,
            _ => Response::NotUnderstood,
        })
    }

    /// Returns a refusal if the registration would take the address or the place of a server that is running.
    async fn check_registration(&self, new_member: &NewMember) -> Option<Response> {
        let NewMember { address, dir_id, .. } = new_member;
        let (known, other) = {
            let members = &self.context.metadata.read().members;
            (members.node_of(*dir_id), members.node_at(address)?)
        };
        if known == Some(other) || !self.is_running(GroupId::METADATA, other).await {
            return None;
        }
        if self.context.metadata.address_of(other).as_ref() == Some(address) {
            return Some(Response::Failed(format!(
                "{other} is running at {address}: give each server its own address, and check `advertise`"
            )));
        }
        // The other server has moved, and will register its new address in a moment. Until then, the table would take
        // a new server at the old address for its successor.
        known.is_none().then(|| Response::refused(RefusalReason::NoLeader))
    }

    /// Returns the information with which the server that was registered as `node` starts.
    fn member_info(&self, node: u64) -> MemberInfo {
        let addresses = self.context.metadata.latest_addresses();
        let skipped =
            self.context.metadata.read().groups.group(GroupId::MAIN).map(|main| main.skipped.clone());
        MemberInfo {
            node,
            initial_members: self.context.initial_members.clone(),
            addresses,
            skipped: skipped.unwrap_or_default(),
        }
    }
}
