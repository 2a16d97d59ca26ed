//! Tests state machine versions and divergence detection.

use std::{
    cell::Cell,
    collections::{HashMap, HashSet},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::Replicated;
use serde::{Deserialize, Serialize};

use super::short;
use crate::{
    Faults, Random, Report, Simulation, Violation,
    os::Process,
    plan::{Fault, Planned, Target},
    run,
    typed::*,
};

/// A state machine with more versions than the simulator's built-in one.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Versioned {
    versions: Vec<u32>,
    has_bug: bool,
    /// The planted bug stores the local IP address here, so the replicas diverge.
    local: Option<IpAddr>,
}

impl Replicated for Versioned {
    /// The version that introduced the command.
    type Command = u32;
    type Reply = ();
    type Query = ();
    type Answer = ();

    const VERSION: u32 = 5;

    fn apply(&mut self, version: u32) {
        assert!(version == 1 || self.versions.contains(&version), "{version} has not begun");
        if self.has_bug {
            self.local = Some(Process::current().machine().host());
        }
    }

    fn introduced_in(version: &u32) -> u32 {
        *version
    }

    fn begin_version(&mut self, version: u32) {
        self.versions.push(version);
    }

    fn query(&self, (): ()) {}
}

struct Upgrading {
    has_bug: bool,
}

impl TypedWorkload for Upgrading {
    type State = Versioned;

    fn state(&self) -> Versioned {
        Versioned { has_bug: self.has_bug, ..Versioned::default() }
    }

    fn run_client(&self, client: &SimulatedClient<Versioned>, random: &mut Random) -> TaskResult {
        Ok(client.call([1, 2, 5][random.index(3)])?)
    }

    fn check_end(&self, state: &Versioned) -> Result<(), String> {
        if state.versions == [2, 3, 4, 5] { Ok(()) } else { Err(format!("{:?} have begun", state.versions)) }
    }
}

fn simulate(has_bug: bool, actions: Vec<Planned>) -> Report {
    let mut plan = short(Simulation::new(1).faults(Faults::none()), 1).to_plan();
    plan.actions = actions;
    run(plan, typed(Upgrading { has_bug }), false)
}

#[test]
fn version_activates_once_before_its_commands() {
    let upgrade = Fault::Install { latest: true }.on(Target::Machine(2), Duration::from_millis(100));
    for actions in [Vec::new(), vec![Planned::new(Duration::from_millis(800), upgrade)]] {
        assert_eq!(simulate(false, actions).violation, None);
    }
}

#[test]
fn diverged_replicas_are_detected() {
    let report = simulate(true, Vec::new());
    let Violation { guarantee, message, .. } = report.violation.expect("a bug was planted");
    assert_eq!(guarantee, Violation::EQUAL_STATES);
    assert!(
        message.starts_with("the states first differ after ")
            && message.contains("`state.local` is ")
            && message.contains(" on n"),
        "{message}"
    );
}

/// A workload whose initial state contains `jobs` jobs. Each call to `state` raises that count by `growth`.
#[derive(Clone)]
struct Preloaded {
    jobs: Cell<u32>,
    growth: u32,
}

impl TypedWorkload for Preloaded {
    type State = Jobs;

    fn state(&self) -> Jobs {
        let jobs = self.jobs.replace(self.jobs.get() + self.growth);
        Jobs { waiting: (0..jobs).map(|job| (job, HashSet::from([job]))).collect() }
    }

    fn run_client(&self, client: &SimulatedClient<Jobs>, _random: &mut Random) -> TaskResult {
        Ok(client.query(())?)
    }

    fn check_end(&self, state: &Jobs) -> Result<(), String> {
        if state.waiting == self.state().waiting { Ok(()) } else { Err("the jobs have changed".to_owned()) }
    }

    fn for_another_group(&self, _number: usize) -> Option<Typed> {
        Some(typed(self.clone()))
    }
}

#[test]
fn initial_state_is_kept_or_rejected_with_advice() {
    let mut plan = short(Simulation::new(1).nodes(3).groups(1).faults(Faults::none()), 2).to_plan();
    let wipe = Fault::EmptyDirectory.on(Target::Follower, Duration::from_millis(100));
    plan.actions = vec![Planned::new(Duration::from_secs(1), wipe)];
    let message = |jobs, growth| {
        let workload = typed(Preloaded { jobs: Cell::new(jobs), growth });
        run(plan.clone(), workload, false).violation.map(|violation| violation.message).unwrap_or_default()
    };
    assert_eq!(message(50, 0), "");
    for (message, advice) in
        [(message(50, 1), "return equal states"), (message(120_000, 0), "return a smaller state")]
    {
        assert!(message.contains(advice), "{message}");
    }
}

/// Jobs stored in a `HashMap`. The `Take` command depends on its iteration order.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    waiting: HashMap<u32, HashSet<u32>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Change {
    Fill,
    Take,
}

impl Replicated for Jobs {
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Fill => self.waiting = (0..30).map(|job| (job, (0..job % 4).collect())).collect(),
            Change::Take => {
                let first: Vec<_> = self.waiting.keys().copied().take(15).collect();
                self.waiting.retain(|job, _| !first.contains(job));
            }
        }
    }

    fn query(&self, (): ()) {}
}

