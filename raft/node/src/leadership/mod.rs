//! Leadership events, guards and fencing tokens, for applications that run some work only on the leader.
//!
//! [`Handle::leadership`](crate::Handle::leadership) and `LocalGroup::leadership` report when this node gains
//! or loses leadership. Each `Started` event carries a [`LeadershipGuard`], which indicates at any time
//! whether this node may still act as the leader. `driver/guards.rs` decides when a guard is issued and how
//! long it lasts.
//!
//! # Why no two nodes hold a guard at the same time
//!
//! A leader does not notice immediately that it was replaced, so for a while two nodes can both believe that
//! they are the leader. Let A be the leader of one term and B the leader of a later one. Let E be the
//! election timeout, which is [`Config::election_ticks`](crate::consensus::Config::election_ticks) times
//! [`Options::tick`](crate::Options::tick).
//!
//! 1. **A's guard expires at most ¾ E after a time at which B was not yet elected.** On each tick, A records
//!    the time and then sends heartbeats that ask every node whether it still follows A. If a majority
//!    responds, A holds its guard until ¾ E after the recorded time. Any two majorities intersect, so some
//!    node in this majority voted for B. That node responded to A before it voted for B, because a node that
//!    has voted in a later term no longer acknowledges A. This holds even across a crash, because a vote is
//!    durable before it is sent. B was therefore elected after the recorded time. Linearizable reads rely on
//!    the same argument (thesis §6.4), and guards use the same code.
//! 2. **B's guard starts at least E after B was elected.** B waits that long, measured in its own ticks,
//!    before its first leadership check. If a tick is late, or is skipped because the process was suspended,
//!    B only waits longer.
//! 3. A's guard therefore expires before B's starts, unless ¾ E on A's clock lasts longer than E on B's
//!    clock. [`Config::lease_reads`](crate::consensus::Config::lease_reads) makes the same assumption, which
//!    holds if clock rates are accurate to within 10%.
//!
//! The argument does not rely on voters withholding their votes for some time. Guards therefore work with any
//! configuration and regardless of how B was elected: after a timeout, by a leadership transfer
//! (`TimeoutNow`), at an operator's request, after a false report that A is down, or by voters that have just
//! restarted. The cost is that no node holds a guard for about an election timeout after each leader change.
//!
//! # Why later guards have greater tokens
//!
//! A [`FencingToken`] consists of an epoch and a term, compared in that order. Terms increase with each
//! election, even across restarts, and the epoch never decreases. If the epoch is part of the replicated
//! state, a new leader may not have applied the latest epoch change yet. Its first guard is therefore issued
//! only once its state machine has applied everything that earlier leaders committed.
//!
//! # What a guard cannot do
//!
//! - A thread can be suspended **between** checking the guard and acting on it. By the time it resumes,
//!   another node may hold a guard. Send the [token](FencingToken) with every write, and have the resource
//!   reject tokens lower than the highest it has seen.
//! - Clocks can drift beyond the assumed bound, usually when a whole machine is suspended: its clock may stop
//!   while the other machines elect a leader. Only the token protects the resource then.
//! - During a rolling change of the election timeout, A and B have different timeouts. The argument still
//!   holds if the shorter one is more than ¾ of the longer one.

pub(crate) mod guard;

pub use self::guard::{LeadershipGuard, fencing_token::FencingToken};

/// A notification that this node gained or lost leadership.
#[derive(Clone, Debug)]
pub enum LeadershipChange {
    /// This node may act as the leader while the guard is held.
    Started(LeadershipGuard),
    /// The guard with this token is no longer held.
    Ended(FencingToken),
}
