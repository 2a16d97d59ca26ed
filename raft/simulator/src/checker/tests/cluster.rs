//! A cluster whose nodes report to an checker whatever a test says.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    checker::{
        Checker, Found, RecoveredState, main_loop::NodeView, model::disk::Contents,
        state_machines::ApplyInput,
    },
    counts::Counts,
    plan::{Plan, Profile},
    violation::BrokenGuarantee,
};
use quorate::{
    Entries, Entry, EntryId, Envelope, HardState, LogIndex, Membership, Message, NodeId, Ready, Snapshot,
    StateRole, Term, internals::WriteJob,
};

/// Three voters and a learner, n4. The test decides what each of them reports.
pub(super) struct Cluster {
    pub(super) checker: Checker,
    pub(super) counts: Counts,
    pub(super) membership: Membership,
    nodes: BTreeMap<u64, (HardState, StateRole)>,
}

/// Returns the entry of this term at this index, which is the same in all tests.
pub(super) fn entry(term: u64, index: u64) -> Entry {
    Entry::command(EntryId::new(term, index), format!("{index}@{term}"))
}

/// Returns several of these entries.
pub(super) fn entries(ids: &[(u64, u64)]) -> Entries {
    let all: Vec<_> = ids.iter().map(|&(term, index)| entry(term, index)).collect();
    Entries::try_from(all).unwrap()
}

/// Returns a write of entries and, if given, a hard state.
pub(super) fn write(entries: Entries, hard_state: Option<HardState>) -> WriteJob {
    let ready = Ready { entries: vec![entries], hard_state, must_sync: true, ..Ready::default() };
    WriteJob::Write(Box::new(ready))
}

/// Returns a snapshot up to this entry.
pub(super) fn snapshot(last: (u64, u64), membership: &Membership) -> Snapshot {
    let data = Bytes::from_static(b"state").into();
    Snapshot { last: EntryId::new(last.0, last.1), membership: membership.clone(), data }
}

pub(super) fn hard_state(term: u64, vote: Option<u64>, commit: u64) -> HardState {
    HardState { term: Term(term), vote: vote.map(NodeId), commit: LogIndex(commit), ..HardState::default() }
}

impl Cluster {
    pub(super) fn new() -> Self {
        let plan = Plan { learners: 1, ..Profile::Baseline.draw(1, Some(3)) };
        let (checker, membership) = (Checker::new(&plan, plan.initial_members()), plan.initial_members());
        Self { checker, counts: Counts::default(), membership, nodes: BTreeMap::new() }
    }

    /// Returns a cluster in which n1 and n2 have elected n1 in term 1, and all nodes have its first two entries.
    /// Nothing is committed.
    pub(super) fn with_a_leader() -> Self {
        let mut cluster = Self::new();
        cluster.elect(1, 1, &[2]).unwrap();
        for id in [1, 2, 3] {
            cluster.append(id, &[(1, 1), (1, 2)]).unwrap();
        }
        cluster
    }

    pub(super) fn state_of(&self, id: u64) -> HardState {
        self.nodes.get(&id).map(|(hard_state, _)| *hard_state).unwrap_or_default()
    }

    fn role_of(&self, id: u64) -> StateRole {
        self.nodes.get(&id).map_or(StateRole::Follower, |(_, role)| *role)
    }

    /// Reports one turn of a node: its state, the writes that it requests, and the entries for its state machine.
    pub(super) fn turn(
        &mut self,
        id: u64,
        (hard_state, role): (HardState, StateRole),
        writes: &[WriteJob],
        handed_out: Vec<ApplyInput<'_>>,
    ) -> Result<(), BrokenGuarantee> {
        self.nodes.insert(id, (hard_state, role));
        let shown = NodeView { hard_state, role, leader: None, membership: &self.membership };
        self.checker.see(NodeId(id), &shown, writes, handed_out.into_iter(), &mut self.counts)
    }

    /// Reports a node's state. The node does nothing in this turn.
    pub(super) fn show(
        &mut self,
        id: u64,
        hard_state: HardState,
        role: StateRole,
    ) -> Result<(), BrokenGuarantee> {
        self.turn(id, (hard_state, role), &[], Vec::new())
    }

    /// Reports that a node follows a leader. The node does nothing in this turn.
    pub(super) fn follow(&mut self, id: u64, leader: u64, term: u64) -> Result<(), BrokenGuarantee> {
        let state = hard_state(term, None, self.state_of(id).commit.0);
        self.nodes.insert(id, (state, StateRole::Follower));
        let leader = Some(NodeId(leader));
        let shown =
            NodeView { hard_state: state, role: StateRole::Follower, leader, membership: &self.membership };
        self.checker.see(NodeId(id), &shown, &[], std::iter::empty(), &mut self.counts)
    }

