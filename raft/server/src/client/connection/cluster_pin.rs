//! The cluster to which a client belongs.
//!
//! An address does not identify a cluster: its server may be emptied and started again, or the address may be
//! given to another machine. So a client names its cluster in each handshake. A server accepts it only if it
//! belongs to that cluster, or to one that was restored from it. In the second case, the client belongs to
//! the restored cluster from then on. It can never go back, because the old cluster was not restored from the
//! new one.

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

/// The id of a client's cluster. All connections of the client and of its clones share it.
#[derive(Default)]
pub(crate) struct ClusterPin {
    /// `None` until the first contact with a member of a cluster.
    id: Mutex<Option<u64>>,
    /// How often the client has followed a restored cluster. It changes only while `id` is locked.
    generation: AtomicU64,
    /// Whether the first contact sets `id`.
    learns_id: bool,
    follows_successors: bool,
}

impl ClusterPin {
    /// Returns the pin of a program that does not run a server.
    pub(crate) fn of_client(id: Option<u64>, follows_successors: bool) -> Arc<Self> {
        Arc::new(Self { id: Mutex::new(id), learns_id: true, follows_successors, ..Self::default() })
    }

    /// Returns the pin of a server that sends requests to other servers. It does not follow a restored
    /// cluster, because its own replicas stay in the old cluster, and its program would see a mixture of
    /// both. A server that has no cluster yet talks to all servers.
    pub(crate) fn of_server(id: Option<u64>) -> Arc<Self> {
        Arc::new(Self { id: Mutex::new(id), learns_id: false, follows_successors: false, ..Self::default() })
    }

    pub(crate) fn id(&self) -> Option<u64> {
        *self.id.lock()
    }

    /// Returns how often the client has followed a restored cluster. Connections and log indexes of an
    /// earlier generation belong to a predecessor, and must not be used any more.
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
            // Unlike a server, a client has no thread that watches the files of its credentials.
            tcp.reload_credentials();
        }
        loop {
            let expected = self.id();
            let connection = connect_to_server(address, tcp, timeout, expected, transport)?;
            let mut id = self.id.lock();
            // A server without a cluster has neither a log nor a state, so any client may talk to it.
            if let Some(found) = connection.cluster.filter(|found| *id != Some(*found)) {
                if *id != expected {
                    // Another connection has changed the id meanwhile, and the server has only checked the
                    // old one.
                    continue;
                }
                if let Some(expected) = expected {
                    // No cluster has the id 0, but in a handshake it stands for any cluster.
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
