//! Draws plans for whole servers, which found their cluster and change it by themselves.

#![expect(clippy::wildcard_enum_match_arm, reason = "only a few profiles and deeds need special treatment")]

use std::time::Duration;

use super::around;
use crate::{
    counts::Count,
    plan::{
        Action, ClientSettings, Deed, DiskSettings, MachineSettings, NetworkConditions, NodeSettings, Plan,
        Planned, PowerLoss, Profile,
    },
    random::Random,
};

/// The numbers of founders. Each is as likely as it is often in this list.
const FOUNDERS: [u64; 8] = [3, 3, 3, 3, 2, 4, 5, 1];

/// The time in which everything is finished that operators have to do for servers, if nothing fails any more. Servers
/// wait up to ten seconds for each other's answers.
const CALM: Duration = Duration::from_secs(180);

/// The actions of a profile.
struct ActionMix {
    /// The minimum and maximum length of the storm, in seconds.
    fault_phase: (u64, u64),
    /// The minimum and maximum number of deeds.
    deeds: (u64, u64),
    spares: u64,
    kinds: &'static [Kind],
}

/// A kind of deed. It is as likely as it is often in a recipe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Crash,
    CrashInWrite,
    Isolate,
    Empty,
    Damage,
    Restore,
    LeaveOut,
    Join,
    Add,
    Remove,
    Replace,
    Transfer,
    Move,
    Disaster,
    Install,
}

/// The deeds of the profile `founding`.
const AROUND_FOUNDINGS: &[Kind] = &[
    Kind::Crash,
    Kind::Crash,
    Kind::Crash,
    Kind::CrashInWrite,
    Kind::CrashInWrite,
    Kind::CrashInWrite,
    Kind::CrashInWrite,
    Kind::Isolate,
    Kind::Isolate,
    Kind::Empty,
    Kind::Empty,
    Kind::Empty,
    Kind::LeaveOut,
    Kind::LeaveOut,
    Kind::Restore,
    Kind::Join,
];

/// The deeds of the profile `disasters`.
const AROUND_DISASTERS: &[Kind] = &[
    Kind::Disaster,
    Kind::Disaster,
    Kind::Disaster,
    Kind::Crash,
    Kind::Crash,
    Kind::CrashInWrite,
    Kind::CrashInWrite,
    Kind::Isolate,
    Kind::Isolate,
    Kind::Isolate,
    Kind::Empty,
    Kind::Join,
    Kind::Add,
    Kind::Remove,
    Kind::Replace,
    Kind::Transfer,
    Kind::Move,
];

fn mix(profile: Profile) -> ActionMix {
    use Kind::{
        Add, Crash, CrashInWrite, Damage, Empty, Install, Isolate, Join, Move, Remove, Replace, Restore,
        Transfer,
    };
    match profile {
        Profile::Founding => {
            ActionMix { fault_phase: (3, 12), deeds: (1, 10), spares: 1, kinds: AROUND_FOUNDINGS }
        }
        Profile::Clients => ActionMix {
            fault_phase: (8, 20),
            deeds: (4, 20),
            spares: 1,
            kinds: &[
                Crash, Crash, Crash, Crash, Damage, Damage, Damage, Isolate, Isolate, Isolate, Transfer,
                Transfer, Transfer, Move, Join, Remove, Install, Install, Install, Install,
            ],
        },
        Profile::Disasters => {
            ActionMix { fault_phase: (10, 30), deeds: (3, 12), spares: 2, kinds: AROUND_DISASTERS }
        }
        _ => ActionMix {
            fault_phase: (10, 30),
            deeds: (4, 16),
            spares: 3,
            kinds: &[
                Crash,
                CrashInWrite,
                CrashInWrite,
                Isolate,
                Empty,
                Empty,
                Damage,
                Damage,
                Damage,
                Damage,
                Restore,
                Join,
                Join,
                Add,
                Add,
                Remove,
                Remove,
                Replace,
                Replace,
                Transfer,
                Move,
                Move,
                Install,
                Install,
                Install,
                Install,
                Install,
                Install,
            ],
        },
    }
}