/// A workload whose tasks send `Fill` five times, followed by the wrapped command.
struct Working(Change);

impl TypedWorkload for Working {
    type State = Jobs;

    fn state(&self) -> Jobs {
        Jobs::default()
    }

    fn run_client(&self, client: &SimulatedClient<Jobs>, _random: &mut Random) -> TaskResult {
        for _ in 0..5 {
            client.call(Change::Fill)?;
        }
        Ok(client.call(self.0)?)
    }
}

#[test]
fn hash_maps_are_equal_until_a_command_depends_on_their_order() {
    let plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 2).clients(1).to_plan();
    assert_eq!(run(plan.clone(), typed(Working(Change::Fill)), false).violation, None);
    let message =
        run(plan, typed(Working(Change::Take)), false).violation.expect("a bug was planted").message;
    let (diagnosis, details) = message.split_once(": ").unwrap();
    assert!(diagnosis.contains("`HashMap`"), "{message}");
    assert!(details.starts_with(r#"after the command "Take", `state.waiting["#), "{message}");
}

/// Each command uses `last`, which is missing from snapshots, in a different way.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Forgetful {
    sum: u64,
    #[serde(skip)]
    last: Option<u64>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Use {
    Set,
    /// Recomputes `last` if it is missing, like a cache.
    Harmless,
    InReply,
    InQuery,
    InState,
    InTimer,
    Unwrap,
}

impl Replicated for Forgetful {
    type Command = Use;
    type Reply = Option<u64>;
    type Query = Use;
    type Answer = Option<u64>;

    fn apply(&mut self, command: Use) -> Option<u64> {
        match command {
            Use::Set => self.last = Some(1),
            Use::Harmless => self.sum += *self.last.get_or_insert(1),
            Use::InReply | Use::InQuery => return self.last,
            Use::InState => self.sum += self.last.unwrap_or_default(),
            Use::InTimer => self.last = Some(2),
            Use::Unwrap => self.sum += self.last.unwrap(),
        }
        None
    }

    fn query(&self, _query: Use) -> Option<u64> {
        self.last
    }

    fn advance_time(&mut self, _passed: Duration) {
        self.sum += u64::from(self.last == Some(2));
    }
}

struct Using(Use);

impl TypedWorkload for Using {
    type State = Forgetful;

    fn state(&self) -> Forgetful {
        Forgetful::default()
    }

    fn run_client(&self, client: &SimulatedClient<Forgetful>, _random: &mut Random) -> TaskResult {
        client.call(Use::Set)?;
        if matches!(self.0, Use::InQuery) {
            client.query(self.0)?;
        } else {
            client.call(self.0)?;
        }
        Ok(())
    }
}

#[test]
fn field_missing_from_snapshots_is_detected_without_faults() {
    let plan = short(Simulation::new(1).nodes(1).faults(Faults::none()), 1).clients(1).to_plan();
    let violation = |command| run(plan.clone(), typed(Using(command)), false).violation;
    assert_eq!(violation(Use::Harmless), None);
    for (command, words) in [
        (Use::InReply, r#"the reply to the command "InReply" is 1 on n1, but null after a restore"#),
        (Use::InQuery, r#"the reply to the query "InQuery" is 1 on n1, but null after a restore"#),
        (Use::InState, r#"after the command "InState", `state.sum` is 1 on n1, but 0 after a restore"#),
        (Use::InTimer, "after `advance_time("),
        (Use::Unwrap, r#"the command "Unwrap" is handled on n1, but panics"#),
    ] {
        let Violation { guarantee, message, .. } = violation(command).expect(words);
        let (diagnosis, details) = message.split_once(": ").unwrap();
        assert!(diagnosis.starts_with("something is missing from snapshots"), "{message}");
        assert!(guarantee == "completeness of snapshots" && details.starts_with(words), "{message}");
    }
}

/// A register whose clones share its value. Replaying a write gives the same result, so only the clone reveals this.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
struct SharedRegister(Arc<AtomicU64>);

impl From<u64> for SharedRegister {
    fn from(value: u64) -> Self {
        Self(Arc::new(value.into()))
    }
}

impl From<SharedRegister> for u64 {
    fn from(register: SharedRegister) -> Self {
        register.0.load(Ordering::Relaxed)
    }
}

impl Replicated for SharedRegister {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    fn query(&self, (): ()) {}
}

struct Writing;

impl TypedWorkload for Writing {
    type State = SharedRegister;

    fn state(&self) -> SharedRegister {
        0.into()
    }

    fn run_client(&self, client: &SimulatedClient<SharedRegister>, _random: &mut Random) -> TaskResult {
        Ok(client.call(7)?)
    }
}

#[test]
fn clones_that_share_data_are_named_as_the_cause() {
    for seed in 1..=8 {
        let mut plan = short(Simulation::new(seed).nodes(1).faults(Faults::none()), 1).clients(1).to_plan();
        plan.clients.extreme_arguments = seed > 1;
        let message = run(plan, typed(Writing), false).violation.expect("a bug was planted").message;
        assert!(message.contains("share mutable data"), "{message}");
    }
}
