//! Draws a plan from a seed.
//!
//! | file | |
//! |---|---|
//! | `nodes` | the configuration of the nodes |
//! | `conditions` | the conditions of network, disks, state machines and clients |
//! | `action_mix` | which actions a profile contains, and how often |
//! | `schedule` | the actions and their times |
//! | `members` | which nodes can be added and removed |
//! | `clock_drift` | how much the rates of clocks may differ |
//! | `groups` | further groups on the same machines |
//! | `liveness_phase` | how long the cluster has to recover |
//! | `servers` | plans for whole servers |

mod action_mix;
mod clock_drift;
mod conditions;
mod groups;
mod liveness_phase;
mod members;
mod nodes;
mod schedule;
mod servers;

use std::time::Duration;

use super::{Plan, Profile};
use crate::{counts::Count, random::Random};

use action_mix::ActionMix;

/// The numbers of voters, if the caller does not choose one. Each is as likely as it is often in this list.
const VOTERS: [u64; 12] = [3, 3, 3, 3, 3, 5, 5, 5, 1, 2, 4, 7];

/// Returns the plan of a profile for this seed.
pub(super) fn draw(profile: Profile, seed: u64, voters: Option<u64>) -> Plan {
    if Profile::SERVERS.contains(&profile) {
        return servers::draw(profile, seed, voters);
    }
    let mut random = Random::new(seed, "plan");
    let mix = ActionMix::of(profile);
    let drawn = VOTERS[random.index(VOTERS.len())];
    let usual = if profile == Profile::Mixed { 3 } else { drawn };
    let mut plan = conditions::draw(profile, seed, &mut random, voters.unwrap_or(usual).max(1));
    plan.fault_phase = random.duration(mix.fault_phase.0, mix.fault_phase.1);
    let clocks = clock_drift::Clocks::of(&plan);
    plan.clock_rates = clocks.draw_rates(profile, &mut random, plan.voters);
    plan.actions = schedule::draw(&plan, &mix, &clocks, &mut random);
    plan.liveness_phase = liveness_phase::time(&plan);
    groups::draw(profile, &mut plan);
    plan
}

/// Returns the events that must have happened at least once over enough seeds of a profile.
pub(super) fn expected(profile: Profile) -> Vec<Count> {
    if Profile::SERVERS.contains(&profile) {
        return servers::expected(profile);
    }
    ActionMix::of(profile).expected(profile)
}

/// Returns a random duration between 0.1 and 12.8 times `usual`, on a logarithmic scale: a value from 0.1 to 0.2 is as
/// likely as one from 6.4 to 12.8.
fn around(random: &mut Random, usual: Duration) -> Duration {
    let least = usual / 10 * (1 << random.below(7));
    random.duration(least, least * 2)
}
