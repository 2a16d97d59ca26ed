//! Configures and runs simulations.

use std::{iter, time::Duration};

use super::{
    failure::Failure,
    parallel::{Job, Progress, number_from_environment, run_all},
    plan::{Faults, Plan, Profile, broken_assumptions, check_size, draw_for_workload},
    runner,
    summary::CheckSummary,
    trace::Report,
    typed::Typed,
    violation::{Violation, fail},
    workload::contract::ContractCheck,
};

/// The environment variable that makes [`Simulation::check`] run only one seed.
const SEED: &str = "QUORATE_SEED";
/// The environment variable that sets how many seeds [`Simulation::check`] runs.
const SEEDS: &str = "QUORATE_SEEDS";

/// A simulated cluster with your own state machine and clients.
///
/// The seed determines all randomness: the fault schedule, all latencies, and client behavior. Two runs with
/// the same seed are identical, provided that the workload and its state machine are
/// [deterministic](quorate::node::StateMachine).
#[derive(Clone, Debug)]
#[must_use = "a simulation does nothing until it is run"]
pub struct Simulation {
    seed: u64,
    nodes: Option<u64>,
    profile: Profile,
    faults: Faults,
    fault_phase: Option<Duration>,
    clients: Option<usize>,
    groups: Option<usize>,
    restores: bool,
    extreme_arguments: bool,
    plan: Option<Plan>,
}

