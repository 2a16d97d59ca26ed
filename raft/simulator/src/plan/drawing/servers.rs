//! Draws plans for whole servers, which create their cluster and change it by themselves.

#![expect(clippy::wildcard_enum_match_arm, reason = "only a few profiles and faults need special treatment")]

use std::time::Duration;

use quorate::NodeId;

use super::around;
use crate::{
    counts::Count,
    plan::{
        Action, AdminOp, ClientBehavior, ClientProgram, ClientRoute, ClientSettings, DiskSettings,
        GroupSettings, MachineFault, MachineSettings, NetworkConditions, NodeSettings, Plan, Planned,
        PowerLoss, Profile, ServerAction, Target, Via,
    },
    random::Random,
};

/// The numbers of initial members. Each is as likely as it is often in this list.
const INITIAL_MEMBERS: [u64; 9] = [3, 3, 3, 3, 2, 4, 5, 1, 1];

/// The time in which the cluster must settle when nothing fails any more. Servers wait up to ten seconds for each
/// other's answers, and operators may need several attempts.
const LIVENESS_PHASE: Duration = Duration::from_secs(120);

/// A kind of action, with the actions that prepare it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Process,
    Network,
    Empty,
    Damage,
    RestoreDirectory,
    OmitInitialMember,
    Install,
    Move,
    Join,
    ServerOp,
    GroupOp,
    Outage,
    FailJoin,
    Disaster,
    RestoreBackup,
    Clients,
}

/// Returns the kinds of actions of a profile, each with its weight.
#[rustfmt::skip]
const fn mix(profile: Profile) -> &'static [(Kind, usize)] {
    use Kind::{
        Clients, Damage, Disaster, Empty, FailJoin, GroupOp, Install, Join, Move, Network, OmitInitialMember, Outage,
        Process, RestoreBackup, RestoreDirectory, ServerOp,
    };
    match profile {
        Profile::Bootstrap => {
            &[(Process, 7), (Network, 2), (Empty, 3), (OmitInitialMember, 2), (RestoreDirectory, 1), (Join, 1)]
        }
        Profile::Clients => &[
            (Process, 5), (Network, 5), (Damage, 1), (Install, 2), (Move, 1), (ServerOp, 3), (GroupOp, 1),
            (Outage, 2), (Clients, 2),
        ],
        Profile::Disasters => &[
            (Disaster, 3), (RestoreBackup, 2), (Process, 4), (Network, 3), (Empty, 1), (ServerOp, 3),
            (GroupOp, 1), (Move, 1),
        ],
        Profile::Sharded => &[
            (Process, 5), (Network, 3), (Empty, 1), (Damage, 1), (Install, 1), (ServerOp, 5), (GroupOp, 8),
            (Outage, 3), (FailJoin, 1),
        ],
        _ => &[
            (Process, 4), (Network, 2), (Empty, 2), (Damage, 3), (RestoreDirectory, 2), (Install, 4), (Move, 2),
            (ServerOp, 8), (Outage, 1), (FailJoin, 1),
        ],
    }
}

