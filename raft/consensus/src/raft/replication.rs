//! Log replication: the leader makes its followers' logs match its own (§5.3).
//!
//! The code is in protocol order: the leader's requests, the follower's request handlers, then the leader's
//! response handlers.

use alloc::boxed::Box;

use bytes::Bytes;
use slog::debug;

use super::{
    Raft,
    role::Role,
    snapshot::{forget_outdated_snapshots, snapshot_for},
};
use crate::{
    config::Config,
    entries::Entries,
    error::StepError,
    log::Log,
    message::{Envelope, Message},
    progress::{EmptyAppend, Inflight, Progress, ProgressState, Rejection, SnapshotStatus},
    storage::StorageError,
    types::{EntryId, LogIndex, NodeId, Tick},
};

impl Raft {
    /// Handles a tick on the leader.
    pub(crate) fn tick_leader(&mut self) {
        let now = self.now;
        if now >= self.election_timer + self.config.election_ticks {
            self.election_timer = now;
            if self.config.check_quorum || self.may_be_removed() {
                self.check_quorum();
            }
        }
        self.tick_transfer();
        self.step_down_if_disk_stalls();
        self.tick_reorder_buffer();
        let heartbeat_ticks = self.config.heartbeat_ticks;
        let snapshot_ticks = self.config.snapshot_ticks();
        let Some(leader) = self.role.as_leader_mut() else { return };
        for (_, progress) in leader.progress.iter_mut() {
            progress.tick_snapshot(now, snapshot_ticks);
        }
        forget_outdated_snapshots(leader, &self.log);
        if now >= leader.heartbeat_sent + heartbeat_ticks {
            // Only periodic heartbeats drive lost-append detection. Reads can trigger a heartbeat round on
            // every tick, which would keep restarting the detection.
            leader.heartbeat_sent = now;
            for (_, progress) in leader.progress.iter_mut() {
                progress.on_heartbeat_due();
            }
            self.send_heartbeats();
            // A sole voter receives no responses, so complete the round here.
            self.finish_reads();
        }
    }

    /// §5.2: sends heartbeats to keep followers from starting elections. Each also carries the commit index
    /// for its receiver.
    fn send_heartbeats(&mut self) {
        let committed = self.log.committed();
        let Role::Leader(leader) = &mut self.role else { return };
        if self.config.lease_reads {
            leader.reads.begin_lease_round(self.now);
        }
        leader.reads.close_round();
        let echo = leader.reads.echo();
        let leader_commit = committed.max(leader.first_of_term.previous());
        for (node, progress) in leader.progress.iter_mut() {
            // Cap the commit index at `matched`, because the follower's log may diverge after it.
            let commit = committed.min(progress.matched);
            progress.commit_sent = progress.commit_sent.max(commit);
            let message = Message::Heartbeat { commit, leader_commit, echo: echo.clone() };
            self.outbox.immediate.push(Envelope { from: self.id, to: node, term: self.term, message });
        }
    }

    /// Sends followers the latest commit index. Called before stepping down, since no more heartbeats will
    /// follow.
    pub(crate) fn announce_commit(&mut self) {
        let committed = self.log.committed();
        let Role::Leader(leader) = &mut self.role else { return };
        for (node, progress) in leader.progress.iter_mut().filter(|(_, p)| p.wants_commit_notice(committed)) {
            progress.commit_sent = committed.min(progress.matched);
            let message = Message::CommitNotice { commit: progress.commit_sent };
            self.outbox.immediate.push(Envelope { from: self.id, to: node, term: self.term, message });
        }
    }

    /// Whether [`replicate`](Self::replicate) has anything to send.
    pub(crate) fn has_unsent(&self) -> bool {
        let last = self.log.last_index();
        let committed = self.log.committed();
        self.role.as_leader().is_some_and(|leader| {
            let wants_message = |(_, progress): (NodeId, &Progress)| {
                progress.empty_append == EmptyAppend::Due
                    || progress.wants_append(last)
                    || progress.wants_commit_notice(committed)
            };
            leader.reads.has_unsent_round() || leader.progress.iter().any(wants_message)
        })
    }

