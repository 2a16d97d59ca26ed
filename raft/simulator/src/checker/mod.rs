//! Watches everything that happens in a cluster, and reports when a guarantee of Raft is violated.
//!
//! The checker knows what no node can know: what each disk certainly contains, which entries were ever created, and
//! what is committed. After each step it compares this with the node's state, and with everything that the node writes,
//! applies and sends. The guarantees are listed in `guarantees`.
//!
//! | file | |
//! |---|---|
//! | `guarantees` | the guarantees and their names |
//! | `log`, `entries` | the ids of a log; every entry that was ever created |
//! | `node` | the last known state of a node |
//! | `disks`, `recovery` | what each disk certainly contains; what a process finds there |
//! | `elections`, `commits`, `memberships` | votes and leaders; committed entries; the members of the cluster |
//! | `turn` | the state of a node after each turn, and the order of the checks |
//! | `writes`, `state_machines` | requested writes; entries for the state machine, and answers |
//! | `messages` | the messages between nodes |
//! | `guards` | leadership guards, and a resource that only the leader may write to |
//! | `limits` | the limits of memory and messages |
//! | `memory` | what nodes have forgotten because their disks were restored from a backup |
//! | `progress` | there is a leader, and followers catch up, in time |

mod commits;
mod elections;
mod guards;
mod invariants;
mod limits;
mod liveness;
mod lost_writes;
mod main_loop;
mod memberships;
mod messages;
pub(crate) mod model;
mod recovery;
mod state_machines;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use commits::Commits;
use elections::Elections;
use guards::Guards;
pub(crate) use guards::StartedGuard;
use invariants::{NOTHING_LOST, RECOVERY, SNAPSHOTS, SPECIFICATION};
use limits::Limits;
use liveness::Progress;
use lost_writes::Forgotten;
use memberships::Memberships;
use model::entries::Entries;
use model::node::Observed;
use recovery::{Found, RecoveredState};

pub(super) use invariants::{FORGOTTEN, ONE_GUARD, REMOVED_FOR_GOOD};
pub(super) use liveness::Reachability;
pub(super) use main_loop::Turn;

