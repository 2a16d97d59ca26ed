//! Errors from starting a server or a group.

use std::{io, path::PathBuf, time::Duration};

use crate::{
    consensus::NodeId,
    log::OpenError,
    node::{StartError, StopReason},
    protocol::VersionSupport,
    state::EncodingError,
    tcp::{SecretError, TcpError},
    util::{list, resource_errors::remedy},
};

/// The remedy for an unusable data directory. It must never advise deleting the directory, which may hold the
/// only copy of an entry.
const TAKE_OVER: &str = "if every group has a leader without this server, move its directory aside and start it at the same \
     address with `join` and `take_over` (keep the old directory until all groups are healthy, because a \
     recovery may need it; see docs/guide/recovery.md)";

/// An error that prevents a server or group from starting, or that stops a running server. The message
/// suggests a remedy.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// A setting is missing or invalid, such as a server list that does not include this server.
    #[error("{reason}")]
    InvalidSetting {
        /// The method that configures the setting, such as `listen`, `cluster` or `group`.
        setting: &'static str,
        /// A description of the problem and its remedy.
        reason: String,
    },
    /// Another server is using this directory. Retry if that server is shutting down.
    #[error("directory {} is in use by another process; each server needs its own", .0.display())]
    DirectoryInUse(PathBuf),
    /// The directory is neither empty nor a server's data directory.
    #[error(
        "{} contains `{}` but no server data; a new server needs an empty directory, so check the path",
        path.display(), entry.display()
    )]
    DirectoryNotEmpty {
        /// The directory.
        path: PathBuf,
        /// The name of one of the directory's entries.
        entry: PathBuf,
    },
    /// An import, a restore or a recovery into the directory was interrupted or is still running.
    #[error(
        "{} contains an unfinished import, restore or recovery; run it again before starting the server",
        .0.display()
    )]
    DirectoryUnfinished(PathBuf),
    /// The state passed to `start` is too large to be recorded as a new group's initial state.
    #[error(
        "the state passed to `start` is larger than {max_bytes} bytes; load existing data once with \
         `quorate::Import`, and pass an empty state to `start`"
    )]
    InitialStateTooLarge {
        /// The maximum size of the encoded state: 1 MiB, unless the message or entry limit was lowered.
        max_bytes: usize,
    },
    /// The state passed to `start` cannot be recorded as a new group's initial state.
    #[error("cannot encode the state passed to `start`: {0}")]
    InitialStateNotEncoded(EncodingError),
    /// This server cannot create or join a cluster with the other servers.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// This server has a cluster of its own that never had another member, and a different cluster responds at
    /// one of its configured addresses. Usually, the server once ran without `join`, or the same data was
    /// imported or restored on several machines. The directory is unchanged.
    #[error(
        "this server would start a second cluster: its configured peer {address} already belongs to \
         cluster {cluster:016x}; either cluster may hold newer data, so choose the one to keep, move the \
         other's directories aside and restart its servers with `join` (if both are intended, remove that \
         address from `cluster` or `join`)"
    )]
    RivalCluster {
        /// The address of the other server.
        address: String,
        /// The other server's cluster ID.
        cluster: u64,
    },
    /// The other servers were not ready before the timeout. Retrying is safe.
    #[error("server startup timed out waiting for {waited_for}")]
    TimedOut {
        /// A description of what the server was waiting for, including the last error.
        waited_for: String,
    },
    /// The metadata group had no leader within the [timeout](crate::server::GroupBuilder::timeout). Retrying
    /// is safe.
    #[error(
        "timed out looking up group {group}; check that this server and a majority of the cluster are \
         running and have free disk space"
    )]
    GroupTimedOut {
        /// The name of the group.
        group: String,
    },
    /// The cluster cannot create the group, for example because it cannot be placed on the requested servers.
    #[error("cannot create group {group}: {reason}")]
    GroupRejected {
        /// The name of the group.
        group: String,
        /// The reason given by the cluster.
        reason: String,
    },
    /// The group was removed during the call.
    #[error("group {group} was removed while it was starting; start it again to create a new one")]
    GroupRemoved {
        /// The name of the group.
        group: String,
    },
    /// The application already started the group with a different state machine type.
    #[error(
        "group {group} is already running with state machine type {running}, not {requested}; give each \
         group a unique name"
    )]
    TypeMismatch {
        /// The name of the group.
        group: String,
        /// The type in the first call.
        running: &'static str,
        /// The type in this call.
        requested: &'static str,
    },
    /// The call would block a thread that may be needed to start the group.
    #[error("a read closure or state machine method cannot start a group; start it after returning")]
    WouldDeadlock,
    /// The data requires a newer [version](crate::Replicated::VERSION) of the application.
    #[error(
        "{}the cluster uses state machine version {needed}, but this application only supports up to \
         version {supported}; upgrade it to support version {needed}",
        name_group(group.as_deref())
    )]
    ApplicationTooOld {
        /// The name of the group, or `None` for the main group.
        group: Option<String>,
        /// The active state machine version.
        needed: u32,
        /// The latest version that the application supports.
        supported: u32,
    },
    /// The directory was written by a newer version of this library.
    #[error("{} was written by a newer version of this application; run that version", .0.display())]
    UnknownFormat(PathBuf),
    /// The server was removed from its cluster.
    #[error(
        "this server was removed from its cluster; to rejoin as a new member, empty its directory and \
         start it with `join`"
    )]
    Removed,
    /// The directory cannot be used.
    #[error(
        "cannot use the directory {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(
            .cause,
            "check the disk, its free space and the permissions"
        )
    )]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// A file in the directory is corrupt or missing, or belongs to another server.
    #[error("{} {problem}; {TAKE_OVER}", path.display())]
    Corrupt {
        /// The file or the directory.
        path: PathBuf,
        /// A description of the problem.
        problem: &'static str,
    },
    /// The metadata group or the main group has corrupt entries or a corrupt snapshot, and no other server
    /// provided a copy within the [timeout](crate::ServerBuilder::timeout), or there is no other server.
    #[error("the data in {} is corrupt: {reason}", path.display())]
    NotRepaired {
        /// The data directory.
        path: PathBuf,
        /// A description of the corruption and of what is needed to repair it.
        reason: String,
    },
    /// The server cannot listen on its address.
    #[error(
        "cannot listen on {address}: {cause}; {remedy}",
        remedy = remedy(
            .cause,
            "check that the address belongs to this machine and is not in use"
        )
    )]
    Listen {
        /// The address.
        address: String,
        /// The OS error.
        cause: io::Error,
    },
    /// The operating system cannot start a thread, or create the poller that the thread needs.
    #[error(
        "cannot start a thread: {0}; {remedy}",
        remedy = remedy(.0, "raise the limit on threads")
    )]
    Thread(io::Error),
    /// [`run_until_signal`](crate::Server::run_until_signal) cannot install its signal handlers.
    #[error("cannot catch SIGTERM and SIGINT: {0}; raise the limit on open files (`ulimit -n`)")]
    Signals(io::Error),
    /// The secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The network configuration is invalid.
    #[error(transparent)]
    Network(#[from] TcpError),
    /// The log cannot be opened.
    #[error("{}", describe(.0))]
    Log(OpenError),
    /// The node failed to start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The server has stopped.
    #[error(transparent)]
    Stopped(StopReason),
}

