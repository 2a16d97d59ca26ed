//! Invariants of a single node. Debug builds check them after each call.
//!
//! This file covers invariants that span several components. Each component checks its own in a `check`
//! method: see `Log::check` and `Progress::check`.

use super::{
    entries::Entries,
    message::{Envelope, Message},
    raft::{
        Raft,
        role::{Leader, Role, StateRole},
    },
    ready::{ForwardOutcome, Leadership, ReadOutcome, Ready},
    types::{EntryId, LogIndex, NodeId, Term, Tick},
};

/// A node's state before a call, used to check that monotonic values never regress.
pub(super) struct StateBeforeCall {
    now: Tick,
    vote: Option<NodeId>,
    committed: LogIndex,
    applied: LogIndex,
    applying: LogIndex,
    next_write: u64,
    last: EntryId,
    leadership: Leadership,
}

impl StateBeforeCall {
    pub(super) fn capture(raft: &Raft) -> Self {
        Self {
            now: raft.now,
            vote: raft.vote,
            committed: raft.log.committed(),
            applied: raft.log.applied(),
            applying: raft.log.applying(),
            next_write: raft.log.next_write(),
            last: raft.log.last_id(),
            leadership: raft.leadership(),
        }
    }

    /// Checks that the call made only legal state transitions.
    pub(super) fn check(&self, raft: &Raft) {
        self.check_election(raft);
        self.check_positions(raft);
        // Every change of the term, the vote, the role or the leader sets `state_changed`. Otherwise, the
        // next `Ready` would not contain it.
        let is_same = (self.leadership, self.vote) == (raft.leadership(), raft.vote);
        assert!(
            is_same || raft.state_changed,
            "state changed from {:?} without setting state_changed",
            self.leadership
        );
        check_state(raft);
        match &raft.role {
            Role::Follower { leader } => assert!(*leader != Some(raft.id), "node {} follows itself", raft.id),
            Role::PreCandidate(_) => {}
            Role::Candidate(_) => {
                assert!(raft.vote == Some(raft.id), "candidate voted for {:?} instead of itself", raft.vote);
            }
            Role::Leader(leader) => check_leader(raft, leader),
        }
    }

    /// Checks the term, the vote and the role.
    fn check_election(&self, raft: &Raft) {
        let before = self.leadership;
        let now = raft.leadership();
        // Terms never decrease (§5.1).
        assert!(now.term >= before.term, "term regressed from {} to {}", before.term, now.term);
        if now.term > before.term {
            assert!(
                now.role != StateRole::Leader,
                "became the leader of term {} without asking for votes",
                now.term
            );
            return;
        }
        // A vote never changes within a term (§5.2).
        assert!(
            self.vote.is_none() || raft.vote == self.vote,
            "the vote in term {} changed from {:?} to {:?}",
            now.term,
            self.vote,
            raft.vote
        );
        // Figure 4: only a candidate becomes the leader, and a leader that steps down becomes a follower.
        let is_allowed = match (before.role, now.role) {
            (StateRole::Follower | StateRole::PreCandidate, StateRole::Leader)
            | (StateRole::Leader, StateRole::PreCandidate | StateRole::Candidate) => false,
            (_, _) => true,
        };
        assert!(is_allowed, "the role changed from {} to {} within term {}", before.role, now.role, now.term);
    }

