//! The caller's side of a read. The [queue](super::queue) sends and retries the read, and the caller's thread
//! decodes the answer.
//!
//! A read closure runs on the local replica. Without a local replica, a server responds with a copy of the
//! state, and the closure runs on the caller's thread.

use std::{
    any::Any,
    panic::resume_unwind,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    connection::Preference,
    group::Group,
    pending::{Pending, Waitable},
    queue::RequestQueue,
    read_table::Mode,
    route::GroupRoute,
};
use crate::{
    client::CallError,
    env::{Instant, sync::Mutex, thread},
    node::{Consistency, Outcome, RejectionReason, internals::HandleExt as _},
    protocol::{Read, ReadResult},
    replica::{ReadFailure, ReadOptions, Replica, ReplicaRead},
    state::{self, EncodingError, State},
    task::{BoxFuture, InlineTask, block_on_timeout, sleep},
};

/// How often a read that waits for a change on the local replica reconfirms with the leader. This server may
/// be partitioned and missing newer changes.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// An error older than this is not reported as the cause of a timeout. The attempt after that error must be
/// stuck, so the stuck attempt is the real cause.
const LAST_ERROR_LIFETIME: Duration = Duration::from_secs(6);

const _: () = assert!(
    CONFIRM_INTERVAL.as_millis() < LAST_ERROR_LIFETIME.as_millis(),
    "an attempt that waits for a change must not count as stuck"
);

/// Bounds for the time between the requests of a [`watch`] whose answer changes only in its encoding. That can
/// happen in every response, so the watch would otherwise be a busy loop. The maximum also limits how late such a
/// watch sees a real change.
const REWATCH_INTERVAL_MIN: Duration = Duration::from_millis(10);
const REWATCH_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The state of one read across all of its attempts.
pub(super) struct Reader {
    route: Arc<GroupRoute>,
    queue: Arc<RequestQueue>,
    /// The read request. For a read closure, this requests the entire state. A [`watch`] replaces it, but only
    /// while it is not in the queue.
    pub(super) read: Mutex<Read>,
    /// The read closure, if any. The reference is weak and the caller owns the closure, so that its captured
    /// values are never dropped on an internal client thread.
    closure: Option<Weak<Closure>>,
    /// Whether the read needs a local replica, because its closure waits for a change or reads an on-disk
    /// state machine.
    pub(super) needs_replica: bool,
    /// Whether the read waits for a state change.
    waits: bool,
    pub(super) options: ReadOptions,
    pub(super) preference: Preference,
    /// How the first attempt is sent.
    pub(super) mode: Mode,
    /// The latest attempt on the local replica.
    pub(super) task: Mutex<Option<Arc<InlineTask>>>,
    /// The error and completion time of the last unsuccessful attempt.
    last_error: Mutex<Option<(CallError, Instant)>>,
    /// Whether a replica has reported the state as unchanged since the caller's last timeout.
    was_unchanged: AtomicBool,
}

/// A type-erased read closure. Returns `None` if the state does not yet satisfy the caller's condition.
type Closure = dyn Fn(&dyn Any) -> Option<Answer> + Send + Sync;

/// A replica's answer to a read.
pub(super) enum Answer {
    Encoded(ReadResult),
    /// The result or panic of an application closure.
    Closure(thread::Result<Box<dyn Any + Send>>),
}

/// Sends an encoded query.
pub(super) fn query<S: State>(group: &Group<S>, query: Bytes) -> Pending<S::Answer> {
    let reader = Reader::new(group, Read::Query(query), None, false);
    let answer = reader.send(reader.mode, reader.options.consistency);
    reader
        .into_pending(async { state::decode(&value_in(answer.await?)?).map_err(CallError::AnswerNotDecoded) })
}

/// Waits until the answer to an encoded query differs from `seen`, as this client's answer type sees it.
///
/// Servers compare encoded answers, which can differ although the decoded ones are equal: another version of the
/// application may have other fields, and a `HashMap` has no fixed order. The watch then waits again, for a change
/// from the server's encoding.
pub(super) fn watch<S: State>(
    group: &Group<S>,
    query: Bytes,
    seen: &S::Answer,
) -> Result<Pending<S::Answer>, EncodingError> {
    let seen_hash = state::answer_hash(seen)?;
    let read = Read::Watch {
        query: query.clone(),
        seen: state::encode_answer::<S::Answer>(seen, usize::MAX)?.into(),
    };
    let reader = Reader::new(group, read, None, true);
    let mut response = reader.send(reader.mode, reader.options.consistency);
    Ok(Arc::clone(&reader).into_pending(async move {
        let mut interval = Duration::ZERO;
        let mut sent = Instant::now();
        loop {
            let encoded = value_in(response.await?)?;
            if let Some(answer) = decode_if_changed(&encoded, seen_hash)? {
                return Ok(answer);
            }
            reader.record_unchanged();
            *reader.read.lock() = Read::Watch { query: query.clone(), seen: encoded };
            let pause = interval.saturating_sub(sent.elapsed());
            if !pause.is_zero() {
                sleep(pause).await;
            }
            interval = (2 * interval).clamp(REWATCH_INTERVAL_MIN, REWATCH_INTERVAL_MAX);
            sent = Instant::now();
            response = reader.send(Mode::Watch, reader.later_consistency());
        }
    }))
}

