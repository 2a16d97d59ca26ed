//! Connections that are protected by a secret.
//!
//! The handshake is the pattern `NKpsk0` of the Noise protocol, with X25519, ChaChaPoly and BLAKE2s. The caller proves its
//! role with the pre-shared key of that role. The other side proves that it is a server with the servers' private key. So
//! a client can neither pose as a server, nor read the connection of another client that has the same secret.
//!
//! Each connection has its own keys, which depend on random numbers that both sides delete afterwards. So an attacker who
//! gets a secret later cannot decrypt recorded connections (forward secrecy). `docs/wire-format.md` specifies the format.

use std::{
    io::{self, BufReader, IoSlice, Read, Write},
    sync::Arc,
    time::Duration,
};

use snow::{Builder, HandshakeState};

use super::{
    Channel, Outgoing, Reading, SocketWithDeadline, Stream, Writing,
    noise_records::{Decryptor, Encryptor},
    secret::{Secret, SecretList},
    secret_keys::{Key, Keys},
    set_timeouts,
};
use crate::transport::{
    Role,
    tcp::{
        deadline::Deadline,
        hello::{LENGTH, Protection, VERSION, error::HandshakeError, read_first_bytes},
        security::Codec,
        sockets::Socket,
        statistics::ConnectionRefusal,
    },
};

const NOISE: &str = "Noise_NKpsk0_25519_ChaChaPoly_BLAKE2s";
/// The size of the header before the Noise message. It contains the magic bytes, the version, the same `code` as a
/// hello, and the role of the caller.
const HEADER_LENGTH: usize = 16;
const CODE: usize = 10;
const ROLE: usize = 11;
const CONTINUE: u8 = 0;
/// The size of the read buffer for encrypted data.
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum size of the encrypted data that is collected for one write.
const MAX_UNSENT_BYTES: usize = 128 << 10;

/// A connection whose two sides have proved their roles.
pub(crate) struct NoiseChannel {
    /// The role of the other side.
    role: Role,
    socket: Socket,
    encryptor: Encryptor,
    decryptor: Decryptor,
}

impl NoiseChannel {
    /// Performs the handshake as the caller of a server.
    pub(crate) fn call(secret: &Secret, socket: Socket, deadline: Deadline) -> Result<Self, HandshakeError> {
        let (list, mut hello) = (secret.list.current(), first_bytes(CONTINUE));
        hello[ROLE] = list.own.role as u8;
        let noise = builder(&list.own.shared, &hello[..HEADER_LENGTH])?.remote_public_key(&list.own.public);
        let mut noise = noise.and_then(Builder::build_initiator).map_err(io::Error::other)?;
        noise.write_message(&[], &mut hello[HEADER_LENGTH..]).map_err(io::Error::other)?;
        let mut bounded = SocketWithDeadline { socket: &socket, deadline };
        bounded.write_all(&hello)?;
        let answer = read_first_bytes(&mut bounded, Protection::Secret)?;
        check_version(&answer)?;
        if answer[CODE] != CONTINUE {
            return Err(HandshakeError::RefusedByPeer(ConnectionRefusal::of(answer[CODE])));
        }
        noise.read_message(&answer[HEADER_LENGTH..], &mut []).map_err(|_| HandshakeError::Secret)?;
        secret.list.register(&list, &socket, list.own.public)?;
        Self::begin(noise, socket, Role::Server)
    }

    /// Performs the handshake with a caller. Its first message can be replayed, so only its hello, which is encrypted
    /// with the keys of this connection, completes the proof.
    pub(crate) fn answer(
        secret: &Secret,
        socket: Socket,
        deadline: Deadline,
    ) -> Result<Self, HandshakeError> {
        let mut bounded = SocketWithDeadline { socket: &socket, deadline };
        let (hello, list) = (read_first_bytes(&mut bounded, Protection::Secret), secret.list.current());
        match hello.and_then(|hello| respond(&list, &hello)) {
            Ok((mut noise, caller)) => {
                secret.list.register(&list, &socket, caller.public)?;
                let mut answer = first_bytes(CONTINUE);
                noise.write_message(&[], &mut answer[HEADER_LENGTH..]).map_err(io::Error::other)?;
                bounded.write_all(&answer)?;
                Self::begin(noise, socket, caller.role)
            }
            Err(error) => {
                // Tell the reason only to callers that speak this protocol.
                if let HandshakeError::Secret
                | HandshakeError::Protection { .. }
                | HandshakeError::Version(_) = error
                {
                    let _told = bounded.write_all(&first_bytes(error.refusal().code()));
                }
                Err(error)
            }
        }
    }

    fn begin(noise: HandshakeState, socket: Socket, role: Role) -> Result<Self, HandshakeError> {
        let session = Arc::new(noise.into_stateless_transport_mode().map_err(io::Error::other)?);
        Ok(Self {
            role,
            socket,
            encryptor: Encryptor::new(Arc::clone(&session)),
            decryptor: Decryptor::new(session),
        })
    }
}

/// Returns the first bytes of either side, without the Noise message.
fn first_bytes(code: u8) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[..8].copy_from_slice(&Protection::SECRET_MAGIC);
    bytes[8..CODE].copy_from_slice(&VERSION.to_be_bytes());
    bytes[CODE] = code;
    bytes
}

