//! Dispatches the requests to a server that belongs to a cluster.

use std::{
    io::{self, Write},
    sync::{Arc, OnceLock},
};

use super::{
    admission::RequestKind,
    downloads::Downloads,
    group_service::{self, HEAD_BYTES},
    requests::{NextStep, Service},
};
use crate::{
    admin::LocalServer as _,
    client::{ConnectionPool, Forwarder},
    cluster::{ClusterAgent, RepairSource, serve_announce},
    consensus::StorageError,
    group::GroupId,
    health::Kind,
    node::{Outcome, internals::Completion},
    protocol::{AdminRequest, PeerRequest, Request, Response},
    replica::ServerContext,
    util::blocking_pool::BlockingPool,
};

/// Serves the requests of clients and of other servers.
pub(crate) struct RpcService {
    context: Arc<ServerContext>,
    /// Empty until the metadata and the main group run.
    pub(crate) cluster: OnceLock<Arc<ClusterAgent>>,
    forwarder: Arc<Forwarder>,

    downloads: Downloads,
    /// Uses the disk, because the threads of the connections must not block.
    disk_thread: Arc<BlockingPool>,
    /// The size of the largest response that a client accepts.
    max_bytes: usize,
}

impl Service for RpcService {
    fn knows_predecessors(&self) -> bool {
        self.context.metadata.has_synced()
    }

    fn members(&self) -> Vec<String> {
        self.context.metadata.latest_addresses().into_values().collect()
    }

    fn serve(&self, request: Request) -> NextStep {
        let (cluster, max_bytes) = (self.cluster.get().cloned(), self.max_bytes);
        // The log is taken only on the thread that reads it, because its last user closes it.
        let source =
            || RepairSource { context: Arc::clone(&self.context), cluster: self.cluster.get().cloned() };
        match (request, cluster) {
            // A server that has not started may be waiting for its repair, and the others may need its data for theirs.
            (Request::Peer(PeerRequest::Announce { server, address }), _) => {
                NextStep::Ready(serve_announce(&self.context, server, &address))
            }
            (Request::Peer(PeerRequest::Summaries(groups)), _) => {
                let source = source();
                self.on_disk_thread(move || source.summaries(&groups))
            }
            (Request::Peer(PeerRequest::Entries { group, first, last }), _) => {
                let source = source();
                self.on_disk_thread(move || {
                    source.entries(group, first, last, max_bytes.saturating_sub(HEAD_BYTES))
                })
            }
            (Request::Peer(PeerRequest::State { group, at_least, is_chosen }), _) => {
                let source = source();
                self.download(move |output| source.write_state(group, at_least, is_chosen, output))
            }
            (Request::Admin(AdminRequest::ServerStatus), None) => {
                let damage =
                    self.context.conditions.list().into_iter().find(|it| it.kind == Kind::DataDamaged);
                NextStep::Ready(Response::InProgress(
                    damage.map_or("it is still starting".to_owned(), |it| it.message),
                ))
            }
            (_, None) => NextStep::Ready(Response::NoReplica),
            (Request::Group { group, request }, Some(cluster)) => {
                group_service::serve(&cluster, group, request, Some(&self.forwarder), max_bytes)
            }
            (Request::Peer(PeerRequest::Forwarded { group, request }), Some(cluster)) => {
                group_service::serve(&cluster, group, request, None, max_bytes)
            }
            (Request::Admin(AdminRequest::Backup), Some(cluster)) => {
                self.download(move |output| cluster.write_backup(output).map(drop).map_err(io::Error::other))
            }
            (Request::Peer(PeerRequest::Export(groups)), Some(cluster)) => {
                self.download(move |output| cluster.write_exports(&groups, output))
            }
            (Request::Peer(PeerRequest::PromiseSkip { group, index, round }), Some(cluster)) => {
                self.on_disk_thread(move || Ok(cluster.promise_skip(group, index, round)))
            }
            (request @ Request::FindGroup { .. }, Some(cluster)) => {
                NextStep::queued((GroupId::METADATA, RequestKind::Lookup), 1, |_| async {
                    NextStep::Ready(cluster.serve(request).await)
                })
            }
            (request, Some(cluster)) => NextStep::later(cluster.serve(request)),
        }
    }
}

impl RpcService {
    pub(crate) fn new(context: &Arc<ServerContext>, pool: &ConnectionPool, max_bytes: usize) -> Self {
        Self {
            context: Arc::clone(context),
            cluster: OnceLock::new(),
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
        let (thread, (completion, ticket)) = (Arc::clone(&self.disk_thread), Completion::ticket());
        let respond = move || {
            let response = serve().unwrap_or_else(|error| Response::Failed(error.to_string()));
            completion.complete(Outcome::Applied(response));
        };
        NextStep::later(async move {
            // If no thread can be started, the completion is dropped, which ends the ticket.
            let _started = thread.run(Box::new(respond));
            ticket.await.applied().unwrap_or(Response::Unknown)
        })
    }
}
