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
    typed::{SimulatedClient, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::ids::{Command, Generator, Ids, Lease, Reply};

const LEASE: Duration = Duration::from_millis(500);

/// How many of a thousand steps are followed by a crash or a jump of the clock.
const CRASHES: u32 = 50;
const JUMPS: u32 = 50;
const JUMP: Duration = Duration::from_millis(400);

/// Two ids that were generated this long after each other must be in order, unless a clock has jumped, or the
/// cluster had no leader.
const ORDER: Duration = Duration::from_secs(1);

/// An algorithm that generates ids from a lease.
trait Making: 'static {
    fn begin(lease: Lease) -> Self;
    fn next(&mut self, elapsed: Duration) -> Option<u64>;
}

impl Making for Generator {
    fn begin(lease: Lease) -> Self {
        Self::new(lease)
    }

    fn next(&mut self, elapsed: Duration) -> Option<u64> {
        self.next(elapsed)
    }
}

/// The clock of a worker, which shows the time since it asked for its lease.
struct Clock {
    since: Duration,
    /// How far the clock is ahead, and how far it is behind.
    ahead: Duration,
    behind: Duration,
}

struct Workers<S, G> {
    state: S,
    /// Whether the ids must be in order, because the cluster always has a leader.
    checks_order: bool,
    made: RefCell<Made<G>>,
    total: Arc<AtomicU64>,
}

struct Made<G> {
    /// The workers that have a lease, by the numbers of their clients. They outlive a restore.
    workers: BTreeMap<usize, (G, Clock)>,
    ids: BTreeSet<u64>,
    /// The ids that were generated with correct clocks, and when.
    in_time: Vec<(Duration, u64)>,
    numbers: Vec<Range<u64>>,
}

impl<S, G: Making> Workers<S, G> {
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
        if random.per_mille(JUMPS)
            && let Some((_, clock)) = workers.get_mut(&client)
        {
            clock.ahead = random.duration(Duration::ZERO, JUMP);
            clock.behind = random.duration(Duration::ZERO, JUMP);
        }
    }

    /// The worker generates an id, if its lease allows it.
    fn make(&self, client: usize, now: Duration) -> bool {
        let made = &mut *self.made.borrow_mut();
        let Some((making, clock)) = made.workers.get_mut(&client) else { return false };
        let elapsed = (now + clock.ahead).saturating_sub(clock.since + clock.behind);
        let Some(id) = making.next(elapsed) else { return false };
        assert!(made.ids.insert(id), "the id {id} was made twice");
        if self.checks_order && clock.ahead == clock.behind {
            for (time, earlier) in made.in_time.iter().take_while(|(time, _)| *time + ORDER < now) {
                assert!(*earlier < id, "{id} was made at {now:?}, and {earlier} at {time:?}");
            }
            made.in_time.push((now, id));
        }
        self.total.fetch_add(1, Ordering::Relaxed);
        true
    }
}

impl<S, G> TypedWorkload for Workers<S, G>
where
    S: Replicated<Command = Command, Reply = Reply>,
    G: Making,
{
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn run_client(&self, client: &SimulatedClient<S>, random: &mut Random) -> Result<(), CallError> {
        let (number, now) = (client.number(), client.now());
        self.disturb(number, random);
        let command = if random.per_mille(50) {
            Command::Numbers(random.below(5).try_into().unwrap())
        } else if (0..random.below(5)).all(|_| self.make(number, now)) {
            // It has made several ids at the same moment.
            return Ok(());
        } else {
            Command::Lease
        };
        match client.call(command)? {
            Reply::Lease(Some(lease)) => {
                let clock = Clock { since: now, ahead: Duration::ZERO, behind: Duration::ZERO };
                self.made.borrow_mut().workers.insert(number, (G::begin(lease), clock));
            }
            Reply::Numbers(numbers) => self.made.borrow_mut().numbers.push(numbers),
            Reply::Lease(None) => {}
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
    let workload = || typed(Workers::<_, Generator>::new(Ids::new(LEASE), &total));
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
        typed(Workers::<_, Generator>::new(Ids::new(LEASE), &Arc::default()))
    });
}

#[test]
fn ids_are_roughly_ordered_by_time_while_there_is_a_leader() {
    let workers = || Workers::<_, Generator>::new(Ids::new(LEASE), &Arc::default());
    let no_faults = |simulation| short(simulation).faults(Faults::none());
    Simulation::check(1..=2, no_faults, || typed(Workers { checks_order: true, ..workers() }));
}

/// The usual algorithm: the time of the clock, the worker's number, and a counter that restarts in each
/// millisecond.
struct Usual {
    lease: Lease,
    last: Duration,
    counter: u64,
}

impl Making for Usual {
    fn begin(lease: Lease) -> Self {
        Self { lease, last: Duration::ZERO, counter: 0 }
    }

    fn next(&mut self, elapsed: Duration) -> Option<u64> {
        self.counter = if elapsed == self.last { self.counter + 1 } else { 0 };
        self.last = elapsed;
        // A new generator trusts its clock.
        let mut generator = Generator::new(self.lease.clone());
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
    let hasty =
        || typed(Workers::<_, Generator>::new(Hasty(Ids::new(LEASE), Duration::ZERO), &Arc::default()));
    find("a number is given away at once", &hasty);
    let ignores = || typed(Workers::<_, Generator>::new(IgnoresEpochs(Ids::new(LEASE)), &Arc::default()));
    find("the time goes back with a restore", &ignores);
}
