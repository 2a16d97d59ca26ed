//! Recovery of a node that lost acknowledged entries because its disk was wiped or restored from an older
//! copy.
//!
//! The leader counted this node's acknowledgments, so an entry may be committed only because this node had
//! it. By voting now, the node could help elect a leader that lacks that entry. It therefore abstains until
//! its log is repaired, even across restarts
//! ([`HardState::has_lost_entries`](crate::HardState::has_lost_entries)).
//!
//! Recovery proceeds as follows:
//!
//! 1. The node detects the loss: either a heartbeat carries a commit index beyond the end of its log, or an
//!    append reveals a different entry at that index.
//! 2. The node asks the leader to append a **marker** entry. Everything the node ever acknowledged precedes
//!    the marker in the leader's log.
//! 3. The leader suspects the loss when the node rejects an append that follows an acknowledged entry. The
//!    rejection may just be stale, so the leader asks whether the node still has the entry
//!    ([`Message::VerifyMatch`]). This also alerts the node if it has not detected the loss yet. Only if the
//!    node confirms the loss does the leader reset its match index and retransmit the entries.
//! 4. The log is repaired when the marker arrives. An entry from a later term has the same effect: that
//!    term's leader was elected without this node's vote, so it has all committed entries.

use alloc::{boxed::Box, vec};

use slog::{debug, info, warn};

use super::Raft;
use crate::{
    entries::Entries,
    entry::{ForwardId, Proposal},
    error::StepError,
    message::Message,
    types::{EntryId, LogIndex, NodeId, Term, Tick},
};

/// The prefix of this node's log that is known to match the leader's.
#[derive(Clone, Copy, Default)]
pub(crate) struct MatchedPrefix {
    /// The highest index at which appends have verified that the logs match. Reset on a restart or a term
    /// change.
    pub(crate) verified: LogIndex,
    /// The highest commit index received from the leader, which assumes that the logs match up to there.
    pub(crate) leader_match: LogIndex,
}

impl MatchedPrefix {
    /// Records that an append or a snapshot verified the log up to `index`.
    pub(crate) fn extend_to(&mut self, index: LogIndex) {
        self.verified = self.verified.max(index);
    }

    /// Records that the leader overwrote the log after `index`. Only a faulty leader overwrites verified
    /// entries.
    pub(crate) fn truncate_to(&mut self, index: LogIndex) {
        self.verified = self.verified.min(index);
    }
}

/// Recovery state of a node that has lost entries.
pub(crate) struct LostEntries {
    /// The term in which the node detected the loss, or restarted with the loss still unrepaired.
    since: Term,
    /// The ID of the requested marker entry, and the time of the request.
    marker: Option<(ForwardId, Tick)>,
}

impl LostEntries {
    pub(crate) fn since(since: Term) -> Self {
        Self { since, marker: None }
    }
}

impl Raft {
    /// Whether this node lacks entries that it had acknowledged.
    pub(crate) fn has_lost_entries(&self) -> bool {
        self.lost_entries.is_some()
    }

    /// On a leader, asks a follower whether it still has the last entry that it has acknowledged.
    pub(crate) fn verify_match(&mut self, follower: NodeId) -> Result<(), StepError> {
        let Some(progress) = self.heard_from(follower) else { return Ok(()) };
        let index = progress.matched;
        let losses = progress.losses;
        // If the entry is compacted, the follower gets a snapshot, which replaces whatever it may have lost.
        if let Some(term) = self.log.term(index)? {
            debug!(
                self.logger,
                "{follower} rejected an entry that it had acknowledged -> ask whether it still has the \
                 entry"
            );
            self.send(follower, Message::VerifyMatch { matched: EntryId { term, index }, losses });
        }
        Ok(())
    }

