//! Linearizable reads without writing to the log (thesis §6.4).
//!
//! The leader records its commit index, then confirms with a heartbeat round that it is still the leader. The
//! read can then be served at the recorded index. All reads that start between two `Ready`s share one round.
//!
//! A follower requests the read index from its leader. The request shows that the follower still accepts that
//! leader, so the follower counts toward the confirming quorum. With three voters, the leader can therefore
//! respond immediately.
//!
//! A response is also valid for all reads that started before its request was sent. The follower therefore sends at
//! most one request per `Ready`, and retries with one new request for all of its reads. It never reuses a token,
//! because a raft-rs leader identifies heartbeat rounds by token, and would accept a delayed acknowledgment.
//!
//! A read is reported to the driver only after a `Ready` has dispatched the entry at its index, so the driver
//! cannot serve it too early.

pub(crate) mod pending;

use bytes::Bytes;
use slog::debug;

use super::{Raft, role::Role};
use crate::{
    error::ReadError,
    message::Message,
    ready::ReadId,
    types::{LogIndex, NodeId, Term},
};
use pending::{Reader, SentRead, WaitingRead};

/// The read timeout, as a multiple of the election timeout. Forwarded proposals use the same factor. A
/// follower read may take two round trips, and each must be shorter than an election timeout for a leader to
/// be elected at all.
const READ_TIMEOUT: u32 = 2;

impl Raft {
    /// Starts a linearizable read.
    pub(crate) fn read_index(&mut self) -> Result<ReadId, ReadError> {
        let leader = self.leader().ok_or(ReadError::NoLeader)?;
        self.check_read_limit()?;
        let id = self.reads.next_id();
        if leader == self.id {
            self.begin_read(SentRead { reader: Reader::Here(id), follows: false, since: self.now });
        } else {
            self.reads.wait(id, self.now);
            self.ask_for_read_index(leader, id);
        }
        Ok(id)
    }

    /// Sends a request for all reads up to `newest`. It replaces a request that no `Ready` has taken yet.
    fn ask_for_read_index(&mut self, leader: NodeId, newest: ReadId) {
        let unsent = &mut self.outbox.immediate;
        if let Some(earlier) = unsent.iter().rposition(|it| matches!(it.message, Message::ReadIndex { .. })) {
            unsent.remove(earlier);
        }
        self.send(leader, Message::ReadIndex { token: newest.to_token() });
    }

    /// Starts a leadership check: a leader-only read that does not wait for entries to be applied.
    pub(crate) fn verify_leader(&mut self) -> Result<ReadId, ReadError> {
        self.role.as_leader().ok_or(ReadError::NoLeader)?;
        self.check_read_limit()?;
        let id = self.reads.next_id();
        self.begin_read(SentRead { reader: Reader::Verification(id), follows: false, since: self.now });
        Ok(id)
    }

    fn check_read_limit(&self) -> Result<(), ReadError> {
        let pending = self.pending_reads();
        if pending < self.config.overrides.max_pending_reads {
            Ok(())
        } else {
            Err(ReadError::Busy { pending })
        }
    }

    /// The number of reads that are in progress, including those that a leader handles for its followers.
    pub(crate) fn pending_reads(&self) -> usize {
        self.reads.len()
            + self.reads.confirmed_len()
            + self.role.as_leader().map_or(0, |leader| leader.reads.len())
    }

    /// Starts a read that is confirmed immediately if this node holds the leader lease. Otherwise falls back
    /// to ReadIndex.
    pub(crate) fn read_lease(&mut self) -> Result<ReadId, ReadError> {
        if !self.config.lease_reads {
            return Err(ReadError::LeaseReadsDisabled);
        }
        if !self.has_lease() {
            return self.read_index();
        }
        self.check_read_limit()?;
        let id = self.reads.next_id();
        self.reads.confirm(id, self.log.committed(), self.log.applying());
        Ok(id)
    }

    /// Thesis §6.4.1: a leader holds a lease if a quorum acknowledged a heartbeat that was **sent** within
    /// the lease duration. Each of those nodes denies votes for an election timeout after **receiving** the
    /// heartbeat.
    ///
    /// A leader that has sent a `TimeoutNow` has no lease, because the target may be elected at any moment.
    fn has_lease(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let lease_ticks = self.config.election_ticks.saturating_mul(3) / 4;
        let is_fresh = leader.reads.lease_since().is_some_and(|since| self.now < since + lease_ticks);
        is_fresh && !leader.has_sent_timeout_now && self.log.committed() >= leader.first_of_term
    }

