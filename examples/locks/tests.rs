//! Tests that no change of the protected file is lost, even if holders of the lock are suspended, crash and
//! restart, or outlive their cluster.

use std::{cell::Cell, rc::Rc, time::Duration};

use quorate::{Consistency, Replicated};
use quorate_simulator::{
    Random, Simulation,
    typed::{Done, Step, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::locks::{Command, Fence, Locks, Token};

const LEASE: Duration = Duration::from_millis(400);

/// How many of a thousand steps are followed by a crash, or by a pause that may be longer than a lease.
const CRASHES: u32 = 20;
const PAUSES: u32 = 30;
/// The same for pauses between a read of the file and the write, where they are most dangerous.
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

/// A process that acquires the lock again and again.
#[derive(Clone, Default)]
struct Process {
    place: Option<Token>,
    /// Whether the process believes that it holds the lock. This can be outdated.
    has_lock: bool,
    /// The number that the process has read from the file.
    read: Option<u64>,
    paused_until: Duration,
    /// The greatest token that the file had seen when the process entered the queue.
    greatest_before: Token,
}

/// What has happened in all simulations.
#[derive(Default)]
struct Totals {
    writes: Cell<u64>,
    refused: Cell<u64>,
}

struct Processes<S> {
    file: File,
    processes: Vec<Process>,
    totals: Rc<Totals>,
    state: S,
}

impl<S> Processes<S> {
    /// The holder reads the file, or writes the next number to it. It does not contact the cluster for that.
    fn work(&mut self, client: usize, token: Token) {
        let process = &mut self.processes[client];
        let is_admitted = match process.read.take() {
            None => {
                process.read = self.file.read(token);
                process.read.is_some()
            }
            Some(number) => {
                let is_admitted = self.file.write(token, number + 1);
                self.totals.writes.update(|writes| writes + u64::from(is_admitted));
                is_admitted
            }
        };
        if !is_admitted {
            self.totals.refused.update(|refused| refused + 1);
            *process = Process::default();
        }
    }
}

fn lock() -> String {
    "file".to_owned()
}

impl<S: Replicated<Command = Command, Reply = Option<Token>>> TypedWorkload for Processes<S> {
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Step<Command> {
        if self.processes.len() <= client {
            self.processes.resize(client + 1, Process::default());
        }
        let process = &mut self.processes[client];
        if now < process.paused_until {
            return Step::Pause;
        }
        if random.per_mille(CRASHES) {
            *process = Process::default();
        }
        if random.per_mille(if process.read.is_some() { PAUSES_AFTER_READ } else { PAUSES }) {
            process.paused_until = now + random.duration(LEASE / 2, 3 * LEASE);
            return Step::Pause;
        }
        let Some(token) = process.place else {
            process.greatest_before = self.file.greatest;
            return Step::Call(Command::Queue { lock: lock(), lease: LEASE });
        };
        match random.below(8) {
            0 => Step::Call(Command::Renew { lock: lock(), token }),
            1 if process.has_lock && process.read.is_none() => {
                *process = Process::default();
                Step::Call(Command::Leave { lock: lock(), token })
            }
            _ if process.has_lock => {
                self.work(client, token);
                Step::Pause
            }
            _ => Step::Query(Command::Holder { lock: lock() }, Consistency::Linearizable),
        }
    }

    fn on_done(&mut self, done: Done<S>) {
        let process = &mut self.processes[done.client];
        match (done.command, done.result) {
            (Command::Queue { .. }, Ok(token)) => {
                let before = process.greatest_before;
                assert!(token > Some(before), "the new token {token:?} is not greater than {before:?}");
                process.place = token;
            }
            (Command::Holder { .. }, Ok(holder)) => process.has_lock = holder == process.place,
            (Command::Renew { .. }, Ok(None)) => *process = Process::default(),
            _ => {}
        }
    }

    fn check(&self, _state: &S) -> Result<(), String> {
        let File { number, writes, .. } = self.file;
        if number == writes { Ok(()) } else { Err(format!("{writes} writes have counted to {number}")) }
    }
}

fn processes<S>(state: S, fencing: Fencing, totals: &Rc<Totals>) -> Processes<S> {
    let file = File { fence: Fence::default(), fencing, greatest: Token::default(), number: 0, writes: 0 };
    Processes { file, processes: Vec::new(), totals: Rc::clone(totals), state }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(3)
}

#[test]
fn no_change_is_lost_although_holders_pause_and_crash() {
    let totals = Rc::default();
    let checked = Simulation::check(
        1..=6,
        |simulation| short(simulation).restores().extreme_arguments(),
        || typed(processes(Locks::default(), Fencing::Always, &totals)),
    );
    // The simulations must have caused enough faults and requests.
    let Totals { writes, refused } = &*totals;
    println!("{} writes, {} refused accesses\n{checked}", writes.get(), refused.get());
    assert!(checked.counts.faults() > 3 && writes.get() > 10 && refused.get() > 0, "{checked}");
}

/// A bug of the state.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Bug {
    /// It deletes a lock without holder, and forgets which tokens were used.
    Forgets,
    /// Its tokens do not contain the epoch.
    IgnoresEpochs,
    /// It adds the lease to the time without a check.
    Overflows,
}

#[derive(Clone, Serialize, Deserialize)]
struct Flawed(Locks, Bug);

impl Replicated for Flawed {
    type Command = Command;
    type Reply = Option<Token>;

    fn apply(&mut self, command: Command) -> Option<Token> {
        match (self.1, &command) {
            (Bug::Forgets, _) if self.0.holder(&lock()).is_none() => self.0 = Locks::default(),
            (Bug::Overflows, Command::Queue { lease, .. }) => _ = *lease + Duration::from_secs(1),
            _ => {}
        }
        self.0.apply(command)
    }

    fn query(&self, command: &Command) -> Option<Option<Token>> {
        self.0.query(command)
    }

    fn begin_epoch(&mut self, epoch: u64) {
        if self.1 != Bug::IgnoresEpochs {
            self.0.begin_epoch(epoch);
        }
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.0.next_deadline()
    }
}

#[test]
fn incomplete_fencing_is_detected() {
    for fencing in [Fencing::Never, Fencing::OnlyForWrites] {
        let workload = || typed(processes(Locks::default(), fencing, &Rc::default()));
        let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
        assert!(violation.message.contains("writes have counted to"), "seed {seed}: {violation}");
    }
}

#[test]
fn planted_bugs_are_found() {
    let find = |bug, settings: fn(Simulation) -> Simulation, message| {
        let workload = || typed(processes(Flawed(Locks::default(), bug), Fencing::Always, &Rc::default()));
        let (seed, violation) =
            Simulation::first_violation(1..=200, |plain| settings(short(plain)), workload).unwrap();
        assert!(violation.message.contains(message), "seed {seed}: {violation}");
    };
    find(Bug::Forgets, |plain| plain, "is not greater than");
    find(Bug::IgnoresEpochs, Simulation::restores, "is not greater than");
    find(Bug::Overflows, Simulation::extreme_arguments, "overflow");
}
