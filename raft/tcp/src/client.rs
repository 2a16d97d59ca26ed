//! Callers that are not nodes: clients, and servers that do not belong to the cluster yet.
//!
//! Clients connect to the same port as the nodes, and prove their [`Role`](super::Role) with a secret or a
//! certificate. The transport does not read their requests. It passes each connection to a
//! [`ClientAcceptor`], with a non-blocking socket, so that one thread can serve many clients.

use std::time::Duration;

use super::{
    TcpTransport,
    connect_error::ConnectError,
    connection::{Connection, ReadHalf, WriteHalf},
    dial::connect_tcp,
    hello::{ACCEPTED, CLIENT, Hello, Identity},
    options::TcpOptions,
    pacer::Pacer,
    sockets::Socket,
    statistics::ConnectionRefusal,
};
use crate::consensus::NodeId;

/// Serves clients.
pub trait ClientAcceptor: Send + Sync {
    /// Accepts a new client. Its connection does not block, and this call must not either.
    fn accept(&self, connection: Connection);

    /// Returns whether the transport was told all [predecessors](super::TcpTransport::add_predecessor) of the
    /// cluster. Until then, clients that expect another cluster are asked to try again later.
    fn knows_predecessors(&self) -> bool;
}

/// A connection that this process has made to a server as a client.
pub struct ServerConnection {
    /// The receiving direction.
    pub reading: ReadHalf,
    /// The sending direction.
    pub writing: WriteHalf,
    /// The socket, with which another thread can close the connection.
    pub socket: Socket,
    /// The maximum size of a request that the server accepts.
    pub max_request_bytes: usize,
    /// The id of the server's cluster. `None` if the server does not belong to one yet.
    pub cluster: Option<u64>,
    /// The node id of the server, or `None` if it has none yet.
    pub node: Option<NodeId>,
}

/// Connects to the server at `address`, which may be a host name. The timeouts of `options` apply. Later
/// reads and writes fail after `timeout`.
///
/// If a cluster is `expected`, servers of other clusters refuse the connection, unless they were restored
/// from it. A caller that is a server itself passes its `transport`, so that both directions are paced.
pub fn connect_to_server(
    address: &str,
    options: &TcpOptions,
    timeout: Duration,
    expected: Option<u64>,
    transport: Option<&TcpTransport>,
) -> Result<ServerConnection, ConnectError> {
    let socket = connect_tcp(address, options.setup_timeout(), || false)?;
    let mut connection = Connection::initiate(options, socket.clone(), None)?;
    let shared = transport.map(|transport| &transport.running.0);
    let identity = shared.map(|shared| shared.identity).unwrap_or_default();
    let hello = Hello {
        code: CLIENT,
        own: Identity { cluster: expected.unwrap_or(0), incarnation: 0, ..identity },
        other: None,
        max_message_bytes: options.max_message_bytes,
        idle: options.timeout,
        boot_id: 0,
    };
    connection.writing.send(&hello.to_bytes())?;
    let Hello { code, own: server, max_message_bytes, .. } = Hello::read(&mut connection.reading)?;
    if code != ACCEPTED {
        return Err(explain_refusal(code, hello.own.cluster, server.cluster));
    }
    connection.writing.pacer = shared.map(|shared| Box::new(Pacer::new(shared, server.node)));
    let Connection { reading, writing } = connection.blocking(timeout)?;
    let cluster = Some(server.cluster).filter(|cluster| *cluster != 0);
    let node = server.assigned_node();
    Ok(ServerConnection { reading, writing, socket, max_request_bytes: max_message_bytes, cluster, node })
}

/// Returns the error for a client that has `expected` a cluster, and was refused by a server of the cluster
/// `found`.
fn explain_refusal(code: u8, expected: u64, found: u64) -> ConnectError {
    let reason = ConnectionRefusal::of(code);
    if reason == ConnectionRefusal::Cluster {
        ConnectError::OtherCluster { expected, found }
    } else if reason == ConnectionRefusal::NotReady && expected != 0 && found != 0 && found != expected {
        reason.error(format!(
            "it belongs to cluster {found:016x}, and does not know yet whether that is a successor of this program's \
             cluster {expected:016x}"
        ))
    } else {
        ConnectError::refused_by_peer(code)
    }
}
