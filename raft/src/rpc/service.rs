//! Dispatches the requests to a server that belongs to a cluster.

use std::{
    io::{self, Write},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::{
    admission::RequestKind,
    downloads::Downloads,
    group_service::{self, HEAD_BYTES},
    operations::RemoteOperations,
    requests::{Service, Serving},
};
use crate::{
    client::{ConnectionPool, Forwarder},
    cluster::{Cluster, RepairSource, serve_locate},
    consensus::StorageError,
    env,
    group::GroupId,
    health::Kind,
    protocol::{BootstrapState, Reason, RepairRequest, Request, Response, to_json},
    replica::ServerContext,
    runtime::{Completion, Outcome},
    task::timeout,
    util::blocking_pool::BlockingPool,
};

/// The maximum number of groups in one response, which then has a few hundred kilobytes.
const GROUPS_MAX: usize = 1_000;

/// How long a lookup waits until the leader has confirmed that the metadata are current.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the requests of clients and of other servers.
pub(crate) struct RpcService {
    context: Arc<ServerContext>,
    /// Empty until the metadata and the main group run.
    pub(crate) cluster: OnceLock<Arc<Cluster>>,
    forwarder: Arc<Forwarder>,
    operations: RemoteOperations,
    downloads: Downloads,
    /// Uses the disk, because the threads of the connections must not block.
    disk_thread: Arc<BlockingPool>,
    /// The size of the largest response that a client accepts.
    max_bytes: usize,
}

impl Service for RpcService {
    fn knows_predecessors(&self) -> bool {
        self.context.metadata.is_current()
    }

    fn members(&self) -> Vec<String> {
        self.context.metadata.latest_addresses().into_values().collect()
    }

    fn serve(&self, request: Request) -> Serving {
        let Some(cluster) = self.cluster.get() else { return self.serve_before_start(request) };
        let shared = Arc::clone(cluster);
        Serving::Ready(match request {
            Request::Group { group, request } => {
                return group_service::serve(cluster, group, request, Some(&self.forwarder), self.max_bytes);
            }
            Request::Forwarded { group, request } => {
                return group_service::serve(cluster, group, request, None, self.max_bytes);
            }
            Request::FindGroup { name, must_exist } => {
                let lookup = find_group(shared, name, must_exist);
                return Serving::queued((GroupId::METADATA, RequestKind::Lookup), 1, |_| async {
                    Serving::Ready(lookup.await)
                });
            }
            Request::FindServer(server) => return Serving::later(find_server(shared, server)),
            Request::Report => Response::Report(to_json(&cluster.report())),
            Request::ListGroups { after } => Response::Report(to_json(&cluster.overview(after, GROUPS_MAX))),
            Request::LedGroups => Response::LedGroups(cluster.led_groups()),
            Request::Admin { id, request } => self.operations.follow(cluster, id, request),
            Request::Backup => {
                return self
                    .download(move |output| shared.write_backup(output).map(drop).map_err(io::Error::other));
            }
            Request::CanExport(groups) => {
                return Serving::later(
                    async move { Response::Obstacles(shared.export_obstacles(&groups).await) },
                );
            }
            Request::Pause { millis } => {
                let time = Duration::from_millis(millis.into());
                return Serving::later(async move { Response::Committed(shared.pause_replicas(time).await) });
            }
            Request::Export(groups) => {
                return self.download(move |output| shared.write_exports(&groups, output));
            }
            Request::Digest { group, server, id, request } => {
                Response::Digest(cluster.serve_digest(group, server, id, request))
            }
            Request::Bootstrap { .. } => {
                let state = BootstrapState::Created(cluster.context.initial_members.clone());
                Response::Bootstrap { state, clock_ms: env::unix_millis() }
            }
            Request::Join { new_member, clock_ms } => {
                return Serving::later(async move { shared.serve_join(new_member, clock_ms).await });
            }
            Request::Versions(groups) => Response::Versions(cluster.context.versions.support(&groups)),
            Request::PromiseSkip { group, index, round } => {
                return self.on_disk_thread(move || Ok(shared.promise_skip(group, index, round)));
            }
            Request::Repair(request) => return self.serve_repair(request),
            Request::Locate { server, address } => serve_locate(&self.context, server, &address),
        })
    }
}

impl RpcService {
    pub(crate) fn new(context: &Arc<ServerContext>, pool: &ConnectionPool, max_bytes: usize) -> Self {
        Self {
            context: Arc::clone(context),
            cluster: OnceLock::new(),
            forwarder: Arc::new(Forwarder::new(&pool.for_forwarding())),
            operations: RemoteOperations::default(),
            downloads: Downloads::default(),
            disk_thread: BlockingPool::new("quorate-repair-source".to_owned(), 1),
            max_bytes,
        }
    }

    /// The server may be waiting for its repair, and the others may need its data for theirs.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other requests need a running server")]
    fn serve_before_start(&self, request: Request) -> Serving {
        Serving::Ready(match request {
            Request::Repair(request) => return self.serve_repair(request),
            Request::Locate { server, address } => serve_locate(&self.context, server, &address),
            Request::Report => {
                let damage =
                    self.context.conditions.list().into_iter().find(|it| it.name == Kind::DataDamaged.name());
                Response::InProgress(damage.unwrap_or_default().message)
            }
            _ => Response::refused(Reason::NoReplica),
        })
    }

    fn serve_repair(&self, request: RepairRequest) -> Serving {
        let Some(resources) = self.context.resources() else {
            return Serving::Ready(Response::refused(Reason::Stopped));
        };
        let source = RepairSource {
            server: self.context.server,
            log: resources.log,
            cluster: self.cluster.get().cloned(),
        };
        match request {
            RepairRequest::Summaries(groups) => self.on_disk_thread(move || source.summaries(&groups)),
            RepairRequest::Entries { group, first, last } => {
                let max_bytes = self.max_bytes.saturating_sub(HEAD_BYTES);
                self.on_disk_thread(move || source.entries(group, first, last, max_bytes))
            }
            RepairRequest::State { group, at_least, is_chosen } => {
                self.download(move |output| source.write_state(group, at_least, is_chosen, output))
            }
        }
    }

    fn download(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Serving {
        self.downloads.begin(self.max_bytes.saturating_sub(HEAD_BYTES), write)
    }

    fn on_disk_thread(
        &self,
        serve: impl FnOnce() -> Result<Response, StorageError> + Send + 'static,
    ) -> Serving {
        let (thread, (completion, ticket)) = (Arc::clone(&self.disk_thread), Completion::ticket());
        let respond = move || {
            let response = serve().unwrap_or_else(|error| Response::Failed(error.to_string()));
            completion.complete(Outcome::Applied(response));
        };
        Serving::later(async move {
            // If no thread can be started, the completion is dropped, which ends the ticket.
            let _started = thread.run(Box::new(respond));
            ticket.await.applied().unwrap_or(Response::Unknown)
        })
    }
}

/// Looks up a group. Outdated metadata may name one that was removed and created again. They are used only if they
/// have no leader, so that the other groups stay available then.
async fn find_group(cluster: Arc<Cluster>, name: String, must_exist: bool) -> Response {
    let is_current = timeout(LOOKUP_TIMEOUT, cluster.refresh()).await == Some(true);
    match cluster.group_named(&name) {
        _ if must_exist && !is_current => Response::refused(Reason::NoLeader),
        Some(group) if cluster.context.metadata.is_current() => Response::Group(group),
        Some(_) => Response::refused(Reason::NoLeader),
        None if must_exist => Response::Failed(format!("there is no group {name}")),
        None => Response::NoGroup,
    }
}

async fn find_server(cluster: Arc<Cluster>, server: String) -> Response {
    // The caller must not wait here for a leader, because another server may know one.
    let has_leader = cluster.metadata_replica.node.status().core.leader.is_some();
    if !has_leader || timeout(LOOKUP_TIMEOUT, cluster.refresh()).await != Some(true) {
        return Response::refused(Reason::NoLeader);
    }
    cluster.server_named(&server).map_or_else(|error| Response::Failed(error.to_string()), Response::Server)
}
