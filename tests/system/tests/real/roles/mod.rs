//! Tests role permissions and the rotation of secrets and certificates.

mod handshakes;
mod permissions;
mod reloading;

use std::{fs, path::Path};

use quorate::{
    Client, Server, ServerBuilder,
    client::ClientBuilder,
    internals::{RawClient, Verdict},
    logging,
    tcp::{Role, Secret, TcpOptions, Tls},
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use crate::support::{
    self, Log, REAL_TIMEOUT, Words, add, directory_name, real_addresses, secret, wait_until,
};

/// A certificate authority.
struct Authority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str) -> Self {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Self { certificate: params.self_signed(&key).unwrap().pem(), issuer: Issuer::new(params, key) }
    }

    /// Returns a certificate that expires when `year` begins, and its key.
    fn issue(&self, role: Role, year: i32) -> [String; 2] {
        let mut params = CertificateParams::new([format!("{}.quorate", role.name())]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        [params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem()]
    }

    fn credential(&self, role: Role) -> TcpOptions {
        let [certificate, key] = self.issue(role, 3000);
        let tls = Tls::from_pem(self.certificate.as_bytes(), certificate.as_bytes(), key.as_bytes());
        TcpOptions { tls: Some(tls.unwrap()), ..TcpOptions::default() }
    }
}

fn derived(secret: &Secret, role: Role) -> TcpOptions {
    TcpOptions { secret: Some(secret.derive(role).unwrap()), ..TcpOptions::default() }
}

/// Runs a test with secrets, and again with certificates. Its argument returns the credential of a role.
fn with_each_protection(test: impl Fn(&dyn Fn(Role) -> TcpOptions)) {
    test(&|role| derived(&secret(), role));
    let authority = Authority::new("authority");
    test(&|role| authority.credential(role));
}

fn server(directory: &Path, address: &str, credential: TcpOptions) -> ServerBuilder<Words> {
    let builder = support::server_in(directory, address).logger(logging::discard()).configure(|config| {
        (config.tcp.timeout, config.tcp.secret) = (REAL_TIMEOUT, credential.secret);
    });
    credential.tls.into_iter().fold(builder, ServerBuilder::tls)
}

/// Starts the only server of a cluster, and waits until it leads.
fn start(builder: ServerBuilder<Words>) -> Server<Words> {
    let server = builder.start(Words::default()).unwrap().with_timeout(REAL_TIMEOUT);
    server.call(add("first")).unwrap();
    server
}

fn with<T>(builder: ClientBuilder<T>, credential: TcpOptions) -> ClientBuilder<T> {
    let builder = credential.secret.into_iter().fold(builder, ClientBuilder::secret);
    credential.tls.into_iter().fold(builder, ClientBuilder::tls).timeout(REAL_TIMEOUT)
}

fn connect(address: &str, credential: TcpOptions) -> std::io::Result<RawClient> {
    RawClient::connect(address, &TcpOptions { timeout: REAL_TIMEOUT, ..credential }, REAL_TIMEOUT)
}
