//! The caller's side of a read. The [queue](super::queue) sends and repeats it, and the caller's thread
//! decodes the answer.
//!
//! A closure runs on the replica in this process. Without one, the answer is a copy of the state, and the
//! caller's thread runs the closure.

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
    node::{Consistency, Outcome, internals::HandleExt as _},
    protocol::{Read, ReadResult},
    replica::{ReadFailure, ReadOptions, Replica},
    state::{self, State},
    task::{BoxFuture, InlineTask, block_on_timeout},
};

/// The interval at which a read that waits for a change in this process asks the leader again. This server
/// may be cut off from the others, which would know of newer changes.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// After this time, the end of an attempt no longer explains a timeout, because the next one must be stuck.
const LAST_ERROR_LIFETIME: Duration = Duration::from_secs(6);

/// One read of a caller, with all its attempts.
pub(super) struct Reader {
    route: Arc<GroupRoute>,
    queue: Arc<RequestQueue>,
    /// What the caller wants. For a closure, that is the state.
    pub(super) read: Read,
    /// The caller owns the closure, so that no thread of the client runs the `Drop` of what it has captured.
    closure: Option<Weak<Closure>>,
    /// Whether no other server can answer, because a closure waits for a change or reads a database.
    pub(super) needs_replica: bool,
    /// Whether it continues until the state has changed as expected.
    waits: bool,
    pub(super) options: ReadOptions,
    pub(super) preference: Preference,
    /// How its first attempt is sent.
    pub(super) mode: Mode,
    /// Its latest attempt with a replica in this process.
    pub(super) task: Mutex<Option<Arc<InlineTask>>>,
    /// Why the last attempt that has ended has brought no result, and when it has ended.
    last_error: Mutex<Option<(CallError, Instant)>>,
    /// Whether a replica has found no change since the caller's last timeout.
    was_unchanged: AtomicBool,
}

/// Gets a state, and returns `None` if that is not the one for which the caller waits.
type Closure = dyn Fn(&dyn Any) -> Option<Answer> + Send + Sync;

/// The answer of a replica.
pub(super) enum Answer {
    Encoded(ReadResult),
    /// The result of a closure of the user, or its panic.
    Closure(thread::Result<Box<dyn Any + Send>>),
}

/// Sends a query, or a watch that waits until the answer has changed.
pub(super) fn query<S: State>(group: &Group<S>, read: Read) -> Pending<S::Answer> {
    let waits = matches!(read, Read::Watch { .. });
    let reader = Reader::new(group, read, None, waits);
    let answer = reader.send();
    reader.into_pending(async { Ok(state::decode(&value_in(answer.await?)?)?) })
}

