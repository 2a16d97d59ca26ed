//! The registry of nodes that a server's failure detector can signal.
//!
//! Signals are delivered after the failure detector's lock is released, so they may arrive late or out of
//! order. A node therefore rechecks with the failure detector before it quiesces.
//!
//! The model tests in `tests/models/threads/` explore every thread interleaving of this code.

use std::{collections::BTreeMap, sync::Arc};

use super::{FailureDetector, QuiesceSignal, QuiesceSignals};
use crate::{env::sync::Mutex, group::GroupId};

/// Forwards a failure detector signal to a node's loop.
type SignalSink = Arc<dyn Fn(QuiesceSignal) + Send + Sync>;

/// A server's failure detector and its registered nodes.
pub(crate) struct Registry {
    detector: Mutex<FailureDetector>,
    nodes: Mutex<BTreeMap<GroupId, SignalSink>>,
}

/// A node's registration. Dropping it unregisters the node.
pub(crate) struct Registration {
    group: GroupId,
    registry: Arc<Registry>,
    node: SignalSink,
}

impl Registry {
    pub(crate) fn new(detector: FailureDetector) -> Arc<Self> {
        Arc::new(Self { detector: Mutex::new(detector), nodes: Mutex::default() })
    }

    /// Runs `change` on the failure detector, then delivers the signals that it produced.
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
        // Drop the old sink outside the lock, because doing so may drop the earlier node itself.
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
            // Keep `nodes` locked until the failure detector has forgotten this node. Otherwise another node
            // of the group could register and quiesce meanwhile, and the failure detector would forget the
            // new node and never wake it.
            self.registry.detector.lock().leave(self.group);
            drop(nodes);
            // Drop the sink outside the lock, because doing so may drop the node itself.
            drop(left);
        }
    }
}
