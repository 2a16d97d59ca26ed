//! Log replication: how a leader makes the logs of its followers equal to its own (§5.3).
//!
//! In the order of the conversation: what the leader sends, how a follower answers, and how the leader
//! handles the answers.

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
    /// Advances the clock of a leader by one tick.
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
            // This belongs to the regular heartbeats only, and not to those for reads. The leader looks for
            // lost appends with each regular heartbeat. Reads may cause a round of heartbeats in every tick,
            // and would restart that search each time.
            leader.heartbeat_sent = now;
            for (_, progress) in leader.progress.iter_mut() {
                progress.on_heartbeat_due();
            }
            self.send_heartbeats();
            // The only voter gets no answer that would complete this round.
            self.finish_reads();
        }
    }

    /// §5.2: sends heartbeats, so that no follower starts an election. Each one also says how far the log of
    /// its receiver is committed.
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
            // Beyond `matched`, the log of the follower may differ from the leader's, so nothing beyond it
            // may be called committed.
            let commit = committed.min(progress.matched);
            progress.commit_sent = progress.commit_sent.max(commit);
            let message = Message::Heartbeat { commit, leader_commit, echo: echo.clone() };
            self.outbox.immediate.push(Envelope { from: self.id, to: node, term: self.term, message });
        }
    }

    /// Tells every follower how far its log is committed. A leader does this before it steps down, since it
    /// will send no more heartbeats.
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

    /// Sends every follower the entries that it lacks, as far as its window has room.
    ///
    /// This happens once for each `Ready`. So everything that was proposed and committed since the last one
    /// goes into one message.
    pub(crate) fn replicate(&mut self) -> Result<(), StorageError> {
        // Reads since the last `Ready` need a round of heartbeats, unless the regular ones were sent in the
        // meantime.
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
                match next_append(progress, &mut batch, &mut self.log, &self.config, now)? {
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
        // Otherwise, the driver would ask for one `Ready` after another.
        debug_assert!(!self.has_unsent(), "a follower waits for a message that is not sent");
        Ok(())
    }

    /// Handles an append: in the leader's log, `entries` follow after `previous`.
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
            // Committed entries are the same in all logs, so the leader can go on from the commit index.
            if last.index <= committed {
                debug!(self.logger, "{previous} is below the commit {committed} -> accept up to there");
                self.acknowledge(leader, committed);
                return Ok(());
            }
            // The later entries must not be dropped. The appends after them would be rejected, and on a slow
            // link the leader would send everything again and again.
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
        // §5.3: only conflicting entries are removed. A request that comes late, or twice, may end before the
        // end of this log. That is no reason to remove anything.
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

    /// Acknowledges that this log is equal to the leader's up to `matched`.
    ///
    /// §5.3, and thesis §10.2.1: the acknowledgement is sent when the entries are durable. They may not be
    /// durable yet even if they were in the log before.
    pub(crate) fn acknowledge(&mut self, leader: NodeId, matched: LogIndex) {
        let last = self.log.last_index();
        debug_assert!(matched <= last, "entry {matched} is acknowledged, and the log ends at {last}");
        debug_assert!(
            self.follows(leader),
            "entry {matched} is acknowledged to {leader}, which does not lead"
        );
        self.matched_prefix.extend_to(matched);
        self.send_after_write(leader, Message::AppendAccepted { matched });
    }

    /// Checks that the leader's entry `theirs` fits the committed part of this log, in which its index lies.
    ///
    /// The entries can differ only if a node has voted for this leader after it had lost entries, and before
    /// any leader had told it about the loss. This node cannot follow such a leader. It tells the leader
    /// about the difference, and returns an error.
    pub(crate) fn require_same_committed(
        &mut self,
        leader: NodeId,
        theirs: EntryId,
    ) -> Result<(), StepError> {
        let committed = self.log.committed();
        debug_assert!(theirs.index <= committed, "{theirs} is compared, and only {committed} is committed");
        // If that entry is compacted here, it is only known that its term is not later than that of the base.
        let index = theirs.index.max(self.log.first_index()?.previous());
        let Some(ours) = self.log.term(index)?.map(|term| EntryId { term, index }) else { return Ok(()) };
        if ours == theirs || (index > theirs.index && ours.term >= theirs.term) {
            return Ok(());
        }
        self.divergence = Some(Box::new((self.term, theirs)));
        // Normally the hint is not beyond the rejected index. If it is, it tells the leader that this entry
        // is committed here.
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
        // §5.3: the hint lets the leader skip a whole conflicting term in one round trip. The leader's log up
        // to `previous` has no entries with a later term than `previous`. So if this log has such entries
        // there, they conflict, and the hint goes back before them.
        let hint = self.log.last_at_most(previous.index, previous.term)?;
        // The leader would take a later hint for a committed entry that it does not have.
        debug_assert!(hint.index <= previous.index, "{previous} is rejected with the later hint {hint}");
        debug_assert!(
            hint.term <= previous.term,
            "{previous} is rejected with the hint {hint} of a later term"
        );
        debug!(self.logger, "{previous} is not in the log -> reject"; "hint" => %hint);
        self.send(leader, Message::AppendRejected { rejected: previous.index, hint });
        Ok(())
    }

    pub(crate) fn on_heartbeat(
        &mut self,
        leader: NodeId,
        commit: LogIndex,
        echo: Bytes,
    ) -> Result<(), StepError> {
        debug_assert!(
            self.follows(leader),
            "{leader} sends heartbeats in term {}, and does not lead it",
            self.term
        );
        // Without a response, the leader sends no more entries or snapshots, which this node would only
        // refuse.
        if let Some(&(_, theirs)) = self.divergence.as_deref().filter(|(term, _)| *term == self.term) {
            self.require_same_committed(leader, theirs)?;
        }
        let learned = self.on_commit_notice(leader, commit);
        self.send(leader, Message::HeartbeatResponse { echo, applied: self.log.applied().non_zero() });
        learned
    }

    /// The leader says that this node's log is equal to its own up to `commit`, and committed.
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

    /// Asks the leader for an append, because it assumes that this log is equal to its own further than any
    /// append has shown since this node has started.
    ///
    /// The logs were equal when this node acknowledged the entries. But if its disk was restored from an
    /// older copy since then, another entry may be there now, and must not be taken for committed. The
    /// rejection here makes the leader send an append after the last entry of this log.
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
            self.ignore(from, "append_accepted", "the sender is no member");
            return Ok(());
        };
        progress.recent_active = true;
        let has_advanced = progress.on_accepted(matched);
        let has_snapshot = matches!(progress.state, ProgressState::Snapshot { .. })
            && progress.matched >= progress.covered();
        let can_go_on = match &progress.state {
            ProgressState::Probe { .. } => progress.answers_probe(matched),
            // The follower may have caught up without the snapshot. If the leader still has the entries after
            // `matched`, it can go on with appends.
            ProgressState::Snapshot { .. } => progress.matched.next() >= self.log.first_index()?,
            ProgressState::Replicate { .. } => false,
        };
        if can_go_on {
            let window = Inflight::new(self.config.max_inflight_messages, self.config.max_inflight_bytes);
            progress.replicate(window);
        } else if has_snapshot {
            // The log was compacted further while the snapshot was on its way, so the follower needs a newer
            // snapshot.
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
        // The follower has no entry with a later term than `hint.term` up to `hint.index`. So the logs can
        // only be equal up to the leader's last entry there that has no later term either.
        //
        // For example, let the leader's log have the terms 1 1 1 4 4 5 5 6 6 6, and the follower's log the
        // terms 1 1 1 2 2 2 3 3 3 3 3. The leader asks for entry 10 of term 6. The follower answers with the
        // hint 10 of term 3. The leader's last entry up to there with a term of at most 3 is entry 3, so it
        // goes on from there, and not from entry 9.
        let candidate = self.log.last_at_most(hint.index, hint.term)?;
        debug_assert!(
            candidate.index <= hint.index,
            "the logs are equal up to {hint} at most, and not to {candidate}"
        );
        let Some(progress) = self.heard_from(from) else { return Ok(()) };
        let rejection = progress.on_rejected(rejected, candidate.index);
        let next = progress.next;
        match rejection {
            Rejection::Behind => {
                debug!(self.logger, "{from} lacks entry {rejected} and hints {hint} -> probe from {next}");
            }
            Rejection::Acknowledged => self.verify_match(from)?,
            Rejection::Stale => self.ignore(from, "append_rejected", "it answers an append since superseded"),
        }
        Ok(())
    }

    pub(crate) fn on_heartbeat_response(&mut self, from: NodeId, echo: &[u8]) {
        let Some(progress) = self.heard_from(from) else { return };
        progress.on_heartbeat_answered();
        self.on_round_answered(from, echo);
        // The `TimeoutNow` message may have been lost, so send it again.
        self.advance_transfer();
    }

    /// Records that a follower has answered, and returns its progress. Returns `None` if it is not a member:
    /// the answers of a node may arrive after it was removed.
    pub(crate) fn heard_from(&mut self, from: NodeId) -> Option<&mut Progress> {
        if self.role.progress_mut(from).is_none() {
            self.ignore(from, "an answer", "the sender is no member");
        }
        let progress = self.role.progress_mut(from)?;
        progress.recent_active = true;
        Some(progress)
    }

    /// Has the next `Ready` try again to read the entries that the storage could not return.
    pub(crate) fn retry_storage(&mut self) {
        self.log.retry_storage();
        let Some(leader) = self.role.as_leader_mut() else { return };
        for (_, progress) in leader.progress.iter_mut() {
            progress.awaits_storage = false;
        }
    }

    /// The transport could not deliver a message to `node`. Appends that were sent without waiting for
    /// answers are probably lost, so the leader goes back to one append at a time.
    pub(crate) fn report_unreachable(&mut self, node: NodeId) {
        let Some(progress) = self.role.progress_mut(node) else { return };
        if matches!(progress.state, ProgressState::Replicate { .. }) {
            progress.probe_from(progress.matched.next());
            debug!(self.logger, "{node} is unreachable -> probe");
        }
    }
}

