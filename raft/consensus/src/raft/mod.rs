//! The state of one node, and what all parts of the protocol use: sending, the clock, the election timer.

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
pub(crate) mod role;
pub(crate) mod snapshot;
pub(crate) mod step;

use alloc::{boxed::Box, vec::Vec};

use rand::{Rng, SeedableRng};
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
/// The fields are in memory in this order, with those first that every commit touches. A program may have
/// thousands of nodes. When a node has its turn, each of its cache lines that is touched has to be fetched
/// from main memory.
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
    /// This node starts an election when so many ticks have passed since `election_timer`.
    pub(super) election_timeout: u32,
    /// The node's clock.
    pub(super) now: Tick,
    /// When the election timer was last reset: by a message from the leader, by a vote, or by an election of
    /// this node's own. On a leader, this is when it last checked that a quorum still answers.
    pub(super) election_timer: Tick,
    /// When this node last heard from a leader. The lease of that leader may depend on it.
    pub(super) leader_heard: Tick,
    pub(super) matched_prefix: MatchedPrefix,
    /// Set while the log lacks entries that this node had acknowledged.
    pub(super) lost_entries: Option<Box<LostEntries>>,
    /// The term of a leader that lacks entries which are committed here, and its entry that has shown this.
    pub(super) divergence: Option<Box<(Term, EntryId)>>,
    /// The number of the write that makes this node's latest vote durable, until that write is done.
    pub(super) vote_write: Option<u64>,
    /// Proposals and reads that this node has forwarded to the leader, and that have not ended.
    pub(super) forwards: PendingForwards,
    pub(super) reads: PendingReads,
    /// Transfers that have ended.
    pub(super) transfers: Vec<Transfer>,
    pub(super) outbox: Outbox,
    pub(super) log: Log,
    pub(super) membership: Membership,
    pub(super) config: Config,

    pub(super) vote: Option<NodeId>,
    /// The factor by which slow votes have stretched the timeout of an election: see `election.rs`.
    pub(super) election_backoff: u32,
    /// The term in which a late vote last raised `election_backoff`.
    pub(super) backoff_term: Term,
    /// Up to this index, changes of membership were settled when this node last led: see `conf_change.rs`.
    pub(super) settled: LogIndex,
    /// The transfer that was in progress when this node stepped down. Its outcome is known when there is a
    /// leader again.
    pub(super) awaited_transfer: Option<PendingTransfer>,
    pub(super) failover: Option<Box<Failover>>,
    pub(super) logger: Logger,
    pub(super) random: Pcg64Mcg,
    /// How many messages were ignored because they came too late.
    pub(super) ignored: u64,
    pub(super) elections: Elections,
}

impl Raft {
    pub(super) fn new(
        config: Config,
        storage: Box<dyn Storage>,
        initial: RaftState,
        logger: Logger,
    ) -> Result<Self, NewError> {
        config.validate()?;
        let log = Log::new(storage, &config, &initial)?;
        let HardState { term, vote, has_lost_entries, .. } = initial.hard_state;
        let last_term = log.last_id().term;
        if term < last_term {
            return Err(NewError::TermBehindLog { term, last_term });
        }
        // A snapshot may end at the last valid index, and some entries may follow it. More than this shows
        // that the storage is damaged.
        if term > Term::LAST || log.last_index().0 > LogIndex::LAST.0 / 2 * 3 {
            return Err(NewError::BeyondLast { term, last: log.last_index() });
        }
        let mut random = Pcg64Mcg::seed_from_u64(config.seed);
        let mut raft = Self {
            id: config.id,
            term,
            vote,
            // The changes that the state machine contains are not handed out again.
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
            // This node may have answered a heartbeat right before it restarted, and a leader's lease may
            // depend on that answer. So it behaves as if it had just heard that leader.
            leader_heard: Tick::default(),
            forwards: PendingForwards::new(&config, random.random()),
            reads: PendingReads::starting_at(random.random()),
            awaited_transfer: None,
            failover: None,
            transfers: Vec::new(),
            outbox: Outbox::default(),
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

    /// Whether a read, a forwarded proposal or a transfer has ended since the last `Ready`.
    pub(super) fn has_outcomes(&self) -> bool {
        self.reads.has_ended() || self.forwards.has_ended() || !self.transfers.is_empty()
    }

    /// §5.2: the election timeout is drawn at random each time, so that split votes are rare and do not
    /// repeat.
    pub(super) fn restart_election_timer(&mut self) {
        let shortest = self.config.election_ticks;
        self.failover = None;
        self.election_timer = self.now;
        self.election_timeout = self.random.random_range(shortest..=shortest.saturating_add(shortest - 1));
    }

    /// Sends a message that may leave at once, because it promises nothing that a crash could take back.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.send_in_term(to, self.term, message);
    }

    /// The same for a message with another term than the current one, which only pre-votes have.
    pub(super) fn send_in_term(&mut self, to: NodeId, term: Term, message: Message) {
        self.outbox.immediate.push(Envelope { from: self.id, to, term, message });
    }

    /// Sends a message that promises that something is durable. It leaves when the next write is.
    pub(super) fn send_after_write(&mut self, to: NodeId, message: Message) {
        let envelope = Envelope { from: self.id, to, term: self.term, message };
        self.outbox.hold(self.log.next_write(), envelope);
    }

    /// Ignores a message that came too late, and counts it.
    pub(super) fn ignore(&mut self, from: NodeId, message: &'static str, why: &'static str) {
        self.ignored += 1;
        slog::trace!(self.logger, "{why} -> ignore {message}"; "from" => %from, "term" => %self.term);
    }

    /// Advances the clock by one tick.
    pub(super) fn tick(&mut self) {
        self.now = self.now + 1;
        self.retry_storage();
        self.forwards.tick(self.now, self.config.election_ticks);
        self.tick_reads();
        self.tick_awaited_transfer();
        if self.has_lost_entries() {
            self.tick_repair();
        }
        if self.is_leader() { self.tick_leader() } else { self.tick_election() }
    }
}
