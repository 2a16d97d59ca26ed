//! The cluster's metadata as this server has applied them, for all its threads. Passes the addresses in them to the
//! transport.
//!
//! An address is only a hint. This server uses the first of these that it has:
//!
//! 1. The address at which the other server was [located](MetadataCache::locate). A new address can be committed only after
//!    a majority has found each other, so this must not wait for the log.
//! 2. The address in its file `identity`, until the table has caught up with that.
//! 3. The address in the table of members.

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
    consensus::{NodeId, SnapshotWriter},
    env::sync::{Mutex, RwLock, RwLockReadGuard},
    group::{GroupId, server_of},
    metadata::{Admission, ClusterMetadata, MemberTable, MetadataCommand, MetadataReply},
    sessions::Reply,
    state_machine::{RestoreError, UnknownCommand},
    transport::TcpTransport,
    typed::{DatabaseError, UserState},
    util::codec,
};

/// Receives what the metadata say about other nodes. This is the transport, except in tests.
pub(crate) trait Peers: Send + Sync {
    fn set_peer(&self, node: NodeId, address: &str);
    /// Refuses messages from a node that was removed from the cluster.
    fn refuse_peer(&self, node: NodeId);
    /// Records that this cluster was restored from `cluster`, whose servers are told so when they connect.
    fn supersede(&self, cluster: u64);
}

impl Peers for TcpTransport {
    fn set_peer(&self, node: NodeId, address: &str) {
        self.set_peer(node, address);
    }

    fn refuse_peer(&self, node: NodeId) {
        self.refuse_peer(node);
    }

    fn supersede(&self, cluster: u64) {
        self.supersede(cluster);
    }
}

/// The metadata of the cluster. Their replica changes them in place, so that a change is as cheap with
/// ten thousand groups as with one.
pub(crate) struct MetadataCache {
    own: NodeId,
    metadata: RwLock<ClusterMetadata>,
    /// The groups whose placement has changed since the reconciler last asked.
    changed: Mutex<BTreeSet<GroupId>>,
    /// Whether the metadata have been up to date at least once since the server was started. Before that, they may be
    /// those of the new cluster, whose servers may all have been replaced.
    is_current: AtomicBool,
    /// The addresses that the server had stored when it was started.
    stored: BTreeMap<u64, String>,
    /// Stored addresses that do not appear in the metadata yet. A server that has just been started does not know how much
    /// of its log is committed. So its metadata may be older than these addresses, which are used until they catch up.
    awaited: Mutex<BTreeMap<u64, String>>,
    /// The addresses that servers have told this one themselves. No other lock is taken while this one is held, because
    /// loggers look up addresses too.
    located: Mutex<BTreeMap<u64, String>>,
    /// `None` for a server that is alone and does not listen for others.
    peers: Option<Arc<dyn Peers>>,
}

/// The metadata as the state of their group.
impl UserState for Arc<MetadataCache> {
    fn apply(&mut self, command: &[u8]) -> Result<Reply, DatabaseError> {
        let reply = MetadataCache::apply(self, codec::decode(command).map_err(UnknownCommand::new)?);
        Ok(Reply::User(codec::encode(&reply)))
    }

    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError> {
        Err("the metadata have no views".into())
    }

    fn snapshot(&self, _is_backup: bool) -> SnapshotWriter {
        let bytes = codec::encode(&*self.read());
        Box::new(move |output| output.write_all(&bytes))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        MetadataCache::restore(self, codec::decode(&bytes).map_err(RestoreError::new)?);
        Ok(())
    }
}

impl MetadataCache {
    /// Returns the cache of a server that starts, before it has applied anything.
    pub(crate) fn new(admission: &Admission, peers: Option<Arc<dyn Peers>>) -> Self {
        let mut awaited = admission.addresses.clone();
        awaited.remove(&admission.node);
        let cache = Self {
            own: admission.node(),
            metadata: RwLock::new(ClusterMetadata::new(&admission.initial_members)),
            changed: Mutex::default(),
            is_current: AtomicBool::new(false),
            stored: admission.addresses.clone(),
            awaited: Mutex::new(awaited.clone()),
            located: Mutex::default(),
            peers,
        };
        awaited.iter().for_each(|(node, address)| cache.set_peer(NodeId(*node), address));
        cache
    }

