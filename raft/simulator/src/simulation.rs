//! Runs simulations, from a seed to the report.

use std::{env, panic::panic_any, time::Duration};

use super::{
    counts::Counts,
    failure::Failure,
    faults::Faults,
    nodes::NodeCluster,
    panics,
    plan::{Plan, Profile},
    servers,
    summary::CheckSummary,
    trace::{Trace, What},
    violation::{BrokenGuarantee, Violation},
    workload::{AnyWorkload, Workload},
};

/// The environment variable that makes [`Simulation::check`] run only one seed.
const SEED: &str = "QUORATE_SEED";
/// The environment variable that sets how many seeds [`Simulation::check`] runs.
const SEEDS: &str = "QUORATE_SEEDS";

/// A simulated cluster with your own state machine and clients.
///
/// The seed decides everything that is random: the faults and their times, how long everything takes, and what clients
/// do. Two runs with the same seed are identical, provided that the workload and its state machine are
/// [deterministic](quorate::StateMachine).
#[derive(Clone, Debug)]
#[must_use = "it does nothing until it is run"]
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
    /// Creates the simulation for this seed, with the profile [`Mixed`](Profile::Mixed).
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes: None,
            profile: Profile::Mixed,
            faults: Faults::all(),
            fault_phase: None,
            clients: None,
            groups: None,
            restores: false,
            extreme_arguments: false,
            plan: None,
        }
    }

    /// Sets how many nodes create the cluster. By default, the profile and the seed decide.
    pub fn nodes(mut self, nodes: u64) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// Sets the kind of plan.
    pub fn profile(mut self, profile: Profile) -> Self {
        self.profile = profile;
        self
    }

    /// Sets which kinds of faults may happen.
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the length of the fault phase, in which faults happen. Faults that the plan has for a later time are left
    /// out.
    pub fn fault_phase(mut self, fault_phase: Duration) -> Self {
        self.fault_phase = Some(fault_phase);
        self
    }

    /// Sets the number of clients of each group.
    pub fn clients(mut self, clients: usize) -> Self {
        self.clients = Some(clients);
        self
    }

    /// Sets the number of further Raft groups besides the first one, on the machines of all initial members. They exist from
    /// the beginning to the end, with every profile. By default, the profile and the seed decide whether there are
    /// further groups, and these may be created and removed during the fault phase.
    ///
    /// [`Workload::for_another_group`] creates the workload of each further group. If these workloads need to know
    /// about each other, they can share an `Rc`.
    pub fn groups(mut self, groups: usize) -> Self {
        self.groups = Some(groups);
        self
    }

    /// Has operators take a backup under load, and restore it a little later. Only for [typed](crate::typed) workloads,
    /// which [are told](crate::typed::TypedWorkload::on_restore) that acknowledged commands may be lost.
    pub fn restores(mut self) -> Self {
        self.restores = true;
        self
    }

    /// Also tries some commands of a [typed](crate::typed) workload with extreme arguments: numbers at the limits of
    /// their types, and empty or odd texts and lists. A panic is a violation, because such a command would halt all
    /// replicas. They are applied to a copy of the state, so the workload sees nothing of them.
    pub fn extreme_arguments(mut self) -> Self {
        self.extreme_arguments = true;
        self
    }

    /// Executes this plan instead, and ignores all other settings. It may be the plan of a failure, or one that you
    /// have written.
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
        let mut plan = self.profile.draw(self.seed, self.nodes);
        self.faults.restrict(&mut plan);
        if let Some(fault_phase) = self.fault_phase {
            plan.fault_phase = fault_phase;
            plan.actions.retain(|planned| planned.at < fault_phase);
        }
        if let Some(clients) = self.clients {
            plan.set_clients(clients);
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

    /// Runs the simulation once. If it causes a violation, runs it some more times, each time with a clone of the
    /// workload, to find the smallest plan that causes it.
    ///
    /// # Errors
    /// Returns a [`Failure`] if a guarantee of Raft or of the workload is violated.
    ///
    /// # Panics
    /// Panics if the plan cannot be executed, for example because its fault phase lasts for days.
    #[track_caller]
    #[expect(
        clippy::needless_pass_by_value,
        reason = "a caller that runs it once does not have to borrow it"
    )]
    pub fn try_run<W: AnyWorkload + Clone>(&self, workload: W) -> Result<Report, Box<Failure>> {
        self.try_run_with(&|| workload.clone())
    }

    /// Does the same as [`try_run`](Self::try_run), for a test.
    ///
    /// # Panics
    /// Panics if a guarantee is violated. The message says which one, shows the smallest plan that causes it, and how
    /// to run it again. Also panics if the plan cannot be executed.
    #[track_caller]
    pub fn run<W: AnyWorkload + Clone>(&self, workload: W) -> Report {
        self.try_run(workload).unwrap_or_else(|failure| fail(&failure.to_string()))
    }

    /// Runs one simulation for each seed, each with its own workload.
    ///
    /// Two environment variables choose other seeds, without a change of the test. `QUORATE_SEED=7` runs only the seed
    /// 7, to repeat a failure. `QUORATE_SEEDS=1000` runs a thousand seeds, from the first of `seeds` on. So a test can
    /// be short while you work, and thorough at night.
    ///
    /// # Panics
    /// Panics like [`run`](Self::run), and also if one of these variables is not a number.
    #[track_caller]
    pub fn check<W: AnyWorkload>(
        seeds: impl IntoIterator<Item = u64>,
        settings: impl Fn(Self) -> Self,
        workload: impl Fn() -> W,
    ) -> CheckSummary {
        Self::try_check(seeds, settings, workload).unwrap_or_else(|failure| fail(&failure.to_string()))
    }

    /// Does the same as [`check`](Self::check), for a program.
    ///
    /// # Errors
    /// Returns the [`Failure`] of the first seed that causes a violation.
    ///
    /// # Panics
    /// Panics if a plan cannot be executed, or if `QUORATE_SEED` or `QUORATE_SEEDS` is not a number.
    #[track_caller]
    pub fn try_check<W: AnyWorkload>(
        seeds: impl IntoIterator<Item = u64>,
        settings: impl Fn(Self) -> Self,
        workload: impl Fn() -> W,
    ) -> Result<CheckSummary, Box<Failure>> {
        let mut checked = CheckSummary::default();
        for seed in selected(seeds, number_from_environment(SEED), number_from_environment(SEEDS)) {
            checked.add(&settings(Self::new(seed)).try_run_with(&workload)?);
        }
        Ok(checked)
    }

    /// Returns the first of these seeds that causes a violation, and the violation. Use this in a test that plants a
    /// bug, to show that the simulation finds it. It does not search for the smallest plan, and takes much less time
    /// than [`try_check`](Self::try_check).
    ///
    /// # Panics
    /// Panics if a plan cannot be executed, or if `QUORATE_SEED` is not a number.
    #[track_caller]
    pub fn first_violation<W: AnyWorkload>(
        seeds: impl IntoIterator<Item = u64>,
        settings: impl Fn(Self) -> Self,
        workload: impl Fn() -> W,
    ) -> Option<(u64, Violation)> {
        selected(seeds, number_from_environment(SEED), None).find_map(|seed| {
            let plan = settings(Self::new(seed)).to_valid_plan();
            Some((seed, run(plan, workload(), false).violation?))
        })
    }

    #[track_caller]
    fn to_valid_plan(&self) -> Plan {
        let plan = self.to_plan();
        if let Err(error) = plan.validate() {
            fail(&format!("this simulation cannot be run: {error}"));
        }
        plan
    }

    #[track_caller]
    fn try_run_with<W: AnyWorkload>(&self, workload: &dyn Fn() -> W) -> Result<Report, Box<Failure>> {
        let plan = self.to_valid_plan();
        let report = run(plan.clone(), workload(), false);
        match report.violation {
            None => Ok(report),
            Some(violation) => {
                let again = |plan: &Plan, keeps_records| run(plan.clone(), workload(), keeps_records);
                Err(Box::new(Failure::explain(plan, violation, &again).keep()))
            }
        }
    }
}

