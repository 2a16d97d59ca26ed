//! Sockets that several threads share, and sets of sockets that can be closed together. Closing a socket wakes the
//! threads that wait for it.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice, Read, Write},
    net::{IpAddr, Ipv6Addr, Shutdown},
    ops::Deref,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::env::{net::TcpStream, sync::Mutex};

/// A socket that several threads share. It needs only one file descriptor. `TcpStream::try_clone` would need one for
/// each clone, so that unknown callers could use up the descriptors of the process sooner.
#[derive(Clone)]
pub(crate) struct Socket(Arc<SharedSocket>);

struct SharedSocket {
    stream: TcpStream,
    received_bytes: AtomicU64,
}

impl Socket {
    pub(super) fn new(socket: TcpStream) -> Self {
        Self(Arc::new(SharedSocket { stream: socket, received_bytes: AtomicU64::new(0) }))
    }

    /// Returns the number of bytes that were read. It grows even while an encrypted record is still incomplete.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.0.received_bytes.load(Ordering::Relaxed)
    }

    /// Shuts the socket down. Reads and writes of all threads end.
    pub(crate) fn shut(&self) {
        // This fails if the other side has already closed the connection, which is fine.
        let _was_open = self.shutdown(Shutdown::Both);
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

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Read for &Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = (&self.0.stream).read(buffer)?;
        self.0.received_bytes.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

impl Write for Socket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        (&self.0.stream).write(buffer)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        (&self.0.stream).write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A set of open sockets that can be closed together.
#[derive(Clone, Default)]
pub(super) struct Sockets(Arc<Mutex<OpenSockets>>);

#[derive(Default)]
struct OpenSockets {
    /// The oldest comes first.
    open: Vec<Entry>,
    next: u64,
    is_closed: bool,
}

struct Entry {
    number: u64,
    socket: Socket,
    /// The [source](source_of) of an incoming connection.
    source: Option<IpAddr>,
}

/// Returns the address under which a caller is counted. An IPv6 host can choose any address in its /64 network.
fn source_of(caller: IpAddr) -> IpAddr {
    match caller.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

/// A socket in the set. Dropping it closes the socket and removes it from the set.
pub(crate) struct OpenSocket {
    set: Sockets,
    number: u64,
}

impl Sockets {
    /// Adds a socket.
    ///
    /// # Errors
    /// Returns an error if the set is closed.
    pub(super) fn add(&self, socket: &Socket) -> io::Result<OpenSocket> {
        self.add_from(socket, None)
    }

    /// Like [`add`](Self::add), with the address of the caller if the connection is an incoming one.
    pub(super) fn add_from(&self, socket: &Socket, caller: Option<IpAddr>) -> io::Result<OpenSocket> {
        let mut set = self.0.lock();
        if set.is_closed {
            return Err(io::Error::other("the transport has stopped"));
        }
        let number = set.next;
        set.next += 1;
        set.open.push(Entry { number, socket: socket.clone(), source: caller.map(source_of) });
        Ok(OpenSocket { set: self.clone(), number })
    }

    /// Closes sockets until at most `max` are left, each time the oldest one of the source that has most. So a source
    /// that opens many connections displaces only its own. Returns the number of closed sockets.
    pub(super) fn close_beyond(&self, max: usize) -> usize {
        let mut set = self.0.lock();
        let surplus = set.open.len().saturating_sub(max);
        for _ in 0..surplus {
            let mut counts = BTreeMap::<_, usize>::new();
            set.open.iter().for_each(|entry| *counts.entry(entry.source).or_default() += 1);
            let most = counts.values().max();
            if let Some(oldest) = set.open.iter().position(|entry| counts.get(&entry.source) == most) {
                set.open.remove(oldest).socket.shut();
            }
        }
        surplus
    }

    /// Closes all sockets that are in the set now.
    pub(super) fn close_all(&self) {
        self.0.lock().open.drain(..).for_each(|entry| entry.socket.shut());
    }

    /// Closes all sockets, and accepts no more.
    pub(super) fn close(&self) {
        self.0.lock().is_closed = true;
        self.close_all();
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().open.len()
    }
}

impl OpenSocket {
    /// Removes the socket from the set without closing it.
    pub(super) fn release(self) {
        self.set.0.lock().open.retain(|entry| entry.number != self.number);
    }

    /// Closes the socket, but leaves it in the set.
    pub(super) fn shut(&self) {
        let set = self.set.0.lock();
        let own = set.open.iter().find(|entry| entry.number == self.number);
        if let Some(entry) = own {
            entry.socket.shut();
        }
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        let mut set = self.set.0.lock();
        if let Some(at) = set.open.iter().position(|entry| entry.number == self.number) {
            set.open.remove(at).socket.shut();
        }
    }
}

/// Returns whether the error is a timeout. Operating systems report it with two different kinds.
pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_network_is_one_source_but_mapped_ipv4_addresses_are_not() {
        let source = |address: &str| source_of(address.parse().unwrap());
        assert_eq!(source("2001:db8:0:1::1"), source("2001:db8:0:1:ffff::2"));
        assert_ne!(source("2001:db8:0:1::1"), source("2001:db8:0:2::1"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
        assert_ne!(source("::ffff:10.0.0.1"), source("::ffff:10.0.0.2"));
    }
}
