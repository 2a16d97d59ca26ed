//! Sockets that several threads share, and sets of sockets that can be closed together. Closing a socket wakes the
//! threads that wait for it.

use std::{
    io::{self, IoSlice, Read, Write},
    net::Shutdown,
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
    /// The sockets with their numbers, oldest first.
    open: Vec<(u64, Socket)>,
    next: u64,
    is_closed: bool,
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
        let mut set = self.0.lock();
        if set.is_closed {
            return Err(io::Error::other("the transport has stopped"));
        }
        let number = set.next;
        set.next += 1;
        set.open.push((number, socket.clone()));
        Ok(OpenSocket { set: self.clone(), number })
    }

    /// Closes the oldest sockets until at most `max` are left. Returns the number of closed sockets.
    pub(super) fn close_oldest_beyond(&self, max: usize) -> usize {
        let mut set = self.0.lock();
        let surplus = set.open.len().saturating_sub(max);
        set.open.drain(..surplus).for_each(|(_, socket)| socket.shut());
        surplus
    }

    /// Closes all sockets that are in the set now.
    pub(super) fn close_all(&self) {
        self.0.lock().open.drain(..).for_each(|(_, socket)| socket.shut());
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
        self.set.0.lock().open.retain(|(number, _)| *number != self.number);
    }

    /// Closes the socket, but leaves it in the set.
    pub(super) fn shut(&self) {
        let set = self.set.0.lock();
        let own = set.open.iter().find(|(number, _)| *number == self.number);
        if let Some((_, socket)) = own {
            socket.shut();
        }
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        let mut set = self.set.0.lock();
        if let Some(at) = set.open.iter().position(|(number, _)| *number == self.number) {
            set.open.remove(at).1.shut();
        }
    }
}

/// Returns whether the error is a timeout. Operating systems report it with two different kinds.
pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}
