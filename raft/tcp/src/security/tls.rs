//! The certificates for mutual TLS 1.3, with which servers, admins and clients prove their roles.
//!
//! Every participant has a certificate signed by the cluster's certificate authority (CA). A DNS name in the
//! certificate identifies either the role, or the node and cluster ([`Tls::name`]). Each side of a connection
//! verifies the other's certificate, so a process without a valid certificate learns nothing, and a process
//! with one cannot claim a different name.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustls::{
    CertificateError, ClientConfig, Connection, RootCertStore, ServerConfig,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::ring,
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, UnixTime,
        pem::{self, PemObject},
    },
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};

use super::reload::{CredentialStatus, Credentials, Expiry, Reloadable};
use crate::{Role, consensus::NodeId, util::resource_errors::remedy};

/// The default for how long before its certificate expires a server starts warning.
const EXPIRY_NOTICE: Duration = Duration::from_secs(28 * 24 * 3600);

/// The certificate chain and key of a server, admin or client, and the certificate authority it uses to
/// verify peers.
///
/// If loaded [from files](Self::from_pem_files), the certificates are reloaded every second by a server, and
/// on every connect by a client. Clones share the certificates, so a change applies to all of them.
#[derive(Clone)]
pub struct Tls {
    pub(super) certificates: Arc<Reloadable<Certificates>>,
    /// Whether each certificate names its node. If not, all nodes use the name [`SERVER`](Self::SERVER).
    pub(super) names_nodes: bool,
    expiry_notice: Duration,
}

/// The contents of the three PEM files.
pub(super) struct Certificates {
    /// The configuration for outgoing connections.
    pub(super) client: Arc<ClientConfig>,
    /// The configuration for incoming connections.
    pub(super) server: Arc<ServerConfig>,
    roots: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
    role: Role,
    /// The earliest expiry in the local certificate chain, relative to the Unix epoch.
    expires_at: Duration,
    /// The error from verifying the local certificate against the local CA certificates at load time, if any.
    /// A server that trusts the same CA would reject the certificate with this error.
    refusal: Option<rustls::Error>,
    /// Whether the certificate's extended key usage excludes `serverAuth`.
    is_client_only: bool,
    /// Whether a transport accepts connections with these certificates or their predecessors.
    is_listening: AtomicBool,
}

/// The certificate chain that a peer presented.
pub(super) struct PeerChain {
    chain: Vec<CertificateDer<'static>>,
    is_caller: bool,
    /// The time of the handshake. A reload verifies the chain as of this time, so that it does not close a
    /// connection merely because the peer's certificate has since expired. Otherwise, if all certificates had
    /// expired, the first server to be renewed would disconnect from the others.
    time: UnixTime,
}

/// An error loading certificates or a key.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error(
        "cannot read {path}: {cause}; {remedy}",
        remedy = remedy(.cause, "check the path and its permissions")
    )]
    Unreadable {
        /// The file.
        path: String,
        /// The underlying I/O error.
        cause: io::Error,
    },
    /// The data is not valid PEM, or contains something else.
    #[error("the PEM data for the {what} is not valid: {reason}")]
    NotPem {
        /// The expected contents.
        what: &'static str,
        /// A description of the problem, which never quotes the data.
        reason: String,
    },
    /// The certificates and the key do not match, or have an unsupported type.
    #[error("the certificates or the key cannot be used: {0}; issue new ones")]
    Unusable(String),
}

quorate_consensus::debug_with_message!(TlsError: Unreadable, NotPem, Unusable);

impl Tls {
    /// The DNS name in the certificates of all servers that are started as a `Server`.
    pub const SERVER: &str = "server.quorate";

    /// The DNS name in [admin](Role::Admin) certificates. A certificate with neither this name nor
    /// [`SERVER`](Self::SERVER) has the client role.
    pub const ADMIN: &str = "admin.quorate";

