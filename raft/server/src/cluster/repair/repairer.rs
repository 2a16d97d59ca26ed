//! Executes the steps that [`plan`] chooses, and reaches other servers only through [`PeerLogs`].
//!
//! The approach follows "Protocol-Aware Recovery for Consensus-Based Storage" (Alagappan et al., FAST 2018),
//! but needs no leader. [`plan`] and `docs/design.md` explain why it is safe.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use slog::{info, warn};

use super::{
    metrics::RepairMetrics,
    plan::{self, DiscardReason, Step, Summaries},
    voters::VoterSet,
};
use crate::{
    backup::export_of,
    consensus::{Entry, EntryId, LogIndex, Membership, NodeId, StorageError},
    group::GroupId,
    health::{Conditions, event},
    log::{
        DiskLog, DiskReader,
        internals::{LogRepair as _, LogSummary, ReaderRepair as _, describe_entries},
    },
    node::Export,
};

/// The logs and states on the other servers of the cluster.
pub(crate) trait PeerLogs {
    /// Returns a group's initial members, if known.
    fn initial_members(&self, group: GroupId) -> Option<Membership>;

    /// Returns whether a server lost its data and a new server has taken its place.
    fn is_lost(&self, server: NodeId) -> bool;

    /// Returns each responding server's replica summary for each of `groups`.
    fn summaries(&self, groups: &[GroupId]) -> BTreeMap<GroupId, Summaries>;

    /// Fetches entries starting at `first` and ending no later than `last`.
    fn entries(&self, server: NodeId, group: GroupId, first: u64, last: u64) -> io::Result<Vec<Entry>>;

    /// Fetches a snapshot that covers the log at least up to `min_index`.
    fn snapshot(&self, server: NodeId, group: GroupId, min_index: u64) -> io::Result<Export>;
}

/// A group's status after a repair round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RepairState {
    Repaired,
    /// The next round will probably make progress, so it can start immediately.
    InProgress,
    /// The repair is blocked. The string tells the operator what is missing.
    Waiting(String),
    /// The running node must take a snapshot.
    NeedsSnapshot {
        /// The entry that the snapshot must cover.
        index: LogIndex,
        /// A peer, and the last corrupt entry that its state covers. A node that cannot apply this entry
        /// needs a copy of that state.
        in_other_state: Option<(NodeId, u64)>,
    },
}

/// Repairs the log of one server.
pub(crate) struct Repairer {
    /// For each group, the index and term of the entry that the last round found discardable. The entry is
    /// discarded only if the next round agrees.
    discardable: BTreeMap<GroupId, (u64, u64)>,
    /// Caches the first corrupt index and the voters before it, because finding them requires reading all
    /// earlier entries.
    voter_sets: BTreeMap<GroupId, (u64, VoterSet)>,
    /// Groups whose last repair round failed.
    failed: BTreeSet<GroupId>,
    pub(crate) metrics: Arc<RepairMetrics>,
    pub(crate) conditions: Conditions,
    pub(crate) describe: DescribeGroup,
}

