//! Tests what a node may send after a failed write, and what it may recover after a restart.

use harness::run_after;
use quorate::{
    consensus::{Entries, EntryId, LogIndex, Message},
    node::StopReason,
};
use quorate_simulator::disk::{Fault, Operation, Unsynced};

use crate::whole_node::{WholeNode, append};

fn vote_request() -> Message {
    Message::VoteRequest { last: EntryId::new(1, 9), priority: 0, committed: None, transfer: false }
}

/// A node sent a vote although storing it had failed. After a restart, it voted for another candidate in
/// the same term.
/// <https://github.com/sofastack/sofa-jraft/issues/1243>
/// <https://github.com/nats-io/nats-server/issues/8290>
#[test]
fn vote_is_not_granted_if_write_fails() {
    for operation in [Operation::Write, Operation::SyncData] {
        (0..8).for_each(|seed| vote_fails(operation, seed));
    }
}

fn vote_fails(operation: Operation, seed: u64) {
    WholeNode::run(seed, |node| {
        node.work().unwrap();
        node.files.fail_next(operation, Fault::IoError);
        node.hear(2, 5, vote_request());
        assert!(matches!(node.work(), Err(StopReason::Storage(_))));
        assert_eq!(node.take_sent(), [] as [&str; 0], "{operation:?}");

        node.cut_power(Unsynced::Random);
        node.start_anew();
        // The disk may have kept the vote or not. In either case, only one of the two candidates gets it.
        for candidate in [3, 2] {
            node.hear(candidate, 5, vote_request());
            node.work().unwrap();
        }
        let said = node.take_sent();
        let granted = said.iter().filter(|line| line.ends_with("granted=true")).count();
        assert_eq!((said.len(), granted), (2, 1), "{operation:?}, seed {seed}: {said:?}");
    });
}

/// Entries that a new leader had replaced were still in a cache or in the write queue. They reappeared
/// when a failed write was retried. <https://github.com/nats-io/nats-server/issues/8149>
/// <https://github.com/rabbitmq/ra/commit/85cfe271>
#[test]
fn replaced_entries_do_not_reappear_after_failed_write() {
    for seed in 0..8 {
        WholeNode::run(seed, |node| {
            node.hear(2, 1, append(EntryId::ZERO, run_after(0, &[1; 4]), 4));
            node.work().unwrap();
            // Both writes are in the queue when the disk fails.
            let replacement = append(EntryId::new(1, 4), run_after(4, &[2; 3]), 4);
            node.hear(2, 1, append(EntryId::new(1, 4), run_after(4, &[1; 3]), 4));
            node.hear(3, 2, replacement.clone());
            node.files.fail_next(Operation::SyncData, Fault::IoError);
            assert!(node.work().is_err());

            node.cut_power(Unsynced::Random);
            let texts = node.start_anew();
            node.hear(3, 2, replacement);
            node.hear(3, 2, append(EntryId::new(2, 7), Entries::EMPTY, 7));
            node.work().unwrap();
            let expected = ["1@1", "2@1", "3@1", "4@1", "5@2", "6@2", "7@2"];
            assert_eq!(texts.lines(), expected, "seed {seed}");
            // The disk must have the same entries.
            node.cut_power(Unsynced::Lost);
            let texts = node.start_anew();
            node.hear(3, 2, append(EntryId::new(2, 7), Entries::EMPTY, 7));
            node.work().unwrap();
            assert_eq!(texts.lines(), expected, "seed {seed}");
        });
    }
}

/// A failed `fsync` was retried and reported success, because the operating system had dropped the pages
/// that it could not write. The node acknowledged entries that were not on its disk.
/// <https://github.com/rostamlabs/rostam/issues/94>
#[test]
fn failed_fsync_is_not_retried() {
    for seed in 0..8 {
        WholeNode::run(seed, |node| {
            node.work().unwrap();
            node.files.fail_next(Operation::SyncData, Fault::IoError);
            node.hear(2, 1, append(EntryId::ZERO, run_after(0, &[1; 3]), 0));
            assert!(matches!(node.work(), Err(StopReason::Storage(_))));
            // The next sync would report success.
            node.hear(2, 1, append(EntryId::new(1, 3), run_after(3, &[1]), 0));
            assert!(matches!(node.work(), Err(StopReason::Storage(_))));
            assert_eq!(node.take_sent(), [] as [&str; 0], "seed {seed}");

            node.cut_power(Unsynced::Lost);
            node.start_anew();
            node.hear(2, 1, append(EntryId::ZERO, run_after(0, &[1; 4]), 0));
            node.work().unwrap();
            assert_eq!(node.take_sent(), ["n1@1 → n2 AppendAccepted matched=4"]);
            node.cut_power(Unsynced::Lost);
            node.start_anew();
            assert_eq!(node.status().core.last_index, LogIndex(4), "seed {seed}");
        });
    }
}