/// Returns the events that must have happened at least once over enough seeds.
pub(super) fn expected(profile: Profile) -> Vec<Count> {
    let own: &[Count] = match profile {
        Profile::Bootstrap => &[Count::MemberListsIncomplete, Count::DirectoriesEmptied, Count::AdviceTaken],
        Profile::Clients => {
            &[Count::CommandsUnknown, Count::ConnectionsBroken, Count::ChangesTold, Count::Outages]
        }
        Profile::Disasters => &[Count::Disasters, Count::BackupsRestored, Count::OldServersReturned],
        Profile::Sharded => {
            &[Count::GroupsCreated, Count::GroupsRemoved, Count::ReplicasMoved, Count::Outages]
        }
        _ => &[
            Count::ServersJoined,
            Count::ServersRemoved,
            Count::ServersReplaced,
            Count::ServersMoved,
            Count::DirectoriesEmptied,
            Count::DirectoriesDamaged,
            Count::DirectoriesRestored,
            Count::OperationsRepeated,
            Count::ProgramsInstalled,
        ],
    };
    [&[Count::ClustersCreated, Count::Commands, Count::CommandsWithKeys], own].concat()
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
        nodes: draw_nodes(&mut random),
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
        client_programs: (0..clients.count).map(|_| draw_program(&mut random)).collect(),
        clients,
        fault_phase: random.duration(Duration::from_secs(seconds.0), Duration::from_secs(seconds.1)),
        liveness_phase: LIVENESS_PHASE,
        servers: true,
        groups: draw_groups(profile, voters, &mut random),
        actions: Vec::new(),
    };
    let kinds: Vec<_> = mix(profile).iter().flat_map(|(kind, weight)| vec![*kind; *weight]).collect();
    let mut actions = Vec::new();
    for _ in 0..3 + random.below(10) {
        // Many of the faults must happen during the bootstrap, which takes only the first seconds.
        let latest = if random.per_mille(250) { Duration::from_secs(3) } else { plan.fault_phase };
        let (at, kind) = (random.duration(Duration::ZERO, latest), kinds[random.index(kinds.len())]);
        let group = if kind == Kind::GroupOp || kind == Kind::Outage {
            (1 + random.index(plan.groups.len())).min(plan.groups.len())
        } else {
            random.index(plan.groups.len() + 1)
        };
        Drawing { plan: &plan, random: &mut random, actions: &mut actions, at, group }.draw(kind);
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
    }
}

fn draw_program(random: &mut Random) -> ClientProgram {
    use ClientBehavior::{Brief, Forgetful, Idle, Impatient, Shared, Steady};
    use ClientRoute::{AllAddresses, Local, OneAddress, Proxy};
    ClientProgram {
        behavior: [Steady, Steady, Shared, Brief, Idle, Impatient, Forgetful][random.index(7)],
        route: [AllAddresses, AllAddresses, OneAddress, OneAddress, Proxy, Local, Local][random.index(7)],
    }
}

/// Draws the named groups. The servers choose where most of them run.
fn draw_groups(profile: Profile, initial_members: u64, random: &mut Random) -> Vec<GroupSettings> {
    let count = if profile == Profile::Sharded { 1 + random.below(4) } else { random.below(3) };
    let mut group = || {
        let is_placed = profile != Profile::Bootstrap && random.per_mille(400);
        let (first, count) =
            (random.below(initial_members), [1, 2, 3, 3][random.index(4)].min(initial_members));
        let voters =
            (first..first + count).filter(|_| is_placed).map(|number| NodeId(1 + number % initial_members));
        GroupSettings { voters: voters.collect(), clients: 0, keeps_guard: false, is_needed: false }
    };
    (0..count).map(|_| group()).collect()
}

/// Draws one action at one time.
struct Drawing<'a> {
    plan: &'a Plan,
    random: &'a mut Random,
    actions: &'a mut Vec<Planned>,
    at: Duration,
    group: usize,
}

