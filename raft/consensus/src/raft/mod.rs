//! Node state, and helpers shared by all sub-protocols: sending, the clock and the election timer.

pub(crate) mod commit;
pub(crate) mod conf_change;
pub(crate) mod election;
pub(crate) mod failover;
pub(crate) mod leader_transfer;
pub(crate) mod lost_entries;
pub(crate) mod outbox;
pub(crate) mod proposals;
pub(crate) mod quiesce;
pub(crate) mod read_index;
pub(crate) mod replication;
pub(crate) mod retransmission;
pub(crate) mod role;
pub(crate) mod snapshot;
pub(crate) mod step;

use alloc::{boxed::Box, vec::Vec};

use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg64Mcg;
use slog::Logger;

use super::{
    config::Config,
    error::NewError,
    log::Log,
    message::{Envelope, Message},
    quorum::Membership,
    ready::{Leadership, Transfer},
    status::Elections,
    storage::{HardState, RaftState, Storage},
    types::{EntryId, LogIndex, NodeId, Term, Tick},
};
use failover::Failover;
use leader_transfer::PendingTransfer;
use lost_entries::{LostEntries, MatchedPrefix};
use outbox::Outbox;
use proposals::forwards::PendingForwards;
use read_index::pending::PendingReads;
use role::Role;

/// The state of one node.
///
/// The layout is fixed so that the fields touched by every commit come first. With thousands of nodes per
/// process, each cache line that a node touches is a cache miss.
#[repr(C)]
pub(super) struct Raft {
    pub(super) id: NodeId,
    pub(super) term: Term,
    pub(super) role: Role,
    /// Whether the term, the vote, the role or the leader may have changed since the last Ready.
    pub(super) state_changed: bool,
    /// Whether storage is full: see [`RawNode::set_storage_full`].
    ///
    /// [`RawNode::set_storage_full`]: super::RawNode::set_storage_full
    pub(super) is_storage_full: bool,
    /// The randomized election timeout, in ticks since `election_timer`.
    pub(super) election_timeout: u32,
    /// The node's clock.
    pub(super) now: Tick,
    /// When the election timer was last reset by a leader message, a vote or a campaign. On a leader, the
    /// time of the last quorum check.
    pub(super) election_timer: Tick,
    /// When this node last heard from a leader. The lease of that leader may depend on it.
    pub(super) leader_heard: Tick,
    pub(super) matched_prefix: MatchedPrefix,
    /// Set while the log lacks entries that this node had acknowledged.
    pub(super) lost_entries: Option<Box<LostEntries>>,
    /// Set when a leader lacks entries that are committed here: the leader's term and its conflicting entry.
    pub(super) divergence: Option<Box<(Term, EntryId)>>,
    /// The number of the pending write that persists this node's latest vote.
    pub(super) vote_write: Option<u64>,
    /// Pending proposals and reads that this node forwarded to the leader.
    pub(super) forwards: PendingForwards,
    pub(super) reads: PendingReads,
    /// Leadership transfer outcomes for the next `Ready`.
    pub(super) transfers: Vec<Transfer>,
    pub(super) outbox: Outbox,
    pub(super) log: Log,
    pub(super) membership: Membership,
    /// The seed of `random`, which also identifies this node's `Ready`s.
    pub(super) seed: u64,
    pub(super) config: Config,

    pub(super) vote: Option<NodeId>,
    /// The election timeout multiplier, raised when votes are slow: see `election.rs`.
    pub(super) election_backoff: u32,
    /// The term in which a late vote last raised `election_backoff`.
    pub(super) backoff_term: Term,
    /// The index up to which membership changes were settled when this node was last leader: see
    /// `conf_change.rs`.
    pub(super) settled: LogIndex,
    /// The transfer that was in progress when this node stepped down. Its outcome is known when there is a
    /// leader again.
    pub(super) awaited_transfer: Option<PendingTransfer>,
    pub(super) failover: Option<Box<Failover>>,
    /// See [`RawNode::set_unfit`](super::RawNode::set_unfit).
    pub(super) is_unfit: bool,
    /// When this node began to veto candidates of a lower priority: see `election.rs`.
    pub(super) first_veto: Option<Tick>,
    /// The last leader that this node followed, unless this node has since led and stepped down.
    pub(super) previous_leader: Option<NodeId>,
    pub(super) logger: Logger,
    pub(super) random: Pcg64Mcg,
    /// The number of stale messages ignored.
    pub(super) ignored: u64,
    pub(super) elections: Elections,
}

