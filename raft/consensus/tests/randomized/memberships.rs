//! The membership history and its invariants (§6; thesis §4).

use std::collections::{BTreeMap, BTreeSet};

use harness::Node;
use quorate_consensus::{
    ChangeStep, ConfChange, Entry, EntryKind, LogIndex, Membership, NodeId, Ready, Status, Transition,
};

use crate::{counts::Counts, profile::Bootstrap, world::position_of};

/// Every membership that was ever committed.
pub(crate) struct Memberships {
    /// Each membership with the index of the entry that created it, oldest first.
    sequence: Vec<(LogIndex, Membership)>,
    /// The position in `sequence` of the latest change that a node has called settled.
    settled: usize,
    /// Nodes that start without a membership and learn it from a change or snapshot.
    uninitialized: BTreeSet<NodeId>,
    spares: BTreeSet<NodeId>,
    /// All nodes that were ever removed.
    removed: BTreeSet<NodeId>,
    /// Each node's commit index as of its last Ready, and the indexes of the changes after it.
    uncommitted: BTreeMap<NodeId, (LogIndex, Vec<LogIndex>)>,
    /// The snapshots delivered to each node. An accepted snapshot's membership takes effect before the
    /// snapshot is restored.
    delivered: BTreeMap<NodeId, Vec<LogIndex>>,
}

/// Whether the voters that satisfy `holds` form a quorum. Implemented independently, to cross-check the core.
pub(crate) fn is_quorum(membership: &Membership, holds: impl Fn(NodeId) -> bool) -> bool {
    let majority = |set: &[NodeId]| set.iter().filter(|node| holds(**node)).count() * 2 > set.len();
    let (incoming, outgoing) = (membership.voters.incoming.nodes(), membership.voters.outgoing.nodes());
    majority(incoming) && (outgoing.is_empty() || majority(outgoing))
}

impl Memberships {
    pub(crate) fn of(bootstrap: &Bootstrap) -> Self {
        Self {
            sequence: vec![(LogIndex::ZERO, bootstrap.membership.clone())],
            settled: 0,
            uninitialized: bootstrap.uninitialized.iter().copied().collect(),
            spares: bootstrap.spares.iter().copied().collect(),
            removed: BTreeSet::new(),
            uncommitted: BTreeMap::new(),
            delivered: BTreeMap::new(),
        }
    }

    pub(crate) fn latest(&self) -> &Membership {
        &self.sequence[self.sequence.len() - 1].1
    }

    pub(crate) fn position(&self, index: LogIndex) -> usize {
        self.sequence.partition_point(|(made, _)| *made <= index) - 1
    }

    /// Returns the membership as of `index`.
    pub(crate) fn at(&self, index: LogIndex) -> &Membership {
        &self.sequence[self.position(index)].1
    }

    /// Returns the membership as of `index` and its predecessor. A leader with that entry in its log has
    /// applied all changes up to it except possibly the last, so it uses one of the two.
    pub(crate) fn around(&self, index: LogIndex) -> &[(LogIndex, Membership)] {
        let position = self.position(index);
        &self.sequence[position.saturating_sub(1)..=position]
    }

    /// Records a newly committed entry, which `leader` appended.
    pub(crate) fn on_committed(&mut self, entry: &Entry, leader: Option<NodeId>, counts: &mut Counts) {
        if entry.kind() != EntryKind::ConfChange {
            return;
        }
        let change = ConfChange::from_data(entry.data()).unwrap();
        let before = self.latest().clone();
        let Ok(next) = before.after(&change) else {
            panic!("{} was proposed, and makes no sense once it is committed: {before}", entry.id)
        };
        expect_overlap(&before, &next);
        count_change(&before, &change, counts);
        for step in &change.steps {
            self.count_step(&before, *step, counts);
        }
        if leader.is_some_and(|leader| change.steps.contains(&ChangeStep::Remove(leader))) {
            counts.count("leaders removed");
        }
        self.sequence.push((entry.id.index, next));
    }

