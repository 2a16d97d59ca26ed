//! Counts the committed commands that the session table rejects as out of order.
//!
//! The count comes from the log alone, so it does not depend on what the library reports. Expiry and eviction are not
//! modeled: a command behind a gap wastes its entry either way.

use std::collections::BTreeMap;

use quorate::{
    consensus::{Entry, EntryKind, LogIndex},
    internals::sessions::{SessionCommand, SessionId},
};

/// A model of one group's session table.
#[derive(Default)]
pub(crate) struct Sessions {
    /// The last entry that any node has applied.
    applied: LogIndex,
    /// The only sequence number that each open session can apply next.
    next: BTreeMap<SessionId, u64>,
}

impl Sessions {
    /// Applies a committed entry, unless another node already has. Returns whether it is out of order.
    pub(crate) fn apply(&mut self, entry: &Entry) -> bool {
        let index = entry.id.index;
        if index <= self.applied || entry.kind() != EntryKind::Normal {
            return false;
        }
        self.applied = index;
        match SessionCommand::decode(entry.data()) {
            Ok(SessionCommand::Open { nonce, .. }) => {
                self.next.insert(SessionId { index, nonce }, 0);
            }
            Ok(SessionCommand::Close(session)) => {
                self.next.remove(&session);
            }
            Ok(SessionCommand::Apply { session, sequence, first_outstanding, is_ordered: true, .. }) => {
                let Some(next) = self.next.get_mut(&session) else { return false };
                *next = first_outstanding.max(*next);
                if sequence == *next {
                    *next += 1;
                }
                return sequence > *next;
            }
            _ => {}
        }
        false
    }
}
