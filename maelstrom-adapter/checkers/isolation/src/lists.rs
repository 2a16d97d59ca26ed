//! The checker for lists, where a write appends an element.
//!
//! Each read reveals the order of all earlier appends. If all reads of a list agree, the longest one gives
//! the version order, and any elements missing from it were appended later. If the reads disagree, only their
//! common prefix is used.

use std::{collections::HashMap, fmt::Debug, hash::Hash};

use crate::{
    Anomaly, NotUnique, Outcome, Report, Step, Transaction,
    history::History,
    versions::{Access, Versions},
    writes::Writes,
};

/// Checks transactions on initially empty lists. The transactions may be in any order.
///
/// # Errors
/// Fails if the same value was appended to the same list twice.
pub fn check_lists<K: Eq + Hash + Debug, V: Eq + Hash + Debug>(
    history: &[Transaction<K, V, Vec<V>>],
) -> Result<Report, NotUnique> {
    let writes = Writes::new(history)?;
    let mut versions = Versions::new(&writes.all, writes.object_count());
    let mut judge = History {
        transactions: history,
        report: Report::default(),
        verbs: ("append", "appended"),
        show: show_list,
    };
    let mut reads = Reads::new(&writes);
    for (index, transaction) in history.iter().enumerate() {
        let Outcome::Committed(_) = transaction.outcome else { continue };
        find_internal(&mut judge, index);
        let accesses = transaction.steps.iter().enumerate().filter_map(|(step, what)| match what {
            Step::Write(key, value) => writes.find(writes.object(key), value, None).map(Access::Write),
            Step::Read(key, seen) => {
                let latest = reads.add(&mut judge, (index, step), key, seen);
                Some(Access::Read(latest.unwrap_or_else(|| versions.first(writes.object(key)))))
            }
        });
        let accesses = accesses.collect();
        versions.add(index, accesses, true);
    }
    let orders = reads.orders(&mut judge);
    put_in_order(&mut versions, &orders, |write| history[write].outcome != Outcome::Aborted);
    Ok(judge.judge(&versions))
}

/// Formats a read result. Long lists are shortened to their last elements.
fn show_list<V: Debug>(seen: &Vec<V>) -> String {
    const SHOWN: usize = 12;
    match seen.len().checked_sub(SHOWN) {
        None | Some(0) => format!("{seen:?}"),
        Some(left_out) => format!("[…, {}", &format!("{:?}", &seen[left_out..])[1..]),
    }
}

/// The read results of all committed transactions.
struct Reads<'a, K, V> {
    writes: &'a Writes<'a, K, V>,
    all: Vec<Read>,
    /// The longest read of each list so far.
    longest: Vec<Option<usize>>,
    /// For each write, the 1-based index of the last read that observed it.
    shown: Vec<usize>,
}

struct Read {
    transaction: usize,
    object: usize,
    /// The writes that appended the elements.
    elements: Vec<usize>,
}

impl<'a, K: Eq + Hash + Debug, V: Eq + Hash + Debug> Reads<'a, K, V> {
    fn new(writes: &'a Writes<'a, K, V>) -> Self {
        let longest = vec![None; writes.object_count()];
        let shown = vec![0; writes.all.len()];
        Self { writes, all: Vec::new(), longest, shown }
    }

