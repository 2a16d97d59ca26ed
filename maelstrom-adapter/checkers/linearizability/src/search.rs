//! Searches for an order of the operations. It is a depth-first search that remembers the configurations that
//! it has visited.
//!
//! A configuration says which operations are in the order so far, and the resulting state of the object. Two
//! equal configurations have the same future, so each is visited once (Lowe). In each step, the candidates
//! for the next place are the operations that were called before the first answer of any operation that is
//! not in the order yet (Wing and Gong).
//!
//! Three rules make the search fast for long histories and pending operations. If there are valid orders,
//! each rule keeps at least one of them:
//!
//! 1. A read whose result matches the current state takes effect at once, because it changes nothing.
//! 2. Among pending operations with the same action, the one that was called first comes first.
//! 3. A pending operation only takes effect if that is visible: it must change the state, and the next
//!    operation must not overwrite its effect. Otherwise the order is also valid without it.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use super::{Model, Operation, remaining::Remaining};

/// The result of a search.
pub(super) enum End<S> {
    /// An order was found.
    Ordered,
    /// There is no valid order.
    Stuck(Stuck<S>),
    /// The limit of configurations was reached before the result was known.
    Undecided,
}

/// The point that no order gets past.
pub(super) struct Stuck<S> {
    /// The time of the answer that cannot be explained. All earlier answers can be explained.
    pub(super) answered: Duration,
    /// The state of the object when the operation should take effect, in one of the orders that explain all
    /// earlier answers.
    pub(super) state: S,
    /// The operation, as an index into the history.
    pub(super) operation: usize,
}

/// An operation that was answered, so it must be in the order.
struct Answered<'a, A> {
    call: Duration,
    answer: Duration,
    action: &'a A,
    /// The index in the history.
    index: usize,
}

/// An operation with an unknown outcome, so it may be in the order.
struct Pending<'a, A> {
    call: Duration,
    action: &'a A,
    /// The previous pending operation with the same action.
    twin: Option<usize>,
}

#[derive(Clone, Copy)]
enum Choice {
    /// An index into the answered operations.
    Answered(usize),
    /// An index into the pending operations.
    Pending(usize),
}

/// An operation that was added to the order, with the information for removing it again.
struct Step<S> {
    choice: Choice,
    before: S,
    /// How many reads were in the order before.
    reads: usize,
}

pub(super) struct Search<'a, M: Model> {
    /// Ordered by their calls.
    answered: Vec<Answered<'a, M::Action>>,
    /// Ordered by their calls.
    pending: Vec<Pending<'a, M::Action>>,
    /// The answered operations that are not in the order yet.
    answered_left: Remaining,
    /// The pending operations that are not in the order yet.
    pending_left: Remaining,
    /// The pending operations that are in the order, one bit for each.
    pending_placed: Vec<u32>,
    state: M::State,
    path: Vec<Step<M::State>>,
    /// The answered reads that rule 1 has added to the order.
    reads: Vec<usize>,
    /// The fingerprints of the visited configurations.
    visited: HashSet<u128>,
    /// The operation that the previous step has removed from the order. The next step tries the candidates
    /// after it.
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
                // If the client's clock went back, the answer would come before the call.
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

    /// Continues the search for so many steps. Returns `None` if it has not ended by then.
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

    /// Adds the first candidate after `tried` to the order that leads to a new configuration.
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

    /// Returns the time of the first answer among the operations that are not in the order. Operations that
    /// were called after it take effect later.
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

    /// Returns the answered operations that may take effect next.
    fn candidates(&self) -> impl Iterator<Item = usize> + '_ {
        let deadline = self.first_answer();
        self.answered_left.iter().take_while(move |index| self.answered[*index].call <= deadline)
    }

    /// Adds an operation to the order. Returns false if this is impossible, or leads to a visited
    /// configuration.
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

    /// Returns whether the last operation in the order is a pending one whose effect is not visible yet.
    fn is_after_pending(&self) -> bool {
        let last = self.path.last();
        last.is_some_and(|step| matches!(step.choice, Choice::Pending(_)) && step.reads == self.reads.len())
    }

    /// Applies rule 1: adds every read to the order whose result matches the current state.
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

    /// Removes the last operation from the order, and the reads after it.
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

    /// Returns 128 bits that identify the current configuration, so that a long search needs little memory. A
    /// collision is less likely than a memory error.
    fn fingerprint(&self) -> u128 {
        let mut halves = [DefaultHasher::new(), DefaultHasher::new()];
        for (half, number) in halves.iter_mut().zip(0_u8..) {
            (number, &self.state, &self.pending_placed).hash(half);
            // The candidates determine which answered operations are in the order: all others that were
            // called before the first answer. There are never more candidates than operations that overlap.
            self.candidates().for_each(|index| index.hash(half));
        }
        let [high, low] = halves.map(|half| u128::from(half.finish()));
        high << 64 | low
    }

    /// Remembers the current configuration, from which there is no way on, if no other has explained as many
    /// answers.
    ///
    /// If the last operation is a pending one without a visible effect, it is left out, because the
    /// configuration before it explains the same answers.
    fn note_stuck(&mut self) {
        let answered = self.first_answer();
        if self.is_after_pending() || self.stuck.as_ref().is_some_and(|stuck| stuck.answered >= answered) {
            return;
        }
        let operation = self.candidates().map(|index| &self.answered[index]).find(|o| o.answer == answered);
        self.stuck = operation.map(|o| Stuck { answered, state: self.state.clone(), operation: o.index });
    }
}

/// Returns the pending operations with their twins. Pending reads have no result, and are left out.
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
