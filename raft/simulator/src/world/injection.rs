//! Begins and ends the faults of networks, processes, disks and clocks.

use std::time::Duration;

use quorate::NodeId;

use super::faults::{ActiveFaults, Fault, Links};
use crate::{
    counts::Count,
    disk::{self, Operation, SimulatedFileSystem},
    plan::{Action, Direction, Plan, PowerLoss, Target},
    random::Random,
    trace::What,
};

/// The step that ends an action.
pub(crate) const END: usize = 0;

/// After a power failure of all machines, they start within this time of each other.
const RESTART_SPREAD: Duration = Duration::from_millis(300);

/// The rate of a clock that has stopped, as its difference from the true rate in millionths.
const STOPPED: i32 = -1_000_000;

/// Whether an action could be executed, and the reason if not.
pub(crate) type Done = Result<(), &'static str>;

/// Machines that run bare nodes or whole servers. `at` is the position of a machine, and `number` that of an action in
/// the plan.
pub(crate) trait Cluster {
    fn plan(&self) -> &Plan;

    fn faults(&mut self) -> &mut ActiveFaults;

    /// Returns the ids by which the plan knows the machines, in the order of their positions.
    fn ids(&self) -> Vec<NodeId>;

    /// Returns the machine that an action affects now.
    fn target(&mut self, number: usize, target: Target) -> Result<usize, &'static str>;

    fn disk(&self, at: usize) -> SimulatedFileSystem;

    fn count(&mut self, count: Count);

    fn note(&mut self, node: Option<NodeId>, what: What);

    /// Lets [`Injector::step`] be called after some time.
    fn schedule(&mut self, number: usize, step: usize, after: Duration);

    /// Ends the process on a machine, and starts it again after `down`.
    fn restart(&mut self, at: usize, power: PowerLoss, down: Duration);

    /// Expects that the process ends by itself because its disk has failed. It is started again after `down`.
    fn expect_exit(&mut self, at: usize, down: Duration);

    fn jump_clock(&mut self, at: usize, by: Duration);

    /// Applies the effects of a fault that has begun, or undoes those of one that has ended. The
    /// [active faults](Self::faults) are up to date already.
    fn on_fault(&mut self, number: usize, fault: &Fault, has_begun: bool);

    /// Returns the random numbers of one action. They stay the same when other actions are removed from the plan.
    fn chance(&self, number: usize) -> Random {
        let at = self.plan().actions.get(number).map_or(0, |planned| planned.at.as_micros());
        Random::new(self.plan().seed ^ u64::try_from(at).unwrap_or_default().rotate_left(32), "actions")
    }
}

/// Injects faults into a cluster.
pub(crate) struct Injector<'a>(pub(crate) &'a mut dyn Cluster);

