//! The handshake and codec for [TLS](super::tls) connections.

use std::{
    io::{self, BufRead as _, Write as _},
    sync::Arc,
};

use rustls::{
    AlertDescription, ClientConnection, Connection, InvalidMessage, ServerConnection, pki_types::ServerName,
};

use super::{
    Codec, require_server,
    tls::{Certificates, PeerChain, Tls, has_name, role_of},
};
use crate::{
    Role, connect_error::ConnectError, consensus::NodeId, env::sync::Mutex, hello::Identity,
    sockets::SocketWithDeadline, statistics::ConnectionRefusal,
};

/// The codec of a TLS connection.
pub(crate) struct TlsCodec {
    /// Whether each certificate names its node.
    names_nodes: bool,
    connection: Mutex<Connection>,
}

impl TlsCodec {
    /// Performs the TLS handshake as the client, and verifies the peer's identity.
    pub(crate) fn initiate(
        tls: &Tls,
        socket: &mut SocketWithDeadline,
        expected: Option<(u64, NodeId)>,
    ) -> io::Result<Self> {
        let (cluster, peer) = expected.unwrap_or_default();
        let name = if tls.names_nodes { Tls::name(cluster, peer) } else { Tls::SERVER.to_owned() };
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let used = tls.certificates.current();
        let connection = ClientConnection::new(Arc::clone(&used.client), name).map_err(io::Error::other)?;
        Self::complete(tls, &used, connection.into(), socket)
    }

    /// Performs the TLS handshake as the server. The caller must present a certificate from the cluster's CA.
    pub(crate) fn respond(tls: &Tls, socket: &mut SocketWithDeadline) -> io::Result<Self> {
        let used = tls.certificates.current();
        let connection = ServerConnection::new(Arc::clone(&used.server)).map_err(io::Error::other)?;
        Self::complete(tls, &used, connection.into(), socket)
    }

    fn complete(
        tls: &Tls,
        used: &Arc<Certificates>,
        mut connection: Connection,
        socket: &mut SocketWithDeadline,
    ) -> io::Result<Self> {
        while connection.is_handshaking() {
            connection.complete_io(socket)?;
        }
        tls.certificates.register(used, &socket.socket, PeerChain::of(&connection))?;
        Ok(Self { names_nodes: tls.names_nodes, connection: Mutex::new(connection) })
    }
}

impl Codec for TlsCodec {
    fn open(&self, mut raw: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        let mut connection = self.connection.lock();
        loop {
            // The rustls buffer is bounded, so drain the plaintext before feeding in more data.
            match connection.reader().into_first_chunk() {
                // The peer sent `close_notify`.
                Ok([]) => return Ok(()),
                Ok(chunk) => {
                    let length = chunk.len();
                    plain.extend_from_slice(chunk);
                    connection.reader().consume(length);
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if raw.is_empty() => return Ok(()),
                Err(_) => {
                    connection.read_tls(&mut raw)?;
                    let processed = connection.process_new_packets();
                    processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                }
            }
        }
    }

    fn seal(&self, mut plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        let mut connection = self.connection.lock();
        while !plain.is_empty() {
            // The rustls buffer is bounded, so this write may be partial.
            let sealed = connection.writer().write(plain)?;
            plain = &plain[sealed..];
            while connection.wants_write() {
                connection.write_tls(raw)?;
            }
        }
        Ok(())
    }

    fn role(&self) -> Role {
        role_of(self.connection.lock().peer_certificates().unwrap_or_default())
    }

    fn check_identity(&self, claimed: &Identity) -> Result<(), ConnectError> {
        if !self.names_nodes {
            return require_server(self.role());
        }
        let name = Tls::name(claimed.cluster, claimed.node);
        if has_name(self.connection.lock().peer_certificates().unwrap_or_default(), &name) {
            return Ok(());
        }
        Err(ConnectionRefusal::Certificate
            .error(format!("the peer's certificate is not valid for {claimed}")))
    }
}

/// Classifies a failed handshake. Only some failures concern certificates, and the others may not recur.
#[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
pub(crate) fn classify(error: &rustls::Error) -> ConnectError {
    use AlertDescription::{
        AccessDenied, BadCertificate, BadRecordMac, CertificateExpired, CertificateRequired,
        CertificateRevoked, CertificateUnknown, DecryptError, UnknownCA, UnsupportedCertificate,
    };
    use rustls::Error::{AlertReceived, InvalidCertificate, NoCertificatesPresented};
    const ADVICE: &str = "check that both sides have certificates from the cluster's CA";
    match error {
        InvalidCertificate(_) | NoCertificatesPresented => ConnectionRefusal::Certificate
            .error(format!("the peer has no certificate that this node trusts: {error}; {ADVICE}")),
        // `DecryptError` is the alert for a bad signature, and `BadRecordMac` for a record that cannot be decrypted.
        AlertReceived(
            AccessDenied
            | BadCertificate
            | CertificateExpired
            | CertificateRequired
            | CertificateRevoked
            | CertificateUnknown
            | DecryptError
            | UnknownCA
            | UnsupportedCertificate,
        ) => ConnectionRefusal::Certificate
            .error(format!("the peer does not trust this node's certificate: {error}; {ADVICE}")),
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            ConnectionRefusal::SecurityMode.error("the peer does not use TLS; check that both sides do")
        }
        rustls::Error::DecryptError | AlertReceived(BadRecordMac) => {
            ConnectionRefusal::Corrupt.error(format!("the TLS handshake was corrupted in transit: {error}"))
        }
        _ => ConnectionRefusal::Broken.error(format!("the TLS handshake failed: {error}")),
    }
}
