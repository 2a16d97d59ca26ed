//! Detects when a node is idle, so that its driver can stop ticking it.
//!
//! A driver with many groups does not tick the idle ones. To the core, this looks like a temporarily
//! suspended process, so the core only needs to report whether a node is idle. The driver decides when to
//! quiesce and wake a group.

use super::{
    Raft,
    role::{Leader, Role},
};
use crate::{
    progress::{EmptyAppend, Progress, ProgressState},
    types::{LogIndex, NodeId},
};

impl Raft {
    /// See [`RawNode::can_quiesce`](crate::RawNode::can_quiesce).
    pub(crate) fn can_quiesce(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        let last = self.log.last_index();
        let is_log_done = self.log.applied() == last && self.log.durable() == last;
        // Each of these states has a timeout or a retry, and so needs ticks.
        let waits = self.log.has_writes_in_progress()
            || self.log.is_restoring()
            || self.vote_write.is_some()
            || self.awaited_transfer.is_some()
            || self.has_lost_entries()
            || self.has_outcomes()
            || self.pending_reads() > 0
            || self.forwards.are_awaited();
        let role_is_done = match &self.role {
            Role::Follower { leader } => leader.is_some(),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            Role::Leader(leader) => self.is_fully_replicated(leader, last, is_silent),
        };
        let can_quiesce = is_log_done && !waits && role_is_done;
        let committed = self.log.committed();
        let uncommitted = self.role.as_leader().map_or(0, |l| l.uncommitted_bytes);
        debug_assert!(
            !can_quiesce || committed == last,
            "quiescing with only {committed} of {last} entries committed"
        );
        debug_assert!(!can_quiesce || uncommitted == 0, "quiescing with {uncommitted} uncommitted bytes");
        can_quiesce
    }

    /// Whether all responsive followers have the whole log, know that it is committed, and form a quorum with
    /// this leader.
    fn is_fully_replicated(
        &self,
        leader: &Leader,
        last: LogIndex,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_changing = leader.settling.is_some() || self.membership.voters.is_joint();
        let answers = |node| node == self.id || !is_silent(node);
        !is_changing
            && leader.transfer.is_none()
            && leader.reorder_buffer.is_empty()
            && self.membership.voters.is_quorum(answers)
            && leader.progress.iter().all(|(node, progress)| is_silent(node) || is_caught_up(progress, last))
    }
}

/// Whether a follower has acknowledged everything up to `last`, knows that it is committed, and has no
/// appends in flight.
fn is_caught_up(progress: &Progress, last: LogIndex) -> bool {
    progress.matched == last
        && progress.commit_sent == last
        && progress.empty_append == EmptyAppend::Unneeded
        && progress.oldest_unanswered().is_none()
        && matches!(progress.state, ProgressState::Replicate { .. })
}

#[cfg(test)]
mod tests {
    use slog::{Discard, Logger, o};

    use crate::{
        Config, Envelope, LogIndex, MemStorage, Message, NodeId, RawNode, StateRole, StorageWriter as _, Term,
    };

    const NOBODY: fn(NodeId) -> bool = |_| false;

    /// Node 1 of a three-node cluster, and the messages it has sent.
    struct Bench {
        node: RawNode,
        storage: MemStorage,
        sent: Vec<Envelope>,
    }

    impl Bench {
        fn new() -> Self {
            let storage = MemStorage::with_voters([1, 2, 3].map(NodeId));
            let logger = Logger::root(Discard, o!());
            let node = RawNode::with_seed(Config::new(NodeId(1)), storage.clone(), logger, 1).unwrap();
            Self { node, storage, sent: Vec::new() }
        }

        /// Makes node 1 the leader, with its first entry still unacknowledged.
        fn leader() -> Self {
            let mut bench = Self::new();
            bench.node.campaign().unwrap();
            bench.run();
            bench.hear(2, 1, Message::PreVoteResponse { granted: true, committed: None });
            bench.hear(2, 1, Message::VoteResponse { granted: true, committed: None });
            assert_eq!(bench.node.role(), StateRole::Leader);
            bench
        }

        fn run(&mut self) {
            while self.node.has_ready() {
                let mut ready = self.node.ready().unwrap();
                self.sent.append(&mut ready.messages);
                self.storage.write(&ready).unwrap();
                self.node.advance(ready);
            }
        }

        fn hear(&mut self, from: u64, term: u64, message: Message) {
            let envelope = Envelope { from: NodeId(from), to: NodeId(1), term: Term(term), message };
            self.node.step(envelope).unwrap();
            self.run();
        }

        fn accept(&mut self, from: u64, matched: u64) {
            self.hear(from, 1, Message::AppendAccepted { matched: LogIndex(matched) });
        }
    }

    #[test]
    fn leader_can_quiesce_when_all_followers_are_caught_up() {
        let mut bench = Bench::leader();
        assert!(!bench.node.can_quiesce(NOBODY));
        bench.accept(2, 1);
        assert!(!bench.node.can_quiesce(NOBODY), "node 3 has not responded");
        bench.accept(3, 1);
        assert!(bench.node.can_quiesce(NOBODY));
        bench.node.propose("more").unwrap();
        bench.run();
        assert!(!bench.node.can_quiesce(NOBODY));
        bench.accept(3, 2);
        bench.accept(2, 2);
        assert!(bench.node.can_quiesce(NOBODY));
    }

    #[test]
    fn unresponsive_followers_are_ignored_unless_needed_for_quorum() {
        let mut bench = Bench::leader();
        bench.accept(2, 1);
        assert!(bench.node.can_quiesce(|node| node == NodeId(3)));
        assert!(!bench.node.can_quiesce(|_| true));
    }

    #[test]
    fn leader_cannot_quiesce_during_a_read_or_a_transfer() {
        let mut bench = Bench::leader();
        bench.accept(2, 1);
        bench.accept(3, 1);
        bench.node.read_index().unwrap();
        bench.run();
        assert!(!bench.node.can_quiesce(NOBODY));
        let echo = |envelope: &Envelope| {
            let Message::Heartbeat { echo, .. } = &envelope.message else { return None };
            Some(echo.clone())
        };
        let echo = bench.sent.iter().rev().find_map(echo);
        bench.hear(2, 1, Message::HeartbeatResponse { echo: echo.unwrap_or_default(), applied: None });
        assert!(bench.node.can_quiesce(NOBODY), "the read has completed");
        bench.node.transfer_leader(NodeId(2)).unwrap();
        bench.run();
        assert!(!bench.node.can_quiesce(NOBODY));
    }

    #[test]
    fn follower_can_quiesce_with_a_known_leader_and_a_committed_log() {
        let mut bench = Bench::new();
        assert!(!bench.node.can_quiesce(NOBODY), "there is no leader");
        let (previous, commit) = (crate::EntryId::ZERO, LogIndex(0));
        let entries =
            crate::Entries::try_from(vec![crate::Entry::command(crate::EntryId::new(1, 1), "a")]).unwrap();
        bench.hear(2, 1, Message::AppendRequest { previous, entries, commit });
        assert!(!bench.node.can_quiesce(NOBODY), "its entry is not committed");
        bench.hear(2, 1, Message::CommitNotice { commit: LogIndex(1) });
        assert!(bench.node.can_quiesce(NOBODY));
    }
}