    /// Checks the log indexes and the clock.
    fn check_positions(&self, raft: &Raft) {
        let log = &raft.log;
        assert!(raft.now >= self.now, "clock regressed from {:?} to {:?}", self.now, raft.now);
        // A committed prefix never shrinks.
        let before = self.committed;
        let committed = log.committed();
        assert!(committed >= before, "commit index regressed from {before} to {committed}");
        let before = self.applied;
        let applied = log.applied();
        assert!(applied >= before, "applied index regressed from {before} to {applied}");
        // A regression would make the state machine apply an entry twice.
        let before = self.applying;
        let applying = log.applying();
        assert!(applying >= before, "applying index regressed from {before} to {applying}");
        // If write numbers were reused, a stale completion could be mistaken for a newer write.
        let before = self.next_write;
        let next = log.next_write();
        assert!(next >= before, "next write number regressed from {before} to {next}");
        // A leader never overwrites or deletes entries in its log; it only appends (§5.3, Leader
        // Append-Only).
        let led_before = self.leadership.role == StateRole::Leader;
        let leads_on = led_before && raft.is_leader() && raft.term == self.leadership.term;
        let before = self.last;
        let last = log.last_id();
        assert!(!leads_on || last >= before, "leader's last entry regressed from {before} to {last}");
    }
}

/// Checks the invariants that hold in every role.
pub(super) fn check_state(raft: &Raft) {
    let log = &raft.log;
    let term = raft.term;
    let now = raft.now;
    log.check();
    // No entry has a later term than the node itself.
    let last = log.last_id();
    assert!(last.term <= term, "last entry {last} is ahead of current term {term}");
    assert!(term <= Term::MAX, "term {term} exceeds the maximum");
    let verified = raft.matched_prefix.verified;
    assert!(verified <= last.index, "verified index {verified} is beyond last entry {last}");
    assert!(
        raft.settled <= log.applying(),
        "membership change {} is settled but not in effect",
        raft.settled
    );

    assert!(
        raft.election_timer <= now,
        "election timer started in the future: {:?} > {now:?}",
        raft.election_timer
    );
    assert!(raft.leader_heard <= now, "leader contact is in the future: {:?} > {now:?}", raft.leader_heard);
    let shortest = raft.config.election_ticks;
    let timeout = raft.election_timeout;
    assert!(timeout >= shortest, "election timeout {timeout} is below the minimum {shortest}");
    assert!(timeout / 2 < shortest, "election timeout {timeout} is at least twice the minimum {shortest}");
    let write = raft.vote_write.unwrap_or_default();
    let next = log.next_write();
    assert!(write <= next, "vote is in write {write}, beyond next write {next}");

    // A node must not be elected while it is missing acknowledged entries or installing a snapshot.
    let role = raft.role.kind();
    let is_follower = role == StateRole::Follower;
    assert!(is_follower || !raft.has_lost_entries(), "{role} is missing acknowledged entries");
    assert!(is_follower || !log.is_installing(), "{role} is installing a snapshot");
    let leader = raft.leader();
    assert!(
        raft.awaited_transfer.is_none() || leader.is_none(),
        "leadership transfer is unresolved, but leader {leader:?} is known"
    );
    let asked = raft.reads.len();
    let follows = leader.is_some_and(|leader| leader != raft.id);
    assert!(
        asked == 0 || follows,
        "{asked} forwarded reads are pending without a remote leader (leader: {leader:?})"
    );
    let won = raft.elections.won;
    let started = raft.elections.started;
    assert!(won <= started, "won {won} elections, but started only {started}");
}

