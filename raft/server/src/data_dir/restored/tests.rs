//! Tests for creating a restored cluster's first data directory.

use std::sync::Arc;

use super::*;
use crate::{
    consensus::{ChangeStep, ConfChange, LogIndex, NodeId, Proposal, Storage as _, Term},
    data_dir::example,
    log::LocalFileSystem,
    node::internals::Timestamp,
    sessions::{SessionId, stamp},
};

const GROUP: GroupId = GroupId(2);

fn change(id: EntryId) -> Entry {
    let data = ConfChange::single(ChangeStep::AddVoter(NodeId(9))).to_data();
    Proposal { kind: EntryKind::ConfChange, ..Proposal::command(data) }.into_entry(id)
}

#[test]
fn restored_cluster_has_a_single_replica_and_new_ids() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new");
    let cluster = example(3, "orders").1;
    let free_node = cluster.members.free_node();
    let predecessor = Predecessor { cluster: 7, ancestors: BTreeSet::new(), free_node, initial_state: None };
    let begin = || RestoredCluster::begin(&path, ServerId(free_node));
    let (mut successor, last) = (begin().unwrap(), EntryId::new(3, 40));
    assert!(matches!(begin(), Err(RecoveryError::NotEmpty(_))));
    successor
        .add_group(GroupId::METADATA, last, initial_snapshot(SystemState::new(0, 1), Some(&cluster)))
        .unwrap();
    successor.add_group(GROUP, last, |output| output.write_all(b"state")).unwrap();
    let ids = [EntryId::new(3, 41), EntryId::new(5, 42)];
    let entries = vec![change(ids[0]), Entry::command(ids[1], "command")];
    successor.add_entries(GROUP, &entries, &BTreeSet::new()).unwrap();
    let info = successor.finish(predecessor).unwrap();
    assert_eq!(info.node.node_id(), NodeId(4), "the predecessor had three servers");
    assert_ne!(info.initial_members.cluster(), 7);

    let log = DiskLog::open(path.join("log"), DiskOptions::default(), logging::discard()).unwrap();
    let only = Membership::of_voters([NodeId(4)]);
    for (group, last) in [(GroupId::METADATA, EntryId::new(3, 41)), (GROUP, EntryId::new(5, 43))] {
        let reader = log.group(group, NodeId(4), Membership::default()).unwrap().reader();
        assert_eq!(reader.initial_state().unwrap().membership, only);
        assert_eq!(reader.hard_state().commit, last.index);
        let entries = reader.entries(LogIndex(41), last.index, usize::MAX).unwrap();
        assert!(entries.iter().all(|entry| entry.kind() != EntryKind::ConfChange));
        let end = entries.last().unwrap();
        assert_eq!((end.id, end.id.term > Term::ZERO), (last, true));
    }
}

#[test]
fn skipped_command_keeps_session_and_timestamp() {
    let directory = tempfile::tempdir().unwrap();
    let mut successor = RestoredCluster::begin(directory.path(), ServerId(4)).unwrap();
    successor.add_group(GROUP, EntryId::new(1, 1), |_| Ok(())).unwrap();
    let entry = |index, command| {
        let session = SessionId { index: LogIndex(1), nonce: 7 };
        let command = SessionCommand::Apply {
            session,
            sequence: index,
            first_outstanding: 1,
            is_ordered: false,
            command,
        };
        Entry::command(
            EntryId::new(1, index),
            stamp(command.encode(), Timestamp { term: Term(1), elapsed_ms: 300 }),
        )
    };
    successor.add_entries(GROUP, &[entry(2, "bad".into()), entry(3, "good".into())], &[2].into()).unwrap();
    let entries =
        successor.groups[&GROUP].storage.reader().entries(LogIndex(2), LogIndex(3), usize::MAX).unwrap();
    assert!(entries.iter().eq(&[entry(2, SystemCommand::Skipped.encode()), entry(3, "good".into())]));
}

#[test]
fn only_unfinished_restore_is_cleared() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let begin = || RestoredCluster::begin(path, ServerId(4)).map(drop);
    begin().unwrap();
    for name in ["log/old", "backup"] {
        std::fs::write(path.join(name), "").unwrap();
    }
    begin().unwrap();
    assert!(!path.join("log/old").exists() && path.join("backup").exists());

    // The process crashed just before removing the marker.
    MetaFile::new(file_system(), path.join("identity")).write(&IdentityFile::new()).unwrap();
    assert!(matches!(begin(), Err(RecoveryError::NotEmpty(_))));
    // A server used the directory and then lost its `identity` file.
    drop(crate::data_dir::DataDir::open(Arc::new(LocalFileSystem), path).unwrap());
    std::fs::remove_file(path.join("identity")).unwrap();
    assert!(matches!(begin(), Err(RecoveryError::NotEmpty(_))));
}
