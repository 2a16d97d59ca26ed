//! The addresses of the servers, as far as this one knows them. Passes them from the directory to the network.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{directory::Directory, known_groups::KnownGroups, protocol::Servers, versions::Versions};
use crate::{
    consensus::NodeId,
    env::sync::{Mutex, RwLock},
    group::{GroupId, server_of},
    transport::TcpTransport,
};

/// Receives the addresses of the other nodes. This is the transport, except in tests.
pub(crate) trait Peers: Send + Sync {
    /// Sets the address of a node.
    fn set_peer(&self, node: NodeId, address: &str);
    /// Refuses messages from a node that was removed from the cluster.
    fn refuse_peer(&self, node: NodeId);
    /// Notes that this cluster is the [successor](super::successor) of `cluster`. The servers of the old cluster are
    /// told so when they connect.
    fn succeed(&self, cluster: u64);
}

impl Peers for TcpTransport {
    fn set_peer(&self, node: NodeId, address: &str) {
        self.set_peer(node, address);
    }

    fn refuse_peer(&self, node: NodeId) {
        self.refuse_peer(node);
    }

    fn succeed(&self, cluster: u64) {
        self.supersede(cluster);
    }
}

/// A copy of the directory that all threads can read. It contains the changes that the node has applied.
pub(crate) struct AddressBook {
    own: NodeId,
    directory: RwLock<Directory>,
    /// Whether the directory has been up to date at least once since the server was started. Before that, it may be the
    /// directory from the founding of the cluster, whose servers may all have been replaced.
    was_current: AtomicBool,
    /// The addresses that the server has stored, and would still know after a crash.
    kept: Mutex<BTreeMap<u64, String>>,
    /// Stored addresses that do not appear in the directory yet. A server that has just been started does not know how
    /// much of its log is committed. So its directory may be older than these addresses, which are used until the
    /// directory contains them.
    awaited: Mutex<BTreeMap<u64, String>>,
    /// `None` for a server that is alone and does not listen for others.
    transport: Option<Arc<dyn Peers>>,
    /// The groups of the cluster.
    pub(crate) groups: KnownGroups,
    /// The active versions of the groups' states.
    pub(crate) versions: Versions,
}

impl AddressBook {
    /// Returns an address book with the `addresses` that the server had stored before it was last stopped. They are
    /// used until the directory is up to date.
    pub(crate) fn new(
        own: NodeId,
        directory: Directory,
        addresses: &BTreeMap<u64, String>,
        transport: Option<Arc<dyn Peers>>,
    ) -> Self {
        if let Some(transport) = &transport {
            addresses.iter().for_each(|(node, address)| set_peer(&**transport, NodeId(*node), address));
        }
        let (kept, awaited) = (Mutex::new(addresses.clone()), Mutex::new(addresses.clone()));
        let (directory, was_current) = (RwLock::new(directory), AtomicBool::new(false));
        let (groups, versions) = (KnownGroups::default(), Versions::default());
        Self { own, directory, was_current, kept, awaited, transport, groups, versions }
    }

    /// Sets the versions, which are stored in the server's directory.
    pub(super) fn with_versions(self, versions: Versions) -> Self {
        Self { versions, ..self }
    }

    /// Takes over a changed directory, and passes its new addresses to the transport.
    pub(crate) fn learn(&self, directory: &Directory) {
        let before = std::mem::replace(&mut *self.directory.write(), directory.clone());
        let Some(transport) = &self.transport else { return };
        let mut awaited = self.awaited.lock();
        for (node, listing) in directory.listings() {
            let is_new = before.listing(node).is_none_or(|before| before.address != listing.address);
            if awaited.get(&node.0) == Some(&listing.address) {
                awaited.remove(&node.0);
            }
            if is_new && !awaited.contains_key(&node.0) {
                set_peer(&**transport, node, &listing.address);
            }
        }
        let known: BTreeSet<_> = before.removed().collect();
        for node in directory.removed().filter(|node| !known.contains(node) && *node != self.own) {
            transport.refuse_peer(node);
        }
    }

