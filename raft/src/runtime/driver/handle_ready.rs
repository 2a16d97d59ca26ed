//! Turns a [`Ready`] into messages and jobs, in the required order.

use slog::{debug, info};

use super::{
    Driver,
    jobs::{ApplyJob, CommittedEntries, WriteJob},
};
use crate::{
    consensus::{AppliedConfChange, Entries, Entry, EntryKind, Envelope, Ready, Snapshot},
    runtime::request::completion::ReplySender,
    util::push_exact::PushExact as _,
};

impl Driver {
    /// Sends the messages that may leave at once, creates jobs for the writer and the applier, and keeps what has to
    /// wait for them.
    pub(crate) fn handle_ready(&mut self, mut ready: Box<Ready>, outbox: &mut Vec<Envelope>) {
        debug_assert!(
            ready.number > self.membership_changes.ready,
            "Readys come in the order of their numbers"
        );
        self.counters.readys += 1;
        self.membership_changes.ready = ready.number;
        let (leader, now) = (self.raw.leader(), self.counters.ticks);
        if let Some(leadership) = ready.leadership {
            self.guards.end();
            self.last_contact.on_leadership(now);
            self.counters.leader_changes += u64::from(leadership.leader.is_some());
            self.pending_proposals.on_leadership(leadership, now);
            self.membership_changes.changes.on_leadership(leadership, now);
        }
        outbox.append(&mut ready.messages);

        for forward in ready.forwards.drain(..) {
            self.pending_proposals.on_forward(forward, leader, now);
        }
        if let Some(snapshot) = ready.restore.take() {
            self.schedule_restore(*snapshot);
        }
        self.raw.advance_append_async(&ready);
        // These entries are durable already, so they need not wait for the writes of this `Ready`.
        self.schedule_apply(
            std::mem::take(&mut ready.committed_entries),
            std::mem::take(&mut ready.conf_changes),
        );
        if let Some(leadership) = ready.leadership {
            self.record_leadership(leadership);
        }
        for transfer in ready.transfers.drain(..) {
            self.on_transfer(transfer);
        }
        for read in ready.reads.drain(..) {
            self.guards.on_read(read, self.applied, self.raw.hard_state().commit);
            self.queries.on_read(read);
            self.exports.iter_mut().for_each(|exports| exports.on_read(read));
        }
        self.schedule_queries();
        self.schedule_write(ready, outbox);
        self.schedule_exports();
        self.begin_snapshot_if_due();
        self.advance_rebuild();
    }

    /// Creates a job that applies the committed entries and answers their clients. `changes` are the changes of
    /// membership among them.
    fn schedule_apply(&mut self, runs: Vec<Entries>, changes: Vec<AppliedConfChange>) {
        if runs.is_empty() {
            return;
        }
        let (mut batch, mut waiters) = (CommittedEntries::EMPTY, Vec::new());
        let (leader, now) = (self.raw.leader(), self.counters.ticks);
        for run in &runs {
            debug_assert!(
                run.first_id().is_none_or(|first| first.index == self.handed_out.index.next()),
                "the applier gets every committed entry once, in order"
            );
            self.pending_proposals.on_committed(run, leader, now, |entries, client| {
                // Only commands have responses. If a client waits for another kind of entry, a peer has sent wrong
                // information. The client then gets an unknown outcome.
                if entries.iter().all(|entry| entry.kind() == EntryKind::Normal) {
                    self.unanswered.commands += entries.len();
                    batch.add_client(entries, client);
                }
            });
            let found =
                |entries: &[Entry], client| waiters.push((entries.first().map(|entry| entry.id), client));
            self.membership_changes.changes.on_committed(run, leader, now, found);
            self.handed_out = run.last_id().unwrap_or(self.handed_out);
        }
        for change in changes {
            let waiter = waiters.extract_if(.., |(id, _)| *id == Some(change.id)).next();
            self.on_conf_change(change, waiter.map(|(_, client)| ReplySender::expecting(client)));
        }
        self.compaction.on_handed_out(runs.iter().map(|run| run.bytes()).sum());
        batch.runs = runs;
        self.apply_jobs.push_exact(ApplyJob::Apply(batch));
    }

    /// Creates a job for the queries that can be answered. The entries that they must see are in earlier jobs.
    pub(crate) fn schedule_queries(&mut self) {
        let queries = self.queries.take_answerable(self.handed_out.index);
        if !queries.is_empty() {
            self.unanswered.queries += queries.iter().map(|(_, client)| client.count()).sum::<usize>();
            self.apply_jobs.push(ApplyJob::Answer(queries));
        }
    }

