//! Tests crashes and failures while installing a snapshot from the leader.

use bytes::Bytes;
use harness::{log_of, run_after};
use quorate::{
    NodeId,
    consensus::{
        EntryId, HardState, LogIndex, MemStorage, Membership, Snapshot, Storage as _, StorageWriter as _,
        Term,
    },
    node::{StartError, StopReason},
};
use quorate_simulator::disk::{Fault, Operation, Unsynced};

use crate::whole_node::{Texts, WholeNode, append, snapshot};

/// The power failed after a snapshot from the leader had been stored but before the state machine had
/// been restored from it. After the restart, the node assumed that the state machine already contained the
/// snapshot.
/// <https://github.com/rqlite/rqlite/issues/2747>
#[test]
fn power_fails_between_storing_and_restoring() {
    WholeNode::run(1, |node| {
        // The state machine keeps its state on its own disk.
        let texts = Texts::default();
        node.start(&[1, 2, 3], &texts).unwrap();
        node.hear(2, 1, append(EntryId::ZERO, run_after(0, &[1; 3]), 3));
        node.work().unwrap();
        // None of the following changes reach the state machine's disk.
        let texts = texts.copy();
        node.hear(2, 1, snapshot(1, 10, &["all", "of", "it"]));
        node.work().unwrap();
        assert_eq!(node.take_sent().last().unwrap(), "n1@1 → n2 AppendAccepted matched=10");
        assert_eq!(texts.lines(), ["1@1", "2@1", "3@1"], "it was not restored yet");

        node.cut_power(Unsynced::Lost);
        node.start(&[1, 2, 3], &texts).unwrap();
        assert_eq!(texts.lines(), ["all", "of", "it"]);
        node.hear(2, 1, append(EntryId::new(1, 10), run_after(10, &[1]), 11));
        node.work().unwrap();
        assert_eq!(texts.lines(), ["all", "of", "it", "11@1"]);
    });
}

/// Installing a snapshot failed, but it was treated as installed. The leader continued with the entries
/// after it, or the node continued with an incomplete state.
/// <https://github.com/deventlab/d-engine/issues/360>
/// <https://github.com/RedisLabs/raft/issues/162>
///
/// A node acknowledges a snapshot once it is stored on disk. If the state machine then fails to restore it,
/// the node stops. At the next start, it restores the snapshot from its own disk.
#[test]
fn state_machine_fails_to_restore() {
    WholeNode::run(1, |node| {
        let texts = Texts::default();
        node.start(&[1, 2, 3], &texts).unwrap();
        texts.fail_next_restore();
        node.hear(2, 1, snapshot(1, 10, &["all", "of", "it"]));
        assert!(matches!(node.work(), Err(StopReason::Restore(_))));
        assert_eq!(texts.lines(), ["all"], "this is half a state");
        // The process cannot do anything with this state, and neither can the next one.
        node.hear(2, 1, append(EntryId::new(1, 10), run_after(10, &[1]), 11));
        assert!(matches!(node.work(), Err(StopReason::Restore(_))));
        assert_eq!(texts.lines(), ["all"]);
        node.cut_power(Unsynced::Lost);
        texts.fail_next_restore();
        assert!(matches!(node.start(&[1, 2, 3], &texts), Err(StartError::Restore(_))));
        node.start(&[1, 2, 3], &texts).unwrap();
        assert_eq!(
            texts.lines(),
            ["all", "of", "it"],
            "the snapshot was durable, so the leader need not send it again"
        );
    });
}

/// A snapshot that cannot be written to disk is not acknowledged.
#[test]
fn disk_fails_to_store_the_snapshot() {
    for operation in [Operation::Write, Operation::SyncData, Operation::SyncAll] {
        WholeNode::run(1, |node| {
            node.work().unwrap();
            node.files.fail_next(operation, Fault::IoError);
            node.hear(2, 1, snapshot(1, 10, &["all", "of", "it"]));
            assert!(matches!(node.work(), Err(StopReason::Storage(_))), "{operation:?}");
            assert_eq!(node.take_sent(), [] as [&str; 0], "{operation:?}");
            node.cut_power(Unsynced::Lost);
            // The disk may have all of it in spite of the failure. In either case, the leader sends it again.
            let texts = node.start_anew();
            node.hear(2, 1, snapshot(1, 10, &["all", "of", "it"]));
            node.work().unwrap();
            assert_eq!(node.take_sent(), ["n1@1 → n2 AppendAccepted matched=10"]);
            assert_eq!(texts.lines(), ["all", "of", "it"]);
        });
    }
}

/// A follower installed a snapshot but kept its own conflicting entry at the snapshot's last index. It
/// rejected every later append, and the leader sent the same snapshot again and again.
/// <https://github.com/hashicorp/raft/issues/697>
#[test]
fn snapshot_replaces_conflicting_entry_at_its_last_index() {
    WholeNode::run(1, |node| {
        node.hear(2, 1, append(EntryId::ZERO, run_after(0, &[1; 12]), 0));
        node.work().unwrap();
        node.hear(3, 2, snapshot(2, 10, &["of term 2"]));
        node.hear(3, 2, append(EntryId::new(2, 10), run_after(10, &[2]), 0));
        node.work().unwrap();
        assert_eq!(node.take_sent().last().unwrap(), "n1@2 → n3 AppendAccepted matched=11");
        // The old entry does not come back after a restart either.
        node.cut_power(Unsynced::Lost);
        let texts = node.start_anew();
        node.hear(3, 2, append(EntryId::new(2, 10), run_after(10, &[2, 2]), 12));
        node.work().unwrap();
        assert_eq!(node.take_sent().last().unwrap(), "n1@2 → n3 AppendAccepted matched=12");
        assert_eq!(texts.lines(), ["of term 2", "11@2", "12@2"]);
    });
}

/// A node with a flipped bit in its snapshot must fail to start and leave its storage unchanged.
#[test]
fn corrupt_snapshot_is_not_treated_as_empty() {
    let disk_with = |data: &'static [u8]| {
        let membership = Membership::of_voters((1..=3).map(NodeId));
        let mut disk = MemStorage::with_membership(membership.clone());
        disk.append(&log_of(&[1, 1, 1])).unwrap();
        disk.set_hard_state(HardState { term: Term(1), commit: LogIndex(3), ..HardState::default() });
        let data = Bytes::from_static(data).into();
        disk.compact(Snapshot { last: EntryId::new(1, 2), membership, data }, 0).unwrap();
        disk
    };
    WholeNode::run(1, |node| {
        let mut start = |disk: &MemStorage| node.start_on(disk.clone(), &Texts::default());
        assert!(start(&disk_with(b"2\nsound")).is_ok());
        let corrupt = b"2\nso\xf5nd";
        let disk = disk_with(corrupt);
        assert!(matches!(start(&disk), Err(StartError::Restore(_))));
        assert_eq!(disk.snapshot().unwrap().unwrap().data, Bytes::from_static(corrupt).into());
        assert_eq!(disk.last_index().unwrap(), LogIndex(3));
    });
}
