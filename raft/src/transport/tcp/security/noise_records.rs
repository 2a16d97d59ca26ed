//! Encrypts connections with a shared secret. The data is sent in records, which consist of a length and one message of
//! the Noise protocol.
//!
//! The number of a record is part of its encryption. So if a record is changed, left out, repeated or reordered on the
//! way, decrypting it fails, and the connection is closed.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use crate::transport::tcp::hello::error::DecryptError;
use snow::StatelessTransportState;

/// The size of a record's length field.
const LENGTH_BYTES: usize = 2;
/// The number of bytes that encryption adds to the contents of a record.
const TAG_BYTES: usize = 16;
/// The maximum size of a record's contents. The protocol allows more, but the receiver can only decrypt complete
/// records, so smaller ones arrive sooner.
const MAX_PLAIN_BYTES: usize = 32 << 10;

/// Encrypts one direction of a connection, and keeps the encrypted data until it is sent.
pub(crate) struct Encryptor {
    session: Arc<StatelessTransportState>,
    /// The number that the next record gets.
    number: u64,
    /// The encrypted data. The buffer is reused, to avoid allocations for small records.
    sealed: Vec<u8>,
    sent: usize,
}

impl Encryptor {
    pub(crate) const fn new(session: Arc<StatelessTransportState>) -> Self {
        Self { session, number: 0, sealed: Vec::new(), sent: 0 }
    }

    /// Encrypts as much of `plain` as fits into one record. Returns the number of bytes.
    pub(crate) fn seal(&mut self, plain: &[u8]) -> io::Result<usize> {
        let plain = plain.get(..MAX_PLAIN_BYTES).unwrap_or(plain);
        if plain.is_empty() {
            return Ok(0);
        }
        let bytes = plain.len() + TAG_BYTES;
        let length = u16::try_from(bytes).map_err(io::Error::other)?;
        self.sealed.extend_from_slice(&length.to_be_bytes());
        let start = self.sealed.len();
        self.sealed.resize(start + bytes, 0);
        let sealed = self.session.write_message(self.number, plain, &mut self.sealed[start..]);
        sealed.map_err(io::Error::other)?;
        self.number += 1;
        Ok(plain.len())
    }

    /// Returns the encrypted data that is not sent yet.
    pub(crate) fn unsent(&self) -> &[u8] {
        &self.sealed[self.sent..]
    }

