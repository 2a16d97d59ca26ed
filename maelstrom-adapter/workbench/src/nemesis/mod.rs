//! The nemesis schedules faults. The `run` module injects them.
//!
//! Faults are either [overlapping](FaultMode::Overlapping), which finds more bugs, or
//! [sequential](FaultMode::Sequential), which keeps the cluster available most of the time. A schedule alternates
//! between injecting and healing a fault. In overlapping mode, each fault kind has its own schedule, and
//! kills have two, so a node can be killed while another is down. In sequential mode, all kinds share one
//! schedule.
//!
//! To add a fault kind, add variants to [`FaultKind`] and [`Fault`], add an arm to `Fault::draw`, and
//! implement injection and healing in the `run` module.

pub(crate) mod partition;

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use rand_pcg::Pcg64Mcg;

use crate::{cluster::node_names::Names, nemesis::partition::Shape, options::FaultKind};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Cuts the given directed `(from, to)` links.
    Partition { links: Vec<(usize, usize)>, description: String },
    /// Pauses the given nodes.
    Pause { nodes: Vec<usize> },
    /// Kills the given nodes. They are restarted when the fault heals.
    Kill { nodes: Vec<usize> },
}

impl Fault {
    /// Generates a random fault. `alive` lists the running nodes and must not be empty.
    fn draw(kind: FaultKind, names: &Names, mut alive: Vec<usize>, random: &mut Pcg64Mcg) -> Self {
        let node_count = names.count();
        match kind {
            FaultKind::Partition => {
                let (links, description) = Shape::draw(node_count, random).cut(names, random);
                Self::Partition { links, description }
            }
            FaultKind::Pause => {
                let mut nodes: Vec<usize> = (0..node_count).collect();
                nodes.shuffle(random);
                // Usually pause a minority. Occasionally pause up to all nodes, which makes the cluster
                // unavailable.
                let most = if random.random_bool(0.75) { (node_count - 1) / 2 } else { node_count };
                nodes.truncate(random.random_range(1..=most.max(1)));
                Self::Pause { nodes }
            }
            FaultKind::Kill => {
                // Kill one node (the cluster stays available), a majority (it becomes unavailable) or all
                // nodes (only on-disk data survives).
                let count = [1, 1, node_count / 2 + 1, node_count][random.random_range(0..4)];
                alive.shuffle(random);
                alive.truncate(count);
                Self::Kill { nodes: alive }
            }
        }
    }

    /// Returns whether the fault leaves fewer than a majority of the nodes running.
    fn stops_all(&self, node_count: usize) -> bool {
        match self {
            Self::Partition { .. } => false,
            Self::Pause { nodes } | Self::Kill { nodes } => 2 * nodes.len() >= node_count,
        }
    }

    pub(crate) fn kind(&self) -> FaultKind {
        match self {
            Self::Partition { .. } => FaultKind::Partition,
            Self::Pause { .. } => FaultKind::Pause,
            Self::Kill { .. } => FaultKind::Kill,
        }
    }

    pub(crate) fn describe(&self, names: &Names) -> String {
        match self {
            Self::Partition { description, .. } => format!("partition: {description}"),
            Self::Pause { nodes } => format!("pause: {}", names.list(nodes)),
            Self::Kill { nodes } => format!("kill: {}", names.list(nodes)),
        }
    }
}

/// A nemesis action: injecting or healing a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Begin(Fault),
    End(Fault),
}

/// Whether faults may overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultMode {
    /// Each fault kind has an independent schedule.
    Overlapping,
    /// One fault at a time, rotating through the kinds. Faults that make the cluster unavailable are kept
    /// short.
    Sequential,
}

impl FaultMode {
    /// Returns the longest interval at which each of `kinds` fault kinds occurs within `window`, with at least half an
    /// interval left for the last. The factors are the longest delays of [`Nemesis::pause`].
    fn interval_max(self, kinds: usize, window: Duration) -> Duration {
        let earlier_faults = u32::try_from(kinds.saturating_sub(1)).unwrap_or(u32::MAX);
        let last_start = match self {
            Self::Overlapping => 1.5,
            Self::Sequential => 0.75 + (1.5 + 0.75) * f64::from(earlier_faults),
        };
        window.div_f64(last_start + 0.5)
    }
}

