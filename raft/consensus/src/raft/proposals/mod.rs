//! Proposals: the leader appends them as long as there is room, and followers forward them to the leader.
//!
//! A forwarded proposal has a [`ForwardId`] in its context. It is valid for one leader in one term, and that leader
//! accepts each id once. So a proposal that the network duplicates or delays is appended once at most. The follower
//! recognizes its proposal by the id when it comes back in the leader's log.

pub(crate) mod forwards;

use alloc::vec::Vec;

use bytes::Bytes;
use slog::debug;

use super::{Raft, role::Role};
use crate::{
    entry::{Entry, EntryKind, ForwardId, Proposal},
    error::ProposeError,
    message::Message,
    ready::Proposed,
    types::{EntryId, NodeId, Term},
};
use forwards::Acceptance;

impl Raft {
    /// Appends a client's proposal if this node leads, and forwards it to the leader otherwise.
    pub(crate) fn propose(&mut self, proposal: Proposal) -> Result<Proposed, ProposeError> {
        self.require_size(proposal.size())?;
        if self.is_leader() { self.append_proposal(proposal) } else { self.forward_to_leader(proposal) }
    }

    /// Does the same for several commands: either all of them are accepted, or none. Returns the result for the first
    /// one.
    pub(crate) fn propose_all(&mut self, commands: Vec<Bytes>) -> Result<Option<Proposed>, ProposeError> {
        let sizes = commands.iter().map(Entry::size_of_command);
        self.require_size(sizes.clone().max().unwrap_or_default())?;
        let is_leader = self.is_leader();
        if is_leader {
            self.reserve_uncommitted_bytes(sizes.sum())?;
        }
        let mut first = None;
        for (n, proposal) in commands.into_iter().map(Proposal::command).enumerate() {
            let proposed = if is_leader {
                Proposed::Appended(self.log.propose(self.term, proposal))
            } else {
                self.forward_to_leader(proposal)?
            };
            let first = first.get_or_insert(proposed);
            // The caller only learns the first id, and counts on from there.
            debug_assert!(first.nth(n) == proposed, "command {n} after {first:?} is {proposed:?}");
        }
        Ok(first)
    }

    fn forward_to_leader(&mut self, proposal: Proposal) -> Result<Proposed, ProposeError> {
        let leader = self.leader().ok_or(ProposeError::NoLeader)?;
        if !self.config.forward_proposals {
            return Err(ProposeError::NotLeader { leader });
        }
        Ok(Proposed::Forwarded(self.forwards.begin(self.id, proposal, self.now, self.config.election_ticks)))
    }

    fn require_size(&self, size: usize) -> Result<(), ProposeError> {
        let max = self.config.max_entry_bytes;
        if size > max { Err(ProposeError::TooLarge { size, max }) } else { Ok(()) }
    }

    // Always inlined, as `reserve_uncommitted_bytes` and `InMemoryLog::push` are. This saves 2 % of the instructions
    // for an entry in large batches.
    #[inline(always)]
    fn append_proposal(&mut self, proposal: Proposal) -> Result<Proposed, ProposeError> {
        self.reserve_uncommitted_bytes(proposal.size())?;
        Ok(Proposed::Appended(self.log.propose(self.term, proposal)))
    }

    /// Reserves `size` bytes of the limit for uncommitted entries. Fails if this leader accepts no commands now, or if
    /// the limit is reached.
    #[inline(always)]
    fn reserve_uncommitted_bytes(&mut self, size: usize) -> Result<(), ProposeError> {
        let Role::Leader(leader) = &mut self.role else { return Err(ProposeError::NoLeader) };
        if self.is_storage_full {
            return Err(ProposeError::StorageFull);
        }
        if let Some(transfer) = leader.transfer.as_ref().filter(|transfer| transfer.is_closing) {
            return Err(ProposeError::TransferringLeadership { to: transfer.to });
        }
        let uncommitted = leader.uncommitted_bytes;
        // One proposal is always accepted. Otherwise, a proposal above the limit would be refused for ever.
        if uncommitted > 0 && uncommitted + size > self.config.max_uncommitted_bytes {
            return Err(ProposeError::Busy { uncommitted });
        }
        leader.uncommitted_bytes += size;
        Ok(())
    }

