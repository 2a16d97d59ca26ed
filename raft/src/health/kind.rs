//! The table of all kinds of conditions.

use std::time::Duration;

use super::Severity;

/// How the registry learns that a condition has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Nature {
    /// The code that raises it also clears it.
    State,
    /// It shows only as single events, such as refused connections. It ends when there was none for a minute.
    Event,
}

/// A row of the table.
pub(super) struct Definition {
    /// The name in reports and metrics.
    pub(super) name: &'static str,
    pub(super) severity: Severity,
    pub(super) nature: Nature,
    /// How long the condition must last until it is logged, because it is normal if it is short. Reports show a critical
    /// condition at once, and any other one after this time.
    pub(super) delay: Duration,
    /// The log message for its end. `{}` stands for the subject.
    pub(super) resolved: &'static str,
}

macro_rules! kinds {
    ($($kind:ident: $name:literal, $severity:ident, $nature:ident, $seconds:literal s, $resolved:literal;)+) => {
        /// A kind of condition. `guide/health.md` describes each.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum Kind { $($kind,)+ }

        impl Kind {
            pub(super) const ALL: &[Self] = &[$(Self::$kind,)+];

            pub(super) const fn definition(self) -> Definition {
                match self {
                    $(Self::$kind => Definition {
                        name: $name,
                        severity: Severity::$severity,
                        nature: Nature::$nature,
                        delay: Duration::from_secs($seconds),
                        resolved: $resolved,
                    },)+
                }
            }
        }
    };
}

// Reports list the conditions of one severity in this order, so causes come before their effects.
kinds! {
    // Disks.
    DiskStalled: "disk_stalled", Critical, State, 0 s, "the disk finishes writes again";
    DiskFailed: "disk_failed", Critical, State, 0 s, "this server can store its data again";
    DiskFull: "disk_full", Critical, State, 0 s, "the disk has free space again, and commands are accepted";
    DiskAlmostFull: "disk_almost_full", Warning, State, 0 s, "the disk has enough free space again";
    DirectoryUnwritable: "directory_unwritable", Warning, State, 0 s, "this server can write to its directory again";
    LogNotExtended: "log_not_extended", Warning, State, 0 s, "the log has its next file now";
    SnapshotFailed: "snapshot_failed", Warning, State, 0 s, "snapshots can be made again";
    FileNotDeleted: "file_not_deleted", Notice, Event, 0 s, "no deletion of a file has failed for a minute";

    // Replicas. The first two are logged in detail when they begin, so the registry only reminds of them.
    Stopped: "stopped", Critical, State, 60 s, "the replica runs again";
    StateFailed: "state_failed", Critical, State, 60 s, "the replica applies commands again";
    ReplicaStalled: "replica_stalled", Critical, State, 0 s, "the replica makes progress again";
    NoLeader: "no_leader", Critical, State, 10 s, "the time without a leader is over, and commands are accepted again";
    CatchingUp: "catching_up", Critical, State, 60 s, "the replica has caught up";
    ReplicasDiffer: "replicas_differ", Warning, State, 0 s, "the replicas no longer differ";
    Suspended: "suspended", Warning, State, 0 s, "no method of the state is suspended any more";
    GroupNotStarted: "group_not_started", Critical, State, 60 s, "the program has started the group, or no longer needs to";
    ReplicaNotReconciled: "replica_not_reconciled", Warning, State, 0 s, "the replicas on this server can be started and deleted again";
    RebuildFailed: "rebuild_failed", Warning, Event, 0 s, "no rebuild has failed for a minute";

    // Other members.
    MemberSilent: "member_silent", Warning, State, 0 s, "{} is no longer a silent member";
    FollowerBehind: "follower_behind", Warning, State, 0 s, "{} is no longer behind this server";
    SnapshotTooSlow: "snapshot_too_slow", Warning, Event, 0 s, "no snapshot was slower than the log for a minute";
    MembershipDelayed: "membership_delayed", Warning, State, 10 s, "the delayed changes of members are done";
    RemovalDelayed: "removal_delayed", Warning, State, 30 s, "this server no longer waits for groups to leave a server";
    UpgradeDelayed: "upgrade_delayed", Warning, State, 3600 s, "nothing delays a new version of the state any more";
    CommandUnknown: "command_unknown", Notice, Event, 0 s, "no unknown command has arrived for a minute";
    WaitingForServers: "waiting_for_servers", Warning, State, 10 s, "the other servers have answered";

    // Connections between servers.
    Disconnected: "disconnected", Warning, State, 5 s, "connected to {} again";
    NotListening: "not_listening", Warning, State, 0 s, "other nodes can connect to this one again";
    SnapshotNotSent: "snapshot_not_sent", Notice, Event, 0 s, "snapshots to {} no longer fail";
    MessageTooLarge: "message_too_large", Warning, Event, 0 s, "no message to {} was too large for a minute";
    AddressUnknown: "address_unknown", Notice, Event, 1 s, "messages to {} no longer lack an address";
    AddressTaken: "address_taken", Warning, Event, 0 s, "this server has had no conflict about its address for a minute";
    Unattached: "unattached", Notice, Event, 1 s, "the node was attached, and gets the messages that come";
    CallerRefused: "caller_refused", Notice, Event, 0 s, "no connection was refused for the reason `{}` for a minute";
    InvalidData: "invalid_data", Notice, Event, 0 s, "no connection had invalid data for a minute";
    InvalidMessage: "invalid_message", Notice, Event, 0 s, "no invalid message has arrived for a minute";
    CredentialsUnusable: "credentials_unusable", Warning, State, 1 s, "the credentials can be reloaded again";
    CertificateExpiring: "certificate_expiring", Warning, State, 0 s, "no certificate expires soon any more";

    // Load.
    Overloaded: "overloaded", Warning, Event, 0 s, "this node has dropped nothing for a minute, and keeps up again";
    ClientsThrottled: "clients_throttled", Warning, Event, 5 s, "for a minute, this server has kept up with its clients";
    ClientRefused: "client_refused", Warning, Event, 0 s, "for a minute, all new clients were served";
    RequestForbidden: "request_forbidden", Notice, Event, 0 s, "no request was forbidden for a minute";
    KeysScarce: "keys_scarce", Warning, State, 0 s, "`call_once` has enough keys again";
    SlowTurn: "slow_turn", Notice, Event, 0 s, "heartbeats have been on time for a minute: this node keeps up again";
    LogLinesDropped: "log_lines_dropped", Warning, Event, 0 s, "no log line was dropped for a minute";
}

/// A kind, and how long a condition of this kind must last until it is logged.
#[derive(Clone, Copy)]
pub(crate) struct Delayed(pub(super) Kind, pub(super) Duration);

impl Kind {
    /// Returns the name of the kind in reports and metrics.
    pub(crate) const fn name(self) -> &'static str {
        self.definition().name
    }

    /// Replaces the delay in the table, for a delay that depends on the settings or on the cause.
    pub(crate) const fn after(self, delay: Duration) -> Delayed {
        Delayed(self, delay)
    }
}

impl From<Kind> for Delayed {
    fn from(kind: Kind) -> Self {
        Self(kind, kind.definition().delay)
    }
}
