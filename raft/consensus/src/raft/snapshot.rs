//! Snapshots: how a follower catches up if the leader has compacted the entries that it needs (§7).
//!
//! In the order of events: the leader sends its latest snapshot, the follower installs it, and the leader's
//! transport reports the progress.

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

/// Returns the snapshot for a follower, if it contains the entry `needed`. `None` if the follower must wait.
pub(crate) fn snapshot_for(
    progress: &mut Progress,
    needed: LogIndex,
    log: &Log,
    now: Tick,
) -> Result<Option<Message>, StorageError> {
    // If no snapshot is sent now, the leader tries again when the next heartbeat is answered. It sends none
    // to a follower that does not answer.
    progress.probe_from(progress.next);
    progress.wait();
    if !progress.recent_active || now < progress.next_snapshot_at {
        return Ok(None);
    }
    // If the last snapshot did not arrive, send the same one again as long as the log continues after it.
    // Otherwise the follower may have ignored it: raft-rs does so if it is no member in the snapshot.
    progress.forget_outdated_snapshot(log.first_index()?);
    let helps = |last: LogIndex| last >= needed && last <= log.last_index();
    let snapshot = match progress.snapshot.take() {
        Some(snapshot) if progress.is_snapshot_partial => Ok(Some(snapshot)),
        _ => log.snapshot_for_follower().map(|snapshot| snapshot.map(Arc::new)),
    };
    match snapshot {
        Ok(Some(snapshot)) if helps(snapshot.last.index) => {
            let message = Message::SnapshotRequest { snapshot: Box::new(Snapshot::clone(&snapshot)) };
            progress.on_snapshot_sent(snapshot, now);
            Ok(Some(message))
        }
        Ok(_) => Ok(None),
        Err(error) if error.is_temporary() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Releases snapshots that did not arrive and will not be sent again. Each of them may keep a deleted file on
/// the disk.
pub(crate) fn forget_outdated_snapshots(leader: &mut Leader, log: &Log) {
    for (_, progress) in leader.progress.iter_mut().filter(|(_, progress)| progress.snapshot.is_some()) {
        if let Ok(first) = log.first_index() {
            progress.forget_outdated_snapshot(first);
        }
    }
}

impl Raft {
    /// Handles the request of a follower of raft-rs. It repeats this after each heartbeat.
    pub(crate) fn on_snapshot_wanted(&mut self, from: NodeId, index: LogIndex) -> Result<(), StepError> {
        let Some(progress) = self.role.progress_mut(from) else { return Ok(()) };
        progress.recent_active = true;
        // The follower acknowledges no later entry while it waits, so in that case the request is late.
        if progress.matched > index || matches!(progress.state, ProgressState::Snapshot { .. }) {
            return Ok(());
        }
        if index > progress.wanted_snapshot {
            progress.wanted_snapshot = index;
            info!(self.logger, "{from} accepts no entries until it gets a snapshot with entry {index}");
        }
        if let Some(message) = snapshot_for(progress, index, &self.log, self.now)? {
            self.send(from, message);
        }
        Ok(())
    }

    /// Whether a follower has asked for a later snapshot than the stored one, and it can be created now.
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
    ) -> Result<(), StepError> {
        debug_assert!(
            self.follows(leader),
            "{leader} sends a snapshot, and does not lead term {}",
            self.term
        );
        let last = snapshot.last;
        let exists = last.index == LogIndex::ZERO || last.term > Term::ZERO;
        if !exists || last.term > self.term || last.index > LogIndex::LAST {
            return Err(StepError::MalformedSnapshot { from: leader, last, term: self.term });
        }
        if !snapshot.membership.is_known() {
            return Err(StepError::SnapshotWithoutVoters { from: leader, last });
        }
        // A later snapshot does not show which entries it contains, so only an append can end a known
        // divergence.
        let known = self.divergence.as_deref().map(|(_, theirs)| *theirs);
        if let Some(theirs) = Some(last).filter(|last| last.index <= self.log.committed()).or(known) {
            self.require_same_committed(leader, theirs)?;
        }
        let matched = if last.index <= self.log.committed() {
            debug!(self.logger, "snapshot {last} holds nothing new -> ignore"; "commit" => %self.log.committed());
            self.log.committed()
        } else if self.log.contains(last)? {
            // Figure 13, 6: the log has the last entry of the snapshot. So it also has all earlier ones, and
            // they are committed.
            debug!(self.logger, "the log holds {last} already -> only commit up to there");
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
                "{last} is installed, and the log ends at {}",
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

    /// The transport reports the progress of a snapshot for `node`.
    pub(crate) fn report_snapshot(&mut self, node: NodeId, status: SnapshotStatus) {
        let now = self.now;
        if let Some(progress) = self.role.progress_mut(node) {
            progress.is_snapshot_partial = status != SnapshotStatus::Finish;
            progress.on_snapshot_status(status, now);
        }
    }
}
