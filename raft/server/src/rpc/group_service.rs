//! Serves group requests from the local replica, or forwards them if there is none.

#![expect(clippy::wildcard_enum_match_arm, reason = "only commands and reads contain application data")]

use std::{any::Any, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;

use super::{
    admission::{RequestKind, Throttle, lanes::Permit},
    forwarder::Forwarder,
    requests::{HEAD_BYTES, NextStep},
};
use crate::{
    client::ForwardedBatch,
    connection::ConnectionPool,
    consensus::{LogIndex, NodeId},
    env::Instant,
    group::GroupId,
    metadata::ServerId,
    node::{Outcome, Rejection, RejectionReason, UnknownReason, internals::HandleExt as _},
    protocol::{
        AWAIT_LEADER_TIMEOUT, BACKLOG_TIMEOUT, BATCH_BYTES, Batch, GroupRequest, NO_LEADER_TIMEOUT, Read,
        ReadReply, ReadResult, Reply, Response, Rpc as _, STALL_TIMEOUT, Topology, WATCH_TIMEOUT, reply_size,
        rpc,
    },
    replica::{MetadataCache, Position, ReadOptions, Replica, ReplicaRead, Replicas},
    sessions::{SessionRejection, SessionResponse},
    state::EncodingError,
    task::{timeout, until},
    util::oneshot,
};

/// The time limit for a batch of reads, which run back to back. The client must retry any remaining reads,
/// each as a separate request.
const BATCH_TIME: Duration = Duration::from_millis(5);

/// Serves a group request. `max_bytes` is the largest response size that the client accepts. `forwarder` is
/// `None` if the request has already been forwarded.
pub(super) fn serve(
    metadata: &Arc<MetadataCache>,
    replicas: &Arc<Replicas>,
    group: GroupId,
    request: GroupRequest,
    forwarder: Option<&Arc<Forwarder>>,
    max_bytes: usize,
) -> NextStep {
    let exists = |group| metadata.snapshot().groups.group(group).is_some();
    match (request, replicas.get(group)) {
        (GroupRequest::Topology, _) | (GroupRequest::AwaitLeader, None) => {
            NextStep::Ready(rpc::GetTopology::encode(Ok(topology(metadata, replicas, group))))
        }
        (GroupRequest::AwaitLeader, Some(replica)) => {
            let metadata = Arc::clone(metadata);
            let replicas = Arc::clone(replicas);
            NextStep::queued((group, RequestKind::Lookup), 1, move |_| async move {
                let is_confirmed = timeout(AWAIT_LEADER_TIMEOUT, replica.await_leader()).await;
                let mut topology = topology(&metadata, &replicas, group);
                // Claim leadership only if confirmed. For example, if this leader is shutting down, the
                // client must keep waiting for its successor.
                topology.leads &= is_confirmed == Some(true);
                NextStep::Ready(rpc::AwaitLeader::encode(Ok(topology)))
            })
        }
        (request @ (GroupRequest::Propose(_) | GroupRequest::Read { .. }), None) => {
            // Do not forward while shutting down, so that clients fail over to another server.
            match forwarder {
                Some(forwarder) if exists(group) && !replicas.is_stopping() => {
                    forward(Arc::clone(forwarder), group, request, max_bytes)
                }
                _ => NextStep::Ready(metadata.no_replica(group).into()),
            }
        }
        (GroupRequest::Propose(Batch(commands)), Some(replica)) => {
            let pool = forwarder.map(|forwarder| Arc::clone(&forwarder.pool));
            NextStep::queued((group, RequestKind::Command), commands.len(), move |permit| async move {
                NextStep::Ready(propose(&replica, pool.as_ref(), commands, &permit, max_bytes).await)
            })
        }
        // The state machine is stuck in a call, so fail fast instead of making each new read wait out the
        // timeout.
        (GroupRequest::Read { .. }, Some(replica)) if replica.time_in_call() >= STALL_TIMEOUT => {
            NextStep::Ready(Response::rejected(RejectionReason::ReadTimeout))
        }
        (GroupRequest::Read { reads: Batch(reads), consistency, in_background }, Some(replica)) => {
            let watch_time = if let [Read::Watch { .. }] = reads[..] { Some(WATCH_TIMEOUT) } else { None };
            let read = ReplicaRead::new(replica, ReadOptions { consistency, in_background }, watch_time);
            PendingRead { metadata: Arc::clone(metadata), max_bytes, reads, read }.queue()
        }
    }
}

/// Returns a group's routing information for clients.
pub(super) fn topology(metadata: &MetadataCache, replicas: &Replicas, group: GroupId) -> Topology {
    let has_synced = metadata.has_synced();
    let addresses = metadata.known_addresses();
    let address = |node: NodeId| addresses.get(&ServerId::of(node)).cloned();
    let members: Vec<_> = addresses.values().cloned().collect();
    let hosts = match metadata.snapshot().groups.group(group) {
        Some(placement) => placement.replicas().filter_map(address).collect(),
        None => members.clone(),
    };
    let replica = replicas.running(group);
    let leader = replica.as_ref().and_then(|replica| replica.node.status().core.leader);
    let leads = replica.as_ref().is_some_and(|replica| leader == Some(replica.id()));
    Topology {
        members,
        has_synced,
        replicas: hosts,
        leader: leader.and_then(address),
        has_replica: replica.is_some(),
        leads,
    }
}

/// Proposes all commands at once, unless the batch exceeds the maximum window size. In that case it is
/// proposed in parts, and no later request in the lane starts until this one completes.
async fn propose(
    replica: &Arc<Replica>,
    pool: Option<&Arc<ConnectionPool>>,
    mut commands: Vec<Bytes>,
    permit: &Arc<Permit>,
    max_bytes: usize,
) -> Response {
    use RejectionReason::{UnknownCommand, VersionPending};
    let count = commands.len();
    let out_of_order = Some(SessionResponse::Rejected(SessionRejection::OutOfOrder));
    let mut replies = Vec::new();
    while !commands.is_empty() {
        let rest = commands.split_off(commands.len().min(permit.control.max_commands));
        let part = std::mem::replace(&mut commands, rest);
        let first = Position::of(&part);
        // An unsupported command is still rejected, so that the client learns of all of them in one round trip.
        if first.is_some_and(|first| replica.gaps.on_batch(first)) && replica.supports(&part) {
            replies.resize(count, out_of_order);
            break;
        }
        let outcome = propose_part(replica, pool, part, permit, max_bytes).await;
        let mut is_gap = false;
        if let Outcome::Rejected(Rejection { reason: UnknownCommand | VersionPending, .. }) = outcome
            && let Some(first) = first
        {
            replica.gaps.on_rejected(first);
            is_gap = true;
        }
        match replica.metadata.result_of(outcome).unwrap_or_else(Into::into) {
            Response::Applied(mut part) => replies.append(&mut part),
            failure if replies.is_empty() => return failure,
            // The client resends the rest, and then gets the rejection. Missing replies would leave it in doubt.
            _ if is_gap => {
                replies.resize(count, out_of_order);
                break;
            }
            _ => break,
        }
    }
    rpc::Propose::encode(Ok(replies))
}

/// Proposes commands as one batch. With a `pool`, a follower asks the leader why it rejects them.
async fn propose_part(
    replica: &Arc<Replica>,
    pool: Option<&Arc<ConnectionPool>>,
    commands: Vec<Bytes>,
    permit: &Arc<Permit>,
    max_bytes: usize,
) -> Outcome<Response> {
    let forwarded = pool.and_then(|pool| ForwardedBatch::of(replica, pool, &commands));
    let (sender, outcome) = oneshot::channel();
    let permit = Arc::clone(permit);
    replica.propose(commands).on_done(move |outcome| {
        sender.send(outcome.map(|replies| charge(Response::Applied(replies), permit, max_bytes)));
    });
    let mut outcome = outcome.await.unwrap_or(Outcome::Unknown(UnknownReason::Stopped));
    if let Outcome::Rejected(rejection) = &mut outcome
        && let Some(forwarded) = forwarded.filter(|forwarded| forwarded.lacks_reason(*rejection))
    {
        rejection.reason = forwarded.ask_for_reason().await;
    }
    outcome
}

/// A batch of reads, or a watch. Each check of the state waits for its own permit.
struct PendingRead {
    metadata: Arc<MetadataCache>,
    max_bytes: usize,
    reads: Vec<Read>,
    read: ReplicaRead,
}

impl PendingRead {
    fn queue(self) -> NextStep {
        let kind = if self.read.is_watch() { RequestKind::Watch } else { RequestKind::Read };
        let queued = Instant::now();
        let replica = Arc::clone(&self.read.replica);
        let count = self.reads.len();
        NextStep::queued((replica.group, kind), count, move |permit| async move {
            let next = self.check(&replica, permit).await;
            // Watches are rechecked after every state change, which should not count as client queries.
            if kind == RequestKind::Read {
                let (outcome, count) = match &next {
                    NextStep::Ready(Response::Read(reply)) => (Outcome::Applied(()), reply.results.len()),
                    _ => (Outcome::rejected(RejectionReason::Busy, None), count),
                };
                replica.node.record_queries(&outcome, queued.elapsed(), count);
            }
            next
        })
    }

    async fn check(mut self, replica: &Replica, permit: Arc<Permit>) -> NextStep {
        if permit.is_expired {
            return NextStep::Ready(busy(&permit));
        }
        let max_bytes = self.max_bytes.saturating_sub(HEAD_BYTES);
        let reads: Vec<_> =
            self.reads.iter().map(|read| replica.evaluator(read.clone(), max_bytes)).collect();
        // The replica's queues get a weak reference. If the connection closes, the bytes of the reads are freed
        // together with their permit.
        let request = Arc::new((reads, Arc::clone(&permit)));
        let queued = Arc::downgrade(&request);
        let begun = Instant::now();
        let run = move |state: &dyn Any| {
            let is_due = |permit: &Permit| permit.is_first || begun.elapsed() < BACKLOG_TIMEOUT;
            match queued.upgrade().as_deref() {
                Some((reads, permit)) if permit.begin_read() && is_due(permit) => {
                    evaluate(reads, state, permit, max_bytes)
                }
                _ => Vec::new(),
            }
        };
        let cancelled = cancel_if_late(replica, self.read.options, &permit);
        let Some(outcome) = until(cancelled, self.read.check(run)).await else {
            return NextStep::Ready(Response::rejected(RejectionReason::ReadTimeout));
        };
        let results = match self.metadata.result_of(outcome) {
            Ok(results) => results.unwrap_or_else(|failure| vec![failure.into()]),
            Err(error) => return NextStep::Ready(error.into()),
        };
        match results[..] {
            [] => NextStep::Ready(busy(&permit)),
            [ReadResult::Unchanged] if self.read.is_watch() => {
                NextStep::Waiting(Box::pin(self.await_change()))
            }
            _ => self.answer(results),
        }
    }

    async fn await_change(mut self) -> NextStep {
        match self.read.await_change().await {
            Ok(true) => self.queue(),
            Ok(false) => self.answer(vec![ReadResult::Unchanged]),
            Err(reason) => NextStep::Ready(Response::rejected(reason)),
        }
    }

    fn answer(&self, results: Vec<ReadResult>) -> NextStep {
        NextStep::Ready(rpc::ReadState::encode(Ok(ReadReply { results, index: self.read.index() })))
    }
}

/// Returns a future that cancels the read and completes if the read does not start in time. No timer is
/// needed, because the connection polls its requests on every tick.
fn cancel_if_late(replica: &Replica, options: ReadOptions, permit: &Permit) -> impl Future<Output = ()> {
    let begun = Instant::now();
    // The start of the timeout, and the replica's applied index at that time.
    let mut since = begun;
    let mut applied_before = LogIndex::ZERO;
    // The commit index shortly after the read arrived. The read waits for these entries to be applied.
    let mut backlog = None;
    let mut is_late = move || {
        if options.needs_leader() && begun.elapsed() >= NO_LEADER_TIMEOUT {
            let core = replica.node.status().core;
            let applied = replica.node.last_applied();
            let Some(leader) = core.leader else { return true };
            // On the leader, restart the timeout whenever more of the backlog has been applied. Expensive
            // commands are just as slow on other servers, so if the leader gave up too, no read would ever
            // succeed.
            let backlog = *backlog.get_or_insert(core.hard_state.commit);
            if leader == core.id && applied_before < applied.min(backlog) {
                since = Instant::now();
                applied_before = applied;
            }
        }
        // Also count how long the current state machine call has run, because the read may already have been
        // waiting for that call while queued in its lane.
        since.elapsed().max(replica.time_in_call()) >= STALL_TIMEOUT
    };
    poll_fn(move |_| if is_late() && permit.cancel() { Poll::Ready(()) } else { Poll::Pending })
}

/// Evaluates reads in order until the time or size limit is reached, and returns their results.
fn evaluate(
    reads: &[impl Fn(&dyn Any) -> ReadResult],
    state: &dyn Any,
    permit: &Permit,
    max: usize,
) -> Vec<ReadResult> {
    let begin = Instant::now();
    let mut results = Vec::with_capacity(reads.len());
    let mut bytes = 0;
    for read in reads {
        let result = read(state);
        bytes += result.size() + HEAD_BYTES;
        if (bytes > max && !results.is_empty()) || !permit.charge_reply(result.size()) {
            break;
        }
        results.push(result);
        if bytes >= BATCH_BYTES || begin.elapsed() >= BATCH_TIME {
            break;
        }
    }
    results
}

/// Forwards commands or reads to a replica on another server.
fn forward(forwarder: Arc<Forwarder>, group: GroupId, request: GroupRequest, max_bytes: usize) -> NextStep {
    let (kind, count) = match &request {
        _ if request.is_watch() => (RequestKind::ForwardedWatch, 1),
        GroupRequest::Read { reads, .. } => (RequestKind::Read, reads.0.len()),
        GroupRequest::Propose(commands) => (RequestKind::Command, commands.0.len()),
        _ => (RequestKind::Control, 1),
    };
    NextStep::queued((group, kind), count, move |permit| async move {
        if kind == RequestKind::Read && (permit.is_expired || !permit.begin_read()) {
            return NextStep::Ready(busy(&permit));
        }
        let (sender, response) = oneshot::channel();
        forwarder.forward(group, request, move |response| sender.send(charge(response, permit, max_bytes)));
        NextStep::Ready(response.await.unwrap_or(Response::Unknown))
    })
}

/// Charges the application data in a response, dropping whatever exceeds the message size limit or the client
/// memory budget.
///
/// Call this on the thread that produces the response, because the connection may not collect it until much
/// later if its client is not reading. The permit is consumed, because the connection must hold the last
/// reference in order to notice when the charges are released.
#[expect(clippy::needless_pass_by_value, reason = "the permit must be dropped before the response is sent")]
fn charge(mut response: Response, permit: Arc<Permit>, max_bytes: usize) -> Response {
    let max = max_bytes.saturating_sub(HEAD_BYTES);
    match &mut response {
        Response::Applied(replies) => {
            for reply in replies {
                let bytes = reply_size(reply.as_ref());
                if bytes > max {
                    let reason = EncodingError::TooLarge { max }.to_string();
                    *reply = Some(SessionResponse::Applied(Reply::NotEncoded(reason)));
                } else if !permit.charge_reply(bytes) {
                    // The client retries the command and gets the reply cached in its session.
                    permit.control.count(Throttle::ReplyDropped);
                    *reply = None;
                }
            }
        }
        Response::Read(ReadReply { results, .. })
            if !permit.charge_reply(results.iter().map(ReadResult::size).sum()) =>
        {
            return busy(&permit);
        }
        _ => {}
    }
    response
}

fn busy(permit: &Permit) -> Response {
    permit.control.count(Throttle::Rejected);
    Response::rejected(RejectionReason::Busy)
}