/// Returns the events that must have happened at least once over enough seeds.
pub(super) fn expected(profile: Profile) -> Vec<Count> {
    let mut counts = vec![Count::ClustersFounded, Count::Commands, Count::CommandsWithKeys];
    match profile {
        Profile::Founding => {
            counts.extend([Count::FoundersMisled, Count::DirectoriesEmptied, Count::ServersReplaced]);
        }
        Profile::Clients => counts.extend([Count::CommandsUnknown, Count::ConnectionsBroken]),
        Profile::Disasters => {
            counts.extend([
                Count::Disasters,
                Count::OldServersReturned,
                Count::ServersJoined,
                Count::StatesRecovered,
            ]);
        }
        _ => counts.extend([
            Count::ServersJoined,
            Count::ServersRemoved,
            Count::ServersReplaced,
            Count::ServersMoved,
            Count::DirectoriesEmptied,
            Count::DirectoriesDamaged,
            Count::ServersRejoined,
            Count::DirectoriesRestored,
            Count::OperationsRepeated,
            Count::ProgramsInstalled,
        ]),
    }
    counts
}

/// Returns the plan of a profile for this seed.
pub(super) fn draw(profile: Profile, seed: u64, founders: Option<u64>) -> Plan {
    let mut random = Random::new(seed, "servers");
    let mix = mix(profile);
    let drawn = FOUNDERS[random.index(FOUNDERS.len())];
    let voters = founders.unwrap_or(drawn).max(1);
    let seconds = |(least, most)| (Duration::from_secs(least), Duration::from_secs(most));
    let (least, most) = seconds(mix.fault_phase);
    let mut plan = Plan {
        groups: Vec::new(),
        seed,
        profile: profile.name().to_owned(),
        voters,
        learners: 0,
        spares: mix.spares,
        nodes: draw_nodes(&mut random),
        network: draw_network(&mut random),
        disks: DiskSettings {
            sync_min: Duration::from_micros(100),
            sync_max: Duration::from_millis(1 + random.below(5)),
        },
        machines: MachineSettings { durable: draw_durable(profile, seed), ..MachineSettings::default() },
        clock_rates: Vec::new(),
        clients: draw_clients(profile, &mut random),
        fault_phase: random.duration(least, most),
        liveness_phase: CALM,
        servers: true,
        actions: Vec::new(),
    };
    plan.actions = draw_deeds(&plan, &mix, &mut random);
    plan
}

/// Draws the settings of servers. They are the defaults, except that logs are compacted early, so that some servers
/// learn the addresses of the others from a snapshot.
fn draw_nodes(random: &mut Random) -> NodeSettings {
    let usual = NodeSettings::default();
    NodeSettings {
        compact_after_bytes: [2_000, 10_000, usual.compact_after_bytes][random.index(3)],
        keep_entries: [0, 10, usual.keep_entries][random.index(3)],
        // Servers identify each other by the ids of their directories, and not by those of their logs.
        incarnations: false,
        ..usual
    }
}

/// Decides whether the servers store their states durably by themselves. Either all of them do, or none, because they
/// run the same program.
fn draw_durable(profile: Profile, seed: u64) -> u64 {
    let may_be_durable = matches!(profile, Profile::Servers | Profile::Disasters);
    if may_be_durable && Random::new(seed, "states").per_mille(400) { u64::MAX } else { 0 }
}

fn draw_network(random: &mut Random) -> NetworkConditions {
    let delay_max = Duration::from_millis(1 << random.below(6));
    let lost = if random.per_mille(300) { 1 << random.below(6) } else { 0 };
    NetworkConditions { delay_max, lost, ..NetworkConditions::fair() }
}

fn draw_clients(profile: Profile, random: &mut Random) -> ClientSettings {
    // Many requests should be going on when the disks are lost.
    let is_busy = profile == Profile::Disasters;
    let most = if profile == Profile::Clients || is_busy { 6 } else { 3 };
    let pauses = if is_busy { (10, 200) } else { (50, 1_000) };
    ClientSettings {
        count: 1 + random.index(most),
        pause: random.duration(Duration::from_millis(pauses.0), Duration::from_millis(pauses.1)),
        timeout: random.duration(Duration::from_millis(500), Duration::from_secs(10)),
        // For so many of a thousand requests, the connection breaks before the answer arrives.
        lost: [0, 10, 50, 100][random.index(4)],
        requests: if is_busy { 1_500 } else { 300 },
        steady_reads: false,
    }
}