    /// Notes the clusters of which this one is the [successor](super::successor).
    pub(crate) fn learn_predecessors(&self, predecessors: &BTreeSet<u64>) {
        if let Some(transport) = &self.transport {
            predecessors.iter().for_each(|cluster| transport.succeed(*cluster));
        }
    }

    /// Returns the current directory.
    pub(crate) fn directory(&self) -> Directory {
        self.directory.read().clone()
    }

    /// Notes that the directory is up to date: this node has applied everything that was committed at some moment after
    /// its start.
    pub(crate) fn note_current(&self) {
        if self.was_current.load(Ordering::Relaxed) {
            return;
        }
        self.was_current.store(true, Ordering::Relaxed);
        let outdated = std::mem::take(&mut *self.awaited.lock());
        let Some(transport) = &self.transport else { return };
        for (node, address) in self.addresses() {
            // If both are equal, the directory contains no news. But a server that has moved may have told the transport
            // its new address already, which must stay.
            if outdated.get(&node.0).is_some_and(|outdated| *outdated != address) {
                set_peer(&**transport, node, &address);
            }
        }
    }

    /// Like [`note_current`](Self::note_current), but only for the main group. The logs of other groups do not contain
    /// the directory.
    pub(crate) fn note_current_in(&self, group: GroupId) {
        if group == GroupId::MAIN {
            self.note_current();
        }
    }

    /// Returns whether the directory and the catalogue of groups are at least as new as the start of this server.
    pub(crate) fn is_current(&self) -> bool {
        self.was_current.load(Ordering::Relaxed)
    }

    /// Returns the address of each server by its node id. `None` if this server's directory has not been up to date
    /// since its start.
    pub(crate) fn current_addresses(&self) -> Option<BTreeMap<u64, String>> {
        self.was_current.load(Ordering::Relaxed).then(|| self.directory.read().addresses())
    }

    /// Notes that the server has stored these addresses.
    pub(crate) fn note_kept(&self, addresses: &BTreeMap<u64, String>) {
        self.kept.lock().clone_from(addresses);
    }

    /// Returns whether the server has stored the current addresses, and would still know them after a crash.
    pub(crate) fn is_kept(&self) -> bool {
        self.current_addresses().is_some_and(|current| current == *self.kept.lock())
    }

    /// Returns the servers of a group, for its clients. `leader` is the group's current leader.
    pub(crate) fn servers(&self, group: GroupId, leader: Option<NodeId>) -> Servers {
        let Some(mut addresses) = self.current_addresses() else {
            return Servers { addresses: Vec::new(), leader: None };
        };
        let leader = leader.and_then(|leader| addresses.get(&group.server_of(leader).0).cloned());
        if let Some(entry) = self.groups.read().group(group) {
            addresses.retain(|server, _| entry.replica_on(NodeId(*server)).is_some());
        }
        Servers { addresses: addresses.into_values().collect(), leader }
    }

    /// Returns the address of each server. It is empty if the server cannot be reached.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        let directory = self.directory.read();
        directory.listings().map(|(node, listing)| (node, listing.address.clone())).collect()
    }

    /// Returns the address of the server on which this node runs. The node can belong to any group.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.directory.read().listing(server_of(node)).map(|listing| listing.address.clone())
    }
}

