//! Reads in progress. A read has no effect, so it is repeated until a replica has served it.
//!
//! The queries of all clones of a handle go to other servers in batches, like its commands.

use std::{
    any::Any,
    collections::VecDeque,
    mem,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{
    connection::{Preference, Router, RpcResult},
    group::Group,
    pending::{Pending, Waitable},
    route::{Destination, GroupRoute, error_in},
    session::Route as _,
};
use crate::{
    client::CallError,
    env::{
        Instant,
        sync::{Mutex, MutexGuard, unlocked},
        thread,
    },
    node::{Consistency, Outcome, RefusalReason, Ticket, internals::Completion},
    protocol::{BATCH_BYTES, Batch, GroupRequest, Read, ReadResult, Response, batch_len, is_batch_due},
    replica::{ReadFailure, ReadOptions, Replica},
    state::State,
    task::{BoxFuture, block_on_timeout, sleep},
    util::backoff::Backoff,
};

/// The interval at which a closure that waits for a change asks the leader again. This server may be cut off
/// from the others, which would know of newer changes.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which a closure that waits for a change fetches the state, if this process has no replica.
const FETCH_INTERVAL: Duration = Duration::from_millis(200);

/// One read of a caller, with all its attempts.
pub(super) struct Reader {
    route: Arc<GroupRoute>,
    options: ReadOptions,
    preference: Preference,
    /// Whether queries go in batches. That needs a leader which reads on the thread of its state, one read
    /// after the other. Only then does a batch delay none.
    batches_queries: bool,
    /// What to report if the caller's timeout passes now. `None` if no attempt has ended yet.
    last_error: Mutex<Option<CallError>>,
}

/// The result of a closure of the user, or its panic.
type ClosureResult<T> = Result<thread::Result<T>, CallError>;

impl Reader {
    /// Begins a read, which `run` implements.
    pub(super) fn start<S: State, T: Send + 'static, F>(
        group: &Group<S>,
        run: impl FnOnce(Arc<Self>) -> F,
    ) -> Pending<T>
    where
        F: Future<Output = ClosureResult<T>> + Send + 'static,
    {
        // A read that any replica can serve goes to the nearest one.
        let needs_leader = matches!(group.reads.consistency, Consistency::Linearizable | Consistency::Lease);
        let preference =
            if needs_leader && !group.reads_from_followers { Preference::Leader } else { Preference::First };
        let reader = Arc::new(Self {
            route: Arc::clone(&group.route),
            options: group.reads,
            preference,
            batches_queries: preference == Preference::Leader && !group.reads.in_background && !S::IS_ON_DISK,
            last_error: Mutex::new(None),
        });
        let mut future: BoxFuture<_> = Box::pin(run(Arc::clone(&reader)));
        // Send the first attempt now, and not only when the caller waits.
        if let Poll::Ready(end) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            future = Box::pin(std::future::ready(end));
        }
        Pending::new(ReadProgress { reader, future: Ok(future) })
    }

    /// Returns the encoded reply to a read-only command.
    pub(super) async fn query(&self, command: Bytes) -> Result<Bytes, CallError> {
        let reply = self.serve(&Read::Query(command), self.options.consistency).await?;
        reply.ok_or(CallError::TypeMismatch)
    }

    /// Returns the encoded reply to a read-only command, as soon as it differs from `seen`.
    pub(super) async fn watch(&self, command: Bytes, seen: Bytes) -> Result<Bytes, CallError> {
        let watch = Read::Watch { command: command.clone(), seen: seen.clone() };
        loop {
            // This also confirms that the server is not cut off from the others, if the consistency demands
            // it.
            let reply = self.query(command.clone()).await?;
            if reply != seen {
                return Ok(reply);
            }
            self.set_error(CallError::WaitTimedOut);
            if let Some(reply) = self.serve(&watch, Consistency::Sequential).await? {
                return Ok(reply);
            }
        }
    }

    /// Passes the state to `read`.
    pub(super) async fn read<S: State, T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> ClosureResult<T> {
        // A refused attempt has not run the closure, so the next one takes it.
        let read = Mutex::new(Some(read));
        let run = Arc::new(move |state: &dyn Any| {
            let read = read.lock().take();
            Some(read?(state.downcast_ref()?))
        });
        let result = self.run_closure::<S, _>(self.options.consistency, &run, None).await?;
        result.ok_or(CallError::TypeMismatch)
    }

    /// Passes the state to `check` until that returns `Some`.
    pub(super) async fn wait_until<S: State, T: Send + 'static>(
        &self,
        check: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
    ) -> ClosureResult<T> {
        let check = Arc::new(move |state: &dyn Any| check(state.downcast_ref()?));
        let mut consistency = self.options.consistency;
        loop {
            if let Some(found) = self.run_closure::<S, _>(consistency, &check, Some(CONFIRM_INTERVAL)).await?
            {
                return Ok(found);
            }
            self.set_error(CallError::WaitTimedOut);
            if !matches!(consistency, Consistency::Linearizable | Consistency::Lease) {
                // Another server may respond next time, and must not show an older state.
                consistency = Consistency::Sequential;
            }
            if self.route.replica().is_none() {
                sleep(FETCH_INTERVAL).await;
            }
        }
    }

    /// Runs a closure on the replica in this process, or else on a copy of the state. On a replica, runs it
    /// again after each change for as long as `wait` says, until it returns `Some`.
    async fn run_closure<S: State, T: Send + 'static>(
        &self,
        consistency: Consistency,
        closure: &Arc<impl Fn(&dyn Any) -> Option<T> + Send + Sync + 'static>,
        wait: Option<Duration>,
    ) -> Result<Option<thread::Result<T>>, CallError> {
        let local = |replica: Arc<Replica>, options| async move {
            let closure = Arc::clone(closure);
            let outcome = match wait {
                Some(limit) => {
                    replica
                        .wait_until(options, closure, limit, || self.set_error(CallError::WaitTimedOut))
                        .await
                }
                None => replica.run_query(options, move |state| closure(state)).await.map(Result::transpose),
            };
            let result_of = |found| match found {
                Ok(found) => Ok(Ok(found)),
                Err(ReadFailure::Panicked(payload)) => Ok(Err(payload)),
                Err(ReadFailure::Database(reason)) => Err(CallError::ReadFailed(reason.into())),
            };
            outcome.map(|found| (found.map(result_of).transpose(), replica.node.last_applied().0))
        };
        self.retry(&Read::State, consistency, local, |state| {
            let state = S::decode_view(&value_of(state)?.unwrap_or_default())?;
            Ok(catch_unwind(AssertUnwindSafe(|| closure(&state))).transpose())
        })
        .await
    }

    /// Has a replica serve a read. Returns the encoded value, or `None` if it is unchanged.
    async fn serve(&self, read: &Read, consistency: Consistency) -> Result<Option<Bytes>, CallError> {
        let local = |replica: Arc<Replica>, options| async move {
            let outcome = replica.serve(read.clone(), options).await;
            outcome.map(|(result, index)| (value_of(result), index))
        };
        self.retry(read, consistency, local, value_of).await
    }

    /// Repeats a read until a replica has served it, or it is refused for a reason that will not go away.
    ///
    /// Calls `local` if this process has a replica. Otherwise sends `read` to another server, and passes the
    /// result to `remote`.
    async fn retry<T, F: Future<Output = Outcome<(Result<T, CallError>, u64)>>>(
        &self,
        read: &Read,
        consistency: Consistency,
        local: impl Fn(Arc<Replica>, ReadOptions) -> F,
        remote: impl Fn(ReadResult) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let route = &self.route;
        let mut pauses = None;
        loop {
            let begun = Instant::now();
            let open = route.watermark.begin(consistency, route.pool.pin().generation());
            let options = ReadOptions { consistency: open.consistency, ..self.options };
            let outcome = match route.destination(self.preference) {
                Ok(Destination::Local(replica)) => CallError::check(local(replica, options).await),
                Ok(Destination::Remote(router)) => {
                    let ticket = if self.batches_queries && matches!(read, Read::Query(_)) {
                        route.queries.push(router, read.clone(), options)
                    } else {
                        send_alone(router, read.clone(), options)
                    };
                    CallError::check(ticket.await).flatten().map(|(result, index)| (remote(result), index))
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok((result, index)) => {
                    route.watermark.end(&open, index);
                    return result;
                }
                Err(CallError::Unknown(_)) => self.set_error(CallError::unreachable()),
                Err(error) if route.is_retryable(&error) => self.set_error(error),
                Err(error) => return Err(route.explain(error, self.preference)),
            }
            // This runs only while the caller waits. If the pause began now, the pauses of many reads that
            // are awaited in turn would add up.
            let pause = pauses.get_or_insert_with(Backoff::default).next();
            sleep(pause.saturating_sub(begun.elapsed())).await;
        }
    }

    fn set_error(&self, error: CallError) {
        *self.last_error.lock() = Some(error);
    }

    fn timeout_error(&self) -> CallError {
        let last_error = self.last_error.lock().clone();
        match last_error {
            Some(error) => self.route.explain(error, self.preference),
            None => self.route.unreachable(self.preference).unwrap_or(CallError::TimedOut),
        }
    }
}

