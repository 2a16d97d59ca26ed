//! Repairs damaged entries and snapshots with the copies on other servers. `docs/design.md` explains why this
//! is safe.
//!
//! The idea is that of "Protocol-Aware Recovery for Consensus-Based Storage" (Alagappan et al., FAST 2018),
//! but no leader is needed. The [log](crate::log) knows the index and the term of each damaged entry. Any
//! server with an entry of that index and term has the same entry (§5.3).
//!
//! A replica whose log is damaged does not start, so it neither votes nor acknowledges anything. A replica
//! that is already running goes on, because the indexes and terms of its log are in memory.
//!
//! | module | what |
//! |---|---|
//! | [`plan`] | decides on the next step, from the summaries of all logs. Without I/O |
//! | [`voters`] | finds out which servers may have committed a damaged entry |
//! | [`scrubber`] | reads the whole log regularly, so that damage is found while the other copies are good |
//! | this one | executes the steps. It reaches the other servers only through [`Peers`] |

mod metrics;
mod plan;
mod scrubber;
#[cfg(test)]
mod tests;
mod voters;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use slog::{info, warn};

pub(crate) use self::{metrics::RepairMetrics, scrubber::Scrubber};
use self::{
    plan::{DiscardReason, Step},
    voters::VoterSet,
};
use crate::{
    backup::export_of,
    consensus::{Entry, EntryId, LogIndex, Membership, NodeId, StorageError},
    group::GroupId,
    health::{Conditions, event},
    log::{
        DiskLog, DiskReader,
        internals::LogRepair as _,
        internals::ReaderRepair as _,
        internals::{LogSummary, describe_entries},
    },
    node::Export,
    protocol::ReplicaSummary,
};

/// The other servers of the cluster.
pub(crate) trait Peers {
    /// Returns the members with which a group began, if this server knows them.
    fn initial_members(&self, group: GroupId) -> Option<Membership>;

    /// Returns whether the data of a server are lost, and a new server has taken its place.
    fn is_lost(&self, server: NodeId) -> bool;

    /// Returns what each server that answers has of each of these groups.
    fn summaries(&self, groups: &[GroupId]) -> BTreeMap<GroupId, Summaries>;

    /// Returns entries from `first` on, up to `last` at most.
    fn entries(&self, server: NodeId, group: GroupId, first: u64, last: u64) -> io::Result<Vec<Entry>>;

    /// Returns a copy of a state that contains at least the entries up to `least`.
    fn snapshot(&self, server: NodeId, group: GroupId, least: u64) -> io::Result<Export>;
}

/// The replicas of one group on the other servers, by server.
pub(crate) type Summaries = BTreeMap<NodeId, ReplicaSummary>;

/// The state of a group after a round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RepairState {
    Repaired,
    /// The next round will probably go on, and need not wait.
    Underway,
    /// Nothing can be done now. The text tells an operator what is missing.
    Waiting(String),
    /// The running node must make a snapshot.
    NeedsSnapshot {
        /// The entry that it must contain.
        index: LogIndex,
        /// Another server, and the last damaged entry that its state contains. A node that cannot apply this
        /// entry needs a copy of that state.
        in_other_state: Option<(NodeId, u64)>,
    },
}

/// Repairs the log of one server.
pub(crate) struct Repairer {
    /// The index and the term of each entry that the last round would have discarded.
    discardable: BTreeMap<GroupId, (u64, u64)>,
    /// The voters before the first damaged entry, which has this index. Finding them needs all earlier
    /// entries.
    voter_sets: BTreeMap<GroupId, (u64, VoterSet)>,
    /// The groups whose last round has ended with an error.
    failed: BTreeSet<GroupId>,
    pub(crate) metrics: Arc<RepairMetrics>,
    pub(crate) conditions: Conditions,
    pub(crate) describe: DescribeGroup,
}

/// Names a group for an operator.
type DescribeGroup = Box<dyn Fn(GroupId) -> String + Send>;

impl Repairer {
    pub(crate) fn new(conditions: Conditions, describe: DescribeGroup) -> Self {
        Self {
            discardable: BTreeMap::new(),
            voter_sets: BTreeMap::new(),
            failed: BTreeSet::new(),
            metrics: Arc::default(),
            conditions,
            describe,
        }
    }

