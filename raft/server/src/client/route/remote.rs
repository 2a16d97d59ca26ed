//! Makes attempts on the replicas of other servers.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{
    failure::Failure,
    interface::{Answer, Answers, Mode, OnAnswers, OnReplies, ReadBatch, ReadRequest, Route},
};
use crate::{
    client::error::CallError,
    connection::{Attempt, ConnectionPool, Diagnosis, GroupRef, Preference, Router},
    node::RejectionReason,
    protocol::{Read, ReadReply, ReadResult, RpcError, rpc},
    replica::ReadOptions,
    task::InlineTask,
    util::oneshot,
};

/// The route to a group over the network.
pub(crate) struct RemoteRoute {
    pub(crate) target: Arc<GroupRef>,
    pub(crate) pool: Arc<ConnectionPool>,
    /// One router per preference, created lazily because there may be thousands of groups.
    routers: [OnceLock<Arc<Router>>; 2],
}

impl RemoteRoute {
    pub(super) fn new(target: Arc<GroupRef>, pool: Arc<ConnectionPool>) -> Self {
        Self { target, pool, routers: Default::default() }
    }

    fn router(&self, preference: Preference) -> &Arc<Router> {
        self.routers[preference as usize].get_or_init(|| Router::new(&self.pool, &self.target, preference))
    }
}

impl Route for RemoteRoute {
    fn propose(&self, commands: Vec<Bytes>, attempt: Attempt, on_replies: OnReplies) {
        let router = Arc::clone(self.router(Preference::Leader));
        let on_result = move |result: Result<_, RpcError>| {
            on_replies(result.map_err(|error| Failure::of_rpc(error, || router.diagnose())));
        };
        self.router(Preference::Leader).send_to_group(
            |group| rpc::Propose(group, commands),
            attempt,
            on_result,
        );
    }

    fn mode(&self, read: &ReadRequest) -> Mode {
        // Batch only where it adds no latency: on a leader that runs reads sequentially on the state machine
        // thread anyway.
        let runs_on_applier = read.closure.is_none() && !read.options.in_background && !read.is_on_disk;
        let may_share = read.preference == Preference::Leader && read.min_index.is_none();
        if may_share && runs_on_applier { Mode::Batched } else { Mode::Alone }
    }

    fn read(&self, batch: Arc<ReadBatch>, on_answers: OnAnswers) -> Option<Arc<InlineTask>> {
        let read_of = |(_, request): &(u64, Arc<ReadRequest>)| match &request.read {
            Read::Watch { query, .. } if batch.mode != Mode::LongPoll => Read::Query(query.clone()),
            read => read.clone(),
        };
        let reads = batch.reads.iter().map(read_of).collect();
        let ReadOptions { consistency, in_background } = batch.options;
        let request = move |group| rpc::ReadState(group, reads, consistency, in_background);
        let attempt = batch.attempt;
        let router = self.router(batch.first().preference);
        let own = Arc::clone(router);
        router.send_to_group(request, attempt, move |result| on_answers(answers_of(result, &batch, &own)));
        None
    }

    fn await_leader(&self, on_leader: oneshot::Sender<()>) {
        self.router(Preference::Leader).await_leader(on_leader);
    }

    fn diagnose_timeout(&self, preference: Preference) -> Diagnosis {
        self.router(preference).diagnose_timeout()
    }

    fn would_deadlock(&self) -> bool {
        false
    }
}

fn answers_of(result: Result<ReadReply, RpcError>, batch: &ReadBatch, router: &Router) -> Answers {
    let failure = match result {
        Ok(ReadReply { results, index }) if !results.is_empty() => {
            let answer_of = |result| match result {
                ReadResult::UnknownQuery => Err(Failure::NotUnderstood),
                result => Ok(Answer::Encoded(result)),
            };
            return Answers { results: results.into_iter().map(answer_of).collect(), index: Some(index) };
        }
        Ok(_) => Failure::Undecided(router.diagnose()),
        Err(error) => Failure::of_rpc(error, || router.diagnose()),
    };
    let Some(RejectionReason::TooLarge { size, max, .. }) = failure.rejection_reason() else {
        return batch.fail(&failure);
    };
    if batch.reads.len() > 1 {
        // The batch exceeds the cluster's message size limit, but its reads may not.
        return Answers::default();
    }
    let reason = format!("read request of {size} bytes exceeds `tcp.max_message_bytes` ({max})");
    batch.fail(&Failure::Permanent(CallError::ReadFailed(reason.into())))
}
