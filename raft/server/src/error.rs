//! The error for which a server or a group does not start.

use std::{io, path::PathBuf, time::Duration};

use crate::{
    consensus::NodeId,
    log::OpenError,
    node::{StartError, StopReason},
    protocol::VersionSupport,
    tcp::{SecretError, TcpError},
    util::{list, resource_errors::remedy},
};

/// The advice for a directory that a server cannot use any more. It must never say to delete the directory,
/// because that may have the only copy of an entry.
const TAKE_OVER: &str = "If every group has a leader without this server, move its directory aside, and start it at \
    the same address with `join` and `take_over`. Keep the old directory until all groups are healthy, because a recovery \
    may need it. If a group cannot elect a leader, see docs/guide/recovery.md";

/// Why a server or a group does not start, or why a server does not keep running. Each message says what to
/// do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// A setting is missing or impossible, such as a list of servers that lacks this one.
    #[error("{reason}")]
    InvalidSetting {
        /// The method whose call must be corrected, such as `listen`, `cluster` or `group`.
        setting: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// Another server uses this directory. If it is stopping, try again.
    #[error("another process uses the directory {}: each server needs one of its own", .0.display())]
    DirectoryInUse(PathBuf),
    /// The directory is not that of a server, and is not empty.
    #[error(
        "{} contains `{}`, but not the data of a server: check the path. A new server needs an empty \
         directory",
        path.display(), entry.display()
    )]
    DirectoryNotEmpty {
        /// The directory.
        path: PathBuf,
        /// The name of something in it.
        entry: PathBuf,
    },
    /// The other servers do not let this one create or join a cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// At its first start, a restored server has found another cluster at one of its configured addresses.
    /// Usually, the same backup was restored on several machines. The directory is unchanged.
    #[error(
        "this server would start a second cluster: its configured peer {address} already belongs to cluster \
         {cluster:016x}; join that cluster with a new directory. To start from this directory on purpose, stop \
         that server or remove it from the address list"
    )]
    RivalCluster {
        /// The address of the other server.
        address: String,
        /// The id of its cluster.
        cluster: u64,
    },
    /// The timeout has passed before the other servers were ready. It is safe to try again.
    #[error("the server did not start in time: it has waited for {waited_for}")]
    TimedOut {
        /// What was missing, with the last error.
        waited_for: String,
    },
    /// The metadata had no leader within the [timeout](crate::server::GroupBuilder::timeout). It is safe to
    /// try again.
    #[error(
        "cannot find out whether the group {group} exists: check that this server and a majority of the \
         servers are running, then try again"
    )]
    GroupTimedOut {
        /// The name of the group.
        group: String,
    },
    /// The cluster cannot have the group, for example on the servers that were named.
    #[error("the group {group} cannot be created: {reason}")]
    GroupRejected {
        /// The name of the group.
        group: String,
        /// The answer of the cluster.
        reason: String,
    },
    /// The group was removed during the call.
    #[error("the group {group} was removed while it was started: start it again to have a new one")]
    GroupRemoved {
        /// The name of the group.
        group: String,
    },
    /// This program has already started the group with another type of state.
    #[error(
        "the group {group} runs with a state of the type {running}, not {requested}: give each group a name \
         of its own"
    )]
    TypeMismatch {
        /// The name of the group.
        group: String,
        /// The type in the first call.
        running: &'static str,
        /// The type in this call.
        requested: &'static str,
    },
    /// The call came from a thread that the start of a group may need.
    #[error("a closure or a method of a state cannot start a group: return first, and start it afterwards")]
    WouldDeadlock,
    /// The data need a later [version](crate::Replicated::VERSION) of the program.
    #[error(
        "{}the servers have switched to version {needed} of the state, and this program supports it only up \
         to version {supported}: start a program that supports version {needed}",
        name_group(group.as_deref())
    )]
    ApplicationTooOld {
        /// The name of the group, or `None` for the main group.
        group: Option<String>,
        /// The active version of the state.
        needed: u32,
        /// The latest version that this program supports.
        supported: u32,
    },
    /// A later version of this library has written to this directory.
    #[error("a later version of this program has written to {}: run that version", .0.display())]
    UnknownFormat(PathBuf),
    /// The server was removed from its cluster.
    #[error(
        "this server was removed from its cluster: to make it a new member, empty its directory and start it \
         with `join`"
    )]
    Removed,
    /// The directory cannot be used.
    #[error(
        "cannot use the directory {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(
            .cause,
            "check that the disk works and has free space, and that this process may write there"
        )
    )]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// A file in the directory is damaged or missing, or belongs to another server.
    #[error("{} {problem}. {TAKE_OVER}", path.display())]
    Corrupt {
        /// The file or the directory.
        path: PathBuf,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// Entries or the snapshot of the metadata or of the main group are damaged, and no other server has
    /// helped within the [timeout](crate::ServerBuilder::timeout), or there is none.
    #[error("the log in {} is damaged: {reason}", path.display())]
    NotRepaired {
        /// The directory of the log.
        path: PathBuf,
        /// What is damaged, and what its repair needs.
        reason: String,
    },
    /// The server cannot listen at its address.
    #[error(
        "cannot listen at {address}: {cause}; {remedy}",
        remedy = remedy(
            .cause,
            "check that the address belongs to this machine, and that no other program uses it"
        )
    )]
    Listen {
        /// The address.
        address: String,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The operating system cannot start a thread, or create the poller that the thread needs.
    #[error(
        "cannot start a thread: {0}; {remedy}",
        remedy = remedy(.0, "raise the limit on threads, or stop other programs")
    )]
    Thread(io::Error),
    /// [`run_until_signal`](crate::Server::run_until_signal) cannot catch the signals.
    #[error("cannot catch SIGTERM and SIGINT: {0}; raise the limit on open files (`ulimit -n`)")]
    Signals(io::Error),
    /// The secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The configuration of the network is not usable.
    #[error(transparent)]
    Network(#[from] TcpError),
    /// The log cannot be opened.
    #[error("{}", describe(.0))]
    Log(OpenError),
    /// The node does not start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The server has stopped.
    #[error(transparent)]
    Stopped(StopReason),
}

