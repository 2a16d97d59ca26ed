//! The locally applied cluster metadata, shared by all threads. Also forwards peer addresses to the
//! transport.
//!
//! The **address book** holds one address per server. It is initialized from the `identity` file, and the
//! latest update wins: either a server's [own announcement](MetadataCache::on_announce) or a change in the
//! member table. The book must not wait for the log, because a new address cannot be committed until a
//! majority is connected. Table changes count only once the table is [up to date](MetadataCache::has_synced),
//! because a starting server replays old entries.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    io::Read,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{
    consensus::{Membership, NodeId, WriteSnapshotFn},
    data_dir::Skips,
    env::sync::Mutex,
    group::{GroupId, describe_group},
    metadata::{
        ClusterMetadata, InitialMembers, MemberInfo, MemberTable, MetadataCommand, MetadataReply,
        OptionalAddress, ServerId,
    },
    node::{BoxError, Outcome, Rejection, UnknownCommand},
    protocol::ErrorResponse,
    sessions::{Reply, SystemState},
    state::{DatabaseError, InitialState, UserState},
    tcp::TcpTransport,
    util::codec,
};

/// Receives peer updates from the metadata. Implemented by the transport, except in tests.
pub(crate) trait PeerAddresses: Send + Sync {
    fn set_peer(&self, node: ServerId, address: &str);
    /// Rejects messages from a node that was removed from the cluster.
    fn refuse_peer(&self, node: ServerId);
    /// Records that this cluster was restored from `cluster`, so that the handshake can tell the old
    /// servers why they are refused.
    fn add_predecessor(&self, cluster: u64);
}

impl PeerAddresses for TcpTransport {
    fn set_peer(&self, node: ServerId, address: &str) {
        self.set_peer(node.node_id(), address);
    }

    fn refuse_peer(&self, node: ServerId) {
        self.refuse_peer(node.node_id());
    }

    fn add_predecessor(&self, cluster: u64) {
        self.add_predecessor(cluster);
    }
}

/// A replica that must run on this server.
pub(crate) struct ReplicaSpec {
    pub(super) node: NodeId,
    pub(crate) initial_members: Membership,
    /// The group's initial epoch and version.
    pub(super) system: SystemState,
    /// `None` for the metadata group, and for a group that began with a snapshot.
    pub(super) initial_state: Option<InitialState>,
    /// Whether the replica campaigns immediately if the group is new.
    pub(super) campaigns_first: bool,
}

/// The cluster metadata, updated by the local metadata replica.
pub(crate) struct MetadataCache {
    /// This server's ID.
    pub(crate) server: ServerId,
    /// This server's leader priority. The metadata may still hold an older value.
    pub(crate) priority: u32,
    pub(crate) initial_members: InitialMembers,
    /// The main group's initial state.
    pub(crate) initial_state: Option<InitialState>,
    metadata: Mutex<Arc<ClusterMetadata>>,
    /// The groups whose placement has changed since the reconciler last asked.
    changed: Mutex<BTreeSet<GroupId>>,
    /// Whether the metadata has been up to date at least once since startup. Until then, it may still list
    /// the initial members, which may all have been replaced.
    has_synced: AtomicBool,
    /// The address book. A server's address is cleared if another server takes it. No other lock is acquired
    /// while this one is held.
    book: Mutex<BTreeMap<ServerId, OptionalAddress>>,
    /// Peers that have announced their address since startup. This lock is held while updating the address
    /// book and the transport.
    announced: Mutex<BTreeSet<ServerId>>,
    /// `None` for a standalone server that does not listen for peers.
    peers: Option<Arc<dyn PeerAddresses>>,
}

/// The cache doubles as the metadata group's state machine.
impl UserState for Arc<MetadataCache> {
    fn apply(&mut self, command: &[u8]) -> Result<Reply, DatabaseError> {
        let reply = MetadataCache::apply(self, codec::decode(command).map_err(UnknownCommand::new)?);
        Ok(Reply::User(codec::encode(&reply)))
    }

    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError> {
        Err("the metadata does not support views".into())
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let bytes = codec::encode(&*MetadataCache::snapshot(self));
        Box::new(move |output| output.write_all(&bytes))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let metadata: ClusterMetadata = codec::decode(&bytes)?;
        let after: Vec<_> = metadata.groups.groups().map(|(group, _)| group).collect();
        let before = mem::replace(&mut *self.metadata.lock(), Arc::new(metadata));
        self.changed.lock().extend(before.groups.groups().map(|(group, _)| group).chain(after));
        self.update_peers(&before.members);
        Ok(())
    }
}

