//! Checks whether the history of a concurrent object, or of a distributed store, is **linearizable**.
//!
//! Run clients against the object, record what they observe, and check the history. A history is linearizable
//! (Herlihy and Wing, 1990) if every operation appears to take effect atomically at some point between its
//! invocation and its response. In other words, the object behaves like a single copy that executes one
//! operation at a time.
//!
//! A [`Model`] defines the object's sequential behavior. This example models an integer register:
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
//!     /// Holds the value that the read returned.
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
//!     Operation::answered(2, ms(5), ms(15), Action::Read(7)), // concurrent: may or may not see the write
//! ];
//! assert!(check::<Register>(&history, &0).is_ok());
//!
//! history.push(Operation::answered(2, ms(20), ms(30), Action::Read(0))); // stale read
//! let error = check::<Register>(&history, &0).unwrap_err();
//! assert_eq!((error.state, error.unexplained), (7, history[2].clone()));
//! ```
//!
//! # What to record
//!
//! - **Completed operations**, with their invocation and response times. All clients must use the same clock.
//! - **Pending operations**, for example after a timeout or a broken connection. They may take effect at any
//!   time after their invocation, or never: see [`Operation::pending`].
//! - **Omit** operations that definitely had no effect, such as rejected ones.
//!
//! # Stores with many keys
//!
//! Independent objects, such as a store's keys, can be checked separately: a history is linearizable if and
//! only if each object's history is. This is much faster, and the model only needs to describe a single
//! object. [`check_by_key`] interleaves the per-object searches, and stops at the first violation:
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
//! If the objects have different initial states, or you need a verdict per object, split the history with
//! [`by_key`].
//!
//! # Performance
//!
//! The problem is NP-complete. Running time depends less on the history length than on how many operations
//! overlap and how many are pending. The checker uses the Wing and Gong algorithm (1993) with Lowe's cache of
//! visited configurations ("Testing for linearizability", 2017). Checking 100,000 operations from ten clients
//! takes less than a second; the README has more timings.
//!
//! In the following cases, each additional operation can double the running time and memory usage:
//!
//! - **Many overlapping writes.** Twenty concurrent increments produce 2²⁰ configurations if no order
//!   explains the later results. Use several keys.
//! - **Many pending writes.** Each may or may not have taken effect before any later operation. Increase the
//!   client timeout, and periodically switch to new keys.
//!
//! [`check_within`] returns [`Verdict::Unknown`] when it reaches a limit. The search keeps one copy of the
//! [`State`](Model::State) per operation, so a large state should use structural sharing.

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

/// The sequential specification of an object: its behavior when operations run one at a time.
pub trait Model {
    /// The state of the object.
    type State: Clone + Eq + Hash + Debug;
    /// An operation together with the result that the client observed. Pending operations must be
    /// representable without a result.
    type Action: Clone + Eq + Hash + Debug;

    /// Returns the state after `action`, or `None` if the object would have returned a different result in
    /// this state.
    fn step(state: &Self::State, action: &Self::Action) -> Option<Self::State>;

    /// Returns whether the action is read-only. Implementing this method is optional, but makes the search
    /// much faster.
    fn is_read(action: &Self::Action) -> bool {
        let _ = action;
        false
    }

    /// Returns whether the action is valid in every state and always produces the same new state, like a
    /// blind write. Implementing this method is optional, but speeds up the search if there are pending
    /// operations.
    fn overwrites(action: &Self::Action) -> bool {
        let _ = action;
        false
    }
}

/// An operation as observed by its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operation<A> {
    /// The client ID. Only used in error messages, not by the search.
    pub client: usize,
    /// The invocation time. All times in a history must be measured from the same origin.
    pub call: Duration,
    /// The response time, or `None` if the operation is pending.
    pub answer: Option<Duration>,
    /// The operation and its result.
    pub action: A,
}

impl<A> Operation<A> {
    /// Creates a completed operation.
    pub const fn answered(client: usize, call: Duration, answer: Duration, action: A) -> Self {
        Self { client, call, answer: Some(answer), action }
    }

    /// Creates an operation with an unknown outcome. It may take effect at any time after its invocation, or
    /// never.
    pub const fn pending(client: usize, call: Duration, action: A) -> Self {
        Self { client, call, answer: None, action }
    }
}

/// Resource limits for [`check_within`] and [`check_by_key`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum search time. Unlimited by default.
    pub time: Duration,
    /// The maximum number of configurations to visit. A configuration is a set of linearized operations plus
    /// the resulting state. Unlimited by default.
    ///
    /// This also bounds memory usage, at about 50 bytes per configuration. Unlike a time limit, it gives the
    /// same verdict on every machine.
    pub configurations: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { time: Duration::MAX, configurations: usize::MAX }
    }
}

/// Checks the history of one object, starting from the `initial` state. The operations may be in any order.
///
/// # Errors
/// If the history is not linearizable, returns the first response that no linearization explains.
pub fn check<M: Model>(
    history: &[Operation<M::Action>],
    initial: &M::State,
) -> Result<(), NotLinearizable<M>> {
    match check_within(history, initial, Limits::default()) {
        Verdict::NotLinearizable(error) => Err(error),
        // A search without limits never returns `Unknown`.
        Verdict::Linearizable | Verdict::Unknown => Ok(()),
    }
}

/// Like [`check`], but gives up when it reaches a limit.
#[must_use]
pub fn check_within<M: Model>(
    history: &[Operation<M::Action>],
    initial: &M::State,
    limits: Limits,
) -> Verdict<M> {
    interleave([history], initial, limits)
}

/// Checks the history of many independent objects, each starting from the `initial` state. `key` maps an
/// action to its object.
///
/// The per-object searches are interleaved and all stop at the first violation, so an object that is
/// expensive to check cannot hide a violation on another. A violation lists only the operations on the
/// affected object.
///
/// The limits are shared by all searches. If the configuration limit is exceeded, the largest search is
/// abandoned and the others continue. The verdict is then [`Verdict::Unknown`], unless one of them finds a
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

/// The number of steps that a search runs before yielding to the next one. The time limit is checked once per
/// turn.
const STEPS_PER_TURN: usize = 64;

/// Runs one search per history, round-robin, until one finds a violation or all complete.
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

/// Returns whether the history is linearizable from at least one of the `initial` states.
///
/// Use this if the object was already in use when recording started.
#[must_use]
pub fn is_linearizable<M: Model>(history: &[Operation<M::Action>], initial: &[M::State]) -> bool {
    initial.iter().any(|state| check::<M>(history, state).is_ok())
}

/// Returns the history as of time `end`, sorted by invocation time. Operations still in flight become
/// pending. Pending reads are omitted because they have no result.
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

/// Splits a history by object. `key` maps an action to its object.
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

/// Compiles the README examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
