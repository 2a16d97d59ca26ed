//! The caller's side of a read. The [queue](crate::client::queue) sends and retries the read, and the caller's thread
//! decodes the answer. A watch is decoded by the thread that receives its answer, so that it can continue at once.
//!
//! A read closure runs on the local replica. Without a local replica, a server responds with a copy of the
//! state, and the closure runs on the caller's thread.

use std::{
    future::poll_fn,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    mem,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::pending::{Pending, Waitable};
use crate::{
    client::{
        error::CallError,
        queue::{
            RequestQueue,
            fifo::Submitter,
            read_table::{QueuedRead, ReadReceiver},
        },
        route::{Answer, Closure, Failure, ReadRequest, read_timeout_error},
    },
    connection::Preference,
    consensus::LogIndex,
    protocol::{Read, ReadResult},
    replica::{ReadOptions, Subscriber},
    state::{self, EncodingError, SeenAnswer, State},
    task::{block_on, block_on_timeout},
};

/// Starts reads with a handle's options.
pub(super) struct Reader<'a> {
    pub(super) queue: &'a Arc<RequestQueue>,
    pub(super) options: ReadOptions,
    pub(super) preference: Preference,
    pub(super) submitter: &'a Submitter,
    /// See [`ReadRequest::min_index`].
    pub(super) min_index: Option<LogIndex>,
}

impl Reader<'_> {
    /// Sends a query.
    pub(super) fn query<S: State>(&self, query: &S::Query) -> Result<Pending<S::Answer>, EncodingError> {
        let read = Read::Query(state::encode_query(query)?);
        // The discriminant of a type other than an enum is unspecified, which can affect only the batching.
        let variant = BuildHasherDefault::<DefaultHasher>::new().hash_one(mem::discriminant(query));
        let request = ReadRequest { variant: Some(variant), ..self.request::<S>(read) };
        Ok(self.send(request, |answer| decode(&bytes_in(answer)?)))
    }

    /// Waits until the answer to an encoded query differs from `seen`, as this client's answer type sees it.
    ///
    /// Servers compare encoded answers. If a different encoding is [no change](SeenAnswer::decode_change), the watch
    /// waits again, for a change from that encoding.
    pub(super) fn watch<S: State<Answer: PartialEq>>(
        &self,
        query: Bytes,
        seen: &S::Answer,
    ) -> Result<Pending<S::Answer>, EncodingError> {
        let seen = SeenAnswer::new(seen)?;
        let read = Read::Watch { query, seen: seen.encoded().clone() };
        let request = ReadRequest {
            decode_change: Some(Arc::new(move |encoded| decode_change(encoded, &seen))),
            waits: true,
            ..self.request::<S>(read)
        };
        Ok(self.send(request, |answer| value_in::<Result<S::Answer, CallError>>(answer)?))
    }

    /// Runs `closure` on the state. If `waits` is set, reruns it until it returns `Some`.
    pub(super) fn run_closure<S: State, T: Send + 'static>(
        &self,
        closure: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
        waits: bool,
    ) -> Pending<T> {
        self.send_closure::<S, T>(closure, ReadRequest { waits, ..self.request::<S>(Read::State) })
    }

    /// Runs `closure` on the local replica's state, at which the feed of `subscriber` starts.
    pub(super) fn subscribe<S: State, T: Send + 'static>(
        &self,
        closure: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
        subscriber: Weak<Subscriber>,
    ) -> Pending<T> {
        let request = ReadRequest { subscriber: Some(subscriber), ..self.request::<S>(Read::State) };
        self.send_closure::<S, T>(closure, request)
    }

    fn send_closure<S: State, T: Send + 'static>(
        &self,
        closure: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
        request: ReadRequest,
    ) -> Pending<T> {
        let closure: Arc<Closure> = Arc::new(move |state| {
            let found = closure(state.downcast_ref()?)?;
            Some(Answer::Value(Ok(Box::new(found))))
        });
        let request = ReadRequest { closure: Some(Arc::downgrade(&closure)), ..request };
        self.send(request, move |answer| {
            let Answer::Encoded(ReadResult::Value(state)) = answer else { return value_in(answer) };
            let state = S::decode_view(&state).map_err(CallError::AnswerNotDecoded)?;
            value_in(closure(&state).ok_or(CallError::TypeMismatch)?)
        })
    }

    fn request<S: State>(&self, read: Read) -> ReadRequest {
        ReadRequest {
            read,
            variant: None,
            closure: None,
            decode_change: None,
            subscriber: None,
            waits: false,
            is_recheck: false,
            is_on_disk: S::IS_ON_DISK,
            options: self.options,
            preference: self.preference,
            fifo: self.submitter.fifo(),
            min_index: self.min_index,
        }
    }

    /// Enqueues a read. It stays queued until it completes or the `Pending` is dropped.
    fn send<T>(
        &self,
        request: ReadRequest,
        decode: impl FnOnce(Answer) -> Result<T, CallError> + Send + 'static,
    ) -> Pending<T> {
        let (number, result) = self.queue.push_read(request, self.submitter);
        let queue = Arc::clone(self.queue);
        Pending::new(ReadCall { queue, number, preference: self.preference, result, decode: Ok(decode) })
    }
}

fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, CallError> {
    state::decode(encoded).map_err(CallError::AnswerNotDecoded)
}

/// Decodes the answer to a watch. Returns `None` if it is no change.
fn decode_change<T: PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    encoded: &[u8],
    seen: &SeenAnswer<T>,
) -> Option<Answer> {
    let decode_if_changed = || seen.decode_change(encoded).map_err(CallError::AnswerNotDecoded);
    // This runs on an internal thread, so pass a panic on to the caller.
    match catch_unwind(AssertUnwindSafe(decode_if_changed)) {
        Ok(result) => Some(Answer::Value(Ok(Box::new(result.transpose()?)))),
        Err(panic) => Some(Answer::Value(Err(panic))),
    }
}

/// Returns the encoded answer to a query.
fn bytes_in(answer: Answer) -> Result<Bytes, CallError> {
    match answer {
        Answer::Encoded(ReadResult::Value(value)) => Ok(value),
        other => Err(error_in(other)),
    }
}

/// Returns the result of application code, or resumes its panic.
fn value_in<T: 'static>(answer: Answer) -> Result<T, CallError> {
    match answer {
        Answer::Value(Ok(value)) => value.downcast().map(|value| *value).or(Err(CallError::TypeMismatch)),
        Answer::Value(Err(panic)) => resume_unwind(panic),
        Answer::Encoded(_) => Err(error_in(answer)),
    }
}

fn error_in(answer: Answer) -> CallError {
    match answer {
        Answer::Encoded(ReadResult::Failed(reason)) => CallError::ReadFailed(reason.into()),
        _ => CallError::TypeMismatch,
    }
}

/// A read whose answer the caller has not collected yet. Dropping this cancels the read.
struct ReadCall<F> {
    queue: Arc<RequestQueue>,
    number: u64,
    preference: Preference,
    result: ReadReceiver,
    /// Decodes the answer. Once the read has completed, this is the error to return from further calls.
    decode: Result<F, CallError>,
}

impl<T, F: FnOnce(Answer) -> Result<T, CallError> + Send> Waitable<T, CallError> for ReadCall<F> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.queue.check_may_wait(false)?;
        block_on_timeout(poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            let last =
                self.queue.update(|state| state.reads.get_mut(self.number).map(QueuedRead::on_timeout));
            // If the read has just left the queue, its result is being delivered.
            let Some(last) = last else { return block_on(poll_fn(|context| self.poll(context))) };
            Err(read_timeout_error(last, self.queue.route.diagnose_timeout(self.preference)))
        })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        let answer = ready!(Pin::new(&mut self.result).poll(context));
        let answer = answer.unwrap_or(Err(Failure::ReplicaStopped)).map_err(Failure::into_error);
        let decode = mem::replace(&mut self.decode, Err(CallError::AlreadyReturned));
        let result = decode.and_then(|decode| decode(answer?));
        if let Err(error) = &result {
            self.decode = Err(error.clone());
        }
        Poll::Ready(result)
    }
}

impl<F> Drop for ReadCall<F> {
    fn drop(&mut self) {
        if self.decode.is_ok() {
            self.queue.cancel_read(self.number);
        }
    }
}
