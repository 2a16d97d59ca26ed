//! Proposes, reads and watches on one replica. Callers in this process and the network's handler use the same
//! service, which does not know who is calling.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;

use super::{
    ReadFailure, ReadOptions, Replica, Subscriber,
    state_type::{StateType, user_command},
    watchers::NextChange,
};
use crate::{
    env::Instant,
    health::event,
    node::{
        Consistency, Outcome, RejectionReason, Ticket,
        internals::{HandleExt as _, Outcomes},
    },
    protocol::{Read, ReadResult, Replies},
    sessions::{SessionCommand, SessionResponse},
    state::EncodingError,
    task::{timeout, until},
    util::text::quote,
};

impl Replica {
    /// Proposes session commands, unless servers running an older application version could not apply one of them.
    pub(crate) fn propose(&self, commands: Vec<Bytes>) -> Ticket<Replies> {
        if let Some(index) = self.failed_at() {
            return Ticket::rejected(RejectionReason::StateMachineFailed { index });
        }
        if self.is_version_pending(&commands) {
            return Ticket::rejected(RejectionReason::VersionPending);
        }
        // The metrics count only the application's commands, and as applied only those that reached it.
        let proposed = commands.iter().filter(|command| SessionCommand::has_payload(command)).count();
        let count = move |outcomes: &Outcomes<SessionResponse>| {
            outcomes
                .responses()
                .map_or(proposed, |responses| responses.filter(|it| it.has_application_reply()).count())
        };
        self.node.propose_batch(commands, None, count, Outcomes::each)
    }

    /// Returns whether this replica could apply all of the commands.
    pub(crate) fn supports(&self, commands: &[Bytes]) -> bool {
        commands.iter().all(|command| (self.state_type.checks.new)(command).is_ok())
            && !self.is_version_pending(commands)
    }

    /// Returns whether any command requires a newer state machine version than the active one. Commands are
    /// decoded only during a rolling upgrade.
    fn is_version_pending(&self, commands: &[Bytes]) -> bool {
        let is_outdated = self.known_version() > 1 && self.state_version() < self.known_version();
        // Skip the check if the node has stopped, because the node then rejects the command with a more
        // useful reason.
        is_outdated
            && self.node.stop_reason().is_none()
            && commands
                .iter()
                .filter_map(user_command)
                .any(|command| (self.state_type.introduced_in)(&command) > self.state_version())
    }

    /// Waits until a quorum confirms the leader or elects a new one. An election ends the wait on its own,
    /// because a new leader accepts commands immediately but confirms reads only after committing an entry.
    /// Returns `false` if the confirmation fails.
    pub(crate) async fn await_leader(&self) -> bool {
        let elected = self.node.next_leader();
        let confirmed = until(async { drop(elected.await) }, self.read_barrier()).await;
        confirmed.is_none_or(|outcome| outcome.applied().is_some())
    }

    /// Returns a function that evaluates a read against a state. The read fails if the application panics, or if
    /// the result exceeds `max_bytes`.
    pub(crate) fn evaluator(&self, read: Read, max_bytes: usize) -> impl Fn(&dyn Any) -> ReadResult + use<> {
        let StateType { query, encode, .. } = *self.state_type;
        let conditions = self.conditions.clone();
        let answer = move |state: &dyn Any, bytes: &[u8]| {
            query(state, bytes, max_bytes).unwrap_or_else(|error| {
                event!(conditions, "query_unknown", "rejected a client's query: {}", quote(error));
                ReadResult::UnknownQuery
            })
        };
        move |state| {
            let result = catch_unwind(AssertUnwindSafe(|| match &read {
                Read::Query(bytes) | Read::Watch { query: bytes, .. } => answer(state, bytes),
                Read::State => encode(state, max_bytes),
            }));
            match result {
                Ok(ReadResult::Value(value)) if read.has_seen(&value) => ReadResult::Unchanged,
                Ok(result) if result.size() > max_bytes => {
                    ReadResult::Failed(EncodingError::TooLarge { max: max_bytes }.to_string())
                }
                Ok(result) => result,
                Err(payload) => ReadFailure::Panicked(payload).into(),
            }
        }
    }
}

/// A read of one replica. A plain read [checks](Self::check) the state once. A watch checks it again after each
/// [change](Self::await_change), until its caller is satisfied or its time is up.
pub(crate) struct ReplicaRead {
    pub(crate) replica: Arc<Replica>,
    pub(crate) options: ReadOptions,
    /// The subscriber whose feed starts at the state that this read sees.
    pub(crate) subscriber: Option<Weak<Subscriber>>,
    /// When a watch ends even if nothing has changed.
    watch_end: Option<Instant>,
    /// The first change that a watch's last check may not have seen.
    change: Option<NextChange>,
}

impl ReplicaRead {
    /// Creates a read, which is a watch if it has a `watch_time`.
    pub(crate) fn new(replica: Arc<Replica>, options: ReadOptions, watch_time: Option<Duration>) -> Self {
        let watch_end = watch_time.map(|time| Instant::now() + time);
        Self { replica, options, subscriber: None, watch_end, change: None }
    }

    pub(crate) const fn is_watch(&self) -> bool {
        self.watch_end.is_some()
    }

    /// Passes the state to `read`, once it is fresh enough.
    pub(crate) async fn check<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&dyn Any) -> T + Send + 'static,
    ) -> Outcome<Result<T, ReadFailure>> {
        let (watcher, change) = self.watch_end.map(|_| NextChange::new()).unzip();
        self.change = change;
        self.replica.run_read(self.options, watcher, self.subscriber.clone(), read).await
    }

    /// Returns a log index after which no command was visible to any check so far.
    pub(crate) fn index(&self) -> u64 {
        self.replica.node.last_applied().0
    }

    /// Waits until the state may differ from that of the last check. Returns `false` if the watch's time is up, and
    /// fails if the replica stops.
    pub(crate) async fn await_change(&mut self) -> Result<bool, RejectionReason> {
        let Some((change, end)) = self.change.take().zip(self.watch_end) else { return Ok(false) };
        // The state was fresh enough and never regresses, so later checks need no leader.
        self.options.consistency = Consistency::Local;
        let changed = timeout(end - Instant::now(), change.wait()).await;
        Ok(changed.transpose()?.is_some())
    }
}