    fn count_step(&mut self, before: &Membership, step: ChangeStep, counts: &mut Counts) {
        let (ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) | ChangeStep::Remove(node)) = step;
        let (votes, learns) = (before.voters.contains(node), before.learners.contains(&node));
        match step {
            ChangeStep::AddVoter(_) if learns => counts.count("learners promoted"),
            ChangeStep::AddVoter(_) if !votes => counts.count("voters added"),
            ChangeStep::AddLearner(_) if votes => counts.count("voters demoted"),
            ChangeStep::AddLearner(_) if !learns => counts.count("learners added"),
            ChangeStep::Remove(_) if votes => counts.count("voters removed"),
            ChangeStep::Remove(_) if learns => counts.count("learners removed"),
            ChangeStep::AddVoter(_) | ChangeStep::AddLearner(_) | ChangeStep::Remove(_) => {}
        }
        if matches!(step, ChangeStep::Remove(_)) {
            self.removed.insert(node);
        } else if !before.contains(node) {
            let origins = [
                (&self.removed, "former members added again"),
                (&self.spares, "spares added"),
                (&self.uninitialized, "uninitialized nodes added"),
            ];
            let origin = origins.into_iter().find(|(nodes, _)| nodes.contains(&node));
            origin.into_iter().for_each(|(_, what)| counts.count(what));
        }
    }

    /// Checks that each node knows all changes in its log but the last to be committed. A leader proposes a
    /// change only after applying the previous one, and a follower learns of that commit along with the new
    /// change. A node that has applied its committed entries therefore campaigns with a membership that is at
    /// most one change behind.
    pub(crate) fn on_ready(&mut self, node: NodeId, ready: &Ready, counts: &mut Counts) {
        if ready.snapshot.as_ref().is_some_and(|snapshot| snapshot.membership.voters.is_joint()) {
            counts.count("snapshots in a joint configuration");
        }
        let (committed, changes) = self.uncommitted.entry(node).or_default();
        if ready.snapshot.is_some() {
            changes.clear();
        }
        for entry in ready.entries.iter().flat_map(|run| run.iter()) {
            changes.retain(|change| *change < entry.id.index);
            changes.extend((entry.kind() == EntryKind::ConfChange).then_some(entry.id.index));
        }
        *committed = ready.hard_state.map_or(*committed, |hard_state| hard_state.commit);
        changes.retain(|change| change > committed);
        assert!(changes.len() < 2, "{node} does not know which of the changes {changes:?} are committed");
    }

    pub(crate) fn on_snapshot_delivered(&mut self, node: NodeId, last: LogIndex) {
        self.delivered.entry(node).or_default().push(last);
    }

    /// A node creates no snapshot at `index` only if it has a later one, or does not know the members.
    pub(crate) fn check_snapshot_rejected(&self, node: &Node, index: LogIndex) {
        let id = node.id();
        let delivered = self.delivered.get(&id).into_iter().flatten();
        let latest = delivered.copied().fold(node.snapshot_index(), LogIndex::max);
        let knows_none = self.is_uninitialized(id) && self.position(index) == 0;
        assert!(index <= latest || knows_none, "{id} creates no snapshot at {index}");
    }

    /// Checks that a restarted node recovered the right membership, and resets its tracking.
    pub(crate) fn on_restart(&mut self, node: &Node, counts: &mut Counts) {
        let (id, snapshot) = (node.id(), node.snapshot_index());
        let start = node.machine.index().max(snapshot);
        let knows_none = self.is_uninitialized(id) && self.position(start) == 0 && snapshot == LogIndex::ZERO;
        let expected = if knows_none { &Membership::default() } else { self.at(start) };
        assert_eq!(&node.status().membership, expected, "{id} starts at {start} with the wrong membership");
        if self.position(start) > self.position(snapshot) {
            counts.count("restarts that find the membership in the log");
            if snapshot == LogIndex::ZERO && self.is_uninitialized(id) {
                counts.count("such restarts of a node that began empty");
            } else if snapshot == LogIndex::ZERO && self.spares.contains(&id) {
                counts.count("such restarts of a spare");
            }
        }
        self.delivered.remove(&node.id());
        // Ignore the changes already in the log, and track only those appended from now on.
        self.uncommitted.insert(node.id(), (node.disk().hard_state().commit, Vec::new()));
    }

    /// Checks that a node's active membership matches the changes it applied.
    pub(crate) fn check_in_force(&self, node: &Node, status: &Status) {
        let id = node.id();
        let is_uninitialized = |membership: &Membership, index: LogIndex| {
            self.uninitialized.contains(&id)
                && self.position(index) == 0
                && *membership == Membership::default()
        };
        if let Some(kept) = node.membership() {
            assert_eq!(kept, self.at(node.machine.index()), "{id} was told a wrong result of a change");
        }
        let delivered = self.delivered.get(&id).into_iter().flatten();
        let is_snapshot = |membership: &Membership| {
            delivered.clone().any(|last| *last > status.applied && membership == self.at(*last))
        };
        let (in_force, applied) = (&status.membership, node.changes_applied());
        assert!(
            in_force == self.at(applied) || is_uninitialized(in_force, applied) || is_snapshot(in_force),
            "{id} has applied the changes up to {applied}, and goes by {in_force}"
        );
    }

    /// If a node calls a change settled, a quorum of the new voters would know after a crash that it is
    /// committed.
    pub(crate) fn check_settled(&mut self, node: &Node, nodes: &[Node]) {
        let position = self.position(node.settled());
        if position <= self.settled {
            return;
        }
        self.settled = position;
        let (change, membership) = &self.sequence[position];
        let knows = |voter| nodes[position_of(voter)].durable_commit() >= *change;
        assert!(
            is_quorum(membership, knows),
            "{} calls the change at {change} settled, and no quorum of {membership} knows that it is committed: {:?}",
            node.id(),
            nodes.iter().map(Node::durable_commit).collect::<Vec<_>>()
        );
    }

    /// Checks that a candidate has applied every membership change that it knows to be committed. A snapshot
    /// counts too, even before it is restored.
    pub(crate) fn check_candidate(&self, status: &Status) {
        let expected = self.at(status.hard_state.commit);
        assert_eq!(&status.membership, expected, "{} stands with a change to apply", status.id);
    }

    /// Checks that a new leader won a quorum of votes under a recent enough membership. It must have applied
    /// all but the last of the changes that earlier leaders committed. Otherwise its quorum might not overlap
    /// with another leader's.
    pub(crate) fn check_elected(
        &self,
        status: &Status,
        changes_applied: LogIndex,
        last_committed_before: LogIndex,
        voted: impl Fn(NodeId) -> bool,
    ) {
        let (id, term) = (status.id, status.hard_state.term);
        let in_force = &status.membership;
        // By the time we look, it may have applied one more change.
        let mut possible = self.around(changes_applied).iter().map(|(_, membership)| membership);
        assert!(possible.any(|by| is_quorum(by, &voted)), "{id} leads term {term} without a quorum's votes");
        let (applied, committed) = (self.position(changes_applied), self.position(last_committed_before));
        assert!(applied + 1 >= committed, "{id} leads term {term} by an outdated membership: {in_force}");
    }

    /// Whether the node knows that a change is committed, and has not applied it.
    pub(crate) fn has_change_to_apply(&self, node: &Node) -> bool {
        self.position(node.status().hard_state.commit) > self.position(node.machine.index())
    }

    pub(crate) fn is_uninitialized(&self, node: NodeId) -> bool {
        self.uninitialized.contains(&node)
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node) && !self.latest().contains(node)
    }

    /// Whether the node's log holds a change that it does not know to be committed.
    pub(crate) fn has_uncommitted_change(&self, node: NodeId) -> bool {
        self.uncommitted.get(&node).is_some_and(|(_, changes)| !changes.is_empty())
    }
}

