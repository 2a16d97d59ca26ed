//! The guarantees that the checker checks. A [`Violation`](crate::Violation) shows their names.
//!
//! The names must not change. A smaller plan counts as the same failure only if it violates the guarantee with the same
//! name.

/// §5.2, Figure 3: at most one leader is elected in a term. A node counts as leader if its status says so, or if it
/// creates entries of the term.
pub(super) const ELECTION_SAFETY: &str = "election safety";
/// §5.2: a node votes for at most one candidate in a term, even if its process is restarted.
pub(super) const ONE_VOTE: &str = "one vote per term";
/// §5.2; thesis §4.2.1: a leader has the votes of a quorum of a configuration that it has in effect. Learners and
/// removed nodes have no vote, and do not campaign.
pub(super) const ELECTED_BY_QUORUM: &str = "election by a quorum";
/// Figure 2, "updated on stable storage before responding": a vote, a leader's term and acknowledged entries are
/// durable before the message is sent.
pub(super) const DURABLE_BEFORE_SENT: &str = "durability before sending";
/// §5.3, Figure 3: a leader never overwrites or deletes entries in its log; it only appends.
pub(super) const LEADER_APPEND_ONLY: &str = "leader append-only";
/// §5.3, Figure 3: if two entries have the same index and term, they are equal, and so are all entries before them.
/// Only the leader of a term creates entries of that term.
pub(super) const LOG_MATCHING: &str = "log matching";
/// §5.4, Figure 3: an entry that is committed in a term is in the logs of the leaders of all later terms.
pub(super) const LEADER_COMPLETENESS: &str = "leader completeness";
/// §5.4.2: only a leader decides that entries are committed, and only together with an entry of its own term.
pub(super) const COMMITMENT: &str = "commitment";
/// §5.3: a committed entry is durable on a quorum of the configuration in effect. In a joint configuration, it is
/// durable on a quorum of both sets.
pub(super) const DURABLE_ON_QUORUM: &str = "durability on a quorum";
/// §5.4.3, Figure 3: no two state machines apply different entries at the same index. Each applies all entries, in
/// order, once.
pub(super) const STATE_MACHINE_SAFETY: &str = "state machine safety";
/// Figure 2: terms, commit indexes and applied indexes increase monotonically.
pub(super) const MONOTONIC: &str = "monotonicity of terms and indexes";
/// A node starts with everything that its disk had acknowledged: term, vote, entries and snapshot. It may also have
/// some of the `Ready`s that were not acknowledged yet, but only whole ones, in order.
pub(super) const RECOVERY: &str = "recovery of durable data";
/// §7: a snapshot contains only committed entries, has the configuration at its last entry, and is durable before the
/// state machine is restored from it.
pub(super) const SNAPSHOTS: &str = "snapshot safety";
/// §6; thesis §4.1: all nodes go through the same configurations, the quorums of two consecutive ones overlap, and no
/// log has two changes that are not known to be committed.
pub(super) const CONFIGURATIONS: &str = "configuration safety";
/// Each step is allowed by the [specification](crate::specification), and has the vote, commit index and
/// acknowledgement that it requires.
pub(super) const SPECIFICATION: &str = "conformance to the specification";
/// The limits for bytes and numbers in `Config`.
pub(super) const LIMITS: &str = "a configured limit";
/// Thesis §6.4: the answer to a linearizable read includes everything that was committed when the read began.
pub(super) const READS: &str = "linearizability of reads";
/// `quorate::runtime::leadership`: while the clocks keep their bound, at most one node holds a guard at any moment. The
/// token of a guard is never smaller than earlier tokens. The start and the end of guards are reported in turn.
pub(crate) const ONE_GUARD: &str = "one leadership guard at a time";
/// A resource that rejects smaller fencing tokens never accepts a write of an earlier leader after one of a later
/// leader, even if the clocks are wrong.
pub(super) const FENCING: &str = "fencing of old leaders";
/// If a leader has told a node that it has lost entries, and the node had the time to store this fact, it does not vote
/// for candidates that may lack these entries. This is also true after a restart.
pub(super) const LOSS_REMEMBERED: &str = "memory of a known data loss";
/// This is not a guarantee of Raft. A node breaks a promise that its restored disk has forgotten, and no leader has
/// told it yet. The simulation ends there.
pub(crate) const FORGOTTEN: &str = "a promise that a restored disk has forgotten";
/// §5.2, and thesis §4.1 for changes of membership: a majority of running and connected nodes has a leader within a
/// time limit.
pub(super) const LEADER_IN_TIME: &str = "election of a leader in time";
/// §5.3: every follower that the leader can reach gets closer to the leader's log within a time limit.
pub(super) const CATCHING_UP: &str = "progress of followers in time";
/// `DiskLog::remove_group`: a node that was removed from a machine never starts there again with an empty log. It would
/// have forgotten its votes.
pub(crate) const REMOVED_FOR_GOOD: &str = "permanent removal of nodes";
/// After all faults have ended, every member gets and applies everything that was ever committed.
pub(super) const NOTHING_LOST: &str = "durability of committed entries";