    /// Returns the metadata. The state machine cannot change them until the guard is dropped, so do not wait for
    /// anything meanwhile, and do not call this again.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, ClusterMetadata> {
        self.metadata.read()
    }

    /// Applies a committed command.
    pub(super) fn apply(&self, command: MetadataCommand) -> MetadataReply {
        let before = (!matches!(command, MetadataCommand::Groups(_))).then(|| self.read().members.clone());
        let (reply, changed) = self.metadata.write().apply(command);
        self.changed.lock().extend(changed);
        before.iter().for_each(|before| self.update_peers(before));
        reply
    }

    /// Replaces the metadata with those from a snapshot.
    pub(super) fn restore(&self, metadata: ClusterMetadata) {
        let after: Vec<_> = metadata.groups.groups().map(|(group, _)| group).collect();
        let before = mem::replace(&mut *self.metadata.write(), metadata);
        self.changed.lock().extend(before.groups.groups().map(|(group, _)| group).chain(after));
        self.update_peers(&before.members);
    }

    /// Has the reconciler look at a group again.
    pub(crate) fn mark_changed(&self, group: GroupId) {
        self.changed.lock().insert(group);
    }

    /// Returns the groups whose placement has changed since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<GroupId> {
        mem::take(&mut *self.changed.lock())
    }

    /// Passes the differences from the table `before` to the transport.
    fn update_peers(&self, before: &MemberTable) {
        let Some(peers) = &self.peers else { return };
        let (members, predecessors) = {
            let metadata = self.read();
            (metadata.members.clone(), metadata.predecessors.clone())
        };
        let mut awaited = self.awaited.lock();
        for (node, member) in members.iter() {
            let is_new = before.get(node).is_none_or(|before| before.address != member.address);
            if awaited.get(&node.0) == Some(&member.address) {
                awaited.remove(&node.0);
            }
            // If the table is older after all, the reconciler locates the servers again.
            if is_new && self.is_current() && (member.is_lost || !member.address.is_empty()) {
                let is_outdated = |other: u64, address: &str| other == node.0 || address == member.address;
                self.located
                    .lock()
                    .retain(|other, address| *other == self.own.0 || !is_outdated(*other, address));
            }
            if is_new && !awaited.contains_key(&node.0) && !self.located.lock().contains_key(&node.0) {
                self.set_peer(node, &member.address);
            }
        }
        let known: BTreeSet<_> = before.removed().collect();
        for node in members.removed().filter(|node| !known.contains(node) && *node != self.own) {
            self.located.lock().remove(&node.0);
            peers.refuse_peer(node);
        }
        predecessors.into_iter().for_each(|cluster| peers.supersede(cluster));
    }

    /// Records that `node` has said that its address is `address`. Ignores nodes that are not members.
    ///
    /// A wrong address only delays messages, because the handshake checks the identity of the server that answers there.
    pub(crate) fn locate(&self, node: NodeId, address: &str) {
        // With this lock, the transport cannot get the address after it was told to refuse the node.
        let mut awaited = self.awaited.lock();
        let is_known = self.stored.contains_key(&node.0) || self.read().members.get(node).is_some();
        if !is_known || address.is_empty() || self.read().members.was_removed(node) {
            return;
        }
        {
            let mut located = self.located.lock();
            // Two servers cannot have the same address, and this one is certain of its own.
            if node != self.own && located.get(&self.own.0).is_some_and(|own| own == address) {
                return;
            }
            located.retain(|_, other| other != address);
            located.insert(node.0, address.to_owned());
        }
        awaited.remove(&node.0);
        self.set_peer(node, address);
    }

    /// Passes an address to the transport, unless it is empty. The first server of a restored cluster may have no address
    /// in the table yet, but may have announced one to the transport, which must stay.
    fn set_peer(&self, node: NodeId, address: &str) {
        if let Some(peers) = self.peers.as_ref().filter(|_| !address.is_empty()) {
            peers.set_peer(node, address);
        }
    }

    /// Records that this server has applied everything that was committed at some moment after its start.
    pub(crate) fn mark_current(&self) {
        if self.is_current.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut awaited = self.awaited.lock();
        for (node, address) in self.listed_addresses() {
            // If both are equal, the table contains no news. But a server that has moved may have told the transport its
            // new address already, which must stay.
            if awaited.get(&node.0).is_some_and(|outdated| *outdated != address) {
                self.set_peer(node, &address);
            }
        }
        awaited.clear();
    }

    /// Returns whether the metadata are at least as new as the start of this server.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Relaxed)
    }

    /// Returns the address of each server in the table. It is empty if the server has none.
    pub(crate) fn listed_addresses(&self) -> BTreeMap<NodeId, String> {
        self.read().members.iter().map(|(node, member)| (node, member.address.clone())).collect()
    }

    /// Returns the [best address](Self::address_of) of each server in the table.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        let nodes = self.listed_addresses().into_keys();
        nodes.map(|node| (node, self.address_of(node).unwrap_or_default())).collect()
    }

    /// Like [`addresses`](Self::addresses), but for the servers that this one had stored, until the table is current.
    pub(crate) fn latest_addresses(&self) -> BTreeMap<u64, String> {
        let listed = if self.is_current() { self.read().members.addresses() } else { self.stored.clone() };
        listed.into_iter().map(|(node, address)| (node, self.correct(node, address))).collect()
    }

    /// Returns the best address of the server on which this node runs. The node can belong to any group. The address is
    /// empty if none is known.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        let server = server_of(node);
        let stored = self.stored.get(&server.0).filter(|_| !self.is_current()).cloned();
        let listed =
            stored.or_else(|| self.read().members.get(server).map(|member| member.address.clone()))?;
        Some(self.correct(server.0, listed))
    }

    /// Corrects the address with which a server is `listed`, if that server or another one was located elsewhere.
    fn correct(&self, server: u64, listed: String) -> String {
        let located = self.located.lock();
        match located.get(&server) {
            Some(address) => address.clone(),
            None if located.values().any(|other| *other == listed) => String::new(),
            None => listed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{InitialMember, InitialMembers, MemberChange, NewMember};

    /// The addresses that the transport has received.
    #[derive(Default)]
    struct Addresses(Mutex<BTreeMap<NodeId, String>>);

    impl Peers for Addresses {
        fn set_peer(&self, node: NodeId, address: &str) {
            self.0.lock().insert(node, address.to_owned());
        }
        fn refuse_peer(&self, _: NodeId) {}
        fn supersede(&self, _: u64) {}
    }

    impl Addresses {
        fn of_second(&self) -> String {
            self.0.lock()[&NodeId(2)].clone()
        }
    }

    /// Starts the cache of the first of two servers. The second began at `b:1`, and was last seen at `stored`.
    fn start(stored: &str) -> (MetadataCache, Arc<Addresses>) {
        let member =
            |(address, store): (&str, u64)| InitialMember { address: address.into(), store, created_ms: 0 };
        let initial = InitialMembers::new([("a:1", 1), ("b:1", 2)].map(member)).unwrap();
        let mut admission = Admission::of_initial_member(initial, 1);
        admission.addresses.insert(2, stored.to_owned());
        let peers = Arc::new(Addresses::default());
        (MetadataCache::new(&admission, Some(Arc::clone(&peers) as _)), peers)
    }

    fn move_second(cache: &MetadataCache, address: &str) {
        let moved = NewMember::new(address, 2);
        cache.apply(MetadataCommand::Members(MemberChange::Register(moved)));
    }

    /// Regression test: after two servers had moved one after the other, both started with their old tables, and never
    /// found each other again.
    #[test]
    fn an_address_that_was_written_down_counts_until_the_table_has_caught_up() {
        let (cache, peers) = start("b:2");
        move_second(&cache, "b:0");
        assert_eq!(peers.of_second(), "b:2", "the table is older");
        move_second(&cache, "b:2");
        move_second(&cache, "b:3");
        assert_eq!(peers.of_second(), "b:3", "it has caught up");

        let (cache, peers) = start("b:2");
        move_second(&cache, "b:3");
        cache.mark_current();
        assert_eq!(peers.of_second(), "b:3", "nothing is newer than what is current");
    }

    /// Regression test: the table replaced the new address by the old one, so the server that had moved got no responses
    /// any more.
    #[test]
    fn an_address_that_a_server_has_announced_stays_until_the_table_has_a_newer_one() {
        let (cache, peers) = start("b:1");
        // It says so when it connects.
        peers.set_peer(NodeId(2), "b:2");
        cache.mark_current();
        assert_eq!(peers.of_second(), "b:2");
    }

    /// Regression test: a server joined one that had just continued as a new cluster, and took over the table in which that
    /// one had no address yet. It did not answer any more, so the address could not be committed either.
    #[test]
    fn an_address_that_a_server_has_announced_stays_if_the_table_has_none() {
        let (cache, peers) = start("b:1");
        move_second(&cache, "b:1");
        move_second(&cache, "");
        cache.mark_current();
        assert_eq!(peers.of_second(), "b:1");
    }

    #[test]
    fn a_located_server_is_not_lost_to_an_older_table_and_not_located_after_its_removal() {
        let (cache, peers) = start("b:1");
        cache.locate(NodeId(2), "a:1");
        move_second(&cache, "b:0");
        cache.mark_current();
        assert_eq!(peers.of_second(), "a:1");
        assert_eq!(cache.latest_addresses(), [(1, String::new()), (2, "a:1".to_owned())].into());
        move_second(&cache, "b:3");
        assert_eq!((peers.of_second(), cache.address_of(NodeId(2)).unwrap()), ("b:3".into(), "b:3".into()));
        cache.apply(MetadataCommand::Members(MemberChange::Forget(2)));
        cache.locate(NodeId(2), "b:4");
        assert_eq!(peers.of_second(), "b:3");
    }

    /// A server starts with the table of the new cluster. Clients that used it lost their connection to a cluster whose
    /// initial members had all been replaced.
    #[test]
    fn clients_get_the_stored_addresses_until_the_table_is_current() {
        let (cache, _) = start("b:2");
        assert_eq!(cache.latest_addresses()[&2], "b:2");
        move_second(&cache, "b:3");
        cache.mark_current();
        assert_eq!(cache.latest_addresses()[&2], "b:3");
    }
}