impl Raft {
    pub(super) fn new(
        config: Config,
        storage: Box<dyn Storage>,
        initial: RaftState,
        logger: Logger,
        seed: u64,
    ) -> Result<Self, NewError> {
        config.validate()?;
        let log = Log::new(storage, &config, &initial)?;
        let HardState { term, vote, has_lost_entries, .. } = initial.hard_state;
        let last_term = log.last_id().term;
        if term < last_term {
            return Err(NewError::TermBehindLog { term, last_term });
        }
        // A snapshot may end at the maximum valid index and still be followed by entries, so allow some
        // headroom. Anything beyond that indicates corruption.
        if term > Term::MAX || log.last_index().0 > LogIndex::MAX.0 / 2 * 3 {
            return Err(NewError::Overflow { term, last: log.last_index() });
        }
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let mut raft = Self {
            id: config.id,
            term,
            vote,
            // Replay the membership changes up to the applied index, since they are not dispatched again.
            membership: log.membership_at::<NewError>(config.applied, initial)?,
            log,
            settled: LogIndex::ZERO,
            matched_prefix: MatchedPrefix::default(),
            lost_entries: has_lost_entries.then(|| Box::new(LostEntries::since(term))),
            divergence: None,
            is_storage_full: false,
            role: Role::Follower { leader: None },
            state_changed: false,
            now: Tick::default(),
            election_timer: Tick::default(),
            election_timeout: config.election_ticks,
            election_backoff: 1,
            backoff_term: Term::ZERO,
            vote_write: None,
            // A leader's lease may depend on a heartbeat that this node acknowledged just before restarting,
            // so act as if it had just heard from the leader.
            leader_heard: Tick::default(),
            forwards: PendingForwards::new(&config, random.random()),
            reads: PendingReads::starting_at(random.random()),
            awaited_transfer: None,
            failover: None,
            is_unfit: false,
            first_veto: None,
            previous_leader: None,
            transfers: Vec::new(),
            outbox: Outbox::default(),
            seed,
            config,
            logger,
            random,
            ignored: 0,
            elections: Elections::default(),
        };
        raft.restart_election_timer();
        Ok(raft)
    }

    pub(super) fn hard_state(&self) -> HardState {
        let has_lost_entries = self.has_lost_entries();
        HardState { term: self.term, vote: self.vote, commit: self.log.committed(), has_lost_entries }
    }

    #[inline]
    pub(super) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::Leader(_) => Some(self.id),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Whether this node follows `node` in the current term.
    #[inline]
    pub(super) fn follows(&self, node: NodeId) -> bool {
        matches!(self.role, Role::Follower { leader: Some(leader) } if leader == node)
    }

    #[inline]
    pub(super) fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(super) fn leadership(&self) -> Leadership {
        Leadership { term: self.term, role: self.role.kind(), leader: self.leader() }
    }

    /// Whether a read, a forwarded proposal or a transfer has completed since the last `Ready`.
    pub(super) fn has_outcomes(&self) -> bool {
        self.reads.has_ended() || self.forwards.has_ended() || !self.transfers.is_empty()
    }

    /// §5.2: the election timeout is randomized each time, so that split votes are rare and do not recur.
    pub(super) fn restart_election_timer(&mut self) {
        let shortest = self.config.election_ticks;
        self.failover = None;
        self.election_timer = self.now;
        self.election_timeout = self.random.random_range(shortest..=shortest.saturating_add(shortest - 1));
    }

    /// Sends a message that does not depend on durable state, without waiting for a write.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.send_in_term(to, self.term, message);
    }

    /// Like `send`, but with an explicit term. Only pre-votes use a term other than the current one.
    pub(super) fn send_in_term(&mut self, to: NodeId, term: Term, message: Message) {
        self.outbox.immediate.push(Envelope { from: self.id, to, term, message });
    }

    /// Sends a message that depends on durable state, once the next write is durable.
    pub(super) fn send_after_write(&mut self, to: NodeId, message: Message) {
        let envelope = Envelope { from: self.id, to, term: self.term, message };
        self.outbox.hold(self.log.next_write(), envelope);
    }

    /// Counts and logs a stale message.
    pub(super) fn ignore(&mut self, from: NodeId, message: &'static str, why: &'static str) {
        self.ignored += 1;
        slog::trace!(self.logger, "{why} -> ignore {message}"; "from" => %from, "term" => %self.term);
    }

    /// Advances the clock by one tick.
    pub(super) fn tick(&mut self) {
        self.now = self.now + 1;
        self.retry_storage();
        self.tick_forwards();
        self.tick_reads();
        self.tick_awaited_transfer();
        if self.has_lost_entries() {
            self.tick_repair();
        }
        if self.is_leader() { self.tick_leader() } else { self.tick_election() }
    }
}