/// Decodes an answer. Returns `None` if it has the hash of the answer that the caller has seen.
fn decode_if_changed<T: Serialize + DeserializeOwned>(
    encoded: &[u8],
    seen_hash: u64,
) -> Result<Option<T>, CallError> {
    let answer = state::decode(encoded).map_err(CallError::AnswerNotDecoded)?;
    if state::answer_hash(&answer)? == seen_hash { Ok(None) } else { Ok(Some(answer)) }
}

/// Runs `closure` on the state. If `waits` is set, reruns it until it returns `Some`.
pub(super) fn run_closure<S: State, T: Send + 'static>(
    group: &Group<S>,
    closure: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
    waits: bool,
) -> Pending<T> {
    let closure: Arc<Closure> = Arc::new(move |state| {
        let found = closure(state.downcast_ref()?)?;
        Some(Answer::Closure(Ok(Box::new(found))))
    });
    let reader = Reader::new(group, Read::State, Some(Arc::downgrade(&closure)), waits);
    let answer = reader.send(reader.mode, reader.options.consistency);
    reader.into_pending(async move {
        let found = match answer.await? {
            found @ Answer::Closure(_) => Some(found),
            state @ Answer::Encoded(_) => {
                closure(&S::decode_view(&value_in(state)?).map_err(CallError::AnswerNotDecoded)?)
            }
        };
        let Some(Answer::Closure(result)) = found else { return Err(CallError::TypeMismatch) };
        let found = result.unwrap_or_else(|panic| resume_unwind(panic));
        found.downcast().map(|found| *found).or(Err(CallError::TypeMismatch))
    })
}

/// Returns the encoded reply or state in an answer.
fn value_in(answer: Answer) -> Result<Bytes, CallError> {
    match answer {
        Answer::Encoded(ReadResult::Value(value)) => Ok(value),
        Answer::Encoded(ReadResult::Failed(reason)) => Err(CallError::ReadFailed(reason.into())),
        _ => Err(CallError::TypeMismatch),
    }
}

impl Reader {
    fn new<S: State>(group: &Group<S>, read: Read, closure: Option<Weak<Closure>>, waits: bool) -> Arc<Self> {
        let options = group.reads;
        // A read that any replica can serve goes to the nearest one.
        let prefers_leader = options.needs_leader() && !group.reads_from_followers;
        // Batch only where it adds no latency: on a leader that runs reads sequentially on the state machine
        // thread anyway.
        let is_batched = prefers_leader
            && closure.is_none()
            && !options.in_background
            && !S::IS_ON_DISK
            && group.route.replica().is_none();
        Arc::new(Self {
            route: Arc::clone(&group.route),
            queue: Arc::clone(&group.session.queue),
            read: Mutex::new(read),
            needs_replica: closure.is_some() && (waits || S::IS_ON_DISK),
            closure,
            waits,
            options,
            preference: if prefers_leader { Preference::Leader } else { Preference::First },
            mode: if is_batched { Mode::Batched } else { Mode::Alone },
            task: Mutex::new(None),
            last_error: Mutex::new(None),
            was_unchanged: AtomicBool::new(false),
        })
    }

    /// Enqueues the read immediately. It stays queued until it completes or the future is dropped.
    fn send(
        self: &Arc<Self>,
        mode: Mode,
        consistency: Consistency,
    ) -> impl Future<Output = Result<Answer, CallError>> + use<> {
        let (number, result) = self.queue.update(|state| {
            if state.reads.is_empty() {
                state.reset_backoff();
            }
            state.reads.push(Arc::clone(self), mode, consistency)
        });
        let mut guard = CancelGuard { reader: Arc::clone(self), number: Some(number) };
        async move {
            let result = result.await;
            guard.disarm();
            result.unwrap_or(Err(CallError::rejected(RejectionReason::Stopped)))
        }
    }