/// Returns the seed `only`, if it is given. Otherwise returns `count` seeds from the first of `seeds` on, or all `seeds`.
fn selected(
    seeds: impl IntoIterator<Item = u64>,
    only: Option<u64>,
    count: Option<u64>,
) -> impl Iterator<Item = u64> {
    let mut seeds = seeds.into_iter();
    let first = only.or_else(|| seeds.next());
    let last = match (only, count) {
        (None, Some(count)) => first.map(|first| first.saturating_add(count.saturating_sub(1))),
        _ => first,
    };
    let range = first.zip(last).map(|(first, last)| first..=last);
    let rest = (only.is_none() && count.is_none()).then_some(seeds);
    range.into_iter().flatten().chain(rest.into_iter().flatten())
}

/// Returns the number in an environment variable, if it is set.
#[track_caller]
fn number_from_environment(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    match text.parse() {
        Ok(number) => Some(number),
        Err(_) => fail(&format!("{name}={text} is not a number")),
    }
}

/// Fails a test.
#[track_caller]
#[expect(clippy::panic, reason = "a test fails by panicking")]
pub(super) fn fail(message: &str) -> ! {
    panic_any(message.to_owned())
}

/// The result of a simulation.
#[derive(Debug)]
pub struct Report {
    /// How much simulated time has passed.
    pub simulated: Duration,
    /// What happened, and how often.
    pub counts: Counts,
    /// How many requests clients have sent.
    pub requests: u64,
    /// What happened, in order, if a trace was recorded.
    pub trace: Trace,
    /// The violation, if there was one.
    pub violation: Option<Violation>,
}

