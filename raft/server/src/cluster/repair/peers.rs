//! Fetches the data needed for a repair from other servers.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use super::{plan::Summaries, repairer::PeerLogs, state_copy};
use crate::{
    connection::{Connection, ConnectionPool, expand_seeds},
    consensus::{Entry, Membership, NodeId, wire},
    group::GroupId,
    metadata::ServerId,
    node::Export,
    protocol::{ErrorResponse, RpcError, rpc},
    replica::MetadataCache,
    services::PROBE_TIMEOUT,
    task::{block_on, join_all},
};

/// The peers at all known addresses. Only servers of the same cluster respond, and each identifies itself.
pub(crate) struct RemotePeers<'a> {
    pool: &'a ConnectionPool,
    metadata: &'a MetadataCache,
    addresses: BTreeSet<String>,
    /// The address at which each server responded.
    found: RefCell<BTreeMap<ServerId, String>>,
    /// Servers that peers report as lost. This server may not know about them until its metadata replica is
    /// running.
    lost: RefCell<BTreeSet<ServerId>>,
}

impl<'a> RemotePeers<'a> {
    /// `seeds` are addresses configured by the application or learned from other servers.
    pub(crate) fn new(
        pool: &'a ConnectionPool,
        metadata: &'a MetadataCache,
        seeds: impl IntoIterator<Item = &'a String>,
    ) -> Self {
        let mut known = metadata.known_addresses();
        let own = known.remove(&metadata.server);
        let addresses = known.into_values().chain(seeds.into_iter().cloned());
        let addresses = addresses.filter(|address| Some(address) != own.as_ref()).collect();
        Self { pool, metadata, addresses, found: RefCell::default(), lost: RefCell::default() }
    }

    /// Returns whether no peer address is known.
    pub(crate) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    fn connection(&self, server: NodeId) -> io::Result<Arc<Connection>> {
        let server = ServerId::of(server);
        let address = self.found.borrow().get(&server).cloned().ok_or(io::ErrorKind::NotConnected)?;
        Ok(self.pool.to_node(server, &address))
    }
}

impl PeerLogs for RemotePeers<'_> {
    fn initial_members(&self, group: GroupId) -> Option<Membership> {
        self.metadata.spec(group).map(|spec| spec.initial_members)
    }

    fn is_lost(&self, server: NodeId) -> bool {
        let server = ServerId::of(server);
        self.lost.borrow().contains(&server)
            || self.metadata.snapshot().members.get(server).is_some_and(|member| member.is_lost)
    }

    fn summaries(&self, groups: &[GroupId]) -> BTreeMap<GroupId, Summaries> {
        let request = &rpc::GetSummaries(groups.to_vec());
        let ask = |address: String| async move {
            (self.pool.to(&address).call(request.clone(), PROBE_TIMEOUT).await, address)
        };
        let mut all = BTreeMap::<_, Summaries>::new();
        let addresses = block_on(expand_seeds(&self.addresses));
        for (response, address) in block_on(join_all(addresses.into_iter().map(ask))) {
            if let Ok((server, replicas, lost)) = response
                && server != self.metadata.server
            {
                self.found.borrow_mut().insert(server, address);
                self.lost.borrow_mut().extend(lost);
                for (group, replica) in groups.iter().zip(replicas) {
                    all.entry(*group).or_default().extend(replica.map(|replica| (server.node_id(), replica)));
                }
            }
        }
        all
    }

    fn entries(&self, server: NodeId, group: GroupId, first: u64, last: u64) -> io::Result<Vec<Entry>> {
        let request = rpc::GetEntries(group, first, last);
        // Use a long timeout, because a large entry can take a long time on a slow link. The connection
        // itself detects a dead server.
        match block_on(self.connection(server)?.call(request, Duration::from_secs(60))) {
            Ok(entries) => {
                Ok(entries.into_iter().map_while(|entry| wire::decode_entry(entry).ok()).collect())
            }
            Err(RpcError::Server(ErrorResponse::Failed(reason))) => Err(io::Error::other(reason)),
            Err(RpcError::Server(_)) => Err(io::Error::other("the server is starting or stopping")),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    }

    fn snapshot(&self, server: NodeId, group: GroupId, min_index: u64) -> io::Result<Export> {
        state_copy::fetch(&*self.connection(server)?, group, min_index, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Server;

    #[test]
    fn peer_counts_as_lost_once_it_is_reported_as_lost() {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::builder(directory.path()).logger(crate::logging::discard()).start(()).unwrap();
        let peers = RemotePeers::new(&server.pool, &server.metadata, []);
        peers.lost.borrow_mut().insert(ServerId(9));
        assert_eq!([1, 9].map(|node| peers.is_lost(NodeId(node))), [false, true]);
    }
}
