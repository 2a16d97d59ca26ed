//! The options of a TCP transport.

use std::{path::PathBuf, time::Duration};

#[cfg(feature = "tls")]
use super::security::tls::Tls;
use super::security::{reload::CredentialStatus, secret::Secret};
use crate::transport::Role;

/// The options of a TCP transport. The defaults work for most clusters, but a transport that you
/// [bind](super::TcpTransport::bind) yourself also needs a file for [`incarnations`](Self::incarnations).
#[derive(Clone, Debug)]
pub struct TcpOptions {
    /// The timeout of an attempt to connect, for each IP address of the peer's name. Default: 2 s.
    ///
    /// If this is too small, distant peers can never be reached. If it is too large, it takes longer to find a peer
    /// that has moved to another address. Stopping the transport may take this long too.
    pub connect_timeout: Duration,

    /// The timeout of the handshake between two nodes. Default: 2 s.
    ///
    /// If this is too small, busy nodes cannot be reached. If it is too large, callers that send nothing keep a thread
    /// busy for longer.
    pub handshake_timeout: Duration,

    /// How long a connection may be silent before it is considered broken. Each side sends something three times in
    /// this time. Default: 3 s.
    ///
    /// If this is too small, a short pause of a process breaks its connections. If it is too large, it takes longer to
    /// notice that a peer's machine has failed. The end of a process is always noticed at once.
    pub idle_timeout: Duration,

    /// How long to wait after the first failed attempt to connect. The time doubles with each failure, up to
    /// [`max_backoff`](Self::max_backoff). Default: 50 ms.
    pub min_backoff: Duration,

    /// The maximum time between two attempts to connect. Default: 2 s.
    ///
    /// If this is too small, failed attempts cost processor time and log lines. If it is too large, it takes longer to
    /// notice that a peer is back. But if the peer connects first, this node connects back at once.
    pub max_backoff: Duration,

    /// The seed of the random part of these waiting times, combined with the node's [`Identity`](super::Identity).
    /// Default: 0.
    pub seed: u64,

    /// The maximum size of a message that is sent or accepted, in bytes. The data of a snapshot is not counted.
    /// Default: 16 MiB.
    ///
    /// On every node, this must be at least 4 KiB larger than
    /// [`Config::max_entry_bytes`](crate::Config::max_entry_bytes) and
    /// [`Config::max_message_bytes`](crate::Config::max_message_bytes). Otherwise the node does not start, because a
    /// larger entry would never arrive, and would block all entries after it. Each connection may use this much memory.
    pub max_message_bytes: usize,

    /// The maximum number of messages that wait for one peer. Beyond that, the oldest are dropped. Default: 4,096.
    pub max_queue_messages: usize,

    /// The maximum size of the messages that wait for one peer, in bytes. Beyond that, the oldest are dropped. Default:
    /// 32 MiB.
    ///
    /// This should be larger than [`Config::max_inflight_bytes`](crate::Config::max_inflight_bytes). Otherwise, some of
    /// the messages that a leader is allowed to send may be dropped before they are sent.
    pub max_queue_bytes: usize,

    /// The maximum number of open connections from peers. Two for each node of the cluster are enough. Default: 128.
    ///
    /// Each connection needs a file descriptor. If connections could use more than half of the file descriptors that
    /// the process may open (`ulimit -n`), the transport lowers this limit and logs a warning when it starts.
    pub max_connections: usize,

    /// The maximum number of open connections whose caller has not introduced itself yet. Beyond that, the
    /// transport closes the oldest connection of the source address that has most. All addresses of an IPv6 /64 network
    /// count as one. Default: 64.
    pub max_unauthenticated: usize,

    /// How long this node keeps a partly received snapshot after its connection has broken, so that the sender can
    /// continue from there. Default: 10 min.
    ///
    /// If this is too small, the whole snapshot has to be sent again after a longer interruption. If it is too large, a
    /// snapshot that is never continued uses memory or disk space for longer. The duration of a transfer is not
    /// limited.
    pub snapshot_resume_timeout: Duration,

    /// The maximum size of a snapshot that this node accepts, in bytes. Default: 1 GiB, and no limit in a
    /// [`Server`](crate::Server).
    ///
    /// If this is too small, a follower that is far behind can never catch up. An arriving snapshot uses this much
    /// memory, or disk space if there is a [`snapshot_directory`](Self::snapshot_directory).
    pub max_snapshot_bytes: u64,

    /// The directory for arriving snapshots, which stay there until the node has saved them. It must exist, and no
    /// other program may use it, because the transport deletes old files in it. Default: none, so that snapshots are
    /// kept in memory.
    pub snapshot_directory: Option<PathBuf>,

    /// The file in which to store the [incarnations](super::Identity::incarnation) of peers, for example in the node's
    /// data directory. With it, a peer that has lost its data is refused even if this node was restarted in the meantime.
    /// Default: none. The transport does not start without a file, unless
    /// [`incarnations_in_memory`](Self::incarnations_in_memory) is set. A [`Server`](crate::Server) sets it by itself.
    pub incarnations: Option<PathBuf>,

    /// Whether the transport may run without a file for [`incarnations`](Self::incarnations). Default: false.
    ///
    /// **Acknowledged commands can then be lost**: after a restart, this node accepts a peer that has lost its data, and
    /// the two can elect a leader that lacks committed entries. Use this only if no node is ever started again, for
    /// example in tests and benchmarks.
    pub incarnations_in_memory: bool,

