//! Which entries are committed, and since which term.

use std::collections::BTreeMap;

use super::{
    Checker,
    invariants::{
        COMMITMENT, CONFIGURATIONS, DURABLE_ON_QUORUM, LEADER_COMPLETENESS, LOG_MATCHING,
        STATE_MACHINE_SAFETY,
    },
    main_loop::{Before, NodeView},
    model::{log::Log, node::Observed},
};
use crate::{
    counts::{Count, Counts},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{EntryId, LogIndex, NodeId, Term};

/// All entries that any node has known to be committed.
#[derive(Default)]
pub(super) struct Commits {
    log: Log,
    /// The last entry that was committed in each term.
    by_term: BTreeMap<Term, EntryId>,
}

impl Commits {
    /// Returns the last entry that any node knows to be committed.
    pub(super) fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Checks that a committed entry never changes: if a node considers the log up to this entry committed, other nodes
    /// have the same committed entry.
    pub(super) fn check(&self, id: EntryId) -> Result<(), BrokenGuarantee> {
        ensure(id.index <= self.last().index, COMMITMENT, || {
            format!(
                "{id} is treated as committed, but no leader has committed anything after {}",
                self.last()
            )
        })?;
        ensure(self.log.may_hold(id), STATE_MACHINE_SAFETY, || {
            format!(
                "{id} is treated as committed, but {:?} was committed at the same index",
                self.log.id_at(id.index)
            )
        })
    }

    /// Records that a leader has committed its log up to `id`. Returns the newly committed entries.
    pub(super) fn extend(
        &mut self,
        id: EntryId,
        leads: Option<Term>,
        log: &Log,
    ) -> Result<Vec<EntryId>, BrokenGuarantee> {
        // §5.4.2: entries of earlier terms are only committed together with an entry of the leader's own term, never by
        // counting replicas.
        ensure(leads == Some(id.term), COMMITMENT, || match leads {
            Some(term) => format!(
                "the leader of term {term} commits {id}, which is not of its term, by counting copies"
            ),
            None => format!("a node that is not the leader commits {id}"),
        })?;
        let before = self.last();
        ensure(log.may_hold(before), STATE_MACHINE_SAFETY, || {
            format!(
                "a leader commits {id}, but its log does not contain {before}, which was committed earlier"
            )
        })?;
        let mut news = Vec::new();
        for index in before.index.0 + 1..=id.index.0 {
            let next = log.id_at(LogIndex(index)).filter(|next| self.log.append(*next).is_ok());
            let next = next.ok_or_else(|| {
                BrokenGuarantee::new(
                    STATE_MACHINE_SAFETY,
                    format!("a leader commits {id}, but its log has no entry {index}"),
                )
            })?;
            news.push(next);
        }
        self.by_term.insert(id.term, id);
        Ok(news)
    }

    /// Returns the last entry that was committed before a term.
    pub(super) fn last_before(&self, term: Term) -> EntryId {
        self.by_term.range(..term).next_back().map_or(EntryId::ZERO, |(_, last)| *last)
    }

    /// Checks Leader Completeness: a leader's log contains all entries that were committed in earlier terms.
    pub(super) fn check_leader(&self, node: NodeId, term: Term, log: &Log) -> Result<(), BrokenGuarantee> {
        // An entry is committed in its own term, or together with a later entry of the leader's term (§5.4.2). So the
        // term of the last committed entry is the term in which it was committed.
        let last = self.last_before(term);
        ensure(log.may_hold(last), LEADER_COMPLETENESS, || {
            format!(
                "{node} leads term {term}, but its log does not contain {last}, which was committed earlier"
            )
        })
    }
}

impl Checker {
    /// Records the commit index of a node. Counts it if no node has known it before.
    pub(super) fn record_commit(
        &mut self,
        id: NodeId,
        before: &Before,
        shown: &NodeView<'_>,
        counts: &mut Counts,
    ) -> Result<bool, BrokenGuarantee> {
        let commit = shown.hard_state.commit;
        let node = self.nodes.entry(id).or_default();
        node.changes.retain(|change| *change > commit);
        ensure(node.changes.len() <= 1, CONFIGURATIONS, || {
            format!(
                "the log contains several uncommitted membership changes, {:?}, after the commit index {commit}",
                node.changes
            )
        })?;
        if commit == before.hard_state.commit {
            return Ok(false);
        }
        // The entry is inside the node's snapshot, so its id is not known.
        let Some(last) = node.log.id_at(commit) else {
            let (last, base) = (node.log.last(), node.log.base());
            return ensure(commit < base.index, LOG_MATCHING, || {
                format!("{id} has the commit index {commit}, but its log ends at {last}")
            })
            .map(|()| false);
        };
        if commit <= self.commits.last().index {
            return self.commits.check(last).map(|()| false);
        }
        let leads = node.leads().or(before.leads);
        for news in self.commits.extend(last, leads, &node.log)? {
            counts.count(Count::Commits);
            if let Some(change) = self.entries.change(news) {
                self.memberships.change(news, change, counts)?;
            }
        }
        Ok(true)
    }

    /// Checks that everything a leader commits is durable on a quorum.
    pub(super) fn check_is_on_quorum(
        &self,
        leader: NodeId,
        commit: LogIndex,
        before: &Before,
    ) -> Result<(), BrokenGuarantee> {
        let last = self.commits.last();
        debug_assert_eq!(last.index, commit);
        let holds = |voter| self.nodes.get(&voter).is_some_and(|node: &Observed| node.has_acknowledged(last));
        let (from, to) = (before.effective, self.nodes[&leader].effective());
        ensure(self.memberships.has_quorum(from, to, holds), DURABLE_ON_QUORUM, || {
            let holding: Vec<_> =
                self.nodes.keys().filter(|node| holds(**node)).map(NodeId::to_string).collect();
            let membership = self.memberships.at(to);
            format!(
                "{leader} commits {last}, but only [{}] have it on disk, which is not a quorum of {membership}",
                holding.join(" ")
            )
        })
    }
}
