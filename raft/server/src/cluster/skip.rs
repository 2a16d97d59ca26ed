//! Skips a command on which a group's replicas failed. [`failure`](crate::replica::failure) explains the
//! protocol and why it is safe.
//!
//! A halted replica is restarted once it may proceed past the command. A halted leader transfers leadership
//! to a replica that is further ahead.

use std::{cmp::Ordering, sync::Arc, time::Duration};

use super::{
    GRACE_PERIOD, MetadataStore, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, Services, reconciler::Ticker,
};
use crate::{
    admin::{
        AdminError, BlockedOn, RejectionCause, rejected,
        rpc::{self, Rpc as _},
    },
    consensus::{LogIndex, NodeId},
    data_dir::Skips,
    group::GroupId,
    log::internals::LogRepair as _,
    metadata::{GroupChange, MetadataCommand, Placement, ServerId, Skip},
    node::{FailureCause, Method},
    protocol::{ErrorResponse, Response},
    replica::{Failures, Replicas, Runtime},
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
    pub(crate) fn new(services: &Services, failures: &Arc<Failures>, skips: &Arc<Skips>) -> Self {
        Self {
            metadata: Arc::clone(&services.metadata),
            replicas: Arc::clone(&services.replicas),
            runtime: Arc::clone(&services.runtime),
            failures: Arc::clone(failures),
            peers: Arc::clone(&services.peers),
            skips: Arc::clone(skips),
        }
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
            (node, self.peers.send(ServerId::of(node), request, PROBE_TIMEOUT).await)
        };
        let mut members = Vec::new();
        let mut waiting = Vec::new();
        for (node, response) in block_on(join_all(placement.replicas().map(ask))) {
            match response {
                Ok(promise @ Response::Value(_)) => {
                    members.extend(
                        rpc::PromiseSkip::decode(promise)
                            .or_else(|it| rejected(RejectionCause::NotPossible, it.to_string()))?,
                    );
                }
                Ok(Response::Failed(reason)) => return rejected(RejectionCause::NotPossible, reason),
                Ok(Response::InProgress(reason)) => waiting.push((node, reason)),
                _ => waiting.push((node, format!("{} is not responding", ServerId::of(node)))),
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
        let server = self.metadata.server;
        let replica = self.replicas.running(group);
        let waits = |reason: &str| Err(ErrorResponse::InProgress(format!("{server} {reason}")));
        let has_applied = |advice: &str| {
            Err(ErrorResponse::Failed(format!(
                "{server} has applied index {index}, so it cannot be skipped; {advice}"
            )))
        };
        if self.failures.applied_before_stop(group) >= index {
            return Err(ErrorResponse::Failed(format!(
                "{server} has applied index {index} in a previous run, so it cannot be skipped; roll back \
                 to the previous application version"
            )));
        }
        let log = self.runtime.log().and_then(|log| log.summary(group).ok()?);
        if log.is_some_and(|log| log.last < index && !log.has_lost_entries) {
            return Ok(Vec::new());
        }
        let Some(replica) = replica else { return waits("is not running a replica of the group") };
        let Some(failure) = self.failures.of(group) else {
            return match replica.node.last_applied().0 {
                applied if applied < index => {
                    waits(&format!("has applied the log only up to index {applied}"))
                }
                _ => has_applied(
                    "if other replicas failed at that index, restart them with the same application \
                     version as this server",
                ),
            };
        };
        match failure.index.0.cmp(&index) {
            Ordering::Greater => {
                has_applied(&format!("its replica failed later, at index {}", failure.index))
            }
            Ordering::Less => waits(&format!("failed earlier, at index {}", failure.index)),
            Ordering::Equal if failure.cause == FailureCause::Promise => {
                waits("is waiting for an earlier skip attempt to finish")
            }
            Ordering::Equal if failure.cause == FailureCause::BatchCommit => {
                waits("is retrying a failed batch")
            }
            Ordering::Equal if failure.method != Method::Apply => Err(ErrorResponse::Failed(format!(
                "`{}` failed on {server}, but only commands can be skipped; fix the application and \
                 restart the servers",
                failure.method
            ))),
            Ordering::Equal => Ok(Vec::from_iter(replica.node.status().core.membership.members())),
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
            let promised = self.skips.of(group).promises.remove(&failure.index.0);
            if let Some(round) = promised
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
