//! What only the crate `quorate` needs, to serve clients on the port of the transport. It may change in every
//! version.

use std::{
    net::ToSocketAddrs,
    sync::{Arc, atomic::Ordering},
};

use crate::{Identity, TcpError, TcpOptions, TcpTransport, health::Conditions};
pub use crate::{
    client::{ClientAcceptor, ServerConnection, connect_to_server},
    connect_error::ConnectError,
    connection::{Connection, READ_BYTES, ReadHalf, WriteHalf},
    sockets::Socket,
};

pub mod frame {
    pub use crate::frame::*;
}

#[doc(hidden)]
impl TcpTransport {
    /// Like [`bind`](Self::bind), for a server, which shares its registry of conditions. If it does not know
    /// yet which node it will be, it has no identity, and the transport accepts only clients.
    pub fn bind_with(
        listen: impl ToSocketAddrs,
        identity: Option<Identity>,
        options: TcpOptions,
        conditions: &Conditions,
    ) -> Result<Self, TcpError> {
        Self::start(listen, identity.unwrap_or_default(), options, conditions)
    }

    /// Accepts callers that are not nodes, and passes them to `client_acceptor`.
    pub fn accept_clients(&self, client_acceptor: Arc<dyn ClientAcceptor>) {
        *self.running.0.client_acceptor.write() = Some(client_acceptor);
    }

    /// Returns the cluster of a node that has called this server while the server belongs to no cluster.
    pub fn claimed_by(&self) -> Option<u64> {
        Some(self.running.0.claimed_by.load(Ordering::Relaxed)).filter(|cluster| *cluster != 0)
    }
}
