//! Invariants of a single node. Debug builds check them after each call.
//!
//! This file has those that concern several parts of a node. What is true of one part alone is checked by its
//! own `check`: see `Log::check` and `Progress::check`.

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

/// The state of a node before a call, to check that nothing has gone back that must not.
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

    /// Checks that the call has changed the node only in ways that are allowed.
    pub(super) fn check(&self, raft: &Raft) {
        self.check_election(raft);
        self.check_positions(raft);
        // Every change of the term, the vote, the role or the leader sets `state_changed`. Otherwise, the
        // next `Ready` would not contain it.
        let is_same = (self.leadership, self.vote) == (raft.leadership(), raft.vote);
        assert!(is_same || raft.state_changed, "nobody noted the change from {:?}", self.leadership);
        check_state(raft);
        match &raft.role {
            Role::Follower { leader } => assert!(*leader != Some(raft.id), "{} follows itself", raft.id),
            Role::PreCandidate(_) => {}
            Role::Candidate(_) => {
                assert!(raft.vote == Some(raft.id), "a candidate has voted for {:?}", raft.vote);
            }
            Role::Leader(leader) => check_leader(raft, leader),
        }
    }

    /// Checks the term, the vote and the role.
    fn check_election(&self, raft: &Raft) {
        let before = self.leadership;
        let now = raft.leadership();
        // Terms only grow (§5.1).
        assert!(now.term >= before.term, "the term went back from {} to {}", before.term, now.term);
        if now.term > before.term {
            assert!(
                now.role != StateRole::Leader,
                "became the leader of term {} without asking for votes",
                now.term
            );
            return;
        }
        // A vote, once given, is not changed within its term (§5.2).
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

    /// Checks the positions in the log, and the clock.
    fn check_positions(&self, raft: &Raft) {
        let log = &raft.log;
        assert!(raft.now >= self.now, "the clock went back from {:?} to {:?}", self.now, raft.now);
        // A committed prefix never shrinks.
        let before = self.committed;
        let committed = log.committed();
        assert!(committed >= before, "the commit index went back from {before} to {committed}");
        let before = self.applied;
        let applied = log.applied();
        assert!(applied >= before, "the applied index went back from {before} to {applied}");
        // Otherwise, the state machine would apply an entry twice.
        let before = self.applying;
        let applying = log.applying();
        assert!(applying >= before, "entries after {applying} are applied again, up to {before}");
        // Otherwise, a late report about an earlier write would count for a later one.
        let before = self.next_write;
        let next = log.next_write();
        assert!(next >= before, "the next write was {before}, and is {next} now");
        // A leader never overwrites or deletes entries in its log; it only appends (§5.3, Leader
        // Append-Only).
        let led_before = self.leadership.role == StateRole::Leader;
        let leads_on = led_before && raft.is_leader() && raft.term == self.leadership.term;
        let before = self.last;
        let last = log.last_id();
        assert!(!leads_on || last >= before, "the leader's log ended at {before}, and now it ends at {last}");
    }
}

/// Checks what is true of a node at any time, whatever its role is.
pub(super) fn check_state(raft: &Raft) {
    let log = &raft.log;
    let term = raft.term;
    let now = raft.now;
    log.check();
    // No entry has a later term than the node itself.
    let last = log.last_id();
    assert!(last.term <= term, "the last entry {last} is of a later term than {term}");
    assert!(term <= Term::LAST, "term {term} is beyond the last valid one");
    let verified = raft.matched_prefix.verified;
    assert!(verified <= last.index, "the log matches the leader's up to {verified}, and ends at {last}");
    assert!(raft.settled <= log.applying(), "the change at {} is settled, and not in force", raft.settled);

    assert!(
        raft.election_timer <= now,
        "the election timer began at {:?}, and it is {now:?}",
        raft.election_timer
    );
    assert!(raft.leader_heard <= now, "the leader was heard at {:?}, and it is {now:?}", raft.leader_heard);
    let shortest = raft.config.election_ticks;
    let timeout = raft.election_timeout;
    assert!(timeout >= shortest, "the election timeout is {timeout}, and {shortest} is the shortest");
    assert!(
        timeout / 2 < shortest,
        "the election timeout is {timeout}, more than twice as long as {shortest}"
    );
    let write = raft.vote_write.unwrap_or_default();
    let next = log.next_write();
    assert!(write <= next, "the vote is in write {write}, and the next one is {next}");

    // A node without all entries that it has acknowledged must not be elected, and neither must one whose log
    // is only partly on disk.
    let role = raft.role.kind();
    let is_follower = role == StateRole::Follower;
    assert!(is_follower || !raft.has_lost_entries(), "a {role} lacks entries that it had acknowledged");
    assert!(is_follower || !log.is_installing(), "the log of a {role} is being replaced by a snapshot");
    let leader = raft.leader();
    assert!(
        raft.awaited_transfer.is_none() || leader.is_none(),
        "the outcome of a transfer is open, and {leader:?} leads"
    );
    let asked = raft.reads.len();
    let follows = leader.is_some_and(|leader| leader != raft.id);
    assert!(
        asked == 0 || follows,
        "{asked} reads wait for the answer of a leader, and there is none: {leader:?}"
    );
    let won = raft.elections.won;
    let begun = raft.elections.begun;
    assert!(won <= begun, "{won} elections were won, and only {begun} were begun");
}