    /// Returns the DNS name that the certificate of a node must have, such as `node-2.cluster-7.quorate`.
    ///
    /// If the certificate restricts its use (extended key usage), it must allow both `serverAuth` and
    /// `clientAuth`, because each node opens and accepts connections.
    #[must_use]
    pub fn name(cluster: u64, node: NodeId) -> String {
        format!("node-{}.cluster-{cluster}.quorate", node.0)
    }

    /// Parses PEM data: the cluster's CA certificates, the node's certificate with any intermediates, and the
    /// node's key. During a CA rotation, pass both the old and the new CA certificates.
    ///
    /// The data may be UTF-8 or UTF-16, and may be indented. Lines that start with `#` are ignored.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if any of the data is not valid.
    pub fn from_pem(authority: &[u8], certificates: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        Ok(Self::new(Reloadable::new(Certificates::from_pem(authority, certificates, key)?)))
    }

    /// Like [`from_pem`](Self::from_pem), but reads PEM files, which are [reloaded](Self::reload) when they
    /// change.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if a file cannot be read or is not valid.
    pub fn from_pem_files(
        authority: impl AsRef<Path>,
        certificates: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        let paths = [authority.as_ref(), certificates.as_ref(), key.as_ref()].map(Path::to_owned);
        Reloadable::from_files(paths.into()).map(Self::new)
    }

    fn new(certificates: Reloadable<Certificates>) -> Self {
        Self { certificates: Arc::new(certificates), names_nodes: true, expiry_notice: EXPIRY_NOTICE }
    }

    /// Sets how long before its certificate expires a server starts warning. Default: 28 days. Lower this if
    /// your certificates are renewed automatically closer to expiry.
    #[must_use]
    pub fn with_expiry_warning(self, expiry_notice: Duration) -> Self {
        Self { expiry_notice, ..self }
    }

    /// Returns the earliest expiry time of the local certificate and its intermediates.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        UNIX_EPOCH + self.certificates.current().expires_at
    }

    /// Reloads the certificates now, if they came from files. Existing connections stay open, unless the
    /// peer's certificate was issued by a CA that is no longer trusted.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if the files are invalid, or if the new certificate has expired, is for a
    /// different role, no longer lets a server accept connections, or is no longer from a trusted CA.
    /// The previous certificates then stay in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        self.certificates.reload()
    }

    /// Replaces the certificates with those in `other`. This is the equivalent of [`reload`](Self::reload)
    /// for certificates that are not stored in files.
    ///
    /// # Errors
    /// Fails under the same conditions as [`reload`](Self::reload).
    pub fn renew(&self, other: &Self) -> Result<(), TlsError> {
        self.certificates.renew(&other.certificates)
    }

    /// Expects the name [`SERVER`](Self::SERVER) in all peer certificates. Use this if node IDs are not known
    /// when the certificates are issued.
    #[must_use]
    pub fn for_servers(self) -> Self {
        Self { names_nodes: false, ..self }
    }

    /// Returns whether nodes are required to have the name [`SERVER`](Self::SERVER) and the local certificate
    /// lacks it.
    pub(crate) fn lacks_server_name(&self) -> bool {
        !self.names_nodes && self.certificates.current().role != Role::Server
    }

    /// Records that these certificates are used to accept connections, which their successors must allow.
    pub(crate) fn mark_listening(&self) {
        self.certificates.current().is_listening.store(true, Relaxed);
    }

    pub(crate) fn status(&self) -> CredentialStatus {
        let expiry = Expiry { notice: self.expiry_notice, ..self.certificates.current().expiry() };
        CredentialStatus { expiry: Some(expiry), ..self.certificates.status() }
    }
}