    /// Adds a read result, and returns the write that appended its last element. Invalid elements are
    /// recorded as anomalies and skipped.
    fn add(
        &mut self,
        judge: &mut History<'_, K, V, Vec<V>>,
        (reader, step): (usize, usize),
        key: &K,
        seen: &[V],
    ) -> Option<usize> {
        let object = self.writes.object(key);
        let number = self.all.len() + 1;
        let guess = self.longest[object].map_or(&[][..], |longest| &self.all[longest].elements);
        let mut elements = Vec::with_capacity(seen.len());
        for (place, value) in seen.iter().enumerate() {
            let Some(element) = self.writes.find(object, value, guess.get(place).copied()) else {
                judge.note(Anomaly::GarbageRead, vec![reader], |_, names| {
                    format!(
                        "  {} read {value:?} from {key:?}, but that value was never appended.",
                        names.of(reader)
                    )
                });
                continue;
            };
            if std::mem::replace(&mut self.shown[element], number) == number {
                judge.note(Anomaly::DuplicateElements, vec![reader], |_, names| {
                    format!("  {} read {value:?} from {key:?} more than once.", names.of(reader))
                });
                continue;
            }
            let write = &self.writes.all[element];
            if write.previous.is_some_and(|previous| self.shown[previous] != number) {
                judge.note(Anomaly::IncompatibleOrder, vec![write.transaction, reader], |_, names| {
                    let (writer, reader) = (names.of(write.transaction), names.of(reader));
                    format!(
                        "  {reader} read {value:?} from {key:?}, but not preceded by {writer}'s earlier \
                         append."
                    )
                });
            }
            judge.examine_read((reader, step), write, place + 1 == seen.len());
            if judge.transactions[write.transaction].outcome != Outcome::Aborted {
                elements.push(element);
            }
        }
        // Ignore the reader's own appends: until it commits, other transactions may append ahead of them.
        while elements.pop_if(|last| self.writes.all[*last].transaction == reader).is_some() {}
        let latest = elements.last().copied();
        if self.longest[object].is_none_or(|longest| self.all[longest].elements.len() < elements.len()) {
            self.longest[object] = Some(self.all.len());
        }
        self.all.push(Read { transaction: reader, object, elements });
        latest
    }

    /// Returns each list's append order, up to the point where reads disagree. Records disagreeing reads as
    /// anomalies.
    fn orders(&self, judge: &mut History<'_, K, V, Vec<V>>) -> Vec<&[usize]> {
        let longest = |object: usize| self.longest[object].map(|longest| &self.all[longest]);
        let whole = |object| longest(object).map_or(&[][..], |longest| &longest.elements);
        let mut orders: Vec<_> = (0..self.longest.len()).map(whole).collect();
        for read in &self.all {
            let Some(longest) = longest(read.object) else { continue };
            if !longest.elements.starts_with(&read.elements) {
                let pairs = read.elements.iter().zip(orders[read.object]);
                let agreed = pairs.take_while(|(one, other)| one == other).count();
                orders[read.object] = &orders[read.object][..agreed];
                judge.note(
                    Anomaly::IncompatibleOrder,
                    vec![longest.transaction, read.transaction],
                    |_, _| {
                        "  Both read the same list, but neither result is a prefix of the other.".to_owned()
                    },
                );
            }
        }
        orders
    }
}

/// Sets the version order. Elements that were never read are ordered after all others.
fn put_in_order(versions: &mut Versions<'_>, orders: &[&[usize]], is_there: impl Fn(usize) -> bool) {
    let mut is_ordered = vec![false; versions.writes.len()];
    let mut latest = Vec::with_capacity(orders.len());
    for (object, order) in orders.iter().enumerate() {
        let mut version = versions.first(object);
        for write in *order {
            versions.all[version].next.push(*write);
            is_ordered[*write] = true;
            version = *write;
        }
        latest.push(version);
    }
    for (number, write) in versions.writes.iter().enumerate() {
        if !is_ordered[number] && is_there(write.transaction) {
            versions.all[latest[write.object]].next.push(number);
        }
    }
}

/// Records an anomaly if a read contradicts an earlier read or append in the same transaction.
fn find_internal<K: Eq + Hash + Debug, V: Eq + Debug>(judge: &mut History<'_, K, V, Vec<V>>, index: usize) {
    // For each list, the result of the last read, and the elements that were appended since.
    let mut expected = HashMap::<&K, (Option<&[V]>, Vec<&V>)>::new();
    for step in &judge.transactions[index].steps {
        match step {
            Step::Write(key, value) => expected.entry(key).or_default().1.push(value),
            Step::Read(key, seen) => {
                let Some((before, appended)) = expected.insert(key, (Some(seen), Vec::new())) else {
                    continue;
                };
                let start = seen.len().checked_sub(appended.len());
                let is_expected = start.is_some_and(|start| {
                    before.is_none_or(|before| before == &seen[..start])
                        && seen[start..].iter().eq(appended.iter().copied())
                });
                if !is_expected {
                    judge.note(Anomaly::Internal, vec![index], |_, names| {
                        let before =
                            before.map(|before| format!("{before:?} followed by ")).unwrap_or_default();
                        format!("  {} should have read {before}{appended:?} from {key:?}.", names.of(index))
                    });
                }
            }
        }
    }
}