quorate_consensus::debug_with_message! {
    ServerError: InvalidSetting, DirectoryInUse, DirectoryNotEmpty, Join, RivalCluster, TimedOut, GroupTimedOut,
    GroupRejected, GroupRemoved, TypeMismatch, WouldDeadlock, ApplicationTooOld, UnknownFormat, Removed, Directory,
    Corrupt, NotRepaired, Listen, Thread, Signals, Secret, Network, Log, Node, Stopped
}

impl From<OpenError> for ServerError {
    fn from(error: OpenError) -> Self {
        Self::Log(error)
    }
}

/// Why a new server cannot create or join a cluster.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// An earlier start has begun to create a cluster with another list of servers.
    #[error(
        "this server has already begun to create a cluster of {}: start it with that list. If it has another \
         address now, and the cluster exists, empty its directory and start it with `join`; if the cluster \
         does not exist yet, empty the directories of all of them",
        list(earlier)
    )]
    ListChanged {
        /// The addresses in that list.
        earlier: Vec<String>,
    },
    /// A server in the list belongs to a cluster, so this one must [join](crate::ServerBuilder::join).
    #[error(
        "{address} belongs to a cluster already, and the directory of this server is new: start it with \
         `join`. If it was a member, and its data are lost, add `take_over`, so that it replaces its old \
         self under a new id"
    )]
    ClusterExists {
        /// The address of the other server.
        address: String,
    },
    /// A cluster has a member at this address, which this server must [take
    /// over](crate::ServerBuilder::take_over).
    #[error(
        "a server of the cluster {cluster:016x} regards this server as a member, but the directory of this \
         server is new: it seems that its data are lost. Start it with `join` and `take_over`. If you want \
         to give up that cluster instead, stop all its servers first"
    )]
    DataLost {
        /// The id of that cluster.
        cluster: u64,
    },
    /// An initial member has lost its directory before the cluster existed.
    #[error(
        "the cluster with {address} cannot be created, because the directory of a server was emptied \
         meanwhile: stop all initial members, empty their directories, and start them again"
    )]
    MemberEmptied {
        /// The address of the other server.
        address: String,
    },
    /// An initial member was started with `join`.
    #[error("{address} is waiting to join an existing cluster: start all initial members with the same list")]
    MemberJoins {
        /// The address of the other server.
        address: String,
    },
    /// The clocks of two initial members differ too much.
    #[error(
        "the clocks of this machine and of the one at {address} are {apart:.0?} apart: set both by NTP, then \
         start again"
    )]
    ClockSkew {
        /// The address of the other server.
        address: String,
        /// The difference.
        apart: Duration,
    },
    /// A member that is not running is listed at this server's address.
    #[error(
        "{by} is already listed at the address of this server. If {by} is this server, and its data are \
         lost, start it with `take_over`; if it is another server, use another address for this one"
    )]
    AddressTaken {
        /// That member.
        by: NodeId,
    },
    /// The cluster does not accept this server for another reason.
    #[error("{address} does not let this server join the cluster: {reason}")]
    Rejected {
        /// The address of the other server.
        address: String,
        /// Its answer.
        reason: String,
    },
    /// The handshake has failed for a lasting reason, such as another secret.
    #[error("cannot communicate with {address}: {reason}")]
    Handshake {
        /// The address of the other server.
        address: String,
        /// What does not match.
        reason: String,
    },
}

quorate_consensus::debug_with_message! {
    JoinError: ListChanged, ClusterExists, DataLost, MemberEmptied, MemberJoins, ClockSkew, AddressTaken,
    Rejected, Handshake
}

fn name_group(group: Option<&str>) -> String {
    group.map(|name| format!("the group {name} does not start: ")).unwrap_or_default()
}

impl VersionSupport {
    /// Fails if the program does not support the version that it needs.
    pub(crate) fn check(self) -> Result<(), ServerError> {
        let Self { known, needed } = self;
        if known >= needed {
            return Ok(());
        }
        Err(ServerError::ApplicationTooOld { group: None, needed, supported: known })
    }
}

/// Describes an error of the log. For damage, it gives the advice for a server instead of that for a single
/// node.
fn describe(error: &OpenError) -> String {
    if let OpenError::Corrupt(corruption) = error {
        format!("{corruption}; check the disk. {TAKE_OVER}")
    } else if let OpenError::Io { cause, .. } = error {
        format!("{error}; {}", remedy(cause, "check the disk, its free space and the permissions"))
    } else {
        error.to_string()
    }
}
