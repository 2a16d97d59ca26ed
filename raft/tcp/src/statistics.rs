//! Transport statistics.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Defines an enum of reasons, each with a numeric code and a metric label.
macro_rules! reasons {
    ($(#[$about:meta])* $vis:vis $name:ident { $($(#[$doc:meta])* $variant:ident = $code:literal $label:literal,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[non_exhaustive]
        $vis enum $name { $($(#[$doc])* $variant,)+ }

        impl $name {
            /// All reasons.
            $vis const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns the name of the reason in lower case, for metrics and logs.
            #[must_use]
            $vis const fn name(self) -> &'static str {
                match self { $(Self::$variant => $label,)+ }
            }

            /// Returns the reason's numeric code, which is used in hellos and as a counter index.
            pub(super) const fn code(self) -> u8 {
                match self { $(Self::$variant => $code,)+ }
            }
        }
    };
}

reasons! {
    /// The reason a connection was refused or failed. Each reason has a numeric code that is sent in the
    /// handshake response.
    pub ConnectionRefusal {
        /// The TCP connection could not be established.
        ConnectFailed = 0 "connect_failed",
        /// The reason is not known to this release.
        Unknown = 1 "unknown",
        /// The connection broke during the handshake.
        Broken = 2 "broken",
        /// The handshake timed out.
        TimedOut = 3 "timed_out",
        /// The other side does not speak this protocol.
        WrongProtocol = 4 "wrong_protocol",
        /// The hello was corrupted in transit.
        Corrupt = 5 "corrupt",
        /// The two sides have no protocol version in common.
        Version = 6 "version",
        /// The nodes belong to different clusters.
        Cluster = 7 "cluster",
        /// The node is not the expected one.
        OtherNode = 8 "other_node",
        /// The node has lost its data.
        Incarnation = 9 "incarnation",
        /// The node's incarnation could not be stored.
        IncarnationNotSaved = 10 "incarnation_not_saved",
        /// The node did not prove its identity.
        Certificate = 11 "certificate",
        /// Two processes are running with the same node ID and data.
        DuplicateNode = 12 "duplicate_node",
        /// The nodes have different secrets.
        Secret = 13 "secret",
        /// The nodes use different security modes. For example, only one of them uses a secret or TLS.
        SecurityMode = 14 "security_mode",
        /// The node was removed from the cluster, and the other side refuses it.
        Removed = 15 "removed",
        /// The other side does not belong to a cluster yet.
        NotReady = 16 "not_ready",
        /// The node belongs to a retired cluster, and the other side belongs to the cluster that replaced it.
        Predecessor = 17 "predecessor",
        /// The caller tried to connect as a node using admin or client credentials.
        Role = 18 "role",
        /// The listener has neither a secret nor TLS, and the caller is not known to run as its user or as root.
        User = 19 "user",
    }
}

reasons! {
    /// Why a message to a peer was dropped.
    pub(super) Dropped {
        /// The queue was full.
        QueueFull = 0 "queue_full",
        /// There was no connection, or it broke before the message was sent.
        Disconnected = 1 "disconnected",
        /// The message is larger than the peer accepts.
        TooLarge = 2 "too_large",
        /// The message is a snapshot that was superseded by one from a newer term.
        Superseded = 3 "superseded",
    }
}

impl ConnectionRefusal {
    /// Decodes the reason code from a handshake response.
    pub(super) fn of(code: u8) -> Self {
        Self::ALL.iter().copied().find(|reason| reason.code() == code).unwrap_or(Self::Unknown)
    }

    /// Returns how long connections must keep failing for this reason before a warning is logged. Some
    /// reasons may just mean that one of the nodes is starting.
    pub(super) const fn delay(self) -> Duration {
        let may_be_starting =
            matches!(self, Self::ConnectFailed | Self::Broken | Self::TimedOut | Self::NotReady);
        Duration::from_secs(if may_be_starting { 5 } else { 0 })
    }

    /// Returns an explanation and remedy for the operator of the refused node.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::Incarnation => {
                "this node has lost its data (its incarnation changed); remove it from the cluster and add \
                 it under a new ID"
            }
            Self::Version => "no common protocol version; run releases that support the same version",
            Self::Cluster => "it belongs to another cluster; correct the address or the cluster ID",
            Self::OtherNode => {
                "it is not the expected node, or has the same ID as this one; correct the address or the \
                 node ID"
            }
            Self::Certificate => "the certificate is not valid for this node; issue one that is",
            Self::DuplicateNode => {
                "another process is running with the same ID and data, possibly from a copy of this node's \
                 directory; stop one of the two"
            }
            Self::Role => {
                "the secret or certificate does not have the server role; give this node server credentials"
            }
            Self::Secret => {
                "the secrets do not match; use the same secret on all servers, and derive admin and client \
                 secrets from it"
            }
            Self::SecurityMode => {
                "the security modes do not match; use the same mode (shared secret or TLS) on all nodes"
            }
            Self::User => {
                "without a secret or TLS, it serves only callers that it knows to be its own user or root; give \
                 both sides a secret, or start it with `insecure`"
            }
            Self::Removed => "this node was removed from the cluster; stop it",
            Self::Predecessor => {
                "a new cluster has taken over the state of this node's cluster after a restore or quorum \
                 loss; stop this node, move its data directory aside, and start it with `join` and an \
                 empty directory"
            }
            Self::NotReady => "it is still starting, or does not belong to a cluster yet",
            Self::IncarnationNotSaved => "it cannot store this node's incarnation; check its disk",
            Self::ConnectFailed
            | Self::Unknown
            | Self::Broken
            | Self::TimedOut
            | Self::WrongProtocol
            | Self::Corrupt => "see the peer's log for the reason",
        }
    }
}