fn check_version(hello: &[u8; LENGTH]) -> Result<(), HandshakeError> {
    match u16::from_be_bytes([hello[8], hello[9]]) {
        VERSION => Ok(()),
        other => Err(HandshakeError::Version(other)),
    }
}

/// Checks that the caller has the role that it names, with one of the accepted secrets. Returns the caller's keys too.
fn respond(list: &SecretList, hello: &[u8; LENGTH]) -> Result<(HandshakeState, Keys), HandshakeError> {
    check_version(hello)?;
    let (header, message) = hello.split_at(HEADER_LENGTH);
    let role = *Role::ALL.get(usize::from(header[ROLE])).ok_or(HandshakeError::Secret)?;
    for (private, caller) in list.all().filter_map(|keys| keys.private().zip(keys.for_role(role))) {
        let noise = builder(&caller.shared, header)?.local_private_key(&private);
        let mut noise = noise.and_then(Builder::build_responder).map_err(io::Error::other)?;
        if noise.read_message(message, &mut []).is_ok() {
            return Ok((noise, caller));
        }
    }
    Err(HandshakeError::Secret)
}

/// Creates the handshake. The proofs fail if the two sides have not seen the same `header`.
fn builder<'a>(key: &'a Key, header: &'a [u8]) -> io::Result<Builder<'a>> {
    let parameters = NOISE.parse().map_err(io::Error::other)?;
    let builder = Builder::new(parameters).prologue(header).map_err(io::Error::other)?;
    builder.psk(0, key).map_err(io::Error::other)
}

impl Channel for NoiseChannel {
    fn before(&mut self, deadline: Deadline) -> Box<dyn Stream + '_> {
        let Self { socket, encryptor, decryptor, .. } = self;
        Box::new(NoiseWithDeadline { socket: SocketWithDeadline { socket, deadline }, encryptor, decryptor })
    }

    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)> {
        let Self { socket, encryptor, mut decryptor, .. } = *self;
        set_timeouts(&socket, idle)?;
        decryptor.trust();
        let reader = BufReader::with_capacity(BUFFER_BYTES, socket.clone());
        Ok((Box::new(NoiseReader { reader, decryptor }), Box::new(NoiseWriter { socket, encryptor })))
    }

    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>) {
        let Self { socket, encryptor, mut decryptor, .. } = *self;
        decryptor.trust();
        (socket, Box::new(NoiseCodec { encryptor, decryptor }))
    }

    fn role(&self) -> Role {
        self.role
    }
}

/// Both directions of a connection, for a thread that reads and writes the socket itself.
struct NoiseCodec {
    encryptor: Encryptor,
    decryptor: Decryptor,
}

impl Codec for NoiseCodec {
    fn open(&mut self, raw: &mut Vec<u8>, plain: &mut Vec<u8>) -> io::Result<()> {
        let taken = self.decryptor.open_whole(raw, plain)?;
        raw.drain(..taken);
        Ok(())
    }

    fn seal(&mut self, mut plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        while !plain.is_empty() {
            let sealed = self.encryptor.seal(plain)?;
            plain = &plain[sealed..];
        }
        self.encryptor.send(raw)
    }
}

/// Both directions of a connection, with a deadline.
struct NoiseWithDeadline<'a> {
    socket: SocketWithDeadline<'a>,
    encryptor: &'a mut Encryptor,
    decryptor: &'a mut Decryptor,
}

impl Read for NoiseWithDeadline<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.decryptor.read(&mut self.socket, buffer)
    }
}

impl Write for NoiseWithDeadline<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.encryptor.seal(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encryptor.send(&mut self.socket)
    }
}

/// The receiving direction, which decrypts.
struct NoiseReader {
    reader: BufReader<Socket>,
    decryptor: Decryptor,
}

impl Read for NoiseReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.decryptor.read(&mut self.reader, buffer)
    }
}

/// The sending direction, which encrypts.
struct NoiseWriter {
    socket: Socket,
    encryptor: Encryptor,
}

impl Write for NoiseWriter {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        if self.encryptor.unsent().len() >= MAX_UNSENT_BYTES {
            self.flush()?;
        }
        self.encryptor.seal(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encryptor.send(&mut self.socket)
    }
}

impl Outgoing for NoiseWriter {
    /// Encrypted data must be sent in order, so no more is accepted while older data is waiting.
    fn can_try_write(&self) -> bool {
        self.socket.can_try_write() && self.encryptor.unsent().is_empty()
    }

    fn try_write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.can_try_write() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut taken = 0;
        for slice in slices {
            let mut rest = &slice[..];
            while !rest.is_empty() {
                let sealed = self.encryptor.seal(rest)?;
                taken += sealed;
                rest = &rest[sealed..];
            }
        }
        // Encrypted data cannot be taken back. If the socket does not accept all of it, or has failed, the peer's
        // thread sends the rest or handles the error.
        if let Ok(sent) = self.socket.try_write(&[IoSlice::new(self.encryptor.unsent())]) {
            self.encryptor.record_sent(sent);
        }
        Ok(taken)
    }
}
