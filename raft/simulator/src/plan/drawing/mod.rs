//! Generates a plan from a seed.
//!
//! | file | |
//! |---|---|
//! | `actions`, `corruption` | profile-specific actions |
//! | `faults` | shared faults, of which each seed enables a random subset |
//! | `heavy` | the profile with large data |
//! | `settings` | node configuration |

#![expect(clippy::wildcard_enum_match_arm, reason = "only a few profiles and faults need special treatment")]

mod actions;
mod corruption;
mod faults;
mod heavy;
pub(super) mod settings;

use std::time::Duration;

use self::actions::{Drawing, Kind};
use crate::{
    Random,
    plan::{
        Action, AdminOp, Burst, ClientBehavior, ClientProgram, ClientRoute, ClientSettings, Congestion,
        Direction, DiskSettings, Fault, GroupSettings, NetworkConditions, NodeSettings, Plan, Planned,
        Profile, Target, Via,
    },
};

/// Initial cluster sizes to pick from. Repeated values are picked more often.
const INITIAL_MEMBERS: [u64; 9] = [3, 3, 3, 3, 2, 4, 5, 1, 1];

/// The time allowed for recovery after the last fault. It is long because servers wait up to ten seconds for
/// each other's responses, and operators may need several attempts.
const LIVENESS_PHASE: Duration = Duration::from_secs(120);

/// Returns the action kinds that a profile generates, each with its relative weight.
#[rustfmt::skip]
const fn mix(profile: Profile) -> &'static [(Kind, usize)] {
    use Kind::{
        CancelReplace, Clients, CorruptDirectory, Disaster, Diverge, Empty, FailJoin, GroupOp, Health, Install, Join, LargeCommand, Migrate, Move, MoveReplicas,
        Network, OmitInitialMember, Outage, Overload, Panic, Process, Quiet, Rebuild, Renumber, RestartAll, RestoreBackup, RestoreDirectory,
        Roles, ServerOp, SlowQuery, Transfer,
    };
    match profile {
        Profile::Bootstrap => {
            &[(Process, 7), (Network, 2), (Empty, 3), (OmitInitialMember, 2), (RestoreDirectory, 1), (Join, 1)]
        }
        Profile::Clients => &[
            (Process, 5), (Network, 5), (CorruptDirectory, 1), (Install, 2), (Move, 1), (ServerOp, 3), (GroupOp, 1),
            (Outage, 2), (Clients, 2), (RestartAll, 2), (SlowQuery, 2), (LargeCommand, 1), (Quiet, 1), (Migrate, 1),
            (Overload, 2),
            (Renumber, 2), (Roles, 2),
            (Kind::GreedyClient, 2), (Kind::Pipeline, 5), (Kind::BlockLog, 2),
        ],
        Profile::Disasters => &[
            (Disaster, 3), (RestoreBackup, 3), (Process, 4), (Network, 3), (Empty, 1), (ServerOp, 3),
            (GroupOp, 1), (Move, 1), (Renumber, 1), (Roles, 3),
        ],
        Profile::Sharded => &[
            (Process, 5), (Network, 3), (Empty, 1), (CorruptDirectory, 1), (Install, 1), (ServerOp, 5), (GroupOp, 7),
            (MoveReplicas, 4), (Outage, 3), (FailJoin, 2), (SlowQuery, 1), (Quiet, 1), (Renumber, 2), (Roles, 4),
            (CancelReplace, 2), (Overload, 1), (Health, 3), (Kind::Pipeline, 1), (Kind::LoseJoiner, 2),
        ],
        Profile::Bugs => &[
            (Diverge, 6), (Rebuild, 6), (Panic, 8), (Process, 5), (Network, 3), (Install, 2), (ServerOp, 3), (GroupOp, 1),
            (Roles, 2),
        ],
        Profile::Corruption => &[
            (Kind::Corrupt, 18), (Process, 6), (Network, 4), (RestartAll, 1), (ServerOp, 5), (GroupOp, 2), (Roles, 2), (Outage, 1),
            (CorruptDirectory, 1), (Move, 1),
        ],
        Profile::Mixed => &[(Transfer, 6), (Process, 4), (Kind::SustainedFault, 3), (Kind::CatchUp, 1)],
        Profile::Heavy => &[],
        Profile::Nodes => &[(Transfer, 3), (Roles, 2), (Kind::CrashLoop, 1)],
        Profile::Membership => &[
            (Process, 4), (Network, 2), (Empty, 2), (CorruptDirectory, 3), (RestoreDirectory, 2), (Install, 4), (Move, 2),
            (ServerOp, 8), (Outage, 2), (FailJoin, 1), (LargeCommand, 1), (Quiet, 1), (Migrate, 1), (Renumber, 4), (Roles, 4),
            (Health, 4), (Kind::LoseJoiner, 3),
        ],
    }
}