impl Simulation {
    /// Creates a simulation with this seed and the [`Mixed`](Profile::Mixed) profile.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes: None,
            profile: Profile::Mixed,
            faults: Faults::default(),
            fault_phase: None,
            clients: None,
            groups: None,
            restores: false,
            extreme_arguments: false,
            plan: None,
        }
    }

    /// Sets the initial cluster size. By default, it depends on the profile and the seed.
    pub fn nodes(mut self, nodes: u64) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// Sets the profile. The default, [`Mixed`](Profile::Mixed), only generates faults and leadership
    /// transfers. The other profiles exercise more of the library and take longer.
    pub fn profile(mut self, profile: Profile) -> Self {
        self.profile = profile;
        self
    }

    /// Sets which fault categories are injected. The default is all faults under which the guarantees hold.
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the length of the phase in which faults are injected. The default is 8 to 20 s, depending on the
    /// seed. A shorter phase drops the later faults. A longer one adds neither faults nor requests, so run
    /// more seeds instead.
    pub fn fault_phase(mut self, fault_phase: Duration) -> Self {
        self.fault_phase = Some(fault_phase);
        self
    }

    /// Sets the number of clients per group.
    pub fn clients(mut self, clients: usize) -> Self {
        self.clients = Some(clients);
        self
    }

    /// Sets the number of additional Raft groups. They are placed on all initial members and exist for the
    /// whole run, in every profile. By default, the profile and the seed determine whether there are
    /// additional groups, and those may be created and removed during the fault phase.
    ///
    /// [`for_another_group`](crate::typed::TypedWorkload::for_another_group) creates the workload for each
    /// additional group. Workloads can share state through an `Rc`.
    pub fn groups(mut self, groups: usize) -> Self {
        self.groups = Some(groups);
        self
    }

    /// Takes a backup under load and restores it shortly afterward. The workload [is
    /// notified](crate::typed::TypedWorkload::on_restore) that acknowledged commands may be lost.
    pub fn restores(mut self) -> Self {
        self.restores = true;
        self
    }

    /// Also tests some of a [typed](crate::typed) workload's commands with extreme arguments: numbers at the
    /// limits of their types, and empty or unusual strings and lists. A panic is a violation, because such a
    /// command would halt all replicas. The mutated commands are applied to a copy of the state machine, so
    /// they do not affect the workload. Usually only one field is mutated, so that any IDs in the command
    /// stay valid.
    pub fn extreme_arguments(mut self) -> Self {
        self.extreme_arguments = true;
        self
    }

    /// Uses this plan and ignores all other settings. The plan can come from a failure or be written by hand.
    pub fn plan(mut self, plan: Plan) -> Self {
        self.plan = Some(plan);
        self
    }

    /// Returns the plan that will be executed.
    #[must_use]
    pub fn to_plan(&self) -> Plan {
        if let Some(plan) = &self.plan {
            return plan.clone();
        }
        let mut plan = draw_for_workload(self.profile, self.seed, self.nodes);
        self.faults.restrict(&mut plan);
        if let Some(fault_phase) = self.fault_phase {
            plan.fault_phase = fault_phase;
            plan.actions.retain(|planned| planned.at < fault_phase);
        }
        if let Some(clients) = self.clients {
            plan.clients.count = clients;
        }
        if let Some(groups) = self.groups {
            plan.set_groups(groups);
        }
        if self.restores {
            plan.add_restore();
        }
        plan.clients.extreme_arguments = self.extreme_arguments;
        plan
    }

    /// Runs the simulation. On a violation, shrinks the plan by rerunning it, with a new workload for each
    /// run.
    ///
    /// # Errors
    /// Returns a [`Failure`] if a Raft or workload guarantee is violated.
    ///
    /// # Panics
    /// Panics if the plan is invalid, for example because its fault phase lasts for days.
    #[track_caller]
    pub fn try_run(&self, workload: impl Fn() -> Typed) -> Result<Report, Box<Failure>> {
        let plan = self.to_valid_plan();
        let job = Job::wait();
        let report = run(plan.clone(), workload(), false);
        drop(job);
        match report.violation {
            Some(violation) => Err(explain(plan, violation, &workload)),
            None => Ok(report),
        }
    }

    /// Like [`try_run`](Self::try_run), but panics on failure, for use in tests.
    ///
    /// # Panics
    /// Panics if the plan is invalid or a guarantee is violated. For a violation, the message names the
    /// guarantee, and shows the smallest failing plan and how to reproduce it.
    #[track_caller]
    pub fn run(&self, workload: impl Fn() -> Typed) -> Report {
        or_fail(self.try_run(workload))
    }

    /// Runs one simulation per seed, each with its own workload. Shows progress if stderr is a terminal.
    ///
    /// Simulations run in parallel, with a process-wide limit of `QUORATE_JOBS` (by default, the number of
    /// cores). Each workload is created on the thread that runs it, so it need not be `Send`. Only the first
    /// failing seed is reported, so the result does not depend on the parallelism.
    ///
    /// Two environment variables override the seeds. `QUORATE_SEED=7` runs only seed 7, to reproduce a
    /// failure. `QUORATE_SEEDS=1000` runs 1000 consecutive seeds, starting at `QUORATE_SEED` or the first of
    /// `seeds`. The same test can thus be quick during development and thorough in a nightly run.
    ///
    /// # Panics
    /// Panics like [`run`](Self::run), and also if one of these variables is not a number.
    #[track_caller]
    pub fn check(
        seeds: impl IntoIterator<Item = u64>,
        settings: impl Fn(Self) -> Self,
        workload: impl Fn() -> Typed + Sync,
    ) -> CheckSummary {
        or_fail(Self::try_check(seeds, settings, workload))
    }

    /// Like [`check`](Self::check), but returns the failure instead of panicking.
    ///
    /// # Errors
    /// Returns the [`Failure`] of the first seed that causes a violation.
    ///
    /// # Panics
    /// Panics if a plan is invalid, or if `QUORATE_SEED` or `QUORATE_SEEDS` is not a number.
    #[track_caller]
    pub fn try_check(
        seeds: impl IntoIterator<Item = u64>,
        settings: impl Fn(Self) -> Self,
        workload: impl Fn() -> Typed + Sync,
    ) -> Result<CheckSummary, Box<Failure>> {
        let seeds = selected(seeds, number_from_environment(SEED), number_from_environment(SEEDS));
        match run_all(seeds.map(|seed| settings(Self::new(seed)).to_valid_plan()), &workload) {
            Ok(checked) => Ok(checked),
            Err(failed) => {
                let (plan, violation) = *failed;
                Err(explain(plan, violation, &workload))
            }
        }
    }

    /// Returns the first seed that causes a violation, along with the violation. Use this to verify that the
    /// simulation detects a planted bug. It skips shrinking, so it is much faster than
    /// [`try_check`](Self::try_check). It ignores `QUORATE_SEED` and `QUORATE_SEEDS`, because other seeds may
    /// miss the bug.
    ///
    /// # Panics
    /// Panics if a plan is invalid.
    #[track_caller]
    pub fn first_violation(
        seeds: impl IntoIterator<Item = u64>,
        settings: impl Fn(Self) -> Self,
        workload: impl Fn() -> Typed + Sync,
    ) -> Option<(u64, Violation)> {
        let plans = seeds.into_iter().map(|seed| settings(Self::new(seed)).to_valid_plan());
        let (plan, violation) = *run_all(plans, &workload).err()?;
        Some((plan.seed, violation))
    }

    #[track_caller]
    fn to_valid_plan(&self) -> Plan {
        // Check the sizes first, because the plan is generated from them.
        let valid = check_size(self.nodes, self.groups).and_then(|()| {
            let plan = self.to_plan();
            plan.validate()?;
            Ok(plan)
        });
        match valid {
            Ok(plan) => plan,
            Err(error) => fail(&format!("invalid simulation plan: {error}")),
        }
    }
}

