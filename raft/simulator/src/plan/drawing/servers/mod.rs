//! Draws plans for whole servers, which create their cluster and change it by themselves.

#![expect(clippy::wildcard_enum_match_arm, reason = "only a few profiles and faults need special treatment")]

mod actions;
mod corruption;

use std::time::Duration;

use quorate::NodeId;

use self::actions::{Drawing, Kind};
use crate::{
    counts::Count,
    plan::{
        ClientBehavior, ClientProgram, ClientRoute, ClientSettings, DiskSettings, GroupSettings,
        MachineSettings, NetworkConditions, NodeSettings, Plan, Profile,
    },
    random::Random,
};

/// The numbers of initial members. Each is as likely as it is often in this list.
const INITIAL_MEMBERS: [u64; 9] = [3, 3, 3, 3, 2, 4, 5, 1, 1];

/// Returns the kinds of actions of a profile, each with its weight.
#[rustfmt::skip]
const fn mix(profile: Profile) -> &'static [(Kind, usize)] {
    use Kind::{
        CancelReplace, Clients, Damage, Disaster, Diverge, Empty, FailJoin, GroupOp, Health, Install, Join, LargeCommand, Migrate, Move, MoveReplicas,
        Network, OmitInitialMember, Outage, Overload, Panic, Process, Quiet, Rebuild, Renumber, RestartAll, RestoreBackup, RestoreDirectory,
        Roles, ServerOp, SlowQuery,
    };
    match profile {
        Profile::Bootstrap => {
            &[(Process, 7), (Network, 2), (Empty, 3), (OmitInitialMember, 2), (RestoreDirectory, 1), (Join, 1)]
        }
        Profile::Clients => &[
            (Process, 5), (Network, 5), (Damage, 1), (Install, 2), (Move, 1), (ServerOp, 3), (GroupOp, 1),
            (Outage, 2), (Clients, 2), (RestartAll, 2), (SlowQuery, 2), (LargeCommand, 1), (Quiet, 1), (Migrate, 1),
            (Overload, 2),
            (Renumber, 2), (Roles, 2),
            (Kind::GreedyClient, 2), (Kind::BlockLog, 2),
        ],
        Profile::Disasters => &[
            (Disaster, 3), (RestoreBackup, 3), (Process, 4), (Network, 3), (Empty, 1), (ServerOp, 3),
            (GroupOp, 1), (Move, 1), (Renumber, 1), (Roles, 3),
        ],
        Profile::Sharded => &[
            (Process, 5), (Network, 3), (Empty, 1), (Damage, 1), (Install, 1), (ServerOp, 5), (GroupOp, 7),
            (MoveReplicas, 4), (Outage, 3), (FailJoin, 2), (SlowQuery, 1), (Quiet, 1), (Renumber, 2), (Roles, 4),
            (CancelReplace, 2), (Overload, 1), (Health, 3),
        ],
        Profile::Bugs => &[
            (Diverge, 6), (Rebuild, 6), (Panic, 8), (Process, 5), (Network, 3), (Install, 2), (ServerOp, 3), (GroupOp, 1),
            (Roles, 2),
        ],
        Profile::Damage => &[
            (Kind::Corrupt, 18), (Process, 6), (Network, 4), (RestartAll, 1), (ServerOp, 5), (GroupOp, 2), (Roles, 2), (Outage, 1),
            (Damage, 1), (Move, 1),
        ],
        _ => &[
            (Process, 4), (Network, 2), (Empty, 2), (Damage, 3), (RestoreDirectory, 2), (Install, 4), (Move, 2),
            (ServerOp, 8), (Outage, 2), (FailJoin, 1), (LargeCommand, 1), (Quiet, 1), (Migrate, 1), (Renumber, 4), (Roles, 4),
            (Health, 4),
        ],
    }
}

