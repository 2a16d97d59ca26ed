//! A direct implementation of Adya's definitions that enumerates all transaction pairs and all cycles. Only
//! suitable for small histories.

use std::collections::BTreeMap;

use isolation::{
    Anomaly, CycleKind, Order, Outcome,
    Step::{Read, Write},
};

use crate::OnLists;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Dependency {
    Ww,
    Wr,
    Rw,
    Process,
    Realtime,
}

/// Returns the length of the shortest cycle of each kind. All reads of a list must agree on its order.
pub(crate) fn cycles(history: &[OnLists]) -> BTreeMap<Anomaly, usize> {
    let dependencies = dependencies(history);
    let mut found = BTreeMap::new();
    for start in 0..history.len() {
        extend(&dependencies, &mut vec![start], &mut Vec::new(), &mut found);
    }
    found
}

/// Extends a path with each edge out of its last transaction, and records any resulting cycles.
fn extend(
    all: &[(usize, Dependency, usize)],
    path: &mut Vec<usize>,
    kinds: &mut Vec<Dependency>,
    found: &mut BTreeMap<Anomaly, usize>,
) {
    for (before, kind, after) in all {
        if Some(before) != path.last() {
            continue;
        }
        kinds.push(*kind);
        if *after == path[0] {
            if let Some(anomaly) = classify(kinds) {
                let shortest = found.entry(anomaly).or_insert(usize::MAX);
                *shortest = kinds.len().min(*shortest);
            }
        } else if !path.contains(after) && *after > path[0] {
            path.push(*after);
            extend(all, path, kinds, found);
            path.pop();
        }
        kinds.pop();
    }
}

fn classify(kinds: &[Dependency]) -> Option<Anomaly> {
    let has = |kind| kinds.contains(&kind);
    let next = kinds.iter().cycle().skip(1);
    let is_adjacent = kinds.iter().zip(next).any(|pair| pair == (&Dependency::Rw, &Dependency::Rw));
    let kind = match kinds.iter().filter(|kind| **kind == Dependency::Rw).count() {
        0 if has(Dependency::Wr) => CycleKind::G1c,
        0 if has(Dependency::Ww) => CycleKind::G0,
        0 => return None,
        1 => CycleKind::GSingle,
        _ if is_adjacent => CycleKind::G2Item,
        _ => CycleKind::GNonadjacent,
    };
    let order = match () {
        () if has(Dependency::Realtime) => Order::Realtime,
        () if has(Dependency::Process) => Order::Process,
        () => Order::Data,
    };
    Some(Anomaly::Cycle(kind, order))
}

fn dependencies(history: &[OnLists]) -> Vec<(usize, Dependency, usize)> {
    let mut found = Vec::new();
    for key in ['a', 'b', 'c'] {
        found.extend(dependencies_on(history, key));
    }
    for (before, one) in history.iter().enumerate() {
        let Outcome::Committed(answer) = one.outcome else { continue };
        let later = history.iter().enumerate().filter(|(_, other)| other.call > answer);
        for (after, other) in later.filter(|(_, other)| other.outcome != Outcome::Aborted) {
            found.push((before, Dependency::Realtime, after));
            if one.client == other.client {
                found.push((before, Dependency::Process, after));
            }
        }
    }
    found.retain(|(before, _, after)| before != after);
    found
}

fn dependencies_on(history: &[OnLists], key: char) -> Vec<(usize, Dependency, usize)> {
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    for (index, transaction) in history.iter().enumerate() {
        for step in &transaction.steps {
            match (step, transaction.outcome) {
                (Write(other, value), Outcome::Committed(_) | Outcome::Unknown) if *other == key => {
                    writes.push((index, *value));
                }
                (Read(other, seen), Outcome::Committed(_)) if *other == key => {
                    reads.push((index, seen.clone()));
                }
                _ => {}
            }
        }
    }
    let writer = |value: &u32| writes.iter().find(|(_, other)| other == value).map(|(writer, _)| *writer);
    // The writes of aborted transactions create no versions.
    for (reader, seen) in &mut reads {
        seen.retain(|value| writer(value).is_some());
        // The position of the reader's own appends is not fixed until it commits.
        while seen.pop_if(|value| writer(value) == Some(*reader)).is_some() {}
    }
    let order = reads.iter().map(|(_, seen)| seen.clone()).max_by_key(Vec::len).unwrap_or_default();
    let next = |value: Option<&u32>| -> Vec<usize> {
        let place = value.map_or(0, |value| 1 + order.iter().position(|other| other == value).unwrap());
        let unseen = writes.iter().filter(|(_, value)| !order.contains(value)).map(|(writer, _)| *writer);
        order.get(place).map_or_else(|| unseen.collect(), |value| vec![writer(value).unwrap()])
    };
    let mut found = Vec::new();
    for value in &order {
        found.extend(
            next(Some(value)).into_iter().map(|after| (writer(value).unwrap(), Dependency::Ww, after)),
        );
    }
    for (reader, seen) in &reads {
        found.extend(next(seen.last()).into_iter().map(|after| (*reader, Dependency::Rw, after)));
        found.extend(seen.last().map(|value| (writer(value).unwrap(), Dependency::Wr, *reader)));
    }
    found
}
