//! Validates and normalizes decoded values.
//!
//! `Entries::try_from` checks that entries are contiguous.

use alloc::{collections::BTreeSet, vec::Vec};

use super::WireError;
use crate::{EntryId, LogIndex, Membership, NodeId};

/// Rejects node ID 0, which means "no node".
pub(crate) fn node(node: NodeId) -> Result<NodeId, WireError> {
    if node.0 == 0 { Err(WireError::ZeroId) } else { Ok(node) }
}

/// Sorts a list of members, and removes duplicates.
pub(crate) fn nodes(nodes: Vec<NodeId>) -> Result<Vec<NodeId>, WireError> {
    BTreeSet::from_iter(nodes).into_iter().map(node).collect()
}

/// Returns `None` for index 0, because no entry is committed there.
pub(crate) fn committed(id: EntryId) -> Option<EntryId> {
    (id.index > LogIndex::ZERO).then_some(id)
}

/// Validates a membership. It may be empty, as on a node that has not joined yet.
pub(crate) fn membership(raw: Membership) -> Result<Membership, WireError> {
    nodes(raw.voters.nodes().collect())?;
    Ok(Membership { learners: nodes(raw.learners)?, learners_next: nodes(raw.learners_next)?, ..raw })
}

/// Validates the ID of a snapshot's last entry.
pub(crate) fn snapshot_last(last: EntryId) -> Result<EntryId, WireError> {
    let field = "the index of the snapshot's last entry";
    committed(last).ok_or(WireError::Missing { message: "snapshot_request", field })
}

/// Validates a snapshot's membership or a change's base membership. Both must have a voter.
pub(crate) fn with_voter(raw: Membership) -> Result<Membership, WireError> {
    if raw.voters.incoming.nodes().is_empty() {
        return Err(WireError::Missing { message: "membership", field: "a voter" });
    }
    membership(raw)
}
