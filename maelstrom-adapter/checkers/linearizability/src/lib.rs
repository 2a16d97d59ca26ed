//! Checks whether the history of a concurrent object, or of a distributed store, is **linearizable**.
//!
//! Run clients against it, record what each of them saw, and check the history. It is linearizable (Herlihy
//! and Wing, 1990) if every operation can have taken effect at a single moment between its call and its
//! answer. In other words, the object looks to its clients like a single copy that does one thing at a time.
//!
//! A [`Model`] defines what the object does when it has only one client. This is a register with a number:
//!
//! ```
//! use std::time::Duration;
//! use linearizability::{Model, Operation, check};
//!
//! struct Register;
//!
//! #[derive(Clone, PartialEq, Eq, Hash, Debug)]
//! enum Action {
//!     Write(u32),
//!     /// With the value that the client was told.
//!     Read(u32),
//! }
//!
//! impl Model for Register {
//!     type State = u32;
//!     type Action = Action;
//!
//!     fn step(state: &u32, action: &Action) -> Option<u32> {
//!         match action {
//!             Action::Write(value) => Some(*value),
//!             Action::Read(seen) => (seen == state).then_some(*state),
//!         }
//!     }
//!     fn is_read(action: &Action) -> bool {
//!         matches!(action, Action::Read(_))
//!     }
//! }
//!
//! let ms = Duration::from_millis;
//! let mut history = vec![
//!     Operation::answered(1, ms(0), ms(10), Action::Write(7)),
//!     Operation::answered(2, ms(5), ms(15), Action::Read(7)), // during the write: it may see it or not
//! ];
//! assert!(check::<Register>(&history, &0).is_ok());
//!
//! history.push(Operation::answered(2, ms(20), ms(30), Action::Read(0))); // the write is forgotten
//! let error = check::<Register>(&history, &0).unwrap_err();
//! assert_eq!((error.state, error.unexplained), (7, history[2].clone()));
//! ```
//!
//! # What to record
//!
//! - **Answered operations** with the times of their call and of their answer. All clients must use the same
//!   clock.
//! - **Pending operations**, for example after a timeout or a broken connection. They may take effect at any
//!   time after their call, or never: see [`Operation::pending`].
//! - **Not** the operations that certainly had no effect, such as refused ones.
//!
//! # Stores with many keys
//!
//! Independent objects, such as the keys of a store, can be checked one by one: a history is linearizable if
//! and only if the history of each object is. This is much faster, and the model only needs to describe a
//! single object. [`check_by_key`] searches the histories of all objects in turn, and stops at the first
//! violation:
//!
//! ```
//! # use std::time::Duration;
//! # use linearizability::{Limits, Model, Operation, Verdict, check_by_key};
//! # struct Counter;
//! # impl Model for Counter {
//! #     type State = u32;
//! #     type Action = Increment;
//! #     fn step(state: &u32, action: &Increment) -> Option<u32> {
//! #         (action.result == state + 1).then_some(action.result)
//! #     }
//! # }
//! #[derive(Clone, PartialEq, Eq, Hash, Debug)]
//! struct Increment {
//!     counter: &'static str,
//!     result: u32,
//! }
//! # let ms = Duration::from_millis;
//! # let history = vec![
//! #     Operation::answered(1, ms(0), ms(10), Increment { counter: "a", result: 1 }),
//! #     Operation::answered(2, ms(20), ms(30), Increment { counter: "b", result: 1 }),
//! # ];
//! let verdict = check_by_key::<Counter, _>(&history, &0, |action| action.counter, Limits::default());
//! if let Verdict::NotLinearizable(error) = verdict {
//!     panic!("counter {}: {error}", error.unexplained.action.counter);
//! }
//! ```
//!
//! If the objects begin in different states, or you need a verdict for each of them, split the history with
//! [`by_key`].
//!
//! # How long it takes
//!
//! The problem is NP-complete. The time does not depend on the length of the history as much as on how many
//! operations overlap, and how many are pending. The search is the one of Wing and Gong (1993), with the
//! memory of visited configurations that Lowe added ("Testing for linearizability", 2017). The README has a
//! table of times: 100,000 operations of ten clients take less than a second.
//!
//! These cases are slow. Each additional operation can double the time and the memory:
//!
//! - **Many overlapping changes.** Twenty increments at the same time have 2²⁰ configurations, if no order
//!   explains what follows. Use several keys.
//! - **Many pending changes.** Each may have taken effect before any later operation, or not. Let clients
//!   wait longer for their answers, and use new keys from time to time.
//!
//! [`check_within`] stops at a limit, and then returns [`Verdict::Unknown`]. The search keeps a copy of the
//! [`State`](Model::State) for each operation of the history. If the state is large, its copies should share
//! the unchanged parts.

