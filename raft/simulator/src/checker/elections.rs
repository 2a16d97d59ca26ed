//! Which nodes have voted for which candidates, and which were elected.

use std::collections::BTreeMap;

use super::{
    Checker,
    invariants::{ELECTED_BY_QUORUM, ELECTION_SAFETY, ONE_VOTE},
    lost_writes::Promise,
    main_loop::Before,
    model::log::Log,
};
use crate::{
    counts::{Count, Counts},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{EntryId, NodeId, Term};

/// How many votes and leaders are kept. The oldest are dropped.
const REMEMBERED_MAX: usize = 1 << 12;

/// Which nodes have voted for which candidates, and which were elected.
#[derive(Default)]
pub(super) struct Elections {
    votes: BTreeMap<(Term, NodeId), NodeId>,
    /// The last entry in the log of each candidate when it campaigned.
    claims: BTreeMap<(Term, NodeId), EntryId>,
    leaders: BTreeMap<Term, Elected>,
    /// A leader of this term has told this node to campaign, and no leader was elected since.
    timeout_now_sent: Option<(Term, NodeId)>,
}

/// The leader of a term.
struct Elected {
    node: NodeId,
    /// Its log when it was elected. It ends before the first entry of the term.
    log: Log,
}

impl Elections {
    /// Records a vote. Checks that the voter has not voted for another candidate in the same term.
    pub(super) fn vote(
        &mut self,
        voter: NodeId,
        term: Term,
        candidate: NodeId,
    ) -> Result<(), BrokenGuarantee> {
        let first = *self.votes.entry((term, voter)).or_insert(candidate);
        if self.votes.len() > REMEMBERED_MAX {
            self.votes.pop_first();
        }
        ensure(first == candidate, ONE_VOTE, || {
            format!("{voter} votes for {candidate} in term {term}, but has already voted for {first}")
        })
    }

    /// Records that a node campaigns, and the last entry of its log.
    pub(super) fn on_campaign(&mut self, candidate: NodeId, term: Term, last: EntryId) {
        self.claims.insert((term, candidate), last);
        if self.claims.len() > REMEMBERED_MAX {
            self.claims.pop_first();
        }
    }

    /// Returns the last entry in the log of a candidate when it campaigned.
    pub(super) fn claim(&self, candidate: NodeId, term: Term) -> Option<EntryId> {
        self.claims.get(&(term, candidate)).copied()
    }

    pub(super) fn has_voted(&self, voter: NodeId, term: Term, candidate: NodeId) -> bool {
        self.votes.get(&(term, voter)) == Some(&candidate)
    }

    /// Drops the votes of a node that has got another disk and takes no part in elections any more. Its promises
    /// belonged to the old disk.
    pub(super) fn forget_votes_of(&mut self, node: NodeId) {
        self.votes.retain(|(_, voter), _| *voter != node);
    }

    /// Records that a node leads a term. Returns whether this was not known before.
    pub(super) fn lead(&mut self, node: NodeId, term: Term, log: &Log) -> Result<bool, BrokenGuarantee> {
        if let Some(first) = self.leaders.get(&term) {
            let first = first.node;
            return ensure(first == node, ELECTION_SAFETY, || {
                format!("{first} and {node} are both leaders of term {term}")
            })
            .map(|()| false);
        }
        self.leaders.insert(term, Elected { node, log: log.clone() });
        if self.leaders.len() > REMEMBERED_MAX {
            self.leaders.pop_first();
        }
        Ok(true)
    }

    /// Returns whether a node was elected in a term, or may have been.
    pub(super) fn leads(&self, node: NodeId, term: Term) -> bool {
        match self.leaders.get(&term) {
            Some(leader) => leader.node == node,
            // There was no such leader, or it was dropped from memory.
            None => {
                let oldest = self.leaders.first_key_value().map(|(oldest, _)| *oldest);
                self.leaders.len() == REMEMBERED_MAX && oldest > Some(term)
            }
        }
    }

    /// Returns whether the leader of a term may have this entry in its log.
    pub(super) fn may_hold(&self, term: Term, id: EntryId) -> bool {
        id.term == term || self.leaders.get(&term).is_none_or(|leader| leader.log.may_hold(id))
    }

    /// Records that a leader tells a node to campaign.
    pub(super) fn record_timeout_now(&mut self, node: NodeId, term: Term, counts: &mut Counts) {
        if self.timeout_now_sent.is_some_and(|told| told != (term, node)) {
            counts.count(Count::TransfersFailed);
        }
        self.timeout_now_sent = Some((term, node));
    }

    /// Records that a node was elected, and counts whether a transfer of leadership has succeeded.
    pub(super) fn end_transfer(&mut self, elected: NodeId, counts: &mut Counts) {
        if let Some((_, node)) = self.timeout_now_sent.take() {
            counts.count(if node == elected { Count::Transfers } else { Count::TransfersFailed });
        }
    }
}

impl Checker {
    /// Records that a node leads a term, or creates entries in it. Returns the term if this was not known before.
    pub(super) fn record_leader(&mut self, id: NodeId, term: Term) -> Result<Option<Term>, BrokenGuarantee> {
        let Self { nodes, elections, .. } = self;
        let log = &nodes.entry(id).or_default().log;
        Ok(elections.lead(id, term, log)?.then_some(term))
    }

    /// Checks an election: the leader has the votes of a quorum, its membership is not outdated, and its log has all
    /// committed entries.
    pub(super) fn check_elected(
        &mut self,
        id: NodeId,
        term: Term,
        before: &Before,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        counts.count(Count::Leaders);
        self.elections.end_transfer(id, counts);
        let node = &self.nodes[&id];
        if let Err(violation) = self.commits.check_leader(id, term, &node.log) {
            // A node with a restored disk may have forgotten this term, or which other nodes vote. Then nobody can
            // reject the candidate.
            self.check_memory(id, term, &Promise::Office)?;
            return Err(violation);
        }
        let (from, to) = (before.effective, node.effective());
        let own = node.disk.durable().hard_state;
        let voted = |voter| {
            let is_own = voter == id && own.term == term && own.vote == Some(id);
            is_own || self.elections.has_voted(voter, term, id)
        };
        ensure(self.memberships.has_quorum(from, to, voted), ELECTED_BY_QUORUM, || {
            format!("{id} leads term {term}, but was not elected by a quorum of {}", self.memberships.at(to))
        })?;
        // With an older membership, its quorum might not overlap with the quorum of another leader.
        let latest = self.memberships.number_at(self.commits.last_before(term).index);
        ensure(self.memberships.number_at(to) + 1 >= latest, ELECTED_BY_QUORUM, || {
            format!(
                "{id} was elected in term {term} with an outdated membership: {}",
                self.memberships.at(to)
            )
        })
    }
}