/// Decides when to inject and heal faults.
pub(crate) struct Nemesis {
    random: Pcg64Mcg,
    fault_mode: FaultMode,
    names: Names,
    interval: Duration,
    /// The time at which all faults heal and injection stops.
    end: Instant,
    schedules: Vec<Schedule>,
}

struct Schedule {
    /// The fault kinds to rotate through. The last element is next.
    kinds: Vec<FaultKind>,
    next: Instant,
    active_faults: Option<Fault>,
}

impl Nemesis {
    /// Creates a nemesis that injects faults of the given `kinds` between `start` and `end`. Shortens `interval` if a
    /// kind might otherwise be left out.
    pub(crate) fn new(
        kinds: &[FaultKind],
        fault_mode: FaultMode,
        names: Names,
        interval: Duration,
        (start, end): (Instant, Instant),
        random: Pcg64Mcg,
    ) -> Self {
        let mut kinds = kinds.to_vec();
        kinds.sort_unstable();
        kinds.dedup();
        let interval = interval.min(fault_mode.interval_max(kinds.len(), end - start));
        let mut nemesis = Self { random, fault_mode, names, interval, end, schedules: Vec::new() };
        let schedules: Vec<Vec<FaultKind>> = match fault_mode {
            FaultMode::Sequential if kinds.is_empty() => Vec::new(),
            FaultMode::Sequential => {
                kinds.shuffle(&mut nemesis.random);
                vec![kinds]
            }
            FaultMode::Overlapping => {
                let second = kinds.contains(&FaultKind::Kill).then_some(FaultKind::Kill);
                kinds.into_iter().chain(second).map(|kind| vec![kind]).collect()
            }
        };
        for kinds in schedules {
            let next = (start + nemesis.pause(None)).min(end);
            nemesis.schedules.push(Schedule { kinds, next, active_faults: None });
        }
        nemesis
    }

    /// Returns the delay from injecting or healing `fault` to the schedule's next step. For `None`, returns
    /// the delay until the next fault starts.
    // Deviation: Maelstrom picks a delay between zero and twice the interval. Our range has the same mean,
    // but a smaller maximum, so that a short run has faults.
    fn pause(&mut self, fault: Option<&Fault>) -> Duration {
        let is_short = fault.is_some_and(|fault| match self.fault_mode {
            // A short delay kills a node during startup, or restarts it before its peers notice that it was
            // down.
            FaultMode::Overlapping => fault.kind() == FaultKind::Kill && self.random.random_bool(0.25),
            FaultMode::Sequential => fault.stops_all(self.names.count()),
        });
        let intervals = match self.fault_mode {
            _ if is_short => 0.0..0.2,
            // Shorten the gaps between faults, or a short run would see only one or two.
            FaultMode::Sequential if fault.is_none() => 0.25..0.75,
            FaultMode::Sequential | FaultMode::Overlapping => 0.5..1.5,
        };
        self.interval.mul_f64(self.random.random_range(intervals))
    }

    /// Returns the mean interval between steps.
    pub(crate) const fn interval(&self) -> Duration {
        self.interval
    }

