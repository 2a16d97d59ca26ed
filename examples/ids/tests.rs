//! Tests that all ids are unique, even if the clocks of workers jump, and if workers crash and restart at
//! once.

use std::{cell::Cell, collections::BTreeSet, ops::Range, rc::Rc, time::Duration};

use quorate::Replicated;
use quorate_simulator::{
    Faults, Random, Simulation,
    typed::{Done, Step, Typed, TypedWorkload, typed},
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

struct Worker<G> {
    making: Option<G>,
    since: Duration,
    /// How far the clock is ahead, and how far it is behind.
    ahead: Duration,
    behind: Duration,
}

impl<G> Worker<G> {
    fn new() -> Self {
        Self { making: None, since: Duration::ZERO, ahead: Duration::ZERO, behind: Duration::ZERO }
    }
}

struct Workers<S, G> {
    state: S,
    workers: Vec<Worker<G>>,
    ids: BTreeSet<u64>,
    /// Whether the ids must be in order, because the cluster always has a leader.
    checks_order: bool,
    /// The ids that were generated with correct clocks, and when.
    in_time: Vec<(Duration, u64)>,
    numbers: Vec<Range<u64>>,
    wrong: Option<String>,
    total: Rc<Cell<usize>>,
}

impl<S, G: Making> Workers<S, G> {
    fn new(state: S, total: &Rc<Cell<usize>>) -> Self {
        Self {
            state,
            workers: Vec::new(),
            ids: BTreeSet::new(),
            checks_order: false,
            in_time: Vec::new(),
            numbers: Vec::new(),
            wrong: None,
            total: Rc::clone(total),
        }
    }

    /// The worker generates an id, if its lease allows it.
    fn make(&mut self, client: usize, now: Duration) -> bool {
        let worker = &mut self.workers[client];
        let elapsed = (now + worker.ahead).saturating_sub(worker.since + worker.behind);
        let Some(id) = worker.making.as_mut().and_then(|making| making.next(elapsed)) else { return false };
        if !self.ids.insert(id) {
            self.wrong = Some(format!("the id {id} was made twice"));
        }
        if self.checks_order && worker.ahead == worker.behind {
            let earlier = self.in_time.iter().take_while(|(made, _)| *made + ORDER < now);
            if let Some((made, greater)) =
                earlier.max_by_key(|(_, id)| *id).filter(|(_, earlier)| *earlier > id)
            {
                self.wrong = Some(format!("{id} was made at {now:?}, and {greater} at {made:?}"));
            }
            self.in_time.push((now, id));
        }
        self.total.update(|total| total + 1);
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

    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Step<Command> {
        while self.workers.len() <= client {
            self.workers.push(Worker::new());
        }
        let worker = &mut self.workers[client];
        if random.per_mille(CRASHES) {
            *worker = Worker::new();
        }
        if random.per_mille(JUMPS) {
            worker.ahead = random.duration(Duration::ZERO, JUMP);
            worker.behind = random.duration(Duration::ZERO, JUMP);
        }
        if random.per_mille(50) {
            return Step::Call(Command::Numbers(random.below(5).try_into().unwrap()));
        }
        // Several at the same moment.
        for _ in 0..random.below(5) {
            if !self.make(client, now) {
                return Step::Call(Command::Lease);
            }
        }
        Step::Pause
    }

    fn on_done(&mut self, done: Done<S>) {
        match done.result {
            Ok(Reply::Lease(Some(lease))) => {
                let worker = &mut self.workers[done.client];
                // From now on, only the time that passes on the clock matters.
                *worker = Worker { making: Some(G::begin(lease)), since: done.began, ..Worker::new() };
            }
            Ok(Reply::Numbers(numbers)) => self.numbers.push(numbers),
            Ok(Reply::Lease(None)) | Err(_) => {}
        }
    }

    /// The workers go on with their leases.
    fn on_restore(&mut self, _taken: Duration) {
        self.numbers.clear();
    }

    fn check(&self, _state: &S) -> Result<(), String> {
        self.wrong.clone().map_or(Ok(()), Err)
    }

    fn check_end(&mut self, _state: &S) -> Result<(), String> {
        self.numbers.sort_by_key(|numbers| (numbers.start, numbers.end));
        let overlap = self.numbers.windows(2).find(|pair| pair[0].end > pair[1].start);
        overlap.map_or(Ok(()), |pair| Err(format!("{pair:?} were given out")))
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(3)
}

#[test]
fn no_id_is_made_twice_although_clocks_jump_and_workers_crash() {
    let total = Rc::default();
    let workload = || typed(Workers::<_, Generator>::new(Ids::new(LEASE), &total));
    let checked = Simulation::check(1..=4, short, workload);
    println!("{} ids\n{checked}", total.get());
    // The simulations must have caused enough faults and requests.
    assert!(checked.counts.faults() > 3 && total.get() > 500, "{checked}");
}

/// With a restore, the clocks of the servers must be right.
fn restoring(simulation: Simulation) -> Simulation {
    short(simulation).faults(Faults { clocks: false, ..Faults::all() }).restores().extreme_arguments()
}

#[test]
fn no_id_is_made_again_after_a_restore() {
    Simulation::check(1..=2, restoring, || {
        typed(Workers::<_, Generator>::new(Ids::new(LEASE), &Rc::default()))
    });
}

#[test]
fn ids_are_roughly_ordered_by_time_while_there_is_a_leader() {
    let workers = || Workers::<_, Generator>::new(Ids::new(LEASE), &Rc::default());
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
}

/// A state with a bug: its time goes back when a backup is restored.
#[derive(Clone, Serialize, Deserialize)]
struct IgnoresEpochs(Ids);

impl Replicated for IgnoresEpochs {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, command: Command) -> Reply {
        self.0.apply(command)
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }
}

#[test]
fn planted_bugs_are_found() {
    let find = |what: &str, workload: &dyn Fn() -> Typed| {
        let (seed, violation) = Simulation::first_violation(1..=200, restoring, workload).expect(what);
        println!("{what}: seed {seed}: {violation}");
        assert!(violation.message.contains("was made twice"), "{violation}");
    };
    let usual = || typed(Workers::<_, Usual>::new(Ids::new(LEASE), &Rc::default()));
    find("ids begin anew when the clock goes back", &usual);
    let hasty =
        || typed(Workers::<_, Generator>::new(Hasty(Ids::new(LEASE), Duration::ZERO), &Rc::default()));
    find("a number is given away at once", &hasty);
    let ignores = || typed(Workers::<_, Generator>::new(IgnoresEpochs(Ids::new(LEASE)), &Rc::default()));
    find("the time goes back with a restore", &ignores);
}
