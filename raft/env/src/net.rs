//! TCP connections and listeners, like those of [`std::net`].
//!
//! All methods that return an [`io::Result`] fail with the error of the operating system.

use std::{
    io::{self, Read, Write},
    net::{self as real, Shutdown, SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

#[cfg(feature = "poller")]
pub use super::poller::{PollWaker, Poller};
use super::{Descriptor, Network, simulated, sync::Mutex};

/// A connection.
#[derive(Debug)]
pub struct TcpStream(pub(super) Socket<real::TcpStream>);

/// A socket that accepts connections.
#[derive(Debug)]
pub struct TcpListener(Socket<real::TcpListener>);

/// A change of a connection. An event without flags means that the connection takes bytes again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event {
    /// The number with which the connection was registered.
    pub token: usize,
    /// Whether there is something to read, which may be the end of the stream.
    pub is_readable: bool,
    /// Whether the other side has stopped sending, or the connection has failed.
    pub is_closed: bool,
}

#[derive(Debug)]
pub(super) enum Socket<T> {
    Real(T),
    Simulated(Arc<Simulated>),
}

/// A simulated descriptor, which is closed when this is dropped.
#[derive(Debug)]
pub(super) struct Simulated {
    pub(super) descriptor: Descriptor,
    options: Mutex<Options>,
}

#[derive(Default, Debug)]
struct Options {
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
    is_nonblocking: bool,
}

impl Simulated {
    pub(super) fn new(descriptor: Descriptor) -> Arc<Self> {
        Arc::new(Self { descriptor, options: Mutex::default() })
    }

    fn timeout(&self, choose: fn(&Options) -> Option<Duration>) -> Option<Duration> {
        let options = self.options.lock();
        if options.is_nonblocking { Some(Duration::ZERO) } else { choose(&options) }
    }

    fn set(
        &self,
        timeout: Option<Duration>,
        choose: fn(&mut Options) -> &mut Option<Duration>,
    ) -> io::Result<()> {
        // The standard library refuses this too.
        if timeout == Some(Duration::ZERO) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        *choose(&mut self.options.lock()) = timeout;
        Ok(())
    }
}

impl Drop for Simulated {
    fn drop(&mut self) {
        if let Ok(network) = network() {
            network.close(self.descriptor);
        }
    }
}

/// Returns the simulated network. This fails if a simulated socket is used after the end of its simulation.
pub(super) fn network() -> io::Result<&'static dyn Network> {
    simulated().map(|env| env.network()).ok_or_else(|| io::ErrorKind::NotConnected.into())
}

/// Returns the addresses for `host:port`.
pub fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match simulated() {
        Some(env) => env.network().resolve(address),
        None => Ok(address.to_socket_addrs()?.collect()),
    }
}

impl TcpListener {
    /// Listens at the first of `addresses` that can be used. A simulated host name has to be
    /// [resolved](resolve) first.
    pub fn bind(addresses: impl ToSocketAddrs) -> io::Result<Self> {
        let Some(env) = simulated() else {
            return Ok(Self(Socket::Real(real::TcpListener::bind(addresses)?)));
        };
        let mut listener = Err(io::ErrorKind::InvalidInput.into());
        for address in addresses.to_socket_addrs()? {
            listener = listener.or_else(|_| env.network().listen(address));
        }
        Ok(Self(Socket::Simulated(Simulated::new(listener?))))
    }

    /// Waits for a connection, and returns it with the address of its other end.
    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Socket::Real(listener) => {
                listener.accept().map(|(stream, from)| (TcpStream(Socket::Real(stream)), from))
            }
            Socket::Simulated(own) => {
                let stream = TcpStream(Socket::Simulated(Simulated::new(network()?.accept(own.descriptor)?)));
                stream.peer_addr().map(|from| (stream, from))
            }
        }
    }

    /// Returns the address at which this listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Socket::Real(listener) => listener.local_addr(),
            Socket::Simulated(own) => network()?.local_address(own.descriptor),
        }
    }
}

impl TcpStream {
    /// Connects to `address`.
    pub fn connect_timeout(address: &SocketAddr, timeout: Duration) -> io::Result<Self> {
        Ok(Self(match simulated() {
            Some(env) => Socket::Simulated(Simulated::new(env.network().connect(*address, timeout)?)),
            None => Socket::Real(real::TcpStream::connect_timeout(address, timeout)?),
        }))
    }

    /// Returns the address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Socket::Real(stream) => stream.peer_addr(),
            Socket::Simulated(own) => network()?.peer_address(own.descriptor),
        }
    }

    /// Ends one direction or both, and wakes the threads that are blocked in it.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.shutdown(how),
            Socket::Simulated(own) => network()?.shutdown(own.descriptor, how),
        }
    }

    /// Sets whether small writes are sent at once. In a simulation, they always are.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.set_nodelay(is_on),
            Socket::Simulated(_) => Ok(()),
        }
    }

    /// Sets whether reads and writes fail with [`io::ErrorKind::WouldBlock`] instead of waiting.
    pub fn set_nonblocking(&self, is_on: bool) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.set_nonblocking(is_on)?,
            Socket::Simulated(own) => own.options.lock().is_nonblocking = is_on,
        }
        Ok(())
    }

    /// Limits how long a read waits.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.set_read_timeout(timeout),
            Socket::Simulated(own) => own.set(timeout, |options| &mut options.read_timeout),
        }
    }

    /// Limits how long a write waits.
    pub fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.set_write_timeout(timeout),
            Socket::Simulated(own) => own.set(timeout, |options| &mut options.write_timeout),
        }
    }
}

impl Read for &TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Socket::Real(stream) => (&*stream).read(buffer),
            Socket::Simulated(own) => {
                network()?.read(own.descriptor, buffer, own.timeout(|set| set.read_timeout))
            }
        }
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Socket::Real(stream) => (&*stream).write(bytes),
            Socket::Simulated(own) => {
                network()?.write(own.descriptor, bytes, own.timeout(|set| set.write_timeout))
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Write for TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