    /// The address at which other nodes can reach this one, as `host:port`. Default: none.
    ///
    /// The node sends this address to each peer that it connects to, and the peer uses it from then on. So the peer can
    /// answer even if it does not know this node yet, or knows an old address.
    pub address: Option<String>,

    /// A secret that only the nodes of the cluster know. This is the simplest way to keep unauthorized callers out.
    /// Default: none.
    ///
    /// With a secret, all connections between nodes are encrypted and authenticated.
    pub secret: Option<Secret>,

    /// Certificates with which each node proves its identity. Use them instead of a secret. Default: none.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,

    /// Whether the transport may listen on addresses that other machines can reach, although it has neither a secret
    /// nor TLS. Default: false.
    ///
    /// **Everybody who can reach the address can then pretend to be any node**, and read all messages, vote, and add
    /// entries. Use this only on networks that nobody except the cluster's nodes can reach.
    pub insecure: bool,
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(3),
            min_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(2),
            seed: 0,
            max_message_bytes: 16 << 20,
            max_queue_messages: 4_096,
            max_queue_bytes: 32 << 20,
            max_connections: 128,
            max_unauthenticated: 64,
            snapshot_resume_timeout: Duration::from_secs(600),
            max_snapshot_bytes: 1 << 30,
            snapshot_directory: None,
            incarnations: None,
            incarnations_in_memory: false,
            address: None,
            secret: None,
            #[cfg(feature = "tls")]
            tls: None,
            insecure: false,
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

quorate_consensus::debug_as_display!(TcpOptionsError);

/// The file descriptors for the listening socket, and for one message connection and one snapshot connection to each of
/// 15 peers.
const OUTGOING_DESCRIPTORS: usize = 31;

impl TcpOptions {
    /// Returns the maximum number of file descriptors that a transport with these options uses. With the defaults,
    /// these are 223. Of the usual limit of 1,024 (`ulimit -n`), this leaves enough for the log and for hundreds of
    /// clients.
    #[must_use]
    pub fn max_descriptors(&self) -> usize {
        self.max_connections.saturating_add(self.max_unauthenticated).saturating_add(OUTGOING_DESCRIPTORS)
    }

    /// Lowers the number of connections if they could use more than half of the file descriptors that the process may
    /// open. The other half is for the log and for clients.
    pub(super) fn fitted(mut self, descriptors: Option<u64>) -> Self {
        let half = descriptors.map_or(usize::MAX, |max| usize::try_from(max / 2).unwrap_or(usize::MAX));
        if self.max_descriptors() > half {
            let incoming = half.saturating_sub(OUTGOING_DESCRIPTORS);
            self.max_connections = self.max_connections.min((incoming * 2 / 3).max(8));
            self.max_unauthenticated = self.max_unauthenticated.min((incoming / 3).max(4));
        }
        self
    }

    /// Returns whether nodes have to prove that they belong to the cluster.
    pub(super) const fn is_protected(&self) -> bool {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return true;
        }
        self.secret.is_some()
    }

    /// Reads the files of the secret or the certificates again.
    pub(crate) fn reload_credentials(&self) {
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
        let is_zero = [
            ("connect_timeout", self.connect_timeout.is_zero()),
            ("handshake_timeout", self.handshake_timeout.is_zero()),
            ("idle_timeout", self.idle_timeout.is_zero()),
            ("min_back_off", self.min_backoff.is_zero()),
            ("max_message_bytes", self.max_message_bytes == 0),
            ("max_queue_messages", self.max_queue_messages == 0),
            ("max_queue_bytes", self.max_queue_bytes == 0),
            ("max_connections", self.max_connections == 0),
            ("max_strangers", self.max_unauthenticated == 0),
            ("max_snapshot_bytes", self.max_snapshot_bytes == 0),
        ];
        if let Some((name, _)) = is_zero.into_iter().find(|(_, is_zero)| *is_zero) {
            return Err(TcpOptionsError { name, problem: "is 0: give it at least one" });
        }
        if self.max_backoff < self.min_backoff {
            return Err(TcpOptionsError { name: "max_back_off", problem: "must be at least min_back_off" });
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
    fn the_defaults_are_sound_and_what_cannot_run_is_refused() {
        assert_eq!(TcpOptions::default().validate(), Ok(()));
        assert_eq!(TcpOptions::default().max_descriptors(), 223, "as its documentation says");
        let crowded = TcpOptions::default().fitted(Some(150));
        assert!(crowded.max_descriptors() <= 75, "{crowded:?}");
        let usual = TcpOptions::default().fitted(Some(1024));
        assert_eq!((usual.max_connections, usual.max_unauthenticated), (128, 64));
        let silent = TcpOptions { idle_timeout: Duration::ZERO, ..TcpOptions::default() };
        assert_eq!(silent.validate().unwrap_err().to_string(), "idle_timeout is 0: give it at least one");
        let hasty = TcpOptions { max_backoff: Duration::from_millis(1), ..TcpOptions::default() };
        assert!(hasty.validate().is_err());
        let huge = TcpOptions { max_message_bytes: 1 << 32, ..TcpOptions::default() };
        assert!(huge.validate().is_err());
    }
}
