//! Clients that propose commands and check that the reported outcomes are true.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use harness::Node;
use quorate_consensus::{
    Entry, EntryId, EntryKind, ForwardId, ForwardOutcome, NodeId, ProposeError, Proposed, Ready,
};

use crate::{counts::Counts, world::World};

/// Tracks the proposals on all nodes. Each payload starts with a unique number.
#[derive(Default)]
pub(crate) struct Clients {
    next: u64,
    forwarded: BTreeMap<(NodeId, ForwardId), u64>,
    /// Proposals that must never appear in any log.
    rejected: BTreeSet<u64>,
    /// Proposals that must never be committed, although an earlier leader may have appended them.
    superseded: BTreeSet<u64>,
    committed: BTreeSet<u64>,
    /// Proposals that also carry their number as their context.
    with_context: BTreeSet<u64>,
    /// Where each proposal was seen in a log.
    seen: BTreeMap<u64, EntryId>,
    unknown_outcomes: u64,
}

fn number_of(entry: &Entry) -> Option<u64> {
    let number = entry.data().first_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes));
    number.filter(|_| entry.kind() == EntryKind::Normal)
}

impl Clients {
    /// Proposes a batch of `count` commands and returns the result for the last one.
    fn propose(&mut self, node: &mut Node, padding: usize, count: usize) -> Result<Proposed, ProposeError> {
        let numbers = self.next + 1..=self.next + count as u64;
        self.next += count as u64;
        let command = |number: u64| -> Bytes {
            number.to_be_bytes().into_iter().chain(std::iter::repeat_n(0, padding)).collect()
        };
        let first = if count == 1 && self.next.is_multiple_of(7) {
            self.with_context.insert(self.next);
            let context = self.next.to_be_bytes().to_vec();
            node.raw().propose_with_context(context, command(self.next)).map(Proposed::Appended)
        } else if count == 1 {
            node.raw().propose(command(self.next))
        } else {
            let first = node.raw().propose_all(numbers.clone().map(command).collect());
            first.map(|first| first.expect("there are commands"))
        };
        match first {
            Ok(first) => {
                numbers.zip(0..).for_each(|(number, n)| self.on_proposed(node.id(), number, first.nth(n)));
            }
            Err(ProposeError::TooLarge { .. }) => panic!("nothing is wrong with the proposal"),
            Err(_) => self.rejected.extend(numbers),
        }
        first.map(|first| first.nth(count - 1))
    }

    fn on_proposed(&mut self, node: NodeId, number: u64, proposed: Proposed) {
        match proposed {
            Proposed::Appended(id) => {
                self.seen.insert(number, id);
            }
            Proposed::Forwarded(id) => {
                assert!(self.forwarded.insert((node, id), number).is_none(), "{id:?} is used twice");
            }
        }
    }

    /// Checks the entries and forward outcomes in a node's Ready.
    pub(crate) fn on_ready(&mut self, node: NodeId, ready: &Ready, counts: &mut Counts) {
        ready.entries.iter().flat_map(|run| run.iter()).for_each(|entry| self.on_entry(entry));
        for number in ready.committed_entries.iter().flatten().filter_map(number_of) {
            assert!(!self.superseded.contains(&number), "proposal {number} was refused, and is committed");
            if self.committed.insert(number) && self.with_context.contains(&number) {
                counts.count("commands committed with a context");
            }
        }
        for forward in &ready.forwards {
            let Some(number) = self.forwarded.remove(&(node, forward.id)) else {
                panic!("{:?} ends, but was not begun, or ended before", forward.id)
            };
            match forward.outcome {
                ForwardOutcome::Appended(id) => {
                    assert_eq!(self.seen.get(&number), Some(&id), "proposal {number} is elsewhere");
                    counts.count("forwards appended");
                }
                ForwardOutcome::Rejected => {
                    assert!(!self.committed.contains(&number), "proposal {number} is committed, and refused");
                    self.superseded.insert(number);
                    counts.count("forwards refused");
                }
                ForwardOutcome::StorageFull => {
                    assert_eq!(self.seen.get(&number), None, "proposal {number} was refused, and appended");
                    self.rejected.insert(number);
                    counts.count("forwards refused");
                }
                ForwardOutcome::Unknown => {
                    self.unknown_outcomes += 1;
                    counts.count("forwards unknown");
                }
            }
        }
    }

    /// Checks that a proposal is appended at most once, and never if it was rejected.
    fn on_entry(&mut self, entry: &Entry) {
        let Some(number) = number_of(entry) else { return };
        assert!(!self.rejected.contains(&number), "proposal {number} was refused, and is entry {}", entry.id);
        if self.with_context.contains(&number) {
            assert_eq!(entry.context().as_bytes(), number.to_be_bytes(), "{} has another context", entry.id);
        }
        let first_seen = *self.seen.entry(number).or_insert(entry.id);
        assert_eq!(first_seen, entry.id, "proposal {number} was appended twice");
    }

    /// Drops the pending forwards of a crashed node.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.forwarded.retain(|(at, _), _| *at != node);
    }

    pub(crate) fn unknown_outcomes(&self) -> u64 {
        self.unknown_outcomes
    }

    pub(crate) fn nobody_waits(&self) -> bool {
        self.forwarded.is_empty()
    }
}

impl World {
    /// Proposes a command or a batch on a node. A `TransferringLeadership` error is valid only during a
    /// transfer.
    pub(crate) fn propose(&mut self, at: usize, padding: usize) -> Option<Proposed> {
        self.note(format_args!("{} propose", self.nodes[at].id()));
        self.drivers[at].on_input();
        let count = if self.chance(10) { 3 } else { 1 };
        let proposed = self.clients.propose(&mut self.nodes[at], padding, count);
        if let Err(ProposeError::TransferringLeadership { to }) = proposed {
            let id = self.nodes[at].id();
            assert!(
                self.leader_transfers.may_be_in_progress(id, to),
                "{id} hands over to {to} without being asked"
            );
            self.counts.count("proposals held back by a transfer");
        }
        proposed.ok()
    }
}
