//! Skips a command at which the replicas of a group have failed. [`failure`](crate::replica::failure) explains the protocol, and
//! why it is safe.

use std::cmp::Ordering;

use super::preflight::GRACE_PERIOD;
use crate::{
    admin::{AdminError, BlockedOn, refused},
    client::value_in,
    cluster::{ClusterAgent, PROBE_TIMEOUT},
    consensus::NodeId,
    group::{GroupId, server_of},
    metadata::{GroupChange, MetadataCommand, Placement, Skip},
    node::{FailureCause, Method},
    protocol::{PeerRequest, Response},
    task::{block_on, join_all},
};

impl ClusterAgent {
    /// Skips the command at `index` of a group's log, and waits until the replica on this server has passed it. The skip fails
    /// if a replica does not answer, or does not catch up, within the grace period. It may have been starting.
    pub(super) fn skip(&self, group: GroupId, index: u64, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        self.retry_with_grace(blocked_on, || {
            let placement = self.context.metadata.read().groups.group(group).cloned();
            let Some(placement) = placement else { return refused("the group was removed") };
            if placement.skipped.contains(&index) {
                return Ok(Some(()));
            }
            // Ask first without a promise, so that a skip that is not possible holds no replica back.
            self.ask_replicas(group, &placement, index, None)?;
            let (round, generation) = (placement.skip_round, placement.generation);
            let left = self.ask_replicas(group, &placement, index, Some(round))?;
            let skip = GroupChange::Skip(Skip { group, index, round, generation, left });
            self.commit_one(MetadataCommand::Groups(skip)).map(|_| None)
        })?;
        // The command is skipped even if this server cannot restart its replica.
        let _is_running = self.retry(GRACE_PERIOD, |_| {
            self.context.failures.of(group).is_none_or(|failure| failure.index != index).then_some(Ok(()))
        });
        Ok(())
    }

    /// Asks all replicas whether the command can be skipped, and for their promises if there is a `round`. Returns those that need
    /// not promise. The error is `InProgress` if a later attempt may succeed.
    fn ask_replicas(
        &self,
        group: GroupId,
        placement: &Placement,
        index: u64,
        round: Option<u64>,
    ) -> Result<Vec<NodeId>, AdminError> {
        let ask = async |node| {
            (node, self.call(node, PeerRequest::PromiseSkip { group, index, round }, PROBE_TIMEOUT).await)
        };
        let (mut members, mut waiting) = (Vec::new(), Vec::new());
        for (node, response) in block_on(join_all(placement.replicas().map(ask))) {
            match response {
                Some(promise @ Response::Value(_)) => {
                    members.extend(value_in::<Vec<NodeId>>(promise).or_else(|it| refused(it.to_string()))?);
                }
                Some(Response::Failed(reason)) => return refused(reason),
                Some(Response::InProgress(reason)) => waiting.push((node, reason)),
                _ => waiting.push((node, format!("{} does not answer", server_of(node)))),
            }
        }
        let has_left = |node: &NodeId| placement.leaving.contains(node) && !members.contains(node);
        match waiting.iter().find(|(node, _)| !has_left(node)) {
            Some((_, reason)) => Err(AdminError::InProgress(format!(
                "{reason}, so it cannot promise that it has not applied index {index}. Try again when it has failed there too. If \
                 it is lost for good, remove it first, but a skip then voids any replies that it has given since that command"
            ))),
            None if members.is_empty() => {
                refused(format!("no replica has failed at index {index}: check the index and the group"))
            }
            None => Ok(waiting.into_iter().map(|(node, _)| node).collect()),
        }
    }

    /// Says whether this server has certainly not applied the command at `index`. If so, and if there is a `round`, it durably
    /// promises not to apply it before that round has ended. This may block.
    pub(crate) fn promise_skip(&self, group: GroupId, index: u64, round: Option<u64>) -> Response {
        match (self.check_not_applied(group, index), round) {
            (Response::Value(_), Some(round)) => {
                match self.context.failures.skips.promise(group, index, round) {
                    // The replica may have gone on before it saw the promise.
                    Ok(()) => self.check_not_applied(group, index),
                    Err(error) => Response::InProgress(format!(
                        "{} cannot write to its directory ({error})",
                        self.context.server
                    )),
                }
            }
            (response, _) => response,
        }
    }

    fn check_not_applied(&self, group: GroupId, index: u64) -> Response {
        let (server, replica) = (self.context.server, self.running_replica(group));
        let waits = |reason: &str| Response::InProgress(format!("{server} {reason}"));
        let has_applied = |advice: &str| {
            Response::Failed(format!("{server} has applied index {index}, so it cannot be skipped: {advice}"))
        };
        if self.context.failures.applying.applied_before(group) >= index {
            return Response::Failed(format!(
                "{server} has applied index {index} before it was restarted, so it cannot be skipped: go back to the earlier program"
            ));
        }
        let log = self.context.log().and_then(|log| log.summary(group).ok()?);
        if log.is_some_and(|log| log.last < index && !log.has_lost_entries) {
            return Response::of(&Vec::<NodeId>::new());
        }
        let Some(replica) = replica else { return waits("runs no replica of the group") };
        let Some(failure) = self.context.failures.of(group) else {
            return match replica.node.last_applied().0 {
                applied if applied < index => {
                    waits(&format!("has applied the log only up to index {applied}"))
                }
                _ => has_applied(
                    "if other replicas have failed there, restart them with the program that this server runs",
                ),
            };
        };
        match failure.index.cmp(&index) {
            Ordering::Greater => has_applied(&format!("it has failed later, at index {}", failure.index)),
            Ordering::Less => waits(&format!("has failed earlier, at index {}", failure.index)),
            Ordering::Equal if failure.cause == FailureCause::Promise => {
                waits("awaits the end of an earlier attempt")
            }
            Ordering::Equal if failure.method != Method::Apply => Response::Failed(format!(
                "`{}` has failed on {server}, and only commands can be skipped: correct the program, and restart the servers",
                failure.method
            )),
            Ordering::Equal => Response::of(&Vec::from_iter(replica.node.status().core.membership.members())),
        }
    }
}
