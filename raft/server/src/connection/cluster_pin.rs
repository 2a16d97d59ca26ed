//! Pins a client to one cluster.
//!
//! An address does not identify a cluster: the server may be wiped and restarted, or the address may be
//! reassigned. A client therefore sends its cluster ID in each handshake, and a server accepts only if it
//! belongs to that cluster. A cluster that was restored from the client's is refused too: it may be a mere test
//! of a backup, while the client's cluster is still running.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use super::ambiguity::{AmbiguityCheck, count_members};
use crate::tcp::{
    TcpOptions, TcpTransport,
    internals::{ConnectError, ServerConnection, connect_to_server},
};

/// A client's cluster ID, shared by all connections of the client and its clones.
pub(crate) struct ClusterPin {
    id: OnceLock<u64>,
    /// Whether the pin belongs to an application that does not run a server.
    is_client: bool,
    has_authenticated: AtomicBool,
    /// The check that a cluster must pass before its ID is adopted.
    ambiguity: Option<AmbiguityCheck>,
}

impl ClusterPin {
    /// Creates the pin for a client with these configured addresses. Without an `id`, the first member of a cluster to
    /// respond sets it, unless the choice is [ambiguous](super::ambiguity).
    pub(crate) fn of_client(id: Option<u64>, seeds: Vec<String>) -> Self {
        Self { ambiguity: Some(AmbiguityCheck::new(seeds)), ..Self::of_admin(id) }
    }

    /// Creates the pin for an admin. It adopts any cluster, because its status must be able to report that the
    /// addresses belong to several.
    pub(crate) fn of_admin(id: Option<u64>) -> Self {
        Self {
            id: id.map_or_else(OnceLock::new, OnceLock::from),
            is_client: true,
            has_authenticated: AtomicBool::new(false),
            ambiguity: None,
        }
    }

    /// Creates the pin for a server's requests to other servers. A server that has not joined a cluster yet
    /// may talk to any server.
    pub(crate) fn of_server(id: Option<u64>) -> Self {
        Self { is_client: false, ..Self::of_admin(id) }
    }

    pub(crate) fn id(&self) -> Option<u64> {
        self.id.get().copied()
    }

    /// Returns whether this is a client whose credentials no server has accepted yet.
    pub(crate) fn is_unproven_client(&self) -> bool {
        self.is_client && !self.has_authenticated.load(Ordering::Relaxed)
    }

    /// Connects to the server at `address`, unless it belongs to another cluster. Later reads and writes fail
    /// after `timeout`.
    pub(crate) fn connect(
        &self,
        address: &str,
        tcp: &TcpOptions,
        timeout: Duration,
        transport: Option<&TcpTransport>,
    ) -> Result<ServerConnection, ConnectError> {
        if self.is_client {
            // Unlike a server, a client has no thread that watches its credential files.
            tcp.reload_credentials();
        }
        let mut connection = connect_to_server(address, tcp, timeout, self.id(), transport)?;
        self.has_authenticated.store(true, Ordering::Relaxed);
        // A server that has not joined a cluster holds no data, so any client may talk to it.
        let Some(found) = connection.cluster else { return Ok(connection) };
        if let Some(ambiguity) = &self.ambiguity
            && self.id().is_none()
            && ambiguity.has_other_address(address)
        {
            let members;
            (connection, members) = count_members(connection, tcp.timeout, timeout)?;
            if members == 1 {
                ambiguity.check(found, address, tcp)?;
            }
        }
        if self.is_client {
            self.id.get_or_init(|| found);
        }
        // Check again, because another connection may have set the ID during the handshake.
        match self.id() {
            Some(expected) if expected != found => Err(ConnectError::OtherCluster { expected, found }),
            Some(_) | None => Ok(connection),
        }
    }
}