quorate_consensus::debug_with_message! {
    ServerError: InvalidSetting, DirectoryInUse, DirectoryNotEmpty, DirectoryUnfinished,
    InitialStateTooLarge, InitialStateNotEncoded, Join, RivalCluster, TimedOut, GroupTimedOut,
    GroupRejected, GroupRemoved, TypeMismatch, WouldDeadlock, ApplicationTooOld, UnknownFormat, Removed, Directory,
    Corrupt, NotRepaired, Listen, Thread, Signals, Secret, Network, Log, Node, Stopped
}

impl From<OpenError> for ServerError {
    fn from(error: OpenError) -> Self {
        Self::Log(error)
    }
}

/// An error that prevents a new server from creating or joining a cluster.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// A previous run started creating a cluster with a different server list.
    ///
    /// Restart with the original list. If this server's address has changed and the cluster already exists,
    /// empty this server's directory and start it with `join`. Empty the directories of all initial members only
    /// if `start` has never succeeded on any of them: the others may have created the cluster without this server.
    #[error(
        "this server already started creating a cluster with a different server list ({}); start it with \
         that list",
        list(earlier)
    )]
    ListChanged {
        /// The addresses in the original list.
        earlier: Vec<String>,
    },
    /// A listed server already belongs to a cluster, so this server must [join](crate::ServerBuilder::join)
    /// it.
    #[error(
        "{address} already belongs to a cluster, but this server's directory is new; start this server \
         with `join` (plus `take_over` if it is a member that lost its data)"
    )]
    ClusterExists {
        /// The address of the other server.
        address: String,
    },
    /// A cluster already has a member at this server's address, and this server must [take
    /// over](crate::ServerBuilder::take_over) from that member. To abandon that cluster instead, stop all of
    /// its servers first.
    #[error(
        "this server seems to have lost its data: cluster {cluster:016x} lists it as a member, but its \
         directory is new; start it with `join` and `take_over`"
    )]
    DataLost {
        /// The ID of the existing cluster.
        cluster: u64,
    },
    /// An initial member lost its directory before the cluster was created.
    #[error(
        "cannot create the cluster with {address} because a server's directory was emptied during \
         bootstrap; stop all initial members, empty their directories, and restart them"
    )]
    MemberDataLost {
        /// The address of the other server.
        address: String,
    },
    /// An initial member was started with `join`.
    #[error("{address} is waiting to join an existing cluster; start all initial members with the same list")]
    InitialMemberJoining {
        /// The address of the other server.
        address: String,
    },
    /// Two initial members passed different states to `start`. No cluster was created.
    #[error(
        "cannot create the cluster because {address} has a different initial state; pass equal states to \
         `start` on all initial members, or load existing data once with `quorate::Import`"
    )]
    InitialStatesDiffer {
        /// The address of the other server.
        address: String,
    },
    /// An interrupted bootstrap has already recorded an initial state, which differs from the one that an initial
    /// member now passes to `start`.
    #[error(
        "cannot create the cluster with {address} because an earlier attempt has already recorded a different \
         initial state; pass that state to `start` on all initial members, or restart them all with new \
         directories"
    )]
    InitialStateChanged {
        /// The address of the other server.
        address: String,
    },
    /// The clocks of two initial members differ too much.
    #[error("the clocks of this machine and {address} are {apart:.0?} apart; synchronize both with NTP")]
    ClockSkew {
        /// The address of the other server.
        address: String,
        /// The clock skew.
        apart: Duration,
    },
    /// This server's address belongs to a member that is not running. Use a different address, unless this
    /// server is meant to replace that member.
    #[error(
        "this server's address is already registered to {by}; if this server is {by} and lost its data, \
         start it with `take_over`"
    )]
    AddressTaken {
        /// The member registered at the address.
        by: NodeId,
    },
    /// The cluster rejected this server for another reason.
    #[error("{address} did not let this server join the cluster: {reason}")]
    Rejected {
        /// The address of the other server.
        address: String,
        /// The reason given by the other server.
        reason: String,
    },
    /// The handshake failed with a permanent error, such as a secret mismatch.
    #[error("cannot communicate with {address}: {reason}")]
    Handshake {
        /// The address of the other server.
        address: String,
        /// A description of the mismatch.
        reason: String,
    },
}

quorate_consensus::debug_with_message! {
    JoinError: ListChanged, ClusterExists, DataLost, MemberDataLost, InitialMemberJoining, InitialStatesDiffer,
    InitialStateChanged, ClockSkew, AddressTaken, Rejected, Handshake
}

fn name_group(group: Option<&str>) -> String {
    group.map(|name| format!("cannot start group {name}: ")).unwrap_or_default()
}

impl VersionSupport {
    /// Fails if the application does not support the required version.
    pub(crate) fn check(self) -> Result<(), ServerError> {
        let Self { known, needed } = self;
        if known >= needed {
            return Ok(());
        }
        Err(ServerError::ApplicationTooOld { group: None, needed, supported: known })
    }
}

/// Describes a log error. For corruption, suggests the remedy for a server instead of the one for a
/// standalone node.
fn describe(error: &OpenError) -> String {
    if let OpenError::Corrupt(corruption) = error {
        format!("{corruption} (the disk may be failing); {TAKE_OVER}")
    } else if let OpenError::Io { cause, .. } = error {
        format!("{error}; {}", remedy(cause, "check the disk, its free space and the permissions"))
    } else {
        error.to_string()
    }
}