/// Generates the profile's plan for this seed.
pub(super) fn draw(profile: Profile, seed: u64, initial_members: Option<u64>) -> Plan {
    draw_with(profile, seed, initial_members, |_| true)
}

/// Like [`draw`], but for a user's workload. The default profile omits expensive features that test only the
/// library: encrypted connections, and actions that measure progress or corrupt files.
pub(crate) fn draw_for_workload(profile: Profile, seed: u64, initial_members: Option<u64>) -> Plan {
    if profile != Profile::Mixed {
        return draw(profile, seed, initial_members);
    }
    let is_kept = |action: &Action| matches!(action, Action::Fault { .. } | Action::Admin { .. });
    Plan { secrets: false, watch_loop: false, ..draw_with(profile, seed, initial_members, is_kept) }
}

/// Generates a plan, omitting the profile-specific actions for which `is_kept` returns false.
fn draw_with(
    profile: Profile,
    seed: u64,
    initial_members: Option<u64>,
    is_kept: fn(&Action) -> bool,
) -> Plan {
    if profile == Profile::Heavy {
        return heavy::draw(seed, initial_members.unwrap_or(3));
    }
    let mut random = Random::new(seed, &format!("servers of {profile}"));
    let drawn = INITIAL_MEMBERS[random.index(INITIAL_MEMBERS.len())];
    let default_voters = if profile == Profile::Mixed { 3 } else { drawn };
    let voters = initial_members.unwrap_or(default_voters).max(1);
    let (seconds_min, seconds_max) = if profile == Profile::Bootstrap { (3, 10) } else { (8, 20) };
    let is_on_disk = profile != Profile::Bootstrap && random.per_mille(300);
    let clients = draw_clients(profile, &mut random);
    let mut plan = Plan {
        seed,
        profile: profile.name().to_owned(),
        voters,
        spares: if profile == Profile::Bootstrap { 1 } else { 3 },
        processors: draw_processors(seed),
        nodes: settings::draw(seed, voters, &mut random),
        network: draw_network(profile, &mut random),
        disks: DiskSettings {
            sync_min: Duration::from_micros(100),
            sync_max: Duration::from_millis(1 + random.below(5)),
        },
        on_disk: is_on_disk,
        client_programs: (0..clients.count).map(|_| draw_program(profile, &mut random)).collect(),
        clients,
        fault_phase: random.duration(Duration::from_secs(seconds_min), Duration::from_secs(seconds_max)),
        liveness_phase: LIVENESS_PHASE,
        bare_nodes: profile == Profile::Nodes,
        load: None,
        keeps_guard: Random::new(seed, "guards").per_mille(500),
        secrets: Random::new(seed, "secrets").per_mille(500),
        watch_loop: Random::new(seed, "watch loop").per_mille(333),
        restarts_together: false,
        groups: draw_groups(profile, voters, &mut random),
        actions: Vec::new(),
    };
    let mut guards = Random::new(seed, "guards of groups");
    for group in &mut plan.groups {
        group.keeps_guard = guards.per_mille(150);
    }
    let mut actions = draw_actions(profile, &plan, &mut random);
    actions.extend(draw_bursts(profile, &mut plan));
    actions.retain(|planned| is_kept(&planned.action));
    if actions.iter().any(|planned| matches!(planned.action, Action::CatchUp | Action::Congest(_))) {
        plan.on_disk = false;
        plan.nodes = settings::for_catching_up();
    } else if let Some(planned) = draw_slow_disks(profile, &plan)
        && is_kept(&planned.action)
    {
        actions.push(planned);
        plan.nodes = settings::for_slow_disks(&plan.nodes);
    }
    actions.extend(faults::draw(profile, &plan));
    actions.sort_by_key(|planned| planned.at);
    plan.actions = actions;
    plan
}

