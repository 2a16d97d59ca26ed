//! Infers in which order the values of a register were written.
//!
//! All rules have the same reason. If a transaction depends on one version and reads another one, the version
//! that it reads must be the later one. Otherwise it would miss a write on which it depends, which is a
//! G-single cycle. A write is later than all versions on which its transaction depends, too. The rules differ
//! in how a transaction depends on a version:
//!
//! | order | the transaction depends on a version because |
//! |---|---|
//! | data | it read another register from the writer of that version |
//! | process | its client has read or written that version before |
//! | real time | it began after a transaction had ended that read or wrote that version |
//!
//! So an inferred order only holds for models that forbid G-single. A cycle that relies on it is never
//! reported as G0 or G1c.

use std::{collections::BTreeMap, time::Duration};

use crate::{Order, Outcome, Transaction, versions::Versions};

/// The maximum number of concurrent versions that the clock puts after one version. This keeps the graph
/// linear in size.
const CONCURRENT_VERSIONS: usize = 16;

/// The first version is earlier than the second one.
type Pair = (usize, usize);

/// Adds the inferred order to the versions. `accessed` has the versions that each committed transaction read
/// or wrote, in the order of its steps.
pub(crate) fn infer<K, V, R>(
    versions: &mut Versions<'_>,
    history: &[Transaction<K, V, R>],
    mut accessed: Vec<Vec<usize>>,
) {
    // The initial version precedes all others anyway. Aborted and intermediate writes have no place in the
    // order.
    let is_installed = |version: &usize| {
        versions
            .write(*version)
            .is_some_and(|write| write.is_last && history[write.transaction].outcome != Outcome::Aborted)
    };
    accessed.iter_mut().for_each(|accessed| accessed.retain(is_installed));
    let rules = [
        (Order::Data, by_data(versions, &accessed)),
        (Order::Process, by_process(versions, history, &accessed)),
        (Order::Realtime, by_clock(versions, history, &accessed)),
    ];
    for (order, pairs) in rules {
        for (earlier, later) in pairs.into_iter().filter(|(earlier, later)| earlier != later) {
            versions.all[earlier].inferred_next.entry(later).or_insert(order);
        }
    }
}

fn by_data(versions: &Versions<'_>, accessed: &[Vec<usize>]) -> Vec<Pair> {
    let (writes, mut pairs) = (versions.writes, Vec::new());
    for (transaction, accessed) in accessed.iter().enumerate() {
        // In reverse, so that the first access to each register remains.
        let first: BTreeMap<_, _> =
            accessed.iter().rev().map(|version| (writes[*version].object, *version)).collect();
        let mut writers: Vec<_> = accessed.iter().map(|version| writes[*version].transaction).collect();
        writers.sort_unstable();
        writers.dedup();
        for writer in writers.into_iter().filter(|writer| *writer != transaction) {
            let start = writes.partition_point(|write| write.transaction < writer);
            let own = (start..).zip(&writes[start..]).take_while(|(_, write)| write.transaction == writer);
            let installed = own.filter(|(_, write)| write.is_last);
            pairs
                .extend(installed.filter_map(|(version, write)| Some((version, *first.get(&write.object)?))));
        }
    }
    pairs
}

fn by_process<K, V, R>(
    versions: &Versions<'_>,
    history: &[Transaction<K, V, R>],
    accessed: &[Vec<usize>],
) -> Vec<Pair> {
    let mut by_call: Vec<_> = history.iter().zip(accessed).collect();
    by_call.sort_by_key(|(transaction, _)| transaction.call);
    let (mut latest, mut pairs) = (BTreeMap::new(), Vec::new());
    for (transaction, accessed) in by_call {
        let key = |version: &usize| (transaction.client, versions.writes[*version].object);
        pairs.extend(accessed.iter().filter_map(|version| Some((*latest.get(&key(version))?, *version))));
        latest.extend(accessed.iter().map(|version| (key(version), *version)));
    }
    pairs
}

/// When a version was in use, by its writer and its readers. Gibbons and Korach call this a zone ("Testing
/// shared memories", 1997). A version is earlier than another one if its first answer is earlier than the
/// other's last call.
#[derive(Clone, Copy)]
struct Zone {
    version: usize,
    first_answer: Duration,
    last_call: Duration,
}

fn by_clock<K, V, R>(
    versions: &Versions<'_>,
    history: &[Transaction<K, V, R>],
    accessed: &[Vec<usize>],
) -> Vec<Pair> {
    let mut zones = BTreeMap::<usize, BTreeMap<usize, Zone>>::new();
    for (transaction, accessed) in history.iter().zip(accessed) {
        let Some(answer) = transaction.answer() else { continue };
        for &version in accessed {
            let write = &versions.writes[version];
            let new = Zone { version, first_answer: answer, last_call: history[write.transaction].call };
            let zone = zones.entry(write.object).or_default().entry(version).or_insert(new);
            zone.first_answer = zone.first_answer.min(answer);
            zone.last_call = zone.last_call.max(transaction.call);
        }
    }
    zones.into_values().flat_map(|zones| successors(zones.into_values().collect())).collect()
}

/// Pairs each version of a register with the later one that was answered first, and with those that are
/// concurrent with that one. All other later versions follow from these.
fn successors(mut zones: Vec<Zone>) -> Vec<Pair> {
    zones.sort_by_key(|zone| zone.last_call);
    // For each position, the two zones from there on with the earliest answers. One of them may be the
    // version itself.
    let mut earliest: Vec<[Option<&Zone>; 2]> = vec![[None; 2]; zones.len() + 1];
    for (position, zone) in zones.iter().enumerate().rev() {
        let [first, second] = earliest[position + 1];
        let mut three = [first, second, Some(zone)];
        three.sort_by_key(|zone| (zone.is_none(), zone.map(|zone| zone.first_answer)));
        earliest[position] = [three[0], three[1]];
    }
    let mut pairs = Vec::new();
    for zone in &zones {
        let later = zones.partition_point(|other| other.last_call <= zone.first_answer);
        let Some(next) = earliest[later].into_iter().flatten().find(|other| other.version != zone.version)
        else {
            continue;
        };
        let concurrent = zones[later..].iter().take_while(|other| other.last_call <= next.first_answer);
        pairs.extend(
            concurrent.take(CONCURRENT_VERSIONS).chain([next]).map(|other| (zone.version, other.version)),
        );
    }
    pairs
}