impl Certificates {
    fn from_pem(authority: &[u8], certificates: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in parse(authority, "authority's certificate")? {
            roots.add(certificate).map_err(unusable)?;
        }
        let roots = Arc::new(roots);
        let chain = parse(certificates, "node's certificate")?;
        let key = parse_key(key)?;

        #[allow(deprecated, reason = "ring has no post-quantum key exchange, but the others need cmake")]
        let provider = Arc::new(ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let verifier = verifier.build().map_err(unusable)?;
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unusable)?;
        // Disable session resumption, which would accept a caller whose certificate has since expired.
        server.send_tls13_tickets = 0;
        let algorithms = provider.signature_verification_algorithms.all;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_auth_cert(chain.clone(), key)
            .map_err(unusable)?;
        let expires_at = chain.iter().filter_map(|certificate| not_after(&*verifier, certificate)).min();
        let as_server = ParsedCertificate::try_from(&chain[0]).and_then(|own| {
            verify_server_cert_signed_by_trust_anchor(&own, &roots, &chain[1..], UnixTime::now(), algorithms)
        });
        let is_client_only = matches!(
            as_server,
            Err(rustls::Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            ))
        );
        Ok(Self {
            is_client_only,
            is_listening: AtomicBool::new(false),
            client: Arc::new(client),
            server: Arc::new(server),
            roots,
            role: role_of(&chain),
            expires_at: expires_at.ok_or_else(|| unusable("the certificate has no validity period"))?,
            refusal: verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).err(),
            verifier,
        })
    }

    const fn expiry(&self) -> Expiry {
        Expiry { at: self.expires_at, notice: Duration::ZERO }
    }
}

impl Credentials for Certificates {
    type Error = TlsError;
    type Proof = PeerChain;

    fn unreadable(path: &Path, cause: io::Error) -> TlsError {
        TlsError::Unreadable { path: path.display().to_string(), cause }
    }

    fn parse(_paths: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, TlsError> {
        Self::from_pem(&contents[0], &contents[1], &contents[2])
    }

    fn check_successor(&self, next: &Self) -> Result<(), TlsError> {
        if next.role != self.role {
            let new = next.role.name();
            let old = self.role.name();
            return Err(unusable(format!("the new certificate is for the role `{new}`, not `{old}`")));
        }
        if next.expiry().has_passed() {
            return Err(unusable(format!("the new certificate {}", next.expiry())));
        }
        let is_listening = self.is_listening.load(Relaxed);
        if is_listening && next.is_client_only {
            return Err(unusable(
                "the new certificate does not allow `serverAuth`, so peers could not connect; issue one that allows \
                 both `serverAuth` and `clientAuth`",
            ));
        }
        next.is_listening.fetch_or(is_listening, Relaxed);
        match (&self.refusal, &next.refusal) {
            (None, Some(refusal)) => {
                Err(unusable(format!("the certificate fails verification against the CA ({refusal})")))
            }
            // If the current certificate also fails verification, accept the new one anyway: client
            // certificates may come from a CA that only the servers trust.
            _ => Ok(()),
        }
    }

    fn accepts(&self, peer: &PeerChain) -> bool {
        let Some((own, intermediates)) = peer.chain.split_first() else { return false };
        if peer.is_caller {
            return self.verifier.verify_client_cert(own, intermediates, peer.time).is_ok();
        }
        let algorithms = self.client.crypto_provider().signature_verification_algorithms.all;
        ParsedCertificate::try_from(own).is_ok_and(|own| {
            verify_server_cert_signed_by_trust_anchor(&own, &self.roots, intermediates, peer.time, algorithms)
                .is_ok()
        })
    }

    fn summary(&self) -> String {
        format!("the certificate {}; trusted CAs: {}", self.expiry(), self.roots.len())
    }
}

impl PeerChain {
    pub(super) fn of(connection: &Connection) -> Self {
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        Self { chain, is_caller: matches!(connection, Connection::Server(_)), time: UnixTime::now() }
    }
}

/// Returns the role of the first certificate in a chain.
pub(super) fn role_of(chain: &[CertificateDer<'_>]) -> Role {
    let named = [(Tls::SERVER, Role::Server), (Tls::ADMIN, Role::Admin)];
    named.into_iter().find(|(name, _)| has_name(chain, name)).map_or(Role::Client, |(_, role)| role)
}

/// Returns whether the first certificate in a chain is valid for this DNS name.
pub(super) fn has_name(chain: &[CertificateDer<'_>], name: &str) -> bool {
    let certificate = chain.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    certificate
        .zip(ServerName::try_from(name).ok())
        .is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
}

/// Returns a certificate's expiry time. rustls exposes it only in the error for an expired certificate, so
/// this verifies the certificate at the maximum timestamp, which avoids depending on a second X.509 parser.
fn not_after(verifier: &dyn ClientCertVerifier, certificate: &CertificateDer<'_>) -> Option<Duration> {
    match verifier.verify_client_cert(certificate, &[], UnixTime::since_unix_epoch(Duration::MAX)) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(Duration::from_secs(not_after.as_secs()))
        }
        _ => None,
    }
}

fn unusable(reason: impl fmt::Display) -> TlsError {
    TlsError::Unusable(reason.to_string())
}

/// Reduces PEM data to lines that the parser recognizes. It would silently skip a section after any other `BEGIN` line.
fn normalize(pem: &[u8]) -> String {
    // PEM is ASCII. The other bytes are byte order marks, the padding of UTF-16 or comments, and each file of a
    // concatenated bundle may have its own encoding.
    let ascii: String =
        pem.iter().filter(|byte| byte.is_ascii() && **byte != 0).map(|byte| char::from(*byte)).collect();
    // A file without a final line break runs into the next one.
    let ascii = ascii.replace("-----END CERTIFICATE-----", "-----END CERTIFICATE-----\n");
    let lines = ascii.split(['\r', '\n']).map(str::trim).filter(|line| !line.starts_with('#'));
    lines.collect::<Vec<_>>().join("\n")
}

fn parse(pem: &[u8], what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = normalize(pem);
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let certificates = parsed.map_err(|error| not_pem(what, &error))?;
    if certificates.is_empty() {
        let reason = "no line `-----BEGIN CERTIFICATE-----` found; convert DER or another format with \
                      `openssl x509 -in FILE`";
        return Err(TlsError::NotPem { what, reason: reason.to_owned() });
    }
    Ok(certificates)
}

fn parse_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(normalize(pem).as_bytes()).map_err(|error| not_pem("node's key", &error))
}

