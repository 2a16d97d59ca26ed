//! Encrypts connections with a secret or with TLS. Each of the two has a handshake, which returns a
//! [`Codec`].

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

    /// Returns whether [`open`](Self::open) is known to wait for the rest of a record.
    fn has_incomplete_record(&self) -> bool {
        false
    }

    /// Returns the role that the other side has proved.
    fn role(&self) -> Role;

    /// Checks that the other side may be the node `claimed`. Unless a certificate names its node, every
    /// server may.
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
        "it has only the role `{role}`, and has tried to connect as a server: that needs {needed}"
    )))
}

/// The codec of a connection without encryption.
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

    /// Any caller could claim to be a server, so a weaker role would protect nothing.
    fn role(&self) -> Role {
        Role::Server
    }
}
