//! Identifies the target group of a handle's requests.
//!
//! The first request resolves the group name to an ID. If the group is removed and recreated under the same
//! name, requests must not go to the new group, which does not know their sessions. However, a partitioned
//! server may return the ID of a group that was removed long ago, so the ID becomes final only once the group
//! has served a request.

use std::sync::Arc;

use crate::{
    env::sync::Mutex,
    group::{GroupId, MAIN_NAME},
    protocol::{ErrorResponse, RpcError},
};

/// A group name and, once resolved, its ID.
pub(crate) struct GroupRef {
    pub(crate) name: String,
    state: Mutex<Resolution>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Resolution {
    Unknown,
    Provisional(GroupId),
    Final(GroupId),
}

impl GroupRef {
    pub(crate) fn new(name: impl Into<String>, id: Option<GroupId>) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            state: Mutex::new(id.map_or(Resolution::Unknown, Resolution::Final)),
        })
    }

    pub(crate) fn main() -> Arc<Self> {
        Self::new(MAIN_NAME, Some(GroupId::MAIN))
    }

    pub(crate) fn id(&self) -> Option<GroupId> {
        match *self.state.lock() {
            Resolution::Unknown => None,
            Resolution::Provisional(id) | Resolution::Final(id) => Some(id),
        }
    }

    /// Provisionally adopts the ID reported by a server, unless one is already in use.
    pub(crate) fn suggest(&self, id: GroupId) {
        let mut state = self.state.lock();
        if *state == Resolution::Unknown {
            *state = Resolution::Provisional(id);
        }
    }

    /// Confirms or discards the provisional `id` based on the outcome of a request sent to it. Returns the
    /// outcome to report to the caller.
    pub(super) fn check<T>(&self, id: GroupId, outcome: Result<T, RpcError>) -> Result<T, RpcError> {
        let mut state = self.state.lock();
        let is_in_use = *state == Resolution::Provisional(id);
        match outcome {
            _ if *state == Resolution::Final(id) => {}
            Ok(_) if is_in_use => *state = Resolution::Final(id),
            // A concurrent request discovered that this group was removed.
            Ok(_) => return Err(RpcError::Abandoned),
            Err(RpcError::Server(ErrorResponse::GroupRemoved)) => {
                if is_in_use {
                    *state = Resolution::Unknown;
                }
                // The next attempt looks the name up again.
                return Err(RpcError::Unavailable);
            }
            Err(_) => {}
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_group_is_resolved_again_only_while_provisional() {
        let removed = || Err::<(), _>(ErrorResponse::GroupRemoved.into());
        let served = || Ok(());
        let (target, old, new) = (GroupRef::new("orders", None), GroupId(1), GroupId(2));
        target.suggest(old);
        assert!(matches!(target.check(old, removed()), Err(RpcError::Unavailable)));
        target.suggest(new);
        assert!(
            matches!(target.check(old, served()), Err(RpcError::Abandoned)),
            "a late response from the old group"
        );
        assert!(target.check(new, served()).is_ok());
        assert!(matches!(target.check(new, removed()), Err(RpcError::Server(ErrorResponse::GroupRemoved))));
        assert_eq!(target.id(), Some(new));
    }
}