impl MetadataCache {
    /// Creates the cache for the server at `address`, with no entries applied.
    pub(crate) fn new(
        info: &MemberInfo,
        address: &OptionalAddress,
        priority: u32,
        peers: Option<Arc<dyn PeerAddresses>>,
    ) -> Self {
        let cache = Self {
            server: info.node,
            priority,
            initial_members: info.initial_members.clone(),
            initial_state: info.initial_state.clone(),
            metadata: Mutex::new(Arc::new(ClusterMetadata::new(&info.initial_members))),
            changed: Mutex::default(),
            has_synced: AtomicBool::new(false),
            book: Mutex::new([(info.node, address.clone())].into()),
            announced: Mutex::default(),
            peers,
        };
        for (node, address) in &info.addresses {
            cache.set_address(*node, address);
        }
        cache
    }

    /// Returns a snapshot of the current metadata. It neither reflects nor blocks later changes.
    pub(crate) fn snapshot(&self) -> Arc<ClusterMetadata> {
        Arc::clone(&self.metadata.lock())
    }

    pub(crate) fn name_of(&self, group: GroupId) -> String {
        self.snapshot().name_of(group)
    }

    /// Formats a group's name for operator-facing messages.
    pub(crate) fn describe(&self, group: GroupId) -> String {
        describe_group(&self.name_of(group))
    }

    /// Returns the replica of the group that must run on this server, if there is one.
    pub(crate) fn spec(&self, group: GroupId) -> Option<ReplicaSpec> {
        let metadata = self.snapshot();
        // The metadata and main replicas always start, even before the metadata lists a joining server,
        // because the server needs their status.
        if !group.is_named() {
            let has_left = self.has_synced() && metadata.groups.last_replica_on(group, self.server).is_some();
            let initial_members = self.initial_members.membership();
            let system = SystemState::new(self.initial_members.epoch(), 1);
            return (!has_left).then_some(ReplicaSpec {
                node: self.server.node_id(),
                initial_members,
                system,
                initial_state: if group == GroupId::MAIN { self.initial_state.clone() } else { None },
                campaigns_first: false,
            });
        }
        let placement = metadata.groups.group(group)?;
        let node = placement.replica_on(self.server)?;
        let initial_members = placement.initial_members();
        // Spread the initial leaders of many groups across the servers.
        let first = placement.members.get(group.0 as usize % placement.members.len().max(1));
        let campaigns_first = first == Some(&node) && initial_members.voters.contains(node);
        let system = SystemState::new(placement.epoch, placement.version);
        let initial_state = placement.initial_state.clone();
        Some(ReplicaSpec { node, initial_members, system, initial_state, campaigns_first })
    }

    /// Persists a group's skip decisions in `skips`, if the group has a replica on this server.
    pub(crate) fn persist_skips(&self, group: GroupId, skips: &Skips) {
        let metadata = self.snapshot();
        if let Some(placement) = metadata.groups.group(group)
            && placement.skip_round > 0
            && placement.replica_on(self.server).is_some()
        {
            skips.learn(group, placement.skip_round, &placement.skipped);
        }
    }

    /// Returns the error response for a request to a group that has no local replica.
    pub(crate) fn no_replica(&self, group: GroupId) -> ErrorResponse {
        let was_removed = self.snapshot().groups.was_removed(group);
        if was_removed { ErrorResponse::GroupRemoved } else { ErrorResponse::NoReplica }
    }

    /// Converts an outcome into its result, or into an error that tells the client where to retry.
    pub(crate) fn result_of<T>(&self, outcome: Outcome<T>) -> Result<T, ErrorResponse> {
        match outcome {
            Outcome::Applied(result) => Ok(result),
            Outcome::Rejected(Rejection { reason, leader }) => Err(ErrorResponse::Rejected {
                reason,
                redirect: leader.and_then(|leader| self.address_of(ServerId::of(leader))),
            }),
            Outcome::Unknown(_) => Err(ErrorResponse::Unknown),
        }
    }

    /// Applies a committed command.
    pub(super) fn apply(&self, command: MetadataCommand) -> MetadataReply {
        let before =
            (!matches!(command, MetadataCommand::Groups(_))).then(|| self.snapshot().members.clone());
        let (reply, changed) = Arc::make_mut(&mut self.metadata.lock()).apply(command);
        self.changed.lock().extend(changed);
        if let Some(before) = &before {
            self.update_peers(before);
        }
        reply
    }

    /// Queues a group for reconciliation.
    pub(crate) fn mark_changed(&self, group: GroupId) {
        self.changed.lock().insert(group);
    }

