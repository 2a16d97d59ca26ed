//! The options of a TCP transport.

use std::{path::PathBuf, time::Duration};

#[cfg(feature = "tls")]
use super::security::tls::Tls;
use super::security::{reload::CredentialStatus, secret::Secret};
use crate::Role;

/// The options of a TCP transport. The defaults work for most clusters, but a transport that you
/// [bind](super::TcpTransport::bind) yourself also needs a file for [`incarnations`](Self::incarnations).
#[derive(Clone, Debug)]
pub struct TcpOptions {
    /// How long a connection may be silent before it is considered broken. Each side sends something three
    /// times in this time. An attempt to connect to one IP address may take two thirds of it, and so may the
    /// handshake. Default: 3 s.
    ///
    /// If this is too small, distant or busy peers cannot be reached, and a short pause of a process breaks
    /// its connections. If it is too large, it takes longer to notice that a peer's machine has failed, and
    /// callers that send nothing keep a thread busy for longer. The end of a process is always noticed at
    /// once.
    pub timeout: Duration,

    /// The maximum size of a message that is sent or accepted, in bytes. The data of a snapshot is not
    /// counted. Default: 16 MiB.
    ///
    /// On every node, this must be at least 4 KiB larger than
    /// [`Config::max_entry_bytes`](crate::consensus::Config::max_entry_bytes) and
    /// [`Config::max_message_bytes`](crate::consensus::Config::max_message_bytes). Otherwise the node does
    /// not start, because a larger entry would never arrive, and would block all entries after it. While a
    /// message arrives, its connection may use three times its size in memory.
    pub max_message_bytes: usize,

    /// The maximum size of the appends that wait for one peer, in bytes. One message may exceed it. Beyond
    /// that, new ones are dropped. Forwarded proposals have a second queue with the same limit, and all other
    /// messages a third one. Default: 32 MiB.
    ///
    /// This should be larger than
    /// [`Config::max_inflight_bytes`](crate::consensus::Config::max_inflight_bytes). Otherwise, some of the
    /// messages that a leader is allowed to send may be dropped before they are sent.
    pub max_queue_bytes: usize,

    /// The maximum number of open connections from peers. Two for each node of the cluster are enough.
    /// Default: 128.
    ///
    /// In addition, half as many callers (at least 4) may be connected that have not introduced themselves
    /// yet. These include clients. Beyond that, the transport closes the oldest such connection of the source
    /// address that has most. All addresses of an IPv6 /64 network count as one.
    ///
    /// Each connection needs a file descriptor. If connections could use more than half of the file
    /// descriptors that the process may open (`ulimit -n`), the transport lowers this limit. It logs a
    /// warning when it rejects a connection because of the limit.
    pub max_connections: usize,

    /// The maximum size of a snapshot that this node accepts, in bytes. Default: 1 GiB, and no limit in a
    /// `Server`.
    ///
    /// If this is too small, a follower that is far behind can never catch up. An arriving snapshot uses this
    /// much memory, or disk space if there is a [`snapshot_directory`](Self::snapshot_directory).
    pub max_snapshot_bytes: u64,

    /// The directory for arriving snapshots, which stay there until the node has saved them. It must exist,
    /// and no other program may use it, because the transport deletes old files in it. Default: none, so that
    /// snapshots are kept in memory.
    pub snapshot_directory: Option<PathBuf>,

    /// The file in which to store the [incarnations](super::Identity::incarnation) of peers, for example in
    /// the node's data directory. With it, a peer that has lost its data is refused even if this node was
    /// restarted in the meantime. Default: none. The transport does not start without a file. A `Server` sets
    /// it by itself.
    pub incarnations: Option<PathBuf>,

    /// The address at which other nodes can reach this one, as `host:port`. Default: none.
    ///
    /// The node sends this address to each peer that it connects to, and the peer uses it from then on. So
    /// the peer can answer even if it does not know this node yet, or knows an old address.
    ///
    /// Without it, a peer that knows no address tries the one at which this node listens. So set it if that
    /// is behind a NAT or a proxy, or if the node may move.
    pub address: Option<String>,

    /// A secret that only the nodes of the cluster know. This is the simplest way to keep unauthorized
    /// callers out. Default: none.
    ///
    /// With a secret, all connections between nodes are encrypted and authenticated.
    pub secret: Option<Secret>,

    /// Certificates with which each node proves its identity. Use them instead of a secret. Default: none.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,

    /// Whether the transport may listen on addresses that other machines can reach, although it has neither a
    /// secret nor TLS. Default: false.
    ///
    /// **Everybody who can reach the address can then pretend to be any node**, and read all messages, vote,
    /// and add entries. Use this only on networks that nobody except the cluster's nodes can reach.
    pub insecure: bool,

