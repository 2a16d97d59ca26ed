//! Draws the actions of a plan and their times.

use std::time::Duration;

use super::{
    action_mix::{ActionMix, Kind},
    around,
    clock_drift::Clocks,
    members::Members,
};
use crate::{
    plan::{Action, Claim, Direction, NetworkConditions, Plan, Planned, PowerLoss, Target},
    random::Random,
};
use quorate::{NodeId, Term};

/// How many of a thousand plans have few actions.
const SPARSE: u32 = 300;
/// The maximum length of a fault.
const LASTS_MAX: Duration = Duration::from_secs(20);

/// Draws the actions of one plan.
struct Schedule<'a> {
    plan: &'a Plan,
    clocks: &'a Clocks,
    random: &'a mut Random,
    members: Members,
    /// The time of the last jump of a clock.
    jumped: Option<Duration>,
    /// Whether there is a backup of the disks.
    has_copies: bool,
}

/// Draws the actions in the fault phase of a plan, ordered by time.
pub(super) fn draw(plan: &Plan, mix: &ActionMix, clocks: &Clocks, random: &mut Random) -> Vec<Planned> {
    let count = mix.actions.0 + random.below(mix.actions.1 - mix.actions.0 + 1);
    // If a cluster would never recover from a fault, this can only be seen if the next fault does not follow at once.
    // So some plans have few actions.
    let count = if random.per_mille(SPARSE) { 1 + count / 8 } else { count };
    let mut times: Vec<_> = (0..count).map(|_| random.duration(Duration::ZERO, plan.fault_phase)).collect();
    times.sort_unstable();
    let members = Members::of(plan);
    let mut schedule = Schedule { plan, clocks, random, members, jumped: None, has_copies: false };
    let planned = times.into_iter().flat_map(|at| {
        let kind = schedule.kind(mix);
        let action = schedule.action(kind, at).map(|action| Planned::new(at, action));
        let next = action.as_ref().and_then(|planned| schedule.what_follows(planned));
        action.into_iter().chain(next)
    });
    let mut all: Vec<_> = planned.collect();
    all.sort_by_key(|planned| planned.at);
    all
}

