//! Snapshots: how a follower catches up if the leader has compacted the entries that it needs (§7).
//!
//! The code is in protocol order: the leader sends its latest snapshot, the follower installs it, and the
//! leader's transport reports progress.

use alloc::{boxed::Box, sync::Arc};

use slog::{debug, info};

use super::{Raft, role::Leader};
use crate::{
    entries::Entries,
    error::StepError,
    log::Log,
    message::Message,
    progress::{Progress, ProgressState, SnapshotStatus},
    storage::{Snapshot, StorageError},
    types::{LogIndex, NodeId, Term, Tick},
};

/// Returns a snapshot message that covers index `needed`, or `None` if the follower must wait.
pub(crate) fn snapshot_for(
    progress: &mut Progress,
    needed: LogIndex,
    log: &Log,
    now: Tick,
) -> Result<Option<Message>, StorageError> {
    // Pause replication first, so that if no snapshot is sent now, the leader retries after the next
    // heartbeat response. Unresponsive followers get no snapshot.
    progress.probe_from(progress.next);
    progress.wait();
    if !progress.recent_active || now < progress.next_snapshot_at {
        return Ok(None);
    }
    // After a failed transfer, retry with the same snapshot unless the log was compacted past it. After a
    // successful transfer, use the latest snapshot: the follower may have ignored the delivered one, as
    // raft-rs does if the snapshot's membership does not include the receiver.
    progress.forget_outdated_snapshot(log.first_index()?);
    let helps = |last: LogIndex| last >= needed && last <= log.last_index();
    let snapshot = match progress.snapshot.take() {
        Some(snapshot) if progress.is_snapshot_partial => Ok(Some(snapshot)),
        _ => log.snapshot_for_follower().map(|snapshot| snapshot.map(Arc::new)),
    };
    match snapshot {
        Ok(Some(snapshot)) if helps(snapshot.last.index) => {
            let size = Some(snapshot.data.size());
            let message = Message::SnapshotRequest { snapshot: Box::new(Snapshot::clone(&snapshot)), size };
            progress.on_snapshot_sent(snapshot, now);
            Ok(Some(message))
        }
        Ok(_) => Ok(None),
        Err(error) if error.is_temporary() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Releases undelivered snapshots that will not be retried, since each may pin a deleted file on disk.
pub(crate) fn forget_outdated_snapshots(leader: &mut Leader, log: &Log) {
    for (_, progress) in leader.progress.iter_mut().filter(|(_, progress)| progress.snapshot.is_some()) {
        if let Ok(first) = log.first_index() {
            progress.forget_outdated_snapshot(first);
        }
    }
}

impl Raft {
    /// Handles a snapshot request from a raft-rs follower, which retransmits it after each heartbeat.
    pub(crate) fn on_snapshot_wanted(&mut self, from: NodeId, index: LogIndex) -> Result<(), StepError> {
        let Some(progress) = self.role.progress_mut(from) else { return Ok(()) };
        progress.recent_active = true;
        // A waiting follower acknowledges nothing past `index`, so a higher match index means that the
        // request is stale.
        if progress.matched > index || matches!(progress.state, ProgressState::Snapshot { .. }) {
            return Ok(());
        }
        if index > progress.wanted_snapshot {
            progress.wanted_snapshot = index;
            info!(
                self.logger,
                "{from} will not accept entries until it receives a snapshot covering index {index}"
            );
        }
        if let Some(message) = snapshot_for(progress, index, &self.log, self.now)? {
            self.send(from, message);
        }
        Ok(())
    }

    /// Whether a follower has asked for a newer snapshot than the stored one, and this node has applied
    /// enough entries to create it.
    pub(crate) fn is_snapshot_wanted(&self) -> bool {
        let Some(leader) = self.role.as_leader() else { return false };
        let Ok(stored) = self.log.stored_state() else { return false };
        let possible = stored.snapshot_index.next()..=self.log.applied();
        leader.progress.iter().any(|(_, progress)| possible.contains(&progress.wanted_snapshot))
    }

    /// Handles a snapshot, which the leader sends because it no longer has the entries that this node needs.
    pub(crate) fn on_snapshot_request(
        &mut self,
        leader: NodeId,
        snapshot: Box<Snapshot>,
        size: Option<u64>,
    ) -> Result<(), StepError> {
        debug_assert!(
            self.follows(leader),
            "snapshot from {leader}, which is not the leader of term {}",
            self.term
        );
        let last = snapshot.last;
        let exists = last.index == LogIndex::ZERO || last.term > Term::ZERO;
        if !exists || last.term > self.term || last.index > LogIndex::MAX {
            return Err(StepError::MalformedSnapshot { from: leader, last, term: self.term });
        }
        if !snapshot.membership.is_known() {
            return Err(StepError::SnapshotWithoutVoters { from: leader, last });
        }
        let received = snapshot.data.size();
        if let Some(sent) = size
            && sent != received
        {
            return Err(StepError::SnapshotSizeMismatch { from: leader, sent, received });
        }
        if last.index <= self.log.committed() {
            self.require_same_committed(leader, last)?;
        } else if let Some(&(_, theirs)) = self.divergence.as_deref() {
            // A newer snapshot does not reveal which entries it covers, so only an append can clear a known
            // divergence.
            self.require_same_committed(leader, theirs)?;
        }
        let matched = if last.index <= self.log.committed() {
            debug!(self.logger, "snapshot {last} holds nothing new -> ignore"; "commit" => %self.log.committed());
            self.log.committed()
        } else if self.log.contains(last)? {
            // Figure 13, step 6: the log contains the snapshot's last entry, so it also has all earlier
            // entries, and they are committed.
            debug!(self.logger, "the log already contains {last} -> only commit up to there");
            self.log.commit_to(last.index);
            last.index
        } else {
            debug!(self.logger, "snapshot {last} is ahead of the log -> install it");
            self.membership = snapshot.membership.clone();
            self.log.install(snapshot);
            self.forwards.on_snapshot();
            self.matched_prefix.truncate_to(last.index);
            debug_assert!(
                self.log.last_id() == last,
                "installed snapshot at {last}, but the log ends at {}",
                self.log.last_id()
            );
            if self.has_lost_entries() {
                self.finish_repair(last.term, &Entries::EMPTY);
            }
            last.index
        };
        self.acknowledge(leader, matched);
        Ok(())
    }

    /// Handles the transport's status report for a snapshot sent to `node`.
    pub(crate) fn report_snapshot(&mut self, node: NodeId, status: SnapshotStatus) {
        let now = self.now;
        if let Some(progress) = self.role.progress_mut(node) {
            progress.is_snapshot_partial = status != SnapshotStatus::Finish;
            progress.on_snapshot_status(status, now);
        }
    }
}
