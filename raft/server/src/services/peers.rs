//! Sends requests to the servers of the cluster, including this one.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use super::timing::PROBE_TIMEOUT;
use crate::{
    admin::{Admin, ClusterStatus, LocalServer},
    connection::{ClusterPin, Connection, ConnectionPool},
    group::GroupId,
    metadata::ServerId,
    protocol::{Rpc, RpcError, rpc},
    replica::MetadataCache,
    task::{join_all, timeout},
    tcp::{TcpOptions, TcpTransport},
};

/// The service that owns the connections to other servers.
pub(crate) struct Peers {
    pub(crate) pool: Arc<ConnectionPool>,
    /// `None` for a standalone server that does not listen for peers.
    pub(crate) transport: Option<Arc<TcpTransport>>,
    metadata: Arc<MetadataCache>,
    /// Serves the requests that this server sends to itself, since it may have no address. This is the only
    /// reference to a higher layer.
    local: OnceLock<Weak<dyn LocalServer>>,
}

impl Peers {
    /// Creates the service. Connections always take their addresses from the latest metadata.
    pub(crate) fn new(
        metadata: &Arc<MetadataCache>,
        transport: Option<TcpTransport>,
        options: TcpOptions,
    ) -> Self {
        let cache = Arc::clone(metadata);
        let others = move || {
            let mut addresses = cache.known_addresses();
            addresses.remove(&cache.server);
            addresses.into_values().collect()
        };
        let pin = ClusterPin::of_server(Some(metadata.initial_members.cluster()));
        let transport = transport.map(Arc::new);
        // Use a weak reference: the application's handles keep the pool alive after the server has stopped.
        let weak = transport.as_ref().map(Arc::downgrade).unwrap_or_default();
        let pool = ConnectionPool::new(options, weak, pin, others);
        Self { pool, transport, metadata: Arc::clone(metadata), local: OnceLock::new() }
    }

    pub(crate) fn set_local(&self, local: Weak<dyn LocalServer>) {
        self.local.get_or_init(|| local);
    }

    /// Closes all connections. Dropping is not enough, because the transport and its service form a reference
    /// cycle.
    pub(crate) fn close(&self) {
        if let Some(transport) = &self.transport {
            transport.stop();
        }
        self.pool.close();
    }

    /// Sends a request to `server` and waits up to `limit` for the reply.
    pub(crate) async fn call<R: Rpc>(
        &self,
        server: ServerId,
        request: R,
        limit: Duration,
    ) -> Result<R::Reply, RpcError> {
        match self.local.get().and_then(Weak::upgrade).filter(|local| local.id() == server) {
            Some(local) => timeout(limit, local.call(request)).await.ok_or(RpcError::NoResponse)?,
            None => self.connection_to(server).map_err(|_| RpcError::NoAddress)?.call(request, limit).await,
        }
    }

    /// Calls `servers` concurrently and returns the successful replies.
    pub(crate) async fn call_all<R: Rpc>(
        &self,
        servers: impl Iterator<Item = ServerId>,
        request: R,
        limit: Duration,
    ) -> BTreeMap<ServerId, R::Reply> {
        let call = async |server| Some((server, self.call(server, request.clone(), limit).await.ok()?));
        join_all(servers.map(&call)).await.into_iter().flatten().collect()
    }

    /// Returns the connection to `server`. Fails if no address is known.
    pub(crate) fn connection_to(&self, server: ServerId) -> io::Result<Arc<Connection>> {
        let address =
            self.metadata.address_of(server).ok_or_else(|| io::Error::other(RpcError::NoAddress))?;
        Ok(self.pool.to_node(server, &address))
    }

    /// Returns whether `server` responds and is running a replica of the group.
    pub(crate) async fn is_running(&self, group: GroupId, server: ServerId) -> bool {
        let topology = self.call(server, rpc::GetTopology(group), PROBE_TIMEOUT).await;
        topology.is_ok_and(|topology| topology.has_replica)
    }

    /// Returns the subset of `servers` that is running.
    pub(crate) async fn running_servers(
        &self,
        servers: impl IntoIterator<Item = ServerId>,
    ) -> BTreeSet<ServerId> {
        let probe =
            |server| async move { self.is_running(GroupId::METADATA, server).await.then_some(server) };
        join_all(servers.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    /// Returns an admin client for cluster-wide queries, or `None` if the server was dropped.
    pub(crate) fn admin(&self, limit: Duration) -> Option<Admin> {
        Some(Admin::local(self.local.get()?.upgrade()?, &self.pool, limit))
    }

    /// Collects the status of all servers, waiting up to `limit` for unresponsive ones.
    pub(crate) fn collect_status(&self, limit: Duration) -> ClusterStatus {
        // The local server always responds.
        self.admin(limit).and_then(|admin| admin.status().ok()).unwrap_or_default()
    }
}
