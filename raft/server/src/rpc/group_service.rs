//! Serves the requests to a group, with its replica on this server, or else by forwarding them.

#![expect(clippy::wildcard_enum_match_arm, reason = "only commands and reads contain data of the user")]

use std::{
    any::Any,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use bytes::Bytes;

use super::{
    admission::{Permit, RequestKind, Throttle},
    requests::NextStep,
};
use crate::{
    client::Forwarder,
    consensus::LogIndex,
    env::Instant,
    group::GroupId,
    node::{Completion, Consistency, Outcome, RejectionReason, Ticket, internals::HandleExt as _},
    protocol::{
        BATCH_BYTES, Batch, GroupRequest, Read, ReadResult, Reply, Response, STALL_TIMEOUT, reply_size,
    },
    replica::{NextChange, ReadFailure, ReadOptions, Replica, Replicas},
    sessions::SessionResponse,
    state::EncodingError,
    task::{timeout, until},
};

/// The maximum number of bytes in a response besides the user's data.
pub(super) const HEAD_BYTES: usize = 64;

/// A read that needs a leader is refused after this time already if the replica knows none. So the reads
/// leave a leader that is cut off when it steps down, which is about when the others elect the next one.
const NO_LEADER_TIMEOUT: Duration = Duration::from_millis(200);

/// A read that has begun behind others of its connection is refused as busy if the state machine gets to it
/// only after this time. Otherwise a window of slow reads could keep the reads of all other connections until
/// their timeouts.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);

/// The reads of a batch run one after the other without a break. After this time, the client must send the
/// rest again, each in a request of its own.
const BATCH_TIME: Duration = Duration::from_millis(5);

/// The longest time for which a server holds back its response to [`GroupRequest::AwaitLeader`].
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves a request to a group. `max_bytes` is the size of the largest response that the client accepts.
/// There is no `forwarder` for a request that was forwarded already.
pub(super) fn serve(
    replicas: &Arc<Replicas>,
    group: GroupId,
    request: GroupRequest,
    forwarder: Option<&Arc<Forwarder>>,
    max_bytes: usize,
) -> NextStep {
    let exists = |group| replicas.metadata.snapshot().groups.group(group).is_some();
    match (request, replicas.get(group)) {
        (GroupRequest::Topology, _) | (GroupRequest::AwaitLeader, None) => {
            NextStep::Ready(Response::Topology(replicas.topology(group)))
        }
        (GroupRequest::AwaitLeader, Some(replica)) => {
            let replicas = Arc::clone(replicas);
            NextStep::queued((group, RequestKind::Lookup), 1, move |_| async move {
                let outcome = timeout(LEADER_TIMEOUT, replica.await_leader()).await;
                let mut topology = replicas.topology(group);
                // For example, a leader that is stopping must not end the client's wait for its successor.
                topology.leads &= outcome == Some(Outcome::Applied(()));
                NextStep::Ready(Response::Topology(topology))
            })
        }
        (request @ (GroupRequest::Propose(_) | GroupRequest::Read { .. }), None) => {
            // A server that is stopping forwards nothing, so that its clients go to another one.
            match forwarder {
                Some(forwarder) if exists(group) && !replicas.is_stopping() => {
                    forward(Arc::clone(forwarder), group, request, max_bytes)
                }
                _ => NextStep::Ready(replicas.metadata.no_replica(group).into()),
            }
        }

        (GroupRequest::Propose(Batch(commands)), Some(replica)) => {
            let replicas = Arc::clone(replicas);
            NextStep::queued((group, RequestKind::Command), commands.len(), move |permit| async move {
                NextStep::Ready(propose(&replicas, &replica, commands, &permit, max_bytes).await)
            })
        }
        // If earlier reads have waited for the same call, each further one need not wait as long again.
        (GroupRequest::Read { .. }, Some(replica)) if replica.time_in_call() >= STALL_TIMEOUT => {
            NextStep::Ready(Response::rejected(RejectionReason::ReadTimeout))
        }
        (GroupRequest::Read { reads: Batch(reads), consistency, in_background }, Some(replica)) => {
            let is_watch = matches!(reads[..], [Read::Watch { .. }]);
            let watch_end = is_watch.then(|| Instant::now() + Read::WATCH_TIMEOUT);
            let options = ReadOptions { consistency, in_background };
            PendingRead { replicas: Arc::clone(replicas), replica, max_bytes, reads, options, watch_end }
                .queue()
        }
    }
}

/// A batch of reads, or a watch between its checks.
struct PendingRead {
    replicas: Arc<Replicas>,
    replica: Arc<Replica>,
    max_bytes: usize,
    reads: Vec<Read>,
    options: ReadOptions,
    /// If this is a watch, when it is answered although nothing has changed.
    watch_end: Option<Instant>,
}

/// Proposes the commands at once, unless the widest window is smaller than their batch. Then no later request
/// of the lane begins before this one has ended.
async fn propose(
    replicas: &Replicas,
    replica: &Replica,
    mut commands: Vec<Bytes>,
    permit: &Arc<Permit>,
    max_bytes: usize,
) -> Response {
    let mut replies = Vec::new();
    while !commands.is_empty() {
        let rest = commands.split_off(commands.len().min(permit.control.max_commands));
        let ticket = replica.propose(std::mem::replace(&mut commands, rest));
        let outcome = charged(ticket, Response::Applied, permit, max_bytes).await;
        match replicas.metadata.result_of(outcome).unwrap_or_else(Into::into) {
            Response::Applied(mut part) => replies.append(&mut part),
            failure if replies.is_empty() => return failure,
            _ => break,
        }
    }
    Response::Applied(replies)
}

impl PendingRead {
    fn queue(self) -> NextStep {
        let kind = if self.watch_end.is_some() { RequestKind::Watch } else { RequestKind::Read };
        let queued = Instant::now();
        let node = self.replica.node.clone();
        let count = self.reads.len();
        NextStep::queued((self.replica.group, kind), count, move |permit| async move {
            let next = self.attempt(permit).await;
            // A watch is checked again after each change of the state, which is no query of a client.
            if kind == RequestKind::Read {
                let (outcome, count) = match &next {
                    NextStep::Ready(Response::Read { results, .. }) => (Outcome::Applied(()), results.len()),
                    _ => (Outcome::rejected(RejectionReason::Busy, None), count),
                };
                node.record_queries(&outcome, queued.elapsed(), count);
            }
            next
        })
    }

    async fn attempt(mut self, permit: Arc<Permit>) -> NextStep {
        if permit.is_expired {
            return NextStep::Ready(busy(&permit));
        }
        let Self { replica, max_bytes, .. } = &self;
        let (watcher, change) = self.watch_end.map(|_| NextChange::new()).unzip();
        // If the connection is closed meanwhile, the reads do not run.
        let own = Arc::downgrade(&permit);
        let max_bytes = max_bytes.saturating_sub(HEAD_BYTES);
        let reads: Vec<_> =
            self.reads.iter().map(|read| replica.evaluator(read.clone(), max_bytes)).collect();
        let begun = Instant::now();
        let run = move |state: &dyn Any| {
            let is_due = |permit: &Permit| permit.is_first || begun.elapsed() < BACKLOG_TIMEOUT;
            let permit = own.upgrade().filter(|permit| permit.begin_read() && is_due(permit));
            permit.map_or(Vec::new(), |permit| evaluate(&reads, state, &permit, max_bytes))
        };
        let cancelled = cancel_if_late(replica, self.options, &permit);
        let results = match until(cancelled, replica.run_read(self.options, watcher, run)).await {
            Some(Outcome::Applied(results)) => results.unwrap_or_else(|failure| vec![failure.into()]),
            Some(rejected) => return self.reject(rejected),
            None => return NextStep::Ready(Response::rejected(RejectionReason::ReadTimeout)),
        };
        // The state was current enough, and it never goes back.
        self.options.consistency = Consistency::Local;
        match (&results[..], change.zip(self.watch_end)) {
            ([], _) => NextStep::Ready(busy(&permit)),
            ([ReadResult::Unchanged], Some((change, end))) => {
                NextStep::Waiting(Box::pin(self.await_change(change, end)))
            }
            _ => self.answer(results),
        }
    }

    async fn await_change(self, change: NextChange, end: Instant) -> NextStep {
        match timeout(end - Instant::now(), change.wait()).await {
            Some(Outcome::Applied(())) => self.queue(),
            Some(rejected) => self.reject(rejected),
            None => self.answer(vec![ReadResult::Unchanged]),
        }
    }

    fn reject<T>(&self, outcome: Outcome<T>) -> NextStep {
        NextStep::Ready(
            self.replicas.metadata.result_of(outcome).map_or_else(Into::into, |_| Response::Unknown),
        )
    }

    fn answer(&self, results: Vec<ReadResult>) -> NextStep {
        NextStep::Ready(Response::Read { results, index: self.replica.node.last_applied().0 })
    }
}

/// Cancels a read that has not begun in time, and is ready then. This needs no timer, because the connection
/// polls its requests in each tick.
fn cancel_if_late(replica: &Replica, options: ReadOptions, permit: &Permit) -> impl Future<Output = ()> {
    let begun = Instant::now();
    // When the timeout begins, and the last entry that the replica had applied then.
    let mut since = begun;
    let mut applied_before = LogIndex::ZERO;
    // The commit index soon after the read has arrived. The read waits for these entries.
    let mut backlog = None;
    let mut is_late = move || {
        if options.needs_leader() && begun.elapsed() >= NO_LEADER_TIMEOUT {
            let core = replica.node.status().core;
            let applied = replica.node.last_applied();
            let Some(leader) = core.leader else { return true };
            // Expensive commands are as slow on every other server. If the leader gave up too, no read would
            // ever be answered.
            let backlog = *backlog.get_or_insert(core.hard_state.commit);
            if leader == core.id && applied_before < applied.min(backlog) {
                since = Instant::now();
                applied_before = applied;
            }
        }
        // The read may have waited in its lane, for the call that still runs.
        since.elapsed().max(replica.time_in_call()) >= STALL_TIMEOUT
    };
    poll_fn(move |_| if is_late() && permit.cancel() { Poll::Ready(()) } else { Poll::Pending })
}

/// Returns the results of as many of the first reads as there are time and room for.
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
        let result = match catch_unwind(AssertUnwindSafe(|| read(state))) {
            Ok(result) if result.size() > max => {
                ReadResult::Failed(EncodingError::TooLarge { max }.to_string())
            }
            result => result.unwrap_or_else(|payload| ReadFailure::Panicked(payload).into()),
        };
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

/// Serves commands or reads with the replica on another server.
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
        let response = charged(forwarder.forward(group, request), |response| response, &permit, max_bytes);
        NextStep::Ready(response.await.applied().unwrap_or(Response::Unknown))
    })
}

