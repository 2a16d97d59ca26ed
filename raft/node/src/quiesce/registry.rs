//! The nodes that the failure detector of a server can call.
//!
//! A thread calls nodes only after it has released the failure detector. So a node may get a call late, and
//! after a newer one. Therefore it asks the failure detector again before it quiesces.
//!
//! `tests/models/threads/` tries every order in which threads can execute this.

use std::{collections::BTreeMap, sync::Arc};

use super::{FailureDetector, QuiesceSignal, QuiesceSignals};
use crate::{env::sync::Mutex, group::GroupId};

/// Passes a call of the failure detector on to the loop of a node.
type SignalSink = Arc<dyn Fn(QuiesceSignal) + Send + Sync>;

/// The failure detector of a server, and the registered nodes.
pub(crate) struct Registry {
    detector: Mutex<FailureDetector>,
    nodes: Mutex<BTreeMap<GroupId, SignalSink>>,
}

/// The registration of a node. Dropping it ends the registration.
pub(crate) struct Registration {
    group: GroupId,
    registry: Arc<Registry>,
    node: SignalSink,
}

impl Registry {
    pub(crate) fn new(detector: FailureDetector) -> Arc<Self> {
        Arc::new(Self { detector: Mutex::new(detector), nodes: Mutex::default() })
    }

    /// Has `change` change the failure detector, and then calls the nodes that it has added to the list.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut FailureDetector, &mut QuiesceSignals) -> T) -> T {
        let mut signals = QuiesceSignals::new();
        let result = change(&mut self.detector.lock(), &mut signals);
        if !signals.is_empty() {
            let nodes = self.nodes.lock();
            for (group, signal) in signals {
                if let Some(node) = nodes.get(&group) {
                    node(signal);
                }
            }
        }
        result
    }
}

impl Registration {
    /// Registers a node of `group`.
    pub(crate) fn take(
        registry: &Arc<Registry>,
        group: GroupId,
        node: impl Fn(QuiesceSignal) + Send + Sync + 'static,
    ) -> Self {
        let node: SignalSink = Arc::new(node);
        let before = registry.nodes.lock().insert(group, Arc::clone(&node));
        // Drop this after the lock is released, because this may drop the earlier node itself.
        drop(before);
        Self { group, registry: Arc::clone(registry), node }
    }

    /// Calls `ask` with the node's group and the failure detector.
    pub(crate) fn ask<T>(&self, ask: impl FnOnce(GroupId, &mut FailureDetector) -> T) -> T {
        ask(self.group, &mut self.registry.detector.lock())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut nodes = self.registry.nodes.lock();
        // Another node of the same group may have been registered in its place.
        if nodes.get(&self.group).is_some_and(|node| Arc::ptr_eq(node, &self.node)) {
            let left = nodes.remove(&self.group);
            // Keep the nodes locked until the failure detector has forgotten this one. Otherwise another node
            // of the group could register and quiesce meanwhile, and the failure detector would forget that
            // one and never wake it.
            self.registry.detector.lock().leave(self.group);
            drop(nodes);
            // Drop this after the lock is released, because this may drop the node itself.
            drop(left);
        }
    }
}