    /// Returns when the next step is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.schedules.iter().map(|schedule| schedule.next).min()
    }

    /// Returns the next step that is due at `now`.
    pub(crate) fn step(&mut self, now: Instant) -> Option<Step> {
        loop {
            // Process steps in scheduled order even when they are overdue, because the random sequence
            // depends on that order.
            let index = (0..self.schedules.len()).min_by_key(|index| self.schedules[*index].next)?;
            let due = self.schedules[index].next;
            if due > now {
                return None;
            }
            let alive = self.alive();
            let step = if let Some(fault) = self.schedules[index].active_faults.take() {
                Some(Step::End(fault))
            } else if due >= self.end {
                self.schedules.remove(index);
                continue;
            } else {
                self.schedules[index].kinds.rotate_right(1);
                let kind = self.schedules[index].kinds[0];
                let is_possible = kind != FaultKind::Kill || !alive.is_empty();
                is_possible.then(|| Step::Begin(Fault::draw(kind, &self.names, alive, &mut self.random)))
            };
            let pause = match &step {
                // Give paused or killed nodes time to catch up.
                Some(Step::End(_)) if self.fault_mode == FaultMode::Sequential => self.pause(None),
                Some(Step::Begin(fault) | Step::End(fault)) => self.pause(Some(fault)),
                None => self.pause(None),
            };
            let schedule = &mut self.schedules[index];
            schedule.next = (due + pause).min(self.end);
            if let Some(Step::Begin(fault)) = &step {
                schedule.active_faults = Some(fault.clone());
            }
            if step.is_some() {
                return step;
            }
        }
    }

    /// Returns the nodes that are not currently killed.
    fn alive(&self) -> Vec<usize> {
        let is_dead = |node: &usize| {
            self.schedules.iter().any(
                |schedule| matches!(&schedule.active_faults, Some(Fault::Kill { nodes }) if nodes.contains(node)),
            )
        };
        (0..self.names.count()).filter(|node| !is_dead(node)).collect()
    }

    /// Stops the nemesis and returns the faults that are still active.
    pub(crate) fn end_all(&mut self) -> Vec<Fault> {
        let schedules = std::mem::take(&mut self.schedules);
        schedules.into_iter().filter_map(|schedule| schedule.active_faults).collect()
    }

    /// Describes the current faults.
    pub(crate) fn active_faults(&self) -> String {
        let active_faults = self.schedules.iter().filter_map(|schedule| schedule.active_faults.as_ref());
        let faults: Vec<String> = active_faults.map(|fault| fault.describe(&self.names)).collect();
        if faults.is_empty() { "none".to_owned() } else { faults.join(", ") }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn nemesis(kinds: &[FaultKind], fault_mode: FaultMode, start: Instant, seed: u64) -> Nemesis {
        let span = (start, start + Duration::from_secs(60));
        let random = Pcg64Mcg::seed_from_u64(seed);
        Nemesis::new(kinds, fault_mode, Names::numbered(5), Duration::from_secs(5), span, random)
    }

    fn steps(kinds: &[FaultKind], seed: u64) -> Vec<(Duration, Step)> {
        steps_of(kinds, FaultMode::Overlapping, seed)
    }

    fn steps_of(kinds: &[FaultKind], fault_mode: FaultMode, seed: u64) -> Vec<(Duration, Step)> {
        let start = Instant::now();
        let mut nemesis = nemesis(kinds, fault_mode, start, seed);
        let mut steps = Vec::new();
        while let Some(due) = nemesis.next_due() {
            assert!(due <= nemesis.end);
            steps.extend(nemesis.step(due).map(|step| (due - start, step)));
        }
        assert_eq!(nemesis.end_all(), []);
        steps
    }

    #[test]
    fn each_fault_kind_alternates_and_heals() {
        for seed in 0..20 {
            let steps = steps(&[FaultKind::Partition, FaultKind::Pause], seed);
            for kind in [FaultKind::Partition, FaultKind::Pause] {
                let mut active_faults = None;
                let mut count = 0;
                for (_, step) in &steps {
                    match step {
                        Step::Begin(fault) if fault.kind() == kind => {
                            assert_eq!(active_faults.replace(fault.clone()), None);
                            count += 1;
                        }
                        Step::End(fault) if fault.kind() == kind => {
                            assert_eq!(active_faults.take().as_ref(), Some(fault));
                        }
                        Step::Begin(_) | Step::End(_) => {}
                    }
                }
                assert_eq!(active_faults, None);
                assert!(count >= 4, "{count} faults of {kind:?}");
            }
        }
    }

    #[test]
    fn overlapping_kills_hit_only_running_nodes_and_all_are_restarted() {
        let mut is_whole_cluster_hit = false;
        let mut is_second_kill_seen = false;
        for seed in 0..20 {
            let mut dead: Vec<usize> = Vec::new();
            for (_, step) in steps(&[FaultKind::Kill], seed) {
                match step {
                    Step::Begin(Fault::Kill { nodes }) => {
                        assert!(!nodes.is_empty() && nodes.iter().all(|node| !dead.contains(node)));
                        is_second_kill_seen |= !dead.is_empty();
                        is_whole_cluster_hit |= nodes.len() == 5;
                        dead.extend(nodes);
                    }
                    Step::End(Fault::Kill { nodes }) => {
                        assert!(nodes.iter().all(|node| dead.contains(node)));
                        dead.retain(|node| !nodes.contains(node));
                    }
                    Step::Begin(fault) | Step::End(fault) => panic!("unexpected fault {fault:?}"),
                }
            }
            assert_eq!(dead, [0; 0], "seed {seed}");
        }
        assert!(is_whole_cluster_hit && is_second_kill_seen);
    }

    #[test]
    fn fault_schedule_does_not_depend_on_polling_delay() {
        let kinds = [FaultKind::Kill, FaultKind::Partition];
        let at_once = steps(&kinds, 5).into_iter().map(|(_, step)| step).collect::<Vec<_>>();
        let start = Instant::now();
        let mut nemesis = nemesis(&kinds, FaultMode::Overlapping, start, 5);
        let end = nemesis.end;
        let late: Vec<Step> = std::iter::from_fn(|| nemesis.step(end)).collect();
        assert_eq!(late, at_once);
    }

    #[test]
    fn sequential_faults_do_not_overlap_and_outages_are_short() {
        let kinds = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
        let (mut outages, mut stopped) = (0, Duration::ZERO);
        for seed in 0..20 {
            let mut begun = None;
            let mut seen = Vec::new();
            for (time, step) in steps_of(&kinds, FaultMode::Sequential, seed) {
                match step {
                    Step::Begin(fault) => {
                        seen.push(fault.kind());
                        assert_eq!(begun.replace((time, fault)), None);
                    }
                    Step::End(fault) => {
                        let (since, of) = begun.take().unwrap();
                        assert_eq!(of, fault);
                        if fault.stops_all(5) {
                            outages += 1;
                            stopped += time - since;
                        }
                    }
                }
            }
            assert!(begun.is_none() && seen.len() >= 4);
            assert!(kinds.iter().all(|kind| seen[..3].contains(kind)), "{seen:?}");
        }
        assert!(outages > 10 && stopped < Duration::from_secs(outages), "{outages} in {stopped:?}");
    }

    #[test]
    fn short_run_gets_each_kind_of_fault() {
        let all = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
        for kinds in [&all[2..], &all[1..], &all] {
            for fault_mode in [FaultMode::Sequential, FaultMode::Overlapping] {
                for seed in 0..100 {
                    let start = Instant::now();
                    let span = (start, start + Duration::from_millis(2_500));
                    let random = Pcg64Mcg::seed_from_u64(seed);
                    let interval = Duration::from_secs(10);
                    let mut nemesis =
                        Nemesis::new(kinds, fault_mode, Names::numbered(5), interval, span, random);
                    let steps: Vec<_> = std::iter::from_fn(|| nemesis.step(span.1)).collect();
                    for kind in kinds {
                        let begins =
                            |step: &Step| matches!(step, Step::Begin(fault) if fault.kind() == *kind);
                        assert!(steps.iter().any(begins), "seed {seed}, {fault_mode:?}: {steps:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn faults_are_deterministic_per_seed() {
        let kinds = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
        assert_eq!(steps(&kinds, 3), steps(&kinds, 3));
        assert_ne!(steps(&kinds, 3), steps(&kinds, 4));
    }

    #[test]
    fn without_faults_the_nemesis_is_never_due() {
        assert_eq!(steps(&[], 1), []);
    }
}