/// Returns the events that must have happened at least once over enough seeds.
pub(super) fn expected(profile: Profile) -> Vec<Count> {
    let own: &[Count] = match profile {
        Profile::Bootstrap => &[Count::MemberListsIncomplete, Count::DirectoriesEmptied, Count::AdviceTaken],
        Profile::Clients => &[
            Count::CommandsUnknown,
            Count::ConnectionsBroken,
            Count::FaultFirewall,
            Count::ChangesTold,
            Count::RequestsForbidden,
            Count::Outages,
            Count::ForeignServers,
            Count::SlowQueries,
            Count::Overloads,
            Count::LargeCommands,
            Count::GreedyClients,
            Count::LogsBlocked,
        ],
        Profile::Disasters => &[Count::Disasters, Count::BackupsRestored, Count::OldServersReturned],
        Profile::Sharded => &[
            Count::GroupsCreated,
            Count::GroupsRemoved,
            Count::ReplicasMoved,
            Count::ReplacementsCancelled,
            Count::Outages,
            Count::QuietPeriods,
        ],
        Profile::Bugs => &[Count::DifferencesFound, Count::Rebuilds, Count::Skips],
        Profile::Damage => &[
            Count::BitsFlipped,
            Count::PagesZeroed,
            Count::PagesUnreadable,
            Count::EntriesDamaged,
            Count::SnapshotsDamaged,
            Count::AllCopiesReplaced,
            Count::WaitsForCopy,
        ],
        _ => &[
            Count::ServersJoined,
            Count::ServersRemoved,
            Count::ServersReplaced,
            Count::ServersMoved,
            Count::Renumberings,
            Count::AddressesRotated,
            Count::ReadReplicasJoined,
            Count::Promotions,
            Count::Demotions,
            Count::JoinsFailed,
            Count::HealthChecks,
            Count::Migrations,
            Count::DirectoriesEmptied,
            Count::DirectoriesDamaged,
            Count::DirectoriesRestored,
            Count::OperationsRepeated,
            Count::ProgramsInstalled,
        ],
    };
    [&[Count::ClustersCreated, Count::Commands, Count::Comparisons], own].concat()
}

/// Returns the plan of a profile for this seed.
pub(super) fn draw(profile: Profile, seed: u64, initial_members: Option<u64>) -> Plan {
    let mut random = Random::new(seed, &format!("servers of {profile}"));
    let drawn = INITIAL_MEMBERS[random.index(INITIAL_MEMBERS.len())];
    let voters = initial_members.unwrap_or(drawn).max(1);
    let seconds = if profile == Profile::Bootstrap { (3, 10) } else { (8, 20) };
    let is_on_disk = profile != Profile::Bootstrap && random.per_mille(300);
    let clients = draw_clients(profile, &mut random);
    let mut plan = Plan {
        seed,
        profile: profile.name().to_owned(),
        voters,
        learners: 0,
        spares: if profile == Profile::Bootstrap { 1 } else { 3 },
        nodes: NodeSettings {
            lease_reads: Random::new(seed, "leases").per_mille(150),
            ..draw_nodes(&mut random)
        },
        network: draw_network(&mut random),
        disks: DiskSettings {
            sync_min: Duration::from_micros(100),
            sync_max: Duration::from_millis(1 + random.below(5)),
        },
        machines: MachineSettings {
            durable: if is_on_disk { u64::MAX } else { 0 },
            ..MachineSettings::default()
        },
        clock_rates: Vec::new(),
        client_programs: (0..clients.count).map(|_| draw_program(profile, &mut random)).collect(),
        clients,
        fault_phase: random.duration(Duration::from_secs(seconds.0), Duration::from_secs(seconds.1)),
        liveness_phase: Plan::SERVERS_LIVENESS_PHASE,
        servers: true,
        secrets: Random::new(seed, "secrets").per_mille(500),
        groups: draw_groups(profile, voters, &mut random),
        actions: Vec::new(),
    };
    let kinds: Vec<_> = mix(profile).iter().flat_map(|(kind, weight)| vec![*kind; *weight]).collect();
    let mut actions = Vec::new();
    for _ in 0..3 + random.below(10) {
        // Many of the faults must happen during the bootstrap, which takes only the first seconds.
        let latest = if random.per_mille(250) { Duration::from_secs(3) } else { plan.fault_phase };
        let (at, kind) = (random.duration(Duration::ZERO, latest), kinds[random.index(kinds.len())]);
        let group = if matches!(kind, Kind::GroupOp | Kind::MoveReplicas | Kind::Outage | Kind::Quiet) {
            (1 + random.index(plan.groups.len())).min(plan.groups.len())
        } else {
            random.index(plan.groups.len() + 1)
        };
        Drawing { plan: &plan, random: &mut random, actions: &mut actions, at, group }.draw(kind);
    }
    // Damage meets the actions of every profile.
    if random.per_mille(300) {
        let at = random.duration(Duration::ZERO, plan.fault_phase);
        Drawing { plan: &plan, random: &mut random, actions: &mut actions, at, group: 0 }.draw(Kind::Corrupt);
    }
    actions.sort_by_key(|planned| planned.at);
    plan.actions = actions;
    plan
}

