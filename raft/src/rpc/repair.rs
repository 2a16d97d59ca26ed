//! Serves the requests of servers that [repair](crate::repair) their logs.

use std::{
    io::Write,
    sync::{Arc, Weak},
};

use super::{
    downloads::Downloads,
    group_service::HEAD_BYTES,
    requests::{Service, Serving},
};
use crate::{
    cluster::{RepairSource, serve_locate},
    consensus::{NodeId, StorageError},
    env::sync::Mutex,
    protocol::{Reason, RepairRequest, Request, Response},
    replica::MetadataCache,
    runtime::{Completion, Outcome},
    util::blocking_pool::BlockingPool,
};

/// Reads the disk on a thread of its own, because the threads of the connections must not block.
pub(super) struct RepairService {
    thread: Arc<BlockingPool>,
    downloads: Arc<Downloads>,
    max_bytes: usize,
}

impl RepairService {
    pub(super) fn new(downloads: Arc<Downloads>, max_bytes: usize) -> Self {
        let thread = BlockingPool::new("quorate-repair-source".to_owned(), 1);
        Self { thread, downloads, max_bytes: max_bytes.saturating_sub(HEAD_BYTES) }
    }

    /// `source` is `None` if the server has stopped.
    pub(super) fn serve(&self, source: Option<RepairSource>, request: RepairRequest) -> Serving {
        let (Some(source), max_bytes) = (source, self.max_bytes) else {
            return Serving::Ready(Response::refused(Reason::Stopped));
        };
        match request {
            RepairRequest::Summaries(groups) => self.read(move || source.summaries(&groups)),
            RepairRequest::Entries { group, first, last } => {
                self.read(move || source.entries(group, first, last, max_bytes))
            }
            RepairRequest::State { group, at_least, is_chosen } => {
                let write =
                    move |output: &mut dyn Write| source.write_state(group, at_least, is_chosen, output);
                Serving::Ready(self.downloads.begin(max_bytes, write))
            }
        }
    }

    pub(super) fn read(
        &self,
        read: impl FnOnce() -> Result<Response, StorageError> + Send + 'static,
    ) -> Serving {
        let (thread, (completion, ticket)) = (Arc::clone(&self.thread), Completion::ticket());
        let respond = move || {
            let response = read().unwrap_or_else(|error| Response::Failed(error.to_string()));
            completion.complete(Outcome::Applied(response));
        };
        Serving::later(async move {
            // If no thread can be started, the completion is dropped, which ends the ticket.
            let _started = thread.run(Box::new(respond));
            ticket.await.applied().unwrap_or(Response::Unknown)
        })
    }
}

/// The service of a server that cannot start until its metadata and its main group are repaired. The others may need its data for their own
/// repairs.
pub(crate) struct DamagedService {
    service: RepairService,
    server: NodeId,
    /// Weak, because the metadata refer to the transport, which owns this service.
    metadata: Weak<MetadataCache>,
    /// `None` after the end, so that a connection does not keep the log open.
    source: Mutex<Option<RepairSource>>,
    /// What the server waits for.
    pub(crate) obstacle: Mutex<String>,
}

impl DamagedService {
    pub(crate) fn new(source: RepairSource, metadata: Weak<MetadataCache>, max_bytes: usize) -> Self {
        let service = RepairService::new(Arc::new(Downloads::new()), max_bytes);
        Self {
            service,
            server: source.server,
            metadata,
            source: Mutex::new(Some(source)),
            obstacle: Mutex::default(),
        }
    }

    pub(crate) fn stop(&self) {
        *self.source.lock() = None;
        self.service.downloads.end_all();
    }
}

impl Service for DamagedService {
    fn knows_predecessors(&self) -> bool {
        false
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "all other requests need a running server")]
    fn serve(&self, request: Request) -> Serving {
        match request {
            Request::Repair(request) => self.service.serve(self.source.lock().clone(), request),
            Request::FetchChunk { download, chunk } => self.service.downloads.fetch(download, chunk),
            Request::EndDownload(download) => Serving::Ready(self.service.downloads.end(download)),
            Request::Locate { server, address } => Serving::Ready(match self.metadata.upgrade() {
                Some(metadata) => serve_locate(self.server, &metadata, server, &address),
                None => Response::refused(Reason::Stopped),
            }),
            Request::Report => Serving::Ready(Response::InProgress(self.obstacle.lock().clone())),
            _ => Serving::Ready(Response::refused(Reason::NoReplica)),
        }
    }
}
