//! Internal API that lets the `quorate` crate serve clients on the transport's port. May change in any
//! release.

use std::{net::ToSocketAddrs, sync::Arc};

use crate::{Identity, TcpError, TcpOptions, TcpTransport, health::Conditions};
pub use crate::{
    client::{ClientAcceptor, ServerConnection, connect_to_server},
    connect_error::ConnectError,
    connection::{Connection, READ_BYTES, ReadHalf, WriteHalf},
    inbound::listener::retry_bind,
    options::Overrides,
    sockets::Socket,
};

pub mod frame {
    pub use crate::frame::*;
}

/// Transport methods that only a server needs.
pub trait TransportExt: Sized {
    /// Like [`bind`](TcpTransport::bind), but shares the server's condition registry. `identity` is `None` if
    /// the server has no node ID yet, in which case the transport accepts only clients.
    fn bind_with(
        listen: impl ToSocketAddrs,
        identity: Option<Identity>,
        options: TcpOptions,
        conditions: &Conditions,
    ) -> Result<Self, TcpError>;

    /// Accepts callers that are not nodes, and passes them to `client_acceptor`.
    fn accept_clients(&self, client_acceptor: Arc<dyn ClientAcceptor>);

    /// Returns the address in use for each peer, which may be one that the peer announced when it connected.
    fn peer_addresses(&self) -> Vec<String>;

    /// Returns the ID of another cluster that regards this server as a member and has dialed it, if any.
    fn claimed_by(&self) -> Option<u64>;

    /// Returns the ID of another cluster that regards this server as a member and keeps dialing it, if any.
    /// Clusters that this one replaced (its predecessors) are ignored.
    fn persistently_claimed_by(&self) -> Option<u64>;
}

impl TransportExt for TcpTransport {
    fn bind_with(
        listen: impl ToSocketAddrs,
        identity: Option<Identity>,
        options: TcpOptions,
        conditions: &Conditions,
    ) -> Result<Self, TcpError> {
        Self::start(listen, identity.unwrap_or(Identity::UNASSIGNED), options, conditions)
    }

    fn accept_clients(&self, client_acceptor: Arc<dyn ClientAcceptor>) {
        *self.running.0.client_acceptor.write() = Some(client_acceptor);
    }

    fn peer_addresses(&self) -> Vec<String> {
        self.running.0.peers.read().values().map(|peer| peer.address()).collect()
    }

    fn claimed_by(&self) -> Option<u64> {
        self.running.0.claims.latest()
    }

    fn persistently_claimed_by(&self) -> Option<u64> {
        let shared = &self.running.0;
        // Ignore the clusters that this one replaced. Their nodes may have connected before the transport was
        // told of the replacement.
        shared.claims.persistent().filter(|cluster| !shared.predecessors.read().contains(cluster))
    }
}
