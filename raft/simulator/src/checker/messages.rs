//! Checks the messages between nodes: what a message promises must be true.

use super::{
    Checker,
    invariants::{COMMITMENT, DURABLE_BEFORE_SENT, ELECTION_SAFETY, LOG_MATCHING},
    lost_writes::Promise,
};
use crate::{
    counts::{Count, Counts},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{Entries, EntryId, Envelope, HardState, LogIndex, Message, NodeId, Term};

impl Checker {
    /// Checks a message that a node sends.
    pub(crate) fn on_sent(
        &mut self,
        envelope: &Envelope,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        let Envelope { from, to, term, message } = envelope;
        let (from, to, term) = (*from, *to, *term);
        match message {
            Message::VoteRequest { last, .. } => {
                self.elections.on_campaign(from, term, *last);
                self.on_vote_sent(from, term, from)
            }
            Message::VoteResponse { granted: true, .. } => self.on_vote_sent(from, term, to),
            Message::AppendRequest { previous, entries, commit } => {
                self.check_speaks_as_leader(from, term, *commit)?;
                self.count_entries((from, term), to, entries, counts);
                self.on_append_sent(from, term, *previous, entries)
            }
            Message::AppendAccepted { matched } => {
                self.check_memory(from, term, &Promise::Loyalty)?;
                self.on_append_accepted(from, term, *matched)
            }
            Message::HeartbeatResponse { .. } => self.check_memory(from, term, &Promise::Loyalty),
            Message::Heartbeat { commit, .. } | Message::CommitNotice { commit } => {
                self.check_speaks_as_leader(from, term, *commit)
            }
            Message::SnapshotRequest { snapshot } => {
                self.check_speaks_as_leader(from, term, snapshot.last.index)?;
                self.check_snapshot(from, snapshot.last, &snapshot.membership)
            }
            Message::VerifyMatch { .. } => self.check_speaks_as_leader(from, term, LogIndex::ZERO),
            Message::TimeoutNow => {
                self.elections.record_timeout_now(to, term, counts);
                self.check_speaks_as_leader(from, term, LogIndex::ZERO)
            }
            Message::VoteResponse { granted: false, .. }
            | Message::PreVoteRequest { .. }
            | Message::PreVoteResponse { .. }
            | Message::AppendRejected { .. }
            | Message::EntriesLost { .. }
            | Message::Propose { .. }
            | Message::ProposeRefused { .. }
            | Message::TransferRequest
            | Message::ReadIndex { .. }
            | Message::ReadIndexResponse { .. } => Ok(()),
        }
    }

    fn on_vote_sent(&mut self, voter: NodeId, term: Term, candidate: NodeId) -> Result<(), BrokenGuarantee> {
        let last = self.elections.claim(candidate, term);
        self.check_memory(voter, term, &Promise::Vote { candidate, last })?;
        self.elections.vote(voter, term, candidate)?;
        let HardState { term: held, vote, .. } = self.node(voter).disk.durable().hard_state;
        let is_durable = held > term || (held == term && vote == Some(candidate));
        ensure(is_durable, DURABLE_BEFORE_SENT, || {
            format!(
                "{voter} votes for {candidate} in term {term}, but its disk contains the vote {vote:?} in term {held}"
            )
        })
    }

    /// Checks a message that only a leader may send. Its receiver will consider everything up to `commit` committed.
    fn check_speaks_as_leader(
        &mut self,
        id: NodeId,
        term: Term,
        commit: LogIndex,
    ) -> Result<(), BrokenGuarantee> {
        ensure(self.elections.leads(id, term), ELECTION_SAFETY, || {
            format!("{id} sends a message as the leader of term {term}, but was not elected")
        })?;
        let held = self.node(id).disk.durable().term();
        ensure(held >= term, DURABLE_BEFORE_SENT, || {
            format!("{id} sends a message as the leader of term {term}, but its disk contains term {held}")
        })?;
        let last = self.commits.last();
        ensure(commit <= last.index, COMMITMENT, || {
            format!("{id} sends the commit index {commit}, but nothing is committed after {last}")
        })
    }

    /// Counts the entries that a leader sends, and those that it sends to the same follower again.
    fn count_entries(
        &mut self,
        (leader, term): (NodeId, Term),
        to: NodeId,
        entries: &Entries,
        counts: &mut Counts,
    ) {
        let (Some(first), Some(last)) = (entries.first_id(), entries.last_id()) else { return };
        let (first, last) = (first.index, last.index);
        let sent = self.node(leader).sent.get(&to).copied();
        // A leader may begin before the first entry that it has sent, after it has found out up to where the logs are
        // equal.
        let (begin, end) = match sent {
            Some((before, begin, end)) if before == term && begin <= first => (begin, end),
            _ => (first, LogIndex::ZERO),
        };
        let again = entries.iter().filter(|entry| entry.id.index <= end).count();
        counts.add(Count::EntriesSent, entries.len() as u64);
        counts.add(Count::EntriesSentAgain, again as u64);
        self.node(leader).sent.insert(to, (term, begin, end.max(last)));
    }

    fn on_append_sent(
        &mut self,
        leader: NodeId,
        term: Term,
        previous: EntryId,
        entries: &Entries,
    ) -> Result<(), BrokenGuarantee> {
        self.limits.check_append(entries)?;
        let mut follows = previous;
        for entry in entries {
            ensure(self.entries.may_know(entry.id), LOG_MATCHING, || {
                format!("{} is sent, but is in no log", entry.id)
            })?;
            self.entries.check_matching(follows, entry)?;
            follows = entry.id;
        }
        let node = self.node(leader);
        let is_in_log = node.leads() != Some(term) || node.log.may_hold(follows);
        ensure(is_in_log, LOG_MATCHING, || {
            format!("{leader} sends an append after {follows}, which is not in its log")
        })
    }

    /// Checks an acknowledgement: the follower's log is equal to its leader's up to `matched`, and durable.
    fn on_append_accepted(
        &mut self,
        id: NodeId,
        term: Term,
        matched: LogIndex,
    ) -> Result<(), BrokenGuarantee> {
        let durable = self.node(id).disk.durable();
        ensure(durable.term() >= term, DURABLE_BEFORE_SENT, || {
            format!(
                "{id} acknowledges entry {matched} in term {term}, but its disk contains term {}",
                durable.term()
            )
        })?;
        // If the node has left that term, the acknowledged entries may have been replaced since.
        if durable.term() > term || matched < durable.log.base().index {
            return Ok(());
        }
        let held = durable.log.id_at(matched);
        let Some(held) = held else {
            let message = format!("{id} acknowledges entry {matched}; its disk says {durable}");
            return Err(BrokenGuarantee::new(DURABLE_BEFORE_SENT, message));
        };
        ensure(self.elections.may_hold(term, held), LOG_MATCHING, || {
            format!(
                "{id} acknowledges {held} to the leader of term {term}, which has another entry at this index"
            )
        })
    }
}