/// Generates the profile-specific actions, unsorted.
fn draw_actions(profile: Profile, plan: &Plan, random: &mut Random) -> Vec<Planned> {
    let kinds: Vec<_> = mix(profile).iter().flat_map(|(kind, weight)| vec![*kind; *weight]).collect();
    let mut actions = Vec::new();
    for _ in 0..3 + random.below(10) {
        // Bias the start time toward the first seconds, or few actions would overlap with the bootstrap.
        let latest = if random.per_mille(250) { Duration::from_secs(3) } else { plan.fault_phase };
        let at = random.duration(Duration::ZERO, latest);
        let first = kinds[random.index(kinds.len())];
        let second = kinds[random.index(kinds.len())];
        let kind = if is_likely_possible(first, plan) { first } else { second };
        let group = if matches!(kind, Kind::GroupOp | Kind::MoveReplicas | Kind::Outage | Kind::Quiet) {
            // Pick a named group, or the main group (index 0) if there is none.
            (1 + random.index(plan.groups.len())).min(plan.groups.len())
        } else {
            random.index(plan.groups.len() + 1)
        };
        Drawing { plan, random, actions: &mut actions, at, group }.draw(kind);
    }
    // Sometimes add disk corruption regardless of the profile, so that it overlaps with other kinds of
    // action.
    if random.per_mille(300) && !plan.bare_nodes {
        let at = random.duration(Duration::ZERO, plan.fault_phase);
        Drawing { plan, random, actions: &mut actions, at, group: 0 }.draw(Kind::Corrupt);
    }
    if profile == Profile::Mixed {
        actions.extend(draw_congestion(plan));
    }
    actions.extend(draw_founder_loss(profile, plan));
    actions.extend(draw_backup_test(profile, plan));
    actions.extend(draw_sole_voter_loss(profile, plan));
    actions.extend(draw_database_loss(profile, plan));
    actions
}

/// Returns whether the initial cluster size suits this kind of action. Unsuitable kinds are drawn less often.
fn is_likely_possible(kind: Kind, plan: &Plan) -> bool {
    match kind {
        Kind::Empty | Kind::CorruptDirectory | Kind::RestoreDirectory => {
            // Groups without listed voters are placed by the servers, so their size is unknown here.
            let sizes = plan.groups.iter().map(|group| group.voters.len() as u64).filter(|size| *size > 0);
            let smallest_group = sizes.fold(plan.voters, u64::min);
            smallest_group >= 3
        }
        Kind::OmitInitialMember => plan.voters >= 3,
        Kind::Rebuild | Kind::Diverge | Kind::LoseJoiner => plan.voters >= 2,
        Kind::Migrate => plan.voters <= plan.spares,
        _ => true,
    }
}

/// Generates extra latency, cross traffic or both for some seeds. The total heartbeat delay stays below an
/// election timeout.
fn draw_congestion(plan: &Plan) -> Option<Planned> {
    let mut random = Random::new(plan.seed, "congestion");
    if !random.per_mille(150) {
        return None;
    }
    let delay = random.duration(Duration::from_millis(60), Duration::from_millis(300));
    let latency = [Duration::ZERO, delay / 2, delay][random.index(3)];
    let congestion = Congestion { latency, foreign_queue: delay - latency };
    Some(Planned::new(random.duration(Duration::ZERO, plan.fault_phase), Action::Congest(congestion)))
}

/// For some clusters that bootstrap with one server (the founder), adds two servers and later wipes the
/// founder's disk.
fn draw_founder_loss(profile: Profile, plan: &Plan) -> Vec<Planned> {
    let mut random = Random::new(plan.seed, "founder loss");
    let is_relevant =
        matches!(profile, Profile::Membership | Profile::Clients | Profile::Sharded | Profile::Disasters);
    // A group that was placed on the founder alone could not survive the loss.
    let can_survive = plan.groups.iter().all(|group| group.voters.is_empty());
    if plan.voters != 1 || !is_relevant || !can_survive || !random.per_mille(700) {
        return Vec::new();
    }
    let add = Action::Admin { op: AdminOp::Add, via: Via::Admin, interrupt: Duration::ZERO };
    let grown_at = random.duration(Duration::ZERO, plan.fault_phase / 4);
    let wiped_at = random.duration(plan.fault_phase / 2, plan.fault_phase);
    let wipe = Fault::EmptyDirectory.on(Target::Machine(1), around(&mut random, Duration::from_millis(600)));
    vec![Planned::new(grown_at, add.clone()), Planned::new(grown_at, add), Planned::new(wiped_at, wipe)]
}

