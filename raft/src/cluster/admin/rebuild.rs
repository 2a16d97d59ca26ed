//! Rebuilds a replica whose state is wrong from a replica that the operator has chosen.
//!
//! The server with the wrong replica does the work. It needs no current metadata for that, because the wrong replica may be
//! that of the main group. The runtime [explains](crate::runtime::driver::snapshot::rebuild) how the state is replaced.

use std::{io::Write, time::Duration};

use slog::info;

use super::OPERATION_TIMEOUT;
use crate::{
    client::{Download, Obstacle, OperationError, refused},
    cluster::{Cluster, PROBE_TIMEOUT, RESPONSE_TIMEOUT, state_copy},
    consensus::{LogIndex, NodeId},
    env::Instant,
    group::{GroupId, server_of},
    protocol::{AdminRequest, Batch, GroupRequest, Request, Response},
    replica::Replica,
    runtime::{Outcome, RefusalReason},
    sessions::SessionCommand,
    task::{block_on, timeout},
};

/// A rebuild fails if the chosen replica does not catch up with the wrong one within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Has `server` rebuild its replica of `group` from the replica on the server `from`.
    pub(crate) fn rebuild(
        &self,
        id: u64,
        group: GroupId,
        server: NodeId,
        from: NodeId,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        if server == from {
            return refused(format!(
                "{server} cannot be rebuilt from itself: choose a server whose state is right"
            ));
        }
        if server == self.context.server {
            return self.rebuild_replica(group, from, obstacle);
        }
        let request = AdminRequest::Rebuild { group, server: server.0, from: from.0 };
        let (request, mut answered) = (Request::Admin { id, request }, Instant::now());
        self.retry(OPERATION_TIMEOUT, |_| {
            match block_on(self.call(server, &request, PROBE_TIMEOUT)) {
                Some(Response::Done) => return Some(Ok(())),
                Some(Response::Failed(reason)) => return Some(refused(reason)),
                Some(Response::Unknown) => return Some(Err(OperationError::Aborted)),
                Some(Response::InProgress(text)) => {
                    obstacle.set(text);
                    answered = Instant::now();
                }
                _ => {}
            }
            (answered.elapsed() >= RESPONSE_TIMEOUT).then(|| {
                refused(format!("{server} does not answer, or knows no leader: start it, then try again"))
            })
        })
    }

    /// Replaces the state of this server's replica of `group` with that of the replica on the server `from`.
    pub(crate) fn rebuild_replica(
        &self,
        group: GroupId,
        from: NodeId,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        let (server, what) = (self.context.server, self.describe(group));
        let failed = |reason: String| {
            OperationError::Refused(format!("the replica of {what} on {server} was not rebuilt: {reason}"))
        };
        let replica =
            self.running_replica(group).ok_or_else(|| failed("it does not run there".to_owned()))?;
        let source = replica.node.status().core.membership.members().find(|node| server_of(*node) == from);
        let (Some(source), Some(address)) = (source, self.context.metadata.address_of(from)) else {
            return Err(failed(format!("{from} has no replica of the group, so choose another server")));
        };
        if replica.leads() {
            // A leader answers no clients during the pause. The rebuild also works if the transfer fails.
            block_on(timeout(RESPONSE_TIMEOUT, replica.node.transfer_leader(source)));
        }
        obstacle.set(format!("{server} waits for the end of a snapshot, or of another rebuild"));
        let pause = self.retry(OPERATION_TIMEOUT, |_| match block_on(replica.node.pause_for_rebuild()) {
            Outcome::Applied(pause) => Some(Ok(pause)),
            Outcome::NotAccepted(refusal) if refusal.reason == RefusalReason::Busy => None,
            Outcome::NotAccepted(_) | Outcome::Unknown(_) => Some(Err(OperationError::Aborted)),
        })?;
        obstacle.set(format!("{server} receives the state of {from}"));
        let request = Request::CopyReplica { group, after: pause.after.0 };
        let copy = Download::of(self.pool.to_node(from, &address), &request).and_then(state_copy::read);
        let copy = copy.map_err(|error| failed(format!("{from} gives no copy ({error})")))?;
        match block_on(timeout(OPERATION_TIMEOUT, replica.node.rebuild(pause, copy))) {
            Some(Outcome::Applied(end)) => end.map_err(failed)?,
            _ => return Err(OperationError::Aborted),
        }
        info!(self.context.logger, # "resolved", "the replica of {what} on this server was rebuilt from {from}");
        // The servers report a difference until a comparison shows that it has ended.
        obstacle.set("the replicas are being compared");
        block_on(self.compare(group));
        Ok(())
    }

    /// Writes a copy of this server's replica of `group` that contains more entries than `after`.
    pub(crate) fn write_copy(
        &self,
        group: GroupId,
        after: LogIndex,
        output: &mut dyn Write,
    ) -> Result<(), String> {
        let replica = self.running_replica(group).ok_or("it runs no replica")?;
        self.store_state(&replica)?;
        let export = self.retry(CATCH_UP_TIMEOUT, |rest| {
            if replica.node.last_applied() <= after {
                self.extend_log(&replica);
                return None;
            }
            block_on(timeout(rest, replica.node.export()))?.applied().map(Ok)
        });
        let export = export.map_err(|_| "the group has no leader, or this replica does not apply its log")?;
        state_copy::write(export, output).map_err(|error| error.to_string())
    }

    /// Has a replica that was chosen as the right one store its state. Otherwise it would apply its log again after a
    /// restart, perhaps with another result.
    fn store_state(&self, replica: &Replica) -> Result<(), String> {
        let (node, last, mut is_first) = (&replica.node, replica.node.last_applied(), true);
        let failed_before = node.status().counters.snapshots_failed;
        let stored = self.retry(OPERATION_TIMEOUT, |_| {
            let status = node.status();
            if status.failure.is_some()
                || status.stopped.is_some()
                || status.counters.snapshots_failed > failed_before
            {
                return Some(Err(OperationError::Aborted));
            }
            match block_on(node.discard_log(last, std::mem::take(&mut is_first))) {
                Outcome::Applied(is_stored) => is_stored.then_some(Ok(Ok(()))),
                Outcome::NotAccepted(refusal) if refusal.reason == RefusalReason::Busy => {
                    Some(Ok(Err("it is being rebuilt itself: wait for that, or choose another server")))
                }
                Outcome::NotAccepted(_) | Outcome::Unknown(_) => None,
            }
        });
        stored.unwrap_or(Err("it cannot make a snapshot: see its log")).map_err(str::to_owned)
    }

    /// Asks the leader to add an entry without any effect, because the log of an idle group does not grow by itself.
    pub(in crate::cluster) fn extend_log(&self, replica: &Replica) {
        let command = SessionCommand::PassTime.encode();
        match replica.node.status().core.leader {
            Some(leader) if leader != replica.id() => {
                block_on(self.call(
                    leader,
                    &GroupRequest::Propose(Batch(vec![command])).to(replica.group),
                    PROBE_TIMEOUT,
                ));
            }
            // Without a leader, this wakes a replica that is quiesced.
            _ => drop(block_on(timeout(PROBE_TIMEOUT, replica.node.propose(command)))),
        }
    }
}