use super::{
    plan::Plan,
    specification::{Deviation, SpecificationTracer},
    tla::{Journal, Recorder},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{
    Config, EntryId, FencingToken, LogIndex, Membership, NodeId,
    internals::{Driver, MainLoop, Writer},
    storage::DiskStorage,
};

/// Everything that the checker knows.
pub(super) struct Checker {
    nodes: BTreeMap<NodeId, Observed>,
    entries: Entries,
    elections: Elections,
    commits: Commits,
    memberships: Memberships,
    limits: Limits,
    guards: Guards,
    /// What restored disks do not contain any more.
    forgotten: BTreeMap<NodeId, Forgotten>,
    /// The nodes that have deviated from the specification.
    deviations: BTreeMap<NodeId, Deviation>,
    progress: Progress,
}

impl Checker {
    /// Creates the checker of a new group with these initial members.
    pub(super) fn new(plan: &Plan, initial_members: Membership) -> Self {
        Self {
            nodes: BTreeMap::new(),
            entries: Entries::default(),
            elections: Elections::default(),
            commits: Commits::default(),
            memberships: Memberships::of(initial_members),
            limits: Limits::of(plan.nodes.config(NodeId(1), plan.seed)),
            guards: Guards::of(plan),
            forgotten: BTreeMap::new(),
            deviations: BTreeMap::new(),
            progress: Progress::of(plan),
        }
    }

    fn node(&mut self, id: NodeId) -> &mut Observed {
        self.nodes.entry(id).or_default()
    }

    /// Records that a process was started, and checks what it has read from its disk.
    pub(super) fn on_started(
        &mut self,
        id: NodeId,
        driver: &Driver,
        writer: &Writer<DiskStorage>,
        is_durable: bool,
    ) -> Result<(), BrokenGuarantee> {
        let found =
            Found::on(writer.storage()).map_err(|error| BrokenGuarantee::new(RECOVERY, error.to_string()))?;
        let status = driver.raw().status();
        let lacks_membership = found.membership.is_none() && status.membership == Membership::default();
        let taken = RecoveredState {
            hard_state: status.hard_state,
            applied: status.applied,
            is_durable,
            lacks_membership,
        };
        self.recover_state(id, &found, &taken)
    }

    /// Runs the specification beside a node that has just been started, from now on. If there is a journal, also
    /// records the steps of the node there.
    pub(super) fn specify(
        &mut self,
        id: NodeId,
        main_loop: &mut MainLoop,
        config: &Config,
        journal: Option<&Journal>,
    ) {
        let log = &self.node(id).log;
        let (base, last) = (log.base(), log.last());
        let terms = (base.index.0 + 1..=last.index.0).filter_map(|index| log.id_at(LogIndex(index)));
        let terms = terms.map(|id| id.term).collect();
        let (specified, deviation) = SpecificationTracer::new(main_loop.driver().raw(), config, base, terms);
        main_loop.add_tracer(Box::new(specified));
        self.deviations.insert(id, deviation);
        if let Some(journal) = journal {
            let recorder = Recorder::new(journal.clone(), main_loop.driver().raw(), last);
            main_loop.add_tracer(Box::new(recorder));
        }
    }

    /// Checks whether a node has done what the specification says. If not, the error describes the first difference.
    pub(super) fn check_specification(&self, id: NodeId) -> Result<(), BrokenGuarantee> {
        let difference = self.deviations.get(&id).and_then(|deviation| deviation.lock().clone());
        difference.map_or(Ok(()), |difference| Err(BrokenGuarantee::new(SPECIFICATION, difference)))
    }

    /// Records that a disk begins to write everything that the driver has requested.
    pub(super) fn on_begun(&mut self, id: NodeId) {
        self.node(id).disk.begin();
    }

    /// Records that `readys` of the begun `Ready`s were written, and whether the requested snapshot came into force.
    /// Returns up to where the log is durable, if that has changed.
    pub(super) fn on_written(&mut self, id: NodeId, readys: u64, is_compacted: bool) -> Option<LogIndex> {
        self.node(id).disk.finish(readys, is_compacted)
    }

    /// Records that a process has ended. Returns the token of the guard that it held.
    pub(super) fn on_stopped(&mut self, id: NodeId) -> Option<FencingToken> {
        let node = self.node(id);
        node.disk.stop();
        (node.role, node.leader, node.applied_at_stop) = (None, None, node.applied.take());
        self.forget_what_is_not_durable(id);
        self.forget_guard_of(id)
    }

    /// Returns whether a node's disk contains any entry.
    pub(super) fn has_written(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.disk.durable().log.last() > EntryId::ZERO)
    }

    /// Records that a node's disk was lost, with everything that the node had promised.
    pub(super) fn on_disk_lost(&mut self, id: NodeId) {
        let node = self.node(id);
        let lost = node.lost.take().or_else(|| Some(node.disk.durable().log.clone()));
        *node = Observed { may_be_damaged: true, lost, ..Observed::default() };
        self.elections.forget_votes_of(id);
        self.forgotten.remove(&id);
    }

    /// Records that a node's log was damaged on its disk.
    pub(super) fn on_damaged(&mut self, id: NodeId) {
        self.node(id).may_be_damaged = true;
    }

    /// Returns whether a node may refuse to open its log.
    pub(super) fn may_be_damaged(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.may_be_damaged)
    }

    /// Checks a snapshot that is taken, sent or installed: it contains only committed entries, and its membership is
    /// the one at its last entry.
    fn check_snapshot(
        &self,
        id: NodeId,
        last: EntryId,
        membership: &Membership,
    ) -> Result<(), BrokenGuarantee> {
        self.commits.check(last)?;
        let expected = self.memberships.at(last.index);
        let lacks_membership = self.nodes.get(&id).is_some_and(|node| node.lacks_membership);
        ensure(membership == expected || lacks_membership, SNAPSHOTS, || {
            format!("snapshot {last} contains {membership}, but the log up to there gives {expected}")
        })
    }

    /// Checks these members at the end of the simulation.
    pub(super) fn check_end(&self, members: &BTreeSet<NodeId>) -> Result<(), BrokenGuarantee> {
        let last = self.commits.last();
        for (id, node) in self.nodes.iter().filter(|(id, _)| members.contains(id)) {
            ensure(node.applied == Some(last.index), NOTHING_LOST, || {
                format!("{id} has applied its log only up to {:?}, but {last} is committed", node.applied)
            })?;
            let durable = node.disk.durable();
            ensure(durable.log.may_hold(last), NOTHING_LOST, || {
                format!("the disk of {id} does not contain the committed entry {last}: {durable}")
            })?;
        }
        Ok(())
    }
}
