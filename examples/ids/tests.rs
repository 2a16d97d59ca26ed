//! Tests that all ids are unique, even if the clocks of workers jump, and if workers crash and restart at
//! once.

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

/// How many of a thousand steps are followed by a crash or a jump of the clock.
const CRASHES: u32 = 50;
const JUMPS: u32 = 50;
const JUMP: Duration = Duration::from_millis(400);

/// Two ids that were generated this long after each other must be in order, unless a clock has jumped, or the
/// cluster had no leader.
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
    /// Whether the ids must be in order, because the cluster always has a leader and no clock jumps.
    checks_order: bool,
    made: RefCell<Made<G>>,
    total: Arc<AtomicU64>,
}

struct Made<G> {
    /// The running workers, by the numbers of their clients. They outlive a restore.
    workers: BTreeMap<usize, Process<G>>,
    ids: BTreeSet<u64>,
    /// The ids that were generated with correct clocks, and when.
    in_time: Vec<(Duration, u64)>,
    numbers: Vec<Range<u64>>,
}

impl<S: AnyIds, G: AnyWorker> Workers<S, G> {
    fn new(state: S, total: &Arc<AtomicU64>) -> Self {
        let made =
            Made { workers: BTreeMap::new(), ids: BTreeSet::new(), in_time: Vec::new(), numbers: Vec::new() };
        Self { state, checks_order: false, made: RefCell::new(made), total: Arc::clone(total) }
    }

    /// Sometimes crashes a worker, or makes its clock jump.
    fn disturb(&self, client: usize, random: &mut Random) {
        let workers = &mut self.made.borrow_mut().workers;
        if random.per_mille(CRASHES) {
            workers.remove(&client);
        }
        if !self.checks_order && random.per_mille(JUMPS) {
            workers.entry(client).or_default().clock_offset = random.duration(Duration::ZERO, 2 * JUMP);
        }
    }

    /// Has the client's worker generate an id, and checks it.
    fn generate(&self, client: &SimulatedClient<S>) -> Result<(), CallError> {
        // The worker is cloned because `made` must not stay borrowed during a request.
        let mut process = self.made.borrow_mut().workers.entry(client.number()).or_default().clone();
        let result = process.worker.next_id(client, || client.now() + process.clock_offset);
        let made = &mut *self.made.borrow_mut();
        made.workers.insert(client.number(), process);
        let id = result?;
        let now = client.now();
        assert!(made.ids.insert(id), "the id {id} was made twice");
        if self.checks_order {
            for (time, earlier) in made.in_time.iter().take_while(|(time, _)| *time + ORDER < now) {
                assert!(*earlier < id, "{id} was made at {now:?}, and {earlier} at {time:?}");
            }
            made.in_time.push((now, id));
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
        self.disturb(client.number(), random);
        if random.per_mille(50) {
            if let Reply::Numbers(numbers) = client.call(Command::Numbers(random.below(5).try_into()?))? {
                self.made.borrow_mut().numbers.push(numbers);
            }
            return Ok(());
        }
        // Several ids are generated at the same moment.
        for _ in 0..random.below(5) {
            self.generate(client)?;
        }
        Ok(())
    }

    /// The workers go on with their leases.
    fn on_restore(&self, _taken: Duration) {
        self.made.borrow_mut().numbers.clear();
    }

    fn check_end(&self, _state: &S) -> Result<(), String> {
        let numbers = &mut self.made.borrow_mut().numbers;
        numbers.sort_by_key(|numbers| (numbers.start, numbers.end));
        let overlap = numbers.windows(2).find(|pair| pair[0].end > pair[1].start);
        overlap.map_or(Ok(()), |pair| Err(format!("{pair:?} were given out")))
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(3)
}

#[test]
fn no_id_is_made_twice_although_clocks_jump_and_workers_crash() {
    let total = Arc::default();
    let workload = || typed(Workers::<_, Worker>::new(Ids::new(LEASE), &total));
    let checked = Simulation::check(1..=4, short, workload);
    let total = total.load(Ordering::Relaxed);
    println!("{total} ids\n{checked}");
    // The simulations must have caused enough faults and requests.
    assert!(checked.counts.faults() > 3 && total > 500, "{checked}");
}

/// With a restore, the clocks of the servers must be right.
fn restoring(simulation: Simulation) -> Simulation {
    short(simulation).faults(Faults { clocks: false, ..Faults::all() }).restores().extreme_arguments()
}

#[test]
fn no_id_is_made_again_after_a_restore() {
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

/// The usual algorithm: the time of the clock, the worker's number, and a counter that restarts in each
/// millisecond.
#[derive(Clone, Default)]
struct Usual {
    lease: Option<Lease>,
    since: Duration,
    last: Duration,
    counter: u64,
}

impl AnyWorker for Usual {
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

impl Usual {
    fn next(&mut self, elapsed: Duration) -> Option<u64> {
        self.counter = if elapsed == self.last { self.counter + 1 } else { 0 };
        self.last = elapsed;
        // A new generator trusts its clock.
        let mut generator = Generator::new(self.lease.clone()?);
        (0..=self.counter).map(|_| generator.next(elapsed)).last()?
    }
}

/// A state with a bug: it leases a worker's number again at once, although ids with later timestamps may
/// exist.
#[derive(Clone, Serialize, Deserialize)]
struct Hasty(Ids, Duration);

impl Replicated for Hasty {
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

/// A state with a bug: its time goes back when a backup is restored.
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
fn planted_bugs_are_found() {
    let find = |what: &str, workload: &(dyn Fn() -> Typed + Sync)| {
        let (seed, violation) = Simulation::first_violation(1..=200, restoring, workload).expect(what);
        println!("{what}: seed {seed}: {violation}");
        assert!(violation.message.contains("was made twice"), "{violation}");
    };
    let usual = || typed(Workers::<_, Usual>::new(Ids::new(LEASE), &Arc::default()));
    find("ids begin anew when the clock goes back", &usual);
    let hasty = || typed(Workers::<_, Worker>::new(Hasty(Ids::new(LEASE), Duration::ZERO), &Arc::default()));
    find("a number is given away at once", &hasty);
    let ignores = || typed(Workers::<_, Worker>::new(IgnoresEpochs(Ids::new(LEASE)), &Arc::default()));
    find("the time goes back with a restore", &ignores);
}
