//! Tests mutual TLS authentication between nodes.

use std::{env, fs, process::Command};

use quorate::{
    NodeId,
    tcp::{ConnectionRefusal, TcpOptions, Tls, TlsError},
};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};

use crate::support::{endpoints::*, *};

/// A certificate authority.
struct Authority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().pem();
        Self { certificate, issuer: Issuer::new(params, key) }
    }

    /// A certificate for this name, and its key.
    fn issue(&self, name: String) -> (String, String) {
        self.issue_for(name, &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth])
    }

    fn issue_for(&self, name: String, usages: &[ExtendedKeyUsagePurpose]) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name]).unwrap();
        params.extended_key_usages = usages.to_vec();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    /// Options of a node that proves itself by a certificate for `node`.
    fn options(&self, node: u64) -> TcpOptions {
        let (certificate, key) = self.issue(Tls::name(CLUSTER, NodeId(node)));
        let tls = Tls::from_pem(self.certificate.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap();
        TcpOptions { tls: Some(tls), ..TcpOptions::default() }
    }
}

fn expect_refused(caller: &Endpoint, called: &Endpoint) {
    wait_until("the caller is refused", || caller.peer(2).failed_attempts > 1);
    assert_eq!(caller.peer(2).connections, 0);
    let reasons =
        [ConnectionRefusal::Certificate, ConnectionRefusal::Broken, ConnectionRefusal::SecurityMode];
    wait_until("the called counts it", || reasons.iter().any(|it| called.statistics().refused(*it) > 0));
    assert!(called.messages().is_empty());
}

#[test]
fn nodes_with_same_ca_connect() {
    let authority = Authority::new();
    let (one, two) = (Endpoint::new(1, authority.options(1)), Endpoint::new(2, authority.options(2)));
    one.connect(2, &two);
    two.connect(1, &one);
    let large = append(1, 2, 1..51, 100_000);
    one.send(large.clone());
    one.send(notice(1, 2, 7));
    two.send(notice(2, 1, 8));
    assert!(lanes(&two.receive(2)) == lanes(&[large, notice(1, 2, 7)]));
    assert_eq!(one.receive(1), [notice(2, 1, 8)]);
    eventually("the round trip is known", || one.peer(2).round_trip);
}

#[test]
fn node_with_a_certificate_from_another_authority_is_refused() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let called = Endpoint::new(2, ours.options(2));
    let caller = Endpoint::new(1, theirs.options(1));
    caller.knows(2, &called);
    expect_refused(&caller, &called);
}

#[test]
fn certificate_for_wrong_node_is_rejected_on_both_sides() {
    let authority = Authority::new();
    let called = Endpoint::new(2, authority.options(2));
    let caller = Endpoint::new(1, authority.options(3));
    caller.knows(2, &called);
    expect_refused(&caller, &called);
    wait_until("by its certificate", || caller.peer(2).refused(ConnectionRefusal::Certificate) > 0);

    let impostor = Endpoint::new(2, authority.options(3));
    let caller = Endpoint::new(1, authority.options(1));
    caller.knows(2, &impostor);
    expect_refused(&caller, &impostor);
}

#[test]
fn tls_and_plaintext_nodes_do_not_connect() {
    let authority = Authority::new();
    let (with, without) = (Endpoint::new(2, authority.options(2)), Endpoint::with_defaults(1));
    without.knows(2, &with);
    expect_refused(&without, &with);
    let (with, without) = (Endpoint::new(1, authority.options(1)), Endpoint::with_defaults(2));
    with.knows(2, &without);
    expect_refused(&with, &without);
}

#[test]
fn plaintext_node_reports_security_mode_mismatch() {
    let authority = Authority::new();
    let (with, without) = (Endpoint::new(1, authority.options(1)), Endpoint::with_defaults(2));
    with.knows(2, &without);
    wait_until("the called sees why", || without.statistics().refused(ConnectionRefusal::SecurityMode) > 0);
    without.knows(1, &with);
    wait_until("the caller too", || without.peer(1).refused(ConnectionRefusal::SecurityMode) > 0);
}

#[test]
fn certificates_are_renewed_without_a_restart() {
    let (old, new) = (Authority::new(), Authority::new());
    let (options, renewed) = (old.options(2), new.options(2));
    let called = Endpoint::new(2, options.clone());
    let caller = Endpoint::new(1, new.options(1));
    caller.knows(2, &called);
    expect_refused(&caller, &called);
    options.tls.unwrap().renew(&renewed.tls.unwrap()).unwrap();
    caller.wait_until_connected(2);
}