    /// Lets a node request a write, which becomes durable.
    pub(super) fn write(&mut self, id: u64, job: WriteJob) -> Result<(), BrokenGuarantee> {
        let readys = u64::from(matches!(job, WriteJob::Write(_)));
        self.stage(id, job)?;
        self.checker.on_begun(NodeId(id));
        self.checker.on_written(NodeId(id), readys, true);
        Ok(())
    }

    /// Lets a node request a write, which is not executed yet.
    pub(super) fn stage(&mut self, id: u64, job: WriteJob) -> Result<(), BrokenGuarantee> {
        let written = if let WriteJob::Write(ready) = &job { ready.hard_state } else { None };
        let (before, role) = (self.state_of(id), self.role_of(id));
        let now = written.unwrap_or(before);
        // In a new term, the node is not the leader any more.
        let role = if now.term > before.term { StateRole::Follower } else { role };
        self.turn(id, (now, role), &[job], Vec::new())
    }

    pub(super) fn append(&mut self, id: u64, ids: &[(u64, u64)]) -> Result<(), BrokenGuarantee> {
        let term = ids.last().map_or(0, |(term, _)| *term);
        let before = self.state_of(id);
        let later = HardState { term: Term(term), vote: None, ..before };
        let hard_state = (before.term < Term(term)).then_some(later);
        self.write(id, write(entries(ids), hard_state))
    }

    pub(super) fn send(
        &mut self,
        from: u64,
        to: u64,
        term: u64,
        message: Message,
    ) -> Result<(), BrokenGuarantee> {
        let envelope = Envelope { from: NodeId(from), to: NodeId(to), term: Term(term), message };
        self.checker.on_sent(&envelope, &mut self.counts)
    }

    /// Lets a node vote, with a durable write.
    pub(super) fn vote(&mut self, voter: u64, term: u64, candidate: u64) -> Result<(), BrokenGuarantee> {
        let state = HardState { commit: self.state_of(voter).commit, ..hard_state(term, Some(candidate), 0) };
        self.write(voter, write(Entries::EMPTY, Some(state)))?;
        let message = if voter == candidate {
            let last = EntryId::ZERO;
            Message::VoteRequest { last, priority: 0, committed: None, transfer: false }
        } else {
            Message::VoteResponse { granted: true, committed: None }
        };
        self.send(voter, candidate, term, message)
    }

    /// Lets a node vote for itself, get the votes of others, and become leader.
    pub(super) fn elect(&mut self, id: u64, term: u64, voters: &[u64]) -> Result<(), BrokenGuarantee> {
        self.vote(id, term, id)?;
        for voter in voters {
            self.vote(*voter, term, id)?;
        }
        self.show(id, self.state_of(id), StateRole::Leader)
    }

    /// Lets a node learn that the log is committed up to this index.
    pub(super) fn commit(&mut self, id: u64, commit: u64) -> Result<(), BrokenGuarantee> {
        let state = HardState { commit: LogIndex(commit), ..self.state_of(id) };
        self.show(id, state, self.role_of(id))
    }

    /// Gives entries to the state machine of a node.
    pub(super) fn on_apply_job(&mut self, id: u64, runs: &[Entries]) -> Result<(), BrokenGuarantee> {
        self.turn(id, (self.state_of(id), self.role_of(id)), &[], vec![ApplyInput::Entries(runs)])
    }

    /// Gives a snapshot to the state machine of a node.
    pub(super) fn restore(&mut self, id: u64, last: (u64, u64)) -> Result<(), BrokenGuarantee> {
        let given = vec![ApplyInput::Snapshot(EntryId::new(last.0, last.1))];
        self.turn(id, (self.state_of(id), self.role_of(id)), &[], given)
    }

    /// Ends a node's process, and starts another one that finds this on its disk.
    pub(super) fn restart(&mut self, id: u64, found: &Found) -> Result<(), BrokenGuarantee> {
        let applied = found.contents.snapshot.index;
        let taken = RecoveredState {
            hard_state: found.contents.hard_state,
            applied,
            is_durable: false,
            lacks_membership: false,
        };
        self.checker.on_stopped(NodeId(id));
        self.nodes.insert(id, (taken.hard_state, StateRole::Follower));
        self.checker.recover_state(NodeId(id), found, &taken)
    }
}

/// Returns the contents of a disk with these entries and no snapshot.
pub(super) fn found(hard_state: HardState, ids: &[(u64, u64)]) -> Found {
    let mut contents = Contents { hard_state, ..Contents::default() };
    ids.iter().for_each(|&(term, index)| {
        contents.log.append(EntryId::new(term, index)).unwrap();
    });
    Found { contents, entries: entries(ids), membership: None }
}
