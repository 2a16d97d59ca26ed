//! Tests attackers that hold a client or admin credential and implement `docs/wire-format.md` themselves.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use quorate::tcp::SecretError;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

use super::*;
use crate::support::endpoints::Hello;

/// The reasons for a refusal.
const WRONG_SECRET: u8 = 13;
const WRONG_ROLE: u8 = 18;

/// The purposes of the connections between nodes: messages and snapshots.
const OF_NODES: [u8; 2] = [1, 3];

/// Returns the hello of node 2 to node 1.
fn hello(purpose: u8, cluster: u64) -> Vec<u8> {
    Hello { word: purpose, cluster, incarnation: 7, life: 7, ..Hello::GOOD }.to_bytes()
}

/// Returns the pre-shared key and the servers' public key in the secret of an admin or a client.
fn keys_of(role: Role) -> [[u8; 32]; 2] {
    let line = secret().derive(role).unwrap().expose();
    let digits = line.split('-').nth(3).unwrap();
    [0, 64].map(|key| std::array::from_fn(|at| u8::from_str_radix(&digits[key + 2 * at..][..2], 16).unwrap()))
}

fn noise<'a>(header: &'a [u8], shared: &'a [u8; 32]) -> snow::Builder<'a> {
    let builder = snow::Builder::new("Noise_NKpsk0_25519_ChaChaPoly_BLAKE2s".parse().unwrap());
    builder.prologue(header).unwrap().psk(0, shared).unwrap()
}

/// Sends a hello with the secret of `role`, but names the role `claimed`. Returns the code in the server's answer.
fn greet_with_secret(address: &str, role: Role, claimed: Role, hello: &[u8]) -> u8 {
    let ([shared, public], mut connection) = (keys_of(role), TcpStream::connect(address).unwrap());
    let (header, mut buffer) = ([&b"quorate+\0\x01\0"[..], &[claimed as u8, 0, 0, 0, 0]].concat(), [0; 82]);
    let mut noise = noise(&header, &shared).remote_public_key(&public).unwrap().build_initiator().unwrap();
    noise.write_message(&[], &mut buffer).unwrap();
    connection.write_all(&[&header, &buffer[..48]].concat()).unwrap();
    connection.read_exact(&mut buffer[..64]).unwrap();
    if buffer[10] != 0 {
        return buffer[10];
    }
    noise.read_message(&buffer[16..64], &mut []).unwrap();
    let (mut noise, mut answer) = (noise.into_transport_mode().unwrap(), [0; 80]);
    noise.write_message(hello, &mut buffer).unwrap();
    connection.write_all(&[&[0, 80], &buffer[..80]].concat()).unwrap();
    connection.read_exact(&mut buffer).unwrap();
    noise.read_message(&buffer[2..], &mut answer).unwrap();
    answer[10]
}

fn greet_with_certificate(address: &str, authority: &Authority, role: Role, hello: &[u8]) -> u8 {
    let ([certificate, key], mut roots) = (authority.issue(role, 3000), rustls::RootCertStore::empty());
    let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    roots.add(parse(&authority.certificate)).unwrap();
    #[expect(deprecated, reason = "the servers use ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = builder.unwrap().with_root_certificates(roots).with_client_auth_cert(
        vec![parse(&certificate)],
        PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
    );
    let tls = rustls::ClientConnection::new(Arc::new(config.unwrap()), Tls::SERVER.try_into().unwrap());
    let mut connection = rustls::StreamOwned::new(tls.unwrap(), TcpStream::connect(address).unwrap());
    let mut answer = [0; 64];
    connection.write_all(hello).unwrap();
    connection.read_exact(&mut answer).unwrap();
    answer[10]
}

#[test]
fn derived_secret_cannot_escalate_or_connect_as_peer() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
    let cluster = start(server(data.path(), &address, derived(&secret(), Role::Server)));
    let greet = |role, claimed, purpose| {
        greet_with_secret(&address, role, claimed, &hello(purpose, cluster.cluster_id()))
    };
    for role in [Role::Client, Role::Admin] {
        for claimed in Role::ALL {
            assert_eq!(greet(role, claimed, 4), if claimed == role { 0 } else { WRONG_SECRET });
        }
        assert_eq!(OF_NODES.map(|purpose| greet(role, role, purpose)), [WRONG_ROLE; 2]);
    }
}