/// Checks what is true of a leader at any time.
fn check_leader(raft: &Raft, leader: &Leader) {
    let log = &raft.log;
    let first_of_term = leader.first_of_term;
    let last = log.last_id();
    let committed = log.committed();
    assert!(raft.vote == Some(raft.id), "the leader has voted for {:?}", raft.vote);
    // The no-op entry that has opened the term is there, and only the leader itself has appended anything
    // since.
    assert!(last.term == raft.term, "the leader of term {} has the last entry {last}", raft.term);
    assert!(first_of_term <= last.index, "the term begins at {first_of_term}, and the log ends at {last}");
    if let Some(by) = leader.settling {
        assert!(by > committed, "the change is settled by {by}, which is committed, as is {committed}");
        assert!(by <= last.index, "the change is settled by {by}, and the log ends at {last}");
    }
    let is_settled = leader.settling.is_none();
    assert!(
        !is_settled || committed >= first_of_term,
        "all is settled, and {first_of_term} is not committed"
    );
    let after = leader.uncommitted_after;
    let bytes = leader.uncommitted_bytes;
    assert!(
        after >= first_of_term,
        "entries after {after} are counted, and the term begins at {first_of_term}"
    );
    assert!(after <= last.index, "entries after {after} are counted, and the log ends at {last}");
    let released = committed.min(log.durable()).max(first_of_term);
    assert!(after == released, "entries after {after} are counted, and {released} is committed and durable");
    assert!(after < last.index || bytes == 0, "no entry follows {after}, and {bytes} bytes are counted");

    assert!(leader.heartbeat_sent <= raft.now, "heartbeats were sent at {:?}", leader.heartbeat_sent);
    let next = leader.heartbeat_sent + raft.config.heartbeat_ticks;
    assert!(raft.now < next, "heartbeats are due at {next:?}, and it is {:?}", raft.now);
    // §8: the leader does not know the true commit index before.
    let waits = leader.reads.has_early();
    assert!(
        !waits || committed < first_of_term,
        "reads wait for {first_of_term}, and {committed} is committed"
    );
    leader.reads.check(raft.now);
    if let Some(transfer) = &leader.transfer {
        let to = transfer.to;
        assert!(to != raft.id, "{to} transfers leadership to itself");
        assert!(raft.membership.voters.contains(to), "leadership is transferred to {to}, which has no vote");
        assert!(leader.progress.of(to).is_some(), "leadership is transferred to {to}, which gets no appends");
    }
    let round = leader.reads.round();
    for (node, progress) in leader.progress.iter() {
        assert!(node != raft.id, "{node} sends appends to itself");
        assert!(raft.membership.contains(node), "{node} gets appends, and is not a member");
        let answered = progress.acknowledged_round;
        assert!(answered <= round, "{node} has answered round {answered}, and the latest is {round}");
        progress.check(last.index, committed);
    }
}

