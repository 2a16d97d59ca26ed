//! Infers the order in which a register's values were written.
//!
//! All rules rest on the same argument. If a transaction depends on one version and reads another, the
//! version it reads must be newer. Otherwise it would miss a write that it depends on, which is a G-single
//! cycle. Likewise, a write is newer than all versions that its transaction depends on. The rules differ in
//! how the dependency arises:
//!
//! | order | the transaction depends on a version because |
//! |---|---|
//! | data | it read a value that the version's writer wrote to another register |
//! | process | its client previously read or wrote that version |
//! | real time | it started after a reader or writer of that version completed |
//!
//! An inferred order is therefore only valid for models that forbid G-single. A cycle that relies on it is
//! never reported as G0 or G1c.

use std::{collections::BTreeMap, time::Duration};

use crate::{Order, Outcome, Transaction, versions::Versions};

/// The maximum number of concurrent successors that the real-time rule infers per version. This keeps the
/// graph size linear.
const CONCURRENT_VERSIONS: usize = 16;

/// An `(earlier, later)` pair of versions.
type Pair = (usize, usize);

/// Adds the inferred order to `versions`. `accessed` lists the versions that each committed transaction read
/// or wrote, in step order.
pub(crate) fn infer<K, V, R>(
    versions: &mut Versions<'_>,
    history: &[Transaction<K, V, R>],
    mut accessed: Vec<Vec<usize>>,
) {
    // The initial version always precedes all others. Aborted and intermediate writes are not part of the
    // version order.
    let is_installed = |version: &usize| {
        versions
            .write(*version)
            .is_some_and(|write| write.is_last && history[write.transaction].outcome != Outcome::Aborted)
    };
    for accessed in &mut accessed {
        accessed.retain(is_installed);
    }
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
    let writes = versions.writes;
    let mut pairs = Vec::new();
    for (transaction, accessed) in accessed.iter().enumerate() {
        // Iterate in reverse so that the map keeps the first access to each register.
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
    let mut latest = BTreeMap::new();
    let mut pairs = Vec::new();
    for (transaction, accessed) in by_call {
        let key = |version: &usize| (transaction.client, versions.writes[*version].object);
        pairs.extend(accessed.iter().filter_map(|version| Some((*latest.get(&key(version))?, *version))));
        latest.extend(accessed.iter().map(|version| (key(version), *version)));
    }
    pairs
}

/// The interval during which a version's writer and readers accessed it. Gibbons and Korach call this a zone
/// ("Testing shared memories", 1997). A version precedes another if its first response precedes the other's
/// last invocation.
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

/// Pairs each version of a register with the successor that has the earliest response, and with the versions
/// concurrent with that successor. All other successors follow by transitivity.
fn successors(mut zones: Vec<Zone>) -> Vec<Pair> {
    zones.sort_by_key(|zone| zone.last_call);
    // For each suffix, the two zones with the earliest responses. Two are needed because one may be the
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
