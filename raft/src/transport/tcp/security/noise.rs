//! Connections that are protected by a shared secret.
//!
//! Both sides prove that they know the secret with the Noise protocol: the pattern `NNpsk0`, with X25519, ChaChaPoly
//! and BLAKE2s. Each connection has its own keys, which depend on random numbers that both sides delete afterwards. So
//! an attacker who gets the secret later cannot decrypt recorded connections (forward secrecy). `docs/wire-format.md`
//! specifies the format.

use std::{
    io::{self, BufReader, IoSlice, Read, Write},
    sync::Arc,
    time::Duration,
};

use snow::{Builder, HandshakeState};

use super::{
    Bounded, Channel, Conversation, Outgoing, Reading, Writing, limit_waits,
    noise_records::{Opener, Sealer},
    secret::{Key, Secret},
};
use crate::transport::tcp::{
    deadline::Deadline,
    hello::{LENGTH, Protection, VERSION, error::HandshakeError, identity::Identity, read_first_bytes},
    security::Codec,
    sockets::Socket,
    statistics::ConnectionRefusal,
};

const NOISE: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
/// The size of the header before the Noise message. It contains the magic bytes, the version, and the same `word` as a
/// greeting.
const HEADER_LENGTH: usize = 16;
const WORD: usize = 10;
const GO_ON: u8 = 0;
/// The size of the read buffer for encrypted data.
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum size of the encrypted data that is collected for one write.
const MAX_UNSENT_BYTES: usize = 128 << 10;

/// A connection whose two sides have proved that they know the secret.
pub(crate) struct Secured {
    socket: Socket,
    sealer: Sealer,
    opener: Opener,
}

impl Secured {
    /// Performs the handshake as the caller: each side proves to the other that it knows the secret.
    pub(crate) fn call(secret: &Secret, socket: Socket, deadline: Deadline) -> Result<Self, HandshakeError> {
        let mut hello = first_bytes(GO_ON);
        let noise = builder(secret.own(), &hello[..HEADER_LENGTH])?;
        let mut noise = noise.build_initiator().map_err(io::Error::other)?;
        noise.write_message(&[], &mut hello[HEADER_LENGTH..]).map_err(io::Error::other)?;
        let mut bounded = Bounded { socket: &socket, deadline };
        bounded.write_all(&hello)?;
        let answer = read_first_bytes(&mut bounded, Protection::Secret)?;
        check_version(&answer)?;
        if answer[WORD] != GO_ON {
            return Err(HandshakeError::RefusedByPeer(ConnectionRefusal::of(answer[WORD])));
        }
        noise.read_message(&answer[HEADER_LENGTH..], &mut []).map_err(|_| HandshakeError::Secret)?;
        Self::begin(noise, socket)
    }

    /// Performs the handshake with a caller: each side proves to the other that it knows the secret.
    pub(crate) fn answer(
        secret: &Secret,
        socket: Socket,
        deadline: Deadline,
    ) -> Result<Self, HandshakeError> {
        let mut bounded = Bounded { socket: &socket, deadline };
        let met = read_first_bytes(&mut bounded, Protection::Secret).and_then(|hello| meet(secret, &hello));
        match met {
            Ok(mut noise) => {
                let mut answer = first_bytes(GO_ON);
                noise.write_message(&[], &mut answer[HEADER_LENGTH..]).map_err(io::Error::other)?;
                bounded.write_all(&answer)?;
                Self::begin(noise, socket)
            }
            Err(error) => {
                // Tell the reason only to callers that speak this protocol.
                if let HandshakeError::Secret
                | HandshakeError::Protection { .. }
                | HandshakeError::Version(_) = error
                {
                    let _told = bounded.write_all(&first_bytes(error.refusal().word()));
                }
                Err(error)
            }
        }
    }

    fn begin(noise: HandshakeState, socket: Socket) -> Result<Self, HandshakeError> {
        let session = Arc::new(noise.into_stateless_transport_mode().map_err(io::Error::other)?);
        Ok(Self { socket, sealer: Sealer::new(Arc::clone(&session)), opener: Opener::new(session) })
    }
}

/// Returns the first bytes of either side, without the Noise message.
fn first_bytes(word: u8) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[..8].copy_from_slice(&Protection::SECRET_MAGIC);
    bytes[8..WORD].copy_from_slice(&VERSION.to_be_bytes());
    bytes[WORD] = word;
    bytes
}

