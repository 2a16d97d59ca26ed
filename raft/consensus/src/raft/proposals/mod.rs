//! Proposals: the leader appends them as long as there is room, and followers forward them to the leader.
//!
//! A forwarded proposal carries a [`ForwardId`] in its context. The ID is valid for one leader in one term,
//! and that leader accepts only increasing IDs, so proposals are never appended twice or out of order.
//! Out-of-order messages wait in a [`reorder`] buffer. Commands proposed together form a **batch**, which
//! travels in one message and is accepted atomically. The follower recognizes its proposals when they are
//! replicated back to it.
//!
//! The follower retransmits the messages that the leader reports missing from its buffer. The loss of the last
//! message leaves no gap to report, so the follower also retransmits that one on a timer. The leader silently
//! ignores duplicates.

pub(crate) mod forwards;
pub(crate) mod reorder;

use alloc::{vec, vec::Vec};

use bytes::Bytes;
use slog::debug;

use super::{Raft, role::Role};
use crate::{
    entry::{Entry, EntryKind, ForwardId, Proposal},
    error::ProposeError,
    message::{ForwardOrder, Message},
    ready::{ForwardOutcome, Proposed},
    storage::StorageError,
    types::{EntryId, LogIndex, NodeId, Term},
};
use forwards::Acceptance;

impl Raft {
    /// Appends a client's proposal if this node leads, and forwards it to the leader otherwise.
    pub(crate) fn propose(&mut self, proposal: Proposal) -> Result<Proposed, ProposeError> {
        self.require_size(proposal.size())?;
        if self.is_leader() {
            self.append_proposal(proposal).map(Proposed::Appended)
        } else {
            self.forward_to_leader(vec![proposal])
        }
    }

    /// Like `propose`, but accepts either all of the commands or none. Returns the result for the first.
    pub(crate) fn propose_all(&mut self, commands: Vec<Bytes>) -> Result<Option<Proposed>, ProposeError> {
        let sizes = commands.iter().map(Entry::size_of_command);
        self.require_size(sizes.clone().max().unwrap_or_default())?;
        if commands.is_empty() {
            return Ok(None);
        }
        if !self.is_leader() {
            return self.forward_to_leader(commands.into_iter().map(Proposal::command).collect()).map(Some);
        }
        self.reserve_uncommitted_bytes(sizes.sum())?;
        let first = EntryId { term: self.term, index: self.log.last_index().next() };
        for command in commands {
            self.log.propose(self.term, Proposal::command(command));
        }
        Ok(Some(Proposed::Appended(first)))
    }

    /// Appends a proposal that cannot be forwarded, because forwarding would overwrite its context.
    pub(crate) fn propose_on_leader(&mut self, proposal: Proposal) -> Result<EntryId, ProposeError> {
        self.require_size(proposal.size())?;
        match self.leader() {
            Some(leader) if leader != self.id => Err(ProposeError::NotLeader { leader }),
            _ => self.append_proposal(proposal),
        }
    }

    fn forward_to_leader(&mut self, mut batch: Vec<Proposal>) -> Result<Proposed, ProposeError> {
        let leader = self.leader().ok_or(ProposeError::NoLeader)?;
        if !self.config.forward_proposals {
            return Err(ProposeError::NotLeader { leader });
        }
        let first = self.forwards.assign_ids(&mut batch);
        let size = batch.iter().map(Proposal::size).sum();
        // The batch travels in one message, and the transport carries messages up to the larger of
        // `max_message_bytes` and `max_entry_bytes`.
        if size > self.config.max_message_bytes {
            self.require_size(size)?;
        }
        let uncommitted = self.forwards.bytes();
        if !self.config.has_room(uncommitted, size) {
            return Err(ProposeError::Busy { uncommitted });
        }
        self.forwards.push(batch, size);
        Ok(Proposed::Forwarded(first))
    }

    fn require_size(&self, size: usize) -> Result<(), ProposeError> {
        let max = self.config.max_entry_bytes;
        if size > max { Err(ProposeError::TooLarge { size, max }) } else { Ok(()) }
    }

    // Inlining this, `reserve_uncommitted_bytes` and `InMemoryLog::push` saves 2% of the per-entry
    // instructions in large batches.
    #[inline(always)]
    fn append_proposal(&mut self, proposal: Proposal) -> Result<EntryId, ProposeError> {
        self.reserve_uncommitted_bytes(proposal.size())?;
        Ok(self.log.propose(self.term, proposal))
    }

