//! Lists: a write appends an element.
//!
//! Each read shows the order of all earlier appends. If the reads of a list agree, the longest one gives the
//! order of its versions. Elements that it does not have were appended later. If the reads disagree, only the
//! part on which they agree is used.

use std::{collections::HashMap, fmt::Debug, hash::Hash};

use crate::{
    Anomaly, NotUnique, Outcome, Report, Step, Transaction,
    history::History,
    versions::{Access, Versions},
    writes::Writes,
};

/// Checks transactions on lists, which are empty at the beginning. The transactions may be in any order.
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

/// Describes the result of a read. Only the end of a long list is shown, with the latest elements.
fn show_list<V: Debug>(seen: &Vec<V>) -> String {
    const SHOWN: usize = 12;
    match seen.len().checked_sub(SHOWN) {
        None | Some(0) => format!("{seen:?}"),
        Some(left_out) => format!("[…, {}", &format!("{:?}", &seen[left_out..])[1..]),
    }
}

/// The results of all reads of committed transactions.
struct Reads<'a, K, V> {
    writes: &'a Writes<'a, K, V>,
    all: Vec<Read>,
    /// The longest read of each list so far.
    longest: Vec<Option<usize>>,
    /// For each write, the last read that contains it, counted from 1.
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
        let (longest, shown) = (vec![None; writes.object_count()], vec![0; writes.all.len()]);
        Self { writes, all: Vec::new(), longest, shown }
    }

    /// Adds the result of a read, and returns the write that appended its last element. If an element must
    /// not be there, an anomaly is noted and the element is left out.
    fn add(
        &mut self,
        judge: &mut History<'_, K, V, Vec<V>>,
        (reader, step): (usize, usize),
        key: &K,
        seen: &[V],
    ) -> Option<usize> {
        let (object, number) = (self.writes.object(key), self.all.len() + 1);
        let guess = self.longest[object].map_or(&[][..], |longest| &self.all[longest].elements);
        let mut elements = Vec::with_capacity(seen.len());
        for (place, value) in seen.iter().enumerate() {
            let Some(element) = self.writes.find(object, value, guess.get(place).copied()) else {
                judge.note(Anomaly::GarbageRead, vec![reader], |_, names| {
                    format!("  {} read {value:?} from {key:?}, which nobody appended.", names.of(reader))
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
                        "  {reader} read {value:?} from {key:?} without what {writer} had appended before."
                    )
                });
            }
            judge.examine_read((reader, step), write, place + 1 == seen.len());
            if judge.transactions[write.transaction].outcome != Outcome::Aborted {
                elements.push(element);
            }
        }
        // Until the transaction commits, others may append elements before its own.
        while elements.pop_if(|last| self.writes.all[*last].transaction == reader).is_some() {}
        let latest = elements.last().copied();
        if self.longest[object].is_none_or(|longest| self.all[longest].elements.len() < elements.len()) {
            self.longest[object] = Some(self.all.len());
        }
        self.all.push(Read { transaction: reader, object, elements });
        latest
    }

    /// Returns the order in which the elements of each list were appended, as far as all reads agree. Notes
    /// an anomaly for reads that do not.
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
                        "  They read the same list, and neither read is the beginning of the other."
                            .to_owned()
                    },
                );
            }
        }
        orders
    }
}

/// Sets the order of the versions. Elements that no read contains were appended after all others.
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

/// Records an anomaly if a read contradicts what the same transaction has read or appended before.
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
                            before.map(|before| format!("{before:?}, and then ")).unwrap_or_default();
                        format!("  {} should have read from {key:?}: {before}{appended:?}.", names.of(index))
                    });
                }
            }
        }
    }
}