/// Checks what a node is about to write, to apply and to send.
pub(super) fn check_ready(raft: &Raft, ready: &Ready) {
    let log = &raft.log;
    let number = ready.number;
    let next = log.next_write();
    assert!(number + 1 == next, "the Ready has write {number}, and the next one is {next}");
    if let Some(first) = check_runs(&ready.entries) {
        let written = ready.entries.last().and_then(|run| run.last_id());
        let last = log.last_id();
        assert!(written == Some(last), "write {number} ends at {written:?}, and the log at {last}");
        let begin = ready.snapshot.as_ref().map_or(first, |snapshot| snapshot.last.index.next());
        assert!(
            first == begin,
            "the snapshot is followed by entry {begin}, and write {number} begins at {first}"
        );
        assert!(ready.must_sync, "write {number} has entries, and nobody waits until they are durable");
    }
    assert!(ready.snapshot.is_none() || ready.must_sync, "nobody waits until the snapshot is durable");
    let state = raft.hard_state();
    assert!(
        ready.hard_state.is_none_or(|written| written == state),
        "{:?} is written, not {state:?}",
        ready.hard_state
    );
    if check_runs(&ready.committed_entries).is_some() {
        let last = ready.committed_entries.last().and_then(Entries::last_index);
        let applying = log.applying();
        assert!(
            last == Some(applying),
            "entries are applied up to {last:?}, and {applying} counts as handed out"
        );
    }
    check_independence(raft, ready);
    for envelope in &ready.messages {
        assert!(!is_promise(&envelope.message), "{envelope} is sent before what it promises is durable");
        check_message(raft, envelope);
    }
    for envelope in raft.outbox.held_for(number) {
        assert!(is_promise(&envelope.message), "{envelope} promises nothing, and waits for a write");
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
        "{first:?} is applied together with the snapshot of {restored:?}"
    );
    for read in &ready.reads {
        let ReadOutcome::At(index) = read.outcome else { continue };
        let is_earlier = index <= applying && first.or(restored).is_none_or(|first| index < first);
        assert!(is_earlier, "a read needs entry {index}, which no earlier Ready has handed out");
    }
    for forward in &ready.forwards {
        let ForwardOutcome::Appended(id) = forward.outcome else { continue };
        assert!(id.index > applying, "a proposal is reported as {id}, and {applying} is handed out already");
    }
}

/// Checks that the runs follow one another without gaps. Returns the index of the first entry.
fn check_runs(runs: &[Entries]) -> Option<LogIndex> {
    for pair in runs.windows(2) {
        let before = &pair[0];
        let after = &pair[1];
        let next = before.last_index().map(LogIndex::next);
        assert!(next == after.first_index(), "{after} does not follow {before}");
    }
    runs.first()?.first_index()
}

/// Whether the sender must keep what this message says even if it crashes, so that it has to be durable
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

/// Checks that a message agrees with the state of its sender.
fn check_message(raft: &Raft, envelope: &Envelope) {
    let Envelope { from, to, term, ref message } = *envelope;
    assert!(from == raft.id, "{envelope} is sent by {}", raft.id);
    assert!(to != raft.id, "{envelope} is sent to the node itself");
    if term != raft.term {
        // A pre-vote is about the next election. Other messages were created before the term changed.
        return;
    }
    let committed = raft.log.committed();
    let last = raft.log.last_id();
    match message {
        Message::VoteRequest { .. } => {
            assert!(raft.vote == Some(from), "{envelope}, and the candidate has voted for {:?}", raft.vote);
        }
        Message::VoteResponse { granted: true, .. } => {
            assert!(raft.vote == Some(to), "{envelope}, and the vote belongs to {:?}", raft.vote);
        }
        Message::AppendRequest { previous, entries, commit } => {
            let end = entries.last_id().unwrap_or(*previous);
            assert!(end <= last, "{envelope}, and the leader's log ends at {last}");
            assert!(*commit <= committed, "{envelope}, and only {committed} is committed");
        }
        Message::Heartbeat { commit, .. } | Message::CommitNotice { commit } => {
            assert!(*commit <= committed, "{envelope}, and only {committed} is committed");
        }
        Message::SnapshotRequest { snapshot } => {
            assert!(snapshot.last.index <= last.index, "{envelope}, and the leader's log ends at {last}");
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
        | Message::ProposeRejected { .. }
        | Message::TransferRequest
        | Message::TimeoutNow
        | Message::SnapshotWanted { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexResponse { .. } => {}
    }
}