#[test]
fn peer_without_certificate_receives_no_hello() {
    let authority = Authority::new();
    let endpoint = Endpoint::new(1, authority.options(1));
    let said = until_closed(stranger(&endpoint, &Hello::GOOD.to_bytes()));
    assert!(!said.windows(7).any(|window| window == b"quorate"), "{said:?}");
    wait_until("it is counted", || endpoint.statistics().refused(ConnectionRefusal::SecurityMode) == 1);
}

#[test]
fn tls_protocol_error_is_not_blamed_on_a_certificate() {
    let endpoint = Endpoint::new(1, Authority::new().options(1));
    // An `internal_error` alert, and a handshake record with an empty `ClientHello`.
    for record in [&[21, 3, 3, 0, 2, 2, 80][..], &[22, 3, 1, 0, 4, 1, 0, 0, 0]] {
        until_closed(stranger(&endpoint, record));
    }
    wait_until("both are counted", || endpoint.statistics().refused(ConnectionRefusal::Broken) == 2);
    assert_eq!(endpoint.statistics().refused(ConnectionRefusal::Certificate), 0);
}

#[test]
fn only_a_listener_needs_server_auth_in_its_renewed_certificate() {
    use ExtendedKeyUsagePurpose::ClientAuth;
    let authority = Authority::new();
    let tls = |usages: &[_]| {
        let (certificate, key) = authority.issue_for(Tls::name(CLUSTER, NodeId(1)), usages);
        Tls::from_pem(authority.certificate.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap()
    };
    authority.options(1).tls.unwrap().renew(&tls(&[ClientAuth])).unwrap();

    let options = authority.options(1);
    let _listener = Endpoint::new(1, options.clone());
    let own = options.tls.unwrap();
    own.renew(&tls(&[])).unwrap();
    let error = own.renew(&tls(&[ClientAuth])).unwrap_err().to_string();
    assert!(error.contains("allows both `serverAuth` and `clientAuth`"), "{error}");
    own.renew(&authority.options(1).tls.unwrap()).unwrap();
}

#[test]
fn invalid_certificate_or_key_fails_to_load() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue(Tls::name(CLUSTER, NodeId(1)));
    let (other, _) = authority.issue(Tls::name(CLUSTER, NodeId(1)));
    let from_pem = |authority: &str, certificate: &str, key: &str| {
        Tls::from_pem(authority.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap_err()
    };
    let ca = &authority.certificate;
    assert!(matches!(from_pem("", &certificate, &key), TlsError::NotPem { .. }));
    assert!(matches!(from_pem(ca, &key, &key), TlsError::NotPem { .. }));
    assert!(matches!(from_pem(ca, &certificate, &certificate), TlsError::NotPem { .. }));
    assert!(matches!(from_pem(ca, &other, &key), TlsError::Unusable(_)));
    let missing = Tls::from_pem_files("/no/such/file", "/no/such/file", "/no/such/file").unwrap_err();
    assert!(missing.to_string().contains("/no/such/file"), "{missing}");
}

/// Returns `pem` as editors, shells and configuration files save it.
fn saved_forms(pem: &str) -> [(&'static str, Vec<u8>); 11] {
    let utf16 = |text: &str, to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect();
    let lines = |before: &str, after: &str| -> String {
        pem.lines().map(|line| format!("{before}{line}{after}")).collect()
    };
    let windows = format!("\u{feff}{}", lines("", "\r\n"));
    [
        ("plain", pem.into()),
        ("UTF-16LE", utf16(&windows, u16::to_le_bytes)),
        ("UTF-16BE", utf16(&windows, u16::to_be_bytes)),
        ("UTF-16 without a mark", utf16(pem, u16::to_le_bytes)),
        ("byte order mark", windows.into()),
        ("spaces", lines("  ", " \n").into()),
        ("tabs", lines("\t", "\t\n").into()),
        ("no-break spaces", lines("\u{a0}", "\u{a0}\n").into()),
        ("CR", lines(" ", "\r").into()),
        ("no final line break", pem.trim_end().into()),
        ("Latin-1 comment", [b"# ge\xe4ndert\n", pem.as_bytes()].concat()),
    ]
}

#[test]
fn pem_loads_in_any_encoding_and_indentation() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue(Tls::SERVER.to_owned());
    let [authorities, certificates, keys] =
        [&authority.certificate, &certificate, &key].map(|it| saved_forms(it));
    for (index, (form, authority)) in authorities.iter().enumerate() {
        let loaded = Tls::from_pem(authority, &certificates[index].1, &keys[index].1);
        assert!(loaded.is_ok(), "{form}: {loaded:?}");
    }
}

/// Returns whether `bundle` contains the certificate of `authority`.
fn is_in_bundle(authority: &Authority, bundle: &[u8]) -> Result<bool, TlsError> {
    let (certificate, key) = authority.issue(Tls::SERVER.to_owned());
    let load = |bundle| Tls::from_pem(bundle, certificate.as_bytes(), key.as_bytes());
    // A renewal fails if the new CAs do not verify the certificate.
    Ok(load(authority.certificate.as_bytes())?.renew(&load(bundle)?).is_ok())
}

#[test]
fn pem_bundle_keeps_the_certificates_of_all_its_files() {
    let old = Authority::new();
    let new = Authority::new();
    for (old_form, old_file) in saved_forms(&old.certificate) {
        for (new_form, new_file) in saved_forms(&new.certificate) {
            let bundle = [&old_file[..], &new_file].concat();
            for authority in [&old, &new] {
                assert!(is_in_bundle(authority, &bundle).unwrap(), "{old_form}, then {new_form}");
            }
        }
    }
}

#[test]
fn pem_bundle_omits_a_certificate_that_is_commented_out() {
    let old = Authority::new();
    let new = Authority::new();
    let comment: String = old.certificate.lines().map(|line| format!(" # {line}\n")).collect();
    let bundle = comment + &new.certificate;
    assert!(!is_in_bundle(&old, bundle.as_bytes()).unwrap());
    assert!(is_in_bundle(&new, bundle.as_bytes()).unwrap());
}

#[test]
fn pem_of_another_type_is_rejected_alone_and_skipped_in_a_bundle() {
    let old = Authority::new();
    let new = Authority::new().certificate;
    for label in ["TRUSTED CERTIFICATE", "PKCS7"] {
        let file = new.replace("CERTIFICATE", label);
        assert_contains(&is_in_bundle(&old, file.as_bytes()).unwrap_err(), "`-----BEGIN CERTIFICATE-----`");
        assert!(is_in_bundle(&old, [&old.certificate[..], &file].concat().as_bytes()).unwrap());
    }
}

#[test]
fn der_is_rejected_with_its_name() {
    let authority = Authority::new();
    let pem = authority.certificate.as_bytes();
    let der = CertificateDer::from_pem_slice(pem).unwrap();
    assert_contains(&is_in_bundle(&authority, &der).unwrap_err(), "DER");
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::default().signed_by(&key, &authority.issuer).unwrap().pem();
    assert_contains(&Tls::from_pem(pem, certificate.as_bytes(), &key.serialize_der()).unwrap_err(), "DER");
    Tls::from_pem(pem, certificate.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
}

/// Runs the `openssl` command that `error` recommends on a file with `contents`, and returns its output.
fn convert(error: &TlsError, contents: &[u8]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, contents).unwrap();
    let message = error.to_string();
    let (_, advice) = message.split_once("`openssl ").unwrap();
    let arguments = advice.strip_suffix(" FILE`").unwrap().split(' ');
    let output = Command::new("openssl").args(arguments).arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{message}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn files_load_after_the_conversion_that_their_error_recommends() {
    let version = Command::new("openssl").arg("version").output();
    // LibreSSL, which macOS installs under this name, does not detect DER.
    if !version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL")) {
        assert!(env::var_os("CI").is_none(), "cannot run OpenSSL; install it with .ci/tools");
        println!("skipped: OpenSSL is not installed");
        return;
    }
    let authority = Authority::new();
    let pem = authority.certificate.as_bytes();
    let der = CertificateDer::from_pem_slice(pem).unwrap().to_vec();
    let trusted = authority.certificate.replace("CERTIFICATE", "TRUSTED CERTIFICATE").into_bytes();
    for file in [der, trusted] {
        let error = is_in_bundle(&authority, &file).unwrap_err();
        assert!(is_in_bundle(&authority, &convert(&error, &file)).unwrap());
    }

    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::default().signed_by(&key, &authority.issuer).unwrap().pem();
    let load = |key: &[u8]| Tls::from_pem(pem, certificate.as_bytes(), key);
    let error = load(&key.serialize_der()).unwrap_err();
    load(&convert(&error, &key.serialize_der())).unwrap();
}
