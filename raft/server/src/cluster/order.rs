//! Switches a cluster to [ordered commands](crate::sessions#order) once all its servers can apply them.
//!
//! A server of an earlier release would halt on an ordered command, so each server refuses them until it has
//! **switched**. It switches, and records that in its data directory, as soon as one of these holds:
//!
//! - It has never had a peer, or creates a cluster with servers of this release.
//! - It joins through a server that has switched.
//! - It applies an ordered command.
//! - It asks all members, and all understand the request, or one has switched.
//!
//! After the switch, a server does not let a server of an earlier release join.

use std::sync::Arc;

use slog::info;

use super::{CHECK_INTERVAL, MetadataStore, PROBE_TIMEOUT, Peers, Services, reconciler::Ticker};
use crate::{
    client::ConnectionPool,
    health::Conditions,
    metadata::ServerId,
    protocol::{ErrorResponse, RpcError, rpc},
    replica::Versions,
};

/// Asks the members of an upgraded cluster until this server can switch.
pub(crate) struct OrderSwitch {
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
    versions: Arc<Versions>,
    conditions: Conditions,
}

impl OrderSwitch {
    pub(crate) fn new(services: &Services, versions: &Arc<Versions>, conditions: &Conditions) -> Self {
        Self {
            metadata: Arc::clone(&services.metadata),
            peers: Arc::clone(&services.peers),
            versions: Arc::clone(versions),
            conditions: conditions.clone(),
        }
    }

    /// Returns once this server has switched.
    pub(crate) async fn run(&self, ticker: &Ticker) {
        if self.versions.accepts_ordered() {
            return;
        }
        while !self.versions.accepts_ordered() && !may_switch(&self.metadata, &self.peers).await {
            ticker.tick_after(CHECK_INTERVAL).await;
        }
        self.versions.accept_ordered();
        info!(
            self.conditions.logger(),
            "all servers support ordered commands, and this server now accepts them"
        );
    }
}

/// Returns whether all members can apply ordered commands.
pub(super) async fn may_switch(metadata: &MetadataStore, peers: &Peers) -> bool {
    let Some(members) = current_members(metadata).await else { return false };
    let replies = peers.call_all(members.iter().copied(), rpc::AcceptsOrdered, PROBE_TIMEOUT).await;
    // An old server may have joined in the meantime.
    replies.values().any(|has_switched| *has_switched)
        || (replies.len() == members.len() && current_members(metadata).await == Some(members))
}

async fn current_members(metadata: &MetadataStore) -> Option<Vec<ServerId>> {
    metadata.sync().await.then(|| metadata.snapshot().members.iter().map(|(server, _)| server).collect())
}

/// Returns whether the server at `address` can apply ordered commands, or `None` if it does not respond.
pub(super) async fn supports_order(pool: &ConnectionPool, address: &str) -> Option<bool> {
    match pool.to(address).call(rpc::AcceptsOrdered, PROBE_TIMEOUT).await {
        Err(RpcError::Server(ErrorResponse::NotUnderstood)) => Some(false),
        Ok(_) | Err(RpcError::Server(_)) => Some(true),
        Err(_) => None,
    }
}
