//! Tests that IDs are unique even if worker clocks jump and workers crash and restart immediately.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::{Replicated, client::CallError};
use quorate_simulator::{
    Faults, Random, Simulation,
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::ids::{AnyIds, Command, Generator, Ids, Lease, Reply, Worker};

const LEASE: Duration = Duration::from_millis(500);

/// Crashes and clock jumps per 1,000 steps.
const CRASHES: u32 = 50;
const JUMPS: u32 = 50;
const JUMP: Duration = Duration::from_millis(400);

/// IDs generated more than this far apart must be ordered, unless a clock jumped or the cluster had no
/// leader.
const ORDER: Duration = Duration::from_secs(1);

/// The example's worker, or one with a bug.
trait AnyWorker: Clone + Default + 'static {
    fn next_id<S: AnyIds>(
        &mut self,
        client: &SimulatedClient<S>,
        clock: impl Fn() -> Duration,
    ) -> Result<u64, CallError>;
}

impl AnyWorker for Worker {
    fn next_id<S: AnyIds>(
        &mut self,
        client: &SimulatedClient<S>,
        clock: impl Fn() -> Duration,
    ) -> Result<u64, CallError> {
        Self::next_id(self, client, clock)
    }
}

#[derive(Clone, Default)]
struct Process<G> {
    worker: G,
    /// How far the worker's clock is ahead of the simulated time.
    clock_offset: Duration,
}

struct Workers<S, G> {
    state: S,
    /// Whether to check ID order, which requires that the cluster always has a leader. Disables clock jumps.
    checks_order: bool,
    generated: RefCell<Generated<G>>,
    total: Arc<AtomicU64>,
}

struct Generated<G> {
    /// Running workers, keyed by client number. They survive a restore.
    workers: BTreeMap<usize, Process<G>>,
    ids: BTreeSet<u64>,
    /// IDs generated with correct clocks, each with its generation time.
    timeline: Vec<(Duration, u64)>,
    numbers: Vec<Range<u64>>,
}

impl<S: AnyIds, G: AnyWorker> Workers<S, G> {
    fn new(state: S, total: &Arc<AtomicU64>) -> Self {
        let generated = Generated {
            workers: BTreeMap::new(),
            ids: BTreeSet::new(),
            timeline: Vec::new(),
            numbers: Vec::new(),
        };
        Self { state, checks_order: false, generated: RefCell::new(generated), total: Arc::clone(total) }
    }

    /// Randomly crashes a worker or makes its clock jump.
    fn inject_faults(&self, client: usize, random: &mut Random) {
        let workers = &mut self.generated.borrow_mut().workers;
        if random.per_mille(CRASHES) {
            workers.remove(&client);
        }
        if !self.checks_order && random.per_mille(JUMPS) {
            workers.entry(client).or_default().clock_offset = random.duration(Duration::ZERO, 2 * JUMP);
        }
    }

