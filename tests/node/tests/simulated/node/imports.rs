//! Tests creating a cluster from another cluster's export.

use quorate_consensus::{
    ChangeStep, ConfChange, Entry, EntryId, EntryKind, Envelope, HardState, Membership, Message, Proposal,
    Ready, SnapshotStatus, Storage as _, StorageError, StorageWriter as _, Term,
};
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{
    Consistency, Export, GroupId, Handle, ImportError,
    leadership::{FencingToken, LeadershipChange},
    transport::Inbox,
};

use super::*;

pub(super) const NEW: [NodeId; 3] = [NodeId(11), NodeId(12), NodeId(13)];

/// Exports the state of node 3 without a quorum.
fn export(nodes: &Nodes) -> Export {
    let commit = nodes.status(N3).core.hard_state.commit;
    outcome(nodes.handle(N3).export(Consistency::AtLeast(commit))).into_result().unwrap()
}

#[test]
fn imported_cluster_ignores_returning_old_majority() {
    simulate(|| {
        let mut old = Nodes::start(3);
        old.apply_everywhere("kept");
        old.network.isolate(N3);
        old.apply(N1, "lost");
        drop([N1, N2, N3].map(|id| old.take(id)));
        old.start_node(N3);

        let mut new = Nodes::new(0);
        new.options.epoch = 1;
        new.network = old.network.clone();
        for id in NEW {
            let mut storage = MemStorage::new();
            export(&old).import(&mut storage, &NEW, &new.options).unwrap();
            new.add_storage(id, storage);
        }
        drop(old.take(N3));
        new.start_all();
        new.apply_everywhere("new");

        // A new node has the address of node 3. The old majority returns, and reaches later terms.
        old.network.attach(N3, new.handle(NEW[0]));
        old.network.heal_all();
        for _ in 0..5 {
            old.start_node(N1);
            old.start_node(N2);
            old.apply_everywhere("old");
            drop([N1, N2].map(|id| old.take(id)));
        }
        new.apply(NEW[0], "newer");
        assert_eq!(new.agree(), ["kept", "new", "newer"]);
        assert!(new.status(NEW[0]).counters.messages_rejected > 0);
    });
}

#[test]
fn export_without_a_majority_has_all_applied_commands_after_a_stop() {
    simulate(|| {
        let mut nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        nodes.apply_everywhere("a");
        nodes.network.isolate(N3);
        let before = export(&nodes).last;
        drop(nodes.take(N3));
        nodes.start_node(N3);
        assert_eq!(export(&nodes).last, before);
    });
}

/// Recovers `export` and the log of node 3 into the first new node, and returns its journal.
fn recover(old: &Nodes, export: Export) -> Vec<String> {
    let mut storage = MemStorage::new();
    let options = Options { epoch: 1, ..Options::default() };
    export.recover(&old.disk(N3).reader(), &mut storage, &NEW[..1], &options).unwrap();
    let mut new = Nodes::new(0);
    new.add_storage(NEW[0], storage);
    new.start_all();
    let journal = outcome(new.handle(NEW[0]).query(())).into_result().unwrap();
    assert_eq!(new.status(NEW[0]).core.membership, Membership::of_voters([NEW[0]]));
    journal
}

#[test]
fn recovery_has_the_commands_that_an_export_lacks_after_a_crash() {
    simulate(|| {
        let mut nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        nodes.apply_everywhere("a");
        nodes.apply_everywhere("b");
        nodes.network.isolate(N3);
        let before = export(&nodes).last;
        // As in a crash, the node writes nothing more.
        nodes.disk(N3).fail_with(|| StorageError::Other("the power is off".into()));
        drop(nodes.take(N3));
        nodes.disk(N3).stop_failing();
        nodes.start_node(N3);
        assert!(export(&nodes).last.index < before.index);
        assert_eq!(nodes.journal(N3).lines(), ["a"]);
        let export = export(&nodes);
        drop([N1, N2, N3].map(|id| nodes.take(id)));
        assert_eq!(recover(&nodes, export), ["a", "b"]);
    });
}

/// Returns stopped nodes, of which node 3 has stored `entries` and knows of no commit, and that node's export.
fn survivor_with(entries: Vec<Entry>) -> (Nodes, Export) {
    let mut nodes = Nodes::new(3);
    let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
    let entries = vec![entries.try_into().unwrap()];
    nodes.disk(N3).write(&Ready { entries, hard_state, must_sync: true, ..Ready::default() }).unwrap();
    nodes.start_node(N3);
    let export = export(&nodes);
    drop(nodes.take(N3));
    (nodes, export)
}

