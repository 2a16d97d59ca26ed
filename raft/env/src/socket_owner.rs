//! Finds the user behind a TCP connection from this machine.

use std::{io, net::SocketAddr};

use crate::net::{Socket, TcpStream};

/// The owner of the socket at the other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SocketOwner {
    /// This process's user, or root.
    Trusted,
    /// Any other user, with its ID.
    OtherUser(u32),
    /// The ID that this user namespace gives to all unmapped users, this process's included. The socket belongs to
    /// another process, or `/proc` is not there to tell.
    Unmapped(u32),
    /// No socket on this machine matches the connection, for example because the kernel translates its addresses.
    NotFound,
    /// This process can use neither `sock_diag` nor `/proc/net/tcp`.
    Unavailable,
    /// The operating system does not reveal the owners of sockets.
    Unsupported,
}

/// Returns the owner of the other end of `stream`, which was accepted by the listener at `listener`.
///
/// # Errors
/// Fails if the other end has been closed, or if the lookup fails although the operating system supports it.
pub fn of_peer(stream: &TcpStream, listener: SocketAddr) -> io::Result<SocketOwner> {
    match &stream.0 {
        #[cfg(target_os = "linux")]
        Socket::Real(stream) => crate::platform::socket_owner::peer_owner(stream, listener),
        #[cfg(not(target_os = "linux"))]
        Socket::Real(_) => {
            let _unused = listener;
            Ok(SocketOwner::Unsupported)
        }
        Socket::Simulated(_) => Ok(SocketOwner::Unsupported),
    }
}
