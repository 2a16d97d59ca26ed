//! The resources that all groups of a server share: the log, the network and the threads.

use std::sync::{Arc, atomic::AtomicU64};

use slog::Logger;

use super::{digests::Digests, failure::Failures, metadata_cache::MetadataCache, versions::Versions};
use crate::{
    consensus::{Config, Envelope, Membership, NodeId},
    env::sync::RwLock,
    group::GroupId,
    health::Conditions,
    log::DiskLog,
    metadata::InitialMembers,
    node::{Host, Options},
    sessions::SystemState,
    transport::{Transport, tcp::TcpTransport},
    typed::StateDirs,
    util::blocking_pool::BlockingPool,
};

/// The settings of a group's replica. [`GroupBuilder::configure`](crate::server::GroupBuilder::configure) changes them.
///
/// The defaults are the settings of the server's own state, except that a group keeps less of its log, because there
/// may be thousands of groups: 64 KiB in memory ([`Config::max_log_bytes_in_memory`]), and 8 MiB on disk until a
/// snapshot replaces it ([`Options::compact_after_bytes`]).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupConfig {
    /// The configuration of Raft. The server chooses the node's id and the random seed itself.
    pub raft: Config,
    /// The options of the node's runtime.
    pub node: Options,
}

impl GroupConfig {
    /// Returns the default settings for named groups, on a server whose main group has these settings.
    pub(crate) fn for_named_group(&self) -> Self {
        let Self { mut raft, mut node } = self.clone();
        raft.max_log_bytes_in_memory = raft.max_log_bytes_in_memory.min(64 << 10);
        node.compact_after_bytes = node.compact_after_bytes.min(8 << 20);
        Self { raft, node }
    }
}

/// The resources that all replicas on a server share.
pub(crate) struct ServerContext {
    /// The id of this server.
    pub(crate) server: NodeId,
    pub(crate) initial_members: InitialMembers,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) versions: Arc<Versions>,
    /// `None` after the server has stopped. Other handles may still exist then, and must not keep the directory locked.
    pub(crate) resources: RwLock<Option<NodeResources>>,
    /// `None` for a server that is alone and does not listen for others.
    pub(crate) transport: Option<TcpTransport>,
    /// The directory for states that store themselves on disk.
    pub(crate) states: StateDirs,
    pub(crate) digests: Arc<Digests>,
    /// The threads for reads in the background.
    pub(crate) read_threads: Arc<BlockingPool>,
    pub(crate) failures: Arc<Failures>,
    /// How many log lines this server has dropped since the watchdog's last check.
    pub(crate) dropped_lines: Arc<AtomicU64>,
    pub(crate) seed: u64,
    pub(crate) conditions: Conditions,
    pub(crate) logger: Logger,
}

/// The log and the threads that are necessary to run nodes.
#[derive(Clone)]
pub(crate) struct NodeResources {
    pub(crate) log: DiskLog,
    pub(crate) host: Host,
}

/// A replica that must run on this server.
pub(crate) struct ReplicaSpec {
    pub(super) node: NodeId,
    /// The members with which the group began.
    pub(crate) initial_members: Membership,
    /// The epoch and the version with which it began.
    pub(super) system: SystemState,
    /// Whether the replica campaigns at once if the group is new.
    pub(super) campaigns_first: bool,
}

impl ServerContext {
    /// Returns the log and the threads for nodes, unless the server has stopped.
    pub(crate) fn resources(&self) -> Option<NodeResources> {
        self.resources.read().clone()
    }

    /// Returns the log, unless the server has stopped.
    pub(crate) fn log(&self) -> Option<DiskLog> {
        self.resources.read().as_ref().map(|resources| resources.log.clone())
    }

    /// Returns whether the server has begun to stop its replicas.
    pub(crate) fn is_stopping(&self) -> bool {
        self.resources.read().is_none()
    }

    /// Returns the replica of the group that must run on this server, if there is one.
    pub(crate) fn spec(&self, group: GroupId) -> Option<ReplicaSpec> {
        let metadata = self.metadata.read();
        // These two start before the metadata list a server that joins, and at every start, because the server needs their status.
        if group <= GroupId::MAIN {
            let has_left =
                self.metadata.has_synced() && metadata.groups.last_replica_on(group, self.server).is_some();
            let (initial_members, system) =
                (self.initial_members.membership(), SystemState::new(self.initial_members.epoch(), 1));
            return (!has_left).then_some(ReplicaSpec {
                node: self.server,
                initial_members,
                system,
                campaigns_first: false,
            });
        }
        let placement = metadata.groups.group(group)?;
        let (node, initial_members) = (placement.replica_on(self.server)?, placement.initial_members());
        // This distributes the first leaders of many groups among the servers.
        let first = placement.members.get(group.0 as usize % placement.members.len().max(1));
        let campaigns_first = first == Some(&node) && initial_members.voters.contains(node);
        let system = SystemState::new(placement.epoch, placement.version);
        Some(ReplicaSpec { node, initial_members, system, campaigns_first })
    }

    /// Stores what the metadata say about the skipped commands of a group, if they list a replica on this server.
    pub(crate) fn learn_skips(&self, group: GroupId) {
        let placement = self.metadata.read().groups.group(group).filter(|it| it.skip_round > 0).cloned();
        if let Some(placement) = placement.filter(|it| it.replica_on(self.server).is_some()) {
            self.failures.skips.learn(group, placement.skip_round, &placement.skipped);
        }
    }
}

/// The network of a group on a server that is alone, and does not listen for others.
pub(super) struct NoNetwork(pub(super) GroupId);

impl Transport for NoNetwork {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        messages.clear();
    }

    fn group(&self) -> GroupId {
        self.0
    }
}
