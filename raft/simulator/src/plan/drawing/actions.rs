//! Generates profile-specific actions.

use std::time::Duration;

use crate::{
    Random,
    plan::{
        Action, AdminOp, Bug, Direction, Fault, HungRead, Impairment, LeaderLoss, NetworkConditions,
        Pipeline, PipelineRequests, Plan, Planned, PowerLoss, Target, Via, Waiting, drawing::around,
    },
};

const ISOLATE: Fault = Fault::Isolate(Direction::Both);

/// A kind of action that a profile can select. Some kinds expand to several actions, such as a backup and its
/// restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Process,
    RestartAll,
    Network,
    Empty,
    CorruptDirectory,
    Corrupt,
    RestoreDirectory,
    OmitInitialMember,
    Install,
    Move,
    Renumber,
    Join,
    Roles,
    CancelReplace,
    ServerOp,
    GroupOp,
    MoveReplicas,
    Outage,
    FailJoin,
    LoseJoiner,
    CrashLoop,
    Migrate,
    SlowQuery,
    Pipeline,
    Overload,
    Health,
    LargeCommand,
    GreedyClient,
    BlockLog,
    Quiet,
    Disaster,
    RestoreBackup,
    Clients,
    Diverge,
    Rebuild,
    Panic,
    Transfer,
    SustainedFault,
    CatchUp,
}

/// Generates the actions for one [`Kind`] around time `at`, and appends them to `actions`.
pub(super) struct Drawing<'a> {
    pub(super) plan: &'a Plan,
    pub(super) random: &'a mut Random,
    pub(super) actions: &'a mut Vec<Planned>,
    pub(super) at: Duration,
    pub(super) group: usize,
}

