//! Skips a committed command on which the state machine fails. All replicas must skip it, or none.
//!
//! 1. `ReplicaMachine::guarded` catches the error or panic, and **halts** the replica at that command
//!    (`replica/failure.rs`). A halted replica keeps storing the log and voting.
//! 2. An operator runs `quorate skip`. [`Skipper::skip`] asks every replica in the group's placement for a **promise**:
//!    "I have not applied this command, and will not until I know that the group's current skip **round** has ended."
//! 3. A replica [promises](Facts::decide) only if it failed on that command, or if its log does not reach that far. It
//!    persists the promise first (`data_dir/skips.rs`).
//! 4. The server commits the [`Skip`] to the metadata, which accepts it only if the round and the replicas are
//!    unchanged. That adds the index to the placement's skipped commands, and ends the round
//!    (`metadata/placement/group.rs`).
//! 5. Each server that sees the round end persists the skipped indexes and drops its promise, in a single write.
//!    [`Skipper::restart_unblocked`] then restarts its halted replica.
//! 6. The replica replays its log, and answers that command with `Reply::Skipped` (`replica/machine/group_state.rs`).
//!
//! If a replica halts because of its promise, for example after restarting with a fixed application, it ends the round
//! without a skip, so an interrupted skip blocks nothing. A halted leader transfers leadership to a replica that is
//! past the command. [`Skipper::unblock_halted`] does both.
//!
//! # Why no replica applies a skipped command
//! The metadata log orders the skip, the end of the round, and all placement changes. Consider a skip that
//! was accepted.
//!
//! - A replica that was in the placement at that time gave its promise. It had not applied the command
//!   earlier, and it checks again after persisting the promise, so it did not apply it in between. It keeps
//!   the promise until it sees a later round, and by then its metadata contains the skip.
//! - A replica added later starts only after its server has seen the entry that adds it, which follows the
//!   skip. The main group's replica starts earlier, so a server receives that group's skipped indexes when it
//!   joins.
//! - A snapshot comes from another replica, for which the same holds.
//! - A replica that is being removed need not promise if it is no longer a member of the Raft group. It can
//!   neither lead nor confirm a read, and the skip permanently removes it from the placement.
//!
//! # What is not covered
//! A new build of the application may fail on a command that an earlier build applied and acknowledged. A
//! replica that knows it applied the command withholds its promise. It knows this from the `applying` file, which
//! lags by a tick of the reconciler and is not fsynced. The command can therefore be skipped if each replica that
//! applied it was removed, was killed within that tick, or lost power before the file reached the disk. A removed
//! replica may also expose the command to local reads until its server learns of the removal.
//!
//! A database must fully roll back a commit that returns an error. Otherwise, its replica promises even
//! though it has applied the command, and only a digest comparison detects the divergence. A replica also
//! diverges if its directory is replaced by a copy from before a skip and started with a fixed application:
//! the main replica in that copy has neither the promise nor the skipped indexes.

use std::{cmp::Ordering, sync::Arc, time::Duration};

use crate::{
    admin::{AdminError, BlockedOn, RejectionCause, rejected},
    consensus::{LogIndex, NodeId},
    data_dir::Skips,
    group::GroupId,
    log::internals::LogRepair as _,
    metadata::{GroupChange, MetadataCommand, Placement, ServerId, Skip},
    node::{Failure, FailureCause, Method},
    protocol::{ErrorResponse, RpcError, rpc},
    replica::{Failures, Replicas, Runtime},
    services::{GRACE_PERIOD, MetadataStore, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, Services, Ticker},
    task::{TaskSet, block_on, join_all, sleep, timeout},
    util::backoff::BackoffRange,
};

/// Backoff between polls for the progress of a halted replica's peers.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(100), max: Duration::from_secs(2) };

/// Skips commands and unblocks halted local replicas.
pub(crate) struct Skipper {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    runtime: Arc<Runtime>,
    failures: Arc<Failures>,
    peers: Arc<Peers>,
    skips: Arc<Skips>,
}

