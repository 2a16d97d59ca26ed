//! Generates the network, process, disk and clock faults that the profiles share.
//!
//! Each seed enables a random subset of the faults (Groce et al., "Swarm Testing", 2012). If all were always
//! enabled, some would mask the effects of others.

use std::time::Duration;

use super::around;
use crate::{
    Random,
    plan::{Direction, Fault, NetworkConditions, Plan, Planned, PowerLoss, Profile, Target},
};

/// The probability, in thousandths, that a seed enables a given fault.
const SHARE: u32 = 300;

/// The maximum clock drift when leases are disabled, in parts per million.
const RATE_MAX: i32 = 400_000;

/// Generates one kind of fault, or returns `None` if the plan's settings rule it out.
type Draw = fn(&Plan, &mut Random) -> Option<Fault>;

const FAULTS: [Draw; 19] = [
    |_, _| Some(Fault::Isolate(Direction::Both)),
    |_, random| Some(Fault::Isolate(*random.pick(&[Direction::Inbound, Direction::Outbound])?)),
    |plan, random| Some(Fault::Partition(random.below(1 << (plan.voters + plan.spares).min(63)))),
    |plan, random| Some(Fault::Cut(1 + random.below(plan.voters))),
    |plan, random| {
        let peer = if random.per_mille(300) { Some(1 + random.below(plan.voters)) } else { None };
        Some(Fault::Firewall(peer))
    },
    |plan, random| Some(Fault::DegradeNetwork(degraded(plan.network, random))),
    |_, random| Some(Fault::Crash(*random.pick(&[PowerLoss::None, PowerLoss::Whole])?)),
    |_, _| Some(Fault::CrashAll),
    |_, random| Some(Fault::CrashInWrite(1 + random.below(40))),
    |_, _| Some(Fault::Pause),
    |_, _| Some(Fault::NoDescriptors),
    |_, random| Some(Fault::SlowStateMachine(around(random, Duration::from_millis(20)))),
    |_, random| Some(Fault::SlowDisk(around(random, Duration::from_millis(50)))),
    |_, _| Some(Fault::StallDisk),
    |_, _| Some(Fault::FullDisk),
    |_, _| Some(Fault::FailSync),
    |plan, random| Some(Fault::ClockRate(rate(plan, random))),
    // Leases assume bounded clock drift, which a stopped or jumping clock would violate.
    |plan, _| if plan.nodes.lease_reads { None } else { Some(Fault::ClockRate(-1_000_000)) },
    |plan, _| if plan.nodes.lease_reads { None } else { Some(Fault::ClockJump) },
];

/// Generates the shared faults for a plan, unsorted.
pub(super) fn draw(profile: Profile, plan: &Plan) -> Vec<Planned> {
    let mut random = Random::new(plan.seed, "faults");
    let mut enabled = Vec::new();
    for draw_fault in FAULTS {
        if random.per_mille(SHARE) {
            enabled.push(draw_fault);
        }
    }
    let count = match profile {
        Profile::Mixed | Profile::Nodes => 8 + random.below(24),
        // Leave many plans without shared faults, which could mask a failure to recover from an action.
        _ => random.below(12).saturating_sub(3),
    };
    (0..count).filter_map(|_| draw_one(plan, &enabled, &mut random)).collect()
}

/// Picks one of the `enabled` faults, and gives it a random target, duration, start time and group.
fn draw_one(plan: &Plan, enabled: &[Draw], random: &mut Random) -> Option<Planned> {
    let draw_fault = random.pick(enabled)?;
    let fault = draw_fault(plan, random)?;
    let machine = Target::Machine(1 + random.below(plan.voters));
    let target = *random.pick(&[Target::Leader, Target::Leader, Target::Follower, machine, machine])?;
    let usual = plan.nodes.election_timeout() * if random.per_mille(100) { 3 } else { 1 };
    let action = fault.on(target, around(random, usual));
    let at = random.duration(Duration::ZERO, plan.fault_phase);
    Some(Planned { at, group: random.index(plan.groups.len() + 1), action })
}

fn degraded(usual: NetworkConditions, random: &mut Random) -> NetworkConditions {
    let mut draw_rate = || if random.per_mille(400) { 10 << random.below(6) } else { 0 };
    let lost = draw_rate();
    let doubled = draw_rate();
    let overtaken = draw_rate();
    let bandwidth = if random.per_mille(300) { Some(50_000 << random.below(6)) } else { None };
    NetworkConditions {
        delay_max: usual.delay_max * (1 << random.below(5)),
        lost,
        doubled,
        overtaken,
        bandwidth,
        ..usual
    }
}

/// Picks a clock drift. Half of the results are at the limit, where leases are most at risk.
///
/// A lease lasts for 3/4 of the election timeout E, and the leader's last tick may be two ticks old. A
/// voter's first tick may fire immediately. So with leases, clock rates of 1 ± r must keep
/// `(3/4 E + 2) / (1 - r)` below `(E - 1) / (1 + r)`.
fn rate(plan: &Plan, random: &mut Random) -> i32 {
    let ticks = i64::from(plan.nodes.election_ticks);
    // Solving the inequality gives r < (E - 12) / (7 E + 4).
    let bound = 1_000_000 * (ticks - 12) / (7 * ticks + 4);
    let for_leases = i32::try_from((bound - 1).max(0)).unwrap_or_default();
    let most = if plan.nodes.lease_reads { for_leases } else { RATE_MAX };
    let any = i32::try_from(random.below(most.unsigned_abs().into())).unwrap_or_default();
    [most, -most, any, -any][random.index(4)]
}
