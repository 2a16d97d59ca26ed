//! The handshake and codec for connections secured with a shared secret.
//!
//! The handshake uses the Noise `NKpsk0` pattern with X25519, ChaChaPoly and BLAKE2s. The initiator proves
//! its role with that role's pre-shared key. The responder proves that it is a server with the servers'
//! private key. A client can therefore neither impersonate a server nor eavesdrop on another client that has
//! the same secret.
//!
//! Each connection has its own keys, derived from ephemeral keys that both sides discard afterward. An
//! attacker who later obtains a secret therefore cannot decrypt recorded traffic (forward secrecy).
//! `docs/wire-format.md` specifies the format.
//!
//! After the handshake, data is sent in records, each consisting of a length and one Noise message. The
//! record number is the nonce, so if a record is modified, dropped, replayed or reordered in transit,
//! decryption fails and the connection is closed.

use std::{
    io::{self, Write as _},
    sync::atomic::{AtomicU64, Ordering},
};

use snow::{Builder, HandshakeState, StatelessTransportState};

use super::{
    Codec,
    secret::{Secret, SecretList},
    secret_keys::{Key, Keys},
};
use crate::{
    Role,
    connect_error::{ConnectError, Corrupt},
    env::sync::Mutex,
    hello::{ACCEPTED, CODE_OFFSET, LENGTH, SECRET_MAGIC, SecurityMode, first_bytes, read_first_bytes},
    sockets::SocketWithDeadline,
    statistics::ConnectionRefusal,
};

const NOISE: &str = "Noise_NKpsk0_25519_ChaChaPoly_BLAKE2s";
/// The size of the header that precedes the Noise message in each side's handshake message. The header
/// contains the magic bytes, the protocol version, a status code (`ACCEPTED`, or the reason for refusing the
/// connection) and, in the caller's message, the caller's role.
const HEADER_LENGTH: usize = 16;
const ROLE_OFFSET: usize = 11;
/// The size of a record's length field.
const LENGTH_BYTES: usize = 2;
/// The number of bytes that encryption adds to the contents of a record.
const TAG_BYTES: usize = 16;
/// The maximum plaintext size of an outgoing record. The protocol allows more, but the receiver can decrypt
/// only complete records, so smaller records reduce latency.
const MAX_PLAIN_BYTES: usize = 32 << 10;
/// The maximum size of the first incoming record. The limit is small because, until that record is decrypted,
/// the peer could be an attacker replaying a recorded handshake.
const MAX_FIRST_RECORD_BYTES: usize = 256;

/// The codec for a connection on which both sides have proved their roles.
pub(crate) struct NoiseCodec {
    /// The peer's role.
    role: Role,
    session: StatelessTransportState,
    /// The number of the next outgoing record.
    next_sent: AtomicU64,
    incoming: Mutex<IncomingRecord>,
}

/// The record currently being received.
#[derive(Default)]
struct IncomingRecord {
    number: u64,
    /// The bytes received so far, starting with the length field.
    bytes: Vec<u8>,
}

impl NoiseCodec {
    /// Performs the handshake as the initiator.
    pub(crate) fn initiate(secret: &Secret, socket: &mut SocketWithDeadline) -> Result<Self, ConnectError> {
        let list = secret.list.current();
        let mut hello = first_bytes(SECRET_MAGIC, ACCEPTED);
        hello[ROLE_OFFSET] = list.own.role as u8;
        let noise = builder(&list.own.shared, &hello[..HEADER_LENGTH])?.remote_public_key(&list.own.public);
        let mut noise = noise.and_then(Builder::build_initiator).map_err(io::Error::other)?;
        noise.write_message(&[], &mut hello[HEADER_LENGTH..]).map_err(io::Error::other)?;
        socket.write_all(&hello)?;
        let answer = read_first_bytes(socket, SecurityMode::Secret)?;
        if answer[CODE_OFFSET] != ACCEPTED {
            return Err(ConnectError::refused_by_peer(answer[CODE_OFFSET]));
        }
        noise.read_message(&answer[HEADER_LENGTH..], &mut []).map_err(|_| wrong_secret())?;
        secret.list.register(&list, &socket.socket, list.own.public)?;
        Self::new(noise, Role::Server)
    }