/// Executes a plan. A panic in the workload or its state machine violates the guarantee [`Violation::NO_PANIC`].
///
/// A [typed](crate::typed) workload runs on whole servers with any plan. A plan for [whole servers](Plan::servers) ignores
/// any other workload.
#[must_use]
pub fn run<W: AnyWorkload>(plan: Plan, workload: W, keeps_records: bool) -> Report {
    workload.execute(plan, keeps_records)
}

/// Implements [`Workload::execute_on_nodes`].
pub(super) fn execute<W: Workload>(plan: Plan, workload: W, keeps_records: bool) -> Report {
    if plan.servers {
        return servers::run(plan, Vec::new(), keeps_records);
    }
    let mut cluster = NodeCluster::new(plan, workload, keeps_records);
    let end = panics::listen(|| cluster.run());
    let requests = cluster.requests();
    report(cluster, requests, end)
}

/// Creates the report of a cluster. `end` is the result of the simulation, or the message of its panic. `heard` is the
/// message of the first panic.
fn report<W: Workload>(
    mut cluster: NodeCluster<W>,
    requests: u64,
    (end, heard): (Result<Result<(), Violation>, String>, Option<String>),
) -> Report {
    let violation = match end {
        Ok(end) => end.err().map(|violation| with_descriptions(violation, heard)),
        Err(words) => {
            let violation = BrokenGuarantee::new(Violation::NO_PANIC, heard.unwrap_or(words)).seen(
                cluster.now,
                cluster.group.number,
                None,
            );
            cluster.record(None, What::Violation(violation.to_string()));
            Some(violation)
        }
    };
    Report { simulated: cluster.now, counts: cluster.counts, requests, trace: cluster.trace, violation }
}

