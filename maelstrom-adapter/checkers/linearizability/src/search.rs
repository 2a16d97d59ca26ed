//! Depth-first search for a linearization, with a cache of visited configurations.
//!
//! A configuration consists of the operations linearized so far and the resulting object state. Equal
//! configurations have the same continuations, so each is visited only once (Lowe). At each step, the
//! candidates are the operations invoked before the earliest response of any operation that is not linearized
//! yet (Wing and Gong).
//!
//! Three pruning rules speed up the search for long histories and pending operations. If valid linearizations
//! exist, each rule preserves at least one:
//!
//! 1. A read whose result matches the current state is linearized immediately, because it changes nothing.
//! 2. Pending operations with the same action are linearized in invocation order.
//! 3. A pending operation is only linearized if its effect is observable: it must change the state, and the
//!    next operation must not overwrite it. Otherwise the linearization is also valid without it.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use super::{Model, Operation, remaining::Remaining};

/// The result of a search.
pub(super) enum End<S> {
    /// A linearization was found.
    Ordered,
    /// No linearization exists.
    Stuck(Stuck<S>),
    /// The configuration limit was reached before the search completed.
    Undecided,
}

/// The furthest point in the history that any partial linearization reaches.
pub(super) struct Stuck<S> {
    /// The time of the first response that cannot be linearized.
    pub(super) answered: Duration,
    /// The object's state when the operation should take effect, in one linearization of all earlier
    /// responses.
    pub(super) state: S,
    /// The operation, as an index into the history.
    pub(super) operation: usize,
}

/// A completed operation, which must appear in the linearization.
struct Answered<'a, A> {
    call: Duration,
    answer: Duration,
    action: &'a A,
    /// The index in the history.
    index: usize,
}

/// An operation with an unknown outcome, which may or may not appear in the linearization.
struct Pending<'a, A> {
    call: Duration,
    action: &'a A,
    /// The previous pending operation with the same action.
    twin: Option<usize>,
}

#[derive(Clone, Copy)]
enum Choice {
    /// An index into the completed operations.
    Answered(usize),
    /// An index into the pending operations.
    Pending(usize),
}

/// A linearized operation, with the information needed to undo it.
struct Step<S> {
    choice: Choice,
    before: S,
    /// The number of reads linearized before this step.
    reads: usize,
}

pub(super) struct Search<'a, M: Model> {
    /// The completed operations, sorted by invocation time.
    answered: Vec<Answered<'a, M::Action>>,
    /// The pending operations, sorted by invocation time.
    pending: Vec<Pending<'a, M::Action>>,
    /// The completed operations that are not linearized yet.
    answered_left: Remaining,
    /// The pending operations that are not linearized yet.
    pending_left: Remaining,
    /// A bitset of the pending operations that are linearized.
    pending_placed: Vec<u32>,
    state: M::State,
    path: Vec<Step<M::State>>,
    /// The completed reads that were linearized eagerly (rule 1).
    reads: Vec<usize>,
    /// The fingerprints of the visited configurations.
    visited: HashSet<u128>,
    /// The operation that the previous step undid. The next step tries the candidates after it.
    tried: Option<Choice>,
    stuck: Option<Stuck<M::State>>,
}

impl<'a, M: Model> Search<'a, M> {
    pub(super) fn new(history: &'a [Operation<M::Action>], initial: M::State) -> Self {
        let mut sorted: Vec<(usize, &Operation<M::Action>)> = history.iter().enumerate().collect();
        sorted.sort_by_key(|(_, operation)| operation.call);
        let answered: Vec<_> = sorted
            .iter()
            .filter_map(|(index, Operation { call, answer, action, .. })| {
                // Clamp the response time in case the client's clock went backward.
                let answer = (*answer)?.max(*call);
                Some(Answered { call: *call, answer, action, index: *index })
            })
            .collect();
        let pending = pending::<M>(sorted.into_iter().map(|(_, operation)| operation));
        let mut search = Self {
            answered_left: Remaining::new(answered.len()),
            pending_left: Remaining::new(pending.len()),
            pending_placed: vec![0; pending.len().div_ceil(32)],
            state: initial,
            path: Vec::new(),
            reads: Vec::new(),
            visited: HashSet::new(),
            tried: None,
            stuck: None,
            answered,
            pending,
        };
        search.place_reads();
        search
    }

    /// Returns the number of configurations that were visited.
    pub(super) fn configurations(&self) -> usize {
        self.visited.len()
    }

    /// Runs the search for up to `steps` steps. Returns `None` if it is still incomplete.
    pub(super) fn advance(&mut self, steps: usize, configurations_max: usize) -> Option<End<M::State>> {
        for _ in 0..steps {
            if self.answered_left.first().is_none() {
                return Some(End::Ordered);
            }
            if self.configurations() > configurations_max {
                return Some(End::Undecided);
            }
            let tried = self.tried.take();
            if self.place_next(tried) {
                continue;
            }
            self.note_stuck();
            self.tried = self.undo();
            if self.tried.is_none() {
                return Some(self.stuck.take().map_or(End::Undecided, End::Stuck));
            }
        }
        None
    }

    /// Linearizes the first candidate after `tried` that leads to an unvisited configuration.
    fn place_next(&mut self, tried: Option<Choice>) -> bool {
        let deadline = self.first_answer();
        let (mut answered, mut pending) = match tried {
            None => (self.answered_left.first(), self.pending_left.first()),
            Some(Choice::Answered(index)) => (self.answered_left.after(index), self.pending_left.first()),
            Some(Choice::Pending(index)) => (None, self.pending_left.after(index)),
        };
        while let Some(index) = answered.filter(|index| self.answered[*index].call <= deadline) {
            if self.place(Choice::Answered(index)) {
                return true;
            }
            answered = self.answered_left.after(index);
        }
        while let Some(index) = pending.filter(|index| self.pending[*index].call <= deadline) {
            if self.place(Choice::Pending(index)) {
                return true;
            }
            pending = self.pending_left.after(index);
        }
        false
    }

