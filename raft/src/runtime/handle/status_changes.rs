//! Lets threads wait for changes of a node's status.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use crate::runtime::{shared::Shared, status::NodeStatus};

/// An iterator over the status of a node, with a new item whenever something important has changed: the leader, the
/// role of this node, the membership, which members are silent, whether the storage is full, and whether the node has
/// stopped. [`Handle::status_changes`](crate::Handle::status_changes) creates one.
///
/// The first call of [`next`](Iterator::next) returns the current status. Each further call blocks until there is a
/// change. If there were several changes since the last call, it returns only the latest status. The last item contains
/// the reason why the node has [stopped](NodeStatus::stopped). After that, the iterator ends.
///
/// ```
/// # use quorate::{Handle, StateMachine};
/// # fn example<S: StateMachine>(handle: &Handle<S>) {
/// for status in handle.status_changes() {
///     println!("{status}");
/// }
/// # }
/// ```
pub struct StatusChanges {
    node: Arc<Shared>,
    last: Option<NodeStatus>,
}

impl StatusChanges {
    pub(crate) const fn new(node: Arc<Shared>) -> Self {
        Self { node, last: None }
    }

    /// Returns the status if something important has changed since the last call. Does not block.
    pub fn try_next(&mut self) -> Option<NodeStatus> {
        if self.has_ended() {
            return None;
        }
        let status = self.node.status();
        if self.last.as_ref().is_some_and(|last| !status.differs_from(last)) {
            return None;
        }
        self.last = Some(status.clone());
        Some(status)
    }

    fn has_ended(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.stopped.is_some())
    }
}

impl Iterator for StatusChanges {
    type Item = NodeStatus;

    fn next(&mut self) -> Option<NodeStatus> {
        let node = Arc::clone(&self.node);
        node.notifier.wait_for(|| match self.try_next() {
            None if !self.has_ended() => ControlFlow::Continue(Duration::MAX),
            change => ControlFlow::Break(change),
        })
    }
}