#[test]
fn recovery_drops_membership_changes_and_needs_no_applied_entry() {
    simulate(|| {
        let id = |index| EntryId::new(1, index);
        let data = ConfChange::single(ChangeStep::AddVoter(NEW[1])).to_data();
        let change = Proposal { kind: EntryKind::ConfChange, ..Proposal::command(data) }.into_entry(id(3));
        let entries =
            vec![Entry::noop(id(1)), Entry::command(id(2), "a"), change, Entry::command(id(4), "b")];
        let (old, export) = survivor_with(entries.clone());
        assert_eq!(export.last, EntryId::ZERO);
        assert_eq!(recover(&old, export), ["a", "b"]);

        let (old, export) = survivor_with(entries);
        let options = Options { epoch: 1, ..Options::default() };
        let recovered = export.recover(&old.disk(N3).reader(), &mut MemStorage::new(), &NEW, &options);
        assert!(matches!(recovered, Err(ImportError::OldId(id)) if id == NEW[1]));
    });
}

#[test]
fn recovery_rejects_an_export_that_is_not_in_the_log_and_accepts_a_new_one() {
    simulate(|| {
        let mut old = Nodes::start_with(3, |nodes| nodes.options.compact_after_bytes = 100);
        old.apply_everywhere("a");
        let compacted = export(&old);
        for _ in 0..20 {
            old.apply_everywhere("b");
        }
        old.network.isolate(N3);
        old.apply(N1, "lost");
        let ahead = outcome(old.handle(N1).export(Consistency::Linearizable)).into_result().unwrap();
        let current = export(&old);
        let foreign = Export { last: EntryId { term: Term(9), ..current.last }, ..export(&old) };
        drop([N1, N2, N3].map(|id| old.take(id)));
        for export in [compacted, ahead, foreign] {
            let options = Options { epoch: 1, ..Options::default() };
            let recovered = export.recover(&old.disk(N3).reader(), &mut MemStorage::new(), &NEW, &options);
            assert_contains(&recovered.unwrap_err().to_string(), "take a new export on the survivor");
        }
        assert_eq!(recover(&old, current).len(), 21);
    });
}

/// An inbox that delivers only entries. Its follower never learns that the last of them is committed.
struct OnlyEntries(Handle<Journal>);

impl Inbox for OnlyEntries {
    fn deliver(&self, envelope: Envelope) {
        if matches!(&envelope.message, Message::AppendRequest { entries, .. } if !entries.is_empty()) {
            self.0.deliver(envelope);
        }
    }

    fn report_unreachable(&self, _: NodeId) {}

    fn report_snapshot(&self, _: NodeId, _: SnapshotStatus) {}
}

/// Follows "Recovery from quorum loss" in `docs/guide/nodes.md`. The commands are larger than a log segment.
#[test]
fn recovery_on_disk_has_all_that_a_crashed_leader_acknowledged() {
    simulate(|| {
        let network = MemNetwork::new();
        let open = |id: NodeId, members: Membership| {
            let options = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
            let log = DiskLog::open(format!("/{id}"), options, log::to_trace()).unwrap();
            log.group(GroupId::DEFAULT, id, members).unwrap()
        };
        let start = |id: NodeId, members: Membership| {
            let builder = Node::builder(id).logger(log::to_trace());
            let node = builder.start(Journal::default(), open(id, members), network.transport(id)).unwrap();
            network.attach(id, node.handle());
            node
        };
        let old = [N1, N2, N3].map(|id| start(id, Membership::of_voters([N1, N2, N3])));
        old[0].handle().campaign();
        outcome(old[0].handle().query(())).into_result().unwrap();
        network.isolate(N2);
        network.attach(N3, OnlyEntries(old[2].handle()));
        let commands = ["a", "b", "c"].map(|text| text.repeat(100_000));
        let tickets = commands.clone().map(|command| old[0].handle().propose(command));
        assert_eq!(tickets.map(outcome), [1, 2, 3].map(Outcome::Applied));
        // As in a crash, the leader sends nothing more.
        network.isolate(N1);
        drop(old);

        let last_entry = |id: &NodeId| {
            let log = open(*id, Membership::default()).reader();
            let index = log.last_index().unwrap();
            EntryId { term: log.term(index).unwrap(), index }
        };
        let survivor = [N2, N3].into_iter().max_by_key(last_entry).unwrap();
        let node = start(survivor, Membership::default());
        let commit = node.handle().status().core.hard_state.commit;
        let export = outcome(node.handle().export(Consistency::AtLeast(commit))).into_result().unwrap();
        node.stop().unwrap();
        assert!(export.last < last_entry(&survivor), "the export must lack an acknowledged command");

        let options = Options { epoch: 1, ..Options::default() };
        let survivor = open(survivor, Membership::default());
        export
            .recover(&survivor.reader(), &mut open(NEW[0], Membership::default()), &NEW[..1], &options)
            .unwrap();
        let new = [NEW[0], NEW[1]].map(|id| start(id, Membership::default()));
        outcome(new[0].handle().query(())).into_result().unwrap();
        new[0].handle().add_voter(NEW[1], TIMEOUT).into_result().unwrap();
        assert!(outcome(new[1].handle().query(())).into_result().unwrap() == commands);
    });
}