/// Shrinks a failing plan, and writes the result and its trace to disk.
fn explain(plan: Plan, violation: Violation, workload: &impl Fn() -> Typed) -> Box<Failure> {
    let _job = Job::wait();
    let progress = Progress::new();
    progress.show(&format!("seed {} failed; shrinking the plan", plan.seed));
    let is_contract = violation.guarantee == Violation::DATABASE_CONTRACT;
    let contract = if is_contract { ContractCheck::Always } else { ContractCheck::Never };
    let again = |plan: &Plan, keeps_records| runner::run(plan.clone(), workload(), keeps_records, contract);
    let mut failure = Failure::explain(plan, violation, &again);
    failure.broken_assumptions = broken_assumptions(&failure.plan);
    Box::new(failure.keep())
}

/// Unwraps the result, or fails the test at the caller's location. `unwrap_or_else` would report a location in
/// this file, because closures do not track their caller.
#[track_caller]
fn or_fail<T>(result: Result<T, Box<Failure>>) -> T {
    match result {
        Ok(value) => value,
        Err(failure) => fail(&failure.to_string()),
    }
}

/// Returns `count` consecutive seeds starting at `from`, which defaults to the first of `seeds`. Returns
/// `seeds` if neither is set.
fn selected<'a>(
    seeds: impl IntoIterator<Item = u64> + 'a,
    from: Option<u64>,
    count: Option<u64>,
) -> Box<dyn Iterator<Item = u64> + 'a> {
    let mut seeds = seeds.into_iter();
    if from.is_none() && count.is_none() {
        return Box::new(seeds);
    }
    let Some(first) = from.or_else(|| seeds.next()) else { return Box::new(iter::empty()) };
    let last = first.saturating_add(count.unwrap_or(1).saturating_sub(1));
    Box::new(first..=last)
}

/// Executes a plan. A panic in the workload or its state machine violates the guarantee
/// [`Violation::NO_PANIC`].
#[must_use]
pub fn run(plan: Plan, workload: Typed, keeps_records: bool) -> Report {
    runner::run(plan, workload, keeps_records, ContractCheck::Always)
}

#[cfg(test)]
mod tests {
    use std::{
        collections::HashMap,
        sync::atomic::{AtomicBool, Ordering},
    };

    use quorate::Replicated;

    use super::*;
    use crate::{
        Random,
        plan::{GroupSettings, NodeSettings},
        typed::{SimulatedClient, TaskResult, TypedWorkload, typed},
    };

    #[derive(Clone, serde::Serialize, serde::Deserialize)]
    struct Sum(u64);

    impl Replicated for Sum {
        type Command = u64;
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, more: u64) {
            self.0 += more;
        }