    #[doc(hidden)]
    pub overrides: Overrides,
}

/// Settings that only tests change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overrides {
    /// The maximum delay between two connection attempts. The first delay is a fortieth of it.
    pub max_backoff: Duration,
    /// Lets a transport run without a file of incarnations. A restart can then lose acknowledged commands.
    pub incarnations_in_memory: bool,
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
            overrides: Overrides { max_backoff: Duration::from_secs(2), incarnations_in_memory: false },
        }
    }
}

/// Why the options are not valid.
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
    /// Returns the maximum number of file descriptors that a transport with these options uses. With the
    /// defaults, these are 225. Of the usual limit of 1,024 (`ulimit -n`), this leaves enough for the log and
    /// for hundreds of clients.
    #[must_use]
    pub fn max_descriptors(&self) -> usize {
        self.max_connections.saturating_add(self.max_unauthenticated()).saturating_add(OUTGOING_DESCRIPTORS)
    }

    /// Returns the maximum number of open connections whose caller has not introduced itself yet.
    pub(super) fn max_unauthenticated(&self) -> usize {
        (self.max_connections / 2).max(4)
    }

    /// Returns the timeout of an attempt to connect, and of a handshake.
    pub(super) fn setup_timeout(&self) -> Duration {
        self.timeout / 3 * 2
    }

    /// Lowers the number of connections if they could use more than half of the file descriptors that the
    /// process may open. The other half is for the log and for clients.
    pub(super) fn fitted(mut self, descriptors: Option<u64>) -> Self {
        let half = descriptors.map_or(usize::MAX, |max| usize::try_from(max / 2).unwrap_or(usize::MAX));
        if self.max_descriptors() > half {
            let incoming = half.saturating_sub(OUTGOING_DESCRIPTORS);
            self.max_connections = self.max_connections.min((incoming * 2 / 3).max(8));
        }
        self
    }

    /// Reads the files of the secret or the certificates again.
    pub fn reload_credentials(&self) {
        // The status keeps the error.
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
    /// Returns a [`TcpOptionsError`] that names the wrong option and its valid values.
    pub fn validate(&self) -> Result<(), TcpOptionsError> {
        if self.timeout < Duration::from_millis(10) {
            return Err(TcpOptionsError { name: "timeout", problem: "is too short: give it at least 10 ms" });
        }
        let is_zero = [
            ("max_message_bytes", self.max_message_bytes == 0),
            ("max_queue_bytes", self.max_queue_bytes == 0),
            ("max_connections", self.max_connections == 0),
            ("max_snapshot_bytes", self.max_snapshot_bytes == 0),
        ];
        if let Some((name, _)) = is_zero.into_iter().find(|(_, is_zero)| *is_zero) {
            return Err(TcpOptionsError { name, problem: "is 0: give it at least one" });
        }
        #[cfg(feature = "tls")]
        if self.secret.is_some() && self.tls.is_some() {
            return Err(TcpOptionsError {
                name: "secret",
                problem: "is set, and tls too: use only one of them",
            });
        }
        if self.secret.as_ref().is_some_and(|secret| secret.role() != Role::Server) {
            let problem = "is that of an admin or a client: a server needs the cluster's secret";
            return Err(TcpOptionsError { name: "secret", problem });
        }
        #[cfg(feature = "tls")]
        if self.tls.as_ref().is_some_and(Tls::lacks_server_name) {
            let problem = "has a certificate without the DNS name `server.quorate`: issue one with that name";
            return Err(TcpOptionsError { name: "tls", problem });
        }
        // The length field of a frame has 32 bits.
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
        assert_eq!(TcpOptions::default().max_descriptors(), 225, "as its documentation says");
        let crowded = TcpOptions::default().fitted(Some(150));
        assert!(crowded.max_descriptors() <= 75, "{crowded:?}");
        let usual = TcpOptions::default().fitted(Some(1024));
        assert_eq!((usual.max_connections, usual.max_unauthenticated()), (128, 64));
        let silent = TcpOptions { timeout: Duration::from_nanos(1), ..TcpOptions::default() };
        assert_eq!(
            silent.validate().unwrap_err().to_string(),
            "timeout is too short: give it at least 10 ms"
        );
        assert_eq!(TcpOptions::default().setup_timeout(), Duration::from_secs(2));
        let huge = TcpOptions { max_message_bytes: 1 << 32, ..TcpOptions::default() };
        assert!(huge.validate().is_err());
    }
}