/// For some seeds, generates the test of a backup beside the running cluster.
fn draw_backup_test(profile: Profile, plan: &Plan) -> Option<Planned> {
    let mut random = Random::new(plan.seed, "backup test");
    if !matches!(profile, Profile::Clients | Profile::Disasters) || !random.per_mille(300) {
        return None;
    }
    let target = [Target::Leader, Target::Follower][random.index(2)];
    let lasts = random.duration(Duration::from_secs(2), Duration::from_secs(8));
    Some(Planned::new(
        random.duration(Duration::ZERO, plan.fault_phase),
        Action::TestBackup { target, lasts },
    ))
}

/// For some plans with a single-replica group, generates the loss of its voter during operations.
fn draw_sole_voter_loss(profile: Profile, plan: &Plan) -> Option<Planned> {
    let mut random = Random::new(plan.seed, "sole voter loss");
    let index = plan.groups.iter().position(|group| group.voters.len() == 1)?;
    if !matches!(profile, Profile::Membership | Profile::Sharded) || plan.voters < 3 || !random.per_mille(600)
    {
        return None;
    }
    let voter = Target::Machine(plan.groups[index].voters[0]);
    let ops = [None, Some(AdminOp::MoveReplica(voter)), Some(AdminOp::Demote(voter)), Some(AdminOp::Add)];
    let first = ops[random.index(ops.len())];
    let via = [Via::Server, Via::Admin][random.index(2)];
    let at = random.duration(Duration::ZERO, plan.fault_phase);
    Some(Planned { at, group: index + 1, action: Action::LoseSoleVoter { first, via } })
}

/// For most plans with on-disk state machines, generates the loss of some databases.
fn draw_database_loss(profile: Profile, plan: &Plan) -> Option<Planned> {
    let mut random = Random::new(plan.seed, "database loss");
    if !matches!(profile, Profile::Corruption | Profile::Sharded) || !plan.on_disk || !random.per_mille(700) {
        return None;
    }
    let action = Action::LoseDatabases {
        count: 1 + random.index(3),
        truncates: random.per_mille(500),
        interrupt: random.duration(Duration::ZERO, Duration::from_millis(400)),
    };
    let at = random.duration(plan.fault_phase / 2, plan.fault_phase);
    Some(Planned { at, group: random.index(plan.groups.len() + 1), action })
}

/// For some seeds, generates a failover on slow disks, with fsync latency up to the documented limit.
fn draw_slow_disks(profile: Profile, plan: &Plan) -> Option<Planned> {
    let mut random = Random::new(plan.seed, "slow disks");
    if !matches!(profile, Profile::Mixed | Profile::Sharded | Profile::Clients) || !random.per_mille(250) {
        return None;
    }
    let election_timeouts = if plan.nodes.pre_vote { 4 } else { 2 };
    let limit = election_timeouts * NodeSettings::default().election_timeout();
    let fsync = if random.per_mille(300) { limit } else { random.duration(limit / 10, limit) };
    let action = Action::SlowDisks { fsync, has_fast_disk: random.per_mille(300) };
    Some(Planned::new(random.duration(Duration::ZERO, plan.fault_phase), action))
}

/// For some seeds, generates a burst without a fault and one with a fault, and often lowers the limits that they reach.
/// They come last, because their commands count toward the plan's request limit.
fn draw_bursts(profile: Profile, plan: &mut Plan) -> Vec<Planned> {
    let mut random = Random::new(plan.seed, "bursts");
    if !matches!(profile, Profile::Clients | Profile::Sharded) || !random.per_mille(500) {
        return Vec::new();
    }
    let nodes = &mut plan.nodes;
    nodes.max_uncommitted_bytes = [nodes.max_uncommitted_bytes, 4_000, 20_000][random.index(3)];
    if random.per_mille(200) {
        nodes.max_pending_requests = 200;
    }
    let fault = [Fault::Pause, Fault::Pause, Fault::Isolate(Direction::Both)][random.index(3)];
    let backs_up = draw_backup_beside_burst(plan);
    let draw = |fault: Option<Fault>| {
        let counts = if fault.is_some() { [1, 3, 200] } else { [400, 1_400, 1_400] };
        let count = counts[random.index(3)];
        let burst = Burst {
            server: [None, None, Some(Target::Leader), Some(Target::Follower)][random.index(4)],
            count,
            depth: [100, count, count][random.index(3)],
            ordered_handles: usize::from(fault.is_some()) + random.index(3),
            drops_calls: random.per_mille(400),
            unsupported: [0, 0, 1, 3][random.index(4)],
            is_blocking: random.per_mille(500),
            upgrades: fault.is_none() && random.per_mille(600),
            backs_up: fault.is_none() && backs_up,
            fault,
        };
        Planned::new(plan.fault_phase, Action::Burst(burst))
    };
    [None, Some(fault)].map(draw).into()
}