impl Schedule<'_> {
    fn kind(&mut self, mix: &ActionMix) -> Kind {
        let all: u64 = mix.kinds.iter().map(|(_, weight)| weight).sum();
        let mut left = self.random.below(all);
        for (kind, weight) in &mix.kinds {
            if left < *weight {
                return *kind;
            }
            left -= weight;
        }
        Kind::Crash
    }

    /// Draws an action of this kind. Returns `None` if none makes sense now.
    fn action(&mut self, kind: Kind, at: Duration) -> Option<Action> {
        let action = match kind {
            Kind::Isolate => self.isolate(Direction::Both)?,
            Kind::OneWay => {
                let hears = self.random.per_mille(500);
                self.isolate(if hears { Direction::Outbound } else { Direction::Inbound })?
            }
            Kind::Partition => self.partition()?,
            Kind::Cut => self.cut()?,
            Kind::Firewall => self.firewall()?,
            Kind::Swizzle => self.swizzle()?,
            Kind::DegradeNetwork => {
                Action::DegradeNetwork { conditions: self.conditions(), lasts: self.lasts() }
            }
            Kind::StrayMessage => self.non_member(),
            Kind::HoldBack => {
                let late = self.random.duration(Duration::from_secs(1), self.plan.fault_phase);
                Action::HoldBack { target: self.target(), lasts: self.lasts(), late }
            }
            Kind::ClockJump => self.clock_jump(at)?,
            Kind::ClockStop if self.clocks.may_stop => {
                Action::ClockStop { target: self.target(), lasts: self.lasts() }
            }
            Kind::ClockRate | Kind::ClockStop => {
                let rate = self.clocks.draw_rate(self.random, self.clocks.rate_max);
                Action::ClockRate { target: self.target(), rate, lasts: self.lasts() }
            }
            Kind::AddVoter => return self.members.add_voter(self.random),
            Kind::AddLearner => return self.members.add_learner(self.random),
            Kind::Remove => return self.members.remove(self.random),
            Kind::Replace => return self.members.replace(self.random),
            Kind::ChangeJointly => return self.members.change_jointly(self.random),
            Kind::Crash => {
                Action::Crash { target: self.target(), power: PowerLoss::Whole, down: self.lasts() }
            }
            Kind::Kill => Action::Crash { target: self.target(), power: PowerLoss::None, down: self.lasts() },
            Kind::CrashAll => Action::CrashAll { down: self.lasts() },
            Kind::Pause => Action::Pause { target: self.target(), lasts: self.lasts() },
            Kind::Wipe => Action::Wipe { target: self.target(), down: self.lasts() },
            Kind::Restore => self.restore(),
            Kind::CopyDisk => {
                Action::CopyDisk { from: self.target(), to: self.follower(), down: self.lasts() }
            }
            Kind::SwapDisks => {
                let nodes = self.members_in_any_order()?;
                Action::SwapDisks { nodes: [nodes[0], nodes[1]], down: self.lasts() }
            }
            Kind::SlowDisk => {
                let sync = around(self.random, self.plan.nodes.election_timeout() / 10);
                Action::SlowDisk { target: self.target(), sync, lasts: self.lasts() }
            }
            Kind::StallDisk => Action::StallDisk { target: self.target(), lasts: self.lasts() },
            Kind::FillDisk => Action::FillDisk { target: self.target(), lasts: self.lasts() },
            Kind::NoDescriptors => Action::NoDescriptors { target: self.target(), lasts: self.lasts() },
            Kind::SlowMachine => {
                let batch = around(self.random, self.plan.nodes.election_timeout() / 10);
                Action::SlowMachine { target: self.target(), batch, lasts: self.lasts() }
            }
            Kind::FailSync => Action::FailSync { target: self.target(), down: self.lasts() },
            Kind::FlipBit => {
                Action::FlipBit { target: self.target(), choice: self.random.number(), down: self.lasts() }
            }
            Kind::Transfer => Action::Transfer { to: self.follower(), inbound_cut: self.inbound_cut() },
            Kind::Campaign => Action::Campaign { target: self.follower() },
            Kind::FailAfterChange => self.fail_after_change(),
            Kind::Upgrade => Action::Upgrade { target: self.target() },
        };
        Some(action)
    }

    /// Returns for how long the old leader receives no messages after a transfer. After every third transfer, this is
    /// some election timeouts.
    fn inbound_cut(&mut self) -> Duration {
        if self.random.per_mille(333) {
            (self.plan.nodes.election_timeout() * 3).min(LASTS_MAX)
        } else {
            Duration::ZERO
        }
    }

    /// Returns the action that must follow another one to make it useful.
    fn what_follows(&mut self, planned: &Planned) -> Option<Planned> {
        let Planned { at, action, .. } = planned;
        if let Action::FailAfterChange { .. } = action {
            // This is the change after which the node will fail.
            return self.change().map(|action| Planned::new(*at, action));
        }
        if let Action::Restore { target, down } = action
            && self.random.per_mille(600)
        {
            // By then a leader may have told the node that entries are missing. After another restart, the node must
            // still know it.
            let timeout = self.plan.nodes.election_timeout();
            let at = *at + *down + self.random.duration(Duration::ZERO, timeout * 3);
            let down = self.random.duration(Duration::ZERO, timeout);
            let kill = Action::Crash { target: *target, power: PowerLoss::None, down };
            let action = if self.random.per_mille(500) { Action::CrashAll { down } } else { kill };
            return (at <= self.plan.fault_phase).then_some(Planned::new(at, action));
        }
        None
    }

    /// Draws a change of membership of any kind.
    fn change(&mut self) -> Option<Action> {
        match self.random.below(5) {
            0 => self.members.add_voter(self.random),
            1 => self.members.remove(self.random),
            2 => self.members.change_jointly(self.random),
            _ => self.members.replace(self.random),
        }
    }

    /// Draws a node failure that lasts so long that the other nodes have to continue without it.
    fn fail_after_change(&mut self) -> Action {
        let power = if self.random.per_mille(500) { PowerLoss::Whole } else { PowerLoss::None };
        let timeout = self.plan.nodes.election_timeout();
        let down = self.random.duration(timeout * 10, timeout * 80).min(self.plan.fault_phase);
        Action::FailAfterChange { power, down }
    }

    /// Draws a firewall. Many last only for a moment, so that the messages of the leader race with the election.
    fn firewall(&mut self) -> Option<Action> {
        let peer = Some(self.members_in_any_order()?[0]).filter(|_| self.random.per_mille(300));
        let target = if self.random.per_mille(700) { Target::Leader } else { self.follower() };
        let lasts = if self.random.per_mille(400) {
            Duration::from_micros(u64::try_from(self.lasts().as_micros() / 50).ok()?)
        } else {
            self.lasts()
        };
        Some(Action::Firewall { target, peer, lasts })
    }

    fn non_member(&mut self) -> Action {
        let claims = [
            Claim::Vote,
            Claim::PreVote,
            Claim::Heartbeat,
            Claim::Append,
            Claim::Answer,
            Claim::Grant,
            Claim::Acknowledgement,
        ];
        let claim = claims[self.random.index(claims.len())];
        let ahead = match self.random.below(4) {
            0 | 1 => self.random.below(4),
            2 => 1 << self.random.below(64),
            // The last term, one after it, and one that is far from both.
            _ => [Term::LAST.0, u64::MAX, u64::MAX / 2][self.random.index(3)],
        };
        Action::StrayMessage { from: self.members.non_member(self.random), to: self.target(), claim, ahead }
    }

    /// Draws the restoration of a disk. There must be a backup first.
    fn restore(&mut self) -> Action {
        if !std::mem::replace(&mut self.has_copies, true) || self.random.per_mille(200) {
            return Action::BackUp;
        }
        let members = self.members.all();
        let target = self.random.pick(&members).map_or(Target::Follower, |node| Target::Node(*node));
        Action::Restore { target, down: self.lasts() }
    }

    fn isolate(&mut self, direction: Direction) -> Option<Action> {
        let action = Action::Isolate { target: self.target(), direction, lasts: self.lasts() };
        (self.members.all().len() > 1).then_some(action)
    }

    fn partition(&mut self) -> Option<Action> {
        let mut side = self.members_in_any_order()?;
        side.truncate(1 + self.random.index(side.len() - 1));
        side.sort_unstable();
        Some(Action::Partition { side, lasts: self.lasts() })
    }

    fn cut(&mut self) -> Option<Action> {
        let ends = self.members_in_any_order()?;
        Some(Action::Cut { from: ends[0], to: ends[1], lasts: self.lasts() })
    }

    fn swizzle(&mut self) -> Option<Action> {
        let (go, back) = (self.members_in_any_order()?, self.members_in_any_order()?);
        let step = around(self.random, self.plan.nodes.election_timeout() / 2);
        Some(Action::Swizzle { go, back, step })
    }

    fn clock_jump(&mut self, at: Duration) -> Option<Action> {
        if self.jumped.is_some_and(|jumped| at < jumped + self.clocks.jumps_apart) {
            return None;
        }
        self.jumped = Some(at);
        let by = around(self.random, self.plan.nodes.election_timeout() / 2);
        Some(Action::ClockJump { target: self.target(), by })
    }

    /// Returns the length of a fault: usually about an election timeout, sometimes a large part of the fault phase.
    fn lasts(&mut self) -> Duration {
        let is_long = self.random.per_mille(100);
        let usual = self.plan.nodes.election_timeout() * if is_long { 4 } else { 1 };
        around(self.random, usual).min(LASTS_MAX)
    }

    fn target(&mut self) -> Target {
        if self.random.per_mille(400) { Target::Leader } else { self.follower() }
    }

    fn follower(&mut self) -> Target {
        let members = self.members.all();
        match self.random.pick(&members) {
            Some(node) if self.random.per_mille(600) => Target::Node(*node),
            _ => Target::Follower,
        }
    }

    /// Returns all members in random order, if there are at least two.
    fn members_in_any_order(&mut self) -> Option<Vec<NodeId>> {
        let mut all = self.members.all();
        (1..all.len()).rev().for_each(|last| all.swap(last, self.random.index(last + 1)));
        (all.len() > 1).then_some(all)
    }

    /// Returns conditions of the network that are worse than usual in some way.
    fn conditions(&mut self) -> NetworkConditions {
        let usual = &self.plan.network;
        let chances: [u32; 4] =
            std::array::from_fn(|_| if self.random.per_mille(400) { 10 << self.random.below(6) } else { 0 });
        let [lost, doubled, overtaken, corrupted] = chances;
        let delay_max = usual.delay_max * (1 << self.random.below(6));
        let bandwidth = usual.bandwidth.map(|usual| usual >> self.random.below(3));
        let corrupted = corrupted / 4;
        NetworkConditions {
            delay_min: usual.delay_min,
            delay_max,
            lost,
            doubled,
            overtaken,
            corrupted,
            bandwidth,
        }
    }
}
