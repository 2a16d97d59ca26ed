//! Sockets shared between threads, and sets of sockets that can be closed together. Closing a socket wakes
//! any threads blocked on it.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::{IpAddr, Ipv6Addr, Shutdown},
    ops::Deref,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{
    deadline::Deadline,
    hello::{Caller, Purpose},
};
use crate::{
    consensus::NodeId,
    env::{net::TcpStream, sync::Mutex},
};

/// A socket shared between threads through a single file descriptor. `TcpStream::try_clone` would use one per
/// clone, making it easier for unauthenticated peers to exhaust the process's file descriptors.
#[derive(Clone)]
pub struct Socket(Arc<SharedSocket>);

struct SharedSocket {
    stream: TcpStream,
    received_bytes: AtomicU64,
}

impl Socket {
    pub(super) fn new(socket: TcpStream) -> Self {
        Self(Arc::new(SharedSocket { stream: socket, received_bytes: AtomicU64::new(0) }))
    }

    /// Returns the number of bytes that were read. It grows even while an encrypted record is still
    /// incomplete.
    pub fn received_bytes(&self) -> u64 {
        self.0.received_bytes.load(Ordering::Relaxed)
    }

    /// Shuts down the socket, which unblocks reads and writes on all threads.
    pub fn shut(&self) {
        // This fails if the other side has already closed the connection, which is fine.
        let _was_open = self.shutdown(Shutdown::Both);
    }

    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns a reference that does not keep the socket open.
    pub(super) fn downgrade(&self) -> WeakSocket {
        WeakSocket(Arc::downgrade(&self.0))
    }
}

/// A weak reference to a socket.
#[derive(Default)]
pub(super) struct WeakSocket(Weak<SharedSocket>);

impl WeakSocket {
    pub(super) fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Shuts the socket down if it is still open.
    pub(super) fn shut(&self) {
        if let Some(socket) = self.0.upgrade() {
            Socket(socket).shut();
        }
    }
}

impl Deref for Socket {
    type Target = TcpStream;

    fn deref(&self) -> &TcpStream {
        &self.0.stream
    }
}

/// A socket whose reads and writes fail after a deadline. Without one, the timeouts of the socket apply.
#[derive(Clone)]
pub(crate) struct SocketWithDeadline {
    pub(super) socket: Socket,
    pub(super) deadline: Option<Deadline>,
}

impl Read for SocketWithDeadline {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(deadline) = self.deadline {
            self.socket.set_read_timeout(Some(deadline.remaining().ok_or(io::ErrorKind::TimedOut)?))?;
        }
        let read = (&*self.socket).read(buffer)?;
        self.socket.0.received_bytes.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

impl Write for SocketWithDeadline {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        if let Some(deadline) = self.deadline {
            self.socket.set_write_timeout(Some(deadline.remaining().ok_or(io::ErrorKind::TimedOut)?))?;
        }
        (&*self.socket).write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A set of open sockets that can be closed together. Each has a label that identifies the remote end.
pub(super) struct Sockets<L>(Arc<Mutex<OpenSockets<L>>>);

struct OpenSockets<L> {
    /// Oldest first.
    open: Vec<(Socket, L)>,
    is_closed: bool,
}

/// A socket in a set. Dropping it closes the socket and removes it from the set.
pub(crate) struct OpenSocket<L> {
    set: Arc<Mutex<OpenSockets<L>>>,
    socket: Socket,
}

impl<L> Sockets<L> {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(OpenSockets { open: Vec::new(), is_closed: false })))
    }

    /// Adds a socket.
    ///
    /// # Errors
    /// Returns an error if the set is closed.
    pub(super) fn add(&self, socket: &Socket, label: L) -> io::Result<OpenSocket<L>> {
        self.add_locked(&mut self.0.lock(), socket, label)
    }

    fn add_locked(&self, set: &mut OpenSockets<L>, socket: &Socket, label: L) -> io::Result<OpenSocket<L>> {
        if set.is_closed {
            return Err(io::Error::other("the transport has stopped"));
        }
        set.open.push((socket.clone(), label));
        Ok(OpenSocket { set: Arc::clone(&self.0), socket: socket.clone() })
    }

    /// Closes all sockets that are in the set now.
    pub(super) fn close_all(&self) {
        self.0.lock().close_where(|_, _| true);
    }

    /// Closes all sockets, and accepts no more.
    pub(super) fn close(&self) {
        self.0.lock().is_closed = true;
        self.close_all();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().open.len()
    }
}