impl Skipper {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, replicas, runtime, peers, stores, .. } = services.clone();
        Self { metadata, replicas, runtime, failures: stores.failures, peers, skips: stores.skips }
    }

    /// Skips the command at `index` in a group's log, and waits until the local replica is past it. Fails if
    /// a replica does not respond or catch up within the grace period. That period gives replicas that are
    /// just starting time to do so.
    pub(super) fn skip(&self, group: GroupId, index: u64, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        self.metadata.retry_with_grace(blocked_on, || {
            let placement = self.metadata.snapshot().groups.group(group).cloned();
            let Some(placement) = placement else {
                return rejected(RejectionCause::UnknownGroup, "the group was removed");
            };
            if placement.skipped.contains(&index) {
                return Ok(Some(()));
            }
            // Do a dry run without promises first, so that an impossible skip does not block any replica.
            self.ask_replicas(group, &placement, index, None)?;
            let round = placement.skip_round;
            let generation = placement.generation;
            let left = self.ask_replicas(group, &placement, index, Some(round))?;
            let skip = GroupChange::Skip(Skip { group, index, round, generation, left });
            self.metadata.commit_one(MetadataCommand::Groups(skip)).map(|_| None)
        })?;
        // The skip has succeeded even if this server cannot restart its replica, so wait only briefly and
        // ignore the result.
        if let Some(slot) = self.replicas.slot(group)
            && self.failures.of(group).is_some()
        {
            slot.wait_for_replica(GRACE_PERIOD, |replica| replica.failed_at() != Some(LogIndex(index)));
        }
        Ok(())
    }

    /// Asks all replicas whether the command can be skipped, and collects their promises if `round` is set.
    /// Returns the replicas that are exempt from promising because they have left the group. Fails with
    /// `InProgress` if a retry may succeed.
    fn ask_replicas(
        &self,
        group: GroupId,
        placement: &Placement,
        index: u64,
        round: Option<u64>,
    ) -> Result<Vec<NodeId>, AdminError> {
        let ask = async |node| {
            let request = rpc::PromiseSkip(group, index, round);
            (node, self.peers.call(ServerId::of(node), request, PROBE_TIMEOUT).await)
        };
        let mut members = Vec::new();
        let mut waiting = Vec::new();
        for (node, response) in block_on(join_all(placement.replicas().map(ask))) {
            match response {
                Ok(promised) => members.extend(promised),
                Err(error @ RpcError::Undecodable(_)) => {
                    return rejected(RejectionCause::NotPossible, error.to_string());
                }
                Err(RpcError::Server(ErrorResponse::Failed(reason))) => {
                    return rejected(RejectionCause::NotPossible, reason);
                }
                Err(RpcError::Server(ErrorResponse::InProgress(reason))) => waiting.push((node, reason)),
                Err(_) => waiting.push((node, format!("{} is not responding", ServerId::of(node)))),
            }
        }
        let has_left = |node: &NodeId| placement.leaving.contains(node) && !members.contains(node);
        match waiting.iter().find(|(node, _)| !has_left(node)) {
            Some((_, reason)) => Err(AdminError::InProgress(format!(
                "{reason}, so it cannot promise that it has not applied index {index}; retry once it has \
                 failed at that index too (if it is permanently lost, remove it first, but the skip then \
                 invalidates any replies it has sent since that command)"
            ))),
            None if members.is_empty() => rejected(
                RejectionCause::NotPossible,
                format!("no replica has failed at index {index}; check the index and the group"),
            ),
            None => Ok(waiting.into_iter().map(|(node, _)| node).collect()),
        }
    }

    /// Verifies that this server has not applied the command at `index`. If `round` is set, also persists a
    /// promise not to apply it until that round ends. Returns the group's members if the local replica has
    /// failed at `index`, or an empty list if its log ends before `index`. May block.
    pub(crate) fn promise_skip(
        &self,
        group: GroupId,
        index: u64,
        round: Option<u64>,
    ) -> Result<Vec<NodeId>, ErrorResponse> {
        let members = self.check_not_applied(group, index)?;
        let Some(round) = round else { return Ok(members) };
        if let Err(error) = self.skips.promise(group, index, round) {
            let server = self.metadata.server;
            return Err(ErrorResponse::InProgress(format!(
                "{server} cannot write to its directory ({error})"
            )));
        }
        // Check again, because the replica may have applied the command before it saw the promise.
        self.check_not_applied(group, index)
    }

    fn check_not_applied(&self, group: GroupId, index: u64) -> Result<Vec<NodeId>, ErrorResponse> {
        let facts = self.facts(group);
        let server = self.metadata.server;
        match facts.decide(index) {
            Decision::Promise(members) => Ok(members),
            Decision::Wait(reason) => Err(ErrorResponse::InProgress(format!("{server} {reason}"))),
            Decision::Veto(reason) => Err(ErrorResponse::Failed(format!("{server} {reason}"))),
        }
    }

    /// Collects what this server knows about its replica of the group. May block.
    fn facts(&self, group: GroupId) -> Facts {
        let replica = self.replicas.running(group);
        let ever_applied = self.failures.applying.applied(group);
        let log = self.runtime.log().and_then(|log| log.summary(group).ok()?);
        let last_index = log.filter(|log| !log.has_lost_entries).map(|log| log.last);
        let replica = match (replica, self.failures.of(group)) {
            (None, _) => ReplicaState::Stopped,
            (Some(replica), None) => ReplicaState::Applying { applied: replica.node.last_applied().0 },
            (Some(replica), Some(failure)) => {
                let members = replica.node.status().core.membership.members().collect();
                ReplicaState::Halted { failure, members }
            }
        };
        Facts { ever_applied, last_index, replica }
    }

    /// Keeps writing the replicas' applied indexes, so that a veto survives the death of the process.
    pub(crate) async fn record_applied(&self, ticker: &Ticker) {
        loop {
            ticker.tick().await;
            let applying = Arc::clone(&self.failures.applying);
            if applying.is_dirty() {
                // Write on another thread, because a hung disk must not block the other controllers.
                let _written = self.replicas.spawn(move |_| applying.flush()).await;
            }
        }
    }

    /// Restarts halted replicas whose command was skipped, whose promise has expired, or that must retry a
    /// batch.
    pub(crate) async fn restart_unblocked(&self, ticker: &Ticker) {
        let mut running = TaskSet::new();
        loop {
            for (group, failure) in self.failures.halted() {
                self.metadata.persist_skips(group, &self.skips);
                let may_restart = match self.skips.is_skipped(group, failure.index.0) {
                    Some(true) => failure.method == Method::Apply,
                    Some(false) => failure.cause == FailureCause::Promise,
                    None => false,
                };
                let retries_batch = failure.cause == FailureCause::BatchCommit;
                if (may_restart || retries_batch) && !running.contains(group) {
                    let restart = move |replicas: &Replicas| replicas.restart(group);
                    running.spawn(group, self.replicas.spawn(restart));
                }
            }
            ticker.tick_with(&mut running).await;
        }
    }

    /// Does what halted replicas need from other servers, for as long as any is halted.
    pub(crate) async fn unblock_halted(&self, ticker: &Ticker) {
        loop {
            let mut backoff = BACKOFF.start();
            while !self.failures.halted().is_empty() {
                self.try_to_unblock().await;
                sleep(backoff.next()).await;
            }
            ticker.tick().await;
        }
    }

    /// Ends the skip rounds that halted replicas are waiting on, and transfers leadership away from halted
    /// leaders. Failures are retried by the next call.
    async fn try_to_unblock(&self) {
        for (group, failure) in self.failures.halted() {
            if let Some(round) = self.skips.promised_round(group, failure.index.0)
                && failure.cause == FailureCause::Promise
            {
                let command = MetadataCommand::Groups(GroupChange::EndSkipRound { group, round });
                self.metadata.submit(&command);
            }
            let Some(replica) = self.replicas.running(group).filter(|replica| replica.leads()) else {
                continue;
            };
            let voters = replica.node.status().core.membership.voters;
            let others = || voters.nodes().filter(|node| *node != replica.id());
            let statuses = self
                .peers
                .call_all(others().map(ServerId::of), rpc::GetReplicaStatus(group), PROBE_TIMEOUT)
                .await;
            let further =
                others().filter_map(|node| Some((statuses.get(&ServerId::of(node))?.applied, node))).max();
            if let Some((_, node)) = further.filter(|(applied, _)| *applied >= failure.index) {
                timeout(RESPONSE_TIMEOUT, replica.node.transfer_leader(node)).await;
            }
        }
    }
}

