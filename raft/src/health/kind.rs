//! The table of all kinds of conditions.

use std::time::Duration;

use super::Severity;

/// Whether a condition is level-triggered or edge-triggered. This decides how the registry learns that it has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The code that raises it also clears it.
    Level,
    /// It shows only as single events, such as refused connections. It ends when there was none for a minute.
    Edge,
}

/// A row of the table.
pub(super) struct Definition {
    /// The name in reports and metrics.
    pub(super) name: &'static str,
    pub(super) severity: Severity,
    pub(super) trigger: Trigger,
    /// How long the condition must last until it is logged, because it is normal if it is short. Reports show a critical
    /// condition at once, and any other one after this time.
    pub(super) delay: Duration,
    /// The log message for its end. `{}` stands for the subject.
    pub(super) resolved: &'static str,
}

macro_rules! kinds {
    ($($kind:ident: $name:literal, $severity:ident, $trigger:ident, $seconds:literal s, $resolved:literal;)+) => {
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
                        trigger: Trigger::$trigger,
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
    DiskStalled: "disk_stalled", Critical, Level, 0 s, "the disk finishes writes again";
    DiskFailed: "disk_failed", Critical, Level, 0 s, "this server can store its data again";
    DiskFull: "disk_full", Critical, Level, 0 s, "the disk has free space again, and commands are accepted";
    DiskAlmostFull: "disk_almost_full", Warning, Level, 0 s, "the disk has enough free space again";
    DataDamaged: "data_damaged", Warning, Level, 0 s, "the damaged data are repaired";
    DataRepaired: "data_repaired", Notice, Edge, 0 s, "no damage had to be repaired for a minute";
    DirectoryUnwritable: "directory_unwritable", Warning, Level, 0 s, "this server can write to its directory again";
    LogNotExtended: "log_not_extended", Warning, Level, 0 s, "the log has its next file now";
    SnapshotFailed: "snapshot_failed", Warning, Level, 0 s, "snapshots can be made again";
    FileNotDeleted: "file_not_deleted", Notice, Edge, 0 s, "no deletion of a file has failed for a minute";

    // Replicas. The first two are logged in detail when they begin, so the registry only reminds of them.
    Stopped: "stopped", Critical, Level, 60 s, "the replica runs again";
    StateFailed: "state_failed", Critical, Level, 60 s, "the replica applies commands again";
    LogDiverged: "log_diverged", Critical, Edge, 0 s, "no leader has lacked the committed entries of this node for a minute";
    ReplicaStalled: "replica_stalled", Critical, Level, 0 s, "the replica makes progress again";
    NoLeader: "no_leader", Critical, Level, 10 s, "the time without a leader is over, and commands are accepted again";
    LeaderUnreachable: "leader_unreachable", Critical, Level, 0 s, "this server can send to its leader again, or no longer follows it";
    CatchingUp: "catching_up", Critical, Level, 60 s, "the replica has caught up";
    ReplicasDiffer: "replicas_differ", Warning, Level, 0 s, "the replicas no longer differ";
    GroupNotStarted: "group_not_started", Critical, Level, 60 s, "the program has started the group, or no longer needs to";
    ReplicaNotReconciled: "replica_not_reconciled", Warning, Level, 0 s, "the replicas on this server can be started and deleted again";

    // Other members.
    MemberSilent: "member_silent", Warning, Level, 0 s, "{} is no longer a silent member";
    FollowerDiverged: "follower_diverged", Warning, Edge, 0 s, "{} has not contradicted the log of this node for a minute";
    FollowerBehind: "follower_behind", Warning, Level, 0 s, "{} is no longer behind this server";
    SnapshotTooSlow: "snapshot_too_slow", Warning, Edge, 0 s, "no snapshot was slower than the log for a minute";
    MembershipDelayed: "membership_delayed", Warning, Level, 10 s, "the delayed changes of members are done";
    RemovalDelayed: "removal_delayed", Warning, Level, 30 s, "this server no longer waits for groups to leave a server";
    UpgradeDelayed: "upgrade_delayed", Warning, Level, 3600 s, "nothing delays a new version of the state any more";
    CommandUnknown: "command_unknown", Notice, Edge, 0 s, "no unknown command has arrived for a minute";
    WaitingForServers: "waiting_for_servers", Warning, Level, 10 s, "the other servers have answered";

    // Connections between servers.
    Disconnected: "disconnected", Warning, Level, 5 s, "connected to {} again";
    NotListening: "not_listening", Warning, Level, 0 s, "other nodes can connect to this one again";
    SnapshotNotSent: "snapshot_not_sent", Notice, Edge, 0 s, "snapshots to {} no longer fail";
    MessageTooLarge: "message_too_large", Warning, Edge, 0 s, "no message to {} was too large for a minute";
    AddressUnknown: "address_unknown", Notice, Edge, 1 s, "messages to {} no longer lack an address";
    AddressTaken: "address_taken", Warning, Edge, 0 s, "this server has had no conflict about its address for a minute";
    Unattached: "unattached", Notice, Edge, 1 s, "the node was attached, and gets the messages that come";
    CallerRefused: "caller_refused", Notice, Edge, 0 s, "no connection was refused for the reason `{}` for a minute";
    InvalidData: "invalid_data", Notice, Edge, 0 s, "no connection had invalid data for a minute";
    InvalidMessage: "invalid_message", Notice, Edge, 0 s, "no invalid message has arrived for a minute";
    CredentialsUnusable: "credentials_unusable", Warning, Level, 1 s, "the credentials can be reloaded again";
    CertificateExpiring: "certificate_expiring", Warning, Level, 0 s, "no certificate expires soon any more";

    // Load.
    Overloaded: "overloaded", Warning, Edge, 0 s, "this node has dropped nothing for a minute, and keeps up again";
    ClientsThrottled: "clients_throttled", Warning, Edge, 5 s, "for a minute, this server has kept up with its clients";
    ClientRefused: "client_refused", Warning, Edge, 0 s, "for a minute, all new clients were served";
    RequestForbidden: "request_forbidden", Notice, Edge, 0 s, "no request was forbidden for a minute";
    SlowLoop: "slow_loop", Notice, Edge, 0 s, "heartbeats have been on time for a minute: this node keeps up again";
    LogLinesDropped: "log_lines_dropped", Warning, Edge, 0 s, "no log line was dropped for a minute";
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
