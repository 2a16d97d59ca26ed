//! Lets threads wait for changes of a node's status.

use std::{fmt, ops::ControlFlow, sync::Arc, time::Duration};

use crate::{main_loop::shared::Shared, status::NodeStatus};

/// An iterator over the status of a node, with a new item whenever something important has changed: the
/// leader, the role of this node, the membership, which members are silent, whether the storage is full, and
/// whether the node has stopped. [`Handle::status_changes`](crate::Handle::status_changes) creates one.
///
/// The first call of [`next`](Iterator::next) returns the current status. Each further call blocks until
/// there is a change. If there were several changes since the last call, it returns only the latest status.
/// The last item contains the reason why the node has [stopped](NodeStatus::stopped). After that, the
/// iterator ends.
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
        if last.is_some_and(|last| last.stopped.is_some()) {
            return None;
        }
        self.last = Some(self.node.notifier.wait_for(|| match self.node.status() {
            status if last.is_none_or(|last| status.differs_from(last)) => ControlFlow::Break(status),
            _ => ControlFlow::Continue(Duration::MAX),
        }));
        self.last.clone()
    }
}