impl Drawing<'_> {
    pub(super) fn draw(&mut self, kind: Kind) {
        let at = self.at;
        let target = self.target();
        let via = self.via();
        match kind {
            Kind::Process => self.process_fault(target),
            Kind::RestartAll => self.restart_all(),
            Kind::Network => self.network_fault(at, target),
            Kind::Empty => self.fault(at, target, Fault::EmptyDirectory),
            Kind::Transfer => self.admin(at, AdminOp::Transfer(target)),
            Kind::SustainedFault => self.sustain_fault(target),
            Kind::CatchUp => self.add(at, Action::CatchUp),
            Kind::CorruptDirectory => self.corrupt_directory(at, target),
            Kind::Corrupt => self.corrupt(target),
            Kind::RestoreDirectory => self.restore_directory(),
            Kind::OmitInitialMember => {
                let fault = Fault::OmitInitialMember(1 + self.random.below(self.plan.voters));
                self.fault(Duration::ZERO, target, fault);
            }
            Kind::Install => {
                let latest = self.random.per_mille(750);
                self.fault(at, target, Fault::Install { latest });
            }
            Kind::Move => {
                let reused = self.random.per_mille(500);
                self.fault(at, target, Fault::Move { reused });
            }
            Kind::Renumber => self.renumber(),
            Kind::Join => self.admin(at, AdminOp::Join),
            Kind::Roles => self.change_roles(target),
            Kind::CancelReplace => self.add(at, Action::CancelReplace { target, via }),
            Kind::ServerOp => {
                let op = self.server_op();
                self.admin(at, op);
            }
            Kind::GroupOp => self.operate_on_group(target),
            Kind::MoveReplicas => self.move_replicas(),
            Kind::Outage => self.outage(target, via),
            Kind::FailJoin => {
                let after = self.random.duration(Duration::from_millis(100), Duration::from_millis(850));
                let after = self.pick(&[after, Duration::ZERO]);
                self.add(at, Action::FailJoin { after, via });
            }
            Kind::LoseJoiner => self.lose_joiner(target),
            Kind::CrashLoop => self.crash_loop(),
            Kind::Migrate => self.add(at, Action::Migrate { via }),
            Kind::SlowQuery => self.often_at_leader(target, |target| Action::SlowQuery { target }),
            Kind::Pipeline => self.pipeline(),
            Kind::Overload => self.often_at_leader(target, |target| Action::Overload { target }),
            Kind::Health => self.check_health(target),
            Kind::LargeCommand => self.add(at, Action::LargeCommand),
            Kind::GreedyClient => self.add(at, Action::GreedyClient),
            Kind::BlockLog => self.fault(at, target, Fault::BlockLog),
            Kind::Quiet => self.quiet(),
            Kind::Disaster => self.disaster(target),
            Kind::RestoreBackup => self.restore_backup(target),
            Kind::Diverge => self.diverge(target),
            Kind::Rebuild => self.add(at, Action::Rebuild { target }),
            Kind::Panic => self.panic(target),
            Kind::Clients => {
                let idle = Action::Idle { lasts: around(self.random, Duration::from_secs(6)) };
                let action = if self.random.per_mille(500) { idle } else { Action::RestartClients };
                self.add(at, action);
            }
        }
    }

    pub(super) fn add(&mut self, at: Duration, action: Action) {
        self.actions.push(Planned { at, group: self.group, action });
    }

    fn often_at_leader(&mut self, target: Target, action: fn(Target) -> Action) {
        let target = self.pick(&[Target::Leader, target]);
        self.add(self.at, action(target));
    }

    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.index(from.len())]
    }

    fn machine(&mut self) -> Target {
        let spares = if self.random.per_mille(300) { self.plan.spares } else { 0 };
        Target::Machine(1 + self.random.below(self.plan.voters + spares))
    }

    fn target(&mut self) -> Target {
        if self.random.per_mille(300) { Target::Leader } else { self.machine() }
    }

    fn via(&mut self) -> Via {
        self.pick(&[Via::Server, Via::Admin])
    }

    pub(super) fn fault(&mut self, at: Duration, target: Target, fault: Fault) {
        let lasts = match fault {
            Fault::CopyDirectory | Fault::BlockLog | Fault::OmitInitialMember(_) => Duration::ZERO,
            _ => around(self.random, Duration::from_millis(600)),
        };
        self.add(at, Action::Fault { target, fault, lasts });
    }

    fn pipeline(&mut self) {
        use PipelineRequests::{Commands, ExpensiveQueries, Mixed, Queries, SequentialQueries, Watches};
        let requests =
            self.pick(&[Commands, Queries, Queries, ExpensiveQueries, SequentialQueries, Watches, Mixed]);
        // Pipelines with commands are short, because commands count toward the plan's request limit.
        let count = match requests {
            Commands => 40,
            Mixed => 200,
            Queries | ExpensiveQueries | SequentialQueries | Watches => self.pick(&[3, 300, 1_000, 1_000]),
        };
        let waiting = self.pick(&[Waiting::InTurn, Waiting::Together, Waiting::Threads, Waiting::Late]);
        let crashes = [Fault::Crash(PowerLoss::None), Fault::Crash(PowerLoss::Whole), Fault::CrashAll];
        let fault = self.pick(&[crashes, [Fault::Stop, Fault::Pause, ISOLATE]].concat());
        let fault = if self.random.per_mille(800) { Some(fault) } else { None };
        let latency = Duration::from_millis(self.pick(&[0, 10, 25, 25]));
        let hung_read = self.pick(&[Some(HungRead::Query), Some(HungRead::Watch), None, None, None, None]);
        self.add(self.at, Action::Pipeline(Pipeline { requests, count, waiting, latency, fault, hung_read }));
    }

    fn sustain_fault(&mut self, target: Target) {
        use Direction::{Both, Inbound, Outbound};
        use Fault::{FullDisk, Isolate, NoDescriptors, Pause, StallDisk, Unreachable};
        let of_network = [Isolate(Both), Isolate(Inbound), Isolate(Outbound), Unreachable];
        let fault = self.pick(&[of_network, [Pause, StallDisk, FullDisk, NoDescriptors]].concat());
        let target = self.pick(&[target, Target::Leader]);
        self.add(self.at, Action::SustainedFault { target, fault });
    }

    fn admin(&mut self, at: Duration, op: AdminOp) {
        let via = self.via();
        let interrupt = around(self.random, Duration::from_millis(50));
        let interrupt = if self.random.per_mille(300) { interrupt } else { Duration::ZERO };
        self.add(at, Action::Admin { op, via, interrupt });
    }

    fn network_fault(&mut self, at: Duration, target: Target) {
        let from = 1 + self.random.below(self.plan.voters);
        let to = 1 + self.random.below(self.plan.voters);
        match self.random.index(10) {
            0 | 1 => self.fault(at, target, ISOLATE),
            2 => self.fault(at, Target::Machine(from), Fault::Cut(to)),
            3 | 4 => self.fault(at, target, Fault::Unreachable),
            5 => self.fault(at, target, Fault::SlowLinks),
            6 => self.fault(at, target, Fault::ForeignServer),
            7 => self.fault(at, target, Fault::Firewall(Some(to))),
            8 => self.fault(at, Target::Leader, Fault::Firewall(None)),
            _ => {
                // Lift the firewall quickly, so that the leader's messages race with the election that the
                // firewall triggered.
                let lasts = around(self.random, Duration::from_millis(30));
                self.add(at, Fault::Firewall(None).on(Target::Leader, lasts));
            }
        }
    }

    fn process_fault(&mut self, target: Target) {
        let in_write = Fault::CrashInWrite(1 + self.random.below(40));
        let crash = Fault::Crash(self.pick(&[PowerLoss::None, PowerLoss::Whole]));
        let fault = self.pick(&[crash, crash, in_write, in_write, Fault::Stop, Fault::Pause]);
        self.fault(self.at, target, fault);
    }

    /// Restarts one process repeatedly while messages from its earlier runs are still in flight.
    fn crash_loop(&mut self) {
        let target = Target::Machine(1 + self.random.below(self.plan.voters));
        let network = NetworkConditions { overtaken: 300, ..self.plan.network };
        self.add(self.at, Fault::DegradeNetwork(network).on(target, Duration::from_secs(3)));
        for _ in 0..5 {
            self.add(self.at, Fault::Crash(PowerLoss::None).on(target, Duration::from_millis(10)));
            let uptime = self.random.duration(Duration::from_millis(200), Duration::from_millis(800));
            self.at = self.plan.fault_phase.min(self.at + uptime);
        }
    }

    fn lose_joiner(&mut self, target: Target) {
        use Fault::{Crash, FullDisk, Pause, SlowLinks, SlowStateMachine, StallDisk, Stop, Unreachable};
        let ends =
            [Crash(PowerLoss::None), Crash(PowerLoss::Whole), Stop, Pause, Unreachable, StallDisk, FullDisk];
        let action = Action::LoseJoiner {
            is_promoted: self.random.per_mille(300),
            down: if self.random.per_mille(700) { Some(target) } else { None },
            delay: self.pick(&[SlowLinks, SlowStateMachine(Duration::from_secs(4))]),
            after: around(self.random, Duration::from_secs(1)),
            end: self.pick(&ends),
        };
        self.add(self.at, action);
    }

    /// Changes server addresses, often while a new server is joining.
    fn renumber(&mut self) {
        let rotates = self.random.per_mille(400);
        let informs_all = self.random.per_mille(500);
        let has_latecomer = self.random.per_mille(300);
        let again = self.random.duration(Duration::from_millis(100), Duration::from_secs(3));
        let again = self.pick(&[again, Duration::ZERO]);
        if self.random.per_mille(300) {
            let op = self.pick(&[AdminOp::Join, AdminOp::JoinLearner, AdminOp::Add]);
            let before = around(self.random, Duration::from_millis(400));
            self.admin(self.at.saturating_sub(before), op);
        }
        self.add(self.at, Action::Renumber { rotates, informs_all, has_latecomer, again });
    }

    /// Creates a read replica early, so that it exists during other actions. Often promotes it later, and
    /// overlaps these role changes with a process fault.
    fn change_roles(&mut self, target: Target) {
        let early = self.random.duration(Duration::ZERO, self.at);
        let demote = AdminOp::Demote(target);
        let first = self.pick(&[AdminOp::JoinLearner, AdminOp::JoinLearner, demote, demote]);
        let first = if self.plan.bare_nodes { demote } else { first };
        let mut ops = vec![(early, first)];
        if self.random.per_mille(600) {
            ops.push((self.at, AdminOp::Promote(target)));
        }
        for (at, op) in ops {
            self.admin(at, op);
            if self.random.per_mille(400) {
                let delay_max = Duration::from_millis(200) + 20 * self.plan.network.delay_max;
                let delay = self.random.duration(Duration::ZERO, delay_max);
                let victim = self.pick(&[target, Target::Leader]);
                self.at = self.plan.fault_phase.min(at + delay);
                self.process_fault(victim);
            }
        }
    }

    fn diverge(&mut self, target: Target) {
        let delay = self.random.duration(Duration::ZERO, 50 * self.plan.network.delay_max);
        let verifies = self.pick(&[true, false]);
        let interrupt = self.pick(&[delay, Duration::ZERO]);
        self.add(self.at, Action::Diverge { target, verifies, interrupt });
    }

    fn panic(&mut self, target: Target) {
        let bug = self.pick(&[Bug::Apply, Bug::Apply, Bug::Apply, Bug::Abort, Bug::Timer]);
        // Skipping the failed command takes about ten round trips, so this delay tends to expire mid-skip.
        let during = self.random.duration(
            Duration::from_millis(20),
            Duration::from_millis(60) + 16 * self.plan.network.delay_max,
        );
        let corrected = self.pick(&[Some(target), Some(target), None]);
        let after = self.pick(&[during, during, Duration::ZERO]);
        self.add(self.at, Action::Panic { bug, corrected, after });
    }

    /// Kills and restarts all servers. Often a server from another cluster takes one of their addresses
    /// meanwhile.
    fn restart_all(&mut self) {
        let lasts = self.random.duration(Duration::from_secs(1), Duration::from_secs(5));
        if self.random.per_mille(250) {
            return self.add(self.at, Action::KillAllUnderLoad { lasts });
        }
        let mut power = self.pick(&[PowerLoss::None, PowerLoss::Whole]);
        if self.random.per_mille(750) {
            let target = self.target();
            self.add(self.at, Action::Fault { target, fault: Fault::ForeignServer, lasts });
            power = PowerLoss::None;
        }
        for machine in 1..=self.plan.voters + self.plan.spares {
            self.add(self.at, Fault::Crash(power).on(Target::Machine(machine), lasts));
        }
    }

    fn check_health(&mut self, target: Target) {
        use Impairment::{Down, LinkBetweenFollowers, StalledDisk, StuckQuery};
        if self.random.per_mille(150) {
            return self.fault(self.at, target, Fault::DeleteDirectory);
        }
        let impairment =
            self.pick(&[None, Some(Down), Some(StalledDisk), Some(LinkBetweenFollowers), Some(StuckQuery)]);
        let any = self.machine();
        let victim = self.pick(&[Target::Leader, any]);
        // A broken link between followers matters only in an election, so kill the leader to force one.
        let victim = if impairment == Some(LinkBetweenFollowers) { Target::Leader } else { victim };
        self.add(self.at, Action::CheckHealth { impairment, target, victim });
    }

    fn quiet(&mut self) {
        let lasts = self.random.duration(Duration::from_secs(6), Duration::from_secs(15));
        let then = self.pick(&[LeaderLoss::Crash, LeaderLoss::PowerFailure, LeaderLoss::NetworkFailure]);
        self.add(self.at, Action::Quiet { lasts, then });
    }

    fn operate_on_group(&mut self, target: Target) {
        let op = self.group_op();
        if op == AdminOp::BalanceLeaders {
            // Create an imbalance first: stopping a server moves leadership of its groups to the others.
            self.fault(self.at, target, Fault::Stop);
        }
        self.admin(self.at, op);
        if op == AdminOp::RemoveGroup && self.random.per_mille(700) {
            self.create_again();
        }
    }

    /// Moves the group's replicas several times, without waiting for the previous move to complete. Some
    /// replicas return to their old servers.
    fn move_replicas(&mut self) {
        // A move takes a few round trips and possibly an election. The next move often starts just before the
        // previous one is recorded as complete, especially if the main group's leader has slow links.
        let moves = self.pick(&[4, 10]);
        let mut at = self.random.duration(Duration::ZERO, self.at / 2);
        let mut usual = Duration::from_millis(200) + 20 * self.plan.network.delay_max;
        let group = self.group;
        // `Target::Leader` in the fault below must refer to the main group.
        self.group = 0;
        if self.random.per_mille(700) {
            usual = Duration::from_millis(2_500);
            at = at.max(Duration::from_secs(3));
            self.add(at, Fault::SlowLinks.on(Target::Leader, moves * usual));
        }
        // Prefer a single-replica group, which loses its data if the replica is deleted too early.
        let single = self.plan.groups.iter().position(|group| group.voters.len() == 1);
        self.group = match single {
            Some(index) if self.random.per_mille(900) => index + 1,
            _ => group,
        };
        for _ in 0..moves {
            let op = AdminOp::MoveReplica(self.target());
            let via = self.via();
            self.add(at, Action::Admin { op, via, interrupt: Duration::ZERO });
            let pause = self.random.duration(usual / 3, usual);
            at = self.plan.fault_phase.min(at + pause);
        }
    }

    fn server_op(&mut self) -> AdminOp {
        use AdminOp::{Add, Backup, Inspect, Join, Misdirected, Remove, Replace, Transfer};
        let target = self.target();
        let wrong = Misdirected(self.pick(&[0, 1, 2, 3]));
        let remove = Remove(target);
        let replace = Replace(target);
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
        use AdminOp::{BalanceLeaders, CreateGroup, MoveReplica, RemoveGroup, Transfer};
        let target = self.target();
        let moved = MoveReplica(target);
        let transfer = Transfer(self.machine());
        self.pick(&[CreateGroup, RemoveGroup, RemoveGroup, moved, moved, moved, transfer, BalanceLeaders])
    }

    /// Recreates the group that is being removed. Often makes one server miss the removal.
    fn create_again(&mut self) {
        let latest = if self.random.per_mille(500) { self.at } else { self.plan.fault_phase };
        let later = self.random.duration(self.at, latest);
        let target = self.machine();
        self.admin(later, AdminOp::CreateGroup);
        if self.random.per_mille(600) {
            let lasts = later.saturating_sub(self.at) + Duration::from_secs(1);
            self.add(self.at.saturating_sub(Duration::from_millis(1)), ISOLATE.on(target, lasts));
        }
    }

    fn corrupt_directory(&mut self, at: Duration, target: Target) {
        let choice = self.random.number();
        self.fault(at, target, Fault::CorruptDirectory { choice });
        if self.random.per_mille(500) {
            // The power fails again while the server starts with the corrupt files.
            let operation = 1 + self.random.below(200);
            self.fault(at, target, Fault::CrashInWrite(operation));
        }
    }

    fn restore_directory(&mut self) {
        let target = self.machine();
        let copied = self.random.duration(Duration::ZERO, self.at);
        self.fault(copied, target, Fault::CopyDirectory);
        if self.random.per_mille(400) {
            // Corruption often forces a replacement of the server. The copy then belongs to a removed member.
            let between = self.random.duration(copied, self.at);
            self.corrupt_directory(between, target);
        }
        self.fault(self.at, target, Fault::RestoreDirectory);
    }

    fn outage(&mut self, target: Target, via: Via) {
        // The cluster needs three servers to survive an outage, and four for one of two concurrent removals
        // to succeed during the outage.
        let removes_two = self.random.per_mille(250);
        let lacking = (3 + u64::from(removes_two)).saturating_sub(self.plan.voters);
        let mut before = vec![AdminOp::Add; usize::try_from(lacking).unwrap_or(0)];
        let other = self.target();
        let server_op = self.server_op();
        let changes = [
            AdminOp::Add,
            AdminOp::Replace(other),
            AdminOp::Remove(other),
            AdminOp::MoveReplica(target),
            AdminOp::Demote(other),
            AdminOp::Promote(other),
        ];
        if self.random.per_mille(400) {
            before.push(self.pick(&changes));
        }
        let group_op = self.group_op();
        let concurrent_op = self.pick(&[
            AdminOp::Remove(other),
            AdminOp::Remove(other),
            AdminOp::Remove(target),
            AdminOp::Demote(other),
            server_op,
            group_op,
        ]);
        let mut during = if self.random.per_mille(600) { vec![concurrent_op] } else { Vec::new() };
        if removes_two {
            let first = self.random.below(4);
            let second = (first + 1) % 4;
            during = vec![
                AdminOp::Remove(Target::Machine(1 + first)),
                AdminOp::Remove(Target::Machine(1 + second)),
            ];
        }
        let two = self.random.per_mille(500);
        self.add(self.at, Action::Outage { target, two, before, during, via });
    }

    fn restore_backup(&mut self, target: Target) {
        let earlier = self.random.duration(Duration::ZERO, self.at);
        self.admin(earlier, AdminOp::Backup);
        // Often restore onto a machine that hosted a small group, because servers from before the restore
        // look for that group there when they return.
        let small_group = self.plan.groups.iter().find(|group| matches!(group.voters.len(), 1 | 2));
        let target = match small_group {
            Some(group) if self.random.per_mille(700) => Target::Machine(group.voters[0]),
            _ => target,
        };
        self.add(self.at, Action::RestoreBackup { target });
    }

    fn disaster(&mut self, target: Target) {
        let chance = self.pick(&[200, 400, 600, 800]);
        let mut lost = Vec::new();
        for machine in 1..=self.plan.voters + self.plan.spares {
            if self.random.per_mille(chance) {
                lost.push(machine);
            }
        }
        // Isolate most survivors beforehand, so that they lack committed entries or keep entries that the
        // others overwrote.
        let survivors = (1..=self.plan.voters).filter(|machine| !lost.contains(machine));
        for machine in survivors {
            if self.random.per_mille(600) {
                let before =
                    self.random.duration(Duration::from_millis(300), Duration::from_secs(5)).min(self.at);
                self.add(self.at.saturating_sub(before), ISOLATE.on(Target::Machine(machine), 2 * before));
            }
        }
        let corruption = if self.random.per_mille(300) { Some(self.random.number()) } else { None };
        let after_election = self.random.per_mille(300);
        self.add(self.at, Action::Disaster { target, lost, corruption, after_election });
    }
}
