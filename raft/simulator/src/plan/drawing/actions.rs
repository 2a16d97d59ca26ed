//! Generates profile-specific actions.

use std::time::Duration;

use crate::{
    plan::{
        Action, AdminOp, Bug, Direction, Fault, HungRead, Impairment, LeaderLoss, NetworkConditions,
        Pipeline, PipelineRequests, Plan, Planned, PowerLoss, Target, Via, Waiting, drawing::around,
    },
    random::Random,
};

const ISOLATE: Fault = Fault::Isolate(Direction::Both);

/// A kind of action, with the actions that prepare it.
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

/// Generates one action at a given time.
pub(super) struct Drawing<'a> {
    pub(super) plan: &'a Plan,
    pub(super) random: &'a mut Random,
    pub(super) actions: &'a mut Vec<Planned>,
    pub(super) at: Duration,
    pub(super) group: usize,
}

impl Drawing<'_> {
    pub(super) fn draw(&mut self, kind: Kind) {
        let (at, target, via) = (self.at, self.target(), self.via());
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
            Kind::Diverge => {
                let interrupt = self.random.duration(Duration::ZERO, 50 * self.plan.network.delay_max);
                let (verifies, interrupt) =
                    (self.pick(&[true, false]), self.pick(&[interrupt, Duration::ZERO]));
                self.add(at, Action::Diverge { target, verifies, interrupt });
            }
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
        // Commands count for the plan's limit of requests.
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
        let (via, interrupt) = (self.via(), around(self.random, Duration::from_millis(50)));
        let interrupt = if self.random.per_mille(300) { interrupt } else { Duration::ZERO };
        self.add(at, Action::Admin { op, via, interrupt });
    }

    fn network_fault(&mut self, at: Duration, target: Target) {
        let [from, to] = [(); 2].map(|()| 1 + self.random.below(self.plan.voters));
        match self.random.index(10) {
            0 | 1 => self.fault(at, target, ISOLATE),
            2 => self.fault(at, Target::Machine(from), Fault::Cut(to)),
            3 | 4 => self.fault(at, target, Fault::Unreachable),
            5 => self.fault(at, target, Fault::SlowLinks),
            6 => self.fault(at, target, Fault::ForeignServer),
            7 => self.fault(at, target, Fault::Firewall(Some(to))),
            8 => self.fault(at, Target::Leader, Fault::Firewall(None)),
            _ => {
                // The messages of the leader race with the election.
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
            down: self.random.per_mille(700).then_some(target),
            delay: self.pick(&[SlowLinks, SlowStateMachine(Duration::from_secs(4))]),
            after: around(self.random, Duration::from_secs(1)),
            end: self.pick(&ends),
        };
        self.add(self.at, action);
    }

    /// Changes the addresses of servers, often while another one is joining.
    fn renumber(&mut self) {
        let [rotates, informs_all, has_latecomer] =
            [400, 500, 300].map(|chance| self.random.per_mille(chance));
        let again = self.random.duration(Duration::from_millis(100), Duration::from_secs(3));
        let again = self.pick(&[again, Duration::ZERO]);
        if self.random.per_mille(300) {
            let (op, before) = (
                self.pick(&[AdminOp::Join, AdminOp::JoinLearner, AdminOp::Add]),
                around(self.random, Duration::from_millis(400)),
            );
            self.admin(self.at.saturating_sub(before), op);
        }
        self.add(self.at, Action::Renumber { rotates, informs_all, has_latecomer, again });
    }

    /// Creates a read replica early, so that other actions interact with it. Often promotes it later, with a
    /// concurrent process fault.
    fn change_roles(&mut self, target: Target) {
        let (early, demote) = (self.random.duration(Duration::ZERO, self.at), AdminOp::Demote(target));
        let first = self.pick(&[AdminOp::JoinLearner, AdminOp::JoinLearner, demote, demote]);
        let first = if self.plan.bare_nodes { demote } else { first };
        let mut ops = vec![(early, first)];
        ops.extend(self.random.per_mille(600).then_some((self.at, AdminOp::Promote(target))));
        for (at, op) in ops {
            self.admin(at, op);
            if self.random.per_mille(400) {
                let delay = self
                    .random
                    .duration(Duration::ZERO, Duration::from_millis(200) + 20 * self.plan.network.delay_max);
                let victim = self.pick(&[target, Target::Leader]);
                self.at = self.plan.fault_phase.min(at + delay);
                self.process_fault(victim);
            }
        }
    }

    fn panic(&mut self, target: Target) {
        let bug = self.pick(&[Bug::Apply, Bug::Apply, Bug::Apply, Bug::Abort, Bug::Timer]);
        // A skip takes about ten round trips.
        let during = self.random.duration(
            Duration::from_millis(20),
            Duration::from_millis(60) + 16 * self.plan.network.delay_max,
        );
        let (corrected, after) =
            (self.pick(&[Some(target), Some(target), None]), self.pick(&[during, during, Duration::ZERO]));
        self.add(self.at, Action::Panic { bug, corrected, after });
    }

    /// Kills all servers. Often a server of another cluster has one of their addresses when they start again.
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
        // A link between followers matters only in an election.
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
            // The others take over the leadership of this server's groups.
            self.fault(self.at, target, Fault::Stop);
        }
        self.admin(self.at, op);
        if op == AdminOp::RemoveGroup && self.random.per_mille(700) {
            self.create_again();
        }
    }

    /// Moves replicas of the group several times, without waiting for the move before. Some return to their
    /// old servers.
    fn move_replicas(&mut self) {
        // A move takes a few round trips and possibly an election. The next move often starts just before the
        // previous one is recorded as complete, especially if the main group's leader has slow links.
        let (moves, mut at) = (self.pick(&[4, 10]), self.random.duration(Duration::ZERO, self.at / 2));
        let mut usual = Duration::from_millis(200) + 20 * self.plan.network.delay_max;
        let group = std::mem::take(&mut self.group);
        if self.random.per_mille(700) {
            usual = Duration::from_millis(2_500);
            let (target, fault, lasts) = (Target::Leader, Fault::SlowLinks, moves * usual);
            at = at.max(Duration::from_secs(3));
            self.add(at, Action::Fault { target, fault, lasts });
        }
        // Prefer a single-replica group, which loses its data if the replica is deleted too early.
        let single = self.plan.groups.iter().position(|group| group.voters.len() == 1);
        self.group = single.filter(|_| self.random.per_mille(900)).map_or(group, |index| index + 1);
        for _ in 0..moves {
            let (op, via) = (AdminOp::MoveReplica(self.target()), self.via());
            self.add(at, Action::Admin { op, via, interrupt: Duration::ZERO });
            let pause = self.random.duration(usual / 3, usual);
            at = self.plan.fault_phase.min(at + pause);
        }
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
        use AdminOp::{BalanceLeaders, CreateGroup, MoveReplica, RemoveGroup, Transfer};
        let target = self.target();
        let (moved, transfer) = (MoveReplica(target), Transfer(self.machine()));
        self.pick(&[CreateGroup, RemoveGroup, RemoveGroup, moved, moved, moved, transfer, BalanceLeaders])
    }

    /// Recreates the group that is being removed. Often makes one server miss the removal.
    fn create_again(&mut self) {
        let latest = if self.random.per_mille(500) { self.at } else { self.plan.fault_phase };
        let (later, target) = (self.random.duration(self.at, latest), self.machine());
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
        let (target, copied) = (self.machine(), self.random.duration(Duration::ZERO, self.at));
        self.fault(copied, target, Fault::CopyDirectory);
        if self.random.per_mille(400) {
            // The server is replaced meanwhile, so the copy belongs to a member that was removed.
            let between = self.random.duration(copied, self.at);
            self.corrupt_directory(between, target);
        }
        self.fault(self.at, target, Fault::RestoreDirectory);
    }

    fn outage(&mut self, target: Target, via: Via) {
        // Surviving an outage takes three servers. With four, one of two concurrent removals can also
        // succeed.
        let removes_two = self.random.per_mille(250);
        let lacking = (3 + u64::from(removes_two)).saturating_sub(self.plan.voters);
        let mut before = vec![AdminOp::Add; usize::try_from(lacking).unwrap_or(0)];
        let (other, any) = (self.target(), self.server_op());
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
        let of_group = self.group_op();
        let during = self.pick(&[
            AdminOp::Remove(other),
            AdminOp::Remove(other),
            AdminOp::Remove(target),
            AdminOp::Demote(other),
            any,
            of_group,
        ]);
        let mut during = Vec::from_iter(self.random.per_mille(600).then_some(during));
        if removes_two {
            let first = self.random.below(4);
            during = [first, first + 1].map(|number| AdminOp::Remove(Target::Machine(1 + number % 4))).into();
        }
        let two = self.random.per_mille(500);
        self.add(self.at, Action::Outage { target, two, before, during, via });
    }

    fn restore_backup(&mut self, target: Target) {
        let (earlier, is_fresh) = (self.random.duration(Duration::ZERO, self.at), self.random.per_mille(200));
        self.admin(earlier, AdminOp::Backup);
        // Often restore onto a machine that hosted a small group, because returning old servers look for that
        // group there.
        let mut small = self.plan.groups.iter().filter(|group| matches!(group.voters.len(), 1 | 2));
        let place =
            small.next().filter(|_| self.random.per_mille(700)).map(|group| Target::Machine(group.voters[0]));
        self.add(self.at, Action::RestoreBackup { target: place.unwrap_or(target), is_fresh });
    }

    fn disaster(&mut self, target: Target) {
        let (chance, machines) = (self.pick(&[200, 400, 600, 800]), 1..=self.plan.voters + self.plan.spares);
        let lost: Vec<_> = machines.clone().filter(|_| self.random.per_mille(chance)).collect();
        // Isolate most survivors beforehand, so that they lack committed entries or keep entries that the
        // others overwrote.
        for machine in machines.filter(|machine| *machine <= self.plan.voters && !lost.contains(machine)) {
            if self.random.per_mille(600) {
                let before =
                    self.random.duration(Duration::from_millis(300), Duration::from_secs(5)).min(self.at);
                self.add(self.at.saturating_sub(before), ISOLATE.on(Target::Machine(machine), 2 * before));
            }
        }
        let corruption = self.random.per_mille(300).then(|| self.random.number());
        let after_election = self.random.per_mille(300);
        self.add(self.at, Action::Disaster { target, lost, corruption, after_election });
    }
}
