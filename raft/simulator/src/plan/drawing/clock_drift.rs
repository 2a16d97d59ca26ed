//! How much the rates of clocks may differ.
//!
//! A leader's lease lasts for three quarters of `election_ticks` on the leader's clock. During this time, no voter may
//! count all `election_ticks` ([`Config::lease_reads`](quorate::Config::lease_reads)). Nodes count whole ticks of their
//! clocks:
//!
//! - the leader's loop may be late, so its last tick may be up to two ticks old;
//! - the voter's first tick may come right after it has received a message from the leader;
//! - each jump of the voter's clock makes one tick come early. Jumps are at least [`Clocks::jumps_apart`] apart, so
//!   there is at most one in this time.
//!
//! So with rates of 1 ± r, `(3/4 E + 2) / (1 - r)` must be less than `(E - 1 - 1) / (1 + r)`.

use std::time::Duration;

use crate::{
    plan::{Plan, Profile},
    random::Random,
};

/// The greatest difference from the true rate, in millionths, if there are no leases.
const RATE_MAX: i32 = 400_000;

/// What clocks may do.
pub(super) struct Clocks {
    /// The greatest difference from the true rate, in millionths.
    pub(super) rate_max: i32,
    /// Whether they may stop.
    pub(super) may_stop: bool,
    /// The shortest time between two jumps, of all clocks together.
    pub(super) jumps_apart: Duration,
}

impl Clocks {
    pub(super) fn of(plan: &Plan) -> Self {
        if !plan.nodes.lease_reads {
            return Self { rate_max: RATE_MAX, may_stop: true, jumps_apart: Duration::ZERO };
        }
        let jumps_apart = plan.nodes.election_timeout() * 3;
        Self { rate_max: lease_rate_max(plan.nodes.election_ticks), may_stop: false, jumps_apart }
    }

    /// Draws the rate of each clock without faults.
    pub(super) fn draw_rates(&self, profile: Profile, random: &mut Random, nodes: u64) -> Vec<i32> {
        // Real clocks differ by a hundred millionths at most.
        let most = if profile == Profile::Clocks || profile == Profile::Leases { self.rate_max } else { 100 };
        (0..nodes).map(|_| self.draw_rate(random, most)).collect()
    }

    /// Draws a rate. Half of the rates are the slowest or the fastest possible one, because leases are most at risk
    /// there.
    pub(super) fn draw_rate(&self, random: &mut Random, most: i32) -> i32 {
        let most = most.min(self.rate_max);
        match random.below(4) {
            0 => most,
            1 => -most,
            _ => {
                let range = u64::try_from(2 * most + 1).unwrap_or(1);
                i32::try_from(random.below(range)).unwrap_or_default() - most
            }
        }
    }
}

/// Returns the greatest r in millionths, for this election timeout.
fn lease_rate_max(election_ticks: u32) -> i32 {
    let (lease, timeout) = (f64::from(election_ticks) * 0.75 + 2.0, f64::from(election_ticks) - 2.0);
    // This follows from (1 + r) / (1 - r) < timeout / lease.
    let rate = (timeout - lease) / (timeout + lease);
    #[expect(clippy::cast_possible_truncation, reason = "less than a million")]
    let millionths = (rate.max(0.0) * 1e6) as i32;
    (millionths - 1).max(0)
}