/// Checks the leader's invariants.
fn check_leader(raft: &Raft, leader: &Leader) {
    let log = &raft.log;
    let first_of_term = leader.first_of_term;
    let last = log.last_id();
    let committed = log.committed();
    assert!(raft.vote == Some(raft.id), "leader voted for {:?} instead of itself", raft.vote);
    // The log contains this term's no-op entry, and only this leader has appended since.
    assert!(last.term == raft.term, "leader's last entry {last} is not from its term {}", raft.term);
    assert!(first_of_term <= last.index, "term starts at index {first_of_term}, but the log ends at {last}");
    if let Some(by) = leader.settling {
        assert!(by > committed, "settling index {by} is already committed (commit index {committed})");
        assert!(by <= last.index, "settling index {by} is beyond last entry {last}");
    }
    let is_settled = leader.settling.is_none();
    assert!(
        !is_settled || committed >= first_of_term,
        "membership is settled, but the term's first entry {first_of_term} is uncommitted"
    );
    let after = leader.uncommitted_after;
    let bytes = leader.uncommitted_bytes;
    assert!(
        after >= first_of_term,
        "uncommitted_after {after} is before the term's first entry {first_of_term}"
    );
    assert!(after <= last.index, "uncommitted_after {after} is beyond last entry {last}");
    let released = committed.min(log.durable()).max(first_of_term);
    assert!(after == released, "uncommitted_after is {after}, expected {released}");
    assert!(after < last.index || bytes == 0, "uncommitted_bytes is {bytes}, but no entry follows {after}");

    assert!(
        leader.heartbeat_sent <= raft.now,
        "last heartbeat is in the future: {:?}",
        leader.heartbeat_sent
    );
    let next = leader.heartbeat_sent + raft.config.heartbeat_ticks;
    assert!(raft.now < next, "heartbeat due at {next:?} is still unsent at {:?}", raft.now);
    // §8: reads are deferred only until the leader commits an entry in its term, and so learns the true
    // commit index.
    let waits = leader.reads.has_early();
    assert!(
        !waits || committed < first_of_term,
        "reads still wait for entry {first_of_term}, but the commit index is {committed}"
    );
    leader.reads.check(raft.now);
    if let Some(transfer) = &leader.transfer {
        let to = transfer.to;
        assert!(to != raft.id, "node {to} is transferring leadership to itself");
        assert!(raft.membership.voters.contains(to), "leadership transfer target {to} is not a voter");
        assert!(leader.progress.of(to).is_some(), "leadership transfer target {to} has no Progress");
    }
    let round = leader.reads.round();
    for (node, progress) in leader.progress.iter() {
        assert!(node != raft.id, "node {node} is replicating to itself");
        assert!(raft.membership.contains(node), "replicating to node {node}, which is not a member");
        let answered = progress.acknowledged_round;
        assert!(answered <= round, "node {node} acknowledged round {answered}, but the latest is {round}");
        progress.check(last.index, committed);
    }
}

/// Checks what a node is about to write, to apply and to send.
pub(super) fn check_ready(raft: &Raft, ready: &Ready) {
    let log = &raft.log;
    let number = ready.number;
    let next = log.next_write();
    assert!(number + 1 == next, "Ready has write number {number}, but the next number is {next}");
    if let Some(first) = check_runs(&ready.entries) {
        let written = ready.entries.last().and_then(|run| run.last_id());
        let last = log.last_id();
        assert!(written == Some(last), "write {number} ends at {written:?}, but the log ends at {last}");
        let begin = ready.snapshot.as_ref().map_or(first, |snapshot| snapshot.last.index.next());
        assert!(
            first == begin,
            "write {number} starts at {first}, but the first index after its snapshot is {begin}"
        );
        assert!(ready.must_sync, "write {number} has entries, but must_sync is not set");
    }
    assert!(ready.snapshot.is_none() || ready.must_sync, "Ready has a snapshot, but must_sync is not set");
    let state = raft.hard_state();
    assert!(
        ready.hard_state.is_none_or(|written| written == state),
        "Ready has hard state {:?}, expected {state:?}",
        ready.hard_state
    );
    if check_runs(&ready.committed_entries).is_some() {
        let last = ready.committed_entries.last().and_then(Entries::last_index);
        let applying = log.applying();
        assert!(
            last == Some(applying),
            "committed entries end at {last:?}, but the applying index is {applying}"
        );
    }
    check_independence(raft, ready);
    for envelope in &ready.messages {
        assert!(
            !is_promise(&envelope.message),
            "{envelope} is sent before the state it depends on is durable"
        );
        check_message(raft, envelope);
    }
    for envelope in raft.outbox.held_for(number) {
        assert!(is_promise(&envelope.message), "{envelope} is needlessly held for a write");
        check_message(raft, envelope);
    }
}

