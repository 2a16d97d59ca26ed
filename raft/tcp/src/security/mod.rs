//! Connection encryption with a shared secret or TLS. Each mode has a handshake that produces a [`Codec`].

pub(crate) mod noise;
pub(crate) mod reload;
pub(crate) mod secret;
mod secret_keys;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(feature = "tls")]
pub(crate) mod tls_codec;

use std::io;

use super::{connect_error::ConnectError, hello::Identity, statistics::ConnectionRefusal};
use crate::Role;

/// Encrypts and decrypts the bytes of one connection. It does no I/O, so it works with blocking and
/// non-blocking sockets.
///
/// One thread may call [`open`](Self::open) while another one calls [`seal`](Self::seal).
pub trait Codec: Send + Sync {
    /// Takes the next bytes from the socket, and appends the contents of all complete records to `plain`. The
    /// codec keeps an incomplete record until the rest of it arrives.
    fn open(&self, raw: &[u8], plain: &mut Vec<u8>) -> io::Result<()>;

    /// Encrypts `plain`, and appends the result to `raw`. The results must be sent in order.
    fn seal(&self, plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()>;

    /// Returns whether [`open`](Self::open) is known to be waiting for the rest of a record.
    fn has_incomplete_record(&self) -> bool {
        false
    }

    /// Returns the peer's authenticated role.
    fn role(&self) -> Role;

    /// Checks that the peer is allowed to act as the node `claimed`. Unless certificates name individual
    /// nodes, a peer with the server role may act as any node.
    fn check_identity(&self, _claimed: &Identity) -> Result<(), ConnectError> {
        require_server(self.role())
    }
}

fn require_server(role: Role) -> Result<(), ConnectError> {
    if role == Role::Server {
        return Ok(());
    }
    let role = role.name();
    let needed = Role::Server.credential();
    Err(ConnectionRefusal::Role.error(format!(
        "the peer has only the role `{role}` but tried to connect as a server, which requires {needed}"
    )))
}

/// The codec for unencrypted connections.
pub(super) struct PlainCodec;

impl Codec for PlainCodec {
    fn open(&self, raw: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        plain.extend_from_slice(raw);
        Ok(())
    }

    fn seal(&self, plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        raw.extend_from_slice(plain);
        Ok(())
    }

    /// Every caller gets the server role. Without authentication, any caller could claim to be a server, so a
    /// less privileged role would protect nothing.
    fn role(&self) -> Role {
        Role::Server
    }
}
