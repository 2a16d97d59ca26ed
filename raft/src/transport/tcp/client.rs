//! Callers that are not nodes: clients, and servers that do not belong to the cluster yet.
//!
//! Clients connect to the same port as the nodes, and prove their [`Role`] with a secret or a certificate. The
//! transport does not read their requests. It passes each connection to a [`ClientAcceptor`], with a non-blocking
//! socket, so that one thread can serve many clients.

use std::{io, time::Duration};

use super::{
    deadline::Deadline,
    dial::{DialError, reach},
    handshake::{Handshake, duplicate_nodes::DuplicateDetector, incarnations::Incarnations, secure_outbound},
    hello::{error::HandshakeError, identity::Identity},
    options::TcpOptions,
    security::{Channel, Codec, Reading, Writing},
    sockets::Socket,
};
use crate::{consensus::NodeId, transport::Role};

/// Serves clients.
pub(crate) trait ClientAcceptor: Send + Sync {
    /// Accepts a new client. Must not block.
    fn accept(&self, visitor: ClientConnection);

    /// Returns whether the transport was told all [predecessors](super::TcpTransport::supersede) of the cluster. Until
    /// then, clients that expect another cluster are asked to try again later.
    fn knows_predecessors(&self) -> bool;
}

/// The connection of a client, after the handshake.
pub(crate) struct ClientConnection {
    /// The socket, which is non-blocking.
    pub(crate) socket: Socket,
    pub(crate) codec: Box<dyn Codec>,
    /// The role that the caller has proved.
    pub(crate) role: Role,
}

impl ClientConnection {
    pub(super) fn new(channel: Box<dyn Channel>) -> io::Result<Self> {
        let role = channel.role();
        let (socket, codec) = channel.into_codec();
        socket.set_read_timeout(None)?;
        socket.set_write_timeout(None)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, codec, role })
    }
}

/// A connection that this process has made to a server as a client.
pub(crate) struct ServerConnection {
    pub(crate) reading: Reading,
    pub(crate) writing: Writing,
    /// The socket, with which another thread can close the connection.
    pub(crate) socket: Socket,
    /// The maximum size of a request that the server accepts.
    pub(crate) max_request_bytes: usize,
    /// The id of the server's cluster. `None` if the server does not belong to one yet.
    pub(crate) cluster: Option<u64>,
    /// The node id of the server, or 0 if it has none yet.
    pub(crate) node: NodeId,
}

/// Connects to the server at `address`, which may be a host name. The timeouts of `options` apply. Later reads and
/// writes fail after `timeout`.
///
/// If a cluster is `expected`, servers of other clusters refuse the connection, unless they were restored from it.
pub(crate) fn connect_to_server(
    address: &str,
    options: &TcpOptions,
    timeout: Duration,
    expected: Option<u64>,
) -> Result<ServerConnection, DialError> {
    let socket = Socket::new(reach(address, options.setup_timeout(), || false)?);
    socket.set_nodelay(true).map_err(HandshakeError::from)?;
    let deadline = Deadline::after(options.setup_timeout());
    let mut channel = secure_outbound(options, socket.clone(), 0, NodeId(0), deadline)?;
    let nobody = Identity { cluster: expected.unwrap_or(0), node: NodeId(0), incarnation: 0 };
    let handshake = Handshake {
        own: nobody,
        boot_id: 0,
        incarnations: &Incarnations::open(None).map_err(io::Error::other).map_err(HandshakeError::from)?,
        duplicates: &DuplicateDetector::new(options.overrides.max_backoff),
        removed: &Default::default(),
        predecessors: &Default::default(),
        knows_predecessors: false,
        accepts_clients: false,
        max_message_bytes: u32::try_from(options.max_message_bytes).unwrap_or(u32::MAX),
        idle: options.timeout,
        deadline,
    };
    let (limits, Identity { cluster, node, .. }) = handshake.connect_as_client(&mut *channel)?;
    let cluster = Some(cluster).filter(|cluster| *cluster != 0);
    let (reading, writing) = channel.split(timeout).map_err(HandshakeError::from)?;
    Ok(ServerConnection {
        reading,
        writing,
        socket,
        max_request_bytes: limits.max_message_bytes,
        cluster,
        node,
    })
}
