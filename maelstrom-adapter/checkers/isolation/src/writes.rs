//! Maps each value to the transaction that wrote it. All other analysis builds on this index.

use std::{
    collections::HashMap,
    error::Error,
    fmt::{self, Debug, Display, Formatter},
    hash::Hash,
};

use crate::{Step, Transaction};

/// A write in the history.
pub(crate) struct Write {
    pub(crate) transaction: usize,
    /// The position of the step in its transaction.
    pub(crate) step: usize,
    /// The object's index.
    pub(crate) object: usize,
    /// The transaction's previous write to the same object.
    pub(crate) previous: Option<usize>,
    /// Whether this is the transaction's last write to the object.
    pub(crate) is_last: bool,
}

/// All writes in a history, keyed by object and value. Objects and writes are identified by index.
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
                    return Err(NotUnique(format!("{value:?} was written to {key:?} more than once")));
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

    /// Returns the object index for `key`, which must occur in the history.
    pub(crate) fn object(&self, key: &K) -> usize {
        self.objects[key]
    }

    /// Returns the write that produced `value`, if any. A correct `guess` avoids the hash lookup.
    pub(crate) fn find(&self, object: usize, value: &V, guess: Option<usize>) -> Option<usize> {
        let is_right = |guess: &usize| self.values[*guess] == value && self.all[*guess].object == object;
        guess.filter(is_right).or_else(|| self.by_value.get(&(object, value)).copied())
    }
}

/// The error returned if the same value was written to the same object twice, which makes its writer
/// ambiguous.
///
/// This indicates a bug in the test, not in the database. Use a unique value for each write.
#[derive(Clone, PartialEq, Eq)]
pub struct NotUnique(String);

impl Display for NotUnique {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}, so its writer is ambiguous; use a unique value for each write", self.0)
    }
}

impl Debug for NotUnique {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl Error for NotUnique {}
