//! Callers that are not nodes: clients, and servers that do not belong to the cluster yet.
//!
//! Clients connect to the same port as nodes, and prove their [`Role`](super::Role) with a secret or a
//! certificate. The transport does not read their requests. It passes each connection to a [`ClientAcceptor`]
//! in non-blocking mode, so that one thread can serve many clients.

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
    /// Takes over a new, non-blocking client connection. Must not block.
    fn accept(&self, connection: Connection);
}

/// A client connection from this process to a server.
pub struct ServerConnection {
    /// The read half.
    pub reading: ReadHalf,
    /// The write half.
    pub writing: WriteHalf,
    /// A socket handle that another thread can use to close the connection.
    pub socket: Socket,
    /// The maximum size of a request that the server accepts.
    pub max_request_bytes: usize,
    /// The server's cluster ID, or `None` if it does not belong to a cluster yet.
    pub cluster: Option<u64>,
    /// The server's node ID, or `None` if it has none yet.
    pub node: Option<NodeId>,
}

/// Connects to the server at `address`, which may be a host name. Connection setup uses the timeouts in
/// `options`; later reads and writes use `timeout`.
///
/// If `expected` names a cluster, a server in any other cluster refuses the connection. A caller that is
/// itself a server passes its `transport`, so that traffic in both directions is paced and does not delay
/// heartbeats.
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
    let identity = shared.map_or(Identity::UNASSIGNED, |shared| shared.identity);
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
    if code == ConnectionRefusal::Cluster.code() {
        return Err(ConnectError::OtherCluster { expected: hello.own.cluster, found: server.cluster });
    }
    if code != ACCEPTED {
        return Err(ConnectError::refused_by_peer(code));
    }
    connection.writing.pacer = shared.map(|shared| Box::new(Pacer::new(shared, server.node)));
    let Connection { reading, writing } = connection.blocking(timeout)?;
    let cluster = if server.cluster == 0 { None } else { Some(server.cluster) };
    let node = server.assigned_node();
    Ok(ServerConnection { reading, writing, socket, max_request_bytes: max_message_bytes, cluster, node })
}
