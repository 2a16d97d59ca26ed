//! TCP streams and listeners, real or simulated. Mirrors [`std::net`].

use std::{
    io::{self, Read, Write},
    net::{self as real, Shutdown, SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

#[cfg(feature = "poller")]
pub use super::poller::{PollWaker, Poller};
use super::{Descriptor, Network, platform, simulated, sync::Mutex};

/// A TCP connection.
#[derive(Debug)]
pub struct TcpStream(pub(super) Socket<platform::TcpStream>);

/// A socket that accepts connections.
#[derive(Debug)]
pub struct TcpListener(Socket<real::TcpListener>);

/// A readiness event. An event without flags means that the connection is writable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event {
    /// The token with which the connection was registered.
    pub token: usize,
    /// Whether a read would return data or end of file.
    pub is_readable: bool,
    /// Whether the peer has shut down its write half, or the connection has failed.
    pub is_closed: bool,
}

#[derive(Debug)]
pub(super) enum Socket<T> {
    Real(T),
    Simulated(Arc<Simulated>),
}

/// A simulated file descriptor, closed on drop.
#[derive(Debug)]
pub(super) struct Simulated {
    pub(super) descriptor: Descriptor,
    options: Mutex<SocketOptions>,
}

impl Simulated {
    pub(super) fn new(descriptor: Descriptor) -> Arc<Self> {
        Arc::new(Self { descriptor, options: Mutex::default() })
    }
}

impl Drop for Simulated {
    fn drop(&mut self) {
        if let Ok(network) = network() {
            network.close(self.descriptor);
        }
    }
}

/// A socket's blocking mode and timeouts, for sockets where this crate emulates them: in simulations and on
/// Windows.
#[derive(Default, Debug)]
pub(super) struct SocketOptions {
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
    is_nonblocking: bool,
}

impl SocketOptions {
    pub(super) fn read_timeout(&self) -> Option<Duration> {
        if self.is_nonblocking { Some(Duration::ZERO) } else { self.read_timeout }
    }

    pub(super) fn write_timeout(&self) -> Option<Duration> {
        if self.is_nonblocking { Some(Duration::ZERO) } else { self.write_timeout }
    }

    pub(super) fn set_nonblocking(&mut self, is_on: bool) {
        self.is_nonblocking = is_on;
    }

    pub(super) fn set_read_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.read_timeout = validate_timeout(timeout)?;
        Ok(())
    }

    pub(super) fn set_write_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.write_timeout = validate_timeout(timeout)?;
        Ok(())
    }
}

/// Rejects a zero timeout, like the standard library.
fn validate_timeout(timeout: Option<Duration>) -> io::Result<Option<Duration>> {
    if timeout == Some(Duration::ZERO) { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(timeout) }
}

/// Returns the simulated network. Fails if a simulated socket has outlived its simulation.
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
    /// Binds to the first usable address. A simulated host name has to be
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

    /// Waits for a connection, and returns it with the peer's address.
    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Socket::Real(listener) => {
                let (stream, from) = listener.accept()?;
                Ok((TcpStream(Socket::Real(platform::wrap_stream(stream)?)), from))
            }
            Socket::Simulated(own) => {
                let stream = TcpStream(Socket::Simulated(Simulated::new(network()?.accept(own.descriptor)?)));
                stream.peer_addr().map(|from| (stream, from))
            }
        }
    }

    /// Returns the bound address.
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
            None => Socket::Real(platform::wrap_stream(real::TcpStream::connect_timeout(address, timeout)?)?),
        }))
    }

    /// Returns the peer's address.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Socket::Real(stream) => stream.peer_addr(),
            Socket::Simulated(own) => network()?.peer_address(own.descriptor),
        }
    }

    /// Shuts down one or both directions, and wakes any blocked reads and writes.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.shutdown(how),
            Socket::Simulated(own) => network()?.shutdown(own.descriptor, how),
        }
    }

    /// Sets `TCP_NODELAY`. Simulated sockets never delay small writes.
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
            Socket::Simulated(own) => own.options.lock().set_nonblocking(is_on),
        }
        Ok(())
    }

    /// Returns whether the poller reports new data after a read that did not fill its buffer. Otherwise, the
    /// caller must keep reading until [`io::ErrorKind::WouldBlock`].
    pub fn short_read_rearms_poller(&self) -> bool {
        match &self.0 {
            Socket::Real(_) => platform::SHORT_READ_REARMS_POLLER,
            Socket::Simulated(_) => true,
        }
    }

    /// Limits how long a read waits.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.set_read_timeout(timeout),
            Socket::Simulated(own) => own.options.lock().set_read_timeout(timeout),
        }
    }

    /// Limits how long a write waits.
    pub fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Socket::Real(stream) => stream.set_write_timeout(timeout),
            Socket::Simulated(own) => own.options.lock().set_write_timeout(timeout),
        }
    }
}

impl Read for &TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Socket::Real(stream) => (&*stream).read(buffer),
            Socket::Simulated(own) => {
                let timeout = own.options.lock().read_timeout();
                network()?.read(own.descriptor, buffer, timeout)
            }
        }
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Socket::Real(stream) => (&*stream).write(bytes),
            Socket::Simulated(own) => {
                let timeout = own.options.lock().write_timeout();
                network()?.write(own.descriptor, bytes, timeout)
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

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn connected_pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(60));
        (client.unwrap(), listener.accept().unwrap().0)
    }

    #[test]
    fn shutdown_wakes_a_blocked_read() {
        let (stream, _silent_peer) = connected_pair();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        thread::scope(|scope| {
            let reader = scope.spawn(|| (&stream).read(&mut [0]));
            thread::sleep(Duration::from_millis(100));
            stream.shutdown(Shutdown::Both).unwrap();
            assert_eq!(reader.join().unwrap().unwrap(), 0);
        });
    }

    #[test]
    fn stream_is_usable_after_a_read_timeout() {
        let (mut stream, mut peer) = connected_pair();
        stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);

        peer.write_all(b"a").unwrap();
        stream.set_read_timeout(None).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 1);
    }
}
