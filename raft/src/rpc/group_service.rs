//! Serves the requests to a group, with its replica on this server, or else by forwarding them.

use std::{any::Any, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;

use super::{
    admission::Throttle,
    lanes::{Permit, RequestKind},
    requests::Serving,
};
use crate::{
    client::Forwarder,
    cluster::Cluster,
    consensus::NodeId,
    env::Instant,
    group::GroupId,
    protocol::{GroupRequest, Read, ReadResult, Reason, Reply, Response, to_json},
    replica::{NextChange, ReadOptions, Replica},
    runtime::{Completion, Consistency, Outcome, Ticket},
    sessions::SessionResponse,
    task::{timeout, until},
    typed::EncodingError,
};

/// The maximum number of bytes in a response besides the user's data.
pub(super) const HEAD_BYTES: usize = 64;

/// A read is refused if the state machine has not begun it after this time, so that the client can try another server.
/// This one may be cut off, or its state machine may hang. A read that has begun has no timeout.
const READ_START_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest time for which a server holds back its response to [`GroupRequest::AwaitLeader`].
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves a request to a group. `max_bytes` is the size of the largest response that the client accepts. There is no
/// `forwarder` for a request that was forwarded already.
pub(super) fn serve(
    cluster: &Arc<Cluster>,
    group: GroupId,
    request: GroupRequest,
    forwarder: Option<&Arc<Forwarder>>,
    max_bytes: usize,
) -> Serving {
    let service = |replica| GroupService { cluster: Arc::clone(cluster), replica, max_bytes };
    let exists = |group| cluster.context.metadata.read().groups.group(group).is_some();
    match (request, cluster.replica(group)) {
        (GroupRequest::Routing, _) | (GroupRequest::AwaitLeader, None) => {
            Serving::Ready(Response::Routing(cluster.routing(group)))
        }
        (GroupRequest::AwaitLeader, Some(replica)) => {
            let cluster = Arc::clone(cluster);
            Serving::queued((group, RequestKind::Lookup), move |_| async move {
                let _confirmed = timeout(LEADER_TIMEOUT, replica.read_barrier()).await;
                Serving::Ready(Response::Routing(cluster.routing(group)))
            })
        }
        (request @ (GroupRequest::Propose(_) | GroupRequest::Read { .. }), None) => {
            // A server that is stopping forwards nothing, so that its clients go to another one.
            match forwarder.filter(|_| exists(group) && !cluster.context.is_stopping()) {
                Some(forwarder) => forward(Arc::clone(forwarder), group, request, max_bytes),
                None => Serving::Ready(cluster.no_replica(group)),
            }
        }
        (_, None) => Serving::Ready(cluster.no_replica(group)),
        (GroupRequest::Propose(command), Some(replica)) => Serving::queued((group, RequestKind::Command), {
            let service = service(replica);
            |permit| service.propose(command, permit)
        }),
        (GroupRequest::Read { read, consistency, in_background }, Some(replica)) => {
            let (options, watch_end) =
                (ReadOptions { consistency, in_background }, Instant::now() + Read::WATCH_TIMEOUT);
            PendingRead { service: service(replica), read, options, watch_end }.queue()
        }
        (GroupRequest::TransferLeader { to }, Some(replica)) => {
            let cluster = Arc::clone(cluster);
            Serving::later(async move { cluster.transfer_from(replica, NodeId(to)).await })
        }
        (GroupRequest::Skip { index, without }, Some(replica)) => {
            let cluster = Arc::clone(cluster);
            Serving::later(async move { cluster.decide_skip(replica, index, without).await })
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

/// A read between its attempts.
struct PendingRead {
    service: GroupService,
    read: Read,
    options: ReadOptions,
    /// When a watch is answered although nothing has changed.
    watch_end: Instant,
}

impl GroupService {
    async fn propose(self, command: Bytes, permit: Arc<Permit>) -> Serving {
        let outcome =
            charged(self.replica.propose(command), Response::Applied, &permit, self.max_bytes).await;
        let response = self.cluster.response_of(outcome, |response| unknown_if_dropped(response, &permit));
        if self.replica.node.is_congested() {
            permit.on_congestion();
        }
        respond(response, &permit)
    }
}

impl PendingRead {
    fn queue(self) -> Serving {
        let kind = match self.read {
            Read::Query(_) => RequestKind::Query,
            Read::Watch { .. } => RequestKind::Watch,
            Read::State => RequestKind::State,
        };
        Serving::queued((self.service.replica.group, kind), |permit| self.attempt(permit))
    }

    async fn attempt(mut self, permit: Arc<Permit>) -> Serving {
        let GroupService { cluster, replica, max_bytes } = &self.service;
        let (watcher, change) = matches!(self.read, Read::Watch { .. }).then(NextChange::new).unzip();
        // If the connection is closed meanwhile, the read does not run.
        let (own, max_bytes) = (Arc::downgrade(&permit), *max_bytes);
        let evaluate = replica.evaluator(self.read.clone(), max_bytes.saturating_sub(HEAD_BYTES));
        let run = move |state: &dyn Any| {
            let permit = own.upgrade()?;
            let result = permit.read(|| evaluate(state))?;
            charge(Response::Read { result, index: 0 }, &permit, max_bytes)
        };
        let deadline = Instant::now() + READ_START_TIMEOUT;
        // This needs no timer, because the connection polls all reads in each tick.
        let cancelled = poll_fn(|_| {
            if Instant::now() >= deadline && permit.cancel() { Poll::Ready(()) } else { Poll::Pending }
        });
        let Some(outcome) = until(cancelled, replica.run_read(self.options, watcher, run)).await else {
            return Serving::Ready(Response::refused(Reason::ReadTimeout));
        };
        if replica.node.is_congested() {
            permit.on_congestion();
        }
        // The state was current enough, and it never goes back.
        self.options.consistency = Consistency::Local;
        let result = match (outcome, change) {
            (
                Outcome::Applied(Ok(Some(Response::Read { result: ReadResult::Unchanged, .. }))),
                Some(change),
            ) => {
                return Serving::Waiting(Box::pin(self.await_change(change)));
            }
            (Outcome::Applied(Ok(Some(Response::Read { result, .. }))), _) => result,
            (Outcome::Applied(Ok(_)), _) => {
                permit.on_throttled(Throttle::Deferred);
                return self.queue();
            }
            (Outcome::Applied(Err(failure)), _) => failure.into(),
            (refused, _) => return respond(cluster.response_of(refused, |_| Response::Unknown), &permit),
        };
        self.answer(result)
    }

    async fn await_change(self, change: NextChange) -> Serving {
        match timeout(self.watch_end - Instant::now(), change.wait()).await {
            Some(Outcome::Applied(())) => self.queue(),
            Some(refused) => {
                Serving::Ready(self.service.cluster.response_of(refused, |()| Response::Unknown))
            }
            None => self.answer(ReadResult::Unchanged),
        }
    }

    fn answer(&self, result: ReadResult) -> Serving {
        Serving::Ready(Response::Read { result, index: self.service.replica.node.last_applied().0 })
    }
}

/// Serves a command or a read with the replica on another server.
fn forward(forwarder: Arc<Forwarder>, group: GroupId, request: GroupRequest, max_bytes: usize) -> Serving {
    let kind = match &request {
        GroupRequest::Read { read: Read::Query(_), .. } => RequestKind::Query,
        GroupRequest::Read { read: Read::Watch { .. }, .. } => RequestKind::ForwardedWatch,
        GroupRequest::Read { read: Read::State, .. } => RequestKind::State,
        GroupRequest::Propose(_)
        | GroupRequest::Routing
        | GroupRequest::AwaitLeader
        | GroupRequest::TransferLeader { .. }
        | GroupRequest::Skip { .. }
        | GroupRequest::Report => RequestKind::Command,
    };
    Serving::queued((group, kind), move |permit| async move {
        let sent = forwarder.forward(group, request.clone());
        match charged(sent, |response| response, &permit, max_bytes).await.applied() {
            Some(None) if kind.is_read() => {
                permit.on_throttled(Throttle::Deferred);
                forward(forwarder, group, request, max_bytes)
            }
            Some(response) => respond(unknown_if_dropped(response, &permit), &permit),
            None => Serving::Ready(Response::Unknown),
        }
    })
}

/// Returns a ticket for the response that `convert` makes of a result, which is `None` if it does not fit into the budget.
///
/// The thread that produces the result charges it. The connection may take it much later, if its client does not read.
fn charged<T: 'static>(
    ticket: Ticket<T>,
    convert: fn(T) -> Response,
    permit: &Arc<Permit>,
    max_bytes: usize,
) -> Ticket<Option<Response>> {
    let ((mut completion, charged), permit) = (Completion::ticket(), Arc::clone(permit));
    completion.mark_in_doubt();
    ticket.on_done(move |outcome| {
        let outcome = outcome.map(|result| charge(convert(result), &permit, max_bytes));
        // The connection must hold the last reference, so that it notices when the charges are released.
        drop(permit);
        completion.complete(outcome);
    });
    charged
}

/// Charges the user's data in a response, or replaces them with an error if they do not fit into a message. Returns `None` if
/// they do not fit into the budget.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other response contains data of the user")]
fn charge(response: Response, permit: &Permit, max_bytes: usize) -> Option<Response> {
    let max = max_bytes.saturating_sub(HEAD_BYTES);
    let too_large = || EncodingError::TooLarge { max }.to_string();
    let (bytes, response) = match response {
        Response::Applied(SessionResponse::Applied(Reply::User(reply))) if reply.len() > max => {
            (0, Response::Applied(SessionResponse::Applied(Reply::NotEncoded(too_large()))))
        }
        Response::Read { result: ReadResult::Value(value), index } if value.len() > max => {
            (0, Response::Read { result: ReadResult::Failed(too_large()), index })
        }
        Response::Applied(SessionResponse::Applied(Reply::User(ref reply))) => (reply.len(), response),
        Response::Read { result: ReadResult::Value(ref value), .. } => (value.len(), response),
        _ => (0, response),
    };
    permit.charge_reply(bytes).then_some(response)
}

/// If the reply to a command was dropped, has the client send the command again. Its session then returns the stored reply.
fn unknown_if_dropped(response: Option<Response>, permit: &Permit) -> Response {
    response.unwrap_or_else(|| {
        permit.on_throttled(Throttle::ReplyDropped);
        Response::Unknown
    })
}

/// Ends a request. A refusal because of overload narrows the window of its lane.
fn respond(response: Response, permit: &Permit) -> Serving {
    if matches!(response, Response::Refused { reason: Reason::Busy | Reason::RefusedByLeader, .. }) {
        permit.on_congestion();
    }
    Serving::Ready(response)
}
