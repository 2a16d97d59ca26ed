//! Incoming connections after a successful handshake, one for each node and purpose.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    consensus::NodeId,
    env::sync::Mutex,
    transport::tcp::{handshake::Caller, hello::Purpose, sockets::Socket},
};

/// The incoming connections from peers. A new connection of the same node with the same purpose replaces the older one,
/// which the node must have lost without this side noticing. Of two snapshots for the same group, only one is received:
/// see [`partial_snapshots`](crate::transport::tcp::snapshot::partial).
#[derive(Clone, Default)]
pub(crate) struct IncomingConnections(Arc<Mutex<OpenConnections>>);

#[derive(Default)]
struct OpenConnections {
    open: BTreeMap<(NodeId, Purpose), OpenConnection>,
    next: u64,
    is_closed: bool,
}

struct OpenConnection {
    /// The number of the connection, in the order of arrival.
    number: u64,
    socket: Socket,
    /// Whether the caller is a node to which this one sends.
    is_ours: bool,
}

/// A connection in the set. Dropping it closes the connection and removes it from the set.
pub(crate) struct IncomingConnection {
    set: IncomingConnections,
    caller: Caller,
    number: u64,
}

impl IncomingConnections {
    /// Adds a connection. Returns `None` if there are already `max` connections, or if the transport is stopping.
    ///
    /// A node to which this one sends may replace the connection of an unknown caller. Otherwise, many callers with
    /// invented ids could keep out the peers.
    pub(crate) fn enter(
        &self,
        caller: Caller,
        socket: &Socket,
        is_ours: bool,
        max: usize,
    ) -> Option<IncomingConnection> {
        let mut set = self.0.lock();
        let key = (caller.node, caller.purpose);
        let is_full = set.open.len() >= max && !set.open.contains_key(&key);
        if set.is_closed || (is_full && !(is_ours && set.close_unknown())) {
            return None;
        }
        let number = set.next;
        set.next += 1;
        if let Some(older) = set.open.insert(key, OpenConnection { number, socket: socket.clone(), is_ours })
        {
            older.socket.shut();
        }
        Some(IncomingConnection { set: self.clone(), caller, number })
    }

    /// Returns whether `node` has a connection for its messages.
    pub(crate) fn has_messages_from(&self, node: NodeId) -> bool {
        self.0.lock().open.contains_key(&(node, Purpose::Messages))
    }

    /// Closes the connections of one node.
    pub(crate) fn close_of(&self, node: NodeId) {
        let mut set = self.0.lock();
        for purpose in [Purpose::Messages, Purpose::Snapshot] {
            if let Some(open) = set.open.remove(&(node, purpose)) {
                open.socket.shut();
            }
        }
    }

    /// Closes all connections, and accepts no more.
    pub(crate) fn close(&self) {
        let mut set = self.0.lock();
        set.is_closed = true;
        std::mem::take(&mut set.open).values().for_each(|open| open.socket.shut());
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().open.len()
    }
}

impl OpenConnections {
    /// Closes the oldest connection of a node to which this one does not send. Returns whether there was one.
    fn close_unknown(&mut self) -> bool {
        let unknown = self.open.iter().filter(|(_, open)| !open.is_ours);
        let oldest = unknown.min_by_key(|(_, open)| open.number).map(|(key, _)| *key);
        let closed = oldest.and_then(|key| self.open.remove(&key));
        closed.inspect(|open| open.socket.shut()).is_some()
    }
}

impl Drop for IncomingConnection {
    fn drop(&mut self) {
        let mut set = self.set.0.lock();
        let key = (self.caller.node, self.caller.purpose);
        // A newer connection may have replaced this one.
        if set.open.get(&key).is_some_and(|open| open.number == self.number)
            && let Some(open) = set.open.remove(&key)
        {
            open.socket.shut();
        }
    }
}