    /// Sends each follower its missing entries, subject to flow control.
    ///
    /// Runs once per `Ready`, so all proposals and commits since the previous `Ready` are batched into one
    /// message.
    pub(crate) fn replicate(&mut self) -> Result<(), StorageError> {
        // New reads need a heartbeat round, unless a periodic heartbeat has already covered them.
        if self.role.as_leader().is_some_and(|leader| leader.reads.has_unsent_round()) {
            self.send_heartbeats();
        }
        let Role::Leader(leader) = &mut self.role else { return Ok(()) };
        let last = self.log.last_index();
        let committed = self.log.committed();
        let from = self.id;
        let term = self.term;
        let now = self.now;
        let mut batch = None;
        for (to, progress) in leader.progress.iter_mut() {
            if progress.empty_append == EmptyAppend::Due
                && let Some(message) = empty_append(progress, last, &self.log)?
            {
                self.outbox.immediate.push(Envelope { from, to, term, message });
            }
            while progress.wants_append(last) {
                let needs_snapshot =
                    || self.config.overrides.learners_need_snapshot && !self.membership.voters.contains(to);
                match next_append(progress, &mut batch, &mut self.log, &self.config, needs_snapshot, now)? {
                    Some(message) => self.outbox.immediate.push(Envelope { from, to, term, message }),
                    None => break,
                }
            }
            if progress.wants_commit_notice(committed) {
                let commit = committed.min(progress.matched);
                progress.commit_sent = commit;
                let message = Message::CommitNotice { commit };
                self.outbox.immediate.push(Envelope { from, to, term, message });
            }
        }
        // Leftover work would make the driver spin on `has_ready`.
        debug_assert!(!self.has_unsent(), "messages remain unsent after replicate");
        Ok(())
    }

    /// Handles an append request whose `entries` follow `previous` in the leader's log.
    pub(crate) fn on_append_request(
        &mut self,
        leader: NodeId,
        mut previous: EntryId,
        mut entries: Entries,
        commit: LogIndex,
    ) -> Result<(), StepError> {
        self.check_append(leader, previous, &entries)?;
        let committed = self.log.committed();
        if previous.index < committed {
            let last = entries.last_id().unwrap_or(previous);
            let theirs = entries.at(committed).map_or(last, |entry| entry.id);
            self.require_same_committed(leader, theirs)?;
            // Committed entries are identical in all logs, so the leader can resume from the commit index.
            if last.index <= committed {
                debug!(self.logger, "{previous} is below commit index {committed} -> accept up to there");
                self.acknowledge(leader, committed);
                return Ok(());
            }
            // Keep the entries past the commit index. Dropping them would cause subsequent appends to be
            // rejected, and on a slow link the leader would keep retransmitting everything.
            previous = theirs;
            entries = entries.slice(committed.next(), last.index);
        }
        if !self.log.contains(previous)? {
            if previous.index == committed {
                self.require_same_committed(leader, previous)?;
            }
            if previous.index <= self.matched_prefix.leader_match {
                self.on_loss(leader, previous.index);
            }
            return Ok(self.reject_append(leader, previous)?);
        }
        self.divergence = None;
        let last_new = entries.last_id().unwrap_or(previous).index;
        let common = self.log.last_common(previous, &entries)?;
        // §5.3: truncate only on conflict. A stale or duplicate request may end before this log does, and
        // must not truncate it.
        if common.index < last_new {
            let new = if common == previous { entries } else { entries.slice(common.index.next(), last_new) };
            if self.forwards.are_awaited() {
                self.forwards.on_appended(&new, self.term, self.now);
            }
            if self.has_lost_entries() {
                self.finish_repair(new.last_id().unwrap_or_default().term, &new);
            }
            self.log.replace_tail(common, new);
            self.matched_prefix.truncate_to(common.index);
        }
        // Figure 2, AppendEntries 5: commitIndex = min(leaderCommit, index of last new entry).
        self.log.commit_to(commit.min(last_new));
        self.acknowledge(leader, last_new);
        Ok(())
    }

    /// Acknowledges that this log matches the leader's up to `matched`.
    ///
    /// §5.3, thesis §10.2.1: the acknowledgment is held until the entries are durable. Even entries that were
    /// already in the log may not be durable yet.
    pub(crate) fn acknowledge(&mut self, leader: NodeId, matched: LogIndex) {
        let last = self.log.last_index();
        debug_assert!(matched <= last, "acknowledging entry {matched}, but the log ends at {last}");
        debug_assert!(
            self.follows(leader),
            "acknowledging entry {matched} to {leader}, which is not the leader"
        );
        self.matched_prefix.extend_to(matched);
        self.send_after_write(leader, Message::AppendAccepted { matched });
    }

