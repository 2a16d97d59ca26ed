//! The errors for which a server or a group does not start.

use std::{collections::BTreeSet, io, path::PathBuf, time::Duration};

use crate::{
    protocol::VersionSupport,
    runtime::{StartError, StopReason},
    storage::OpenError,
    transport::tcp::{SecretError, TcpError},
};

/// The advice for a directory that a server cannot use any more. It must never say to delete the directory, because that
/// may have the only copy of an entry.
const TAKE_OVER: &str = "If every group has a leader without this server, move its directory aside, and start it at \
    the same address with `join` and `take_over`. Keep the old directory until all groups are healthy, because a recovery \
    may need it. If a group cannot elect a leader, see the page `recovery` of the guide";

/// The reasons why a server does not start, or does not keep running. Each message says what to do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The directory cannot be used.
    #[error("cannot use the directory {}: {source}; check that the disk works and has free space, and that this process may write there", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another process runs a server in the directory.
    #[error("another process uses the directory {}: each server needs one of its own", .0.display())]
    InUse(PathBuf),
    /// A file is damaged: its content has changed since it was written.
    #[error("{} is damaged, so this server cannot trust its directory. {TAKE_OVER}", .0.display())]
    Damaged(PathBuf),
    /// Entries or the snapshot of the metadata or of the main group are damaged, and no other server has helped within the
    /// [timeout](crate::ServerBuilder::timeout), or there is none.
    #[error("the log in {} is damaged: {reason}", path.display())]
    NotRepaired {
        /// The directory of the log.
        path: PathBuf,
        /// What is missing, and what to do.
        reason: String,
    },
    /// The directory was written by a later version.
    #[error("a later version of this program has written to {}: run that version", .0.display())]
    Newer(PathBuf),
    /// There is a log, but the file that says to which server it belongs is missing.
    #[error("{} holds a log, but no file `identity`: restore that file if you can. {TAKE_OVER}", .0.display())]
    IdentityMissing(PathBuf),
    /// The log is missing, or it belongs to another server.
    #[error("the log in {} is not the one that this server had: its data are lost. {TAKE_OVER}", .0.display())]
    LogReplaced(PathBuf),
    /// The list of initial members names a server twice.
    #[error("the list of the cluster's servers names {0} twice: name each of them once")]
    NamedTwice(String),
    /// The list of initial members does not contain this server.
    #[error(
        "the list of the cluster's servers does not contain {own}, the address of this server: add it, or use \
        `advertise` to set the address that this server has in the list"
    )]
    NotInList {
        /// The address of this server.
        own: String,
    },
    /// The server must belong to a cluster, but has no address at which the others can reach it.
    #[error("the server has no address: use `listen` to set the address at which the others reach it")]
    NoAddress,
    /// The server was started with [`take_over`](crate::ServerBuilder::take_over), but without the address of a
    /// cluster.
    #[error(
        "`take_over` needs a cluster: name one of its servers with `join`; without that, this server would create a \
         new and empty cluster"
    )]
    NothingToTakeOver,
    /// The server should be a learner, but was given no cluster to join.
    #[error("a learner cannot create a cluster: name a server of an existing one with `join`")]
    LearnerWithoutCluster,
    /// The server listens on all addresses of its machine, and the others need a specific one.
    #[error(
        "other servers cannot connect to {0}: use `advertise` to set the address at which they reach this server"
    )]
    Unspecified(String),
    /// The servers have switched to a version of the state that this program does not support.
    #[error(transparent)]
    ProgramTooOld(#[from] ProgramTooOld),
    /// The server cannot create or join a cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The timeout has expired before the other servers were ready.
    #[error("the server did not start in time: {0}")]
    TimedOut(String),
    /// The server was removed from its cluster.
    #[error(
        "this server was removed from its cluster: to make it a new member, empty its directory and start it with `join`"
    )]
    Removed,
    /// The secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The server cannot listen at its address.
    #[error(
        "cannot listen at {address}: {source}; check that the address belongs to this machine, and that no other \
        program uses it"
    )]
    Listen {
        /// The address.
        address: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The configuration of the network is not usable.
    #[error(transparent)]
    Network(#[from] TcpError),
    /// The log cannot be opened.
    #[error("{}", describe(.0))]
    Log(#[from] OpenError),
    /// The node does not start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The operating system cannot start a thread.
    #[error("cannot start a thread: {0}; raise the limit on threads, or stop other programs")]
    Thread(#[source] io::Error),
    /// [`run_until_signal`](crate::Server::run_until_signal) cannot catch the signals.
    #[error("cannot catch SIGTERM and SIGINT: {0}; raise the limit on open files (`ulimit -n`)")]
    Signals(#[source] io::Error),
    /// The server has stopped by itself.
    #[error(transparent)]
    Stopped(StopReason),
}

quorate_consensus::debug_as_display!(ServerError);

/// The reasons why a server cannot create or join a cluster.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// Two initial members have different lists of the cluster's servers.
    #[error(
        "{address} has another list of the cluster's servers ({}): start all of them with the same list",
        list(theirs)
    )]
    ListsDiffer {
        /// The address of the other server.
        address: String,
        /// The list of the other server.
        theirs: BTreeSet<String>,
    },
    /// An initial member has another address than the one in the list.
    #[error("the server at {address} uses the address {own} itself: use the same address in the list")]
    OtherAddress {
        /// The address in the list.
        address: String,
        /// The address that the server uses itself.
        own: String,
    },
    /// This server has already begun to create a cluster with another list.
    #[error(
        "this server has already begun to create a cluster of {}: start it with that list. If it has another address \
        now, and the cluster exists, empty its directory and start it with `join`; if the cluster does not exist \
        yet, empty the directories of all of them",
        list(before)
    )]
    OtherListBefore {
        /// The earlier list.
        before: BTreeSet<String>,
    },
    /// The cluster already exists, and this server does not belong to it.
    #[error(
        "{address} belongs to a cluster already, and the directory of this server is new: start it with `join`. If it \
        was a member, and its data are lost, add `take_over`, so that it replaces its old self under a new id"
    )]
    ClusterExists {
        /// The address of the server that has reported this.
        address: String,
    },
    /// An existing cluster has tried to connect to this server as one of its members.
    #[error(
        "a server of the cluster {cluster:016x} regards this server as a member, but the directory of this server is \
        new: it seems that its data are lost. Start it with `join` and `take_over`. If you want to give up that \
        cluster instead, stop all its servers first"
    )]
    Claimed {
        /// The id of that cluster.
        cluster: u64,
    },
    /// The clocks of two servers differ too much.
    #[error(
        "the clocks of this machine and of the one at {address} are {apart:.0?} apart: set both by NTP, then start again"
    )]
    ClocksApart {
        /// The address of the other server.
        address: String,
        /// The difference of the clocks.
        apart: Duration,
    },
    /// Communication with another server is not possible until the configuration is changed.
    #[error("cannot communicate with {address}: {reason}")]
    Incompatible {
        /// The address of the server.
        address: String,
        /// The reason, and what to do.
        reason: String,
    },
    /// A directory was emptied before the cluster was created.
    #[error(
        "the cluster with {address} cannot be created, because the directory of a server was emptied meanwhile: stop all \
         initial members, empty their directories, and start them again"
    )]
    EmptiedDuringBootstrap {
        /// The address of the server that has reported this.
        address: String,
    },
    /// One of the initial members is configured to join a cluster instead.
    #[error("{address} is waiting to join an existing cluster: start all initial members with the same list")]
    JoinsInstead {
        /// The address of the server.
        address: String,
    },
    /// A member of the cluster refuses this server.
    #[error("{address} does not let this server join the cluster: {reason}")]
    Refused {
        /// The address of the member.
        address: String,
        /// The reason.
        reason: String,
    },
}