    /// Records that `bytes` of the [`unsent`](Self::unsent) data were sent.
    pub(crate) fn record_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent == self.sealed.len() {
            self.sealed.clear();
            self.sent = 0;
        }
    }

    /// Sends all encrypted data.
    pub(crate) fn send(&mut self, writer: &mut impl Write) -> io::Result<()> {
        while !self.unsent().is_empty() {
            match writer.write(self.unsent()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => self.record_sent(sent),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Decrypts the other direction of a connection.
pub(crate) struct Decryptor {
    session: Arc<StatelessTransportState>,
    /// The number that the next record gets.
    number: u64,
    /// The maximum size of a record that is accepted.
    max_bytes: usize,
    /// The encrypted record. This buffer and `plain` are reused to avoid allocations.
    record: Vec<u8>,
    /// The decrypted contents of a record. The bytes from `given` on were not returned to the caller yet.
    plain: Vec<u8>,
    given: usize,
}

impl Decryptor {
    /// Creates a decryptor that accepts only small records. Until the other side has proved that it knows the secret, it
    /// could be replaying recorded data.
    pub(crate) const fn new(session: Arc<StatelessTransportState>) -> Self {
        Self { session, number: 0, max_bytes: 256, record: Vec::new(), plain: Vec::new(), given: 0 }
    }

    /// Accepts records of any size from now on.
    pub(crate) const fn trust(&mut self) {
        self.max_bytes = u16::MAX as usize;
    }

    /// Returns the rest of the last record, or the contents of the next one. Reads from `reader` only up to the end of
    /// the record.
    pub(crate) fn read(&mut self, reader: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
        if self.given == self.plain.len() {
            let bytes = self.receive(reader)?;
            let record = &self.record[..bytes];
            let length = bytes - TAG_BYTES;
            let has_room = length <= buffer.len();
            if !has_room {
                self.plain.resize(length, 0);
                self.given = 0;
            }
            let output = if has_room { &mut buffer[..length] } else { &mut self.plain[..] };
            if self.session.read_message(self.number, record, output).is_err() {
                // Discard the contents, because data that could not be decrypted must never be returned.
                self.plain.clear();
                self.given = 0;
                return Err(DecryptError.into());
            }
            self.number += 1;
            if has_room {
                return Ok(length);
            }
        }
        let rest = &self.plain[self.given..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        self.given += count;
        Ok(count)
    }

    /// Decrypts all complete records in `raw`, and appends their contents to `plain`. Returns the number of bytes of
    /// `raw` that were used.
    pub(crate) fn open_whole(&mut self, raw: &[u8], plain: &mut Vec<u8>) -> io::Result<usize> {
        plain.extend_from_slice(&self.plain[self.given..]);
        self.given = self.plain.len();
        let mut rest = raw;
        while let [high, low, record @ ..] = rest {
            let bytes = usize::from(u16::from_be_bytes([*high, *low]));
            if record.len() < bytes {
                break;
            }
            let start = plain.len();
            plain.resize(start + bytes, 0);
            let length = self.read(&mut rest, &mut plain[start..])?;
            plain.truncate(start + length);
        }
        Ok(raw.len() - rest.len())
    }

    /// Reads a record, and returns its size.
    fn receive(&mut self, reader: &mut impl Read) -> io::Result<usize> {
        let mut length = [0; LENGTH_BYTES];
        reader.read_exact(&mut length)?;
        let bytes = usize::from(u16::from_be_bytes(length));
        // An empty record would look like the end of the connection. Nodes never send one.
        if bytes <= TAG_BYTES || bytes > self.max_bytes {
            return Err(DecryptError.into());
        }
        if self.record.len() < bytes {
            self.record.resize(bytes, 0);
        }
        reader.read_exact(&mut self.record[..bytes])?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both sides of a connection.
    struct Sides(Arc<StatelessTransportState>, Arc<StatelessTransportState>);

    impl Sides {
        fn new() -> Self {
            let builder = || snow::Builder::new("Noise_NN_25519_ChaChaPoly_BLAKE2s".parse().unwrap());
            let mut one = builder().build_initiator().unwrap();
            let mut other = builder().build_responder().unwrap();
            let mut message = [0; 48];
            let length = one.write_message(&[], &mut message).unwrap();
            other.read_message(&message[..length], &mut []).unwrap();
            let length = other.write_message(&[], &mut message).unwrap();
            one.read_message(&message[..length], &mut []).unwrap();
            let session = |state: snow::HandshakeState| state.into_stateless_transport_mode().unwrap();
            Self(Arc::new(session(one)), Arc::new(session(other)))
        }

        /// Returns both ends of one direction.
        fn direction(&self) -> (Encryptor, Decryptor) {
            let mut decryptor = Decryptor::new(Arc::clone(&self.1));
            decryptor.trust();
            (Encryptor::new(Arc::clone(&self.0)), decryptor)
        }

        /// Returns three records, and a decryptor for them.
        fn records(&self) -> (Vec<u8>, Decryptor) {
            let (mut encryptor, decryptor) = self.direction();
            for plain in ["one ", "two ", "three"] {
                encryptor.seal(plain.as_bytes()).unwrap();
            }
            (encryptor.unsent().to_vec(), decryptor)
        }
    }

    fn seal_all(encryptor: &mut Encryptor, mut plain: &[u8]) {
        while !plain.is_empty() {
            let sealed = encryptor.seal(plain).unwrap();
            plain = &plain[sealed..];
        }
    }

    #[test]
    fn what_is_sealed_comes_out_the_same_however_it_is_cut() {
        // The period is a prime number, so that no two pieces are equal.
        let plain: Vec<u8> = (0..=250).cycle().take(100_000).collect();
        let sides = Sides::new();
        for at_once in [1, 7, 100, MAX_PLAIN_BYTES, 1 << 20] {
            let (mut encryptor, mut decryptor) = sides.direction();
            seal_all(&mut encryptor, &plain);
            let (mut rest, mut came, mut buffer) = (encryptor.unsent(), Vec::new(), vec![0; at_once]);
            while came.len() < plain.len() {
                let count = decryptor.read(&mut rest, &mut buffer).unwrap();
                came.extend_from_slice(&buffer[..count]);
            }
            assert!(came == plain && rest.is_empty(), "{at_once} bytes at a time");
        }
    }

    #[test]
    fn records_that_come_in_pieces_are_opened_when_they_are_whole() {
        let sides = Sides::new();
        for at_once in [1, 5, 23, 100] {
            let (sealed, mut decryptor) = sides.records();
            let (mut raw, mut plain) = (Vec::new(), Vec::new());
            for piece in sealed.chunks(at_once) {
                raw.extend_from_slice(piece);
                let taken = decryptor.open_whole(&raw, &mut plain).unwrap();
                raw.drain(..taken);
                assert!(raw.len() < LENGTH_BYTES + 5 + TAG_BYTES, "a whole record was left");
            }
            assert_eq!(plain, b"one two three", "{at_once} bytes at a time");
        }
    }

    #[test]
    fn a_byte_that_was_changed_ends_the_connection_and_nothing_of_its_record_is_given() {
        let sides = Sides::new();
        let length = sides.records().0.len();
        for at in 0..length {
            for buffer in [&mut [0; 100][..], &mut [0; 3][..]] {
                let (mut sealed, mut decryptor) = sides.records();
                sealed[at] ^= 1;
                let mut rest = &sealed[..];
                let mut came = Vec::new();
                while let Ok(count @ 1..) = decryptor.read(&mut rest, buffer) {
                    came.extend_from_slice(&buffer[..count]);
                }
                assert!(b"one two three".starts_with(&came) && came.len() < 13, "byte {at}: {came:?}");
            }
        }
    }

    #[test]
    fn records_that_were_left_out_repeated_or_moved_are_refused() {
        let sides = Sides::new();
        let record = |number: usize| number * (LENGTH_BYTES + 4 + TAG_BYTES);
        for order in [&[1][..], &[0, 0], &[1, 0]] {
            let (sealed, mut decryptor) = sides.records();
            let moved: Vec<u8> =
                order.iter().flat_map(|at| &sealed[record(*at)..record(at + 1)]).copied().collect();
            let (mut rest, mut buffer) = (&moved[..], [0; 100]);
            let read = order.iter().map(|_| decryptor.read(&mut rest, &mut buffer));
            assert!(read.filter(Result::is_err).count() > 0, "{order:?}");
        }
    }
}
