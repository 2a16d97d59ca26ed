//! TCP transport options.

use std::{path::PathBuf, time::Duration};

#[cfg(feature = "tls")]
use super::security::tls::Tls;
use super::security::{reload::CredentialStatus, secret::Secret};
use crate::{Role, flow_control::ELECTION_TIMEOUT};

/// Options for a TCP transport. The defaults work for most clusters, but if you
/// [bind](super::TcpTransport::bind) a transport yourself, you must also set
/// [`incarnations`](Self::incarnations).
#[derive(Clone, Debug)]
pub struct TcpOptions {
    /// How long a connection may be silent before it is considered broken. Each side sends three keepalives
    /// per timeout. Connecting to one IP address and performing the handshake may each take two thirds of the
    /// timeout. Default: 3 s.
    ///
    /// If this is too small, distant or busy peers are unreachable, and a brief process pause breaks
    /// connections. If it is too large, machine failures take longer to detect, and silent callers tie up a
    /// thread for longer. A process exit is always detected immediately.
    pub timeout: Duration,

    /// The maximum size of a sent or received message in bytes, excluding snapshot data. Default: 16 MiB.
    ///
    /// On every node, this must be at least 4 KiB larger than
    /// [`Config::max_entry_bytes`](crate::consensus::Config::max_entry_bytes) and
    /// [`Config::max_message_bytes`](crate::consensus::Config::max_message_bytes). Otherwise the node does
    /// not start, because an oversized entry could never be delivered and would block all later entries.
    /// Receiving a message may temporarily use three times its size in memory.
    pub max_message_bytes: usize,

    /// The maximum total size of the appends queued for one peer, in bytes. One message may exceed the limit;
    /// further messages are dropped. Forwarded proposals use a second queue with the same limit, and all
    /// other messages a third. Default: 32 MiB.
    ///
    /// This should be larger than
    /// [`Config::max_inflight_bytes`](crate::consensus::Config::max_inflight_bytes). Otherwise, some of the
    /// messages that a leader is allowed to send may be dropped before they are sent.
    pub max_queue_bytes: usize,

    /// The maximum number of open connections from peers. Two per cluster node are enough. Default: 128.
    ///
    /// In addition, half as many connections (at least 4) may be in the handshake, including client
    /// connections. Beyond that, the transport finds the source address with the most pending handshakes and
    /// closes its oldest one. An IPv6 /64 network counts as one address.
    ///
    /// Each connection needs a file descriptor. The transport lowers this limit if connections could
    /// otherwise use more than half of the process's file descriptor limit (`ulimit -n`). It logs a warning
    /// when it refuses a connection because of the limit.
    pub max_connections: usize,

    /// The maximum size of a snapshot that this node accepts, in bytes. Default: 1 GiB, and no limit in a
    /// `Server`.
    ///
    /// If this is too small, a follower that is far behind can never catch up. An incoming snapshot uses up
    /// to this much memory, or disk space if [`snapshot_directory`](Self::snapshot_directory) is set.
    pub max_snapshot_bytes: u64,

    /// The directory that holds incoming snapshots until the node has saved them. It must exist and must not
    /// be shared with other programs, because the transport deletes stale files in it. Default: none, which
    /// keeps snapshots in memory.
    pub snapshot_directory: Option<PathBuf>,

    /// The file that stores peer [incarnations](super::Identity::incarnation), for example in the node's data
    /// directory. It lets this node refuse a peer that has lost its data since their first connection, even
    /// after this node restarts.
    /// Default: none, but the transport does not start unless this is set. A `Server` sets it automatically.
    pub incarnations: Option<PathBuf>,

    /// The address at which other nodes can reach this one, as `host:port`. Default: none.
    ///
    /// The node announces this address to each peer it connects to, and the peer uses it from then on. The
    /// peer can thus respond even if it does not know this node yet or has a stale address.
    ///
    /// If unset, a peer with no address for this node tries the node's listen address. Set it if the node is
    /// behind a NAT or a proxy, or if its address may change.
    pub address: Option<String>,

    /// A secret that only the nodes of the cluster know. This is the simplest way to keep unauthorized
    /// callers out. Default: none.
    ///
    /// With a secret, all connections between nodes are encrypted and authenticated.
    pub secret: Option<Secret>,

    /// Certificates with which each node proves its identity. Use them instead of a secret. Default: none.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,

    /// Whether a transport without a secret or TLS may listen on non-loopback addresses, and accept other users of
    /// the machine. Default: false.
    ///
    /// **Anyone who can reach the address can then impersonate any node**, read all messages, vote and append
    /// entries. Use this only on networks that only the cluster's nodes can reach.
    pub insecure: bool,

    #[doc(hidden)]
    pub overrides: Overrides,
}

/// Settings that only tests and a `Server` change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overrides {
    /// The maximum backoff between connection attempts. The initial backoff is 1/40 of this.
    pub max_backoff: Duration,
    /// Lets a transport run without an incarnations file. A restart can then lose acknowledged commands.
    pub incarnations_in_memory: bool,
    /// The shortest election timeout, which determines how much queuing delay a bulk transfer may cause.
    pub election_timeout: Duration,
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(3),
            max_message_bytes: 16 << 20,
            max_queue_bytes: 32 << 20,
            max_connections: 128,
            max_snapshot_bytes: 1 << 30,
            snapshot_directory: None,
            incarnations: None,
            address: None,
            secret: None,
            #[cfg(feature = "tls")]
            tls: None,
            insecure: false,
            overrides: Overrides {
                max_backoff: Duration::from_secs(2),
                incarnations_in_memory: false,
                election_timeout: ELECTION_TIMEOUT,
            },
        }
    }
}