fn draw_deeds(plan: &Plan, mix: &ActionMix, random: &mut Random) -> Vec<Planned> {
    let count = mix.deeds.0 + random.below(mix.deeds.1 - mix.deeds.0 + 1);
    let mut all = Vec::new();
    for _ in 0..count {
        // Many of the faults must happen during the founding, which takes only the first seconds.
        let latest = if random.per_mille(300) { Duration::from_secs(4) } else { plan.fault_phase };
        let mut at = random.duration(Duration::ZERO, latest.min(plan.fault_phase));
        let kind = mix.kinds[random.index(mix.kinds.len())];
        let (machine, deed) = draw_deed(plan, kind, random);
        match kind {
            Kind::LeaveOut => at = Duration::ZERO,
            Kind::Restore => {
                let earlier = random.duration(Duration::ZERO, at);
                all.push(Planned::new(earlier, Action::Machine { machine, deed: Deed::BackUp }));
            }
            Kind::Disaster => all.append(&mut cut_survivors_off(plan, &deed, at, random)),
            _ => {}
        }
        all.push(Planned::new(at, Action::Machine { machine, deed }));
        if kind == Kind::Damage && random.per_mille(500) {
            // The power fails again while the server moves the damaged files away.
            let deed =
                Deed::CrashInWrite { operation: 1 + random.below(200), down: Duration::from_millis(100) };
            all.push(Planned::new(at, Action::Machine { machine, deed }));
        }
    }
    all.sort_by_key(|planned| planned.at);
    all
}

/// Isolates most of the survivors before a disaster. So they lack entries that the others have committed since, or have
/// entries that the others have replaced.
fn cut_survivors_off(plan: &Plan, disaster: &Deed, at: Duration, random: &mut Random) -> Vec<Planned> {
    let Deed::Disaster { lost, .. } = disaster else { return Vec::new() };
    let mut cuts = Vec::new();
    for machine in (1..=plan.voters + plan.spares).filter(|machine| !lost.contains(machine)) {
        if random.per_mille(700) {
            let before = random.duration(Duration::from_millis(300), Duration::from_secs(5)).min(at);
            let deed = Deed::Separate { lasts: 2 * before };
            cuts.push(Planned::new(at.saturating_sub(before), Action::Machine { machine, deed }));
        }
    }
    cuts
}

/// Draws a deed and the machine that it happens to.
fn draw_deed(plan: &Plan, kind: Kind, random: &mut Random) -> (u64, Deed) {
    let down = around(random, Duration::from_millis(300));
    let (founder, spare) = (1 + random.below(plan.voters), plan.voters + 1 + random.below(plan.spares));
    let any = 1 + random.below(plan.voters + plan.spares);
    match kind {
        Kind::Crash => {
            let power = if random.per_mille(500) { PowerLoss::Whole } else { PowerLoss::None };
            (any, Deed::Crash { power, down })
        }
        Kind::CrashInWrite => (any, Deed::CrashInWrite { operation: 1 + random.below(40), down }),
        Kind::Isolate => (any, Deed::Isolate { lasts: around(random, Duration::from_millis(500)) }),
        Kind::Empty => (any, Deed::Empty { down }),
        Kind::Damage => {
            (founder, Deed::Damage { choice: random.number(), rejoins: random.per_mille(500), down })
        }
        Kind::Restore => (any, Deed::Restore { down }),
        Kind::LeaveOut => (founder, Deed::LeaveOut { founder: 1 + random.below(plan.voters) }),
        Kind::Join => (spare, Deed::Join),
        Kind::Add => (spare, Deed::Add),
        Kind::Remove => (any, Deed::Remove),
        Kind::Replace => (any, Deed::Replace { new: spare }),
        Kind::Transfer => (any, Deed::Transfer),
        Kind::Move => (any, Deed::Move { down }),
        Kind::Disaster => {
            // Any set of machines, with a few or most of them.
            let chance = [200, 400, 600, 800][random.index(4)];
            let lost = (1..=plan.voters + plan.spares).filter(|_| random.per_mille(chance)).collect();
            let damage = random.per_mille(300).then(|| random.number());
            (any, Deed::Disaster { lost, damage, down })
        }
        // Most machines get a later version of the program, and some go back to the first one.
        Kind::Install => (any, Deed::Install { version: [1, 2, 2, 3][random.index(4)], down }),
    }
}