    /// Charges `size` bytes against `max_uncommitted_bytes`. Fails if the limit is reached or the leader is
    /// not accepting proposals.
    #[inline(always)]
    fn reserve_uncommitted_bytes(&mut self, size: usize) -> Result<(), ProposeError> {
        let Role::Leader(leader) = &mut self.role else { return Err(ProposeError::NoLeader) };
        if self.is_storage_full {
            return Err(ProposeError::StorageFull);
        }
        if let Some(transfer) = leader.transfer.as_ref().filter(|transfer| transfer.is_closing) {
            return Err(ProposeError::TransferringLeadership { to: transfer.to });
        }
        // A removed leader is about to step down. It rejects proposals so that its successor has the whole
        // log by then.
        if leader.settling.is_some() && !self.membership.voters.contains(self.id) {
            return Err(ProposeError::NoLeader);
        }
        let uncommitted = leader.uncommitted_bytes;
        if !self.config.has_room(uncommitted, size) {
            return Err(ProposeError::Busy { uncommitted });
        }
        leader.uncommitted_bytes += size;
        Ok(())
    }

    /// Appends a protocol entry, bypassing `max_uncommitted_bytes`. Such entries are small and rare, and one
    /// may be the membership change that restores the quorum.
    pub(crate) fn append_own(&mut self, proposal: Proposal) -> EntryId {
        debug_assert!(self.is_leader(), "append_own called on a {}", self.role.kind());
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes += proposal.size();
        }
        self.log.propose(self.term, proposal)
    }

    /// Releases the bytes reserved for entries that are committed and locally durable. Requiring local
    /// durability keeps entries from piling up in memory when the leader's disk is slower than the
    /// followers'.
    pub(crate) fn release_uncommitted_bytes(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let released = self.log.committed().min(self.log.durable());
        if released > leader.uncommitted_after {
            // If everything is released, there is no need to add up the sizes.
            let bytes = if released == self.log.last_index() {
                leader.uncommitted_bytes
            } else {
                self.log.bytes_in_memory(leader.uncommitted_after.next(), released)
            };
            debug_assert!(
                bytes <= leader.uncommitted_bytes,
                "releasing {bytes} bytes up to index {released}, more than were reserved"
            );
            leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(bytes);
            leader.uncommitted_after = released;
        }
    }

    /// Completes forwarded proposals whose outcome is now known from the log, and sends queued ones.
    #[inline(never)]
    pub(crate) fn advance_forwards(&mut self) -> Result<(), StorageError> {
        if let Some(term) = self.log.term(self.log.committed())? {
            self.forwards.on_committed(term);
        }
        let Role::Follower { leader: Some(leader) } = self.role else {
            self.forwards.reject_unsent();
            return Ok(());
        };
        while self.forwards.can_send() {
            let message = self.forwards.take_message(self.config.max_message_bytes, self.term, self.now);
            self.send(leader, message);
        }
        Ok(())
    }

    /// Called once per tick. Times out forwarded proposals, and retransmits the last one if it may be lost.
    pub(crate) fn tick_forwards(&mut self) {
        self.forwards.tick(self.now, self.config.election_ticks);
        let Role::Follower { leader: Some(leader) } = self.role else { return };
        if let Some(message) = self.forwards.take_overdue(&self.config, self.term, self.now) {
            debug!(self.logger, "{leader} has not responded to forwarded proposals -> retransmit");
            self.send(leader, message);
        }
    }

    /// Handles proposals that a follower has forwarded to the leader of `term`.
    pub(crate) fn on_propose(
        &mut self,
        from: NodeId,
        term: Term,
        proposals: Vec<Proposal>,
        order: Option<ForwardOrder>,
    ) {
        // Other Raft implementations send proposals without a term or IDs.
        let is_ours = term == self.term || term == Term::ZERO;
        if !self.is_leader() || !is_ours {
            // Do not send a rejection: a duplicate of this message may have been appended while this node was
            // still leader.
            self.ignore(from, "propose", "not the leader of that term");
            return;
        }
        // Buffer a message whose predecessor has not arrived. Only members may use the buffer, so that its
        // size is bounded.
        if let Role::Leader(leader) = &mut self.role
            && let Some(order) = order
            && !leader.accepted.has_predecessor(from, order)
            && self.membership.contains(from)
        {
            debug!(self.logger, "proposals from {from} arrived out of order -> buffer them");
            leader.reorder_buffer.insert(from, proposals, order, self.now);
        } else {
            self.handle_forwarded(from, term, &proposals, order);
        }
        self.drain_reorder_buffer(from);
    }

    /// Handles buffered messages that have waited too long for their predecessors, and reports the others to
    /// their senders.
    pub(crate) fn tick_reorder_buffer(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        for from in leader.reorder_buffer.senders() {
            self.drain_reorder_buffer(from);
            let Role::Leader(leader) = &self.role else { return };
            let mut sequences = leader.reorder_buffer.sequences(from);
            // The follower fills the first gaps, and a later report reveals the others.
            sequences.truncate(self.config.max_payload_bytes() / size_of::<u64>());
            if !sequences.is_empty() {
                self.send(from, Message::ProposeBuffered { sequences });
            }
        }
    }

    /// Retransmits the messages that are missing from the leader's reorder buffer.
    pub(crate) fn on_propose_buffered(&mut self, from: NodeId, sequences: &[u64]) {
        if !self.follows(from) {
            self.ignore(from, "propose_buffered", "the sender is not the leader");
            return;
        }
        for message in self.forwards.take_missing(sequences, self.term, self.now) {
            debug!(self.logger, "{from} lacks forwarded proposals -> retransmit");
            self.send(from, message);
        }
    }

    fn drain_reorder_buffer(&mut self, from: NodeId) {
        while let Role::Leader(leader) = &mut self.role
            && let Some(message) = leader.reorder_buffer.pop(from, &leader.accepted, &self.config, self.now)
        {
            self.handle_forwarded(from, self.term, &message.proposals, Some(message.order));
        }
    }

    /// Appends or rejects each batch in a message, and responds to the follower.
    fn handle_forwarded(
        &mut self,
        from: NodeId,
        term: Term,
        proposals: &[Proposal],
        order: Option<ForwardOrder>,
    ) {
        let last = self.log.last_index();
        let mut accepted = Vec::new();
        let mut rejected = Vec::new();
        for batch in Proposal::batches(proposals) {
            let (Some(first), Role::Leader(leader)) = (batch.first(), &mut self.role) else { return };
            // Term 0 means that the sender is another Raft implementation. Do not parse its context, which
            // may happen to look like an ID.
            let id = if term == Term::ZERO { None } else { first.forward_id() };
            if batch.iter().any(|proposal| proposal.kind == EntryKind::ConfChange) {
                self.on_forwarded_change(from, first);
                continue;
            }
            if id.is_some_and(|id| id.origin != from) {
                self.ignore(from, "propose", "the sender is not the proposal's origin");
                continue;
            }
            let sequences = (0..batch.len()).filter_map(|n| Some(id?.nth(n).sequence));
            match id.map_or(Acceptance::New, |id| leader.accepted.take(id)) {
                // Do not send a rejection: an earlier copy may have been appended.
                Acceptance::Late => self.ignore(from, "propose", "duplicate or out of order"),
                Acceptance::TooManyBoots => {
                    debug!(self.logger, "{from} restarted too often in this term -> reject its proposal");
                    rejected.extend(sequences);
                }
                Acceptance::New => match self.append_forwarded(batch) {
                    Ok(()) => accepted.extend(sequences),
                    Err(error) => {
                        debug!(self.logger, "{error} -> reject a proposal from {from}");
                        rejected.extend(sequences);
                    }
                },
            }
        }
        if let Role::Leader(leader) = &mut self.role
            && let Some(order) = order
        {
            // Record the message's last sequence number, which the next message waits for.
            leader.accepted.take(ForwardId { origin: from, sequence: order.last });
        }
        // An up-to-date follower needs no `ProposeAccepted`, because the next append contains the proposals
        // that it forwarded.
        let is_behind = self.role.progress_mut(from).is_some_and(|progress| progress.matched < last);
        if is_behind && !accepted.is_empty() {
            self.send(from, Message::ProposeAccepted { sequences: accepted, first: last.next() });
        }
        if !rejected.is_empty() {
            let is_storage_full = self.is_storage_full;
            self.send(from, Message::ProposeRejected { sequences: rejected, is_storage_full });
        }
    }

    /// Appends all proposals of a batch, or none.
    fn append_forwarded(&mut self, batch: &[Proposal]) -> Result<(), ProposeError> {
        let sizes = batch.iter().map(Proposal::size);
        self.require_size(sizes.clone().max().unwrap_or_default())?;
        self.reserve_uncommitted_bytes(sizes.sum())?;
        for proposal in batch {
            self.log.propose(self.term, proposal.clone());
        }
        Ok(())
    }

    /// Handles the leader's confirmation that it appended these proposals, starting at index `first`.
    pub(crate) fn on_propose_accepted(&mut self, sequences: Vec<u64>, first: LogIndex) {
        // The driver must learn an entry's ID before the entry is committed, so ignore a late confirmation
        // for an index that is already committed or durable on this node.
        if first > self.log.committed().max(self.log.durable()) {
            let ids = (first.0..LogIndex::MAX.0).map(|index| EntryId::new(self.term.0, index));
            self.forwards.on_answers(sequences.into_iter().zip(ids.map(ForwardOutcome::Appended)), self.now);
        }
    }

    pub(crate) fn on_propose_rejected(&mut self, sequences: Vec<u64>, is_storage_full: bool) {
        let outcome = if is_storage_full { ForwardOutcome::StorageFull } else { ForwardOutcome::Rejected };
        self.forwards.on_answers(sequences.into_iter().map(|sequence| (sequence, outcome)), self.now);
    }
}
