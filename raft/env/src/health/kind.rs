//! The table of condition kinds.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::Severity;

/// The properties of a condition kind.
pub(super) struct Definition {
    name: &'static str,
    pub(super) severity: Severity,
    /// How long the condition must persist before it is logged, since brief occurrences are normal. The
    /// status shows critical conditions immediately and others after this delay.
    pub(super) delay: Duration,
    /// The message logged when the condition clears. `{}` is replaced with the peer's ID.
    pub(super) resolved: &'static str,
}

macro_rules! kinds {
    ($($kind:ident: $name:literal, $severity:ident, $seconds:literal s, $resolved:literal;)+) => {
        /// The kind of a [`Condition`](super::Condition). Displays as the name used in JSON and metrics. The
        /// guide (`docs/guide/conditions.md`) describes each kind.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum ConditionKind {
            $(#[doc = concat!("`", $name, "`")] #[serde(rename = $name)] $kind,)+
            /// A kind introduced in a later release.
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

// The status lists conditions of equal severity in this order, so causes come before their effects.
kinds! {
    // Disks.
    DiskStalled: "disk_stalled", Critical, 0 s, "disk writes are completing again";
    DiskFailed: "disk_failed", Critical, 0 s, "this server can persist data again";
    DiskFull: "disk_full", Critical, 0 s, "the disk has free space again; accepting commands";
    DiskSlow: "disk_slow", Warning, 0 s, "the disk is fast enough for elections again";
    DiskAlmostFull: "disk_almost_full", Warning, 0 s, "the disk has enough free space again";
    DataCorrupt: "data_corrupt", Warning, 0 s, "the corrupt data was repaired";
    DirectoryUnwritable: "directory_unwritable", Warning, 0 s, "this server can write to its directory again";
    SegmentAllocationFailed: "segment_allocation_failed", Warning, 0 s, "the next log segment was created";
    SnapshotFailed: "snapshot_failed", Warning, 0 s, "snapshots can be created again";
    InitialSnapshotPending: "initial_snapshot_pending", Warning, 2 s, "commands no longer wait for the first snapshot";
    // Replicas. `Stopped` and `StateMachineFailed` are logged in detail where they occur, so the registry
    // only logs reminders.
    Stopped: "stopped", Critical, 60 s, "the replica is running again";
    StateMachineFailed: "state_machine_failed", Critical, 60 s, "the replica is applying commands again";
    LogDiverged: "log_diverged", Critical, 0 s, "this node is following a leader again";
    ReplicaStalled: "replica_stalled", Critical, 0 s, "the replica is making progress again";
    ReadStalled: "read_stalled", Warning, 5 s, "background reads are completing again";
    NoLeader: "no_leader", Critical, 10 s, "a leader is available again; accepting commands";
    LeaderUnreachable: "leader_unreachable", Critical, 0 s, "this server can reach its leader again, or no longer follows it";
    CatchingUp: "catching_up", Critical, 60 s, "the replica has caught up";
    ReplicasDiverged: "replicas_diverged", Warning, 0 s, "the replicas match again";
    GroupNotStarted: "group_not_started", Critical, 60 s, "the application started the group, or no longer needs to";
    ReplicaNotReconciled: "replica_not_reconciled", Warning, 0 s, "the replicas on this server can be started and deleted again";
    // Other members.
    RivalCluster: "rival_cluster", Critical, 0 s, "the rival cluster is no longer detected";
    SeedsMisconfigured: "seeds_misconfigured", Warning, 0 s, "the `cluster` or `join` list matches the cluster again";
    MemberUnresponsive: "member_unresponsive", Warning, 0 s, "{} is responding again";
    FollowerBehind: "follower_behind", Warning, 0 s, "{} is no longer lagging behind this server";
    SnapshotUndelivered: "snapshot_undelivered", Warning, 0 s, "{} is no longer waiting for a snapshot from this node";
    MembershipDelayed: "membership_delayed", Warning, 10 s, "the delayed membership changes completed";
    RemovalDelayed: "removal_delayed", Warning, 30 s, "server removal is no longer waiting for groups to move";
    UpgradeDelayed: "upgrade_delayed", Warning, 3600 s, "the state machine version upgrade is no longer blocked";
    WaitingForServers: "waiting_for_servers", Warning, 10 s, "the other servers responded";
    // Connections between servers.
    Disconnected: "disconnected", Warning, 5 s, "reconnected to {}";
    NotListening: "not_listening", Warning, 0 s, "this node is accepting peer connections again";
    CredentialsUnusable: "credentials_unusable", Warning, 1 s, "the credentials can be reloaded again";
    CertificateExpiring: "certificate_expiring", Warning, 0 s, "certificates are no longer close to expiry";
}

impl fmt::Display for ConditionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.definition().name)
    }
}