/// One counter per reason code.
#[derive(Default)]
pub(super) struct CountsByReason([AtomicU64; ConnectionRefusal::ALL.len()]);

impl CountsByReason {
    /// Adds `more` to a counter. Returns the new value.
    pub(super) fn add(&self, code: u8, more: u64) -> u64 {
        self.0.get(usize::from(code)).map_or(0, |count| count.fetch_add(more, Ordering::Relaxed) + more)
    }

    pub(super) fn count(&self, code: u8) -> u64 {
        self.0.get(usize::from(code)).map_or(0, |count| count.load(Ordering::Relaxed))
    }
}

/// Defines a struct of counters, each with a metric name and help string. `ALL` lists them for export.
macro_rules! counters {
    ($(#[$about:meta])* $name:ident { $($field:ident: $metric:literal $help:literal,)+ } and { $($other:tt)* }) => {
        $(#[$about])*
        #[derive(Default)]
        pub(super) struct $name { $(pub(super) $field: AtomicU64,)+ $($other)* }

        impl $name {
            pub(super) const ALL: &[(&str, &str, fn(&Self) -> u64)] = &[$(($metric, $help, |own| read(&own.$field)),)+];
        }
    };
}

counters! {
    /// The counters of one peer.
    PeerCounters {
        connections: "quorate_tcp_connections" "Successful attempts to connect to the peer",
        failed_attempts: "quorate_tcp_failed_attempts" "Failed attempts to connect to the peer",
        messages_sent: "quorate_tcp_messages_sent" "Messages sent to the peer, excluding snapshots",
        bytes_sent: "quorate_tcp_sent_bytes" "Bytes sent to the peer",
        messages_received: "quorate_tcp_messages_received" "Messages received from the peer, excluding snapshots",
        bytes_received: "quorate_tcp_received_bytes" "Bytes received from the peer",
        snapshots_sent: "quorate_tcp_snapshots_sent" "Snapshots that the peer has acknowledged",
        snapshots_failed: "quorate_tcp_snapshots_failed" "Failed snapshot transfers to the peer",
        snapshots_received: "quorate_tcp_snapshots_received" "Snapshots received from the peer",
    } and {
        pub(super) dropped: CountsByReason,
        pub(super) refused: CountsByReason,
    }
}

counters! {
    /// The counters of the whole transport.
    Counters {
        accepted: "quorate_tcp_accepted" "Accepted connections",
        unauthenticated_closed: "quorate_tcp_unauthenticated_closed" "Connections closed because too many handshakes were pending",
        connections_refused: "quorate_tcp_incoming_closed" "Connections closed because the peer connection limit was reached",
        unattached: "quorate_tcp_messages_unattached" "Messages that were dropped because no inbox was attached",
        unaddressed: "quorate_tcp_messages_unaddressed" "Messages dropped because the recipient's address is unknown",
        malformed: "quorate_tcp_malformed" "Connections that were closed because of invalid data",
    } and {
        pub(super) refused: CountsByReason,
    }
}

pub(super) fn add(counter: &AtomicU64, more: usize) {
    counter.fetch_add(more as u64, Ordering::Relaxed);
}

pub(super) fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}