/// Checks that all quorums of the two memberships overlap. Otherwise each could elect a leader or commit
/// entries independently.
fn expect_overlap(before: &Membership, next: &Membership) {
    let mut voters: Vec<_> = before.voters.nodes().chain(next.voters.nodes()).collect();
    voters.sort_unstable();
    voters.dedup();
    for some in 0_u32..1 << voters.len() {
        let is_among = |node| voters.iter().position(|v| *v == node).is_some_and(|at| some >> at & 1 == 1);
        let parted = is_quorum(before, is_among) && is_quorum(next, |node| !is_among(node));
        assert!(!parted, "quorums of {before} and of {next} need not overlap");
    }
}

fn count_change(before: &Membership, change: &ConfChange, counts: &mut Counts) {
    let is_joint = change.transition != Transition::Auto || change.steps.len() > 1;
    if change.is_leave() {
        counts.count(match before.auto_leave {
            true => "joint configurations left by the leader",
            false => "joint configurations left on request",
        });
    } else if is_joint {
        counts.count("joint configurations entered");
        counts.count(match change.transition {
            Transition::Auto => "changes: auto",
            Transition::Implicit => "changes: implicit",
            Transition::Explicit => "changes: explicit",
        });
    } else {
        counts.count("changes at once");
    }
}