fn check_version(hello: &[u8; LENGTH]) -> Result<(), HandshakeError> {
    match u16::from_be_bytes([hello[8], hello[9]]) {
        VERSION => Ok(()),
        other => Err(HandshakeError::Version(other)),
    }
}

/// Checks that the caller knows one of the accepted secrets.
fn meet(secret: &Secret, hello: &[u8; LENGTH]) -> Result<HandshakeState, HandshakeError> {
    check_version(hello)?;
    let (header, message) = hello.split_at(HEADER_LENGTH);
    for key in secret.accepted() {
        let mut noise = builder(key, header)?.build_responder().map_err(io::Error::other)?;
        if noise.read_message(message, &mut []).is_ok() {
            return Ok(noise);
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

impl Channel for Secured {
    fn before(&mut self, deadline: Deadline) -> Box<dyn Conversation + '_> {
        let Self { socket, sealer, opener } = self;
        Box::new(SecuredBounded { socket: Bounded { socket, deadline }, sealer, opener })
    }

    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)> {
        let Self { socket, sealer, mut opener } = *self;
        limit_waits(&socket, idle)?;
        opener.trust();
        let reader = BufReader::with_capacity(BUFFER_BYTES, socket.clone());
        Ok((Box::new(SecuredReading { reader, opener }), Box::new(SecuredWriting { socket, sealer })))
    }

    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>) {
        let Self { socket, sealer, mut opener } = *self;
        opener.trust();
        (socket, Box::new(SecuredCodec { sealer, opener }))
    }

    /// Every process that knows the secret is trusted, whichever node it claims to be.
    fn proves(&self, _claimed: &Identity) -> bool {
        true
    }
}

/// Both directions of a connection, for a thread that reads and writes the socket itself.
struct SecuredCodec {
    sealer: Sealer,
    opener: Opener,
}

impl Codec for SecuredCodec {
    fn open(&mut self, raw: &mut Vec<u8>, plain: &mut Vec<u8>) -> io::Result<()> {
        let taken = self.opener.open_whole(raw, plain)?;
        raw.drain(..taken);
        Ok(())
    }

    fn seal(&mut self, mut plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        while !plain.is_empty() {
            let sealed = self.sealer.seal(plain)?;
            plain = &plain[sealed..];
        }
        let sealed = self.sealer.unsent();
        raw.extend_from_slice(sealed);
        let length = sealed.len();
        self.sealer.note_sent(length);
        Ok(())
    }
}

/// Both directions of a connection, with a deadline.
struct SecuredBounded<'a> {
    socket: Bounded<'a>,
    sealer: &'a mut Sealer,
    opener: &'a mut Opener,
}

impl Read for SecuredBounded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.opener.read(&mut self.socket, buffer)
    }
}

impl Write for SecuredBounded<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.sealer.seal(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sealer.send(&mut self.socket)
    }
}

/// The receiving direction, which decrypts.
struct SecuredReading {
    reader: BufReader<Socket>,
    opener: Opener,
}

impl Read for SecuredReading {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.opener.read(&mut self.reader, buffer)
    }
}

/// The sending direction, which encrypts.
struct SecuredWriting {
    socket: Socket,
    sealer: Sealer,
}

impl Write for SecuredWriting {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        if self.sealer.unsent().len() >= MAX_UNSENT_BYTES {
            self.flush()?;
        }
        self.sealer.seal(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sealer.send(&mut self.socket)
    }
}

impl Outgoing for SecuredWriting {
    /// Encrypted data must be sent in order, so no more is accepted while older data is waiting.
    fn takes_at_once(&self) -> bool {
        self.socket.takes_at_once() && self.sealer.unsent().is_empty()
    }

    fn write_at_once(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.takes_at_once() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut taken = 0;
        for slice in slices {
            let mut rest = &slice[..];
            while !rest.is_empty() {
                let sealed = self.sealer.seal(rest)?;
                taken += sealed;
                rest = &rest[sealed..];
            }
        }
        // Encrypted data cannot be taken back. If the socket does not accept all of it, or has failed, the peer's
        // thread sends the rest or handles the error.
        if let Ok(sent) = self.socket.write_at_once(&[IoSlice::new(self.sealer.unsent())]) {
            self.sealer.note_sent(sent);
        }
        Ok(taken)
    }
}