    /// Appends an entry that the leader needs itself. It is accepted even if the limit for uncommitted entries is
    /// reached: such entries are small and rare, and one of them may be the change of membership that restores the
    /// quorum.
    pub(crate) fn append_own(&mut self, kind: EntryKind, data: Bytes) -> EntryId {
        debug_assert!(self.is_leader(), "a {} appends an entry to its own log", self.role.kind());
        let proposal = Proposal { kind, ..Proposal::command(data) };
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes += proposal.size();
        }
        self.log.propose(self.term, proposal)
    }

    /// Releases the reserved bytes of all entries that are committed and durable on the leader's own disk. The leader's
    /// disk matters too: if it is slower than those of the followers, entries would otherwise pile up in memory.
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
                "{bytes} bytes up to {released} were not all counted"
            );
            leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(bytes);
            leader.uncommitted_after = released;
        }
    }

    /// Sends all proposals that were forwarded since the last `Ready` in one message.
    #[inline]
    pub(crate) fn send_forwards(&mut self) {
        if self.forwards.has_unsent() {
            self.send_unsent_forwards();
        }
    }

    fn send_unsent_forwards(&mut self) {
        let proposals = self.forwards.take_unsent();
        match self.leader() {
            Some(leader) if leader != self.id => self.send_in_batches(leader, proposals),
            // The node has lost its leader before the proposals were sent, so they cannot be in any log.
            Some(_) | None => {
                let ids = proposals.iter().filter_map(|proposal| ForwardId::from_context(&proposal.context));
                let sequences: Vec<_> = ids.map(|id| id.sequence).collect();
                self.forwards.refused(&sequences, false);
            }
        }
    }

    /// Splits the proposals into messages of at most [`Config::max_message_bytes`](crate::Config), as appends are
    /// split. A larger proposal gets a message of its own.
    fn send_in_batches(&mut self, leader: NodeId, proposals: Vec<Proposal>) {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for proposal in proposals {
            let size = proposal.size();
            if !batch.is_empty() && bytes + size > self.config.max_message_bytes {
                self.send(leader, Message::Propose { proposals: core::mem::take(&mut batch) });
                bytes = 0;
            }
            bytes += size;
            batch.push(proposal);
        }
        debug_assert!(!batch.is_empty(), "{leader} is sent a message without proposals");
        self.send(leader, Message::Propose { proposals: batch });
    }

    /// Handles proposals that a follower has forwarded to the leader of `term`.
    pub(crate) fn on_propose(&mut self, from: NodeId, term: Term, proposals: Vec<Proposal>) {
        // Nodes of other libraries send proposals without a term and without ids.
        let is_ours = term == self.term || term == Term::ZERO;
        if !self.is_leader() || !is_ours {
            // Send no refusal. The network may have duplicated the message, and another copy may have come while this
            // node still led, and was appended.
            self.ignore(from, "propose", "this node does not lead that term");
            return;
        }
        let mut refused = Vec::new();
        for proposal in proposals {
            if proposal.kind == EntryKind::ConfChange {
                self.on_forwarded_change(from, &proposal);
                continue;
            }
            let id = ForwardId::from_context(&proposal.context);
            if id.is_some_and(|id| id.origin != from) {
                self.ignore(from, "propose", "it is another node's to pass on");
                continue;
            }
            let Role::Leader(leader) = &mut self.role else { return };
            match id.map_or(Acceptance::New, |id| leader.accepted.take(id)) {
                Acceptance::Seen => self.ignore(from, "propose", "it came before"),
                Acceptance::TooManyBoots => {
                    debug!(self.logger, "{from} has started too often in this term -> refuse its proposal");
                    refused.extend(id.map(|id| id.sequence));
                }
                Acceptance::New => {
                    let fits = self.require_size(proposal.size());
                    let appended = fits.and_then(|()| self.append_proposal(proposal));
                    if let Err(error) = appended {
                        debug!(self.logger, "{error} -> refuse a proposal from {from}");
                        refused.extend(id.map(|id| id.sequence));
                    }
                }
            }
        }
        if !refused.is_empty() {
            let is_storage_full = self.is_storage_full;
            self.send(from, Message::ProposeRefused { sequences: refused, is_storage_full });
        }
    }
}
