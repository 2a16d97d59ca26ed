//! The hello, which is the first message in each direction of a connection.
//!
//! `docs/wire-format.md` specifies the format. All hellos have the same length, so no memory is allocated for an
//! unknown caller.

pub(crate) mod error;
pub(crate) mod identity;

use std::{
    fmt,
    io::{self, Read},
};

use crate::consensus::NodeId;
use error::HandshakeError;
use identity::Identity;

/// The size of a hello.
pub(super) const LENGTH: usize = 64;
/// The version of the protocol.
pub(super) const VERSION: u16 = 1;

const MAGIC: [u8; 8] = *b"quorate\n";

/// The first message of either side. It names the sender, and the node that the sender expects to talk to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Hello {
    pub(super) version: u16,
    /// In the caller's hello, its [`Purpose`]. In the answer, 0 to accept the connection, or else the reason for
    /// refusing it.
    pub(super) code: u8,
    pub(super) own: Identity,
    pub(super) other: NodeId,
    /// The maximum size of a message that the sender of the hello accepts.
    pub(super) max_message_bytes: u32,
    /// How long the sender waits for data before it considers the connection broken, in milliseconds.
    pub(super) idle_millis: u32,
    /// A random number that the sender's transport chose when it was started. It tells two processes with the same data
    /// apart.
    pub(super) boot_id: u64,
}

/// How a connection is protected. Its first bytes show this.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protection {
    /// The hello is not encrypted.
    None,
    /// Both sides first prove that they know the secret.
    Secret,
    /// The connection uses TLS.
    Tls,
}

impl Protection {
    /// The first bytes of a node that uses a secret.
    pub(super) const SECRET_MAGIC: [u8; 8] = *b"quorate+";

    /// Returns the protection that the first bytes of a connection show, or `None` if they are not from a node.
    pub(super) fn of(first: &[u8]) -> Option<Self> {
        match first {
            _ if first.starts_with(&MAGIC) => Some(Self::None),
            _ if first.starts_with(&Self::SECRET_MAGIC) => Some(Self::Secret),
            // A TLS handshake or alert.
            [0x16 | 0x15, 3, ..] => Some(Self::Tls),
            _ => None,
        }
    }
}

impl fmt::Display for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "neither a secret nor TLS",
            Self::Secret => "a secret",
            Self::Tls => "TLS",
        })
    }
}

/// The purpose of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Purpose {
    /// Sends messages until the connection breaks.
    Messages = 1,
    /// Sends one snapshot, or the part of it that the receiver still needs.
    Snapshot = 3,
    /// Requests of a caller that is not a node, such as a client.
    Client = 4,
}

impl Purpose {
    pub(super) const fn code(self) -> u8 {
        self as u8
    }

    pub(super) fn of(code: u8) -> Option<Self> {
        [Self::Messages, Self::Snapshot, Self::Client].into_iter().find(|purpose| purpose.code() == code)
    }
}

impl Hello {
    pub(super) fn to_bytes(self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        let mut at = 0;
        let mut put = |field: &[u8]| {
            bytes[at..at + field.len()].copy_from_slice(field);
            at += field.len();
        };
        put(&MAGIC);
        put(&self.version.to_be_bytes());
        put(&[self.code, 0]);
        put(&self.own.cluster.to_be_bytes());
        put(&self.own.node.0.to_be_bytes());
        put(&self.own.incarnation.to_be_bytes());
        put(&self.other.0.to_be_bytes());
        put(&self.max_message_bytes.to_be_bytes());
        put(&self.idle_millis.to_be_bytes());
        put(&self.boot_id.to_be_bytes());
        let checksum = crc32fast::hash(&bytes[..LENGTH - 4]);
        bytes[LENGTH - 4..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Decodes a hello. A hello of another version is decoded as far as the versions agree, which is up to
    /// `code`.
    pub(super) fn from_bytes(bytes: &[u8; LENGTH]) -> Result<Self, HandshakeError> {
        if bytes[..8] != MAGIC {
            return Err(HandshakeError::Foreign);
        }
        let version = u16::from_be_bytes([bytes[8], bytes[9]]);
        let is_whole = crc32fast::hash(&bytes[..LENGTH - 4]).to_be_bytes() == bytes[LENGTH - 4..];
        if version == VERSION && !is_whole {
            return Err(HandshakeError::Damaged);
        }
        let code = bytes[10];
        let number = |at: usize| bytes[at..at + 8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let small = |at: usize| bytes[at..at + 4].iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        let own = Identity { cluster: number(12), node: NodeId(number(20)), incarnation: number(28) };
        let (other, max_message_bytes, idle_millis) = (NodeId(number(36)), small(44), small(48));
        Ok(Self { version, code, own, other, max_message_bytes, idle_millis, boot_id: number(52) })
    }
}

/// Reads the first bytes of the other side. Their number is the same with and without a secret. So each side can report
/// that the other one uses a different protection.
pub(super) fn read_first_bytes(
    reader: &mut (impl Read + ?Sized),
    ours: Protection,
) -> Result<[u8; LENGTH], HandshakeError> {
    let (mut bytes, mut come) = ([0; LENGTH], 0);
    let mut end = Ok(());
    while come < LENGTH && end.is_ok() {
        match reader.read(&mut bytes[come..]) {
            Ok(0) => end = Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => come += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => end = Err(error),
        }
    }
    match Protection::of(&bytes[..come]) {
        // Check this even if the hello is incomplete, because a refusal over TLS is shorter.
        Some(theirs) if theirs != ours => Err(HandshakeError::Protection { theirs, ours }),
        _ => end.map(|()| bytes).map_err(HandshakeError::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::format_tests::files;

    fn hello() -> Hello {
        let own = Identity { cluster: 0x0102_0304_0506_0708, node: NodeId(9), incarnation: u64::MAX };
        let code = Purpose::Snapshot.code();
        Hello {
            version: VERSION,
            code,
            own,
            other: NodeId(10),
            max_message_bytes: 0x0a0b_0c0d,
            idle_millis: 3000,
            boot_id: 0x1112_1314_1516_1718,
        }
    }

    #[test]
    fn a_hello_survives_its_way() {
        files::expect_today("hellos-1", &[("hello", hello().to_bytes().to_vec())]);
        assert_eq!(Hello::from_bytes(&hello().to_bytes()).unwrap(), hello());
    }

    #[test]
    fn the_bytes_are_those_of_the_table() {
        let bytes = hello().to_bytes();
        assert_eq!(bytes[..12], *b"quorate\n\0\x01\x03\0");
        assert_eq!(bytes[12..20], [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(bytes[20..28], [0, 0, 0, 0, 0, 0, 0, 9]);
        assert_eq!(bytes[28..36], [0xff; 8]);
        assert_eq!(bytes[36..52], [0, 0, 0, 0, 0, 0, 0, 10, 10, 11, 12, 13, 0, 0, 11, 184]);
        assert_eq!(bytes[52..60], [0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18]);
    }

    #[test]
    fn a_hello_that_was_changed_is_none() {
        for at in 0..LENGTH {
            let mut bytes = hello().to_bytes();
            bytes[at] ^= 1;
            match Hello::from_bytes(&bytes) {
                Err(error) => {
                    let expected = if at < 8 { HandshakeError::Foreign } else { HandshakeError::Damaged };
                    assert_eq!(error.refusal(), expected.refusal(), "byte {at}");
                }
                Ok(read) => assert_ne!(read.version, VERSION, "byte {at}"),
            }
        }
    }
}