    /// Performs the handshake as the responder. The caller's first message can be replayed, so the caller is
    /// not fully authenticated until it sends its hello, which is encrypted with this connection's keys.
    pub(crate) fn respond(secret: &Secret, socket: &mut SocketWithDeadline) -> Result<Self, ConnectError> {
        let hello = read_first_bytes(socket, SecurityMode::Secret);
        let list = secret.list.current();
        let (mut noise, caller) =
            hello.and_then(|hello| check_caller(&list, &hello)).inspect_err(|error| {
                if error.is_permanent() {
                    // The caller speaks this protocol, but has a different secret, security mode or version.
                    // Tell it which.
                    let _told = socket.write_all(&first_bytes(SECRET_MAGIC, error.refusal().code()));
                }
            })?;
        secret.list.register(&list, &socket.socket, caller.public)?;
        let mut answer = first_bytes(SECRET_MAGIC, ACCEPTED);
        noise.write_message(&[], &mut answer[HEADER_LENGTH..]).map_err(io::Error::other)?;
        socket.write_all(&answer)?;
        Self::new(noise, caller.role)
    }

    fn new(noise: HandshakeState, role: Role) -> Result<Self, ConnectError> {
        let session = noise.into_stateless_transport_mode().map_err(io::Error::other)?;
        Ok(Self { role, session, next_sent: AtomicU64::new(0), incoming: Mutex::default() })
    }
}

/// Verifies the caller's claimed role against each accepted secret. Returns the handshake state and the
/// caller's keys.
fn check_caller(list: &SecretList, hello: &[u8; LENGTH]) -> Result<(HandshakeState, Keys), ConnectError> {
    let (header, message) = hello.split_at(HEADER_LENGTH);
    let role = *Role::ALL.get(usize::from(header[ROLE_OFFSET])).ok_or_else(wrong_secret)?;
    for (private, caller) in list.all().filter_map(|keys| keys.private().zip(keys.for_role(role))) {
        let noise = builder(&caller.shared, header)?.local_private_key(&private);
        let mut noise = noise.and_then(Builder::build_responder).map_err(io::Error::other)?;
        if noise.read_message(message, &mut []).is_ok() {
            return Ok((noise, caller));
        }
    }
    Err(wrong_secret())
}

fn wrong_secret() -> ConnectError {
    ConnectionRefusal::Secret.error(
        "the peer does not know this node's secret; use the same secret on all servers, and derive admin \
         and client secrets from it",
    )
}

/// Creates the handshake builder. Authentication fails unless both sides saw the same `header`.
fn builder<'a>(key: &'a Key, header: &'a [u8]) -> io::Result<Builder<'a>> {
    let parameters = NOISE.parse().map_err(io::Error::other)?;
    let builder = Builder::new(parameters).prologue(header).map_err(io::Error::other)?;
    builder.psk(0, key).map_err(io::Error::other)
}

impl Codec for NoiseCodec {
    fn open(&self, mut raw: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        let mut record = self.incoming.lock();
        while !raw.is_empty() {
            let (piece, rest) = raw.split_at(record.missing_bytes()?.min(raw.len()));
            record.bytes.extend_from_slice(piece);
            raw = rest;
            if record.missing_bytes()? == 0 {
                let sealed = &record.bytes[LENGTH_BYTES..];
                let start = plain.len();
                // Leave room for the tag, because `ring` otherwise decrypts in a temporary buffer.
                plain.resize(start + sealed.len(), 0);
                if self.session.read_message(record.number, sealed, &mut plain[start..]).is_err() {
                    // Data that could not be decrypted must never be returned.
                    plain.truncate(start);
                    return Err(Corrupt.into());
                }
                plain.truncate(plain.len() - TAG_BYTES);
                record.number += 1;
                record.bytes.clear();
            }
        }
        Ok(())
    }

