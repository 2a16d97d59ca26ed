//! Exchanges the [command types](crate::replica::Programs) with the other servers.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::periodic::Periodic;
use crate::{
    cluster::{Cluster, PROBE_TIMEOUT},
    consensus::NodeId,
    protocol::{Request, Response},
};

/// The shortest and the longest pause between two exchanges with the same server. A server that starts begins an exchange
/// itself, so the pause does not delay an update.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// The exchanges that are due, by server.
#[derive(Default)]
pub(super) struct Exchanges {
    tasks: BTreeMap<NodeId, Exchange>,
    had_leader: bool,
}

struct Exchange {
    /// Returns whether the main group had a leader when it began.
    task: Periodic<bool>,
    /// Whether the server was asked while the main group had a leader.
    was_asked: bool,
}

impl Exchanges {
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        for exchange in self.tasks.values_mut() {
            exchange.was_asked |= exchange.task.poll(context) == Poll::Ready(true);
        }
    }

    pub(super) fn reconcile(&mut self, cluster: &Arc<Cluster>) {
        let (programs, has_leader) =
            (&cluster.context.programs, cluster.main.node.status().core.leader.is_some());
        let addresses = cluster.context.metadata.latest_addresses();
        let due = programs.due(addresses.keys().copied().map(NodeId).collect());
        // With a new leader, servers may be reachable that were not before, so the long pauses end.
        let is_reconnected = has_leader && !self.had_leader;
        self.had_leader = has_leader;
        self.tasks.retain(|server, _| due.contains(server) && !is_reconnected);
        for server in due {
            let new = || Exchange { task: Periodic::new(PAUSE, cluster.context.seed), was_asked: false };
            let task = &mut self.tasks.entry(server).or_insert_with(new).task;
            if task.is_due() {
                let cluster = Arc::clone(cluster);
                task.start(async move {
                    exchange(&cluster, server).await;
                    has_leader
                });
            }
        }
        if self.tasks.values().all(|exchange| exchange.was_asked) {
            programs.mark_all_asked();
        }
    }
}

async fn exchange(cluster: &Cluster, server: NodeId) {
    let (types, revision) = cluster.context.programs.own();
    let request = Request::CommandTypes { server: cluster.context.server.0, types };
    if let Some(Response::CommandTypes { types, .. }) = cluster.call(server, &request, PROBE_TIMEOUT).await {
        cluster.context.programs.record(server, types, Some(revision));
    }
}