mod remaining;
mod search;
mod verdict;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    hash::Hash,
    time::{Duration, Instant},
};

use search::{End, Search};

pub use verdict::{NotLinearizable, Verdict};

/// The sequential specification of an object: what it does if its operations run one after another.
pub trait Model {
    /// The state of the object.
    type State: Clone + Eq + Hash + Debug;
    /// An operation together with the client's result. A pending operation has no result, so its action must
    /// be complete without one.
    type Action: Clone + Eq + Hash + Debug;

    /// Returns the state after `action`, or `None` if the object would have given another result in this
    /// state.
    fn step(state: &Self::State, action: &Self::Action) -> Option<Self::State>;

    /// Returns whether the action never changes the state. This is optional, and makes the search much
    /// faster.
    fn is_read(action: &Self::Action) -> bool {
        let _ = action;
        false
    }

    /// Returns whether the action is possible in every state, and always leads to the same new state, like a
    /// write. This is optional, and makes the search faster if there are pending operations.
    fn overwrites(action: &Self::Action) -> bool {
        let _ = action;
        false
    }
}

/// One operation, as its client saw it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operation<A> {
    /// The client. It is only used in messages, and not by the search.
    pub client: usize,
    /// When it was called. All operations must use the same starting point.
    pub call: Duration,
    /// When it was answered, or `None` if it is pending.
    pub answer: Option<Duration>,
    /// The operation and its result.
    pub action: A,
}

impl<A> Operation<A> {
    /// Creates an operation that was answered.
    pub const fn answered(client: usize, call: Duration, answer: Duration, action: A) -> Self {
        Self { client, call, answer: Some(answer), action }
    }

    /// Creates an operation with an unknown outcome. It may take effect at any time after its call, or never.
    pub const fn pending(client: usize, call: Duration, action: A) -> Self {
        Self { client, call, answer: None, action }
    }
}

/// The limits at which [`check_within`] and [`check_by_key`] stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum time of the search. By default there is no limit.
    pub time: Duration,
    /// The maximum number of configurations. A configuration is a set of operations that have taken effect,
    /// with the resulting state. By default there is no limit.
    ///
    /// This also limits the memory, because each configuration takes about 50 bytes. Unlike a time limit, it
    /// leads to the same verdict on every machine.
    pub configurations: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { time: Duration::MAX, configurations: usize::MAX }
    }
}

/// Checks the history of one object, which begins in the state `initial`. The operations may be in any order.
///
/// # Errors
/// If the history is not linearizable, returns the first answer that cannot be explained.
pub fn check<M: Model>(
    history: &[Operation<M::Action>],
    initial: &M::State,
) -> Result<(), NotLinearizable<M>> {
    match check_within(history, initial, Limits::default()) {
        Verdict::NotLinearizable(error) => Err(error),
        // Without limits, the search never ends with an unknown result.
        Verdict::Linearizable | Verdict::Unknown => Ok(()),
    }
}

/// Does the same as [`check`], but stops at a limit.
#[must_use]
pub fn check_within<M: Model>(
    history: &[Operation<M::Action>],
    initial: &M::State,
    limits: Limits,
) -> Verdict<M> {
    interleave([history], initial, limits)
}