    /// Returns the groups whose placement has changed since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<GroupId> {
        mem::take(&mut *self.changed.lock())
    }

    /// Applies the member table's changes since `before` to the address book and the transport.
    fn update_peers(&self, before: &MemberTable) {
        let ClusterMetadata { members, predecessors, .. } = &*self.snapshot();
        let _changing = self.announced.lock();
        // The log of a restored cluster starts with the servers of its predecessor, which must not be dialed.
        let first_node = self.initial_members.first_node;
        for (node, member) in members.iter().filter(|(node, _)| *node >= first_node) {
            let has_moved = before.get(node).is_none_or(|before| before.address != member.address);
            // Ignore a missing address unless the member is marked as lost, because it only means that the
            // server left its old address. If the table turns out to be older than the address book, the
            // reconciler rediscovers the servers.
            if has_moved && self.has_synced() && (member.is_lost || member.address.get().is_some()) {
                self.set_address(node, &member.address);
            } else if has_moved && !self.book.lock().contains_key(&node) {
                self.set_peer(node, &member.address);
            }
        }
        for node in members.removed().filter(|node| !before.was_removed(*node) && *node != self.server) {
            self.book.lock().remove(&node);
            if let Some(peers) = &self.peers {
                peers.refuse_peer(node);
            }
        }
        if let Some(peers) = &self.peers {
            for cluster in predecessors {
                peers.add_predecessor(*cluster);
            }
        }
    }

    /// Records the address that `node` announced. Non-members are ignored.
    ///
    /// A wrong address only delays messages, because the handshake verifies the peer's identity.
    pub(crate) fn on_announce(&self, node: ServerId, address: &OptionalAddress) {
        // Hold the lock, so that the transport cannot get a node's address after it has been told to refuse
        // that node. Setting the address would lift the refusal.
        let mut announced = self.announced.lock();
        let members = &self.snapshot().members;
        let is_known = self.book.lock().contains_key(&node) || members.get(node).is_some();
        if address.get().is_some() && is_known && !members.was_removed(node) {
            announced.insert(node);
            self.set_address(node, address);
        }
    }

    /// Records `node`'s address in the address book, and clears it from any other server that had it. This
    /// server's own address is never changed or given to another server.
    fn set_address(&self, node: ServerId, address: &OptionalAddress) {
        let mut book = self.book.lock();
        if node == self.server || book.get(&self.server).is_some_and(|own| own == address) {
            book.entry(node).or_default();
            return;
        }
        for other in book.values_mut().filter(|other| *other == address) {
            *other = OptionalAddress::NONE;
        }
        book.insert(node, address.clone());
        drop(book);
        self.set_peer(node, address);
    }

    /// Passes `node`'s address to the transport, or does nothing if `address` is unset. The transport must
    /// keep any address that it already has, because a restored cluster's first server may announce its
    /// address to the transport before the member table lists one.
    fn set_peer(&self, node: ServerId, address: &OptionalAddress) {
        if let Some(peers) = &self.peers
            && let Some(address) = address.get()
        {
            peers.set_peer(node, address);
        }
    }

    /// Records that this server has caught up with the commit index at some point since startup, so the
    /// member table is now newer than the `identity` file.
    pub(crate) fn mark_synced(&self) {
        let announced = self.announced.lock();
        if self.has_synced.swap(true, Ordering::Relaxed) {
            return;
        }
        let book = self.latest_addresses();
        for (node, address) in
            self.listed_addresses().into_iter().filter(|(node, _)| !announced.contains(node))
        {
            // Update only the addresses that differ from the address book. A server that moved may have
            // announced its new address directly to the transport, and setting the old address again would
            // overwrite the new one.
            let is_taken = announced.iter().any(|other| book.get(other) == Some(&address));
            if book.get(&node) != Some(&address) {
                self.set_address(node, if is_taken { &OptionalAddress::NONE } else { &address });
            }
        }
    }

    /// Returns whether the metadata includes everything committed before this server started.
    pub(crate) fn has_synced(&self) -> bool {
        self.has_synced.load(Ordering::Relaxed)
    }

    /// Returns the address of each server in the table.
    pub(crate) fn listed_addresses(&self) -> BTreeMap<ServerId, OptionalAddress> {
        self.snapshot().members.iter().map(|(node, member)| (node, member.address.clone())).collect()
    }

    /// Returns the [best address](Self::address_of) of each server in the table.
    pub(crate) fn addresses(&self) -> BTreeMap<ServerId, OptionalAddress> {
        let nodes = self.listed_addresses().into_keys();
        nodes.map(|node| (node, OptionalAddress(self.address_of(node)))).collect()
    }

    /// Returns the address book. Unlike the member table, it does not regress during log replay at startup.
    pub(crate) fn latest_addresses(&self) -> BTreeMap<ServerId, OptionalAddress> {
        self.book.lock().clone()
    }

    /// Returns the [latest addresses](Self::latest_addresses) of the servers that have one.
    pub(crate) fn known_addresses(&self) -> BTreeMap<ServerId, String> {
        let addresses = self.latest_addresses().into_iter();
        addresses.filter_map(|(server, address)| Some((server, address.0?))).collect()
    }

    /// Returns the [latest addresses](Self::latest_addresses) in the form used by status reports and
    /// manifests.
    pub(crate) fn public_addresses(&self) -> BTreeMap<NodeId, Option<String>> {
        self.latest_addresses().into_iter().map(|(server, address)| (server.node_id(), address.0)).collect()
    }

    /// Returns the best address of a server, if one is known.
    pub(crate) fn address_of(&self, node: ServerId) -> Option<String> {
        let in_book = self.book.lock().get(&node).cloned();
        in_book.or_else(|| self.snapshot().members.get(node).map(|member| member.address.clone()))?.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{InitialMember, InitialMembers, MemberChange, NewMember};

    /// The addresses that the transport has received.
    #[derive(Default)]
    struct Addresses(Mutex<BTreeMap<ServerId, String>>);

    impl PeerAddresses for Addresses {
        fn set_peer(&self, node: ServerId, address: &str) {
            self.0.lock().insert(node, address.to_owned());
        }
        fn refuse_peer(&self, _: ServerId) {}
        fn add_predecessor(&self, _: u64) {}
    }

    impl Addresses {
        fn of_second(&self) -> String {
            self.0.lock()[&ServerId(2)].clone()
        }
    }

    /// Creates the cache for the first of two servers. The second was initially at `b:1`, and was last seen
    /// at `stored`.
    fn start(stored: &str) -> (MetadataCache, Arc<Addresses>) {
        let member =
            |(address, dir_id): (&str, u64)| InitialMember { address: address.into(), dir_id, created_ms: 0 };
        let initial = InitialMembers::new([("a:1", 1), ("b:1", 2)].map(member)).unwrap();
        let mut info = MemberInfo::of_initial_member(initial, 1, None);
        info.addresses.insert(ServerId(2), stored.into());
        let peers = Arc::new(Addresses::default());
        (MetadataCache::new(&info, &"a:1".into(), 0, Some(Arc::clone(&peers) as _)), peers)
    }

    fn move_second(cache: &MetadataCache, address: &str) {
        let moved = NewMember::new(address, 2);
        cache.apply(MetadataCommand::Members(MemberChange::Register(moved)));
    }

    /// Two servers that have moved one after the other both start with old tables. They find each other only through
    /// the stored addresses.
    #[test]
    fn stored_address_is_used_until_the_table_has_caught_up() {
        let (cache, peers) = start("b:2");
        move_second(&cache, "b:0");
        assert_eq!(peers.of_second(), "b:2", "the table is older");

        move_second(&cache, "b:3");
        cache.mark_synced();
        assert_eq!(peers.of_second(), "b:3", "an up-to-date table wins");
    }

    /// If the table overwrote the new address with the old one, the server that has moved would receive no responses.
    #[test]
    fn announced_address_is_kept_until_the_table_has_a_newer_one() {
        let (cache, peers) = start("b:1");
        // The peer announces its new address when it connects.
        peers.set_peer(ServerId(2), "b:2");
        cache.mark_synced();
        assert_eq!(peers.of_second(), "b:2");
    }

    /// In a freshly restored cluster, the table has no address for the first server yet. A joining server must keep
    /// responding to it, or that address could never be committed.
    #[test]
    fn announced_address_is_kept_if_table_has_none() {
        let (cache, peers) = start("b:1");
        move_second(&cache, "b:1");
        move_second(&cache, "");
        cache.mark_synced();
        assert_eq!(peers.of_second(), "b:1");
    }

    #[test]
    fn announced_address_beats_an_older_table_and_is_ignored_after_removal() {
        let (cache, peers) = start("b:1");
        cache.on_announce(ServerId(2), &"b:2".into());
        // `a:1` is this server's own address.
        cache.on_announce(ServerId(2), &"a:1".into());
        move_second(&cache, "b:0");
        cache.mark_synced();
        assert_eq!(peers.of_second(), "b:2");
        assert_eq!(
            cache.latest_addresses(),
            [(ServerId(1), "a:1".into()), (ServerId(2), "b:2".into())].into()
        );
        move_second(&cache, "b:3");
        assert_eq!((peers.of_second(), cache.address_of(ServerId(2)).unwrap()), ("b:3".into(), "b:3".into()));
        cache.apply(MetadataCommand::Members(MemberChange::Remove(ServerId(2))));
        cache.on_announce(ServerId(2), &"b:4".into());
        assert_eq!(peers.of_second(), "b:3");
    }

    /// A server starts with the cluster's initial member table. Clients that used that table would lose their
    /// connection if all initial members had been replaced.
    #[test]
    fn clients_get_the_stored_addresses_until_the_table_is_current() {
        let (cache, _) = start("b:2");
        assert_eq!(cache.latest_addresses()[&ServerId(2)], "b:2".into());
        move_second(&cache, "b:3");
        cache.mark_synced();
        assert_eq!(cache.latest_addresses()[&ServerId(2)], "b:3".into());
    }
}