/// Passes an address to the transport, unless it is empty. The first server of a cluster may have no address in the
/// directory yet, but may have announced one to the transport, which must stay.
fn set_peer(transport: &dyn Peers, node: NodeId, address: &str) {
    if !address.is_empty() {
        transport.set_peer(node, address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::{
        directory::{Change, Newcomer},
        founding::{Founder, Founders},
    };

    /// The addresses that the transport has received.
    #[derive(Default)]
    struct Told(Mutex<BTreeMap<NodeId, String>>);

    impl Peers for Told {
        fn set_peer(&self, node: NodeId, address: &str) {
            self.0.lock().insert(node, address.to_owned());
        }
        fn refuse_peer(&self, _: NodeId) {}
        fn succeed(&self, _: u64) {}
    }

    /// Returns the directory of a new cluster with two servers.
    fn two_servers() -> Directory {
        let founders = ["a:1", "b:1"].map(|address| {
            let store = u64::from(address.as_bytes()[0]);
            Founder { address: address.to_owned(), store, created_ms: 0 }
        });
        Directory::founded_by(&Founders::new(founders).unwrap())
    }

    /// Regression test: after two servers had moved one after the other, both started with their old directories, and
    /// never found each other again.
    #[test]
    fn an_address_that_was_written_down_counts_until_the_directory_has_caught_up() {
        let first = two_servers();
        let told = Arc::new(Told::default());
        let known = BTreeMap::from([(2, "b:2".to_owned())]);
        let book =
            AddressBook::new(NodeId(1), first.clone(), &known, Some(Arc::clone(&told) as Arc<dyn Peers>));
        let address = || told.0.lock().get(&NodeId(2)).cloned();
        let (store, mut directory) = (first.listing(NodeId(2)).unwrap().store, first);
        let mut move_to = |address: &str| {
            directory.change(Change::Register(Newcomer {
                address: address.to_owned(),
                store,
                takes_over: false,
            }));
            book.learn(&directory);
        };
        move_to("b:1");
        assert_eq!(address().as_deref(), Some("b:2"), "the directory is older");
        move_to("b:2");
        move_to("b:3");
        assert_eq!(address().as_deref(), Some("b:3"), "it has caught up");

        let book = AddressBook::new(NodeId(1), directory, &known, Some(Arc::clone(&told) as Arc<dyn Peers>));
        assert_eq!(address().as_deref(), Some("b:2"));
        book.note_current();
        assert_eq!(address().as_deref(), Some("b:3"), "nothing is newer than what is current");
    }

    /// Regression test: the directory replaced the new address by the old one, so the server that had moved got no answers
    /// any more.
    #[test]
    fn an_address_that_a_server_has_announced_stays_until_the_directory_has_a_newer_one() {
        let directory = two_servers();
        let (told, known) = (Arc::new(Told::default()), BTreeMap::from([(2, "b:1".to_owned())]));
        let book = AddressBook::new(NodeId(1), directory, &known, Some(Arc::clone(&told) as Arc<dyn Peers>));
        // It says so when it connects.
        told.set_peer(NodeId(2), "b:2");
        book.note_current();
        assert_eq!(told.0.lock()[&NodeId(2)], "b:2");
    }

    /// Regression test: a server joined one that had just continued as a new cluster, and took over the directory in which
    /// that one had no address yet. It did not answer any more, so the address could not be committed either.
    #[test]
    fn an_address_that_a_server_has_announced_stays_if_the_directory_has_none() {
        let founder = Founder { address: String::new(), store: 1, created_ms: 1 };
        let directory = Directory::founded_by(&Founders::new([founder]).unwrap());
        let told = Arc::new(Told::default());
        let transport = Some(Arc::clone(&told) as Arc<dyn Peers>);
        let book = AddressBook::new(NodeId(2), Directory::default(), &BTreeMap::new(), transport);
        told.set_peer(NodeId(1), "a:1");
        book.learn(&directory);
        book.note_current();
        assert_eq!(told.0.lock()[&NodeId(1)], "a:1");
    }

    /// A new server starts with the directory from the founding of the cluster. Clients that used it lost their
    /// connection to a cluster whose founders had all been replaced.
    #[test]
    fn clients_are_told_no_addresses_before_the_directory_is_current() {
        let founder = Founder { address: "a:1".to_owned(), store: 1, created_ms: 0 };
        let mut directory = Directory::founded_by(&Founders::new([founder]).unwrap());
        let book = AddressBook::new(NodeId(2), directory.clone(), &BTreeMap::new(), None);
        let unknown = Servers { addresses: Vec::new(), leader: None };
        assert_eq!(book.servers(GroupId::MAIN, Some(NodeId(1))), unknown);

        let newcomer = Newcomer { address: "b:1".to_owned(), store: 2, takes_over: false };
        directory.change(Change::Register(newcomer));
        book.learn(&directory);
        assert_eq!((book.servers(GroupId::MAIN, Some(NodeId(2))), book.current_addresses()), (unknown, None));
        book.note_current();
        let addresses = vec!["a:1".to_owned(), "b:1".to_owned()];
        assert_eq!(
            book.servers(GroupId::MAIN, Some(NodeId(2))),
            Servers { addresses, leader: Some("b:1".to_owned()) }
        );
    }
}
