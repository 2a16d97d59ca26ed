//! Tests creating a cluster from another cluster's export.

use quorate::{
    Consistency, LeadershipChange,
    consensus::{Storage as _, StorageError, StorageWriter as _},
    node::{Export, Handle, ImportError, leadership::FencingToken},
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

/// This is a limit that the guide lists.
#[test]
fn export_without_a_majority_lacks_the_last_command_before_a_crash() {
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
