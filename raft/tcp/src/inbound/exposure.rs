//! Checks whether a transport is unsafely exposed, to other machines or to other users of this one.

use std::{net::SocketAddr, sync::Once};

use slog::{Logger, warn};

use crate::{
    connect_error::ConnectError,
    env::socket_owner::{self, SocketOwner},
    error::TcpError,
    options::TcpOptions,
    sockets::Socket,
    state::Shared,
    statistics::ConnectionRefusal,
};

/// Returns an error if unauthorized callers could reach the transport and impersonate nodes, unless the
/// options allow it. Warns about settings that are allowed but dangerous.
pub(crate) fn check(listen: &[SocketAddr], options: &TcpOptions, logger: &Logger) -> Result<(), TcpError> {
    if let Some(path) = options.secret.as_ref().and_then(|secret| secret.readable_by_others()) {
        warn!(
            logger,
            "other users of this machine can read the cluster's secret; run `chmod 600 {}`",
            path.display()
        );
    }
    let is_local = |address: &&SocketAddr| address.ip().to_canonical().is_loopback();
    let Some(exposed) = listen.iter().find(|address| !is_local(address)) else { return Ok(()) };
    if options.credential_status().is_some() {
        return Ok(());
    }
    if !options.insecure {
        return Err(TcpError::Unprotected(*exposed));
    }
    warn!(
        logger,
        "anyone who can reach {exposed} can read and change all data, because neither a secret nor TLS is \
         configured; restrict access to this cluster's servers and clients"
    );
    Ok(())
}

/// Refuses a caller that runs as another user, unless callers authenticate or the options allow anyone.
pub(crate) fn check_user(shared: &Shared, socket: &Socket) -> Result<(), ConnectError> {
    if shared.options.insecure || shared.options.credential_status().is_some() {
        return Ok(());
    }
    let caller = match socket_owner::of_peer(socket, shared.local_address)? {
        SocketOwner::Trusted | SocketOwner::Unsupported => return Ok(()),
        SocketOwner::Unavailable => {
            warn_of_unchecked_users(&shared.logger);
            return Ok(());
        }
        SocketOwner::Unmapped(user) => {
            format!("user {user}, which may be anyone outside this user namespace")
        }
        SocketOwner::OtherUser(user) => format!("user {user}"),
        SocketOwner::NotFound => "an unknown user".to_owned(),
    };
    Err(ConnectionRefusal::User.error(format!(
        "the peer runs as {caller}, but without a secret or TLS, this node serves only its own user and root; to \
         admit the peer, give both sides a secret, or start this node with `insecure`"
    )))
}

/// Warns once per process, because the cause is the same for all its transports.
fn warn_of_unchecked_users(logger: &Logger) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        warn!(
            logger,
            "every user of this machine can read and change all data, because neither `sock_diag` nor \
             `/proc/net/tcp` is available to identify callers; configure a secret or TLS, or accept the risk with \
             `insecure`"
        );
    });
}

#[cfg(test)]
mod tests {
    use slog::{Discard, o};

    use super::*;
    use crate::Secret;

    fn is_allowed(address: &str, options: &TcpOptions) -> bool {
        let logger = Logger::root(Discard, o!());
        check(&["127.0.0.1:7000".parse().unwrap(), address.parse().unwrap()], options, &logger).is_ok()
    }

    #[test]
    fn unsecured_transport_listens_on_loopback_only() {
        let secret = Secret::from_bytes("0123456789abcdef").unwrap();
        let secured = TcpOptions { secret: Some(secret), ..TcpOptions::default() };
        let insecure = TcpOptions { insecure: true, ..TcpOptions::default() };
        let local = ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"];
        let exposed =
            ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "192.168.1.1:1", "[fe80::1]:1", "[::ffff:10.0.0.1]:1"];
        for address in local.iter().chain(&exposed) {
            assert_eq!(is_allowed(address, &TcpOptions::default()), local.contains(address), "{address}");
            assert!(is_allowed(address, &secured) && is_allowed(address, &insecure), "{address}");
        }
    }
}
