//! The group to which the requests of a handle go.
//!
//! The first request looks up the id of the group by its name. If the group is removed and another one is
//! created with the same name, requests must not go to the new one, because that does not know their
//! sessions. But a server that is cut off may name a group that was removed long ago. So the id is final only
//! when the group has served a request.
//!
//! A restored cluster keeps the ids of its groups, and never uses those of lost groups again.

use std::sync::Arc;

use super::stream::RpcResult;
use crate::{
    client::CallError,
    env::sync::Mutex,
    group::{GroupId, MAIN_NAME},
    protocol::Response,
};

/// The name of a group, and what is known about its id.
pub(crate) struct GroupRef {
    pub(crate) name: String,
    state: Mutex<Resolution>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolution {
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

    pub(super) fn resolution(&self) -> Resolution {
        *self.state.lock()
    }

    pub(crate) fn id(&self) -> Option<GroupId> {
        match self.resolution() {
            Resolution::Unknown => None,
            Resolution::Provisional(id) | Resolution::Final(id) => Some(id),
        }
    }

    /// Uses the id that a server has named, unless another one is in use.
    pub(crate) fn suggest(&self, id: GroupId) {
        let mut state = self.state.lock();
        if *state == Resolution::Unknown {
            *state = Resolution::Provisional(id);
        }
    }

    /// Learns from the outcome of a request that was sent to a provisional `id`. Returns the outcome for its
    /// caller.
    pub(super) fn check(&self, id: GroupId, outcome: RpcResult) -> RpcResult {
        let mut state = self.state.lock();
        let is_in_use = *state == Resolution::Provisional(id);
        match outcome {
            _ if *state == Resolution::Final(id) => {}
            Ok(Response::Applied(_) | Response::Read { .. }) if is_in_use => {
                *state = Resolution::Final(id);
            }
            // Another request has found out meanwhile that this group was removed.
            Ok(Response::Applied(_) | Response::Read { .. }) => {
                return Err(CallError::UNDECIDED);
            }
            Ok(Response::GroupRemoved) => {
                if is_in_use {
                    *state = Resolution::Unknown;
                }
                // The next attempt looks the name up again.
                return Err(CallError::unreachable());
            }
            _ => {}
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ReadResult;

    #[test]
    fn a_removed_group_is_looked_up_again_only_if_it_has_served_nothing() {
        let removed = || Ok(Response::GroupRemoved);
        let served = || Ok(Response::Read { results: vec![ReadResult::Unchanged], index: 1 });
        let (target, old, new) = (GroupRef::new("orders", None), GroupId(1), GroupId(2));
        target.suggest(old);
        assert!(matches!(target.check(old, removed()), Err(CallError::Unreachable(_))));
        target.suggest(new);
        assert!(
            matches!(target.check(old, served()), Err(CallError::Unknown(_))),
            "a late response of the old group"
        );
        assert!(target.check(new, served()).is_ok());
        assert!(matches!(target.check(new, removed()), Ok(Response::GroupRemoved)));
        assert_eq!(target.id(), Some(new));
    }
}
