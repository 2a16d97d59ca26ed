//! Serves the requests to a group, with its replica on this server, or else by forwarding them.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;

use super::requests::{RequestKind, Serving};
use crate::{
    client::Forwarder,
    cluster::Cluster,
    consensus::NodeId,
    env::Instant,
    group::GroupId,
    protocol::{GroupRequest, Read, ReadResult, Reason, Reply, Response, to_json},
    replica::{ReadOptions, ReadStart, Replica},
    sessions::SessionResponse,
    task::until,
};

/// The maximum number of bytes in a response besides the user's data.
pub(super) const HEAD_BYTES: usize = 64;

/// A read is refused if the state machine has not begun it after this time, so that the client can try another server.
/// This one may be cut off, or its state machine may hang. A read that has begun has no timeout.
const READ_START_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves a request to a group. `max_bytes` is the size of the largest response that the client accepts. There is no
/// `forwarder` for a request that was forwarded already.
pub(super) fn serve(
    cluster: &Arc<Cluster>,
    group: GroupId,
    request: GroupRequest,
    forwarder: Option<&Forwarder>,
    max_bytes: usize,
) -> Serving {
    let service = |replica| GroupService { cluster: Arc::clone(cluster), replica, max_bytes };
    let exists = |group| cluster.context.metadata.read().groups.group(group).is_some();
    let kind = match &request {
        GroupRequest::Read { read: Read::Query(_), .. } => RequestKind::Read,
        GroupRequest::Read { read: Read::Watch { .. }, .. } => RequestKind::Watch,
        GroupRequest::Read { read: Read::State, .. } => RequestKind::Bulk,
        GroupRequest::Propose(_)
        | GroupRequest::Routing
        | GroupRequest::TransferLeader { .. }
        | GroupRequest::Skip { .. }
        | GroupRequest::Report => RequestKind::Command,
    };
    match (request, cluster.replica(group)) {
        (GroupRequest::Routing, _) => Serving::Ready(Response::Routing(cluster.routing(group))),
        (request @ (GroupRequest::Propose(_) | GroupRequest::Read { .. }), None) => {
            match forwarder.filter(|_| exists(group)) {
                Some(forwarder) => Serving::later(kind, forwarder.forward(group, request)),
                None => Serving::Ready(cluster.no_replica(group)),
            }
        }
        (_, None) => Serving::Ready(cluster.no_replica(group)),
        (GroupRequest::Propose(command), Some(replica)) => {
            Serving::later(kind, service(replica).propose(command))
        }
        (GroupRequest::Read { read, consistency, in_background }, Some(replica)) => {
            Serving::later(kind, service(replica).read(read, ReadOptions { consistency, in_background }))
        }
        (GroupRequest::TransferLeader { to }, Some(replica)) => {
            let cluster = Arc::clone(cluster);
            Serving::later(kind, async move { cluster.transfer_from(replica, NodeId(to)).await })
        }
        (GroupRequest::Skip { index, without }, Some(replica)) => {
            let cluster = Arc::clone(cluster);
            Serving::later(kind, async move { cluster.decide_skip(replica, index, without).await })
        }
        (GroupRequest::Report, Some(replica)) => {
            Serving::Ready(Response::Report(to_json(&cluster.replica_report(&replica))))
        }
    }
}

/// Serves one request with a replica.
struct GroupService {
    cluster: Arc<Cluster>,
    replica: Arc<Replica>,
    max_bytes: usize,
}

impl GroupService {
    async fn propose(self, command: Bytes) -> Response {
        self.cluster.response_of(self.replica.propose(command).await, |mut response| {
            if let SessionResponse::Applied(Reply::User(reply)) = &response
                && let Err(error) = self.check_size(reply)
            {
                response = SessionResponse::Applied(Reply::NotEncoded(error));
            }
            Response::Applied(response)
        })
    }

    async fn read(self, read: Read, options: ReadOptions) -> Response {
        let (start, deadline) = (Arc::<ReadStart>::default(), Instant::now() + READ_START_TIMEOUT);
        // This needs no timer, because the connection polls all reads in each tick.
        let cancelled = poll_fn(|_| {
            if Instant::now() >= deadline && start.cancel() { Poll::Ready(()) } else { Poll::Pending }
        });
        let Some(outcome) = until(cancelled, self.replica.serve(read, options, Arc::clone(&start))).await
        else {
            return Response::refused(Reason::ReadTimeout);
        };
        self.cluster.response_of(outcome, |(mut result, index)| {
            if let ReadResult::Value(value) = &result
                && let Err(error) = self.check_size(value)
            {
                result = ReadResult::Failed(error);
            }
            Response::Read { result, index }
        })
    }

    /// Checks that the user's data fit into a message.
    fn check_size(&self, data: &[u8]) -> Result<(), String> {
        let (size, max_bytes) = (data.len(), self.max_bytes);
        if size <= max_bytes.saturating_sub(HEAD_BYTES) {
            return Ok(());
        }
        Err(format!(
            "the answer has {size} bytes, and messages have {max_bytes} at most: ask for less (`Replicated::query`)"
        ))
    }
}