quorate_consensus::debug_as_display!(JoinError);

/// The errors for which a group does not start. Each message says what to do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The name is empty, or is `(metadata)`.
    #[error("a group needs a name of its own: pass the same name to `Server::group` on all servers")]
    NoName,
    /// A thread that works for a group has tried to start one, for example in the closure of a read. That waits for the
    /// metadata, which may need this thread.
    #[error("a closure or a method of a state cannot start a group: return first, and start it afterwards")]
    WouldDeadlock,
    /// The name is too long.
    #[error("the name of a group has {length} bytes, and {max} are allowed: choose a shorter one")]
    NameTooLong {
        /// The length of the name in bytes.
        length: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// This program has started the group with a state of another type.
    #[error(
        "the group {name} runs with a state of the type {running}, not {given}: give each group a name of its own"
    )]
    OtherType {
        /// The name of the group.
        name: String,
        /// The type of the state with which it was started.
        running: &'static str,
        /// The type of the state that was given now.
        given: &'static str,
    },
    /// The servers that were chosen for the group do not belong to the cluster.
    #[error("the group {name} cannot be created there: {reason}")]
    Placement {
        /// The name of the group.
        name: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The group was removed while it was being started.
    #[error("the group {0} was removed while it was started: start it again to have a new one")]
    Removed(String),
    /// The servers have switched to a version of the group's state that this program does not support.
    #[error("the group {name} does not start: {error}")]
    ProgramTooOld {
        /// The name of the group.
        name: String,
        /// The required version.
        error: ProgramTooOld,
    },
    /// No leader has answered.
    #[error(
        "cannot find out whether the group {0} exists: check that this server and a majority of the servers are running, then try again"
    )]
    Undecided(String),
    /// This server has stopped.
    #[error("no group can be started, because this server has {0}")]
    Stopped(StopReason),
    /// The cluster has created four billion groups, and has no ids left.
    #[error("the cluster has used all ids for groups: create another cluster")]
    Full,
    /// The group's part of the log cannot be opened.
    #[error("{}", describe(.0))]
    Log(#[from] OpenError),
    /// The node does not start.
    #[error(transparent)]
    Node(#[from] StartError),
}

quorate_consensus::debug_as_display!(GroupError);

/// The program is too old for the current version of a state.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the servers have switched to version {needed} of the state, and this program supports it only up to version \
    {known}: start a program that supports version {needed}"
)]
pub struct ProgramTooOld {
    /// The version that the program must support ([`Replicated::VERSION`](crate::Replicated::VERSION)).
    pub needed: u32,
    /// The latest version that the program supports.
    pub known: u32,
}

quorate_consensus::debug_as_display!(ProgramTooOld);

impl ProgramTooOld {
    /// Fails if the program does not support the version that it needs.
    pub(crate) fn check(support: VersionSupport) -> Result<(), Self> {
        let VersionSupport { known, needed } = support;
        if known < needed { Err(Self { needed, known }) } else { Ok(()) }
    }
}

/// Describes an error of the log. For damage, it gives the advice for a server instead of that for a single node.
fn describe(error: &OpenError) -> String {
    if let OpenError::Damaged(damage) = error {
        format!("{damage}; check the disk. {TAKE_OVER}")
    } else {
        error.to_string()
    }
}

pub(crate) fn list(addresses: &BTreeSet<String>) -> String {
    addresses.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
