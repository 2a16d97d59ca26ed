//! End-to-end migrations, as described in `docs/guide/from_raft_rs.md`.

use std::collections::BTreeSet;

use interop::{Cluster, Kind, Program, Settings, View};
use quorate_consensus::{
    ChangeStep, ConfChange, Config, Context, EntryId, EntryKind, HardState, LogIndex, MemStorage, Membership,
    NewError, NodeId, Proposal, RawNode, StorageWriter, Term, UsageError, discard_logger,
};
use quorate_log::{DiskLog, DiskOptions, GroupId};
use raft::eraftpb::EntryType;

use ChangeStep::{AddLearner, AddVoter, Remove};

/// A cluster with a client at each node. There are always messages in flight.
struct Load {
    cluster: Cluster,
    ticks: u64,
    /// The commands that were applied on the node that has proposed them.
    acknowledged: BTreeSet<String>,
}

impl Load {
    /// Grows a cluster from n1 to three voters.
    fn start(mixture: &str, program: Program) -> Self {
        let mut cluster = Cluster::with_spares(mixture, &[1], program);
        cluster.elect(1);
        let mut load = Self { cluster, ticks: 0, acknowledged: BTreeSet::new() };
        load.add(2);
        load.add(3);
        load
    }

    fn tick(&mut self) {
        self.ticks += 1;
        for id in self.cluster.ids() {
            if !self.cluster.is_up(id) {
                continue;
            }
            let client = format!("n{id} ");
            self.cluster.on(id, |node| node.propose(&format!("{client}{}", self.ticks)));
            self.cluster.tick(id);
            if (self.ticks + id).is_multiple_of(23) {
                self.cluster.on(id, |node| node.compact(10));
            }
            let machine = self.cluster.machine(id);
            let own = machine.commands().into_iter().filter(|text| text.starts_with(&client));
            self.acknowledged.extend(own.map(str::to_owned));
        }
        for _ in 0..2 {
            for packet in std::mem::take(&mut self.cluster.network.in_flight) {
                self.cluster.deliver(&packet);
            }
        }
    }

    /// Runs until `is_done`, and then until clients have got further answers.
    #[track_caller]
    fn wait(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        let deadline = self.ticks + 60;
        while !is_done(&self.cluster) {
            assert!(self.ticks < deadline, "the step does not end");
            self.tick();
        }
        let goal = self.acknowledged.len() + 10;
        while self.acknowledged.len() < goal {
            assert!(self.ticks < deadline, "clients get no answers");
            self.tick();
        }
    }

    /// Proposes a change at a follower of raft-rs, or at the leader if there is none.
    fn change(&mut self, step: ChangeStep) {
        let leader = self.cluster.leader().unwrap();
        let before = self.cluster.view(leader).members;
        let follower =
            before.voters.iter().find(|id| **id != leader && self.cluster.kind(**id) == Kind::Theirs);
        assert!(self.cluster.on(*follower.unwrap_or(&leader), |node| node.change(&ConfChange::single(step))));
        self.wait(|cluster| cluster.view(leader).members != before);
    }

    fn add(&mut self, id: u64) {
        assert_eq!(self.cluster.view(id).members.voters, [0; 0], "n{id} starts empty");
        self.change(AddLearner(NodeId(id)));
        self.wait(|cluster| cluster.view(id).members.learners.contains(&id));
        self.change(AddVoter(NodeId(id)));
    }

    fn transfer(&mut self, to: u64) {
        self.cluster.on(self.cluster.leader().unwrap(), |node| node.transfer(to));
        self.wait(|cluster| cluster.leader() == Some(to));
    }

    fn assert_nothing_is_lost(&mut self, voters: [u64; 3]) {
        self.cluster.pass(5);
        self.cluster.assert_agreement(voters);
        assert_eq!(self.cluster.view(voters[0]).members.voters, voters);
        let machine = self.cluster.machine(voters[0]);
        let commands: BTreeSet<_> = machine.commands().into_iter().map(str::to_owned).collect();
        assert_eq!(commands.len(), machine.commands().len(), "no command is applied twice");
        assert!(commands.is_superset(&self.acknowledged));
    }
}