fn value_of(result: ReadResult) -> Result<Option<Bytes>, CallError> {
    match result {
        ReadResult::Value(value) => Ok(Some(value)),
        ReadResult::Unchanged => Ok(None),
        ReadResult::NotReadOnly => Err(CallError::NotReadOnly),
        ReadResult::UnknownCommand => Err(CallError::TypeMismatch),
        ReadResult::Failed(reason) => Err(CallError::ReadFailed(reason.into())),
    }
}

struct ReadProgress<T> {
    reader: Arc<Reader>,
    /// After the read has ended, the error for further calls.
    future: Result<BoxFuture<ClosureResult<T>>, CallError>,
}

impl<T> ReadProgress<T> {
    fn finish(&mut self, end: ClosureResult<T>) -> Result<T, CallError> {
        self.future = Err(end.as_ref().err().cloned().unwrap_or(CallError::AlreadyReturned));
        Ok(end?.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

impl<T> Waitable<T, CallError> for ReadProgress<T> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.reader.route.check_may_wait(false)?;
        let future = self.future.as_mut().map_err(|error| error.clone())?;
        let end = block_on_timeout(future, timeout).ok_or_else(|| self.reader.timeout_error())?;
        self.finish(end)
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        let future = self.future.as_mut().map_err(|error| error.clone())?;
        future.as_mut().poll(context).map(|end| self.finish(end))
    }
}

/// The result of a read, and an index of the log after which the state contained no command.
type Served = Result<(ReadResult, u64), CallError>;

/// The queries that wait until a [batch is due](is_batch_due). Each gets one attempt.
#[derive(Default)]
pub(super) struct QueryQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    waiting: VecDeque<Query>,
    in_flight: usize,
    /// Whether a thread is sending, so that a request which fails at once does not send the next one
    /// recursively.
    is_sending: bool,
}