/// Checks that no part of a `Ready` depends on another one, so that the driver may handle them in any order.
fn check_independence(raft: &Raft, ready: &Ready) {
    let applying = raft.log.applying();
    let restored = ready.restore.as_ref().map(|snapshot| snapshot.last.index);
    let first = ready.committed_entries.first().and_then(Entries::first_index);
    assert!(
        restored.is_none() || first.is_none(),
        "entry {first:?} is dispatched in the same Ready as snapshot {restored:?}"
    );
    for read in &ready.reads {
        let ReadOutcome::At(index) = read.outcome else { continue };
        let is_earlier = index <= applying && first.or(restored).is_none_or(|first| index < first);
        assert!(is_earlier, "read needs entry {index}, which no earlier Ready dispatched");
    }
    for forward in &ready.forwards {
        let ForwardOutcome::Appended(id) = forward.outcome else { continue };
        assert!(id.index > applying, "proposal {id} is reported too late: applying index is {applying}");
    }
}

/// Checks that the runs are contiguous. Returns the index of the first entry.
fn check_runs(runs: &[Entries]) -> Option<LogIndex> {
    for pair in runs.windows(2) {
        let before = &pair[0];
        let after = &pair[1];
        let next = before.last_index().map(LogIndex::next);
        assert!(next == after.first_index(), "{after} does not follow {before}");
    }
    runs.first()?.first_index()
}

/// Whether this message makes a promise that must survive a crash, so the sender must persist its state
/// first.
fn is_promise(message: &Message) -> bool {
    matches!(
        message,
        Message::VoteRequest { .. }
            | Message::VoteResponse { .. }
            | Message::AppendAccepted { .. }
            | Message::EntriesLost { .. }
    )
}

/// Checks that a message is consistent with its sender's state.
fn check_message(raft: &Raft, envelope: &Envelope) {
    let Envelope { from, to, term, ref message } = *envelope;
    assert!(from == raft.id, "{envelope}: sender should be node {}", raft.id);
    assert!(to != raft.id, "{envelope}: addressed to its own sender");
    if term != raft.term {
        // Pre-votes carry the next term. Any other message here was created before the term changed.
        return;
    }
    let committed = raft.log.committed();
    let last = raft.log.last_id();
    match message {
        Message::VoteRequest { .. } => {
            assert!(raft.vote == Some(from), "{envelope}: candidate voted for {:?}", raft.vote);
        }
        Message::VoteResponse { granted: true, .. } => {
            assert!(raft.vote == Some(to), "{envelope}: recorded vote is for {:?}", raft.vote);
        }
        Message::AppendRequest { previous, entries, commit } => {
            let end = entries.last_id().unwrap_or(*previous);
            assert!(end <= last, "{envelope}: beyond the leader's last entry {last}");
            assert!(*commit <= committed, "{envelope}: beyond the leader's commit index {committed}");
        }
        Message::Heartbeat { commit, .. } | Message::CommitNotice { commit } => {
            assert!(*commit <= committed, "{envelope}: beyond the leader's commit index {committed}");
        }
        Message::SnapshotRequest { snapshot, .. } => {
            assert!(snapshot.last.index <= last.index, "{envelope}: beyond the leader's last entry {last}");
        }
        Message::PreVoteRequest { .. }
        | Message::PreVoteResponse { .. }
        | Message::VoteResponse { granted: false, .. }
        | Message::AppendAccepted { .. }
        | Message::AppendRejected { .. }
        | Message::VerifyMatch { .. }
        | Message::EntriesLost { .. }
        | Message::HeartbeatResponse { .. }
        | Message::Propose { .. }
        | Message::ProposeAccepted { .. }
        | Message::ProposeBuffered { .. }
        | Message::ProposeRejected { .. }
        | Message::TransferRequest
        | Message::TimeoutNow
        | Message::SnapshotWanted { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexResponse { .. } => {}
    }
}