    /// Returns the earliest response time among the remaining operations. An operation invoked after that
    /// time cannot be linearized next.
    fn first_answer(&self) -> Duration {
        let mut deadline = Duration::MAX;
        for index in self.answered_left.iter() {
            let operation = &self.answered[index];
            if operation.call > deadline {
                break;
            }
            deadline = deadline.min(operation.answer);
        }
        deadline
    }

    /// Returns the completed operations that may be linearized next.
    fn candidates(&self) -> impl Iterator<Item = usize> + '_ {
        let deadline = self.first_answer();
        self.answered_left.iter().take_while(move |index| self.answered[*index].call <= deadline)
    }

    /// Linearizes an operation. Returns `false` if it is invalid here or leads to a visited configuration.
    fn place(&mut self, choice: Choice) -> bool {
        let Some(after) = self.state_after(choice) else { return false };
        let before = std::mem::replace(&mut self.state, after);
        self.path.push(Step { choice, before, reads: self.reads.len() });
        self.set_placed(choice, true);
        self.place_reads();
        let is_new = self.visited.insert(self.fingerprint());
        if !is_new {
            self.undo();
        }
        is_new
    }

    fn state_after(&self, choice: Choice) -> Option<M::State> {
        let (action, is_pending) = match choice {
            Choice::Answered(index) => (self.answered[index].action, false),
            Choice::Pending(index) if self.has_twin_left(index) => return None,
            Choice::Pending(index) => (self.pending[index].action, true),
        };
        if self.is_after_pending() && M::overwrites(action) {
            return None;
        }
        let after = M::step(&self.state, action)?;
        (!is_pending || after != self.state).then_some(after)
    }

    fn has_twin_left(&self, pending: usize) -> bool {
        let twin = self.pending[pending].twin;
        twin.is_some_and(|twin| self.pending_placed[twin / 32] & (1 << (twin % 32)) == 0)
    }

    /// Returns whether the last linearized operation is a pending one whose effect has not been observed yet.
    fn is_after_pending(&self) -> bool {
        let last = self.path.last();
        last.is_some_and(|step| matches!(step.choice, Choice::Pending(_)) && step.reads == self.reads.len())
    }

    /// Applies rule 1: linearizes every candidate read whose result matches the current state.
    fn place_reads(&mut self) {
        while let Some(read) = self.fitting_read() {
            self.answered_left.take_out(read);
            self.reads.push(read);
        }
    }

    fn fitting_read(&self) -> Option<usize> {
        self.candidates().find(|index| {
            let action = self.answered[*index].action;
            M::is_read(action) && M::step(&self.state, action).is_some()
        })
    }

    /// Undoes the last linearized operation and the reads that follow it.
    fn undo(&mut self) -> Option<Choice> {
        let step = self.path.pop()?;
        for read in self.reads.drain(step.reads..).rev() {
            self.answered_left.put_back(read);
        }
        self.set_placed(step.choice, false);
        self.state = step.before;
        Some(step.choice)
    }

    fn set_placed(&mut self, choice: Choice, is_placed: bool) {
        match choice {
            Choice::Answered(index) if is_placed => self.answered_left.take_out(index),
            Choice::Answered(index) => self.answered_left.put_back(index),
            Choice::Pending(index) => {
                self.pending_placed[index / 32] ^= 1 << (index % 32);
                if is_placed { self.pending_left.take_out(index) } else { self.pending_left.put_back(index) }
            }
        }
    }

    /// Returns a 128-bit hash of the current configuration. Storing only hashes keeps memory usage low, and a
    /// collision is less likely than a hardware memory error.
    fn fingerprint(&self) -> u128 {
        let mut halves = [DefaultHasher::new(), DefaultHasher::new()];
        for (half, number) in halves.iter_mut().zip(0_u8..) {
            (number, &self.state, &self.pending_placed).hash(half);
            // Hashing the candidates is enough: every other completed operation invoked before the earliest
            // remaining response is already linearized. The number of candidates is bounded by the number of
            // overlapping operations.
            self.candidates().for_each(|index| index.hash(half));
        }
        let [high, low] = halves.map(|half| u128::from(half.finish()));
        high << 64 | low
    }

    /// Records the current dead end if it explains more responses than any previous one.
    ///
    /// A configuration that ends with an unobserved pending operation is skipped, because its predecessor
    /// explains the same responses.
    fn note_stuck(&mut self) {
        let answered = self.first_answer();
        if self.is_after_pending() || self.stuck.as_ref().is_some_and(|stuck| stuck.answered >= answered) {
            return;
        }
        let operation = self.candidates().map(|index| &self.answered[index]).find(|o| o.answer == answered);
        self.stuck = operation.map(|o| Stuck { answered, state: self.state.clone(), operation: o.index });
    }
}

/// Returns the pending operations, each linked to the previous one with the same action. Pending reads are
/// omitted because they have no result.
fn pending<'a, M: Model>(
    sorted: impl Iterator<Item = &'a Operation<M::Action>>,
) -> Vec<Pending<'a, M::Action>>
where
    M::Action: 'a,
{
    let mut last_of_kind: HashMap<&M::Action, usize> = HashMap::new();
    let mut pending = Vec::new();
    for operation in sorted.filter(|o| o.answer.is_none() && !M::is_read(&o.action)) {
        let twin = last_of_kind.insert(&operation.action, pending.len());
        pending.push(Pending { call: operation.call, action: &operation.action, twin });
    }
    pending
}