/// Adds the location of a panic that the runtime has caught, because the runtime does not know it.
fn with_descriptions(violation: Violation, heard: Option<String>) -> Violation {
    match heard {
        Some(message) if violation.guarantee == Violation::NO_PANIC => Violation { message, ..violation },
        Some(_) | None => violation,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::{
        plan::{Action, GroupSettings},
        tests::{Adding, Sum},
    };

    /// Returns a workload that adds numbers until the sum is too large.
    fn bounded(most: u64) -> Adding {
        Adding::checked(
            move |Sum(sum)| {
                if *sum <= most { Ok(()) } else { Err(format!("{sum} is more than {most}")) }
            },
        )
    }

    #[test]
    fn a_broken_invariant_is_told_with_the_way_to_see_it_again() {
        let failure = Simulation::new(3).try_run(bounded(100)).expect_err("the sum grows");
        assert_eq!(failure.violation.guarantee, "the workload's invariant");
        let text = failure.to_string();
        assert!(text.contains("is more than 100"), "{text}");
        assert!(text.contains("QUORATE_SEED=3 cargo test simulation::"), "{text}");
        assert!(!failure.report.trace.records().is_empty());
    }

    #[test]
    fn a_panic_of_the_workload_breaks_a_promise_and_says_where() {
        let bounded = Adding::checked(|Sum(sum)| {
            assert!(*sum <= 100, "{sum} is too much");
            Ok(())
        });
        let failure = Simulation::new(3).try_run(bounded).expect_err("the sum grows");
        assert_eq!(failure.violation.guarantee, Violation::NO_PANIC);
        let message = &failure.violation.message;
        assert!(message.contains("is too much, at ") && message.contains("simulation.rs:"), "{message}");
    }

    #[test]
    fn a_check_stops_at_the_first_seed_that_fails_and_counts_the_others() {
        let short = |simulation: Simulation| simulation.fault_phase(Duration::from_secs(2));
        let checked = Simulation::check(1..=5, short, Adding::new);
        assert_eq!(checked.seeds, 5);
        assert!(checked.requests > 0 && checked.simulated >= Duration::from_secs(10), "{checked}");

        // Every applied command violates this.
        let failure = Simulation::try_check(7..=9, short, || bounded(0)).expect_err("the sum grows");
        assert_eq!(failure.original.seed, 7);
    }

    #[test]
    fn a_check_runs_the_seeds_of_the_test_or_those_that_are_asked_for() {
        let runs = |only, count| selected([3, 4, 9], only, count).collect::<Vec<_>>();
        assert_eq!(runs(None, None), [3, 4, 9]);
        assert_eq!(runs(None, Some(5)), [3, 4, 5, 6, 7]);
        assert_eq!(runs(None, Some(1)), [3]);
        assert_eq!(runs(Some(8), Some(5)), [8]);
        assert_eq!(selected([], None, Some(5)).next(), None);
    }

    #[test]
    fn a_workload_that_does_not_do_the_same_again_is_told_so() {
        let short = Simulation::new(3).fault_phase(Duration::from_secs(1));
        let has_found_fault = AtomicBool::new(false);
        let moody = Adding::checked(move |_| {
            if has_found_fault.swap(true, Ordering::Relaxed) { Ok(()) } else { Err("just so".to_owned()) }
        });
        let failure = short.try_run(moody).expect_err("it finds fault");
        assert_eq!(failure.violation.guarantee, Violation::DETERMINISM);
        assert!(failure.violation.message.contains("just so"), "{failure}");
    }

    #[test]
    #[should_panic(expected = "this simulation cannot be run: ")]
    fn a_plan_that_cannot_be_carried_out_is_refused() {
        Simulation::new(1).fault_phase(Duration::from_secs(1_000_000)).run(Adding::new());
    }

    #[test]
    fn what_is_not_to_happen_is_taken_out_of_the_plan() {
        let plans = |faults| (1..=20).map(move |seed| Simulation::new(seed).faults(faults).to_plan());
        assert!(plans(Faults::none()).all(|plan| plan.actions.is_empty() && plan.network.lost == 0));
        let network = Faults { network: true, ..Faults::none() };
        assert!(plans(network).any(|plan| !plan.actions.is_empty()));
        assert!(plans(network).any(|plan| plan.network.lost > 0));
        let drawn = plans(Faults::all()).map(|plan| plan.network);
        assert!(drawn.eq(plans(network).map(|plan| plan.network)));
    }

    #[test]
    fn groups_that_are_asked_for_stay_whatever_the_profile() {
        for profile in Profile::ALL {
            for seed in 1..=20 {
                let plan = Simulation::new(seed).profile(*profile).groups(2).clients(3).to_plan();
                assert_eq!(plan.validate(), Ok(()));
                let is_whole = |group: &GroupSettings| group.voters.len() as u64 == plan.voters;
                assert!(plan.groups.len() == 2 && plan.groups.iter().all(is_whole));
                assert!(plan.groups.iter().all(|group| group.clients == 3));
                let further = plan.actions.iter().filter(|planned| planned.group > 0);
                let mut changes = further.filter(|planned| {
                    matches!(
                        planned.action,
                        Action::CreateGroup
                            | Action::RemoveGroup
                            | Action::Remove { .. }
                            | Action::Replace { .. }
                    )
                });
                assert_eq!(changes.next(), None, "{profile}, seed {seed}");
            }
        }
    }

    #[test]
    fn what_is_said_of_the_cluster_is_in_the_plan() {
        let plan = Simulation::new(1).clients(2).nodes(5).fault_phase(Duration::from_secs(3)).to_plan();
        assert_eq!((plan.clients.count, plan.voters, plan.fault_phase), (2, 5, Duration::from_secs(3)));
        assert!(plan.actions.iter().all(|planned| planned.at < plan.fault_phase));
    }
}
