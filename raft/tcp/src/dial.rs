//! Opens a TCP connection to a peer or a server.

use std::time::Duration;

use super::{connect_error::ConnectError, sockets::Socket, statistics::ConnectionRefusal::ConnectFailed};
use crate::{
    env::net::{TcpStream, resolve},
    util::{invalid_address, is_address},
};

/// Tries each IP address that `address` resolves to.
pub(super) fn connect_tcp(
    address: &str,
    timeout: Duration,
    is_stopping: impl Fn() -> bool,
) -> Result<Socket, ConnectError> {
    if !is_address(address) {
        return Err(ConnectFailed.error(invalid_address(address)));
    }
    let unresolved = |error| ConnectFailed.error(format!("the address cannot be resolved: {error}"));
    let mut last = ConnectFailed.error("the host name resolves to no IP address");
    for place in resolve(address).map_err(unresolved)? {
        if is_stopping() {
            break;
        }
        match TcpStream::connect_timeout(&place, timeout) {
            Ok(socket) => return Ok(Socket::new(socket)),
            Err(error) => last = ConnectError::connect_failed(&error),
        }
    }
    Err(last)
}
