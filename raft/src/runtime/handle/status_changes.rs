//! Lets threads wait for changes of a node's status.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use crate::runtime::{shared::Shared, status::NodeStatus};

/// An iterator over the status of a node, with a new item whenever something important has changed: the leader, the
/// role of this node, the membership, which members are silent, whether the storage is full, and whether the node has
/// stopped. [`Handle::status_changes`](crate::Handle::status_changes) and
/// [`Server::status_changes`](crate::Server::status_changes) create one.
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
    /// Returns the status that a server reports, and the changes of its current replica, which may be restarted.
    server: Option<Box<ServerStatus>>,
}

type ServerStatus = dyn Fn() -> (NodeStatus, StatusChanges) + Send + Sync;

/// How often a server's status is checked while its replica is being restarted.
const RESTART_INTERVAL: Duration = Duration::from_millis(100);

impl StatusChanges {
    pub(crate) fn new(node: Arc<Shared>) -> Self {
        Self { node, last: None, server: None }
    }

    pub(crate) fn of_server(server: impl Fn() -> (NodeStatus, Self) + Send + Sync + 'static) -> Self {
        Self { node: server().1.node, last: None, server: Some(Box::new(server)) }
    }

    /// Returns the status if something important has changed since the last call. Does not block.
    pub fn try_next(&mut self) -> Option<NodeStatus> {
        if self.has_ended() {
            return None;
        }
        let (status, node) = match self.server.as_ref().map(|server| server()) {
            Some((status, changes)) => (status, changes.node),
            None => (self.node.status(), Arc::clone(&self.node)),
        };
        self.node = node;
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
        loop {
            let node = Arc::clone(&self.node);
            let end = node.notifier.wait_for(|| match self.try_next() {
                None if self.has_ended() => ControlFlow::Break(Some(None)),
                None if !Arc::ptr_eq(&node, &self.node) => ControlFlow::Break(None),
                None if node.stop_reason().is_some() => ControlFlow::Continue(RESTART_INTERVAL),
                None => ControlFlow::Continue(Duration::MAX),
                change => ControlFlow::Break(Some(change)),
            });
            if let Some(change) = end {
                return change;
            }
        }
    }
}
