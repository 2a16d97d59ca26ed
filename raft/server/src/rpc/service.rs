//! Request dispatch for a server that belongs to a cluster. [`RpcService`] decides where a request runs, and
//! [`Dispatcher`] handles requests for controllers, except downloads.

use std::{
    io::{self, Write},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::{
    admission::RequestKind,
    downloads::Downloads,
    forwarder::Forwarder,
    group_service,
    requests::{HEAD_BYTES, NextStep, Service},
};
use crate::{
    admin::LocalServer,
    backup::{CopyError, Manifest},
    cluster::{
        backup::Backups,
        bootstrap::{Registrar, serve_announce},
        divergence::Verifier,
        monitoring::Reporter,
        operations::Operations,
        repair::RepairSource,
        skip::Skipper,
    },
    connection::ConnectionPool,
    consensus::StorageError,
    env,
    group::GroupId,
    health::{Conditions, Kind},
    metadata::ServerId,
    protocol::{
        AdminRequest, BootstrapState, ErrorResponse, GROUPS_MAX, GroupRequest, PeerRequest, Request,
        Response, Rpc as _, rpc,
    },
    replica::{MetadataCache, Replicas, Runtime, Versions},
    services::MetadataStore,
    task::{BoxFuture, block_on},
    util::{blocking_pool::BlockingPool, oneshot},
};

/// Serves requests from clients and other servers.
pub(crate) struct RpcService {
    metadata: Arc<MetadataCache>,
    replicas: Arc<Replicas>,
    repair_source: RepairSource,
    conditions: Conditions,
    /// Unset until the metadata group and the main group are running.
    pub(crate) dispatcher: OnceLock<Arc<Dispatcher>>,
    forwarder: Arc<Forwarder>,
    downloads: Downloads,
    /// Performs disk I/O, because the connection threads must not block.
    disk_thread: Arc<BlockingPool>,
    /// The size of the largest response that a client accepts.
    max_bytes: usize,
}

impl Service for RpcService {
    fn members(&self) -> Vec<String> {
        self.metadata.known_addresses().into_values().collect()
    }

    fn serve(&self, request: Request) -> NextStep {
        let max_bytes = self.max_bytes;
        match (request, self.dispatcher.get().cloned()) {
            // Serve these even before startup completes: this server may be waiting for repair, and others
            // may need its data for their own repair.
            (Request::Peer(PeerRequest::Announce { server, address }), _) => {
                NextStep::Ready(rpc::Announce::encode(serve_announce(&self.metadata, server, &address)))
            }
            (Request::Peer(PeerRequest::Summaries(groups)), _) => {
                let source = self.repair_source.clone();
                self.on_disk_thread(move || Ok(rpc::GetSummaries::encode(Ok(source.summaries(&groups)?))))
            }
            (Request::Peer(PeerRequest::Entries { group, first, last }), _) => {
                let source = self.repair_source.clone();
                self.on_disk_thread(move || {
                    let entries = source.entries(group, first, last, max_bytes.saturating_sub(HEAD_BYTES))?;
                    Ok(rpc::GetEntries::encode(Ok(entries)))
                })
            }
            (Request::Peer(PeerRequest::State { group, at_least, is_chosen }), _) => {
                let source = self.repair_source.clone();
                self.download(move |output| source.write_state(group, at_least, is_chosen, output))
            }
            (Request::Admin(AdminRequest::ServerStatus), None) => {
                let corruption = self.conditions.list().into_iter().find(|it| it.kind == Kind::DataCorrupt);
                NextStep::Ready(Response::InProgress(
                    corruption.map_or("it is still starting".to_owned(), |it| it.message),
                ))
            }
            (_, None) => NextStep::Ready(Response::NoReplica),
            (Request::Group { group, request }, Some(_)) => group_service::serve(
                &self.metadata,
                &self.replicas,
                group,
                request,
                Some(&self.forwarder),
                max_bytes,
            ),
            (Request::Peer(PeerRequest::Forwarded { group, request }), Some(_)) => {
                group_service::serve(&self.metadata, &self.replicas, group, request, None, max_bytes)
            }
            (Request::Admin(AdminRequest::Backup), Some(dispatcher)) => self.download(move |output| {
                dispatcher.backups.write_backup(output).map(drop).map_err(io::Error::other)
            }),
            (Request::Peer(PeerRequest::Export(groups)), Some(dispatcher)) => {
                self.download(move |output| dispatcher.backups.write_exports(&groups, output))
            }
            (request @ Request::Peer(PeerRequest::PromiseSkip { .. }), Some(dispatcher)) => {
                self.on_disk_thread(move || Ok(block_on(dispatcher.serve(request))))
            }
            (request @ Request::FindGroup { .. }, Some(dispatcher)) => {
                NextStep::queued((GroupId::METADATA, RequestKind::Lookup), 1, |_| async {
                    NextStep::Ready(dispatcher.serve(request).await)
                })
            }
            (request, Some(dispatcher)) => NextStep::later(dispatcher.serve(request)),
        }
    }
}

impl RpcService {
    pub(crate) fn new(
        metadata: &Arc<MetadataCache>,
        replicas: &Arc<Replicas>,
        runtime: &Arc<Runtime>,
        conditions: &Conditions,
        pool: &ConnectionPool,
        max_bytes: usize,
    ) -> Self {
        Self {
            metadata: Arc::clone(metadata),
            replicas: Arc::clone(replicas),
            repair_source: RepairSource::new(metadata, replicas, runtime),
            conditions: conditions.clone(),
            dispatcher: OnceLock::new(),
            forwarder: Arc::new(Forwarder::new(&pool.for_forwarding())),
            downloads: Downloads::default(),
            disk_thread: BlockingPool::new("quorate-repair-source".to_owned(), 1),
            max_bytes,
        }
    }

    fn download(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> NextStep {
        self.downloads.begin(self.max_bytes.saturating_sub(HEAD_BYTES), write)
    }

    fn on_disk_thread(
        &self,
        serve: impl FnOnce() -> Result<Response, StorageError> + Send + 'static,
    ) -> NextStep {
        let thread = Arc::clone(&self.disk_thread);
        let (sender, receiver) = oneshot::channel();
        NextStep::queued((GroupId::METADATA, RequestKind::Control), 1, |permit| async move {
            // If no thread can be spawned, the sender is dropped, which ends the wait.
            let _started = thread.run(Box::new(move || {
                let response = serve().unwrap_or_else(|error| Response::Failed(error.to_string()));
                drop(permit);
                sender.send(response);
            }));
            NextStep::Ready(receiver.await.unwrap_or(Response::Unknown))
        })
    }
}

/// The components that handle requests, whether they come from this server or from elsewhere.
pub(crate) struct Dispatcher {
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) registrar: Arc<Registrar>,
    pub(crate) skipper: Arc<Skipper>,
    pub(crate) operations: Arc<Operations>,
    pub(crate) backups: Backups,
}

impl LocalServer for Dispatcher {
    fn id(&self) -> ServerId {
        self.metadata.server
    }

    fn serve(self: Arc<Self>, request: Request) -> BoxFuture<Response> {
        Box::pin(async move {
            match request {
                Request::Group { group, request: GroupRequest::Topology } => rpc::GetTopology::encode(Ok(
                    group_service::topology(&self.metadata, &self.replicas, group),
                )),
                Request::Group { .. } => Response::NotUnderstood,
                Request::FindGroup { name, must_exist } => {
                    let found = self.metadata.find_group(&name, must_exist).await;
                    rpc::FindGroup::encode(found.and_then(|group| group.ok_or(ErrorResponse::NoGroup)))
                }
                Request::Admin(request) => self.serve_admin(request).await,
                Request::Peer(request) => self.serve_peer(request).await,
            }
        })
    }

    fn write_backup(&self, output: &mut dyn Write) -> Result<Manifest, CopyError> {
        self.backups.write_backup(output)
    }
}

impl Dispatcher {
    async fn serve_admin(&self, request: AdminRequest) -> Response {
        let Self { metadata, reporter, .. } = self;
        match request {
            AdminRequest::ServerStatus => rpc::GetServerStatus::encode(Ok(reporter.server_status())),
            AdminRequest::ReplicaStatus(group) => {
                let replica = self.replicas.running(group).ok_or_else(|| metadata.no_replica(group));
                rpc::GetReplicaStatus::encode(
                    replica.map(|it| reporter.replica_status(&it, &it.node.status())),
                )
            }
            AdminRequest::Groups { after } => {
                rpc::ListGroups::encode(Ok(reporter.group_statuses(after, GROUPS_MAX)))
            }
            AdminRequest::FindServer(server) => rpc::FindServer::encode(metadata.find_server(&server).await),
            AdminRequest::Digest(group) => {
                rpc::AddDigest::encode(self.verifier.add_digest_entry(group).await)
            }
            AdminRequest::Execute { id, command } => {
                rpc::Execute::encode(self.operations.follow(id, command))
            }
            AdminRequest::Backup => Response::NotUnderstood,
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "`RpcService` serves the other requests itself")]
    async fn serve_peer(&self, request: PeerRequest) -> Response {
        match request {
            PeerRequest::Bootstrap { .. } => {
                let members = self.metadata.initial_members.clone();
                let state = BootstrapState::Created(members, self.metadata.initial_state.clone());
                rpc::Bootstrap::encode(Ok((state, env::unix_millis())))
            }
            PeerRequest::JoinOrdered { new_member, clock_ms } => {
                rpc::JoinOrdered::encode(self.registrar.serve_join(new_member, clock_ms).await)
            }
            PeerRequest::Versions(groups) => rpc::GetVersions::encode(Ok(self.versions.support(&groups))),
            PeerRequest::Progress(groups) => rpc::GetProgress::encode(Ok(self.reporter.progress(&groups))),
            PeerRequest::TransferLeader { group, to } => {
                rpc::TransferLeader::encode(self.operations.transfer_from(group, to).await)
            }
            PeerRequest::StopRemoved(group) => {
                self.operations.stop_removed(group).await;
                rpc::StopRemoved::encode(Ok(()))
            }
            // This may block, but only the disk thread and operation threads reach this arm.
            PeerRequest::PromiseSkip { group, index, round } => {
                rpc::PromiseSkip::encode(self.skipper.promise_skip(group, index, round))
            }
            PeerRequest::CanExport(groups) => {
                rpc::CanExport::encode(Ok(self.backups.export_blockers(&groups).await))
            }
            PeerRequest::Pause { millis } => rpc::Pause::encode(Ok(self
                .backups
                .pause_replicas(Duration::from_millis(millis.into()))
                .await)),
            _ => Response::NotUnderstood,
        }
    }
}
