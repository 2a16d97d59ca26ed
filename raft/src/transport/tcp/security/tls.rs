//! Mutual TLS 1.3, with which nodes prove their identity.
//!
//! Each node has a certificate that is signed by the cluster's certificate authority. The DNS name in it is that of the
//! node and the cluster: [`Tls::name`]. Both sides of a connection check the certificate of the other. So a process
//! without a valid certificate learns nothing, and a process with the certificate of one node cannot pretend to be
//! another.

use std::{
    fmt,
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
    client::verify_server_name,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier},
    version::TLS13,
};

use super::{Channel, Outgoing, Reading, SocketWithDeadline, Stream, Writing, set_timeouts};
use crate::{
    consensus::NodeId,
    env::{
        fs,
        sync::{Mutex, RwLock},
    },
    transport::tcp::{
        deadline::Deadline,
        hello::{error::HandshakeError, identity::Identity},
        security::Codec,
        sockets::Socket,
    },
};

/// The size of the read buffer for encrypted data.
const BUFFER_BYTES: usize = 32 << 10;

/// The certificates and the key of a node, and the certificate authority with which it checks others.
///
/// Clones share the certificates, so [`renew`](Self::renew) changes them for all clones.
#[derive(Clone)]
pub struct Tls {
    configs: Arc<RwLock<Configs>>,
    /// Whether each certificate names its node. Otherwise, they all have the name of a server.
    names_nodes: bool,
}

/// The TLS configurations for outgoing and incoming connections.
#[derive(Clone)]
struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

/// Why certificates or a key cannot be used.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}; check the path and who may read it")]
    Unreadable {
        /// The file.
        path: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data is not valid PEM, or contains something else.
    #[error("the PEM data for the {what} is not valid: {reason}")]
    NotPem {
        /// The expected contents.
        what: &'static str,
        /// A description of the problem.
        reason: String,
    },
    /// The certificates and the key do not match, or have an unsupported type.
    #[error("the certificates or the key cannot be used: {0}; issue new ones")]
    Unusable(String),
}

quorate_consensus::debug_as_display!(TlsError);

impl Tls {
    /// The DNS name in the certificates of all servers that are started as a [`Server`](crate::Server).
    pub const SERVER: &str = "server.quorate";

    /// Returns the DNS name that the certificate of a node must have, such as `node-2.cluster-7.quorate`.
    ///
    /// If the certificate restricts its use (extended key usage), it must allow both `serverAuth` and `clientAuth`,
    /// because each node opens and accepts connections.
    #[must_use]
    pub fn name(cluster: u64, node: NodeId) -> String {
        format!("node-{}.cluster-{cluster}.quorate", node.0)
    }

    /// Reads PEM data: the certificates of the cluster's certificate authority, the node's own certificate with any
    /// intermediate certificates, and the node's key. While you replace the authority, pass the certificates of both.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if any of the data is not valid.
    pub fn from_pem(authority: &[u8], certificates: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let unusable = |error: &dyn fmt::Display| TlsError::Unusable(error.to_string());
        let mut roots = RootCertStore::empty();
        for certificate in parse(authority, "authority's certificate")? {
            roots.add(certificate).map_err(|error| unusable(&error))?;
        }
        let roots = Arc::new(roots);
        let chain = parse(certificates, "node's certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|error| TlsError::NotPem { what: "node's key", reason: error.to_string() })?;

        let provider = Arc::new(ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let verifier = verifier.build().map_err(|error| unusable(&error))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| unusable(&error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| unusable(&error))?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| unusable(&error))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(|error| unusable(&error))?;
        let configs = Configs { client: Arc::new(client), server: Arc::new(server) };
        Ok(Self { configs: Arc::new(RwLock::new(configs)), names_nodes: true })
    }

    /// Expects the name [`SERVER`](Self::SERVER) in the certificates of all peers. This is for servers whose node ids
    /// are not known when the certificates are issued.
    pub(crate) fn for_servers(self) -> Self {
        Self { names_nodes: false, ..self }
    }

    fn expected_name(&self, cluster: u64, node: NodeId) -> String {
        if self.names_nodes { Self::name(cluster, node) } else { Self::SERVER.to_owned() }
    }

    /// Replaces the certificates and the key by those of `other`, so that they can be renewed without a restart. This
    /// applies to all new connections, also of a transport that was given a clone. Open connections are not affected.
    pub fn renew(&self, other: &Self) {
        let configs = other.configs.read().clone();
        *self.configs.write() = configs;
    }

    /// Does the same as [`from_pem`](Self::from_pem), with PEM files.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if a file cannot be read or is not valid.
    pub fn from_pem_files(
        authority: impl AsRef<Path>,
        certificates: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        let read = |path: &Path| {
            fs::read(path).map_err(|source| TlsError::Unreadable { path: path.display().to_string(), source })
        };
        Self::from_pem(&read(authority.as_ref())?, &read(certificates.as_ref())?, &read(key.as_ref())?)
    }

    /// Performs the TLS handshake with `peer`, which must prove its identity.
    pub(crate) fn call(
        &self,
        socket: Socket,
        cluster: u64,
        peer: NodeId,
        deadline: Deadline,
    ) -> Result<TlsChannel, HandshakeError> {
        let name = ServerName::try_from(self.expected_name(cluster, peer)).map_err(io::Error::other)?;
        let connection =
            ClientConnection::new(Arc::clone(&self.configs.read().client), name).map_err(io::Error::other)?;
        TlsChannel::begin(self.clone(), connection.into(), socket, deadline)
    }

    /// Performs the TLS handshake with a caller, which must have a certificate of the cluster.
    pub(crate) fn answer(&self, socket: Socket, deadline: Deadline) -> Result<TlsChannel, HandshakeError> {
        let connection =
            ServerConnection::new(Arc::clone(&self.configs.read().server)).map_err(io::Error::other)?;
        TlsChannel::begin(self.clone(), connection.into(), socket, deadline)
    }
}

fn parse(pem: &[u8], what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = parsed.map_err(|error| TlsError::NotPem { what, reason: error.to_string() })?;
    if certificates.is_empty() {
        return Err(TlsError::NotPem { what, reason: "there is none in it".to_owned() });
    }
    Ok(certificates)
}

/// Never shows keys.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

/// An encrypted connection.
pub(crate) struct TlsChannel {
    tls: Tls,
    connection: Connection,
    socket: Socket,
}

impl TlsChannel {
    fn begin(
        tls: Tls,
        mut connection: Connection,
        socket: Socket,
        deadline: Deadline,
    ) -> Result<Self, HandshakeError> {
        while connection.is_handshaking() {
            connection.complete_io(&mut SocketWithDeadline { socket: &socket, deadline })?;
        }
        Ok(Self { tls, connection, socket })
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

    fn proves(&self, claimed: &Identity) -> bool {
        let certificate = self.connection.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.and_then(|own| ParsedCertificate::try_from(own).ok());
        let name = ServerName::try_from(self.tls.expected_name(claimed.cluster, claimed.node)).ok();
        certificate
            .zip(name)
            .is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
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