impl Injector<'_> {
    /// Begins an action. It must be one of those that need nothing but a [`Cluster`].
    #[expect(clippy::wildcard_enum_match_arm, reason = "the clusters execute all other actions themselves")]
    pub(crate) fn begin(&mut self, number: usize, action: &Action) -> Done {
        let cluster = &mut *self.0;
        let ids = cluster.ids();
        let mut find = |target: &Target| cluster.target(number, *target);
        let (fault, count, lasts) = match action {
            Action::Isolate { target, direction, lasts } => {
                let is_whole = *direction == Direction::Both;
                let count = if is_whole { Count::FaultIsolation } else { Count::FaultOneWay };
                (Fault::Cut(links_of(&ids, ids[find(target)?], *direction)), count, lasts)
            }
            Action::Partition { side, lasts } => (partition(&ids, side)?, Count::FaultPartition, lasts),
            Action::Cut { from, to, lasts } => (Fault::Cut(vec![(*from, *to)]), Count::FaultOneWay, lasts),
            Action::Firewall { target, peer, lasts } => {
                let mut links = links_of(&ids, ids[find(target)?], Direction::Both);
                links.retain(|(from, to)| peer.is_none_or(|peer| peer == *from || peer == *to));
                (Fault::Firewall(links), Count::FaultFirewall, lasts)
            }
            Action::DegradeNetwork { conditions, lasts } => {
                (Fault::DegradeNetwork(conditions.clone()), Count::FaultDegradedNetwork, lasts)
            }
            Action::HoldBack { target, lasts, late } => {
                (Fault::HoldBack(find(target)?, *late), Count::FaultHoldBack, lasts)
            }
            Action::Pause { target, lasts } => (Fault::Pause(find(target)?), Count::FaultPause, lasts),
            Action::SlowDisk { target, sync, lasts } => {
                (Fault::SlowDisk(find(target)?, *sync), Count::FaultSlowDisk, lasts)
            }
            Action::StallDisk { target, lasts } => {
                (Fault::StallDisk(find(target)?), Count::FaultStallDisk, lasts)
            }
            Action::FillDisk { target, lasts } => {
                (Fault::FullDisk(find(target)?), Count::FaultFullDisk, lasts)
            }
            Action::NoDescriptors { target, lasts } => {
                (Fault::NoDescriptors(find(target)?), Count::FaultNoDescriptors, lasts)
            }
            Action::SlowMachine { target, batch, lasts } => {
                (Fault::SlowStateMachine(find(target)?, *batch), Count::FaultSlowMachine, lasts)
            }
            Action::ClockRate { target, rate, lasts } => {
                (Fault::ClockRate(find(target)?, *rate), Count::FaultClockRate, lasts)
            }
            Action::ClockStop { target, lasts } => {
                (Fault::ClockRate(find(target)?, STOPPED), Count::FaultClockStop, lasts)
            }
            _ => return self.begin_without_duration(number, action),
        };
        self.0.count(count);
        self.begin_fault(number, &fault, *lasts);
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the clusters execute all other actions themselves")]
    fn begin_without_duration(&mut self, number: usize, action: &Action) -> Done {
        let cluster = &mut *self.0;
        match *action {
            Action::Swizzle { .. } => {
                cluster.count(Count::FaultSwizzle);
                cluster.faults().0.insert(number, Fault::Swizzle(Vec::new()));
                self.step(number, 1);
            }
            Action::Crash { target, power, down } => {
                let at = cluster.target(number, target)?;
                cluster.count(if power == PowerLoss::Whole { Count::FaultCrash } else { Count::FaultKill });
                cluster.restart(at, power, down);
            }
            Action::CrashAll { down } => {
                cluster.count(Count::FaultCrashAll);
                let mut chance = cluster.chance(number);
                for at in 0..cluster.ids().len() {
                    cluster.restart(
                        at,
                        PowerLoss::Whole,
                        down + chance.duration(Duration::ZERO, RESTART_SPREAD),
                    );
                }
            }
            Action::FailSync { target, down } => {
                let at = cluster.target(number, target)?;
                cluster.count(Count::FaultSync);
                cluster.disk(at).fail_next(Operation::SyncData, disk::Fault::Broken);
                cluster.expect_exit(at, down);
            }
            Action::ClockJump { target, by } => {
                let at = cluster.target(number, target)?;
                cluster.count(Count::FaultClockJump);
                cluster.jump_clock(at, by);
            }
            _ => return Err("this kind of cluster does not have this fault"),
        }
        Ok(())
    }

    /// Begins a fault that ends after the time `lasts`.
    pub(crate) fn begin_fault(&mut self, number: usize, fault: &Fault, lasts: Duration) {
        self.0.faults().0.insert(number, fault.clone());
        self.0.schedule(number, END, lasts);
        self.apply(number, fault, true);
    }

    /// Continues a fault with its next step, or ends it. Does nothing if it has ended already.
    pub(crate) fn step(&mut self, number: usize, step: usize) {
        if step != END {
            self.step_swizzle(number, step);
        } else if let Some(fault) = self.0.faults().0.remove(&number) {
            self.0.note(None, What::Action(format!("#{number} ends")));
            self.apply(number, &fault, false);
        }
    }

    /// Ends all faults that are active.
    pub(crate) fn end_all(&mut self) {
        while let Some(number) = self.0.faults().0.keys().next().copied() {
            self.step(number, END);
        }
    }

    fn apply(&mut self, number: usize, fault: &Fault, has_begun: bool) {
        let is_decisive = has_begun || !self.0.faults().contains(fault);
        if let Fault::FullDisk(at) = fault
            && is_decisive
        {
            let disk = self.0.disk(*at);
            disk.set_capacity(has_begun.then(|| disk.used_bytes()));
        }
        if let Fault::NoDescriptors(at) = fault
            && is_decisive
        {
            self.0.disk(*at).withhold_descriptors(has_begun);
        }
        self.0.on_fault(number, fault, has_begun);
    }

    /// Cuts off one more machine, or reconnects one. Steps are counted from 1.
    fn step_swizzle(&mut self, number: usize, step: usize) {
        let (ids, action) = (self.0.ids(), self.0.plan().actions[number].action.clone());
        let Action::Swizzle { go, back, step: interval } = action else { return };
        let Some(Fault::Swizzle(away)) = self.0.faults().0.get_mut(&number) else { return };
        let change = if let Some(id) = go.get(step - 1) {
            away.push((*id, links_of(&ids, *id, Direction::Both)));
            away.last().cloned()
        } else {
            let id = back.get(step - 1 - go.len());
            away.iter().position(|(gone, _)| Some(gone) == id).map(|place| away.remove(place))
        };
        if let Some((id, links)) = change {
            let is_cut = step <= go.len();
            self.0.on_fault(number, &Fault::Cut(links), is_cut);
            let text = if is_cut { "is cut off" } else { "is back" };
            self.0.note(Some(id), What::Action(format!("#{number} {text}")));
        }
        self.0.schedule(number, if step < go.len() + back.len() { step + 1 } else { END }, interval);
    }
}

/// Separates the machines in `side` from the others. Those that are created during the partition can reach both sides.
fn partition(ids: &[NodeId], side: &[NodeId]) -> Result<Fault, &'static str> {
    let (one, other): (Vec<_>, Vec<_>) = ids.iter().partition(|id| side.contains(id));
    if one.is_empty() || other.is_empty() {
        return Err("all nodes are in one part");
    }
    Ok(Fault::Cut(one.iter().flat_map(|a| other.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect()))
}

/// Returns the links between a machine and all others.
pub(crate) fn links_of(ids: &[NodeId], id: NodeId, direction: Direction) -> Links {
    let links = ids.iter().filter(|other| **other != id).flat_map(|other| {
        let inbound = (direction != Direction::Outbound).then_some((*other, id));
        inbound.into_iter().chain((direction != Direction::Inbound).then_some((id, *other)))
    });
    links.collect()
}