/// Returns a ticket for the response that `convert` makes of a result.
///
/// The thread that produces the result charges it. The connection may take it much later, if its client does
/// not read.
fn charged<T: 'static>(
    ticket: Ticket<T>,
    convert: fn(T) -> Response,
    permit: &Arc<Permit>,
    max_bytes: usize,
) -> Ticket<Response> {
    let (mut completion, charged) = Completion::ticket();
    let permit = Arc::clone(permit);
    completion.mark_in_doubt();
    ticket.on_done(move |outcome| {
        let outcome =
            outcome.map(|result| charge(convert(result), &permit, max_bytes.saturating_sub(HEAD_BYTES)));
        // The connection must hold the last reference, so that it notices when the charges are released.
        drop(permit);
        completion.complete(outcome);
    });
    charged
}

/// Charges the user's data in a response. Leaves out what does not fit into a message, or into the memory for
/// clients.
fn charge(mut response: Response, permit: &Permit, max: usize) -> Response {
    match &mut response {
        Response::Applied(replies) => {
            for reply in replies {
                let bytes = reply_size(reply.as_ref());
                if bytes > max {
                    let reason = EncodingError::TooLarge { max }.to_string();
                    *reply = Some(SessionResponse::Applied(Reply::NotEncoded(reason)));
                } else if !permit.charge_reply(bytes) {
                    // The client sends the command again, and its session returns the stored reply.
                    permit.control.count(Throttle::ReplyDropped);
                    *reply = None;
                }
            }
        }
        Response::Read { results, .. }
            if !permit.charge_reply(results.iter().map(ReadResult::size).sum()) =>
        {
            return busy(permit);
        }
        _ => {}
    }
    response
}

fn busy(permit: &Permit) -> Response {
    permit.control.count(Throttle::Rejected);
    Response::rejected(RejectionReason::Busy)
}