    /// Checks that the leader's entry `theirs` is consistent with the committed prefix of this log. Its index
    /// must lie within that prefix.
    ///
    /// A conflict is possible only if a node voted for this leader after losing entries, and before learning
    /// of the loss. This node cannot follow such a leader, so it reports the divergence to the leader and
    /// returns an error.
    pub(crate) fn require_same_committed(
        &mut self,
        leader: NodeId,
        theirs: EntryId,
    ) -> Result<(), StepError> {
        let committed = self.log.committed();
        debug_assert!(theirs.index <= committed, "entry {theirs} is beyond commit index {committed}");
        // If the entry was compacted, all we know is that its term is at most the last compacted entry's
        // term.
        let index = theirs.index.max(self.log.first_index()?.previous());
        let Some(ours) = self.log.term(index)?.map(|term| EntryId { term, index }) else { return Ok(()) };
        if ours == theirs || (index > theirs.index && ours.term >= theirs.term) {
            return Ok(());
        }
        self.divergence = Some(Box::new((self.term, theirs)));
        // Send a hint beyond the rejected index. An ordinary rejection never has such a hint, so it tells the
        // leader that the conflicting entry is committed on this node.
        let rejected = ours.index.previous();
        self.send(leader, Message::AppendRejected { rejected, hint: ours });
        Err(StepError::CommittedLogDiverged { leader, theirs, ours })
    }

    fn check_append(&self, from: NodeId, previous: EntryId, entries: &Entries) -> Result<(), StepError> {
        let follows = match (entries.first_id(), entries.last_id()) {
            (Some(first), Some(last)) => {
                first.index == previous.index.next() && first.term >= previous.term && last.term <= self.term
            }
            (None, _) | (_, None) => previous.term <= self.term,
        };
        if follows { Ok(()) } else { Err(StepError::MalformedAppend { from, previous, term: self.term }) }
    }

    fn reject_append(&mut self, leader: NodeId, previous: EntryId) -> Result<(), StorageError> {
        // §5.3: the hint lets the leader skip a whole conflicting term in one round trip. Up to `previous`,
        // the leader's log has no term higher than `previous.term`, so any local entries with a higher term
        // conflict, and the hint skips them.
        let hint = self.log.last_at_most(previous.index, previous.term)?;
        // The leader would misread a higher hint as a committed entry that it lacks.
        debug_assert!(
            hint.index <= previous.index,
            "hint {hint} has a higher index than rejected entry {previous}"
        );
        debug_assert!(
            hint.term <= previous.term,
            "hint {hint} has a higher term than rejected entry {previous}"
        );
        debug!(self.logger, "{previous} is not in the log -> reject"; "hint" => %hint);
        self.send(leader, Message::AppendRejected { rejected: previous.index, hint });
        Ok(())
    }

    pub(crate) fn on_heartbeat(
        &mut self,
        leader: NodeId,
        commit: LogIndex,
        leader_commit: LogIndex,
        echo: Bytes,
    ) -> Result<(), StepError> {
        debug_assert!(
            self.follows(leader),
            "heartbeat from {leader}, which is not the leader of term {}",
            self.term
        );
        // Do not respond to a diverged leader, so that it stops sending entries and snapshots that this node
        // would reject.
        if let Some(&(_, theirs)) = self.divergence.as_deref().filter(|(term, _)| *term == self.term) {
            self.require_same_committed(leader, theirs)?;
        }
        // Only Quorate leaders provide `leader_commit`.
        if leader_commit > LogIndex::ZERO {
            self.forwards.allow_retransmission(self.term);
        }
        let learned = self.on_commit_notice(leader, commit);
        self.send(leader, Message::HeartbeatResponse { echo, applied: self.log.applied().non_zero() });
        learned
    }

    /// Handles the leader's claim that this log matches its own and is committed up to `commit`.
    pub(crate) fn on_commit_notice(&mut self, from: NodeId, commit: LogIndex) -> Result<(), StepError> {
        let last = self.log.last_index();
        if commit > last {
            self.on_loss(from, commit);
            return Err(StepError::CommitBeyondLog { from, commit, last });
        }
        if commit > self.matched_prefix.verified.max(self.log.committed()) {
            self.matched_prefix.leader_match = self.matched_prefix.leader_match.max(commit);
            self.ask_for_append(from);
        }
        self.log.commit_to(commit.min(self.matched_prefix.verified));
        Ok(())
    }