    fn into_pending<T: 'static>(
        self: Arc<Self>,
        future: impl Future<Output = Result<T, CallError>> + Send + 'static,
    ) -> Pending<T> {
        Pending::new(ReadProgress { reader: self, future: Ok(Box::pin(future)) })
    }

    /// Runs one attempt on the local replica. A read that waits for a change returns
    /// [`Unchanged`](ReadResult::Unchanged) if none happens for a while.
    pub(super) async fn run_on(&self, replica: &Arc<Replica>, options: ReadOptions) -> Outcome<Answer> {
        let check: Arc<Closure> = if let Some(closure) = self.closure.clone() {
            Arc::new(move |state| closure.upgrade()?(state))
        } else {
            let read = self.read.lock().clone();
            let evaluate = replica.evaluator(read, usize::MAX);
            Arc::new(move |state| match evaluate(state) {
                ReadResult::Unchanged => None,
                result => Some(Answer::Encoded(result)),
            })
        };
        let begun = Instant::now();
        let watch_time = if self.waits { Some(CONFIRM_INTERVAL) } else { None };
        let mut read = ReplicaRead::new(Arc::clone(replica), options, watch_time);
        let outcome = loop {
            let check = Arc::clone(&check);
            let outcome = read.check(move |state| check(state)).await.map(Result::transpose);
            if !self.waits || !matches!(outcome, Outcome::Applied(None)) {
                break outcome;
            }
            self.count(replica, &outcome, begun);
            self.record_unchanged();
            match read.await_change().await {
                Ok(true) => {}
                Ok(false) => break outcome,
                Err(reason) => break Outcome::rejected(reason, None),
            }
        };
        self.count(replica, &outcome, begun);
        outcome.map(|found| match found {
            None => Answer::Encoded(ReadResult::Unchanged),
            Some(Ok(answer)) => answer,
            Some(Err(ReadFailure::Panicked(panic))) if self.closure.is_some() => Answer::Closure(Err(panic)),
            Some(Err(failure)) => Answer::Encoded(failure.into()),
        })
    }

    /// Records an attempt in the replica's metrics. For a waiting read, only the first check counts.
    fn count<T>(&self, replica: &Replica, outcome: &Outcome<T>, begun: Instant) {
        if !matches!(*self.last_error.lock(), Some((CallError::WaitTimedOut, _))) {
            replica.node.record_queries(outcome, begun.elapsed(), 1);
        }
    }

    /// Returns whether the read waits for a change, and this result shows none.
    pub(super) fn is_unchanged(&self, result: &ReadResult) -> bool {
        match (&*self.read.lock(), result) {
            (Read::Watch { seen, .. }, ReadResult::Value(reply)) => reply == seen,
            _ => self.waits && *result == ReadResult::Unchanged,
        }
    }

    /// Returns the consistency level to use after an attempt found no change. The next attempt may reach a
    /// different server, which must not return an older state.
    pub(super) fn later_consistency(&self) -> Consistency {
        if self.options.needs_leader() { self.options.consistency } else { Consistency::Sequential }
    }

    /// Records why an attempt failed.
    pub(super) fn record(&self, error: CallError) {
        *self.last_error.lock() = Some((error, Instant::now()));
    }

    /// Records that a replica did not observe the awaited change.
    pub(super) fn record_unchanged(&self) {
        self.record(CallError::WaitTimedOut);
        self.was_unchanged.store(true, Ordering::Relaxed);
    }

    /// Returns whether an attempt may wait for a change on the local replica, which can take seconds.
    pub(super) fn may_wait_locally(&self) -> bool {
        self.waits && self.route.slot.is_some()
    }

    /// Returns the error to report when the caller times out.
    fn timeout_error(&self) -> CallError {
        // A timeout may expire in the middle of a short failover. Like a command, a watch must fail only if the
        // cluster was unavailable for the whole timeout.
        if self.was_unchanged.swap(false, Ordering::Relaxed) {
            return CallError::WaitTimedOut;
        }
        let last_error = self.last_error.lock().clone();
        let recent = last_error.filter(|(_, time)| time.elapsed() < LAST_ERROR_LIFETIME);
        self.route.explain_read(recent.map(|(error, _)| error), self.preference)
    }
}

/// Removes a read from the queue when its caller drops it.
struct CancelGuard {
    reader: Arc<Reader>,
    /// `None` once the read has completed.
    number: Option<u64>,
}

impl CancelGuard {
    const fn disarm(&mut self) {
        self.number = None;
    }
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        let _read = self.reader.queue.update(|state| state.reads.remove(number));
        let task = self.reader.task.lock().take();
        if let Some(task) = task {
            // A canceled attempt reports no outcome, so release its window slot here.
            task.cancel();
            self.reader.queue.update(|state| state.reads.release(number));
        }
    }
}

struct ReadProgress<T> {
    reader: Arc<Reader>,
    /// The in-flight read or, once it has completed, the error to return from further calls.
    future: Result<BoxFuture<Result<T, CallError>>, CallError>,
}

impl<T> Waitable<T, CallError> for ReadProgress<T> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.reader.route.check_may_wait(false)?;
        let result = block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout);
        result.unwrap_or_else(|| Err(self.reader.timeout_error()))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        // If the closure panics, later polls return this error.
        let mut future = std::mem::replace(&mut self.future, Err(CallError::AlreadyReturned));
        let poll = match &mut future {
            Ok(future) => future.as_mut().poll(context),
            Err(error) => Poll::Ready(Err(error.clone())),
        };
        match &poll {
            Poll::Pending => self.future = future,
            Poll::Ready(Err(error)) => self.future = Err(error.clone()),
            Poll::Ready(Ok(_)) => {}
        }
        poll
    }
}
