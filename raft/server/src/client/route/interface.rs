//! The interface between a handle's retries and the replica that serves them.

use std::{
    any::Any,
    sync::{Arc, Weak},
};

use bytes::Bytes;

use super::failure::Failure;
use crate::{
    connection::{Attempt, Diagnosis, Preference},
    consensus::LogIndex,
    env::{Instant, thread},
    protocol::{Read, ReadResult, Replies},
    replica::{ReadOptions, Subscriber},
    task::InlineTask,
    util::oneshot,
};

/// Identifies a handle and its clones. The default is the plain handle.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FifoId(pub(crate) u64);

/// Makes single attempts, and never retries. No method blocks, and each may run its callback before it returns.
pub(crate) trait Route: Send + Sync {
    /// Proposes encoded [`SessionCommand`](crate::sessions::SessionCommand)s.
    ///
    /// If any of them might ever be applied, the failure must [say so](Failure::may_have_taken_effect), because
    /// after any other failure they may be retried in a different session.
    fn propose(&self, commands: Vec<Bytes>, attempt: Attempt, on_replies: OnReplies);

    /// Returns how to send the next attempt of a read.
    fn mode(&self, read: &ReadRequest) -> Mode;

    /// Reads the state. Returns the attempt's task if it can be canceled, which also cancels the callback.
    fn read(&self, batch: Arc<ReadBatch>, on_answers: OnAnswers) -> Option<Arc<InlineTask>>;

    /// Signals `on_leader` as soon as a quorum confirms or elects a leader, or when no server is left to ask.
    /// Drops it if the wait fails.
    fn await_leader(&self, on_leader: oneshot::Sender<()>);

    /// Returns the rejection that a command would get, if the route knows without sending it that there is no leader.
    fn missing_leader(&self) -> Option<Failure> {
        None
    }

    /// Explains why a read has not completed in time.
    fn diagnose_timeout(&self, preference: Preference) -> Diagnosis;

    /// Returns whether the current thread is needed to serve requests, so that it must not wait for one.
    fn would_deadlock(&self) -> bool;
}

pub(crate) type OnReplies = Box<dyn FnOnce(Result<Replies, Failure>) + Send>;
pub(crate) type OnAnswers = Box<dyn FnOnce(Answers) + Send>;

/// Runs application code on a state. Returns `None` if the state does not yet satisfy the caller's condition.
pub(crate) type Closure = dyn Fn(&dyn Any) -> Option<Answer> + Send + Sync;

/// Decodes a watch's answer. Returns `None` if it equals the one that the caller has seen.
pub(crate) type DecodeChange = dyn Fn(&[u8]) -> Option<Answer> + Send + Sync;

/// A query, a watch or a read closure.
#[derive(Clone)]
pub(crate) struct ReadRequest {
    /// For a read closure, this requests the entire state.
    pub(crate) read: Read,
    /// For a query, a hash that is equal for all queries of its enum variant.
    pub(crate) variant: Option<u64>,
    /// The reference is weak and the caller owns the closure, so that its captured values are never dropped on an
    /// internal client thread.
    pub(crate) closure: Option<Weak<Closure>>,
    pub(crate) decode_change: Option<Arc<DecodeChange>>,
    /// The subscriber whose feed starts at the state that the closure sees.
    pub(crate) subscriber: Option<Weak<Subscriber>>,
    /// Whether the read waits for a state change.
    pub(crate) waits: bool,
    /// Whether an earlier attempt has found no change.
    pub(crate) is_recheck: bool,
    /// Whether the state machine is on disk, so that its state cannot be sent to the caller.
    pub(crate) is_on_disk: bool,
    pub(crate) options: ReadOptions,
    pub(crate) preference: Preference,
    pub(crate) fifo: Option<FifoId>,
    /// An index that a sequential read must see, in addition to everything that its handle has seen.
    pub(crate) min_index: Option<LogIndex>,
}

/// How an attempt of a read is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// In one request with other queries.
    Batched,
    Alone,
    /// Individually. The server responds when the answer changes, or after
    /// [`WATCH_TIMEOUT`](crate::protocol::WATCH_TIMEOUT). In the other modes, a watch is sent as a plain query, so
    /// that its caller can tell an unchanged answer from no response.
    LongPoll,
    /// Individually and outside any window. The attempt may wait seconds for a change, and costs no server memory.
    Unlimited,
}

/// A non-empty set of reads that are sent in one request.
pub(crate) struct ReadBatch {
    /// The reads, and their numbers in the queue.
    pub(crate) reads: Vec<(u64, Arc<ReadRequest>)>,
    /// How many reads at the end are still held by their FIFOs.
    pub(crate) held: usize,
    /// Replaces the options of the reads.
    pub(crate) options: ReadOptions,
    pub(crate) mode: Mode,
    pub(crate) attempt: Attempt,
    pub(crate) sent_at: Instant,
    /// Called if the attempt finds no change, but keeps waiting for one.
    pub(crate) on_waiting: Option<Box<dyn Fn() + Send + Sync>>,
    /// Whether only the [index](Answers::index) of the attempt is used, so that no closure may run. A read with a
    /// [minimum index](ReadRequest::min_index) thus learns an index that covers its handle's commands.
    pub(crate) is_barrier: bool,
}

/// The result of a [`ReadBatch`]. By default, no read was executed.
#[derive(Default)]
pub(crate) struct Answers {
    /// The results for a prefix of the batch. The remaining reads were not executed.
    pub(crate) results: Vec<Result<Answer, Failure>>,
    /// A log index after which no command is reflected in the results, or `None` if no state was read.
    pub(crate) index: Option<u64>,
}

/// A replica's answer to a read.
pub(crate) enum Answer {
    Encoded(ReadResult),
    /// The result or panic of application code.
    Value(thread::Result<Box<dyn Any + Send>>),
}

impl ReadBatch {
    pub(crate) fn first(&self) -> &ReadRequest {
        &self.reads[0].1
    }

    /// Returns the result of an attempt that failed for all reads.
    pub(super) fn fail(&self, failure: &Failure) -> Answers {
        Answers { results: self.reads.iter().map(|_| Err(failure.clone())).collect(), index: None }
    }
}