    /// Generates an ID on the client's worker and checks it.
    fn generate(&self, client: &SimulatedClient<S>) -> Result<(), CallError> {
        // The worker is cloned because `generated` must not stay borrowed during a request.
        let mut process = self.generated.borrow_mut().workers.entry(client.number()).or_default().clone();
        let result = process.worker.next_id(client, || client.now() + process.clock_offset);
        let generated = &mut *self.generated.borrow_mut();
        generated.workers.insert(client.number(), process);
        let id = result?;
        let now = client.now();
        assert!(generated.ids.insert(id), "ID {id} was generated twice");
        if self.checks_order {
            for (time, earlier) in generated.timeline.iter().take_while(|(time, _)| *time + ORDER < now) {
                assert!(*earlier < id, "IDs out of order: {id} at {now:?}, {earlier} at {time:?}");
            }
            generated.timeline.push((now, id));
        }
        self.total.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

impl<S, G> TypedWorkload for Workers<S, G>
where
    S: AnyIds,
    G: AnyWorker,
{
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn run_client(&self, client: &SimulatedClient<S>, random: &mut Random) -> TaskResult {
        self.inject_faults(client.number(), random);
        if random.per_mille(50) {
            if let Reply::Numbers(numbers) = client.call(Command::Numbers(random.below(5).try_into()?))? {
                self.generated.borrow_mut().numbers.push(numbers);
            }
            return Ok(());
        }
        // Generate several IDs at the same instant.
        for _ in 0..random.below(5) {
            self.generate(client)?;
        }
        Ok(())
    }

    /// Invoice numbers may be reissued after a restore. Workers keep using their leases.
    fn on_restore(&self, _taken: Duration) {
        self.generated.borrow_mut().numbers.clear();
    }

    fn check_end(&self, _state: &S) -> Result<(), String> {
        let numbers = &mut self.generated.borrow_mut().numbers;
        numbers.sort_by_key(|numbers| (numbers.start, numbers.end));
        let overlap = numbers.windows(2).find(|pair| pair[0].end > pair[1].start);
        overlap.map_or(Ok(()), |pair| Err(format!("allocated ranges overlap: {pair:?}")))
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(3)
}

#[test]
fn ids_are_unique_despite_clock_jumps_and_crashes() {
    let total = Arc::default();
    let workload = || typed(Workers::<_, Worker>::new(Ids::new(LEASE), &total));
    let checked = Simulation::check(1..=4, short, workload);
    let total = total.load(Ordering::Relaxed);
    println!("{total} IDs\n{checked}");
    // Make sure that the simulations exercised enough faults and requests.
    assert!(checked.counts.faults() > 3 && total > 500, "{checked}");
}

/// Enables restores. Clock faults are disabled, because restores rely on correct server clocks.
fn restoring(simulation: Simulation) -> Simulation {
    short(simulation).faults(Faults { clocks: false, ..Faults::all() }).restores().extreme_arguments()
}

#[test]
fn ids_are_unique_across_restore() {
    Simulation::check(1..=2, restoring, || {
        typed(Workers::<_, Worker>::new(Ids::new(LEASE), &Arc::default()))
    });
}

#[test]
fn ids_are_roughly_ordered_by_time_while_there_is_a_leader() {
    let workers = || Workers::<_, Worker>::new(Ids::new(LEASE), &Arc::default());
    let no_faults = |simulation| short(simulation).faults(Faults::none());
    Simulation::check(1..=2, no_faults, || typed(Workers { checks_order: true, ..workers() }));
}

/// The standard Snowflake algorithm: clock time, worker number, and a counter that resets every millisecond.
#[derive(Clone, Default)]
struct Snowflake {
    lease: Option<Lease>,
    since: Duration,
    last: Duration,
    counter: u64,
}

impl AnyWorker for Snowflake {
    fn next_id<S: AnyIds>(
        &mut self,
        client: &SimulatedClient<S>,
        clock: impl Fn() -> Duration,
    ) -> Result<u64, CallError> {
        loop {
            if let Some(id) = self.next(clock().saturating_sub(self.since)) {
                return Ok(id);
            }
            let since = clock();
            if let Reply::Lease(lease) = client.call(Command::Lease)? {
                *self = Self { lease, since, ..Self::default() };
            }
        }
    }
}

impl Snowflake {
    fn next(&mut self, elapsed: Duration) -> Option<u64> {
        self.counter = if elapsed == self.last { self.counter + 1 } else { 0 };
        self.last = elapsed;
        // A fresh generator has no history, so it follows the clock even after a backward jump.
        let mut generator = Generator::new(self.lease.clone()?);
        (0..=self.counter).map(|_| generator.next(elapsed)).last()?
    }
}

/// A buggy state machine that reuses a worker number immediately, although IDs with later timestamps may
/// exist.
#[derive(Clone, Serialize, Deserialize)]
struct ReusesWorkers(Ids, Duration);

impl Replicated for ReusesWorkers {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Reply {
        if command == Command::Lease {
            let mut forgetful = Ids::new(LEASE);
            forgetful.advance_time(self.1);
            return forgetful.apply(command);
        }
        self.0.apply(command)
    }

    fn advance_time(&mut self, passed: Duration) {
        self.1 += passed;
    }

    fn query(&self, (): ()) {}
}

/// A buggy state machine whose time goes backward when a backup is restored.
#[derive(Clone, Serialize, Deserialize)]
struct IgnoresEpochs(Ids);

impl Replicated for IgnoresEpochs {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Reply {
        self.0.apply(command)
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }

    fn query(&self, (): ()) {}
}

#[test]
fn injected_bugs_are_found() {
    let find = |what: &str, workload: &(dyn Fn() -> Typed + Sync)| {
        let (seed, violation) = Simulation::first_violation(1..=200, restoring, workload).expect(what);
        println!("{what}: seed {seed}: {violation}");
        assert!(violation.message.contains("was generated twice"), "{violation}");
    };
    let snowflake = || typed(Workers::<_, Snowflake>::new(Ids::new(LEASE), &Arc::default()));
    find("IDs repeat when the clock jumps backward", &snowflake);
    let reuses =
        || typed(Workers::<_, Worker>::new(ReusesWorkers(Ids::new(LEASE), Duration::ZERO), &Arc::default()));
    find("worker number is reused immediately", &reuses);
    let ignores = || typed(Workers::<_, Worker>::new(IgnoresEpochs(Ids::new(LEASE)), &Arc::default()));
    find("time goes backward after a restore", &ignores);
}