    /// Checks that this node still has the acknowledged entry `matched`. The acknowledgment predates the
    /// message, so a missing entry was definitely lost, however long the message was delayed.
    pub(crate) fn on_verify_match(
        &mut self,
        leader: NodeId,
        matched: EntryId,
        losses: u32,
    ) -> Result<(), StepError> {
        if matched.index <= self.log.committed() || self.log.contains(matched)? {
            return Ok(());
        }
        self.on_loss(leader, matched.index);
        let hint = self.log.last_at_most(matched.index, matched.term)?;
        // The leader will not point out the loss again after this response, so persist `has_lost_entries`
        // first.
        self.send_after_write(leader, Message::EntriesLost { hint, losses });
        Ok(())
    }

    /// Handles a follower's confirmation that it lost entries.
    pub(crate) fn on_entries_lost(
        &mut self,
        from: NodeId,
        hint: EntryId,
        losses: u32,
    ) -> Result<(), StepError> {
        let candidate = self.log.last_at_most(hint.index, hint.term)?;
        let Some(progress) = self.heard_from(from) else { return Ok(()) };
        let matched = progress.matched;
        if !progress.on_entries_lost(losses, candidate.index) {
            self.ignore(from, "entries_lost", "loss already handled");
            return Ok(());
        }
        warn!(
            self.logger,
            "{from} has lost acknowledged entry {matched}, so the log is being retransmitted from index \
             {}; check whether its disk was lost or restored from an older copy",
            candidate.index.next()
        );
        Ok(())
    }

    /// Handles evidence from the leader that the acknowledged entry at `index` is missing from this log.
    pub(crate) fn on_loss(&mut self, leader: NodeId, index: LogIndex) {
        debug_assert!(
            self.follows(leader),
            "{leader} reported lost entries, but is not the leader of term {}",
            self.term
        );
        let committed = self.log.committed();
        debug_assert!(index >= committed, "lost entry {index} is below the local commit index {committed}");
        if self.lost_entries.is_none() {
            warn!(
                self.logger,
                "entry {index}, which this node acknowledged to {leader}, is missing from the log: the \
                 disk was wiped or restored from an older copy; not voting until the leader retransmits \
                 the missing entries"
            );
            self.lost_entries = Some(Box::new(LostEntries::since(self.term)));
            // The vote may have been lost too. Assume that it went to this term's leader.
            self.vote = self.vote.or(Some(leader));
            self.state_changed = true;
        }
        self.ask_for_marker();
    }

    /// Retries the marker request after an election timeout without a response.
    pub(crate) fn tick_repair(&mut self) {
        let Some(lost) = &mut self.lost_entries else { return };
        if lost.marker.is_some_and(|(_, asked)| self.now >= asked + self.config.election_ticks) {
            lost.marker = None;
        }
        self.ask_for_marker();
    }

    fn ask_for_marker(&mut self) {
        let Some(leader) = self.leader().filter(|leader| *leader != self.id) else { return };
        let Some(lost) = self.lost_entries.as_mut().filter(|lost| lost.marker.is_none()) else { return };
        debug_assert!(
            lost.since <= self.term,
            "loss was detected in term {}, after current term {}",
            lost.since,
            self.term
        );
        // Reject unsent proposals now. The marker would overtake them, and the leader would then silently
        // drop them as out of order.
        self.forwards.reject_unsent();
        let mut proposals = vec![Proposal::NOOP];
        lost.marker = Some((self.forwards.assign_ids(&mut proposals), self.now));
        self.send(leader, Message::Propose { proposals, order: None });
    }

    /// Completes recovery if `entries`, which are about to be appended and end in `last_term`, repair the
    /// log.
    pub(crate) fn finish_repair(&mut self, last_term: Term, entries: &Entries) {
        let Some(LostEntries { since, marker }) = self.lost_entries.as_deref() else { return };
        let is_marker = |id| marker.is_some_and(|(marker, _)| marker == id);
        let mut contexts = entries.iter().filter_map(|entry| ForwardId::from_context(entry.context()));
        if last_term > *since || contexts.any(is_marker) {
            info!(self.logger, # "resolved", "all acknowledged entries have been recovered; voting again");
            self.lost_entries = None;
            self.state_changed = true;
        }
    }
}