/// Returns whether a backup is taken during the burst. If so, adds named groups, without which it would pause nothing.
fn draw_backup_beside_burst(plan: &mut Plan) -> bool {
    let mut random = Random::new(plan.seed, "backup beside a burst");
    let backs_up = random.per_mille(600);
    if backs_up {
        let count = plan.groups.len().max([1, 1, 1, 12][random.index(4)]);
        plan.groups.resize(count, GroupSettings { voters: Vec::new(), keeps_guard: false, is_needed: false });
    }
    backs_up
}

fn draw_processors(seed: u64) -> usize {
    const COUNTS: [usize; 5] = [1, 2, 4, 8, 16];
    COUNTS[Random::new(seed, "processors").index(COUNTS.len())]
}

fn draw_network(profile: Profile, random: &mut Random) -> NetworkConditions {
    let delay_max = Duration::from_millis(1 << random.below(6));
    let mut chance = || if random.per_mille(300) { 1 << random.below(6) } else { 0 };
    let lost = chance();
    // TCP hides duplication and reordering, so only bare nodes would see them.
    let doubled = if profile == Profile::Nodes { 4 * chance() } else { 0 };
    let overtaken = if profile == Profile::Nodes { 4 * chance() } else { 0 };
    NetworkConditions { delay_max, lost, doubled, overtaken, ..NetworkConditions::fair() }
}

fn draw_clients(profile: Profile, random: &mut Random) -> ClientSettings {
    let is_busy = matches!(profile, Profile::Mixed | Profile::Clients | Profile::Disasters | Profile::Nodes);
    let count_max = if is_busy { 4 } else { 2 };
    let pause_max = Duration::from_millis(if is_busy { 300 } else { 1_000 });
    ClientSettings {
        count: 1 + random.index(count_max),
        pause: random.duration(Duration::from_millis(50), pause_max),
        timeout: random.duration(Duration::from_secs(1), Duration::from_secs(10)),
        lost: [0, 10, 50, 100][random.index(4)],
        requests: 400,
        expect_restores: false,
        extreme_arguments: false,
        tasks: None,
    }
}

fn draw_program(profile: Profile, random: &mut Random) -> ClientProgram {
    use ClientBehavior::{Brief, Forgetful, Idle, Impatient, Polling, Shared, Steady};
    use ClientRoute::{AllAddresses, Local, OneAddress, Proxy};
    // Disasters favor polling clients, which are the most likely to reach a server from before a recovery.
    let polls = random.per_mille(if profile == Profile::Disasters { 500 } else { 200 });
    let other = [Steady, Steady, Shared, Brief, Idle, Impatient, Forgetful][random.index(7)];
    ClientProgram {
        behavior: if polls { Polling } else { other },
        route: [AllAddresses, OneAddress, Proxy, Local][random.index(4)],
    }
}

/// Generates the named groups. Each is either placed on consecutive initial members, or left for the servers
/// to place.
fn draw_groups(profile: Profile, initial_members: u64, random: &mut Random) -> Vec<GroupSettings> {
    let count = match profile {
        Profile::Sharded => 1 + random.below(4),
        Profile::Disasters => random.below(4),
        Profile::Nodes => 0,
        _ => random.below(3),
    };
    let mut group = || {
        let is_placed = profile != Profile::Bootstrap && random.per_mille(500);
        let first = random.below(initial_members);
        let size = [1, 1, 2, 3, 3][random.index(5)].min(initial_members);
        let voters = if is_placed {
            (first..first + size).map(|number| 1 + number % initial_members).collect()
        } else {
            Vec::new()
        };
        GroupSettings { voters, keeps_guard: false, is_needed: false }
    };
    (0..count).map(|_| group()).collect()
}

/// Returns a random duration between 0.1 and 12.8 times `usual`, on a logarithmic scale: a value from 0.1 to
/// 0.2 is as likely as one from 6.4 to 12.8.
fn around(random: &mut Random, usual: Duration) -> Duration {
    let least = usual / 10 * (1 << random.below(7));
    random.duration(least, least * 2)
}