/// Creates a message that asks a follower whether it has the last entry that was sent to it: an append after
/// that entry, without any entries of its own.
///
/// `None` if the leader is about to send entries or a snapshot, because the answer to these tells the same.
fn empty_append(progress: &mut Progress, last: LogIndex, log: &Log) -> Result<Option<Message>, StorageError> {
    if progress.wants_append(last) {
        return Ok(None);
    }
    let Some(index) = progress.take_empty_append() else { return Ok(None) };
    debug_assert!(index <= last, "entry {index} was sent, and the log ends at {last}");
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
    /// The index of its last entry, or that of `previous` if it has no entries.
    last: LogIndex,
    /// The size of its entries in bytes.
    bytes: usize,
}

impl AppendBatch {
    fn new(previous: EntryId, entries: Entries) -> Self {
        let first = entries.first_index().unwrap_or(previous.index.next());
        debug_assert!(
            first == previous.index.next(),
            "the append after {previous} begins with entry {first}"
        );
        let last = entries.last_index().unwrap_or(previous.index);
        Self { previous, last, bytes: entries.bytes(), entries }
    }
}

/// Returns the next append for a follower, or a snapshot if the log no longer has what it needs. `None` if
/// the follower has to wait.
///
/// `latest` is the part of the log that was sent last. Usually all followers have the same log, so the same
/// part is sent to each of them.
fn next_append(
    progress: &mut Progress,
    latest: &mut Option<AppendBatch>,
    log: &mut Log,
    config: &Config,
    now: Tick,
) -> Result<Option<Message>, StorageError> {
    let index = progress.next.previous();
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
    debug_assert!(batch.previous.index == index, "entry {} is sent, and not the next one", batch.previous);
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