    fn seal(&self, plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        for contents in plain.chunks(MAX_PLAIN_BYTES) {
            let length = u16::try_from(contents.len() + TAG_BYTES).map_err(io::Error::other)?;
            raw.extend_from_slice(&length.to_be_bytes());
            let start = raw.len();
            let number = self.next_sent.fetch_add(1, Ordering::Relaxed);
            raw.resize(start + usize::from(length), 0);
            self.session.write_message(number, contents, &mut raw[start..]).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn has_incomplete_record(&self) -> bool {
        !self.incoming.lock().bytes.is_empty()
    }

    fn role(&self) -> Role {
        self.role
    }
}

impl IncomingRecord {
    /// Returns the number of bytes needed to complete the length field or, once that is known, the record.
    fn missing_bytes(&self) -> io::Result<usize> {
        let Some(length) = self.bytes.first_chunk() else { return Ok(LENGTH_BYTES - self.bytes.len()) };
        let length = usize::from(u16::from_be_bytes(*length));
        // Nodes never send an empty record.
        if length <= TAG_BYTES || (self.number == 0 && length > MAX_FIRST_RECORD_BYTES) {
            return Err(Corrupt.into());
        }
        Ok(LENGTH_BYTES + length - self.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use snow::resolvers::DefaultResolver;

    use super::*;

    /// The size of a record with a four-byte payload.
    const RECORD_BYTES: usize = LENGTH_BYTES + 4 + TAG_BYTES;

    /// Returns the codecs for the two ends of a connection. The first encrypts in pure Rust, and the second with
    /// `ring` if that feature is enabled.
    fn codecs() -> [NoiseCodec; 2] {
        let parameters = || "Noise_NN_25519_ChaChaPoly_BLAKE2s".parse().unwrap();
        let mut one =
            Builder::with_resolver(parameters(), Box::new(DefaultResolver)).build_initiator().unwrap();
        let mut other = Builder::new(parameters()).build_responder().unwrap();
        let mut message = [0; 48];
        let length = one.write_message(&[], &mut message).unwrap();
        other.read_message(&message[..length], &mut []).unwrap();
        let length = other.write_message(&[], &mut message).unwrap();
        one.read_message(&message[..length], &mut []).unwrap();
        [one, other].map(|noise| NoiseCodec::new(noise, Role::Server).unwrap())
    }

    /// Encrypts `contents` into records, and returns them with the receiver's codec.
    fn records(contents: &[&[u8]]) -> (Vec<u8>, NoiseCodec) {
        let [sender, receiver] = codecs();
        let mut sealed = Vec::new();
        contents.iter().for_each(|plain| sender.seal(plain, &mut sealed).unwrap());
        (sealed, receiver)
    }

    #[test]
    fn encrypted_data_round_trips_for_any_chunk_size() {
        // The period is a prime number, so that no two pieces are equal.
        let plain: Vec<u8> = (0..=250).cycle().take(100_000).collect();
        for at_once in [1, 7, 100, MAX_PLAIN_BYTES, 1 << 20] {
            let (sealed, receiver) = records(&[&plain[..LENGTH], &plain[LENGTH..]]);
            let mut opened = Vec::new();
            sealed.chunks(at_once).for_each(|piece| receiver.open(piece, &mut opened).unwrap());
            assert!(opened == plain, "{at_once} bytes at a time");
        }
    }

    #[test]
    fn ring_and_pure_rust_interoperate() {
        let [pure, ring] = codecs();
        for (sender, receiver) in [(&pure, &ring), (&ring, &pure)] {
            for length in [1, 63, 64, 65, 1_000, 40_000] {
                let plain: Vec<u8> = (0..=250).cycle().take(length).collect();
                let mut sealed = Vec::new();
                sender.seal(&plain, &mut sealed).unwrap();
                let mut opened = Vec::new();
                receiver.open(&sealed, &mut opened).unwrap();
                assert!(opened == plain, "{length} bytes");
            }
        }
    }

    #[test]
    fn record_is_decrypted_only_when_it_is_complete() {
        let ((sealed, receiver), mut opened) = (records(&[b"one ", b"two "]), Vec::new());
        for (arrived, byte) in (1_usize..).zip(sealed) {
            receiver.open(&[byte], &mut opened).unwrap();
            assert_eq!(opened, b"one two "[..arrived / RECORD_BYTES * 4]);
            assert_eq!(receiver.has_incomplete_record(), !arrived.is_multiple_of(RECORD_BYTES));
        }
    }

    #[test]
    fn tampered_record_is_an_error_and_yields_no_plaintext() {
        for at in 0..3 * RECORD_BYTES {
            let ((mut sealed, receiver), mut opened) = (records(&[b"one ", b"two ", b"six "]), Vec::new());
            sealed[at] ^= 1;
            // If the flip increased the length field, the receiver detects it only when more bytes arrive.
            sealed.extend([0; 256]);
            assert!(receiver.open(&sealed, &mut opened).is_err(), "byte {at}");
            assert_eq!(opened, b"one two six "[..at / RECORD_BYTES * 4], "byte {at}");
        }
    }

    #[test]
    fn dropped_replayed_or_reordered_records_are_rejected() {
        for order in [&[1_usize][..], &[0, 0], &[1, 0]] {
            let (sealed, receiver) = records(&[b"one ", b"two "]);
            let moved: Vec<u8> =
                order.iter().flat_map(|at| &sealed[at * RECORD_BYTES..][..RECORD_BYTES]).copied().collect();
            assert!(receiver.open(&moved, &mut Vec::new()).is_err(), "{order:?}");
        }
    }

    #[test]
    fn oversized_first_record_is_rejected_early() {
        let (sealed, receiver) = records(&[&[0; MAX_FIRST_RECORD_BYTES]]);
        assert!(receiver.open(&sealed[..LENGTH_BYTES], &mut Vec::new()).is_err());
    }
}