/// Persisting the commit index keeps it from regressing after a crash.
#[test]
fn idle_node_stores_its_commit_index_with_one_sync() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        sleep(10 * SECOND);
        nodes.apply_everywhere("a");
        sleep(4 * TICK);
        let before = nodes.status(N3);
        sleep(10 * SECOND);
        assert_eq!(nodes.disk(N3).reader().initial_state().unwrap().hard_state, before.core.hard_state);
        assert_eq!(nodes.status(N3).counters.syncs, before.counters.syncs + 1);
    });
}

#[test]
fn import_needs_empty_storage_new_ids_and_a_greater_epoch() {
    simulate(|| {
        let old = Nodes::start_with(3, |nodes| nodes.options.epoch = 5);
        old.apply_everywhere("a");
        let mut storage = MemStorage::new();
        let mut import = |voters: &[NodeId], epoch| {
            export(&old).import(&mut storage, voters, &Options { epoch, ..Options::default() })
        };
        assert!(matches!(import(&NEW, 5), Err(ImportError::OldEpoch(5))));
        assert!(matches!(import(&[NEW[0], N3], 6), Err(ImportError::OldId(N3))));
        assert!(matches!(import(&[], 6), Err(ImportError::Empty)));
        import(&NEW, 6).unwrap();
        assert!(matches!(import(&NEW, 7), Err(ImportError::StorageNotEmpty)));
    });
}

/// Waits until the node holds a leadership guard, and returns its token.
fn token_of<S>(handle: &Handle<S>) -> FencingToken {
    let mut changes = handle.leadership();
    eventually("a guard is held", || match changes.try_next()? {
        LeadershipChange::Started(guard) => Some(guard.token()),
        LeadershipChange::Ended(_) => None,
    })
}

/// Returns nodes with the default options, whose only voter is imported with `epoch`.
pub(super) fn import_with_epoch(export: Export, epoch: u64) -> Nodes {
    let mut storage = MemStorage::new();
    export.import(&mut storage, &NEW[..1], &Options { epoch, ..Options::default() }).unwrap();
    let mut new = Nodes::new(0);
    new.add_storage(NEW[0], storage);
    new
}

#[test]
fn imported_epoch_survives_compaction_restarts_and_new_members() {
    simulate(|| {
        let [first, second, third] = NEW;
        let old = Nodes::start_with(3, |nodes| nodes.options.epoch = 5);
        old.apply_everywhere("old");
        let mut new = import_with_epoch(export(&old), u64::MAX);
        new.start_all();
        assert_eq!(token_of(&new.handle(first)).epoch, u64::MAX);

        // Each node gets a snapshot that its predecessor has written.
        for (leaving, joining) in [(first, second), (second, third)] {
            new.apply(leaving, "new");
            outcome(new.handle(leaving).snapshot()).into_result().unwrap();
            drop(new.take(leaving));
            new.start_node(leaving);
            assert_eq!(token_of(&new.handle(leaving)).epoch, u64::MAX);
            new.start_node(joining);
            new.handle(leaving).add_voter(joining, TIMEOUT).into_result().unwrap();
            new.handle(leaving).remove(leaving, TIMEOUT).into_result().unwrap();
            drop(new.take(leaving));
            assert_eq!(token_of(&new.handle(joining)).epoch, u64::MAX);
        }
        assert_eq!(new.agree(), ["old", "new", "new"]);

        let export = outcome(new.handle(third).export(Consistency::Linearizable)).into_result().unwrap();
        let mut bytes = Vec::new();
        (export.write)(&mut bytes).unwrap();
        assert_eq!((export.epoch, &bytes[..]), (u64::MAX, &b"old\nnew\nnew\n"[..]));
    });
}

#[test]
fn option_raises_an_imported_epoch() {
    simulate(|| {
        let old = Nodes::start(3);
        old.apply_everywhere("old");
        let mut new = import_with_epoch(export(&old), 1);
        new.options.epoch = 2;
        new.start_all();
        assert_eq!(token_of(&new.handle(NEW[0])).epoch, 2);
    });
}

/// Older releases must be able to restore these snapshots.
#[test]
fn snapshot_of_a_cluster_that_was_not_imported_holds_only_the_state() {
    simulate(|| {
        let nodes = Nodes::start_with(1, |nodes| nodes.options.epoch = 5);
        nodes.apply(N1, "a");
        outcome(nodes.handle(N1).snapshot()).into_result().unwrap();
        let snapshot = nodes.disk(N1).reader().snapshot().unwrap().unwrap();
        assert_eq!(snapshot.data.to_bytes().unwrap(), "a\n");
    });
}
