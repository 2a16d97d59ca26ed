//! The subscriber's side of a change feed. The replica publishes bytes, and the subscriber's thread decodes them.

use std::{
    fmt,
    future::poll_fn,
    iter::FusedIterator,
    marker::PhantomData,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use crate::{
    client::error::CallError,
    consensus::LogIndex,
    replica::{CloseReason, Event, FeedEnd, ReplicaSlot, Subscriber},
    sessions::Reply,
    state::{self, State},
    task::block_on_timeout,
};

/// The changes that the local replica makes to a group's state, returned by
/// [`LocalGroup::subscribe`](crate::LocalGroup::subscribe).
///
/// Changes arrive in the order in which the replica called the state machine's methods, each at most once, and only
/// after reads on this server can see them. None is missing unless a [`Change::Gap`] says so.
///
/// | to get the next change | use | after the feed has ended |
/// |---|---|---|
/// | blocking | the [`Iterator`] | one error, then `None` |
/// | blocking, with a timeout | [`next_timeout`](Self::next_timeout) | the error, on every call |
/// | from async code | [`next_async`](Self::next_async) | the error, on every call |
///
/// A feed may lag by up to 32 MiB of changes, and never delays the replica. The feeds of a group share one buffer.
///
/// A feed ends once its replica has stopped, after all changes that the replica made. It does not keep its server
/// running. Dropping it unsubscribes.
pub struct Feed<S> {
    subscriber: Arc<Subscriber>,
    slot: Arc<ReplicaSlot>,
    /// Whether the iterator has returned an error.
    is_exhausted: bool,
    state: PhantomData<fn() -> S>,
}

/// An item of a [`Feed`]: a call that the replica made to its state machine, or a gap.
///
/// `index` is the log entry that caused the call. One entry can cause several calls, and many cause none.
#[non_exhaustive]
pub enum Change<S: State> {
    /// The state machine [applied](crate::Replicated::apply) a command. A deduplicated retry and a
    /// [skipped](crate::admin::GroupAdmin::skip) command never reach the state machine, so they are not reported.
    Applied {
        /// The index of the command in the log.
        index: LogIndex,
        /// The command.
        command: S::Command,
        /// The final reply. If a database [rejected](crate::state::Commit::Rejected) the command and rolled it
        /// back, this is the reply of the rejection.
        ///
        /// An error is [`ReplyNotEncoded`](CallError::ReplyNotEncoded) or
        /// [`ReplyNotDecoded`](CallError::ReplyNotDecoded). The command was applied nonetheless.
        reply: Result<S::Reply, CallError>,
    },
    /// [Log time advanced](crate::Replicated::advance_time).
    TimeAdvanced {
        /// The index of the entry whose timestamp advanced the time.
        index: LogIndex,
        /// The time since the previous advance.
        passed: Duration,
    },
    /// A state machine [version began](crate::Replicated::begin_version).
    VersionBegan {
        /// The index of the entry that activated the version.
        index: LogIndex,
        /// The new version.
        version: u32,
    },
    /// An [epoch began](crate::Replicated::begin_epoch).
    EpochBegan {
        /// The index of the entry that began the epoch.
        index: LogIndex,
        /// The new epoch.
        epoch: u64,
    },
    /// Changes may be missing here. The feed continues with later changes, but anything that the subscriber has
    /// derived from earlier ones may be wrong. To catch up, [subscribe](crate::LocalGroup::subscribe) again.
    ///
    /// A gap has one of these causes:
    ///
    /// - This subscriber fell too far behind.
    /// - The replica restored a snapshot.
    /// - The replica restarted, for example for a repair.
    /// - The replica [halted](crate::node::Failure). The gap replaces the whole batch in which it did. Until the
    ///   replica resumes, the feed is silent, and `subscribe` fails like any other read.
    /// - The replica did not stop within ten seconds, or an error stopped it during a batch. The feed then ends.
    /// - A command that the replica decoded could not be decoded again.
    Gap,
}

/// Why a [`Feed`] cannot return another change.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The server has stopped, or its replica of the group has stopped because of an error.
    #[error("the change feed has ended because the server or its replica has stopped")]
    Stopped,
    /// The group and its state were removed.
    #[error("the change feed has ended because the group was removed")]
    GroupRemoved,
    /// The group's replica has left this server.
    #[error("the change feed has ended because the replica has left this server; subscribe on another one")]
    NoLocalReplica,
    /// Waiting would block the thread that produces the changes, as in [`CallError::WouldDeadlock`]. No change was
    /// lost, but as after any error, the iterator ends.
    #[error("a read closure or state machine method cannot wait for its own group's change feed")]
    WouldDeadlock,
}