    /// Asks the other servers about these groups, and repairs all that their answers allow.
    pub(crate) fn round(
        &mut self,
        log: &DiskLog,
        groups: &[GroupId],
        peers: &dyn Peers,
    ) -> Vec<(GroupId, RepairState)> {
        let mut summaries = peers.summaries(groups);
        let mut repair = |group| {
            let others = summaries.remove(&group).unwrap_or_default();
            let progress = self.repair(log, group, others, peers);
            // A repair that takes two rounds may fail in each second one.
            if progress.as_ref().is_ok_and(|progress| *progress != RepairState::Underway) {
                self.failed.remove(&group);
            }
            let progress = progress.unwrap_or_else(|error| {
                // At the first failure, the other server has probably changed its log since it answered. That
                // needs no warning.
                if self.failed.insert(group) {
                    return RepairState::Underway;
                }
                let cause =
                    if let StorageError::Io(cause) = &error { cause.to_string() } else { error.to_string() };
                RepairState::Waiting(format!("the last attempt to repair them has failed ({cause})"))
            });
            if progress == RepairState::Repaired {
                self.voter_sets.remove(&group);
            }
            progress
        };
        groups.iter().map(|group| (*group, repair(*group))).collect()
    }

    fn repair(
        &mut self,
        log: &DiskLog,
        group: GroupId,
        mut others: Summaries,
        peers: &dyn Peers,
    ) -> Result<RepairState, StorageError> {
        let discardable = self.discardable.remove(&group);
        let Some(reader) = log.reader(group)? else { return Ok(RepairState::Repaired) };
        reader.reread_corrupt();
        loop {
            log.check_suspect_segments()?;
            let own = reader.summary();
            let step = match plan::copy_step(&own, &others, reader.is_open()) {
                Some(step) => step,
                None => {
                    let voter_set = self.voter_set(group, &reader, &own)?;
                    plan::quorum_step(group, &own, &others, voter_set, |server| peers.is_lost(server))
                }
            };
            let (from, fetched) = match step {
                Step::Done => return Ok(RepairState::Repaired),
                Step::Wait(_) if self.revert_snapshot(log, group, &reader, &others, peers) => {
                    continue;
                }
                Step::Wait(reason) => return Ok(RepairState::Waiting(reason)),
                Step::MakeSnapshot(index) => {
                    let in_other_state = plan::last_in_other_state(&own, &others);
                    return Ok(RepairState::NeedsSnapshot { index: LogIndex(index), in_other_state });
                }
                Step::Compact(last) => {
                    log.compact_entries(&reader, LogIndex(last))?;
                    self.record(
                        group,
                        "its damaged entries were removed, because its snapshot contains them",
                    );
                    continue;
                }
                // The first answers only prove that no leader can commit the entry any more. The second ones
                // prove that none has done so.
                Step::Discard(index, term, _) if discardable != Some((index, term)) => {
                    self.discardable.insert(group, (index, term));
                    return Ok(RepairState::Underway);
                }
                Step::Discard(index, _, reason) => {
                    log.discard_entries(&reader, LogIndex(index))?;
                    self.record_discard(group, index, own.last, reason);
                    continue;
                }
                Step::FetchEntries { from, first, last } => {
                    let entries = peers.entries(from, group, first, last);
                    (from, entries.and_then(|entries| self.store_entries(log, &reader, &own, first, entries)))
                }
                Step::FetchSnapshot { from, least } => {
                    let copy = peers.snapshot(from, group, least);
                    let fetch = |first| peers.entries(from, group, first, own.base);
                    (from, copy.and_then(|copy| self.store_snapshot(log, &reader, least, copy, fetch)))
                }
            };
            match fetched {
                Ok(what) => self.record_fetch(group, &own, &format!("{what} fetched from {from}")),
                Err(error) if others.len() == 1 => {
                    return Err(io::Error::other(format!("{from}: {error}")).into());
                }
                // Another server may have it too.
                Err(_) => drop(others.remove(&from)),
            }
        }
    }

    fn voter_set(
        &mut self,
        group: GroupId,
        reader: &DiskReader,
        own: &LogSummary,
    ) -> Result<&VoterSet, StorageError> {
        let index = own.corrupt.first().map_or(0, |entries| entries.first);
        if self.voter_sets.get(&group).is_none_or(|(before, _)| *before != index) {
            self.voter_sets.insert(group, (index, VoterSet::before(index, reader, own)?));
        }
        Ok(&self.voter_sets[&group].1)
    }