/// Draws the settings of servers. They are the defaults, except that logs are compacted early, so that some replicas
/// need a snapshot.
fn draw_nodes(random: &mut Random) -> NodeSettings {
    let usual = NodeSettings::default();
    NodeSettings {
        compact_after_bytes: [2_000, 10_000, usual.compact_after_bytes][random.index(3)],
        keep_entries: [0, 10, usual.keep_entries][random.index(3)],
        ..usual
    }
}

fn draw_network(random: &mut Random) -> NetworkConditions {
    let delay_max = Duration::from_millis(1 << random.below(6));
    let lost = if random.per_mille(300) { 1 << random.below(6) } else { 0 };
    NetworkConditions { delay_max, lost, ..NetworkConditions::fair() }
}

fn draw_clients(profile: Profile, random: &mut Random) -> ClientSettings {
    let is_busy = matches!(profile, Profile::Clients | Profile::Disasters);
    ClientSettings {
        count: 1 + random.index(if is_busy { 4 } else { 2 }),
        pause: random
            .duration(Duration::from_millis(50), Duration::from_millis(if is_busy { 300 } else { 1_000 })),
        timeout: random.duration(Duration::from_secs(1), Duration::from_secs(10)),
        lost: [0, 10, 50, 100][random.index(4)],
        requests: 400,
        steady_reads: false,
        expect_restores: false,
        extreme_arguments: false,
    }
}

fn draw_program(profile: Profile, random: &mut Random) -> ClientProgram {
    use ClientBehavior::{Brief, Forgetful, Idle, Impatient, Polling, Shared, Steady};
    use ClientRoute::{AllAddresses, Local, OneAddress, Proxy};
    // A polling client is most likely to reach a server of an earlier cluster.
    let polls = random.per_mille(if profile == Profile::Disasters { 500 } else { 200 });
    let other = [Steady, Steady, Shared, Brief, Idle, Impatient, Forgetful][random.index(7)];
    ClientProgram {
        behavior: if polls { Polling } else { other },
        route: [AllAddresses, OneAddress, Proxy, Local][random.index(4)],
    }
}

/// Draws the named groups. The servers choose where most of them run.
fn draw_groups(profile: Profile, initial_members: u64, random: &mut Random) -> Vec<GroupSettings> {
    let count = match profile {
        Profile::Sharded => 1 + random.below(4),
        Profile::Disasters => random.below(4),
        _ => random.below(3),
    };
    let mut group = || {
        let is_placed = profile != Profile::Bootstrap && random.per_mille(500);
        let (first, count) =
            (random.below(initial_members), [1, 1, 2, 3, 3][random.index(5)].min(initial_members));
        let voters =
            (first..first + count).filter(|_| is_placed).map(|number| NodeId(1 + number % initial_members));
        GroupSettings { voters: voters.collect(), clients: 0, keeps_guard: false, is_needed: false }
    };
    (0..count).map(|_| group()).collect()
}
