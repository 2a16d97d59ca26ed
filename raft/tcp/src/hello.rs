//! The hello, which is the first message in each direction of a connection.
//!
//! `docs/wire-format.md` specifies the format. Hellos have a fixed length, so an unauthenticated peer cannot
//! control how much memory is allocated.

use std::{
    fmt,
    io::{self, Read},
    time::Duration,
};

use bytes::{Buf as _, BufMut as _};

use super::{
    connect_error::{ConnectError, Corrupt},
    statistics::ConnectionRefusal,
};
use crate::consensus::NodeId;

/// The size of a hello.
pub(super) const LENGTH: usize = 64;
const VERSION_OFFSET: usize = 8;
pub(super) const CODE_OFFSET: usize = 10;
const IDENTITY_OFFSET: usize = 12;
const CHECKSUM_OFFSET: usize = 60;
/// The protocol version.
const VERSION: u16 = 1;
/// The code in the hello of a caller that is not a node, such as a client.
pub(super) const CLIENT: u8 = 4;
/// The response code for an accepted connection.
pub(super) const ACCEPTED: u8 = 0;

const MAGIC: [u8; 8] = *b"quorate\n";
/// The magic bytes sent by a node that uses a secret.
pub(super) const SECRET_MAGIC: [u8; 8] = *b"quorate+";

/// The identity that a node presents in the handshake, on both incoming and outgoing connections.
///
/// There is no default identity, because the incarnation must differ for each storage:
///
/// ```compile_fail,E0599
/// let identity = quorate_tcp::Identity::default();
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster ID. It can be any number, but must be the same on all nodes. It prevents connections
    /// between different clusters when addresses are mixed up.
    pub cluster: u64,
    /// The node ID.
    pub node: NodeId,
    /// A random number generated when the node's storage is created, and persisted with it. A node that comes
    /// back with a different incarnation has lost its data, including its votes and acknowledged entries, so
    /// its peers refuse its connections. Remove such a node from the cluster, and add it under a new ID.
    ///
    /// Use `DiskStorage::incarnation`. For in-memory storage, generate a new random number each time you
    /// create the storage. **With a constant, data loss goes undetected.**
    pub incarnation: u64,
}

impl Identity {
    /// The identity of a client, or of a server that does not belong to a cluster yet.
    pub(super) const UNASSIGNED: Self = Self { cluster: 0, node: NodeId(0), incarnation: 0 };

    /// Returns the node ID, or `None` for a client or a server that does not belong to a cluster yet.
    pub(super) fn assigned_node(&self) -> Option<NodeId> {
        optional_node(self.node.0)
    }
}

/// Hellos encode `None` as 0, which is not a valid node ID.
fn optional_node(id: u64) -> Option<NodeId> {
    if id == 0 { None } else { Some(NodeId(id)) }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {:016x} (incarnation {:016x})", self.node, self.cluster, self.incarnation)
    }
}

/// The first message from each side. Identifies the sender and the node it expects to talk to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Hello {
    /// In the caller's hello, its [`Purpose`] or [`CLIENT`]. In the response, [`ACCEPTED`] or the reason for
    /// refusing the connection.
    pub(super) code: u8,
    pub(super) own: Identity,
    /// The expected peer. `None` if the peer is a client, or if any server will do.
    pub(super) other: Option<NodeId>,
    /// The maximum size of a message that the sender of the hello accepts.
    pub(super) max_message_bytes: usize,
    /// How long the sender waits for data before it considers the connection broken.
    pub(super) idle: Duration,
    /// A random number chosen when the sender's transport started. Distinguishes two processes running on the
    /// same data.
    pub(super) boot_id: u64,
}

/// How a connection is secured, as indicated by its first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SecurityMode {
    /// The hello is not encrypted.
    None,
    /// Both sides first prove that they know the secret.
    Secret,
    /// The connection uses TLS.
    Tls,
}

impl SecurityMode {
    /// Detects the security mode from a connection's first bytes. Returns `None` for an unrecognized
    /// protocol.
    fn of(first: &[u8]) -> Option<Self> {
        match first {
            _ if first.starts_with(&MAGIC) => Some(Self::None),
            _ if first.starts_with(&SECRET_MAGIC) => Some(Self::Secret),
            // A TLS handshake or alert.
            [0x16 | 0x15, 3, ..] => Some(Self::Tls),
            _ => None,
        }
    }
}

impl fmt::Display for SecurityMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "neither a secret nor TLS",
            Self::Secret => "a secret",
            Self::Tls => "TLS",
        })
    }
}

/// The purpose of a connection between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// Sends messages until the connection breaks.
    Messages = 1,
    /// Sends one snapshot, or the part of it that the receiver still needs.
    Snapshot = 3,
}

impl Purpose {
    pub(super) const fn code(self) -> u8 {
        self as u8
    }

    pub(super) fn of(code: u8) -> Option<Self> {
        [Self::Messages, Self::Snapshot].into_iter().find(|purpose| purpose.code() == code)
    }
}

/// A node whose hello was accepted.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) node: NodeId,
    pub(super) purpose: Purpose,
    /// Whether the caller is a known peer, that is, one that this node sends messages to.
    pub(super) is_peer: bool,
}