    /// Stores those of `entries` that have the index and the term of the ones in this log, from `first` on.
    fn store_entries(
        &self,
        log: &DiskLog,
        reader: &DiskReader,
        own: &LogSummary,
        first: u64,
        mut entries: Vec<Entry>,
    ) -> io::Result<String> {
        let is_own = |(index, entry): &(u64, &Entry)| {
            entry.id.index.0 == *index && own.contains(*index, entry.id.term.0)
        };
        entries.truncate((first..).zip(&entries).take_while(is_own).count());
        let last = entries.last().ok_or_else(|| io::Error::other("it has another entry now"))?.id.index;
        log.replace_entries(reader, &entries).map_err(io::Error::other)?;
        self.metrics.entries_repaired.inc_by(entries.len() as u64);
        Ok(format!("{} {}", describe_entries(first, last.0), if first == last.0 { "was" } else { "were" }))
    }

    /// Stores `copy` as the snapshot. If it ends before the log begins, `fetch` returns entries in between,
    /// from an index on.
    fn store_snapshot(
        &self,
        log: &DiskLog,
        reader: &DiskReader,
        least: u64,
        copy: Export,
        fetch: impl Fn(u64) -> io::Result<Vec<Entry>>,
    ) -> io::Result<String> {
        let Export { last, membership, write, .. } = copy;
        if last.index.0 < least {
            return Err(io::Error::other("its state is too old"));
        }
        let mut entries = Vec::new();
        let base = reader.summary().base;
        while let next = last.index.0 + 1 + entries.len() as u64
            && next <= base
        {
            let fetched = fetch(next)?;
            if fetched.is_empty() {
                return Err(io::Error::other("its log has changed"));
            }
            entries.extend(fetched);
        }
        log.replace_snapshot(reader, last, membership, write, entries).map_err(io::Error::other)?;
        self.metrics.snapshots_repaired.inc_by(1);
        Ok(format!("a snapshot up to entry {} was", last.index))
    }

    /// Replaces a damaged snapshot with the one before it, or else with the initial state. Returns `false` if
    /// neither this log nor another one has the entries that follow one of these.
    fn revert_snapshot(
        &self,
        log: &DiskLog,
        group: GroupId,
        reader: &DiskReader,
        others: &Summaries,
        peers: &dyn Peers,
    ) -> bool {
        let own = reader.summary();
        if !own.is_snapshot_corrupt {
            return false;
        }
        let fetch = |first| {
            // A log with the entry before this one's first also has the same earlier entries (§5.3).
            let mut sources =
                others.iter().filter(|(_, other)| other.log.term(own.base) == own.term(own.base));
            let entries = log.compacted_entries(reader, LogIndex(first), LogIndex(own.base));
            let entries = entries
                .or_else(|| sources.find_map(|(from, _)| peers.entries(*from, group, first, own.base).ok()));
            Ok(entries.unwrap_or_default())
        };
        let revert = |state| self.store_snapshot(log, reader, 0, state, fetch).ok();
        let initial =
            |membership| Export { last: EntryId::ZERO, membership, epoch: 0, write: Box::new(|_| Ok(())) };
        if let Some(what) = reader.previous_snapshot().map(export_of).and_then(revert) {
            self.record(group, &format!("{what} still on its disk"));
        } else if peers.initial_members(group).map(initial).and_then(revert).is_some() {
            self.record(group, "its snapshot was removed, because all entries are still there");
        } else {
            return false;
        }
        true
    }

    fn record_fetch(&self, group: GroupId, own: &LogSummary, what: &str) {
        if own.is_snapshot_corrupt || own.corrupt.iter().any(|entries| !entries.is_unconfirmed) {
            self.record(group, what);
        } else {
            let group = (self.describe)(group);
            info!(
                self.conditions.logger(),
                "the last write of {group} before the crash was incomplete: {what}"
            );
        }
    }

    /// Tells the operator of a repair.
    pub(crate) fn record(&self, group: GroupId, what: &str) {
        let group = (self.describe)(group);
        event!(
            self.conditions,
            "data_repaired",
            "the data of {group} on this server were damaged, and {what}; if this happens again, replace the disk"
        );
    }

    fn record_discard(&self, group: GroupId, first: u64, last: u64, reason: DiscardReason) {
        let reason = match reason {
            DiscardReason::Replaced(server) => format!("the log of {server} shows that it was never committed"),
            DiscardReason::Minority => "a majority does not have it, so it was never committed".to_owned(),
            DiscardReason::Unconfirmed => {
                "no voter has it intact, and it was in the last write before a crash on each server that has it. After a \
                power failure, this is normal. If the disk has damaged it instead, an acknowledged command may be lost"
                    .to_owned()
            }
        };
        self.metrics.entries_discarded.inc_by(last - first + 1);
        let entries = describe_entries(first, last);
        let group = (self.describe)(group);
        warn!(
            self.conditions.logger(),
            "discarding {entries} at the end of the log of {group}, because entry {first} cannot be read: {reason}"
        );
    }
}