/// The input to a server's [decision](Facts::decide) about a skip.
struct Facts {
    /// The last index that the replica has applied in any run, or 0.
    ever_applied: u64,
    /// The last index in the log. `None` if the log cannot be read or has lost entries.
    last_index: Option<u64>,
    replica: ReplicaState,
}

enum ReplicaState {
    Stopped,
    Applying { applied: u64 },
    Halted { failure: Arc<Failure>, members: Vec<NodeId> },
}

#[derive(PartialEq, Eq, Debug)]
enum Decision {
    /// The replica has not applied the command. Holds the group's members if the replica failed on it.
    Promise(Vec<NodeId>),
    /// The replica may still apply the command or fail on it, so the caller should ask again.
    Wait(WaitReason),
    /// The command can never be skipped.
    Veto(VetoReason),
}

/// Each message follows the name of a server.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum WaitReason {
    #[error("is not running a replica of the group")]
    Stopped,
    #[error("has applied the log only up to index {0}")]
    Behind(u64),
    #[error("failed earlier, at index {0}")]
    FailedEarlier(u64),
    #[error("is waiting for an earlier skip attempt to finish")]
    EarlierPromise,
    #[error("is retrying a failed batch")]
    RetryingBatch,
}

/// Each message follows the name of a server.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum VetoReason {
    #[error(
        "has applied index {0} in a previous run, so it cannot be skipped; roll back to the previous \
         application version"
    )]
    AppliedInPreviousRun(u64),
    #[error(
        "has applied index {0}, so it cannot be skipped; if other replicas failed at that index, restart them \
         with the same application version as this server"
    )]
    Applied(u64),
    #[error(
        "has applied index {index}, so it cannot be skipped; its replica failed later, at index {failed}"
    )]
    FailedLater { index: u64, failed: u64 },
    #[error("failed in `{0}`, but only commands can be skipped; fix the application and restart the servers")]
    NotACommand(Method),
}