/// Checks the history of many independent objects, which all begin in the state `initial`. `key` returns the
/// object of an action.
///
/// The searches of the objects take turns, and the first violation ends all of them. So an object that is
/// hard to check does not hide the violation of another one. The violation only lists operations on its own
/// object.
///
/// The limits apply to all searches together. If they have too many configurations, the largest search is
/// given up and the others continue. The verdict is then [`Verdict::Unknown`], unless one of them finds a
/// violation.
#[must_use]
pub fn check_by_key<M: Model, K: Ord>(
    history: &[Operation<M::Action>],
    initial: &M::State,
    key: impl Fn(&M::Action) -> K,
    limits: Limits,
) -> Verdict<M> {
    let histories = by_key(history.iter().cloned(), key);
    interleave(histories.values().map(Vec::as_slice), initial, limits)
}

/// The number of steps of a search before the next one has its turn. The clock is read once for each turn.
const STEPS_PER_TURN: usize = 64;

/// Runs a search for each history, in turns, until one finds a violation or all have ended.
fn interleave<'a, M: Model<Action: 'a>>(
    histories: impl IntoIterator<Item = &'a [Operation<M::Action>]>,
    initial: &M::State,
    limits: Limits,
) -> Verdict<M> {
    let start = Instant::now();
    let search = |history| (history, Search::<M>::new(history, initial.clone()));
    let mut searches: Vec<_> = histories.into_iter().map(search).collect();
    let mut verdict = Verdict::Linearizable;
    while !searches.is_empty() {
        let mut unfinished = Vec::with_capacity(searches.len());
        for (history, mut search) in searches {
            match search.advance(STEPS_PER_TURN, limits.configurations) {
                Some(End::Ordered) => {}
                Some(End::Undecided) => verdict = Verdict::Unknown,
                Some(End::Stuck(stuck)) => {
                    return Verdict::NotLinearizable(NotLinearizable {
                        operations: prefix::<M>(history, stuck.answered),
                        unexplained: history[stuck.operation].clone(),
                        state: stuck.state,
                    });
                }
                None if start.elapsed() >= limits.time => return Verdict::Unknown,
                None => unfinished.push((history, search)),
            }
        }
        searches = unfinished;
        let mut total: usize = searches.iter().map(|(_, search)| search.configurations()).sum();
        if total > limits.configurations {
            searches.sort_by_key(|(_, search)| search.configurations());
            verdict = Verdict::Unknown;
        }
        while let Some((_, largest)) = searches.pop_if(|_| total > limits.configurations) {
            total -= largest.configurations();
        }
    }
    verdict
}

/// Returns whether the history is linearizable for an object that begins in one of the states `initial`.
///
/// Use this for histories of an object that was already in use.
#[must_use]
pub fn is_linearizable<M: Model>(history: &[Operation<M::Action>], initial: &[M::State]) -> bool {
    initial.iter().any(|state| check::<M>(history, state).is_ok())
}

/// Returns the history as it was at the time `end`, ordered by the calls. Operations that were not answered
/// by then are pending. Pending reads are left out, because they have no result.
fn prefix<M: Model>(history: &[Operation<M::Action>], end: Duration) -> Vec<Operation<M::Action>> {
    let called = history.iter().filter(|operation| operation.call <= end);
    let mut prefix: Vec<_> = called
        .filter(|o| o.answer.is_some_and(|answer| answer <= end) || !M::is_read(&o.action))
        .cloned()
        .collect();
    for operation in &mut prefix {
        operation.answer = operation.answer.filter(|answer| *answer <= end);
    }
    prefix.sort_by_key(|operation| operation.call);
    prefix
}

/// Returns a separate history for each object. `key` returns the object of an action.
pub fn by_key<A, K: Ord>(
    history: impl IntoIterator<Item = Operation<A>>,
    key: impl Fn(&A) -> K,
) -> BTreeMap<K, Vec<Operation<A>>> {
    let mut histories = BTreeMap::<K, Vec<_>>::new();
    for operation in history {
        histories.entry(key(&operation.action)).or_default().push(operation);
    }
    histories
}

/// Compiles the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
