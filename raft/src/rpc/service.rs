//! Dispatches the requests to a server that belongs to a cluster.

use std::{io::Write, sync::Arc, time::Duration};

use super::{
    admission::RequestKind,
    downloads::Downloads,
    group_service::{self, HEAD_BYTES},
    operations::RemoteOperations,
    repair::RepairService,
    requests::{Service, Serving},
};
use crate::{
    client::Forwarder,
    cluster::{Cluster, RepairSource, serve_locate},
    env,
    group::GroupId,
    protocol::{BootstrapState, Reason, Request, Response, to_json},
    task::timeout,
};

/// The maximum number of groups in one response, which then has a few hundred kilobytes.
const GROUPS_MAX: usize = 1_000;

/// How long a lookup waits until the leader has confirmed that the metadata are current.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the requests of clients and of other servers.
pub(crate) struct RpcService {
    cluster: Arc<Cluster>,
    forwarder: Arc<Forwarder>,
    operations: RemoteOperations,
    repairs: RepairService,
    downloads: Arc<Downloads>,
    /// The size of the largest response that a client accepts.
    max_bytes: usize,
}

impl Service for RpcService {
    fn knows_predecessors(&self) -> bool {
        self.cluster.context.metadata.is_current()
    }

    fn members(&self) -> Vec<String> {
        self.cluster.context.metadata.latest_addresses().into_values().collect()
    }

    fn serve(&self, request: Request) -> Serving {
        let (cluster, shared) = (&self.cluster, || Arc::clone(&self.cluster));
        Serving::Ready(match request {
            Request::Group { group, request } => {
                return group_service::serve(cluster, group, request, Some(&self.forwarder), self.max_bytes);
            }
            Request::Forwarded { group, request } => {
                return group_service::serve(cluster, group, request, None, self.max_bytes);
            }
            Request::FindGroup { name, must_exist } => {
                let lookup = find_group(shared(), name, must_exist);
                return Serving::queued((GroupId::METADATA, RequestKind::Lookup), 1, |_| async {
                    Serving::Ready(lookup.await)
                });
            }
            Request::FindServer(server) => return Serving::later(find_server(shared(), server)),
            Request::Report => Response::Report(to_json(&cluster.report())),
            Request::ListGroups { after } => Response::Report(to_json(&cluster.overview(after, GROUPS_MAX))),
            Request::LedGroups => Response::LedGroups(cluster.led_groups()),
            Request::Admin { id, request } => self.operations.follow(cluster, id, request),
            Request::Repair(request) => return self.repairs.serve(self.repair_source(), request),
            Request::Backup => self.begin_backup(),
            Request::CanExport(groups) => {
                let cluster = shared();
                return Serving::later(async move {
                    Response::Obstacles(cluster.export_obstacles(&groups).await)
                });
            }
            Request::Pause { millis } => {
                return Serving::later(pause(shared(), Duration::from_millis(millis.into())));
            }
            Request::Export(groups) => return Serving::later(self.begin_export(groups)),
            Request::EndDownload(download) => self.downloads.end(download),
            Request::Digest { group, server, id, request } => {
                Response::Digest(cluster.serve_digest(group, server, id, request))
            }
            Request::FetchChunk { download, chunk } => return self.downloads.fetch(download, chunk),
            Request::Bootstrap { .. } => {
                let state = BootstrapState::Created(cluster.context.initial_members.clone());
                Response::Bootstrap { state, clock_ms: env::unix_millis() }
            }
            Request::Join { new_member, clock_ms } => {
                let cluster = shared();
                return Serving::later(async move { cluster.serve_join(new_member, clock_ms).await });
            }
            Request::Versions(groups) => Response::Versions(cluster.context.versions.support(&groups)),

            Request::PromiseSkip { group, index, round } => {
                let cluster = shared();
                return self.repairs.read(move || Ok(cluster.promise_skip(group, index, round)));
            }
            Request::Locate { server, address } => {
                serve_locate(cluster.context.server, &cluster.context.metadata, server, &address)
            }
        })
    }
}

impl RpcService {
    pub(crate) fn new(cluster: &Arc<Cluster>, max_bytes: usize) -> Self {
        let (operations, downloads) = (RemoteOperations::default(), Arc::new(Downloads::new()));
        Self {
            cluster: Arc::clone(cluster),
            forwarder: Arc::new(Forwarder::new(&cluster.pool.for_forwarding())),
            operations,
            repairs: RepairService::new(Arc::clone(&downloads), max_bytes),
            downloads,
            max_bytes,
        }
    }

    /// Cancels all downloads, because the server is stopping.
    pub(crate) fn stop(&self) {
        self.downloads.end_all();
    }

    fn repair_source(&self) -> Option<RepairSource> {
        let (context, cluster) = (&self.cluster.context, Some(Arc::clone(&self.cluster)));
        Some(RepairSource { server: context.server, log: context.resources()?.log, cluster })
    }

    /// Starts the download of a backup of the whole cluster.
    fn begin_backup(&self) -> Response {
        let cluster = Arc::clone(&self.cluster);
        self.downloads.begin(self.max_bytes.saturating_sub(HEAD_BYTES), move |output| {
            cluster.write_backup(output).map(drop).map_err(|error| error.to_string())
        })
    }

    /// Copies the states of some groups, and starts their download.
    fn begin_export(&self, groups: Vec<GroupId>) -> impl Future<Output = Response> + use<> {
        let (cluster, downloads) = (Arc::clone(&self.cluster), Arc::clone(&self.downloads));
        let max_bytes = self.max_bytes.saturating_sub(HEAD_BYTES);
        async move {
            let exports = match cluster.export(&groups).await {
                Ok(exports) => exports,
                Err(reason) => return Response::Failed(reason),
            };
            let indexes = exports.indexes();
            let write =
                move |output: &mut dyn Write| exports.stream(output).map_err(|error| error.to_string());
            let response = downloads.begin(max_bytes, write);
            if let Response::Download(download) = response {
                Response::Exported { download, indexes }
            } else {
                response
            }
        }
    }
}

async fn pause(cluster: Arc<Cluster>, time: Duration) -> Response {
    Response::Committed(cluster.pause_replicas(time).await)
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
    // Without a leader, the refresh would wait for one, while another server may know it.
    if cluster.metadata_replica.node.status().core.leader.is_none() || !cluster.refresh().await {
        return Response::refused(Reason::NoLeader);
    }
    cluster.server_named(&server).map_or_else(|error| Response::Failed(error.to_string()), Response::Server)
}