#[test]
fn all_nodes_are_replaced_under_load_and_back_again() {
    for program in [Program::V1, Program::V2] {
        // Leadership goes to the other library as late or as early as possible.
        for successor in [1, 3] {
            let mut load = Load::start("tttooottt", program);
            for old in 1..=6 {
                load.add(old + 3);
                load.transfer(old + successor);
                load.change(Remove(NodeId(old)));
                load.cluster.crash(old);
                if old == 3 {
                    load.assert_nothing_is_lost([4, 5, 6]);
                }
            }
            load.assert_nothing_is_lost([7, 8, 9]);
        }
    }
}

/// Imports n1 while it leads and has a change that is not applied, n2 under load, and n3 while it is idle.
fn replace_in_place<W: StorageWriter + 'static>(program: Program, open: impl Fn(u64) -> W) {
    let mut load = Load::start("ttt", program);
    assert!(load.cluster.on(1, |node| node.change(&ConfChange::single(AddLearner(NodeId(4))))));
    for id in 1..=3 {
        let old = load.cluster.node(id).disk().unwrap();
        if id == 3 {
            load.cluster.pass(3);
            old.lose_commit_index();
        }
        let before = load.cluster.view(id);
        assert_eq!(before.last > load.cluster.machine(id).index(), id < 3, "entries that are not applied");
        load.cluster.import(id, program, || open(id));
        let after = load.cluster.view(id);
        assert_eq!(after, View { leads: false, leader: None, ..before });
        load.wait(|cluster| cluster.leader().is_some() && cluster.view(id).commit > after.last);
        load.transfer(id);
    }
    load.assert_nothing_is_lost([1, 2, 3]);
    assert_eq!(load.cluster.view(1).members.learners, [4]);
}

#[test]
fn nodes_are_imported_into_memory() {
    for program in [Program::V1, Program::V2] {
        let storages = [MemStorage::new(), MemStorage::new(), MemStorage::new()];
        replace_in_place(program, |id| storages[usize::try_from(id).unwrap() - 1].clone());
    }
}

#[test]
fn nodes_are_imported_into_disk_logs() {
    let directory = tempfile::tempdir().unwrap();
    replace_in_place(Program::V1, |id| {
        let path = directory.path().join(id.to_string());
        let log = DiskLog::open(&path, DiskOptions::default(), discard_logger()).unwrap();
        log.group(GroupId::DEFAULT, NodeId(id), Membership::default()).unwrap()
    });
}

/// If the node skipped the changes that it cannot read, it would lead alone.
#[test]
fn log_that_is_copied_field_by_field_is_rejected() {
    for program in [Program::V1, Program::V2] {
        let mut cluster =
            Cluster::build("ttt", 1, &[1], &[], |_, _| Settings { program, ..Settings::default() });
        cluster.elect(1);
        for id in [2, 3] {
            cluster.change(1, &ConfChange::single(AddVoter(NodeId(id))));
            cluster.pass(3);
        }
        let storage = MemStorage::with_voters([NodeId(1)]);
        for old in cluster.node(1).disk().unwrap().log() {
            let is_normal = old.get_entry_type() == EntryType::EntryNormal;
            let kind = if is_normal { EntryKind::Normal } else { EntryKind::ConfChange };
            let proposal = Proposal { kind, context: Context::new(old.context), data: old.data };
            let entry = proposal.into_entry(EntryId::new(old.term, old.index));
            storage.append(&vec![entry].try_into().unwrap()).unwrap();
        }
        for (commit, applied) in [(0, 0), (3, 0), (3, 3)] {
            storage.set_hard_state(HardState {
                term: Term(1),
                commit: LogIndex(commit),
                ..HardState::default()
            });
            let mut config = Config::new(NodeId(1));
            config.applied = LogIndex(applied);
            let error = RawNode::with_seed(config, storage.clone(), discard_logger(), 1).err();
            assert!(matches!(error, Some(NewError::Usage(UsageError::UnreadableChange { .. }))), "{error:?}");
        }
    }
}

/// This is why the guide begins with `while has_ready()`.
#[test]
fn write_waits_for_a_tick_unless_all_readys_are_handled() {
    for handles_all_readys in [true, false] {
        let mut cluster =
            Cluster::with_settings("too", |_, _| Settings { handles_all_readys, ..Settings::default() });
        cluster.on(1, |node| node.campaign());
        cluster.pass(5);
        cluster.propose(1, "a");
        assert_eq!(cluster.machine(1).commands() == ["a"], handles_all_readys);
        cluster.pass(3);
        assert_eq!(cluster.machine(1).commands(), ["a"]);
    }
}
