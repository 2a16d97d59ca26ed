//! The interface that a simulated operating system implements.

use std::{
    any::Any,
    io,
    net::{Shutdown, SocketAddr},
    sync::Arc,
    time::Duration,
};

use super::{FileSystem, net::Event};
use crate::consensus::RawNode;

/// A thread-local value of a simulated thread.
pub type Local = std::rc::Rc<dyn Any>;

/// A simulated operating system. Each call acts on behalf of the current simulated thread and its process.
///
/// A `timeout` of `None` means no limit. A `key` is an address, which must only be compared for equality.
pub trait Env {
    /// Returns the monotonic time of the machine.
    fn now(&self) -> Duration;

    /// Returns the machine's wall-clock time, in milliseconds since the Unix epoch.
    fn unix_millis(&self) -> u64;

    /// Returns a random number.
    fn random_u64(&self) -> u64;

    /// Returns the machine's CPU count.
    fn processors(&self) -> usize;

    /// Returns the machine's file system.
    fn file_system(&self) -> Arc<dyn FileSystem>;

    /// Returns the network.
    fn network(&self) -> &dyn Network;

    /// Spawns a thread and returns its ID.
    ///
    /// # Errors
    /// Fails if the process cannot start threads.
    fn spawn(&self, name: String, body: Box<dyn FnOnce() + Send>) -> io::Result<u64>;

    /// Returns the current thread's ID.
    fn current_thread(&self) -> u64;

    /// Returns whether the running thread is unwinding.
    fn panicking(&self) -> bool;

    /// Blocks for `duration`.
    fn sleep(&self, duration: Duration);

    /// Blocks like [`std::thread::park_timeout`].
    fn park(&self, timeout: Option<Duration>);

    /// Wakes a thread like [`std::thread::Thread::unpark`].
    fn unpark(&self, thread: u64);

    /// Blocks until another thread [wakes](Self::wake) `key`. Returns `false` on timeout.
    fn wait(&self, key: usize, timeout: Option<Duration>) -> bool;

    /// Wakes up to `count` threads waiting on `key`.
    fn wake(&self, key: usize, count: usize);

    /// Blocks until `is_free` returns `true`. To avoid overhead in production, unlocking does not notify the
    /// environment, so the environment must poll `is_free` after other threads have run.
    fn wait_for_lock(&self, is_free: &dyn Fn() -> bool);

    /// Returns the thread-local value for `key`, initializing it with `create` on first use.
    fn thread_local(&self, key: usize, create: &dyn Fn() -> Local) -> Local;

    /// Returns the process-wide value for `key`, initializing it with `create` on first use.
    fn process_local(
        &self,
        key: usize,
        create: fn() -> Arc<dyn Any + Send + Sync>,
    ) -> Arc<dyn Any + Send + Sync>;

    /// Called when the process starts a node in `group`, so that the simulator can attach its tracer.
    fn observe(&self, group: u32, node: &mut RawNode);
}

/// Identifies a simulated connection, listener or poller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Descriptor(pub u64);

/// Simulated TCP. The calls fail with the errors of their real counterparts. A call with a timeout of zero
/// does not block.
pub trait Network {
    /// Returns the addresses for `host:port`.
    fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>>;

    /// Creates a listener.
    fn listen(&self, address: SocketAddr) -> io::Result<Descriptor>;

    /// Waits for a connection to `listener`.
    fn accept(&self, listener: Descriptor) -> io::Result<Descriptor>;

    /// Connects to `address`.
    fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<Descriptor>;

    /// Reads into `buffer` and returns the number of bytes read, or 0 at the end of the stream.
    fn read(&self, socket: Descriptor, buffer: &mut [u8], timeout: Option<Duration>) -> io::Result<usize>;

    /// Writes a prefix of `bytes` and returns its length.
    fn write(&self, socket: Descriptor, bytes: &[u8], timeout: Option<Duration>) -> io::Result<usize>;

    /// Shuts down one or both directions of a connection.
    fn shutdown(&self, socket: Descriptor, how: Shutdown) -> io::Result<()>;

    /// Returns the address of a listener, or of this end of a connection.
    fn local_address(&self, socket: Descriptor) -> io::Result<SocketAddr>;

    /// Returns the address of the other end of a connection.
    fn peer_address(&self, socket: Descriptor) -> io::Result<SocketAddr>;

    /// Closes a connection, a listener or a poller.
    fn close(&self, descriptor: Descriptor);

    /// Creates a poller.
    fn create_poller(&self) -> Descriptor;

    /// Registers `socket` with `poller`, which reports its current readiness and every later change.
    fn register(&self, poller: Descriptor, socket: Descriptor, token: usize) -> io::Result<()>;

    /// Waits for events or for [`wake_poller`](Self::wake_poller), and appends the events.
    fn poll(&self, poller: Descriptor, events: &mut Vec<Event>, timeout: Option<Duration>) -> io::Result<()>;

    /// Makes the current or next call to [`poll`](Self::poll) return.
    fn wake_poller(&self, poller: Descriptor);
}