/// Formats a group's name for operator-facing messages.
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

    /// Queries the peers about `groups`, and repairs as much as their responses allow.
    pub(crate) fn round(
        &mut self,
        log: &DiskLog,
        groups: &[GroupId],
        peers: &dyn PeerLogs,
    ) -> Vec<(GroupId, RepairState)> {
        let mut summaries = peers.summaries(groups);
        let mut repair = |group| {
            let others = summaries.remove(&group).unwrap_or_default();
            let progress = self.repair(log, group, others, peers);
            // Keep the group in `failed` while a repair is in progress. Otherwise, a two-round repair that
            // always fails in its second round would never be reported.
            if progress.as_ref().is_ok_and(|progress| *progress != RepairState::InProgress) {
                self.failed.remove(&group);
            }
            let progress = progress.unwrap_or_else(|error| {
                // On the first failure, retry without a warning. The peer's log probably changed just after
                // the peer sent its summary.
                if self.failed.insert(group) {
                    return RepairState::InProgress;
                }
                let cause =
                    if let StorageError::Io(cause) = &error { cause.to_string() } else { error.to_string() };
                RepairState::Waiting(format!("the last repair attempt failed ({cause})"))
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
        peers: &dyn PeerLogs,
    ) -> Result<RepairState, StorageError> {
        let discardable = self.discardable.remove(&group);
        let Some(reader) = log.reader(group)? else { return Ok(RepairState::Repaired) };
        reader.reread_corrupt();
        loop {
            log.check_suspect_segments()?;
            let own = reader.summary();
            let step = match plan::step_without_quorum(&own, &others, reader.is_open()) {
                Some(step) => step,
                None => {
                    let voter_set = self.voter_set(group, &reader, &own)?;
                    plan::quorum_step(group, &own, &others, voter_set, |server| peers.is_lost(server))
                }
            };
            let (from, fetched) = match step {
                Step::Done => return Ok(RepairState::Repaired),
                // The files of a lost database may still be useful, so only a peer's state replaces them.
                Step::Wait(_) if let Some(lost) = reader.rejection() => {
                    return Ok(RepairState::Waiting(plan::wait_for_database(&lost, &others)));
                }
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
                    self.record(group, "the affected entries were removed because the snapshot covers them");
                    continue;
                }
                // Two rounds must agree: the first proves that no leader can still commit it, the second that none has.
                Step::Discard(index, term, _) if discardable != Some((index, term)) => {
                    self.discardable.insert(group, (index, term));
                    return Ok(RepairState::InProgress);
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
                Step::FetchSnapshot { from, min_index } => {
                    let copy = peers.snapshot(from, group, min_index);
                    let fetch = |first| peers.entries(from, group, first, own.base);
                    (from, copy.and_then(|copy| self.store_snapshot(log, &reader, min_index, copy, fetch)))
                }
            };
            match fetched {
                Ok(what) => self.record_fetch(group, &own, &format!("{what} fetched from {from}")),
                Err(error) if others.len() == 1 => {
                    return Err(io::Error::other(format!("{from}: {error}")).into());
                }
                // Another server may also have a copy.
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

    /// Stores the prefix of `entries` whose indexes and terms match the local log, starting at `first`.
    pub(super) fn store_entries(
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
        let last =
            entries.last().ok_or_else(|| io::Error::other("the peer now has a different entry"))?.id.index;
        log.replace_entries(reader, &entries).map_err(io::Error::other)?;
        self.metrics.entries_repaired.inc_by(entries.len() as u64);
        Ok(format!("{} {}", describe_entries(first, last.0), if first == last.0 { "was" } else { "were" }))
    }

    /// Installs `copy` as the snapshot. If there is a gap between it and the log, `fetch` supplies the
    /// missing entries starting at a given index.
    fn store_snapshot(
        &self,
        log: &DiskLog,
        reader: &DiskReader,
        min_index: u64,
        copy: Export,
        fetch: impl Fn(u64) -> io::Result<Vec<Entry>>,
    ) -> io::Result<String> {
        let Export { last, membership, write, .. } = copy;
        if last.index.0 < min_index {
            return Err(io::Error::other("the peer's state is too old"));
        }
        let mut entries = Vec::new();
        let base = reader.summary().base;
        while let next = last.index.0 + 1 + entries.len() as u64
            && next <= base
        {
            let fetched = fetch(next)?;
            if fetched.is_empty() {
                return Err(io::Error::other("the peer's log has changed"));
            }
            entries.extend(fetched);
        }
        log.replace_snapshot(reader, last, membership, write, entries).map_err(io::Error::other)?;
        self.metrics.snapshots_repaired.inc_by(1);
        Ok(format!("a snapshot up to entry {} was", last.index))
    }

    /// Replaces a corrupt snapshot with the previous one, or else with the initial state. Returns `false` if
    /// the entries that follow are available neither locally nor on a peer.
    fn revert_snapshot(
        &self,
        log: &DiskLog,
        group: GroupId,
        reader: &DiskReader,
        others: &Summaries,
        peers: &dyn PeerLogs,
    ) -> bool {
        let own = reader.summary();
        if !own.is_snapshot_corrupt {
            return false;
        }
        let fetch = |first| {
            // If a peer has the entry that precedes the local log (`own.base`), all its earlier entries match
            // this replica's too (§5.3).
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
            self.record(group, &format!("{what} restored from the local disk"));
        } else if peers.initial_members(group).map(initial).and_then(revert).is_some() {
            self.record(group, "the snapshot was removed because all entries are still available");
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

    /// Reports a completed repair to the operator.
    pub(crate) fn record(&self, group: GroupId, what: &str) {
        let group = (self.describe)(group);
        event!(
            self.conditions,
            "data_repaired",
            "the data of {group} on this server was corrupt, and {what}; if this happens again, replace \
             the disk"
        );
    }

    fn record_discard(&self, group: GroupId, first: u64, last: u64, reason: DiscardReason) {
        let reason = match reason {
            DiscardReason::Overwritten(server) => {
                format!("the log of {server} shows that it was never committed")
            }
            DiscardReason::Minority => "a majority does not have it, so it was never committed".to_owned(),
            DiscardReason::Unconfirmed => {
                "no voter has an intact copy, and on every server that has it, it was part of the last \
                 write before a crash; this is normal after a power failure, but if the cause is disk \
                 corruption, an acknowledged command may be lost"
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
