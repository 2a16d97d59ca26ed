//! The table of all kinds of conditions.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::Severity;

/// A row of the table.
pub(super) struct Definition {
    name: &'static str,
    pub(super) severity: Severity,
    /// How long the condition must last until it is logged, because it is normal if it is short. A status
    /// shows a critical condition at once, and any other one after this time.
    pub(super) delay: Duration,
    /// The log message for its end. `{}` stands for the other server.
    pub(super) resolved: &'static str,
}

macro_rules! kinds {
    ($($kind:ident: $name:literal, $severity:ident, $seconds:literal s, $resolved:literal;)+) => {
        /// What a [`Condition`](super::Condition) is about. It prints as its name in JSON and in the metrics.
        /// The guide (`docs/guide/conditions.md`) describes each.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum ConditionKind {
            $(#[doc = concat!("`", $name, "`")] #[serde(rename = $name)] $kind,)+
            /// A kind that only a later release knows.
            #[serde(other)]
            Unknown,
        }

        impl ConditionKind {
            pub(super) const ALL: &[Self] = &[$(Self::$kind,)+];

            pub(super) const fn definition(self) -> Definition {
                let (name, severity, seconds, resolved) = match self {
                    $(Self::$kind => ($name, Severity::$severity, $seconds, $resolved),)+
                    Self::Unknown => ("unknown", Severity::Warning, 0, ""),
                };
                Definition { name, severity, delay: Duration::from_secs(seconds), resolved }
            }
        }
    };
}

// A status lists the conditions of one severity in this order, so causes come before their effects.
kinds! {
    // Disks.
    DiskStalled: "disk_stalled", Critical, 0 s, "the disk finishes writes again";
    DiskFailed: "disk_failed", Critical, 0 s, "this server can store its data again";
    DiskFull: "disk_full", Critical, 0 s, "the disk has free space again, and commands are accepted";
    DiskSlow: "disk_slow", Warning, 0 s, "the disk is fast enough for elections again";
    DiskAlmostFull: "disk_almost_full", Warning, 0 s, "the disk has enough free space again";
    DataCorrupt: "data_corrupt", Warning, 0 s, "the damaged data are repaired";
    DirectoryUnwritable: "directory_unwritable", Warning, 0 s, "this server can write to its directory again";
    LogNotExtended: "log_not_extended", Warning, 0 s, "the log has its next file now";
    SnapshotFailed: "snapshot_failed", Warning, 0 s, "snapshots can be made again";
    // Replicas. The first two are logged in detail when they begin, so the registry only reminds of them.
    Stopped: "stopped", Critical, 60 s, "the replica runs again";
    StateMachineFailed: "state_machine_failed", Critical, 60 s, "the replica applies commands again";
    LogDiverged: "log_diverged", Critical, 0 s, "this node follows a leader again";
    ReplicaStalled: "replica_stalled", Critical, 0 s, "the replica makes progress again";
    ReadStalled: "read_stalled", Warning, 5 s, "reads in the background end again";
    NoLeader: "no_leader", Critical, 10 s, "the time without a leader is over, and commands are accepted again";
    LeaderUnreachable: "leader_unreachable", Critical, 0 s, "this server can send to its leader again, or no longer follows it";
    CatchingUp: "catching_up", Critical, 60 s, "the replica has caught up";
    FieldsDropped: "fields_dropped", Warning, 0 s, "the replica has loaded a snapshot with all its fields";
    ReplicasDiverged: "replicas_diverged", Warning, 0 s, "the replicas no longer differ";
    GroupNotStarted: "group_not_started", Critical, 60 s, "the program has started the group, or no longer needs to";
    ReplicaNotReconciled: "replica_not_reconciled", Warning, 0 s, "the replicas on this server can be started and deleted again";
    // Other members.
    RivalCluster: "rival_cluster", Critical, 0 s, "no rival cluster is detected any more";
    MemberSilent: "member_silent", Warning, 0 s, "{} is no longer a silent member";
    FollowerBehind: "follower_behind", Warning, 0 s, "{} is no longer behind this server";
    SnapshotUndelivered: "snapshot_undelivered", Warning, 0 s, "{} no longer waits for a snapshot of this node";
    MembershipDelayed: "membership_delayed", Warning, 10 s, "the delayed changes of members are done";
    RemovalDelayed: "removal_delayed", Warning, 30 s, "this server no longer waits for groups to leave a server";
    UpgradeDelayed: "upgrade_delayed", Warning, 3600 s, "nothing delays a new version of the state any more";
    WaitingForServers: "waiting_for_servers", Warning, 10 s, "the other servers have answered";
    // Connections between servers.
    Disconnected: "disconnected", Warning, 5 s, "connected to {} again";
    NotListening: "not_listening", Warning, 0 s, "other nodes can connect to this one again";
    CredentialsUnusable: "credentials_unusable", Warning, 1 s, "the credentials can be reloaded again";
    CertificateExpiring: "certificate_expiring", Warning, 0 s, "no certificate expires soon any more";
}

impl fmt::Display for ConditionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.definition().name)
    }
}
