//! An in-process network for tests, examples and benchmarks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{Inbox, Transport};
use crate::{
    consensus::{Envelope, Message, NodeId, SnapshotStatus},
    env::sync::RwLock,
};

/// An in-process network whose links can be cut and healed. Clones refer to the same network.
///
/// The sender's thread delivers a message directly to the receiver's inbox. As on a real network, a message
/// is lost without an error if the receiver does not exist or the link is cut. For snapshots, the network
/// reports to the sender whether they have arrived.
///
/// A node that has voted or replicated entries on this network must keep its storage. It cannot restart with
/// empty storage unless you call [`forget`](Self::forget).
///
/// # Two nodes, one link
/// ```
/// use quorate_node::{consensus::NodeId, transport::MemNetwork};
///
/// let network = MemNetwork::new();
/// let transport = network.transport(NodeId(1)); // for Node::start
/// // once the node runs: network.attach(NodeId(1), node.handle());
/// network.cut(NodeId(1), NodeId(2));
/// network.heal(NodeId(1), NodeId(2));
/// # drop(transport);
/// ```
#[derive(Clone, Default)]
pub struct MemNetwork {
    hub: Arc<RwLock<Hub>>,
}

#[derive(Default)]
struct Hub {
    nodes: BTreeMap<NodeId, Arc<dyn Inbox>>,
    /// Links that drop all messages, as (sender, receiver) pairs.
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// The [`Transport::has_participated`] flag of each node ID.
    participants: BTreeMap<NodeId, Arc<AtomicBool>>,
}

impl MemNetwork {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the transport with which to start `node`.
    #[must_use]
    pub fn transport(&self, node: NodeId) -> MemTransport {
        let has_participated = Arc::clone(self.hub.write().participants.entry(node).or_default());
        MemTransport { node, hub: Arc::clone(&self.hub), has_participated }
    }

    /// Allows `node` to start with empty storage, using a [`transport`](Self::transport) created after this
    /// call.
    ///
    /// This is safe if the node was removed from its cluster. **Otherwise acknowledged commands can be
    /// lost**, because the node may help to elect a leader that does not have them.
    pub fn forget(&self, node: NodeId) {
        self.hub.write().participants.remove(&node);
    }

    /// Delivers messages for `node` to `inbox` from now on. Replaces the inbox that the node had before.
    pub fn attach(&self, node: NodeId, inbox: impl Inbox) {
        self.hub.write().nodes.insert(node, Arc::new(inbox));
    }

    /// Drops messages for `node` until it is attached again. Cut links stay cut.
    pub fn remove(&self, node: NodeId) {
        self.hub.write().nodes.remove(&node);
    }

    /// Cuts the link between two nodes, in both directions.
    pub fn cut(&self, one: NodeId, other: NodeId) {
        self.hub.write().cuts.extend([(one, other), (other, one)]);
    }

    /// Drops messages from `from` to `to`. The other direction does not change.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.hub.write().cuts.insert((from, to));
    }

    /// Heals the link between two nodes, in both directions.
    pub fn heal(&self, one: NodeId, other: NodeId) {
        self.hub.write().cuts.retain(|cut| *cut != (one, other) && *cut != (other, one));
    }

    /// Cuts all links between `node` and the nodes that are attached now.
    pub fn isolate(&self, node: NodeId) {
        let mut hub = self.hub.write();
        let others: Vec<_> = hub.nodes.keys().copied().filter(|other| *other != node).collect();
        hub.cuts.extend(others.into_iter().flat_map(|other| [(node, other), (other, node)]));
    }

    /// Heals all links.
    pub fn heal_all(&self) {
        self.hub.write().cuts.clear();
    }
}

impl fmt::Debug for MemNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hub = self.hub.read();
        f.debug_struct("MemNetwork").field("nodes", &hub.nodes.keys()).field("cuts", &hub.cuts).finish()
    }
}

/// The transport of one node on a [`MemNetwork`].
pub struct MemTransport {
    node: NodeId,
    hub: Arc<RwLock<Hub>>,
    has_participated: Arc<AtomicBool>,
}

impl fmt::Debug for MemTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemTransport").finish_non_exhaustive()
    }
}

impl Transport for MemTransport {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        if messages.is_empty() {
            return;
        }
        if !self.has_participated() && messages.iter().any(needs_storage) {
            self.has_participated.store(true, Ordering::Relaxed);
        }
        let hub = self.hub.read();
        for envelope in messages.drain(..) {
            hub.carry(self.node, envelope);
        }
    }

    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }

    fn has_participated(&self) -> bool {
        self.has_participated.load(Ordering::Relaxed)
    }
}

/// Whether a node sends this message only after it has stored a term.
fn needs_storage(envelope: &Envelope) -> bool {
    matches!(
        envelope.message,
        Message::VoteRequest { .. }
            | Message::VoteResponse { .. }
            | Message::AppendRequest { .. }
            | Message::AppendAccepted { .. }
    )
}

impl Hub {
    fn carry(&self, from: NodeId, envelope: Envelope) {
        let to = envelope.to;
        let is_cut = self.cuts.contains(&(from, to));
        let is_snapshot = matches!(envelope.message, Message::SnapshotRequest { .. });
        let receiver = if is_cut { None } else { self.nodes.get(&to) };
        if let Some(inbox) = receiver {
            inbox.deliver(envelope);
        }
        // The leader sends no appends to this node until it knows whether the snapshot has arrived, so report
        // that. Other messages need no report.
        if let Some(sender) = self.nodes.get(&from)
            && is_snapshot
        {
            let status = if receiver.is_some() { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            sender.report_snapshot(to, status);
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::consensus::{EntryId, Membership, Snapshot, Term};

    /// Collects the reports about snapshots.
    #[derive(Clone, Default)]
    struct Reports(Arc<Mutex<Vec<(NodeId, SnapshotStatus)>>>);

    impl Inbox for Reports {
        fn deliver(&self, _envelope: Envelope) {}
        fn report_unreachable(&self, _node: NodeId) {}
        fn report_snapshot(&self, node: NodeId, status: SnapshotStatus) {
            self.0.lock().push((node, status));
        }
    }

    #[test]
    fn snapshot_delivery_is_reported_to_sender() {
        let (network, reports) = (MemNetwork::new(), Reports::default());
        network.attach(NodeId(1), reports.clone());
        network.attach(NodeId(2), Reports::default());
        let mut transport = network.transport(NodeId(1));
        let mut send = |to| {
            let (last, membership) = (EntryId::new(1, 5), Membership::of_voters([NodeId(1)]));
            let snapshot = Box::new(Snapshot { last, membership, data: "".into() });
            let message = Message::SnapshotRequest { snapshot, size: None };
            transport.send(&mut vec![Envelope { from: NodeId(1), to: NodeId(to), term: Term(1), message }]);
        };
        send(2);
        send(3);
        network.cut(NodeId(1), NodeId(2));
        send(2);
        let expected =
            [(2, SnapshotStatus::Finish), (3, SnapshotStatus::Failure), (2, SnapshotStatus::Failure)];
        assert_eq!(*reports.0.lock(), expected.map(|(node, status)| (NodeId(node), status)));
    }
}