impl<L> OpenSockets<L> {
    fn close_where(&mut self, matches: impl Fn(&Socket, &L) -> bool) {
        for (socket, _) in self.open.extract_if(.., |(socket, label)| matches(socket, label)) {
            socket.shut();
        }
    }
}

/// Incoming connections that have not completed the handshake, labeled by [source](source_of).
impl Sockets<IpAddr> {
    /// Like [`add`](Self::add), with the address of the caller.
    pub(super) fn add_from(&self, socket: &Socket, caller: IpAddr) -> io::Result<OpenSocket<IpAddr>> {
        self.add(socket, source_of(caller))
    }

    /// Closes sockets until at most `max` remain, each time picking the oldest socket from the source with
    /// the most connections. A source that opens many connections thus evicts only its own. Returns the
    /// number of sockets closed.
    pub(super) fn close_beyond(&self, max: usize) -> usize {
        let mut set = self.0.lock();
        let surplus = set.open.len().saturating_sub(max);
        for _ in 0..surplus {
            let mut counts = BTreeMap::<_, usize>::new();
            for (_, source) in &set.open {
                *counts.entry(*source).or_default() += 1;
            }
            let most = counts.values().max();
            if let Some(oldest) = set.open.iter().position(|(_, source)| counts.get(source) == most) {
                set.open.remove(oldest).0.shut();
            }
        }
        surplus
    }
}

/// Returns the address under which a caller is counted. An IPv6 host can choose any address in its /64
/// network.
fn source_of(caller: IpAddr) -> IpAddr {
    match caller.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

/// Incoming node connections that have completed the handshake, one per node and purpose.
impl Sockets<Caller> {
    /// Adds a connection. Returns `None` if there are already `max` connections, or if the set is closed.
    pub(super) fn admit(&self, socket: &Socket, caller: Caller, max: usize) -> Option<OpenSocket<Caller>> {
        let mut set = self.0.lock();
        // Close any older connection with the same node and purpose. The node must have lost it without this
        // side noticing.
        set.close_where(|_, older| older.node == caller.node && older.purpose == caller.purpose);
        if set.open.len() >= max {
            // A known peer evicts the oldest unknown caller. Otherwise many callers with made-up IDs could
            // lock it out.
            let oldest = set.open.iter().position(|(_, other)| caller.is_peer && !other.is_peer)?;
            set.open.remove(oldest).0.shut();
        }
        self.add_locked(&mut set, socket, caller).ok()
    }

    /// Returns whether there is an open message connection from `node`.
    pub(super) fn has_messages_from(&self, node: NodeId) -> bool {
        self.0
            .lock()
            .open
            .iter()
            .any(|(_, caller)| caller.node == node && caller.purpose == Purpose::Messages)
    }

    /// Closes all connections from `node`.
    pub(super) fn close_of(&self, node: NodeId) {
        self.0.lock().close_where(|_, caller| caller.node == node);
    }
}

impl<L> OpenSocket<L> {
    /// Removes the socket from the set without closing it.
    pub(super) fn release(&self) {
        self.set.lock().open.retain(|(socket, _)| !socket.is_same(&self.socket));
    }
}

impl<L> Drop for OpenSocket<L> {
    fn drop(&mut self) {
        self.set.lock().close_where(|socket, _| socket.is_same(&self.socket));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_group_ipv6_networks_but_not_mapped_ipv4() {
        let source = |address: &str| source_of(address.parse().unwrap());
        assert_eq!(source("2001:db8:0:1::1"), source("2001:db8:0:1:ffff::2"));
        assert_ne!(source("2001:db8:0:1::1"), source("2001:db8:0:2::1"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
        assert_ne!(source("::ffff:10.0.0.1"), source("::ffff:10.0.0.2"));
    }
}
