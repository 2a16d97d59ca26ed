//! Lets threads wait for a node's status to change.

use std::{fmt, ops::ControlFlow, sync::Arc, time::Duration};

use crate::{env::thread_role::ThreadRole, host::shared::Shared, status::NodeStatus};

/// An iterator that yields a node's status whenever one of the following changes: the leader, this node's
/// role, the membership, the set of unresponsive members, the state machine failure, whether the storage is
/// full, or whether the node has stopped. Created by
/// [`Handle::status_changes`](crate::Handle::status_changes).
///
/// The first call to [`next`](Iterator::next) returns the current status, and later calls block until it
/// changes. If it changed several times since the last call, only the latest status is returned. The final
/// item contains the reason why the node [stopped](NodeStatus::stopped). On a main loop, for example in a
/// [callback](crate::Ticket::on_done), later calls return `None` instead of blocking.
///
/// ```
/// # use quorate_node::{Handle, StateMachine};
/// # fn example<S: StateMachine>(handle: &Handle<S>) {
/// for status in handle.status_changes() {
///     println!("{status}");
/// }
/// # }
/// ```
pub struct StatusChanges {
    pub(super) node: Arc<Shared>,
    pub(super) last: Option<NodeStatus>,
}

impl fmt::Debug for StatusChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatusChanges").finish_non_exhaustive()
    }
}

impl Iterator for StatusChanges {
    type Item = NodeStatus;

    fn next(&mut self) -> Option<NodeStatus> {
        let last = self.last.as_ref();
        if last.is_some_and(|last| last.stopped.is_some() || ThreadRole::is_loop()) {
            return None;
        }
        self.last = Some(self.node.notifier.wait_for(|| match self.node.status() {
            status if last.is_none_or(|last| status.differs_from(last)) => ControlFlow::Break(status),
            _ => ControlFlow::Continue(Duration::MAX),
        }));
        self.last.clone()
    }
}