    /// Creates a job for the writes of this `Ready`.
    fn schedule_write(&mut self, mut ready: Box<Ready>, outbox: &mut Vec<Envelope>) {
        if let Some(snapshot) = &ready.snapshot {
            self.compaction.on_snapshot_from_leader(snapshot.last.index);
            self.on_snapshot_succeeded();
        }
        let must_sync = ready.must_sync;
        self.pending_writes.push(ready.number, must_sync);
        let hard_state = ready.hard_state.or(self.unwritten.take());
        if must_sync || (hard_state.is_some() && !self.spares_writes) {
            ready.hard_state = hard_state;
            self.write_jobs.push_exact(WriteJob::Write(ready));
        } else {
            // This commit index need not be durable, so it can wait for the next write that must be.
            self.unwritten = hard_state;
        }
        // If there is nothing to wait for, finish at once.
        self.finish_writes(0, outbox);
    }

    /// Writes the latest commit index if it was postponed. It must be durable before the snapshot that follows.
    pub(crate) fn write_unwritten(&mut self) {
        if let Some(hard_state) = self.unwritten.take() {
            let ready = Ready { hard_state: Some(hard_state), must_sync: true, ..Ready::default() };
            self.write_jobs.push(WriteJob::Write(Box::new(ready)));
        }
    }

    /// Handles that all `Ready`s up to `written` are durable, and sends the messages that had to wait for that.
    pub(crate) fn finish_writes(&mut self, written: u64, outbox: &mut Vec<Envelope>) {
        if let Some(number) = self.pending_writes.take_done(written) {
            debug_assert!(number > self.membership_changes.written, "writes finish in order");
            self.raw.on_persist_ready(number);
            outbox.extend(self.raw.persisted_messages());
            self.membership_changes.written = number;
            self.settle_membership_changes();
        }
    }

    /// Has the applier restore a snapshot from another node, which is durable now.
    fn schedule_restore(&mut self, Snapshot { last, data, .. }: Snapshot) {
        info!(
            self.logger,
            "received a snapshot from the leader with the state up to entry {last}, restoring it"
        );
        debug_assert!(last.index > self.handed_out.index, "a snapshot moves the state machine forward");
        self.handed_out = last;
        let (leader, now) = (self.raw.leader(), self.counters.ticks);
        self.pending_proposals.on_restored(last, leader, now);
        self.membership_changes.changes.on_restored(last, leader, now);
        self.apply_jobs.push(ApplyJob::Restore { last, data });
    }

    /// Begins a snapshot now, unless the last one is still up to date. It allows the storage to free a part of the log.
    pub(crate) fn hurry_snapshot(&mut self) {
        self.compaction.hurry();
        self.begin_snapshot_if_due();
    }

    /// Begins a snapshot if the log has grown enough since the last one.
    pub(super) fn begin_snapshot_if_due(&mut self) {
        if self.failure.is_some() || !self.knows_members() || !self.compaction.take_due(self.handed_out.index)
        {
            return;
        }
        let last = self.handed_out;
        debug!(self.logger, "the log has grown enough -> make a snapshot"; "last" => %last);
        // Changes of membership are applied when their entries are given to the applier. So this is the membership as
        // of entry `last`.
        let request = self.compaction.request(last, self.raw.status().membership);
        self.apply_jobs.push(ApplyJob::BeginSnapshot(request));
    }

    /// A node that has joined with empty storage does not know the members until it applies the first change. A snapshot
    /// from that time would have no voters, and no follower would accept it if this node became the leader.
    fn knows_members(&self) -> bool {
        !self.raw.membership().voters.incoming.nodes().is_empty()
    }

    /// Begins a copy of the state if a follower needs a snapshot and the storage has none to send.
    pub(crate) fn begin_copy_if_wanted(&mut self) {
        if self.failure.is_some() || self.compaction.is_in_progress() || !self.copies.take_wanted() {
            return;
        }
        let (last, membership) = (self.handed_out, self.raw.status().membership);
        debug!(self.logger, "a follower needs a snapshot, and the storage has none -> copy the state"; "last" => %last);
        let copy = self.compaction.request_copy(last, membership);
        self.apply_jobs.extend(copy.map(ApplyJob::BeginSnapshot));
    }
}

#[cfg(test)]
mod tests;
