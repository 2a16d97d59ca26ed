//! Cancels the joins of servers that do not answer. Only the leader of the main group does this.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use slog::{Logger, warn};

use super::periodic::Periodic;
use crate::{
    cluster::Cluster,
    consensus::NodeId,
    env::Instant,
    metadata::{MemberChange, MemberState, SystemCommand},
};

/// The pause between two checks of the servers that are joining.
const PAUSE: Duration = Duration::from_secs(1);

/// Watches the servers that are joining.
pub(super) struct Joins {
    cluster: Arc<Cluster>,
    timeout: Duration,
    /// When each of them last responded to this leader, or was first seen.
    last_seen: BTreeMap<NodeId, Instant>,
    /// Returns those that are running.
    probe: Periodic<BTreeSet<NodeId>>,
    logger: Logger,
}

impl Joins {
    pub(super) fn new(cluster: &Arc<Cluster>, timeout: Duration, logger: Logger) -> Self {
        let probe = Periodic::new((PAUSE, PAUSE), cluster.context.seed);
        Self { cluster: Arc::clone(cluster), timeout, last_seen: BTreeMap::new(), probe, logger }
    }

    pub(super) fn reconcile(&mut self) {
        let joining: Vec<_> =
            self.cluster.context.metadata.read().members.in_state(MemberState::Joining).collect();
        let leads = !joining.is_empty() && self.cluster.main.leads();
        self.last_seen.retain(|node, _| leads && joining.contains(node));
        if leads && self.probe.is_due() {
            for node in &joining {
                self.last_seen.entry(*node).or_insert_with(Instant::now);
            }
            let cluster = Arc::clone(&self.cluster);
            self.probe.start(async move { cluster.running_servers(joining).await });
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        let Poll::Ready(running) = self.probe.poll(context) else { return };
        for (node, last_seen) in &mut self.last_seen {
            if running.contains(node) {
                *last_seen = Instant::now();
            } else if last_seen.elapsed() >= self.timeout {
                warn!(
                    self.logger,
                    "cancelling the join of {node}, which has not answered for {:.0?}: start it with an empty directory, and \
                    add it again",
                    self.timeout
                );
                // If this command is lost, it is repeated after the next probe.
                let cancel = SystemCommand::Members(MemberChange::CancelJoin(node.0));
                drop(self.cluster.main.node.propose(cancel.encode_plain()));
            }
        }
    }
}
