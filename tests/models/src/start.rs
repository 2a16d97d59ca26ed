//! The initial states for an exploration.

use bytes::Bytes;
use quorate_consensus::{Entries, Entry, EntryId, HardState, MemStorage, NodeId, Term};

/// The initial contents of the disks. With a later state of a cluster, the exploration reaches situations that would
/// otherwise need too many steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Start {
    /// A new cluster, with empty disks.
    New,
    /// Figure 8 (b) with three servers. n1 led term 2 and n3 led term 3, and neither replicated its entry. n1
    /// can replicate its entry to a majority in term 4, and n3 can still overwrite it in term 5.
    Figure8,
    /// Three former leaders, each with entries that no other node has.
    Diverged,
}

impl Start {
    /// Returns the terms of each node's entries, and its current term.
    const fn logs(self) -> [(&'static [u64], u64); 3] {
        match self {
            Self::New => [(&[], 0), (&[], 0), (&[], 0)],
            Self::Figure8 => [(&[1, 2], 3), (&[1], 3), (&[1, 3], 3)],
            Self::Diverged => [(&[1, 2, 2], 4), (&[1, 3], 4), (&[1, 4], 4)],
        }
    }

    /// Returns whether all nodes are equal. In this case, it is enough to let node 1 have the first timeout.
    pub(crate) fn is_symmetric(self) -> bool {
        self == Self::New
    }

    /// Returns the disk of one node.
    pub(crate) fn disk(self, id: NodeId) -> MemStorage {
        let (terms, term) = self.logs()[crate::cluster::position(id)];
        let ids = (1..).zip(terms).map(|(index, term)| EntryId::new(*term, index));
        let entries: Vec<_> = ids.map(|id| Entry::command(id, Bytes::from(id.to_string()))).collect();
        let disk = MemStorage::with_voters(crate::cluster::NODES);
        disk.append(&Entries::try_from(entries).expect("terms never go down")).expect("a log from 1 on");
        disk.set_hard_state(HardState { term: Term(term), ..HardState::default() });
        disk
    }
}