impl Facts {
    /// Decides whether this server can promise that it has not applied the command at `index`. It can only if
    /// its log ends before that command, or if its replica failed on it.
    fn decide(self, index: u64) -> Decision {
        let was_applied = self.ever_applied >= index;
        match self.decide_for_this_run(index) {
            veto @ Decision::Veto(_) => veto,
            _ if was_applied => Decision::Veto(VetoReason::AppliedInPreviousRun(index)),
            decision @ (Decision::Promise(_) | Decision::Wait(_)) => decision,
        }
    }

    fn decide_for_this_run(self, index: u64) -> Decision {
        use Decision::{Promise, Veto, Wait};
        if self.last_index.is_some_and(|last| last < index) {
            return Promise(Vec::new());
        }
        let (failure, members) = match self.replica {
            ReplicaState::Stopped => return Wait(WaitReason::Stopped),
            ReplicaState::Applying { applied } if applied < index => {
                return Wait(WaitReason::Behind(applied));
            }
            ReplicaState::Applying { .. } => return Veto(VetoReason::Applied(index)),
            ReplicaState::Halted { failure, members } => (failure, members),
        };
        let failed = failure.index.0;
        match (failed.cmp(&index), failure.cause) {
            (Ordering::Greater, _) => Veto(VetoReason::FailedLater { index, failed }),
            (Ordering::Less, _) => Wait(WaitReason::FailedEarlier(failed)),
            (Ordering::Equal, FailureCause::Promise) => Wait(WaitReason::EarlierPromise),
            (Ordering::Equal, FailureCause::BatchCommit) => Wait(WaitReason::RetryingBatch),
            (Ordering::Equal, _) if failure.method == Method::Apply => Promise(members),
            (Ordering::Equal, _) => Veto(VetoReason::NotACommand(failure.method)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Decision::{Promise, Veto, Wait},
        *,
    };

    const INDEX: u64 = 7;

    fn decide(replica: ReplicaState) -> Decision {
        Facts { ever_applied: INDEX - 1, last_index: Some(INDEX), replica }.decide(INDEX)
    }

    fn halted(index: u64, method: Method, cause: FailureCause) -> ReplicaState {
        let failure = Failure {
            group: String::new(),
            index: LogIndex(index),
            method,
            cause,
            message: String::new(),
            command: None,
        };
        ReplicaState::Halted { failure: Arc::new(failure), members: vec![NodeId(1)] }
    }

    #[test]
    fn replica_that_failed_on_the_command_promises() {
        assert_eq!(decide(halted(INDEX, Method::Apply, FailureCause::Panic)), Promise(vec![NodeId(1)]));
    }

    #[test]
    fn short_log_allows_a_promise_only_if_it_is_complete() {
        let decide =
            |last_index| Facts { ever_applied: 0, last_index, replica: ReplicaState::Stopped }.decide(INDEX);
        assert_eq!(decide(Some(INDEX - 1)), Promise(Vec::new()));
        assert_eq!(decide(Some(INDEX)), Wait(WaitReason::Stopped));
        assert_eq!(decide(None), Wait(WaitReason::Stopped));
    }

    #[test]
    fn replica_that_applied_the_command_vetoes() {
        assert_eq!(decide(ReplicaState::Applying { applied: INDEX }), Veto(VetoReason::Applied(INDEX)));
        assert_eq!(
            decide(halted(INDEX + 1, Method::Apply, FailureCause::Panic)),
            Veto(VetoReason::FailedLater { index: INDEX, failed: INDEX + 1 })
        );
    }

    #[test]
    fn command_applied_in_a_previous_run_is_vetoed_despite_a_failure() {
        let replica = halted(INDEX, Method::Apply, FailureCause::Panic);
        let facts = Facts { ever_applied: INDEX, last_index: Some(INDEX - 1), replica };
        assert_eq!(facts.decide(INDEX), Veto(VetoReason::AppliedInPreviousRun(INDEX)));
    }

    #[test]
    fn failure_outside_apply_is_vetoed() {
        let method = Method::BeginEpoch;
        assert_eq!(decide(halted(INDEX, method, FailureCause::Panic)), Veto(VetoReason::NotACommand(method)));
    }

    #[test]
    fn replica_that_has_not_tried_the_command_waits() {
        let halted = |index, cause| decide(halted(index, Method::Apply, cause));
        assert_eq!(decide(ReplicaState::Applying { applied: 6 }), Wait(WaitReason::Behind(6)));
        assert_eq!(halted(6, FailureCause::Panic), Wait(WaitReason::FailedEarlier(6)));
        assert_eq!(halted(INDEX, FailureCause::Promise), Wait(WaitReason::EarlierPromise));
        assert_eq!(halted(INDEX, FailureCause::BatchCommit), Wait(WaitReason::RetryingBatch));
    }
}