/// Describes a PEM error without the parser's message, which quotes the input. Any of the files may hold a key.
fn not_pem(what: &'static str, error: &pem::Error) -> TlsError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
    let reason = match error {
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "a section lacks a `-----BEGIN` or `-----END` line of its own; copy the file again, with its line breaks"
        }
        pem::Error::Base64Decode(_) => "a section is not valid base64; copy the file again",
        pem::Error::NoItemsFound => {
            "no unencrypted private key found; convert an encrypted or DER key with `openssl pkey -in FILE`"
        }
        _ => "a section cannot be read",
    };
    TlsError::NotPem { what, reason: reason.to_owned() }
}

/// Never shows keys.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    #[test]
    fn pem_error_does_not_depend_on_the_contents() {
        let layouts = [
            "-----BEGIN PRIVATE KEY----- KEY -----END PRIVATE KEY-----\n",
            "-----BEGIN PRIVATE KEY-----\\nKEY\\n-----END PRIVATE KEY-----\\n",
            "-----BEGIN PRIVATE KEY-----KEY\n-----END PRIVATE KEY-----\n",
            "-----BEGIN PRIVATE KEY-----\nKEY\n-----END PRIVATE KEY-----\n",
            "-----BEGIN PRIVATE KEY-----\nKEY\n",
            "KEY\n",
        ];
        for layout in layouts {
            let errors = |key: &str| {
                let pem = layout.replace("KEY-----", "\0").replace("KEY", key).replace('\0', "KEY-----");
                // The key may also be in a certificate file.
                let as_certificate = parse([CERTIFICATE, &pem].concat().as_bytes(), "certificate").err();
                format!("{:?} {as_certificate:?}", parse_key(pem.as_bytes()).unwrap_err())
            };
            assert_eq!(errors("c2Vj!mV0"), errors("b3Ro?XI1"));
        }
    }
}
