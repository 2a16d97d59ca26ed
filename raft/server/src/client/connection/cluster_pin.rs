//! Pins a client to one cluster.
//!
//! An address does not identify a cluster: the server may be wiped and restarted, or the address may be
//! reassigned. A client therefore sends its cluster ID in each handshake. A server accepts only if it belongs
//! to that cluster or to one restored from it. In the latter case, the client is pinned to the restored
//! cluster from then on. It can never go back, because the old cluster was not restored from the new one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{
    env::sync::Mutex,
    tcp::{
        TcpOptions, TcpTransport,
        internals::{ConnectError, ServerConnection, connect_to_server},
    },
};

/// A client's cluster ID, shared by all connections of the client and its clones.
#[derive(Default)]
pub(crate) struct ClusterPin {
    /// `None` until the first contact with a member of a cluster.
    id: Mutex<Option<u64>>,
    /// Number of times the client has switched to a restored cluster. Changes only while `id` is locked.
    generation: AtomicU64,
    /// Whether the first contact sets `id`.
    learns_id: bool,
    follows_successors: bool,
}

impl ClusterPin {
    /// Creates the pin for an application that does not run a server.
    pub(crate) fn of_client(id: Option<u64>, follows_successors: bool) -> Arc<Self> {
        Arc::new(Self { id: Mutex::new(id), learns_id: true, follows_successors, ..Self::default() })
    }

    /// Creates the pin for a server's requests to other servers. This pin never follows a restored cluster:
    /// the local replicas stay in the old cluster, so the application would see a mix of both. A server that
    /// has not joined a cluster yet may talk to any server.
    pub(crate) fn of_server(id: Option<u64>) -> Arc<Self> {
        Arc::new(Self { id: Mutex::new(id), learns_id: false, follows_successors: false, ..Self::default() })
    }

    pub(crate) fn id(&self) -> Option<u64> {
        *self.id.lock()
    }

    /// Returns the number of times the client has switched to a restored cluster. Connections and log indexes
    /// from an earlier generation belong to a predecessor cluster and must no longer be used.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Connects to the server at `address`, unless it belongs to another cluster. Returns the connection and
    /// its generation. Later reads and writes fail after `timeout`.
    pub(crate) fn connect(
        &self,
        address: &str,
        tcp: &TcpOptions,
        timeout: Duration,
        transport: Option<&TcpTransport>,
    ) -> Result<(ServerConnection, u64), ConnectError> {
        if self.learns_id {
            // Unlike a server, a client has no thread that watches its credential files.
            tcp.reload_credentials();
        }
        loop {
            let expected = self.id();
            let connection = connect_to_server(address, tcp, timeout, expected, transport)?;
            let mut id = self.id.lock();
            // A server that has not joined a cluster holds no data, so any client may talk to it.
            if let Some(found) = connection.cluster.filter(|found| *id != Some(*found)) {
                if *id != expected {
                    // Another connection changed the ID concurrently. Reconnect, because the server checked
                    // only the old ID.
                    continue;
                }
                if let Some(expected) = expected {
                    // Reject an expected ID of 0 here: no cluster has that ID, but the handshake treats it as
                    // a wildcard.
                    if !self.follows_successors || expected == 0 {
                        return Err(ConnectError::OtherCluster { expected, found });
                    }
                    self.generation.fetch_add(1, Ordering::Release);
                }
                *id = self.learns_id.then_some(found);
            }
            return Ok((connection, self.generation()));
        }
    }
}