/// An error describing an invalid option.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{name} {problem}")]
pub struct TcpOptionsError {
    name: &'static str,
    problem: &'static str,
}

quorate_consensus::debug_with_message!(TcpOptionsError);

/// The file descriptors for the listening socket, the poller and its waker, and for one message connection
/// and one snapshot connection to each of 15 peers.
const OUTGOING_DESCRIPTORS: usize = 33;

impl TcpOptions {
    /// Returns the maximum number of file descriptors that a transport with these options uses. The default
    /// options need 225, which leaves enough of the usual limit of 1,024 (`ulimit -n`) for the log and
    /// hundreds of clients.
    #[must_use]
    pub fn max_descriptors(&self) -> usize {
        self.max_connections.saturating_add(self.max_unauthenticated()).saturating_add(OUTGOING_DESCRIPTORS)
    }

    /// Returns the maximum number of connections that may be in the handshake at once.
    pub(super) fn max_unauthenticated(&self) -> usize {
        (self.max_connections / 2).max(4)
    }

    /// Returns the timeout for a connection attempt, and for a handshake.
    pub(super) fn setup_timeout(&self) -> Duration {
        self.timeout / 3 * 2
    }

    /// Lowers `max_connections` if connections could use more than half of the process's file descriptor
    /// limit. The other half is reserved for the log and clients.
    pub(super) fn fitted(mut self, descriptors: Option<u64>) -> Self {
        let half = descriptors.map_or(usize::MAX, |max| usize::try_from(max / 2).unwrap_or(usize::MAX));
        if self.max_descriptors() > half {
            let incoming = half.saturating_sub(OUTGOING_DESCRIPTORS);
            self.max_connections = self.max_connections.min((incoming * 2 / 3).max(8));
        }
        self
    }

    /// Reloads the secret or certificates from their files.
    pub fn reload_credentials(&self) {
        // Errors are recorded in the credential status.
        #[cfg(feature = "tls")]
        let _reloaded = self.tls.as_ref().map(Tls::reload);
        let _reloaded = self.secret.as_ref().map(Secret::reload);
    }

    /// Returns the status of the secret or the certificates, if there are any.
    pub(super) fn credential_status(&self) -> Option<CredentialStatus> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return Some(tls.status());
        }
        self.secret.as_ref().map(Secret::status)
    }

    /// Checks that the options are valid for a node.
    ///
    /// # Errors
    /// Returns a [`TcpOptionsError`] that names the invalid option and its valid values.
    pub fn validate(&self) -> Result<(), TcpOptionsError> {
        if self.timeout < Duration::from_millis(10) {
            return Err(TcpOptionsError { name: "timeout", problem: "must be at least 10 ms" });
        }
        let is_zero = [
            ("max_message_bytes", self.max_message_bytes == 0),
            ("max_queue_bytes", self.max_queue_bytes == 0),
            ("max_connections", self.max_connections == 0),
            ("max_snapshot_bytes", self.max_snapshot_bytes == 0),
        ];
        if let Some((name, _)) = is_zero.into_iter().find(|(_, is_zero)| *is_zero) {
            return Err(TcpOptionsError { name, problem: "must be greater than 0" });
        }
        #[cfg(feature = "tls")]
        if self.secret.is_some() && self.tls.is_some() {
            return Err(TcpOptionsError { name: "secret", problem: "and tls cannot both be set" });
        }
        if self.secret.as_ref().is_some_and(|secret| secret.role() != Role::Server) {
            let problem = "is an admin or client secret, but a server needs the cluster's secret";
            return Err(TcpOptionsError { name: "secret", problem });
        }
        #[cfg(feature = "tls")]
        if self.tls.as_ref().is_some_and(Tls::lacks_server_name) {
            let problem = "has a certificate without the DNS name `server.quorate`; issue one with that name";
            return Err(TcpOptionsError { name: "tls", problem });
        }
        // A frame's length field is 32 bits wide.
        if u32::try_from(self.max_message_bytes).is_err() {
            return Err(TcpOptionsError { name: "max_message_bytes", problem: "must be below 4 GiB" });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_invalid_options_are_rejected() {
        assert_eq!(TcpOptions::default().validate(), Ok(()));
        assert_eq!(TcpOptions::default().max_descriptors(), 225, "must match the documentation");
        let crowded = TcpOptions::default().fitted(Some(150));
        assert!(crowded.max_descriptors() <= 75, "{crowded:?}");
        let usual = TcpOptions::default().fitted(Some(1024));
        assert_eq!((usual.max_connections, usual.max_unauthenticated()), (128, 64));
        let silent = TcpOptions { timeout: Duration::from_nanos(1), ..TcpOptions::default() };
        assert_eq!(silent.validate().unwrap_err().to_string(), "timeout must be at least 10 ms");
        assert_eq!(TcpOptions::default().setup_timeout(), Duration::from_secs(2));
        let huge = TcpOptions { max_message_bytes: 1 << 32, ..TcpOptions::default() };
        assert!(huge.validate().is_err());
    }
}
