//! Serves the requests of operators and of other servers that need neither the disk nor a download, and sends such requests. This
//! server answers its own requests as it does those of others.

use std::{collections::BTreeMap, io::Write, sync::Arc, time::Duration};

use serde::de::DeserializeOwned;

use super::ClusterAgent;
use crate::{
    NodeId,
    admin::{Admin, LocalServer},
    backup::{CopyError, Manifest},
    client::value_in,
    env,
    group::{GroupId, server_of},
    node::RefusalReason,
    protocol::{AdminRequest, BootstrapState, GroupRequest, PeerRequest, Request, Response},
    replica::Replica,
    task::{BoxFuture, timeout},
};

/// The maximum number of groups in one response, which then has a few hundred kilobytes.
const GROUPS_MAX: usize = 1_000;

/// How long a lookup waits until the leader has confirmed that the metadata are current.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl LocalServer for ClusterAgent {
    fn id(&self) -> NodeId {
        self.context.server
    }

    fn serve(self: Arc<Self>, request: Request) -> BoxFuture<Response> {
        Box::pin(async move {
            match request {
                Request::Group { group, request: GroupRequest::Topology } => {
                    Response::Topology(self.topology(group))
                }
                Request::Group { .. } => Response::NotUnderstood,
                Request::FindGroup { name, must_exist } => self.find_group(&name, must_exist).await,
                Request::Admin(request) => self.serve_admin(request).await,
                Request::Peer(request) => self.serve_peer(request).await,
            }
        })
    }

    fn write_backup(&self, output: &mut dyn Write) -> Result<Manifest, CopyError> {
        self.write_backup(output)
    }
}

impl ClusterAgent {
    /// Returns an admin that waits for `limit` until a server answers.
    pub(crate) fn admin(&self, limit: Duration) -> Admin {
        #[expect(clippy::expect_used, reason = "a cluster exists only in an `Arc`, which the caller holds")]
        Admin::local(self.this.upgrade().expect("it is alive"), &self.pool, limit)
    }

    /// Sends a request to the server on which `node` runs. Returns `None` if there is no response within `limit`.
    pub(super) async fn call(
        &self,
        node: NodeId,
        request: impl Into<Request>,
        limit: Duration,
    ) -> Option<Response> {
        let address = self.context.metadata.address_of(node).unwrap_or_default();
        self.admin(limit).call(server_of(node), &address, &request.into()).await.ok()
    }

    /// Like [`call`](Self::call), for a request that returns a value.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: impl Into<Request>,
        limit: Duration,
    ) -> Option<T> {
        value_in(self.call(node, request, limit).await?).ok()
    }

    /// Returns the addresses of the servers of a replica's members.
    pub(super) fn addresses_of(&self, replica: &Replica) -> BTreeMap<NodeId, String> {
        let address = |node| (server_of(node), self.context.metadata.address_of(node).unwrap_or_default());
        replica.node.status().core.membership.members().map(address).collect()
    }

    async fn serve_admin(self: &Arc<Self>, request: AdminRequest) -> Response {
        match request {
            AdminRequest::ServerStatus => Response::of(&self.server_status()),
            AdminRequest::Groups { after } => Response::of(&self.group_statuses(after, GROUPS_MAX)),
            AdminRequest::FindServer(server) => self.find_server(&server).await,
            AdminRequest::Execute { id, command } => self.follow_operation(id, command),
            AdminRequest::ReplicaStatus(group) => match self.running_replica(group) {
                Some(replica) => Response::of(&self.replica_status(&replica, &replica.node.status())),
                None => self.no_replica(group),
            },
            AdminRequest::Digest(group) => {
                match self.running_replica(group).filter(|_| group != GroupId::METADATA) {
                    Some(replica) => self.add_digest_entry(&replica).await,
                    None => self.no_replica(group),
                }
            }
            AdminRequest::Backup => Response::NotUnderstood,
        }
    }

    async fn serve_peer(&self, request: PeerRequest) -> Response {
        match request {
            PeerRequest::Bootstrap { .. } => Response::of(&(
                BootstrapState::Created(self.context.initial_members.clone()),
                env::unix_millis(),
            )),
            PeerRequest::Join { new_member, clock_ms } => self.serve_join(new_member, clock_ms).await,
            PeerRequest::Versions(groups) => Response::of(&self.context.versions.support(&groups)),
            PeerRequest::Progress(groups) => Response::of(&self.progress(&groups)),
            PeerRequest::TransferLeader { group, to } => self.transfer_from(group, to).await,
            // Only the thread of an operation gets here. The requests of others are served on a thread that may use the disk.
            PeerRequest::PromiseSkip { group, index, round } => self.promise_skip(group, index, round),
            PeerRequest::CanExport(groups) => Response::of(&self.export_blockers(&groups).await),
            PeerRequest::Pause { millis } => {
                Response::of(&self.pause_replicas(Duration::from_millis(millis.into())).await)
            }
            _ => Response::NotUnderstood,
        }
    }

    /// Returns the refusal of a server that cannot begin an operation. The caller must not wait here, because another server may
    /// know a leader.
    pub(super) fn refusal(&self) -> Option<Response> {
        let has_leader = self.metadata_replica.node.status().core.leader.is_some();
        let reason = self.stop_reason().map(|_| RefusalReason::Stopped);
        reason.or((!has_leader).then_some(RefusalReason::NoLeader)).map(Response::refused)
    }

    /// Looks up a group. Outdated metadata may name one that was removed and created again. They are used only if they
    /// have no leader, so that the other groups stay available then.
    async fn find_group(&self, name: &str, must_exist: bool) -> Response {
        let has_synced = timeout(LOOKUP_TIMEOUT, self.sync_metadata()).await == Some(true);
        match self.group_named(name) {
            _ if must_exist && !has_synced => {
                self.refusal().unwrap_or(Response::refused(RefusalReason::NoLeader))
            }
            Some(group) if self.context.metadata.has_synced() => Response::Group(group),
            Some(_) => Response::refused(RefusalReason::NoLeader),
            None if must_exist => Response::Failed(format!("there is no group {name}")),
            None => Response::NoGroup,
        }
    }

    async fn find_server(&self, server: &str) -> Response {
        if self.refusal().is_some() || timeout(LOOKUP_TIMEOUT, self.sync_metadata()).await != Some(true) {
            return self.refusal().unwrap_or(Response::refused(RefusalReason::NoLeader));
        }
        self.server_named(server)
            .map_or_else(|error| Response::Failed(error.to_string()), |id| Response::of(&id))
    }
}
