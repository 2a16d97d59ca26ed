//! Leadership events, guards and fencing tokens, for programs that do some work only on the leader.
//!
//! [`Handle::leadership`](crate::Handle::leadership) and `LocalGroup::leadership` report when this node becomes
//! the leader, and when it stops being the leader. Each start comes with a [`LeadershipGuard`], which tells
//! at any time whether this node may still act as the leader. `driver/guards.rs` decides when a guard begins
//! and how long it lasts.
//!
//! # Why no two nodes hold a guard at the same time
//!
//! A leader does not notice at once that it was replaced, so for some time two nodes can believe that they
//! are the leader. Let A be the leader of one term and B the leader of a later one. Let E be the election
//! timeout, which is [`Config::election_ticks`](crate::consensus::Config::election_ticks) times
//! [`Options::tick`](crate::Options::tick).
//!
//! 1. **A's guard ends at most ¾ E after a time at which B was not elected yet.** In each tick, A notes the
//!    time, and then sends heartbeats that ask every node whether it still follows A. If a majority answers,
//!    A holds its guard until ¾ E after the noted time. Any two majorities share a node, so some node of this
//!    majority has voted for B. That node answered A before it voted for B: a node that has voted in a later
//!    term does not answer A any more. This holds even after a crash, because a vote is durable before it is
//!    sent. So B was elected after the noted time. Linearizable reads rely on the same argument (thesis
//!    §6.4), and the guard uses the same code.
//! 2. **B's guard begins at least E after B was elected.** B waits for that long before it asks its followers
//!    for the first time. It counts its own ticks. If a tick is late, or is left out because the process was
//!    suspended, B only waits longer.
//! 3. So A's guard has ended before B's begins, unless A's clock needs more time for ¾ E than B's clock needs
//!    for E. [`Config::lease_reads`](crate::consensus::Config::lease_reads) has the same requirement. Clocks
//!    whose rates are right to within a tenth meet it.
//!
//! This argument does not need voters that refuse to elect a new leader for some time. So guards work with
//! every configuration, and however B was elected: after a timeout, by a transfer of leadership
//! (`TimeoutNow`), at an operator's request, after a false report that A is down, or by voters that have just
//! been restarted. The price is that after each change of leaders, no node holds a guard for about an
//! election timeout.
//!
//! # Why later guards have greater tokens
//!
//! A [`FencingToken`] consists of an epoch and a term, compared in this order. Terms increase with each
//! election, also across restarts. The epoch never decreases. If the epoch is part of the replicated state, a
//! new leader may not have applied its latest change yet. So its first guard begins only when its state
//! machine has applied everything that earlier leaders have committed.
//!
//! # What a guard cannot do
//!
//! - A thread can be suspended **between** asking the guard and its next action. When it continues, another
//!   node may hold a guard. So send the [token](FencingToken) with every write, and have the resource refuse
//!   a token that is smaller than the greatest one it has seen.
//! - Clocks can violate the requirement. This usually happens when a whole machine is suspended: its clock
//!   may stop while the other machines elect a leader. Then only the token protects the resource.
//! - While an operator changes the election timeout of the nodes one by one, the timeouts of A and B differ.
//!   The argument still holds if the shorter one is more than ¾ of the longer one.

pub(crate) mod guard;

pub use self::guard::{LeadershipGuard, fencing_token::FencingToken};

/// This node has become the leader, or is not the leader any more.
#[derive(Clone, Debug)]
pub enum LeadershipChange {
    /// This node may act as the leader while the guard is held.
    Started(LeadershipGuard),
    /// The guard with this token has ended.
    Ended(FencingToken),
}