quorate_consensus::debug_with_message! {
    FeedError: Stopped, GroupRemoved, NoLocalReplica, WouldDeadlock
}

impl<S: State> Feed<S> {
    pub(super) const fn new(subscriber: Arc<Subscriber>, slot: Arc<ReplicaSlot>) -> Self {
        Self { subscriber, slot, is_exhausted: false, state: PhantomData }
    }

    /// Waits up to `timeout` for the next change, and returns `None` if there is none by then. With
    /// [`Duration::ZERO`], it does not block.
    ///
    /// # Errors
    /// [`FeedError`] once the feed has ended and all its changes were returned, or if waiting would deadlock.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Change<S>>, FeedError> {
        if let Poll::Ready(change) = self.poll(&Context::from_waker(Waker::noop())) {
            return change.map(Some);
        }
        if timeout.is_zero() {
            return Ok(None);
        }
        if self.slot.would_deadlock() {
            return Err(FeedError::WouldDeadlock);
        }
        block_on_timeout(self.next_async(), timeout).transpose()
    }

    /// Waits for the next change, on any executor. The future has no timeout. It is cancel safe: dropping it
    /// loses no change.
    ///
    /// # Errors
    /// [`FeedError`] once the feed has ended and all its changes were returned.
    pub async fn next_async(&mut self) -> Result<Change<S>, FeedError> {
        poll_fn(|context| self.poll(context)).await
    }

    fn poll(&self, context: &Context<'_>) -> Poll<Result<Change<S>, FeedError>> {
        Poll::Ready(match ready!(self.subscriber.poll(context)) {
            Ok(event) => Ok(Change::decode(&event)),
            Err(FeedEnd::Closed(CloseReason::Stopped) | FeedEnd::ReplicaFailed) => Err(FeedError::Stopped),
            Err(FeedEnd::Closed(CloseReason::GroupRemoved)) => Err(FeedError::GroupRemoved),
            Err(FeedEnd::NoReplica) => Err(FeedError::NoLocalReplica),
        })
    }
}

impl<S: State> Iterator for Feed<S> {
    type Item = Result<Change<S>, FeedError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.is_exhausted {
            if let Some(result) = self.next_timeout(Duration::MAX).transpose() {
                self.is_exhausted = result.is_err();
                return Some(result);
            }
        }
        None
    }
}

impl<S: State> FusedIterator for Feed<S> {}

impl<S> fmt::Debug for Feed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("group", &self.slot.name).finish_non_exhaustive()
    }
}

impl<S: State> Change<S> {
    fn decode(event: &Event) -> Self {
        match *event {
            Event::Applied { index, ref command, ref reply } => match state::decode(command) {
                Ok(command) => Self::Applied { index, command, reply: decode_reply::<S>(reply) },
                Err(_) => Self::Gap,
            },
            Event::TimeAdvanced { index, passed } => Self::TimeAdvanced { index, passed },
            Event::VersionBegan { index, version } => Self::VersionBegan { index, version },
            Event::EpochBegan { index, epoch } => Self::EpochBegan { index, epoch },
            Event::Gap => Self::Gap,
        }
    }
}

fn decode_reply<S: State>(reply: &Reply) -> Result<S::Reply, CallError> {
    match reply {
        Reply::User(reply) => state::decode(reply).map_err(CallError::ReplyNotDecoded),
        Reply::NotEncoded(reason) => Err(CallError::ReplyNotEncoded(reason.as_str().into())),
        _ => Err(CallError::TypeMismatch),
    }
}

impl<S: State<Command: fmt::Debug, Reply: fmt::Debug>> fmt::Debug for Change<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied { index, command, reply } => f
                .debug_struct("Applied")
                .field("index", index)
                .field("command", command)
                .field("reply", reply)
                .finish(),
            Self::TimeAdvanced { index, passed } => {
                f.debug_struct("TimeAdvanced").field("index", index).field("passed", passed).finish()
            }
            Self::VersionBegan { index, version } => {
                f.debug_struct("VersionBegan").field("index", index).field("version", version).finish()
            }
            Self::EpochBegan { index, epoch } => {
                f.debug_struct("EpochBegan").field("index", index).field("epoch", epoch).finish()
            }
            Self::Gap => f.write_str("Gap"),
        }
    }
}
