//! A connection that is protected by [TLS](super::tls).

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use rustls::{ClientConnection, Connection, ServerConnection, pki_types::ServerName};

use super::{
    Channel, Codec, Outgoing, Reading, SocketWithDeadline, Stream, Writing, require_server, set_timeouts,
    tls::{Certificates, PeerChain, Tls, has_name, role_of},
};
use crate::{
    consensus::NodeId,
    env::sync::Mutex,
    transport::{
        Role,
        tcp::{
            deadline::Deadline,
            hello::{error::HandshakeError, identity::Identity},
            sockets::Socket,
        },
    },
};

/// The size of the read buffer for encrypted data.
const BUFFER_BYTES: usize = 32 << 10;

/// An encrypted connection.
pub(crate) struct TlsChannel {
    /// Whether each certificate names its node.
    names_nodes: bool,
    connection: Connection,
    socket: Socket,
}

impl Tls {
    /// Performs the TLS handshake with `peer`, which must prove its identity.
    pub(crate) fn call(
        &self,
        socket: Socket,
        cluster: u64,
        peer: NodeId,
        deadline: Deadline,
    ) -> Result<TlsChannel, HandshakeError> {
        let name = if self.names_nodes { Self::name(cluster, peer) } else { Self::SERVER.to_owned() };
        let (name, used) =
            (ServerName::try_from(name).map_err(io::Error::other)?, self.certificates.current());
        let connection = ClientConnection::new(Arc::clone(&used.client), name).map_err(io::Error::other)?;
        self.begin(&used, connection.into(), socket, deadline)
    }

    /// Performs the TLS handshake with a caller, which must have a certificate of the cluster.
    pub(crate) fn answer(&self, socket: Socket, deadline: Deadline) -> Result<TlsChannel, HandshakeError> {
        let used = self.certificates.current();
        let connection = ServerConnection::new(Arc::clone(&used.server)).map_err(io::Error::other)?;
        self.begin(&used, connection.into(), socket, deadline)
    }

    fn begin(
        &self,
        used: &Arc<Certificates>,
        mut connection: Connection,
        socket: Socket,
        deadline: Deadline,
    ) -> Result<TlsChannel, HandshakeError> {
        while connection.is_handshaking() {
            connection.complete_io(&mut SocketWithDeadline { socket: &socket, deadline })?;
        }
        self.certificates.register(used, &socket, PeerChain::of(&connection))?;
        Ok(TlsChannel { names_nodes: self.names_nodes, connection, socket })
    }
}

impl Channel for TlsChannel {
    fn before(&mut self, deadline: Deadline) -> Box<dyn Stream + '_> {
        let socket = SocketWithDeadline { socket: &self.socket, deadline };
        Box::new(TlsWithDeadline { connection: &mut self.connection, socket })
    }

    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)> {
        set_timeouts(&self.socket, idle)?;
        let Self { connection, socket, .. } = *self;
        let connection = Arc::new(Mutex::new(connection));
        let (raw, come) = (vec![0; BUFFER_BYTES], 0..0);
        let reading =
            TlsReader { connection: Arc::clone(&connection), socket: Socket::clone(&socket), raw, come };
        Ok((Box::new(reading), Box::new(TlsWriter { connection, socket, raw: Vec::new() })))
    }

    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>) {
        (self.socket, Box::new(TlsCodec(self.connection)))
    }

    fn role(&self) -> Role {
        role_of(self.connection.peer_certificates().unwrap_or_default())
    }

    fn check_identity(&self, claimed: &Identity) -> Result<(), HandshakeError> {
        if !self.names_nodes {
            return require_server(self.role());
        }
        let chain = self.connection.peer_certificates().unwrap_or_default();
        let is_proved = has_name(chain, &Tls::name(claimed.cluster, claimed.node));
        if is_proved { Ok(()) } else { Err(HandshakeError::Unproved(*claimed)) }
    }
}

/// Both directions of a connection, for a thread that reads and writes the socket itself.
struct TlsCodec(Connection);

impl Codec for TlsCodec {
    fn open(&mut self, raw: &mut Vec<u8>, plain: &mut Vec<u8>) -> io::Result<()> {
        let mut rest = &raw[..];
        loop {
            // Its buffer is limited, so take out the decrypted data before adding more.
            match self.0.reader().read_to_end(plain) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => drop(read?),
            }
            if rest.is_empty() || self.0.read_tls(&mut rest)? == 0 {
                break;
            }
            let processed = self.0.process_new_packets();
            processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        raw.clear();
        Ok(())
    }

    fn seal(&mut self, mut plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        while !plain.is_empty() {
            // Its buffer is limited, so it may accept only a part.
            let sealed = self.0.writer().write(plain)?;
            plain = &plain[sealed..];
            while self.0.wants_write() {
                self.0.write_tls(raw)?;
            }
        }
        Ok(())
    }
}

/// Both directions of a connection, with a deadline.
struct TlsWithDeadline<'a> {
    connection: &'a mut Connection,
    socket: SocketWithDeadline<'a>,
}

impl Read for TlsWithDeadline<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.connection.wants_read() && self.connection.complete_io(&mut self.socket)?.0 > 0 {}
        self.connection.reader().read(buffer)
    }
}

impl Write for TlsWithDeadline<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let written = self.connection.writer().write(buffer)?;
        self.flush()?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}

/// The receiving direction, which decrypts. It does not hold the lock while it waits for data.
struct TlsReader {
    connection: Arc<Mutex<Connection>>,
    socket: Socket,
    raw: Vec<u8>,
    /// The part of `raw` that is not decrypted yet.
    come: std::ops::Range<usize>,
}

impl Read for TlsReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.connection.lock().reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            if self.come.is_empty() {
                self.come = 0..self.socket.read(&mut self.raw)?;
                if self.come.is_empty() {
                    return Ok(0);
                }
            }
            let mut connection = self.connection.lock();
            let taken = connection.read_tls(&mut &self.raw[self.come.clone()])?;
            self.come.start += taken;
            connection
                .process_new_packets()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
    }
}

/// The sending direction, which encrypts. Only this side writes to the socket.
struct TlsWriter {
    connection: Arc<Mutex<Connection>>,
    socket: Socket,
    raw: Vec<u8>,
}

/// Writing without blocking is not supported, because encrypted data cannot be taken back if the socket is full.
impl Outgoing for TlsWriter {}

impl Write for TlsWriter {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let written = self.connection.lock().writer().write(buffer)?;
        self.flush()?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        {
            let mut connection = self.connection.lock();
            while connection.wants_write() {
                connection.write_tls(&mut self.raw)?;
            }
        }
        let sent = self.socket.write_all(&self.raw);
        self.raw.clear();
        sent
    }
}