        fn query(&self, (): ()) {}
    }

    /// A workload that adds random numbers to a `Sum`. The wrapped function checks each replica's sum.
    struct Adding(fn(u64) -> Result<(), String>);

    impl TypedWorkload for Adding {
        type State = Sum;

        fn state(&self) -> Sum {
            Sum(0)
        }

        fn run_client(&self, client: &SimulatedClient<Sum>, random: &mut Random) -> TaskResult {
            Ok(client.call(1 + random.below(100))?)
        }

        fn check(&self, sum: &Sum) -> Result<(), String> {
            self.0(sum.0)
        }
    }

    fn bounded<const MOST: u64>() -> Typed {
        typed(Adding(|sum| if sum <= MOST { Ok(()) } else { Err(format!("{sum} is more than {MOST}")) }))
    }

    fn short(simulation: Simulation) -> Simulation {
        simulation.nodes(1).clients(1).faults(Faults::none()).fault_phase(Duration::from_secs(1))
    }

    #[test]
    fn invariant_violation_is_reported_with_a_replay_command() {
        let failure = short(Simulation::new(3)).try_run(bounded::<100>).expect_err("the sum grows");
        assert_eq!(failure.violation.guarantee, "the workload's invariant");
        let text = failure.to_string();
        assert!(text.contains("is more than 100"), "{text}");
        assert!(text.contains("QUORATE_SEED=3 cargo test -p quorate-simulator simulation::"), "{text}");
        assert!(!failure.report.trace.records().is_empty());
        assert!(failure.is_repeatable && !text.contains("not exactly reproducible"), "{text}");
        for words in
            ["client 0 calls ", "the failing step, on n1: the command ", "`state` was ", "no fault is needed"]
        {
            assert!(text.contains(words), "{words} is missing: {text}");
        }
    }

    #[test]
    fn workload_panic_is_a_violation_with_its_location() {
        let bounded = Adding(|sum| {
            assert!(sum <= 100, "{sum} is too much");
            Ok(())
        });
        let violation = run(short(Simulation::new(3)).to_plan(), typed(bounded), false).violation.unwrap();
        assert_eq!(violation.guarantee, Violation::NO_PANIC);
        let message = &violation.message;
        assert!(message.contains("is too much, at ") && message.contains("simulation.rs:"), "{message}");
    }

    #[test]
    fn check_counts_passing_seeds_and_stops_at_first_failure() {
        let checked = Simulation::check(1..=5, short, bounded::<{ u64::MAX }>);
        assert_eq!(checked.seeds, 5);
        assert!(checked.requests > 0 && checked.simulated >= Duration::from_secs(5), "{checked}");

        // With a bound of 0, any applied command violates the invariant.
        let failure = Simulation::try_check(7..=9, short, bounded::<0>).expect_err("the sum grows");
        assert_eq!(failure.original.seed, 7);
    }

    #[test]
    fn first_failing_seed_is_reported_regardless_of_timing() {
        let late_and_early = |simulation: Simulation| {
            let mut plan = short(simulation).fault_phase(Duration::from_secs(10)).to_plan();
            plan.clients.pause = Duration::from_millis(if plan.seed == 1 { 500 } else { 1 });
            Simulation::new(plan.seed).plan(plan)
        };
        let found = Simulation::first_violation(1..=4, late_and_early, bounded::<2_000>);
        assert_eq!(found.map(|(seed, _)| seed), Some(1));
    }

    #[test]
    fn environment_overrides_seed_selection() {
        let runs = |only, count| selected([3, 4, 9], only, count).collect::<Vec<_>>();
        assert_eq!(runs(None, None), [3, 4, 9]);
        assert_eq!(runs(None, Some(5)), [3, 4, 5, 6, 7]);
        assert_eq!(runs(None, Some(1)), [3]);
        assert_eq!((runs(Some(8), None), runs(Some(8), Some(2))), (vec![8], vec![8, 9]));
        assert_eq!(selected([], None, Some(5)).next(), None);
    }

    #[test]
    fn nondeterministic_workload_is_reported() {
        static HAS_FAILED: AtomicBool = AtomicBool::new(false);
        let moody =
            |_| if HAS_FAILED.swap(true, Ordering::Relaxed) { Ok(()) } else { Err("just so".to_owned()) };
        let failure = short(Simulation::new(3)).try_run(|| typed(Adding(moody))).expect_err("it fails once");
        assert_eq!(failure.violation.guarantee, Violation::DETERMINISM);
        assert!(failure.violation.message.contains("just so"), "{failure}");
        let text = failure.to_string();
        assert!(text.contains("not exactly reproducible") && text.contains("`SystemTime`"), "{text}");
        assert_eq!(failure.runs, 0, "an unreproducible failure must not be shrunk");
    }

    #[test]
    #[should_panic(expected = "invalid simulation plan: ")]
    fn invalid_plan_is_rejected() {
        Simulation::new(1).fault_phase(Duration::from_secs(1_000_000)).run(bounded::<0>);
    }

    #[test]
    #[should_panic(expected = "nodes is 0")]
    fn cluster_without_nodes_is_rejected() {
        Simulation::new(1).nodes(0).run(bounded::<0>);
    }

    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Tally<const REPLY_DEPENDS_ON_ORDER: bool> {
        counts: HashMap<u64, u64>,
    }

    impl<const REPLY_DEPENDS_ON_ORDER: bool> Replicated for Tally<REPLY_DEPENDS_ON_ORDER> {
        type Command = u64;
        type Reply = Option<u64>;
        type Query = ();
        type Answer = ();

        fn apply(&mut self, key: u64) -> Option<u64> {
            *self.counts.entry(key).or_default() += 1;
            if REPLY_DEPENDS_ON_ORDER { self.counts.keys().next().copied() } else { None }
        }

        fn query(&self, (): ()) {}
    }

    impl<const REPLY_DEPENDS_ON_ORDER: bool> TypedWorkload for Tally<REPLY_DEPENDS_ON_ORDER> {
        type State = Self;

        fn state(&self) -> Self {
            Self::default()
        }

        fn run_client(&self, client: &SimulatedClient<Self>, random: &mut Random) -> TaskResult {
            client.call(random.below(100))?;
            Ok(())
        }
    }

    #[test]
    fn hash_map_state_passes_unless_a_reply_depends_on_its_order() {
        let mut plan = short(Simulation::new(3)).nodes(3).fault_phase(Duration::from_secs(5)).to_plan();
        plan.nodes = NodeSettings { compact_after_bytes: 500, ..NodeSettings::default() };
        assert_eq!(run(plan.clone(), typed(Tally::<false>::default()), false).violation, None);
        let violation = run(plan, typed(Tally::<true>::default()), false).violation.unwrap();
        assert!(violation.message.contains("only on the state and the command"), "{violation}");
    }

    #[test]
    fn disabled_faults_are_removed_from_the_plan() {
        let plans = |faults| (1..=20).map(move |seed| Simulation::new(seed).faults(faults).to_plan());
        assert!(plans(Faults::none()).all(|plan| plan.actions.is_empty() && plan.network.lost == 0));
        assert!(plans(Faults::none()).all(|plan| plan.clients.lost == 0));
        let network = Faults { network: true, ..Faults::none() };
        assert!(plans(network).any(|plan| !plan.actions.is_empty()));
        assert!(plans(network).any(|plan| plan.network.lost > 0));
        let drawn = plans(Faults::all()).map(|plan| plan.network);
        assert!(drawn.eq(plans(network).map(|plan| plan.network)));
    }

    #[test]
    fn requested_groups_are_kept_in_every_profile() {
        for profile in Profile::ALL {
            for seed in 1..=20 {
                let plan = Simulation::new(seed).profile(*profile).groups(2).clients(3).to_plan();
                assert_eq!(plan.validate(), Ok(()));
                let is_whole = |group: &GroupSettings| group.voters.len() as u64 == plan.voters;
                assert!(plan.groups.len() == 2 && plan.groups.iter().all(is_whole));
            }
        }
    }

    #[test]
    fn builder_settings_appear_in_the_plan() {
        let plan = Simulation::new(1).clients(2).nodes(5).fault_phase(Duration::from_secs(3)).to_plan();
        assert_eq!((plan.clients.count, plan.voters, plan.fault_phase), (2, 5, Duration::from_secs(3)));
        assert!(plan.actions.iter().all(|planned| planned.at < plan.fault_phase));
    }

    /// Guards against enabling the `arbitrary_precision` feature of `serde_json`. Cargo unifies features, so
    /// it would also affect users' own types: a number in an internally tagged enum could no longer be
    /// deserialized as `f64`.
    #[test]
    fn floats_in_internally_tagged_enums_deserialize() {
        #[derive(serde::Deserialize, PartialEq, Debug)]
        #[serde(tag = "kind")]
        enum Shape {
            Circle { radius: f64 },
        }
        let circle: Shape = serde_json::from_str(r#"{"kind":"Circle","radius":1.5}"#).unwrap();
        assert_eq!(circle, Shape::Circle { radius: 1.5 });
    }
}