    /// Expires the lease after time passed without ticks, for example because the process was suspended.
    pub(crate) fn expire_lease(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.expire_lease();
        }
    }

    /// Handles a follower's request for a read index.
    pub(crate) fn on_read_index(&mut self, from: NodeId, term: Term, token: Bytes) {
        let is_ours = term == self.term || term == Term::ZERO;
        // If the request is ignored, the follower retries until the read times out.
        if !self.is_leader() || !is_ours {
            self.ignore(from, "read_index", "not the leader of that term");
        } else if self.check_read_limit().is_err() {
            self.ignore(from, "read_index", "too many pending reads");
        } else {
            // Other Raft implementations omit the term, so their requests do not prove that they follow this
            // leader.
            let follows = term == self.term;
            self.begin_read(SentRead { reader: Reader::At(from, token), follows, since: self.now });
        }
    }

    fn begin_read(&mut self, asked: SentRead) {
        let committed = self.log.committed();
        let Role::Leader(leader) = &mut self.role else { return };
        if committed < leader.first_of_term {
            // §8: a leader does not know the true commit index before an entry of its own term is committed.
            leader.reads.wait_for_first_commit(asked);
            return;
        }
        // The requester followed this leader when the read started. If the two form a quorum, no newer leader
        // can have committed anything by then, so no heartbeat round is needed.
        if let Reader::At(reader, token) = &asked.reader
            && asked.follows
            && self.membership.voters.is_quorum(|node| node == self.id || node == *reader)
        {
            self.send(*reader, Message::ReadIndexResponse { token: token.clone(), index: committed });
            return;
        }
        leader.reads.join_round(asked, committed);
        self.finish_reads();
    }

    /// Starts the reads that were waiting for the term's first entry to commit.
    pub(crate) fn begin_early_reads(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let first = leader.first_of_term;
        let committed = self.log.committed();
        debug_assert!(
            committed >= first,
            "starting reads at commit index {committed}, before the term's first entry {first}"
        );
        if leader.reads.has_early() {
            for asked in leader.reads.take_early() {
                self.begin_read(asked);
            }
        }
    }

    /// Called once per tick. Times out pending reads on both followers and leaders, and retries a follower's
    /// request if it may have been lost.
    ///
    /// Leaders need the timeout too: without CheckQuorum, a partitioned leader does not step down, so its
    /// reads would wait forever.
    pub(crate) fn tick_reads(&mut self) {
        let now = self.now;
        let timeout = self.config.election_ticks.saturating_mul(READ_TIMEOUT);
        self.reads.tick(now, timeout);
        if let Some(leader) = self.leader()
            && let Some(request) = self.reads.take_retry(&self.config, now)
        {
            debug!(self.logger, "{leader} has not responded to a read -> retry");
            self.ask_for_read_index(leader, request);
        }
        let Role::Leader(leader) = &mut self.role else { return };
        while let Some(asked) = leader.reads.take_overdue(now, timeout) {
            self.reads.lose(&asked.reader);
        }
    }

    /// Records a follower's acknowledgment of a heartbeat round.
    pub(crate) fn on_round_answered(&mut self, from: NodeId, echo: &[u8]) {
        let Role::Leader(leader) = &mut self.role else { return };
        let round = echo.try_into().ok().map(u64::from_be_bytes);
        let Some(round) = round.filter(|round| *round <= leader.reads.round()) else { return };
        if let Some(progress) = leader.progress.of_mut(from) {
            progress.acknowledged_round = progress.acknowledged_round.max(round);
        }
        self.finish_reads();
    }

    /// Confirms all reads whose heartbeat round a quorum has acknowledged. That quorum still followed this
    /// leader when the round started, so no newer leader can have committed anything by then.
    pub(crate) fn finish_reads(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let id = self.id;
        let round = leader.reads.round();
        if !leader.reads.awaits_answers() {
            return;
        }
        let progress = &leader.progress;
        let answered = |node| {
            if node == id { round } else { progress.of(node).map_or(0, |p| p.acknowledged_round) }
        };
        let confirmed = self.membership.voters.quorum_value(answered);
        debug_assert!(
            confirmed <= round,
            "a quorum acknowledged round {confirmed}, but the latest is {round}"
        );
        leader.reads.confirm_lease(confirmed);
        while let Some(leader) = self.role.as_leader_mut()
            && let Some(WaitingRead { index, asked, .. }) = leader.reads.take_confirmed(confirmed)
        {
            let committed = self.log.committed();
            debug_assert!(index <= committed, "read index {index} is beyond commit index {committed}");
            match asked.reader {
                Reader::Here(id) => self.reads.confirm(id, index, self.log.applying()),
                Reader::Verification(id) => self.reads.end_verification(id, true),
                Reader::At(node, token) => self.send(node, Message::ReadIndexResponse { token, index }),
            }
        }
    }

    /// Handles the leader's response to a request: the reads that started before it can be served once `index`
    /// is applied.
    pub(crate) fn on_read_index_response(&mut self, token: &Bytes, index: LogIndex) {
        // The read index is committed, so commit up to it, as far as this log is known to match the leader's.
        self.log.commit_to(index.min(self.matched_prefix.verified));
        let Some(request) = ReadId::from_token(token) else { return };
        while let Some(id) = self.reads.take_answered(request, self.now) {
            self.reads.confirm(id, index, self.log.applying());
        }
    }
}

impl ReadId {
    fn to_token(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    fn from_token(token: &Bytes) -> Option<Self> {
        <[u8; 8]>::try_from(&**token).ok().map(|bytes| Self(u64::from_be_bytes(bytes)))
    }
}
