//! A toy list-append database with a configurable isolation level, and concurrent clients for it.

use std::collections::BTreeMap;

use isolation::{
    Outcome,
    Step::{self, Read, Write},
    Transaction,
};

use crate::{OnLists, Random, ms};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Isolation {
    /// Transactions run serially.
    Strict,
    /// Like `Strict`, but a read-only transaction may see stale data.
    Serial,
    /// A transaction reads from a snapshot taken when it started, and commits unless there is a write-write
    /// conflict.
    Snapshot,
    /// Each read sees the latest committed state. Writes take effect on commit.
    Committed,
    /// No isolation: each step takes effect immediately, and some reads are stale.
    None,
}

pub(crate) type State = BTreeMap<char, Vec<u32>>;

struct Database {
    isolation: Isolation,
    /// Every state of the database so far, oldest first.
    states: Vec<State>,
}

/// A transaction in progress.
struct Running {
    transaction: OnLists,
    /// The index of the next step.
    next: usize,
    /// The index of the latest state when the transaction started.
    start: usize,
}

impl Database {
    fn latest(&self) -> State {
        self.states.last().cloned().unwrap_or_default()
    }

    fn old(&self, random: &mut Random) -> State {
        let back = usize::try_from(random.below(4)).unwrap();
        self.states[self.states.len().saturating_sub(1 + back)].clone()
    }

    /// Executes one step, unless the isolation level defers execution until commit.
    fn step(&mut self, running: &mut Running, random: &mut Random) {
        let mut seen = match self.isolation {
            Isolation::Strict | Isolation::Serial => return,
            Isolation::Snapshot => self.states[running.start].clone(),
            Isolation::Committed => self.latest(),
            Isolation::None if random.below(4) == 0 => self.old(random),
            Isolation::None => self.latest(),
        };
        let (earlier, rest) = running.transaction.steps.split_at_mut(running.next);
        if self.isolation != Isolation::None {
            apply(&mut seen, earlier);
        }
        match &mut rest[0] {
            Read(key, value) => *value = seen.entry(*key).or_default().clone(),
            step @ Write(..) if self.isolation == Isolation::None => {
                let mut state = self.latest();
                apply(&mut state, std::slice::from_ref(step));
                self.states.push(state);
            }
            Write(..) => {}
        }
    }

    /// Tries to commit the transaction, and returns whether it succeeded.
    fn commit(&mut self, running: &mut Running, random: &mut Random) -> bool {
        let steps = &mut running.transaction.steps;
        let writes = |steps: &[Step<char, u32, Vec<u32>>]| steps.iter().any(|step| matches!(step, Write(..)));
        let mut state = self.latest();
        match self.isolation {
            Isolation::None => return true,
            Isolation::Strict | Isolation::Serial => {
                if self.isolation == Isolation::Serial && !writes(steps) {
                    state = self.old(random);
                }
                run(&mut state, steps);
            }
            Isolation::Snapshot => {
                let start = &self.states[running.start];
                let is_taken = |step: &Step<char, _, _>| matches!(step, Write(key, _) if state.get(key) != start.get(key));
                if steps.iter().any(is_taken) {
                    return false;
                }
                apply(&mut state, steps);
            }
            Isolation::Committed => apply(&mut state, steps),
        }
        if writes(steps) {
            self.states.push(state);
        }
        true
    }
}

fn apply(state: &mut State, steps: &[Step<char, u32, Vec<u32>>]) {
    for step in steps {
        if let Write(key, value) = step {
            state.entry(*key).or_default().push(*value);
        }
    }
}

/// Executes all steps, and fills in the results of the reads.
pub(crate) fn run(state: &mut State, steps: &mut [Step<char, u32, Vec<u32>>]) {
    for step in steps {
        match step {
            Read(key, value) => *value = state.entry(*key).or_default().clone(),
            Write(key, value) => state.entry(*key).or_default().push(*value),
        }
    }
}

/// The dimensions of a generated history.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub(crate) clients: usize,
    pub(crate) transactions: usize,
    pub(crate) keys: u64,
    pub(crate) steps: u64,
}

/// Generates a history of concurrent clients, followed by a final read of all lists.
pub(crate) fn history(isolation: Isolation, size: Size, random: &mut Random) -> Vec<OnLists> {
    let mut database = Database { isolation, states: vec![State::new()] };
    let mut clients: Vec<Option<Running>> = (0..size.clients).map(|_| None).collect();
    let (mut history, mut time, mut value, mut started) = (Vec::new(), 0, 0, 0);
    while history.len() < size.transactions {
        time += 1;
        let client = usize::try_from(random.below(size.clients as u64)).unwrap();
        let Some(running) = &mut clients[client] else {
            if started < size.transactions {
                started += 1;
                let steps = (0..=random.below(size.steps)).map(|_| any_step(size.keys, &mut value, random));
                let transaction = Transaction::unknown(client, ms(time), steps.collect());
                clients[client] = Some(Running { transaction, next: 0, start: database.states.len() - 1 });
            }
            continue;
        };
        if running.next < running.transaction.steps.len() {
            database.step(running, random);
            running.next += 1;
            continue;
        }
        let is_committed = database.commit(running, random);
        let Some(Running { mut transaction, .. }) = clients[client].take() else { continue };
        // Simulate occasional lost responses.
        if random.below(10) != 0 {
            transaction.outcome = if is_committed { Outcome::Committed(ms(time)) } else { Outcome::Aborted };
        }
        history.push(transaction);
    }
    let lists = database.latest().into_iter().map(|(key, list)| Read(key, list)).collect();
    history.push(Transaction::committed(size.clients, ms(time + 1), ms(time + 2), lists));
    history
}

fn any_step(keys: u64, value: &mut u32, random: &mut Random) -> Step<char, u32, Vec<u32>> {
    let key = ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h'][usize::try_from(random.below(keys)).unwrap()];
    *value += 1;
    if random.below(2) == 0 { Read(key, Vec::new()) } else { Write(key, *value) }
}
