//! Finds the transaction that wrote a value. Everything else is derived from this.

use std::{
    collections::HashMap,
    error::Error,
    fmt::{self, Debug, Display, Formatter},
    hash::Hash,
};

use crate::{Step, Transaction};

/// A write of the history.
pub(crate) struct Write {
    pub(crate) transaction: usize,
    /// The position of the step in its transaction.
    pub(crate) step: usize,
    /// The number of the object.
    pub(crate) object: usize,
    /// The write of the same transaction to the same object before it.
    pub(crate) previous: Option<usize>,
    /// Whether this is the last write of the transaction to the object.
    pub(crate) is_last: bool,
}

/// All writes of a history, by object and value. Objects and writes have numbers.
pub(crate) struct Writes<'a, K, V> {
    objects: HashMap<&'a K, usize>,
    by_value: HashMap<(usize, &'a V), usize>,
    values: Vec<&'a V>,
    pub(crate) all: Vec<Write>,
}

impl<'a, K: Eq + Hash + Debug, V: Eq + Hash + Debug> Writes<'a, K, V> {
    pub(crate) fn new<R>(history: &'a [Transaction<K, V, R>]) -> Result<Self, NotUnique> {
        let mut writes =
            Self { objects: HashMap::new(), by_value: HashMap::new(), values: Vec::new(), all: Vec::new() };
        for (transaction, Transaction { steps, .. }) in history.iter().enumerate() {
            let mut latest = HashMap::new();
            for (step, what) in steps.iter().enumerate() {
                let (Step::Write(key, _) | Step::Read(key, _)) = what;
                let count = writes.objects.len();
                let object = *writes.objects.entry(key).or_insert(count);
                let Step::Write(_, value) = what else { continue };
                let write = writes.all.len();
                if writes.by_value.insert((object, value), write).is_some() {
                    return Err(NotUnique(format!("{value:?} is written to {key:?} more than once")));
                }
                let previous = latest.insert(object, write);
                if let Some(previous) = previous {
                    writes.all[previous].is_last = false;
                }
                writes.values.push(value);
                writes.all.push(Write { transaction, step, object, previous, is_last: true });
            }
        }
        Ok(writes)
    }

    pub(crate) fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// Returns the number of an object of the history.
    pub(crate) fn object(&self, key: &K) -> usize {
        self.objects[key]
    }

    /// Returns the write of a value, if there is one. The search is faster if `guess` is right.
    pub(crate) fn find(&self, object: usize, value: &V, guess: Option<usize>) -> Option<usize> {
        let is_right = |guess: &usize| self.values[*guess] == value && self.all[*guess].object == object;
        guess.filter(is_right).or_else(|| self.by_value.get(&(object, value)).copied())
    }
}

/// The error for a history in which the same value was written to the same object twice, so that reads do not
/// show which transaction wrote the value.
///
/// This is a mistake of the test, and not of the database. Use a different value for each write.
#[derive(Clone, PartialEq, Eq)]
pub struct NotUnique(String);

impl Display for NotUnique {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}, so reads do not show who wrote it; let each write use a value of its own", self.0)
    }
}

impl Debug for NotUnique {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl Error for NotUnique {}