struct Query {
    read: Read,
    options: ReadOptions,
    caller: Completion<Served>,
}

/// Sends a read in a request of its own.
fn send_alone(router: &Arc<Router>, read: Read, options: ReadOptions) -> Ticket<Served> {
    let (caller, ticket) = Completion::ticket();
    send(router, vec![Query { read, options, caller }], Box::new(drop));
    ticket
}

impl QueryQueue {
    fn push(self: &Arc<Self>, router: &Arc<Router>, read: Read, options: ReadOptions) -> Ticket<Served> {
        let (caller, ticket) = Completion::ticket();
        let mut state = self.0.lock();
        state.waiting.push_back(Query { read, options, caller });
        self.send_due(router, state);
        ticket
    }

    fn send_due(self: &Arc<Self>, router: &Arc<Router>, mut state: MutexGuard<'_, QueueState>) {
        if mem::replace(&mut state.is_sending, true) {
            return;
        }
        while let Some(first) = state.waiting.front()
            && is_batch_due(state.waiting.len(), first.read.size(), state.in_flight)
        {
            let together = state.waiting.iter().take_while(|query| query.options == first.options);
            let count = batch_len(together.map(|query| query.read.size()), BATCH_BYTES);
            let queries = state.waiting.drain(..count).collect();
            let queue = Arc::clone(self);
            let own = Arc::clone(router);
            state.in_flight += count;
            let on_end = move |unanswered: Vec<Query>| {
                let mut state = queue.0.lock();
                state.in_flight -= count;
                let wanted = unanswered.into_iter().filter(|query| !query.caller.is_abandoned());
                for query in wanted.rev() {
                    state.waiting.push_front(query);
                }
                queue.send_due(&own, state);
            };
            unlocked(&mut state, || send(router, queries, Box::new(on_end)));
        }
        state.is_sending = false;
    }
}

/// Sends one request with queries that have the same options. Calls `on_end` with those that the server has
/// left for the next request.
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
                for query in queries.drain(..) {
                    send(&sender, vec![query], Box::new(drop));
                }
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
