//! Sends reads to other servers. The queries of all clones of a handle go in batches, like its commands.

use std::{collections::VecDeque, mem, sync::Arc};

use super::{
    connection::{Router, RpcResult},
    route::error_in,
};
use crate::{
    env::sync::{Mutex, MutexGuard, unlocked},
    protocol::{BATCH_BYTES, Batch, GroupRequest, Read, ReadResult, Response, batch_len, is_batch_due},
    replica::ReadOptions,
    runtime::{Completion, Outcome, RefusalReason, Ticket},
    typed::CallError,
};

/// The result of a read, and an index of the log after which the state contained no command.
pub(super) type Served = Result<(ReadResult, u64), CallError>;

/// The queries that wait until a [batch is due](is_batch_due). Each gets one attempt.
#[derive(Default)]
pub(super) struct QueryQueue(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: VecDeque<Query>,
    in_flight: usize,
    /// Whether a thread is sending, so that a request which fails at once does not send the next one recursively.
    is_sending: bool,
}

struct Query {
    read: Read,
    options: ReadOptions,
    caller: Completion<Served>,
}

/// Sends a read in a request of its own.
pub(super) fn send_alone(router: &Arc<Router>, read: Read, options: ReadOptions) -> Ticket<Served> {
    let (caller, ticket) = Completion::ticket();
    send(router, vec![Query { read, options, caller }], Box::new(drop));
    ticket
}

impl QueryQueue {
    pub(super) fn push(
        self: &Arc<Self>,
        router: &Arc<Router>,
        read: Read,
        options: ReadOptions,
    ) -> Ticket<Served> {
        let ((caller, ticket), mut state) = (Completion::ticket(), self.0.lock());
        state.waiting.push_back(Query { read, options, caller });
        self.send_due(router, state);
        ticket
    }

    fn send_due(self: &Arc<Self>, router: &Arc<Router>, mut state: MutexGuard<'_, State>) {
        if mem::replace(&mut state.is_sending, true) {
            return;
        }
        while let Some(first) = state.waiting.front()
            && is_batch_due(state.waiting.len(), first.read.size(), state.in_flight)
        {
            let together = state.waiting.iter().take_while(|query| query.options == first.options);
            let count = batch_len(together.map(|query| query.read.size()), BATCH_BYTES);
            let (queries, queue, own) =
                (state.waiting.drain(..count).collect(), Arc::clone(self), Arc::clone(router));
            state.in_flight += count;
            let on_end = move |unanswered: Vec<Query>| {
                let mut state = queue.0.lock();
                state.in_flight -= count;
                let wanted = unanswered.into_iter().filter(|query| !query.caller.is_abandoned());
                wanted.rev().for_each(|query| state.waiting.push_front(query));
                queue.send_due(&own, state);
            };
            unlocked(&mut state, || send(router, queries, Box::new(on_end)));
        }
        state.is_sending = false;
    }
}

/// Sends one request with queries that have the same options. Calls `on_end` with those that the server has left for the
/// next request.
fn send(router: &Arc<Router>, mut queries: Vec<Query>, on_end: Box<dyn FnOnce(Vec<Query>) + Send>) {
    let Some(ReadOptions { consistency, in_background }) = queries.first().map(|query| query.options) else {
        return;
    };
    let reads = Batch(queries.iter().map(|query| query.read.clone()).collect());
    let sender = Arc::clone(router);
    let on_response = move |result: RpcResult| {
        let result = result.and_then(|response| match response {
            Response::Read { results, index } if !results.is_empty() => Ok((results, index)),
            response => Err(error_in(&response)),
        });
        let outcomes: Vec<_> = match result {
            Ok((results, index)) => results.into_iter().map(|result| served(result, index)).collect(),
            // The messages of this cluster are smaller than a batch.
            Err(error)
                if matches!(error.refusal_reason(), Some(RefusalReason::TooLarge { .. }))
                    && queries.len() > 1 =>
            {
                queries.drain(..).for_each(|query| send(&sender, vec![query], Box::new(drop)));
                Vec::new()
            }
            Err(error) => vec![Err(error); queries.len()],
        };
        let unanswered = queries.split_off(outcomes.len().min(queries.len()));
        // All tickets are filled before any thread is woken.
        let callers: Vec<_> = queries
            .into_iter()
            .zip(outcomes)
            .map(|(query, outcome)| query.caller.fill(Outcome::Applied(outcome)))
            .collect();
        on_end(unanswered);
        drop(callers);
    };
    router.send_to_group(GroupRequest::Read { reads, consistency, in_background }, Box::new(on_response));
}

fn served(result: ReadResult, index: u64) -> Served {
    match result {
        ReadResult::UnknownCommand => Err(CallError::refused(RefusalReason::UnknownCommand)),
        result => Ok((result, index)),
    }
}