    /// Requests an append to verify this log. The leader assumes that the logs match, but this node has not
    /// checked that since it started.
    ///
    /// The logs matched when this node acknowledged the entries. But if its disk was since restored from an
    /// older copy, it may now hold different entries, which must not be committed. This node sends a
    /// rejection, which prompts the leader to send an append that follows this log's last entry.
    fn ask_for_append(&mut self, leader: NodeId) {
        let hint = self.log.last_id();
        self.send(leader, Message::AppendRejected { rejected: hint.index.next(), hint });
    }

    pub(crate) fn on_append_accepted(&mut self, from: NodeId, matched: LogIndex) -> Result<(), StepError> {
        let last = self.log.last_index();
        if matched > last {
            return Err(StepError::MatchedBeyondLog { from, matched, last });
        }
        let now = self.now;
        let Some(progress) = self.role.progress_mut(from) else {
            self.ignore(from, "append_accepted", "the sender is not a member");
            return Ok(());
        };
        progress.recent_active = true;
        let has_advanced = progress.on_accepted(matched);
        let has_snapshot = matches!(progress.state, ProgressState::Snapshot { .. })
            && progress.matched >= progress.covered();
        let can_go_on = match &progress.state {
            ProgressState::Probe { .. } => progress.answers_probe(matched),
            // The follower may have caught up without the snapshot. Resume appends if the leader still has
            // the entries after `matched`.
            ProgressState::Snapshot { .. } => progress.matched.next() >= self.log.first_index()?,
            ProgressState::Replicate { .. } => false,
        };
        if can_go_on {
            let window = Inflight::new(self.config.max_inflight_messages, self.config.max_inflight_bytes);
            progress.replicate(window);
        } else if has_snapshot {
            // The log was compacted further while the snapshot was in flight, so the follower needs a newer
            // one.
            progress.on_snapshot_status(SnapshotStatus::Finish, now);
        }
        if has_advanced {
            self.advance_commit(matched);
            self.advance_transfer();
        }
        Ok(())
    }

    pub(crate) fn on_append_rejected(
        &mut self,
        from: NodeId,
        rejected: LogIndex,
        hint: EntryId,
    ) -> Result<(), StepError> {
        if self.heard_from(from).is_none() {
            return Ok(());
        }
        if hint.index > rejected {
            return Err(StepError::FollowerLogDiverged { from, theirs: hint });
        }
        // Up to `hint.index`, the follower has no term higher than `hint.term`, so the leader can skip its
        // own entries with higher terms.
        //
        // For example, suppose the leader's log has terms 1 1 1 4 4 5 5 6 6 6 and the follower's has 1 1 1 2
        // 2 2 3 3 3 3 3. The leader probes at 10@6, and the follower responds with hint 10@3. The leader's
        // last entry with a term of at most 3 is entry 3, so it probes there next instead of at entry 9.
        let candidate = self.log.last_at_most(hint.index, hint.term)?;
        debug_assert!(candidate.index <= hint.index, "candidate match {candidate} is beyond hint {hint}");
        let Some(progress) = self.heard_from(from) else { return Ok(()) };
        let rejection = progress.on_rejected(rejected, candidate.index);
        let next = progress.next;
        match rejection {
            Rejection::Behind => {
                debug!(self.logger, "{from} lacks entry {rejected} and hints {hint} -> probe from {next}");
            }
            Rejection::Acknowledged => self.verify_match(from)?,
            Rejection::Stale => self.ignore(from, "append_rejected", "stale rejection"),
        }
        Ok(())
    }

    pub(crate) fn on_heartbeat_response(&mut self, from: NodeId, echo: &[u8]) {
        let Some(progress) = self.heard_from(from) else { return };
        progress.on_heartbeat_answered();
        self.on_round_answered(from, echo);
        // Retransmit `TimeoutNow` in case it was lost.
        self.advance_transfer();
    }

    /// Marks a follower as active, and returns its progress. Returns `None` for a non-member, since responses
    /// may arrive after a node is removed.
    pub(crate) fn heard_from(&mut self, from: NodeId) -> Option<&mut Progress> {
        if self.role.progress_mut(from).is_none() {
            self.ignore(from, "a response", "the sender is not a member");
        }
        let progress = self.role.progress_mut(from)?;
        progress.recent_active = true;
        Some(progress)
    }

