//! Tests that no update to the protected file is lost, even if lock holders are suspended, crash and restart,
//! or keep running across a cluster restore.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::{Replicated, client::CallError};
use quorate_simulator::{
    Faults, Random, Simulation,
    typed::{SimulatedClient, TaskResult, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::locks::{AnyLocks, Command, Fence, Locks, Query, Token, acquire};

const LEASE: Duration = Duration::from_millis(400);

/// Crashes and long pauses per 1,000 steps. A long pause may outlast a lease.
const CRASHES: u32 = 20;
const PAUSES: u32 = 30;
/// Long pauses per 1,000 reads. A pause is most dangerous between reading and writing the file.
const PAUSES_AFTER_READ: u32 = 400;

/// When the file checks the fencing token.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fencing {
    Always,
    OnlyForWrites,
    Never,
}

/// The protected file. It contains a number that each holder reads and then increments.
struct File {
    fence: Fence,
    fencing: Fencing,
    greatest: Token,
    number: u64,
    writes: u64,
}

impl File {
    fn read(&mut self, token: Token) -> Option<u64> {
        self.greatest = self.greatest.max(token);
        (self.fencing != Fencing::Always || self.fence.admits(token)).then_some(self.number)
    }

    fn write(&mut self, token: Token, number: u64) -> bool {
        let is_admitted = self.fencing == Fencing::Never || self.fence.admits(token);
        if is_admitted {
            self.number = number;
            self.writes += 1;
        }
        is_admitted
    }
}

/// Counters accumulated across all simulations.
#[derive(Default)]
struct Totals {
    writes: AtomicU64,
    rejected: AtomicU64,
}

/// Processes that repeatedly acquire the lock.
struct Processes<S> {
    file: RefCell<File>,
    totals: Arc<Totals>,
    state: S,
    /// The pending write (token and value) of each process that has read the file. Kept across a restore,
    /// which the process may not notice.
    unwritten: RefCell<BTreeMap<usize, (Token, u64)>>,
    /// The token of each process that believes it holds the lock. Also kept across a restore.
    holders: RefCell<BTreeMap<usize, Token>>,
}

fn lock() -> String {
    "file".to_owned()
}

impl<S: AnyLocks> Processes<S> {
    fn acquire(&self, client: &SimulatedClient<S>) -> Result<Token, CallError> {
        let before = self.file.borrow().greatest;
        let token = acquire(client, &lock(), LEASE)?;
        assert!(token > before, "the new token {token:?} is not greater than {before:?}");
        self.holders.borrow_mut().insert(client.number(), token);
        Ok(token)
    }

    /// Increments the number in the file without contacting the cluster. Returns whether the file accepted
    /// the token.
    fn increment(&self, client: &SimulatedClient<S>, token: Token, random: &mut Random) -> bool {
        let Some(number) = self.file.borrow_mut().read(token) else {
            self.totals.rejected.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        self.unwritten.borrow_mut().insert(client.number(), (token, number + 1));
        pause(client, PAUSES_AFTER_READ, random);
        self.write(client.number())
    }

    /// Performs the process's pending write, if any. Returns `false` if the file rejects it.
    fn write(&self, process: usize) -> bool {
        let Some((token, number)) = self.unwritten.borrow_mut().remove(&process) else { return true };
        let is_admitted = self.file.borrow_mut().write(token, number);
        let total = if is_admitted { &self.totals.writes } else { &self.totals.rejected };
        total.fetch_add(1, Ordering::Relaxed);
        is_admitted
    }
}

/// Sleeps briefly or, with probability `per_mille` / 1,000, for 0.5 to 3 lease periods.
fn pause<S: Replicated>(client: &SimulatedClient<S>, per_mille: u32, random: &mut Random) {
    let (least, most) =
        if random.per_mille(per_mille) { (LEASE / 2, 3 * LEASE) } else { (LEASE / 100, LEASE / 10) };
    client.sleep(random.duration(least, most));
}

impl<S: AnyLocks> TypedWorkload for Processes<S> {
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn run_client(&self, client: &SimulatedClient<S>, random: &mut Random) -> TaskResult {
        let process = client.number();
        self.write(process);
        let held = self.holders.borrow().get(&process).copied();
        let token = match held {
            Some(token) => token,
            None => self.acquire(client)?,
        };
        while !random.per_mille(CRASHES) {
            pause(client, PAUSES, random);
            // The process may have lost the lock without knowing. If renewal fails with an error, it keeps
            // going.
            let keep_going = match random.below(8) {
                0 => client.call(Command::Renew { lock: lock(), token }) != Ok(None),
                1 => {
                    self.holders.borrow_mut().remove(&process);
                    client.call(Command::Leave { lock: lock(), token })?;
                    return Ok(());
                }
                _ => self.increment(client, token, random),
            };
            if !keep_going {
                break;
            }
        }
        self.holders.borrow_mut().remove(&process);
        Ok(())
    }

    fn check(&self, _state: &S) -> Result<(), String> {
        let File { number, writes, .. } = *self.file.borrow();
        if number == writes { Ok(()) } else { Err(format!("lost update: {number} after {writes} writes")) }
    }
}

fn processes<S>(state: S, fencing: Fencing, totals: &Arc<Totals>) -> Processes<S> {
    let file = File { fence: Fence::default(), fencing, greatest: Token::default(), number: 0, writes: 0 };
    Processes {
        file: RefCell::new(file),
        totals: Arc::clone(totals),
        state,
        unwritten: RefCell::default(),
        holders: RefCell::default(),
    }
}

/// Enables all faults, because fencing must also work if a clock jump ends a lease early.
fn short(simulation: Simulation) -> Simulation {
    simulation.faults(Faults::all()).nodes(3).fault_phase(Duration::from_secs(3)).clients(3)
}

#[test]
fn no_lost_updates_when_holders_pause_or_crash() {
    let totals = Arc::default();
    let checked = Simulation::check(
        1..=6,
        |simulation| short(simulation).restores().extreme_arguments(),
        || typed(processes(Locks::default(), Fencing::Always, &totals)),
    );
    // Make sure that the simulations exercised enough faults and requests.
    let [writes, rejected] = [&totals.writes, &totals.rejected].map(|total| total.load(Ordering::Relaxed));
    println!("{writes} writes, {rejected} rejected accesses\n{checked}");
    assert!(checked.counts.faults() > 3 && writes > 10 && rejected > 0, "{checked}");
}

/// A bug to inject into the state machine.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Bug {
    /// Deleting a lock that nobody holds also resets the token counter.
    Forgets,
    /// Tokens do not include the epoch.
    IgnoresEpochs,
    /// The lease deadline is computed without guarding against overflow.
    Overflows,
}

#[derive(Clone, Serialize, Deserialize)]
struct Flawed(Locks, Bug);

impl AnyLocks for Flawed {}

impl Replicated for Flawed {
    type Command = Command;
    type Reply = Option<Token>;
    type Query = Query;
    type Answer = bool;

    fn apply(&mut self, command: Command) -> Option<Token> {
        match (self.1, &command) {
            (Bug::Forgets, _) if self.0.holder(&lock()).is_none() => self.0 = Locks::default(),
            (Bug::Overflows, Command::Queue { lease, .. }) => _ = *lease + Duration::from_secs(1),
            _ => {}
        }
        self.0.apply(command)
    }

    fn query(&self, query: Query) -> bool {
        self.0.query(query)
    }

    fn begin_epoch(&mut self, epoch: u64) {
        if self.1 != Bug::IgnoresEpochs {
            self.0.begin_epoch(epoch);
        }
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.0.time_until_deadline()
    }
}

#[test]
fn incomplete_fencing_is_detected() {
    for fencing in [Fencing::Never, Fencing::OnlyForWrites] {
        let workload = || typed(processes(Locks::default(), fencing, &Arc::default()));
        let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
        assert!(violation.message.contains("lost update: "), "seed {seed}: {violation}");
    }
}

#[test]
fn injected_bugs_are_found() {
    let find = |bug, settings: fn(Simulation) -> Simulation, message| {
        let workload = || typed(processes(Flawed(Locks::default(), bug), Fencing::Always, &Arc::default()));
        let (seed, violation) =
            Simulation::first_violation(1..=200, |plain| settings(short(plain)), workload).unwrap();
        assert!(violation.message.contains(message), "seed {seed}: {violation}");
    };
    find(Bug::Forgets, |plain| plain, "is not greater than");
    find(Bug::IgnoresEpochs, Simulation::restores, "is not greater than");
    find(Bug::Overflows, Simulation::extreme_arguments, "overflow");
}
