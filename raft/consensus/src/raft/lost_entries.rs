//! A node that has lost entries which it had acknowledged, because its disk was replaced by an empty one, or
//! by an older copy.
//!
//! The leader has counted these acknowledgements, so an entry may be committed only because this node had it.
//! If the node voted now, it could help to elect a leader without that entry. So it does not vote until it
//! has everything again. It remembers this across restarts
//! ([`HardState::has_lost_entries`](crate::HardState::has_lost_entries)).
//!
//! In the order of events:
//!
//! 1. The node notices the loss. Either a heartbeat says that an entry is committed here, and the log ends
//!    before it. Or an append shows that the log has another entry there.
//! 2. It asks the leader to append an entry for it, a **marker**. Everything that this node has ever
//!    acknowledged is before the marker in the leader's log.
//! 3. The leader suspects the loss when the node refuses an append after an entry that it had acknowledged.
//!    But the network may have delayed that rejection. So the leader asks the node whether it still has the
//!    entry ([`Message::VerifyMatch`]). If the node has not noticed the loss yet, it does now. Only if it
//!    answers that the entry is lost, the leader discards its acknowledgements, and sends the entries again.
//! 4. When the marker arrives, nothing is missing any more. The same is true when an entry of a later term
//!    arrives: the leader of that term was elected without this node's vote, so it has all committed entries.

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

/// How far this node's log is known to be equal to that of its leader.
#[derive(Clone, Copy, Default)]
pub(crate) struct MatchedPrefix {
    /// Up to here, appends have shown that the logs are equal, since this node has started.
    pub(crate) verified: LogIndex,
    /// Up to here, the leader has called this log committed, so it assumes that the logs are equal.
    pub(crate) leader_match: LogIndex,
}

impl MatchedPrefix {
    /// An append, or a snapshot, shows that the logs are equal up to `index`.
    pub(crate) fn extend_to(&mut self, index: LogIndex) {
        self.verified = self.verified.max(index);
    }

    /// The leader has replaced everything after `index`. It had shown that the logs are equal beyond that
    /// only if it is faulty.
    pub(crate) fn truncate_to(&mut self, index: LogIndex) {
        self.verified = self.verified.min(index);
    }
}

/// What a node remembers about its own loss.
pub(crate) struct LostEntries {
    /// The term in which the node has noticed the loss, or in which it has started again before the loss was
    /// repaired.
    since: Term,
    /// The marker that it has asked the leader for, and when it has asked.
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
                "{follower} rejects an entry that it has acknowledged -> ask whether it still holds it"
            );
            self.send(follower, Message::VerifyMatch { matched: EntryId { term, index }, losses });
        }
        Ok(())
    }

    /// The leader says that this node has acknowledged `matched`. That was before the leader sent the
    /// message, so it does not matter how late the message is: if the entry is missing now, it was lost.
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
        // After this answer, the leader will not tell this node about the loss again. So the node must not
        // forget the loss in a crash.
        self.send_after_write(leader, Message::EntriesLost { hint, losses });
        Ok(())
    }

    /// On a leader, handles the answer of a follower that has really lost entries.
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
            self.ignore(from, "entries_lost", "this loss is known already");
            return Ok(());
        }
        warn!(
            self.logger,
            "{from} no longer holds entry {matched}, which it had acknowledged -> send it everything from {} on; \
             see whether its disk was lost, or restored from an older copy",
            candidate.index.next()
        );
        Ok(())
    }

    /// The leader shows that this node has acknowledged the entry at `index`, but the log does not have it.
    pub(crate) fn on_loss(&mut self, leader: NodeId, index: LogIndex) {
        debug_assert!(
            self.follows(leader),
            "{leader} tells of a loss in term {}, and does not lead it",
            self.term
        );
        let committed = self.log.committed();
        debug_assert!(index >= committed, "entry {index} counts as lost, and {committed} is committed here");
        if self.lost_entries.is_none() {
            warn!(
                self.logger,
                "{leader} knows that this node has acknowledged entry {index}, and the log does not hold it: the disk was \
                 emptied, or restored from an older copy -> do not vote until the leader has sent again what is missing"
            );
            self.lost_entries = Some(Box::new(LostEntries::since(self.term)));
            // This node may also have lost its vote. In this term, only the leader can have got it.
            self.vote = self.vote.or(Some(leader));
            self.state_changed = true;
        }
        self.ask_for_marker();
    }

    /// Asks for the marker again if there was no answer for an election timeout.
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
            "the loss was noticed in term {}, and it is {}",
            lost.since,
            self.term
        );
        // The marker would overtake them, and the leader would drop them without an answer.
        self.forwards.reject_unsent();
        let mut proposals = vec![Proposal::NOOP];
        lost.marker = Some((self.forwards.assign_ids(&mut proposals), self.now));
        self.send(leader, Message::Propose { proposals, order: None });
    }

    /// `entries` are about to be appended, of which the last one has `last_term`. Checks whether the log is
    /// complete again with them.
    pub(crate) fn finish_repair(&mut self, last_term: Term, entries: &Entries) {
        let Some(LostEntries { since, marker }) = self.lost_entries.as_deref() else { return };
        let is_marker = |id| marker.is_some_and(|(marker, _)| marker == id);
        let mut contexts = entries.iter().filter_map(|entry| ForwardId::from_context(entry.context()));
        if last_term > *since || contexts.any(is_marker) {
            info!(self.logger, # "resolved", "the log holds again what this node had acknowledged -> vote again");
            self.lost_entries = None;
            self.state_changed = true;
        }
    }
}
