//! A small database of lists with a configurable isolation level, and clients that use it at the same time.

use std::collections::BTreeMap;

use isolation::{
    Outcome,
    Step::{self, Read, Write},
    Transaction,
};

use crate::{OnLists, Random, ms};

/// The isolation level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Isolation {
    /// Transactions run one after another.
    Strict,
    /// The same, but a read-only transaction may see an old state.
    Serial,
    /// A transaction sees the state of its beginning. It commits if no other transaction has written to the
    /// same objects since.
    Snapshot,
    /// Each read sees what is committed at that moment. All writes take effect at the end.
    Committed,
    /// There is no isolation: each step takes effect at once, and some reads see an old state.
    None,
}

pub(crate) type State = BTreeMap<char, Vec<u32>>;

struct Database {
    isolation: Isolation,
    /// All states, the latest one last.
    states: Vec<State>,
}

/// A transaction that has not ended.
struct Running {
    transaction: OnLists,
    /// The next step.
    next: usize,
    /// The latest state when the transaction began.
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

    /// Executes one step, unless this is done at the end.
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

    /// Ends the transaction. Returns whether it has committed.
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

/// The size of a history: the number of transactions, and the number of keys.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub(crate) clients: usize,
    pub(crate) transactions: usize,
    pub(crate) keys: u64,
    pub(crate) steps: u64,
}

/// Returns the history of clients that use the database at the same time. At the end, one of them reads all
/// lists.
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
        // Sometimes the answer is lost.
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