/// Passes the state to `closure`. If the read `waits`, does so again until that returns `Some`.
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
    let answer = reader.send();
    reader.into_pending(async move {
        let found = match answer.await? {
            found @ Answer::Closure(_) => Some(found),
            state @ Answer::Encoded(_) => closure(&S::decode_view(&value_in(state)?)?),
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
        // A batch delays none of its queries only on a leader that reads on the thread of its state, one read
        // after the other.
        let is_batched = prefers_leader
            && closure.is_none()
            && !options.in_background
            && !S::IS_ON_DISK
            && group.route.replica().is_none();
        Arc::new(Self {
            route: Arc::clone(&group.route),
            queue: Arc::clone(&group.session.queue),
            read,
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

    /// Adds the read to the queue at once. It stays there until it is answered, or the future is dropped.
    fn send(self: &Arc<Self>) -> impl Future<Output = Result<Answer, CallError>> + use<> {
        let (number, ticket) = self.queue.update(|state| {
            if state.reads.is_empty() {
                state.reset_backoff();
            }
            state.reads.push(Arc::clone(self))
        });
        let mut guard = CancelGuard { reader: Arc::clone(self), number: Some(number) };
        async move {
            let outcome = ticket.await;
            guard.disarm();
            CallError::check(outcome)?
        }
    }

    fn into_pending<T: 'static>(
        self: Arc<Self>,
        future: impl Future<Output = Result<T, CallError>> + Send + 'static,
    ) -> Pending<T> {
        Pending::new(ReadProgress { reader: self, future: Ok(Box::pin(future)) })
    }

    /// Runs one attempt on the replica in this process. If the read waits for a change, and there is none for
    /// a while, the answer is [`Unchanged`](ReadResult::Unchanged).
    pub(super) async fn run_on(&self, replica: &Replica, options: ReadOptions) -> Outcome<Answer> {
        let check: Arc<Closure> = if let Some(closure) = self.closure.clone() {
            Arc::new(move |state| closure.upgrade()?(state))
        } else {
            let evaluate = replica.evaluator(self.read.clone(), usize::MAX);
            Arc::new(move |state| match evaluate(state) {
                ReadResult::Unchanged => None,
                result => Some(Answer::Encoded(result)),
            })
        };
        let begun = Instant::now();
        let outcome = if self.waits {
            let on_waiting = || {
                self.count(replica, &Outcome::Applied(()), begun);
                self.record_unchanged();
            };
            replica.wait_until(options, check, CONFIRM_INTERVAL, on_waiting).await
        } else {
            replica.run_read(options, None, move |state| check(state)).await.map(Result::transpose)
        };
        self.count(replica, &outcome, begun);
        outcome.map(|found| match found {
            None => Answer::Encoded(ReadResult::Unchanged),
            Some(Ok(answer)) => answer,
            Some(Err(ReadFailure::Panicked(panic))) if self.closure.is_some() => Answer::Closure(Err(panic)),
            Some(Err(failure)) => Answer::Encoded(failure.into()),
        })
    }

    /// Adds an attempt to the metrics of the replica. Of a read that waits, only the first check counts.
    fn count<T>(&self, replica: &Replica, outcome: &Outcome<T>, begun: Instant) {
        if !matches!(*self.last_error.lock(), Some((CallError::WaitTimedOut, _))) {
            replica.node.record_queries(outcome, begun.elapsed(), 1);
        }
    }

    /// Returns whether the read waits for a change, and this result shows none.
    pub(super) fn is_unchanged(&self, result: &ReadResult) -> bool {
        match (&self.read, result) {
            (Read::Watch { seen, .. }, ReadResult::Value(reply)) => reply == seen,
            _ => self.waits && *result == ReadResult::Unchanged,
        }
    }

    /// Returns the consistency for the attempts after one that has found no change. Another server may
    /// respond then, and must not show an older state.
    pub(super) fn later_consistency(&self) -> Consistency {
        if self.options.needs_leader() { self.options.consistency } else { Consistency::Sequential }
    }

    /// Records why an attempt has brought no result.
    pub(super) fn record(&self, error: CallError) {
        *self.last_error.lock() = Some((error, Instant::now()));
    }

    /// Records that a replica has not found the awaited change.
    pub(super) fn record_unchanged(&self) {
        self.record(CallError::WaitTimedOut);
        self.was_unchanged.store(true, Ordering::Relaxed);
    }

    /// Returns whether an attempt may wait for a change on the replica in this process, which takes seconds.
    pub(super) fn may_wait_locally(&self) -> bool {
        self.waits && self.route.slot.is_some()
    }

    /// Returns the error for a caller whose timeout has passed.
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

/// Takes a read out of the queue when its caller drops it.
struct CancelGuard {
    reader: Arc<Reader>,
    /// `None` if the read has ended.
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
            // A cancelled attempt reports no outcome.
            task.cancel();
            self.reader.queue.update(|state| state.reads.release(number));
        }
    }
}

struct ReadProgress<T> {
    reader: Arc<Reader>,
    /// After the read has ended, the error for further calls.
    future: Result<BoxFuture<Result<T, CallError>>, CallError>,
}

impl<T> Waitable<T, CallError> for ReadProgress<T> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.reader.route.check_may_wait(false)?;
        let result = block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout);
        result.unwrap_or_else(|| Err(self.reader.timeout_error()))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        // If a closure panics, this error stays.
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