impl Hello {
    pub(super) fn to_bytes(self) -> [u8; LENGTH] {
        let mut bytes = first_bytes(MAGIC, self.code);
        let mut fields = &mut bytes[IDENTITY_OFFSET..];
        fields.put_u64(self.own.cluster);
        fields.put_u64(self.own.node.0);
        fields.put_u64(self.own.incarnation);
        fields.put_u64(self.other.map_or(0, |node| node.0));
        fields.put_u32(self.max_message_bytes.try_into().unwrap_or(u32::MAX));
        fields.put_u32(self.idle.as_millis().try_into().unwrap_or(u32::MAX));
        fields.put_u64(self.boot_id);
        let checksum = crc32fast::hash(&bytes[..CHECKSUM_OFFSET]);
        bytes[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Reads the peer's hello. The format is the same on encrypted and unencrypted connections.
    pub(super) fn read(reader: &mut impl Read) -> Result<Self, ConnectError> {
        let bytes = read_first_bytes(reader, SecurityMode::None)?;
        if crc32fast::hash(&bytes[..CHECKSUM_OFFSET]).to_be_bytes() != bytes[CHECKSUM_OFFSET..] {
            return Err(io::Error::from(Corrupt).into());
        }
        let mut fields = &bytes[IDENTITY_OFFSET..];
        let cluster = fields.get_u64();
        let node = NodeId(fields.get_u64());
        let incarnation = fields.get_u64();
        Ok(Self {
            code: bytes[CODE_OFFSET],
            own: Identity { cluster, node, incarnation },
            other: optional_node(fields.get_u64()),
            max_message_bytes: fields.get_u32().try_into().unwrap_or(usize::MAX),
            idle: Duration::from_millis(fields.get_u32().into()),
            boot_id: fields.get_u64(),
        })
    }
}

/// Returns a first message containing only the fields that are common to all versions, with or without a
/// secret.
pub(super) fn first_bytes(magic: [u8; 8], code: u8) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[..VERSION_OFFSET].copy_from_slice(&magic);
    bytes[VERSION_OFFSET..CODE_OFFSET].copy_from_slice(&VERSION.to_be_bytes());
    bytes[CODE_OFFSET] = code;
    bytes
}

/// Reads the peer's first message and checks its security mode and version. The length is the same with and
/// without a secret, so both sides can report a security mode mismatch.
pub(super) fn read_first_bytes(
    reader: &mut impl Read,
    ours: SecurityMode,
) -> Result<[u8; LENGTH], ConnectError> {
    let mut bytes = Vec::with_capacity(LENGTH);
    let read = reader.take(LENGTH as u64).read_to_end(&mut bytes);
    let mode = SecurityMode::of(&bytes);
    // Check this even if the hello is incomplete, because a TLS alert is shorter than a hello.
    if let Some(theirs) = mode.filter(|theirs| *theirs != ours) {
        return Err(ConnectionRefusal::SecurityMode.error(format!(
            "the peer uses {theirs}, but this process uses {ours}; use the same security mode \
             (`secret_file` or TLS) on all servers and clients"
        )));
    }
    read?;
    let bytes: [u8; LENGTH] = bytes.try_into().map_err(|_| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    if mode.is_none() {
        return Err(wrong_protocol());
    }
    match (&bytes[VERSION_OFFSET..]).get_u16() {
        VERSION => Ok(bytes),
        theirs => Err(ConnectionRefusal::Version.error(format!(
            "the peer uses protocol version {theirs}, but this node uses version {VERSION}; run releases \
             that support the same version"
        ))),
    }
}

pub(super) fn wrong_protocol() -> ConnectError {
    ConnectionRefusal::WrongProtocol.error("the peer does not speak the Quorate protocol; check the address")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        let own = Identity { cluster: 0x0102_0304_0506_0708, node: NodeId(9), incarnation: u64::MAX };
        let code = Purpose::Snapshot.code();
        Hello {
            code,
            own,
            other: Some(NodeId(10)),
            max_message_bytes: 0x0a0b_0c0d,
            idle: Duration::from_secs(3),
            boot_id: 0x1112_1314_1516_1718,
        }
    }

    #[test]
    fn hello_round_trips() {
        let digits: String = hello().to_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        let version_1 = "71756f726174650a0001030001020304050607080000000000000009ffffffff\
                         ffffffff000000000000000a0a0b0c0d00000bb8111213141516171833460d14";
        assert_eq!(digits, version_1, "changing the format requires a new version");
        assert_eq!(Hello::read(&mut &hello().to_bytes()[..]).unwrap(), hello());
    }

    #[test]
    fn hello_has_the_documented_byte_layout() {
        let bytes = hello().to_bytes();
        assert_eq!(bytes[..12], *b"quorate\n\0\x01\x03\0");
        assert_eq!(bytes[12..20], [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(bytes[20..28], [0, 0, 0, 0, 0, 0, 0, 9]);
        assert_eq!(bytes[28..36], [0xff; 8]);
        assert_eq!(bytes[36..52], [0, 0, 0, 0, 0, 0, 0, 10, 10, 11, 12, 13, 0, 0, 11, 184]);
        assert_eq!(bytes[52..60], [0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18]);
    }

    #[test]
    fn corrupt_hello_is_rejected() {
        for at in 0..LENGTH {
            let mut bytes = hello().to_bytes();
            bytes[at] ^= 1;
            let expected = match at {
                0..VERSION_OFFSET => ConnectionRefusal::WrongProtocol,
                VERSION_OFFSET..CODE_OFFSET => ConnectionRefusal::Version,
                _ => ConnectionRefusal::Corrupt,
            };
            assert_eq!(Hello::read(&mut &bytes[..]).unwrap_err().refusal(), expected, "byte {at}");
        }
    }
}