    /// Lets the next `Ready` retry failed storage reads.
    pub(crate) fn retry_storage(&mut self) {
        self.log.retry_storage();
        let Some(leader) = self.role.as_leader_mut() else { return };
        for (_, progress) in leader.progress.iter_mut() {
            progress.awaits_storage = false;
        }
    }

    /// Handles a delivery failure for `node`. Pipelined appends were probably lost, so the leader falls back
    /// to probing.
    pub(crate) fn report_unreachable(&mut self, node: NodeId) {
        let Some(progress) = self.role.progress_mut(node) else { return };
        if matches!(progress.state, ProgressState::Replicate { .. }) {
            progress.probe_from(progress.matched.next());
            debug!(self.logger, "{node} is unreachable -> probe");
        }
    }
}

/// Creates an empty append that checks whether the follower received the last entry sent to it.
///
/// Returns `None` if the leader is about to send entries or a snapshot, because the response to that message
/// serves the same purpose.
fn empty_append(progress: &mut Progress, last: LogIndex, log: &Log) -> Result<Option<Message>, StorageError> {
    if progress.wants_append(last) {
        return Ok(None);
    }
    let Some(index) = progress.take_empty_append() else { return Ok(None) };
    debug_assert!(index <= last, "entry {index} was sent, but the log ends at {last}");
    let Some(term) = log.term(index)? else {
        // The entry was compacted in the meantime.
        progress.probe_from(progress.next);
        return Ok(None);
    };
    let previous = EntryId { term, index };
    Ok(Some(Message::AppendRequest { previous, entries: Entries::EMPTY, commit: log.committed() }))
}

/// The part of the log that one append carries.
struct AppendBatch {
    previous: EntryId,
    entries: Entries,
    /// The last entry's index, or `previous.index` if the batch is empty.
    last: LogIndex,
    /// The total size of the entries in bytes.
    bytes: usize,
}

impl AppendBatch {
    fn new(previous: EntryId, entries: Entries) -> Self {
        let first = entries.first_index().unwrap_or(previous.index.next());
        debug_assert!(
            first == previous.index.next(),
            "append starts at {first}, not directly after {previous}"
        );
        let last = entries.last_index().unwrap_or(previous.index);
        Self { previous, last, bytes: entries.bytes(), entries }
    }
}

/// Returns the next append for a follower, or a snapshot if the entries were compacted. Returns `None` if
/// nothing can be sent yet.
///
/// `latest` caches the most recent batch, since followers usually all need the same entries. `needs_snapshot`
/// tells whether the follower cannot start from the first entry.
fn next_append(
    progress: &mut Progress,
    latest: &mut Option<AppendBatch>,
    log: &mut Log,
    config: &Config,
    needs_snapshot: impl FnOnce() -> bool,
    now: Tick,
) -> Result<Option<Message>, StorageError> {
    let index = progress.next.previous();
    if index == LogIndex::ZERO && needs_snapshot() {
        return snapshot_for(progress, progress.next, log, now);
    }
    if latest.as_ref().is_none_or(|batch| batch.previous.index != index) {
        *latest = match batch_after(index, log, config.max_message_bytes) {
            Err(error) if error.is_temporary() => {
                progress.await_storage();
                return Ok(None);
            }
            batch => batch?,
        };
    }
    let Some(batch) = latest else { return snapshot_for(progress, progress.matched.next(), log, now) };
    debug_assert!(
        batch.previous.index == index,
        "batch follows {}, which does not match the follower's next index",
        batch.previous
    );
    progress.on_append_sent(batch.last, batch.bytes);
    let commit = log.committed();
    progress.commit_sent = progress.commit_sent.max(commit.min(batch.last));
    let AppendBatch { previous, entries, .. } = batch;
    Ok(Some(Message::AppendRequest { previous: *previous, entries: entries.clone(), commit }))
}

/// Returns the log after `index`, at most `max_bytes` but at least one entry. `None` if these entries are
/// compacted.
fn batch_after(
    index: LogIndex,
    log: &mut Log,
    max_bytes: usize,
) -> Result<Option<AppendBatch>, StorageError> {
    let Some(term) = log.term(index)? else { return Ok(None) };
    let previous = EntryId { term, index };
    if index >= log.last_index() {
        return Ok(Some(AppendBatch::new(previous, Entries::EMPTY)));
    }
    match log.entries(index.next(), max_bytes) {
        Ok(entries) => Ok(Some(AppendBatch::new(previous, entries))),
        Err(StorageError::Compacted(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