impl Drawing<'_> {
    fn draw(&mut self, kind: Kind) {
        let (at, target, via) = (self.at, self.target(), self.via());
        match kind {
            Kind::Process => {
                let in_write = MachineFault::CrashInWrite(1 + self.random.below(40));
                let [kill, vanish] = [PowerLoss::None, PowerLoss::Whole].map(MachineFault::Crash);
                let fault =
                    self.pick(&[kill, vanish, in_write, in_write, MachineFault::Stop, MachineFault::Pause]);
                self.fault(at, target, fault);
            }
            Kind::Network => {
                use MachineFault::{Cut, ForeignServer, Isolate, Partition, SlowLinks};
                let cut = Cut(1 + self.random.below(self.plan.voters));
                let fault =
                    self.pick(&[Isolate, Isolate, Partition, Partition, cut, SlowLinks, ForeignServer]);
                self.fault(at, target, fault);
            }
            Kind::Empty => self.fault(at, target, MachineFault::EmptyDirectory),
            Kind::Damage => self.damage(at, target),
            Kind::RestoreDirectory => self.restore_directory(),
            Kind::OmitInitialMember => {
                let fault = MachineFault::OmitInitialMember(1 + self.random.below(self.plan.voters));
                self.fault(Duration::ZERO, target, fault);
            }
            Kind::Install => {
                let latest = self.random.per_mille(750);
                self.fault(at, target, MachineFault::Install { latest });
            }
            Kind::Move => {
                let reused = self.random.per_mille(500);
                self.fault(at, target, MachineFault::Move { reused });
            }
            Kind::Join => self.admin(at, AdminOp::Join),
            Kind::ServerOp => {
                let op = self.server_op();
                self.admin(at, op);
            }
            Kind::GroupOp => {
                let op = self.group_op();
                if op == AdminOp::BalanceLeaders {
                    // The others take over the leadership of this server's groups.
                    self.fault(at, target, MachineFault::Stop);
                }
                self.admin(at, op);
                if op == AdminOp::RemoveGroup && self.random.per_mille(700) {
                    self.create_again();
                }
            }
            Kind::Outage => self.outage(target, via),
            Kind::FailJoin => {
                let after = around(self.random, Duration::from_millis(200));
                let after = if after < Duration::from_millis(320) { Duration::ZERO } else { after / 3 };
                self.add(at, ServerAction::FailJoin { after, via });
            }
            Kind::Disaster => self.disaster(target),
            Kind::RestoreBackup => {
                let earlier = self.random.duration(Duration::ZERO, at);
                self.admin(earlier, AdminOp::Backup);
                self.add(at, ServerAction::RestoreBackup { target });
            }
            Kind::Clients => {
                let idle = ServerAction::Idle { lasts: around(self.random, Duration::from_secs(6)) };
                let action = if self.random.per_mille(500) { idle } else { ServerAction::RestartClients };
                self.add(at, action);
            }
        }
    }

    fn add(&mut self, at: Duration, action: ServerAction) {
        self.actions.push(Planned { at, group: self.group, action: Action::Server(action) });
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.index(from.len())]
    }

    fn machine(&mut self) -> Target {
        let spares = if self.random.per_mille(300) { self.plan.spares } else { 0 };
        Target::Node(NodeId(1 + self.random.below(self.plan.voters + spares)))
    }

    fn target(&mut self) -> Target {
        if self.random.per_mille(300) { Target::Leader } else { self.machine() }
    }

    fn via(&mut self) -> Via {
        self.pick(&[Via::Server, Via::Admin])
    }

    fn fault(&mut self, at: Duration, target: Target, fault: MachineFault) {
        let lasts = match fault {
            MachineFault::CopyDirectory | MachineFault::OmitInitialMember(_) => Duration::ZERO,
            _ => around(self.random, Duration::from_millis(600)),
        };
        self.add(at, ServerAction::Machine { target, fault, lasts });
    }

    fn admin(&mut self, at: Duration, op: AdminOp) {
        let (via, interrupt) = (self.via(), around(self.random, Duration::from_millis(50)));
        let interrupt = if self.random.per_mille(300) { interrupt } else { Duration::ZERO };
        self.add(at, ServerAction::Admin { op, via, interrupt });
    }

    fn server_op(&mut self) -> AdminOp {
        use AdminOp::{Add, Backup, Inspect, Join, Misdirected, Remove, Replace, Transfer};
        let (target, wrong) = (self.target(), Misdirected(self.pick(&[0, 1, 2, 3])));
        let (remove, replace) = (Remove(target), Replace(target));
        self.pick(&[
            Join,
            Join,
            Add,
            Add,
            remove,
            remove,
            replace,
            replace,
            Transfer(target),
            Backup,
            Inspect,
            wrong,
        ])
    }

    fn group_op(&mut self) -> AdminOp {
        use AdminOp::{BalanceLeaders, CreateGroup, MoveReplica, RemoveGroup, SetKeyBudget, Transfer};
        let target = self.target();
        let (moved, transfer) = (MoveReplica(target), Transfer(self.machine()));
        self.pick(&[
            CreateGroup,
            RemoveGroup,
            RemoveGroup,
            moved,
            moved,
            moved,
            transfer,
            BalanceLeaders,
            SetKeyBudget,
        ])
    }

    /// Creates a group again that is removed now. Often a server misses the removal.
    fn create_again(&mut self) {
        let latest = if self.random.per_mille(500) { self.at } else { self.plan.fault_phase };
        let (later, target) = (self.random.duration(self.at, latest), self.machine());
        self.admin(later, AdminOp::CreateGroup);
        if self.random.per_mille(600) {
            let lasts = later.saturating_sub(self.at) + Duration::from_secs(1);
            let partition = ServerAction::Machine { target, fault: MachineFault::Partition, lasts };
            self.add(self.at.saturating_sub(Duration::from_millis(1)), partition);
        }
    }

    fn damage(&mut self, at: Duration, target: Target) {
        let (choice, rejoins) = (self.random.number(), self.random.per_mille(500));
        self.fault(at, target, MachineFault::DamageDirectory { choice, rejoins });
        if self.random.per_mille(500) {
            // The power fails again while the server moves the damaged files away.
            let operation = 1 + self.random.below(200);
            self.fault(at, target, MachineFault::CrashInWrite(operation));
        }
    }

    fn restore_directory(&mut self) {
        let (target, copied) = (self.machine(), self.random.duration(Duration::ZERO, self.at));
        self.fault(copied, target, MachineFault::CopyDirectory);
        if self.random.per_mille(400) {
            // The server rejoins meanwhile, so the copy belongs to a member that was removed.
            let between = self.random.duration(copied, self.at);
            self.damage(between, target);
        }
        self.fault(self.at, target, MachineFault::RestoreDirectory);
    }

    fn outage(&mut self, target: Target, via: Via) {
        // A cluster needs three servers to survive an outage.
        let mut before =
            vec![AdminOp::Add; usize::try_from(3_u64.saturating_sub(self.plan.voters)).unwrap_or(0)];
        let (other, any) = (self.target(), self.server_op());
        let changes =
            [AdminOp::Add, AdminOp::Replace(other), AdminOp::Remove(other), AdminOp::MoveReplica(target)];
        if self.random.per_mille(400) {
            before.push(self.pick(&changes));
        }
        let of_group = self.group_op();
        let during = self.pick(&[AdminOp::Remove(other), AdminOp::Remove(other), any, of_group]);
        let (during, two) = (self.random.per_mille(600).then_some(during), self.random.per_mille(500));
        self.add(self.at, ServerAction::Outage { target, two, before, during, via });
    }

    fn disaster(&mut self, target: Target) {
        let (chance, machines) = (self.pick(&[200, 400, 600, 800]), 1..=self.plan.voters + self.plan.spares);
        let lost: Vec<_> = machines.clone().filter(|_| self.random.per_mille(chance)).collect();
        // Most survivors are cut off before. So they lack committed entries, or have some that the others have replaced.
        for machine in machines.filter(|machine| *machine <= self.plan.voters && !lost.contains(machine)) {
            if self.random.per_mille(600) {
                let before =
                    self.random.duration(Duration::from_millis(300), Duration::from_secs(5)).min(self.at);
                let (target, fault) = (Target::Node(NodeId(machine)), MachineFault::Partition);
                self.add(
                    self.at.saturating_sub(before),
                    ServerAction::Machine { target, fault, lasts: 2 * before },
                );
            }
        }
        let damage = self.random.per_mille(300).then(|| self.random.number());
        self.add(self.at, ServerAction::Disaster { target, lost, damage });
    }
}