/// A client must not be able to send Raft messages, or to pose as a server to other clients.
#[test]
fn peer_connection_requires_server_certificate() {
    let (data, [address], authority) = (tempfile::tempdir().unwrap(), real_addresses(), Authority::new("a"));
    let cluster = start(server(data.path(), &address, authority.credential(Role::Server)));
    for (role, code) in [(Role::Client, WRONG_ROLE), (Role::Admin, WRONG_ROLE), (Role::Server, 0)] {
        let greet = |purpose| {
            greet_with_certificate(&address, &authority, role, &hello(purpose, cluster.cluster_id()))
        };
        assert_eq!(OF_NODES.map(greet), [code; 2], "{role:?}");
    }
}

/// A new server that is called by a node assumes that it has lost its data, and refuses to create a cluster.
#[test]
fn client_cannot_block_bootstrap() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<2>());
    let start = |address: &String| {
        let builder =
            server(&data.path().join(directory_name(address)), address, derived(&secret(), Role::Server));
        builder.cluster(&addresses).start(Words::default()).unwrap()
    };
    thread::scope(|scope| {
        let first = scope.spawn(|| start(&addresses[0]));
        wait_until("it listens", || TcpStream::connect(&addresses[0]).is_ok());
        let code = greet_with_secret(&addresses[0], Role::Client, Role::Client, &hello(1, 99));
        assert_eq!(start(&addresses[1]).cluster_id(), first.join().unwrap().cluster_id());
        assert_eq!(code, WRONG_ROLE);
    });
}

#[test]
fn client_cannot_impersonate_server() {
    with_each_protection(|credential| {
        for role in [Role::Client, Role::Admin] {
            let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
            let error = server(data.path(), &address, credential(role)).start(Words::default()).unwrap_err();
            let error = error.to_string();
            assert!(error.contains("needs the cluster's secret") || error.contains(Tls::SERVER), "{error}");
        }
    });
    let (listener, keys) = (TcpListener::bind("127.0.0.1:0").unwrap(), keys_of(Role::Client));
    let address = listener.local_addr().unwrap().to_string();
    let victim = thread::spawn(move || connect(&address, derived(&secret(), Role::Client)).err());
    let (mut connection, mut first) = (listener.accept().unwrap().0, [0; 64]);
    connection.read_exact(&mut first).unwrap();
    for private in &keys {
        let noise = noise(&first[..16], &keys[0]).local_private_key(private).unwrap().build_responder();
        assert!(noise.unwrap().read_message(&first[16..], &mut []).is_err(), "it can follow the handshake");
    }
    connection.write_all(&first).unwrap();
    assert!(victim.join().unwrap().unwrap().to_string().contains("secret"));
    assert_eq!(connection.read(&mut first).unwrap(), 0, "the client sends nothing more");
}

/// The expected lines were computed from the description in `docs/wire-format.md`, with Python's `hmac`.
#[test]
fn secrets_are_derived_as_documented_and_only_downwards() {
    let lines = [
        "quorate-client-1-13313e8c9881106d0cd00d3dbf1f1461b2a0314f57b46775e1f4a24494b81e18\
         f09d52404bf4313e917e39594f8b4eb2a7f86957535a5268545f41e6948c3f64-b8beb938\n",
        "quorate-admin-1-be4f1fef8c7a884ce5e79976470b99e07f2db231fd9df1b356d70015ee2479a0\
         f09d52404bf4313e917e39594f8b4eb2a7f86957535a5268545f41e6948c3f64-0a30d054\n",
        "quorate-server-1-32b02538a2fb6b7aa4994518c80ea3744303f3d3ff0ed64a1f4c1c291d66bf06-3144cf09\n",
    ];
    for (from, line) in Role::ALL.into_iter().zip(lines) {
        assert_eq!(secret().derive(from).unwrap().expose(), line);
        for (to, expected) in Role::ALL.into_iter().zip(lines) {
            let derived = Secret::from_bytes(line).unwrap().derive(to).ok().map(|secret| secret.expose());
            assert_eq!(derived.as_deref(), (to <= from).then_some(expected));
        }
    }
    let renamed = lines[0].replace("client", "admin");
    for corrupt in [&lines[2][..60], &lines[0].replacen('0', "1", 1), &renamed, &lines.concat()] {
        assert!(matches!(Secret::from_bytes(corrupt), Err(SecretError::Corrupt { .. })), "{corrupt}");
    }
    assert_ne!(Secret::generate().unwrap().expose(), Secret::generate().unwrap().expose());
}
