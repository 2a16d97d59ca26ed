//! The thread that accepts connections.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use super::caller;
use crate::{
    deadline::Deadline,
    env::{
        net::{TcpListener, TcpStream},
        thread,
    },
    health::{Kind, raise},
    sockets::Socket,
    state::Shared,
    statistics::add,
    util::resource_errors::lacks_descriptor,
};

/// How long to wait for the connection that wakes the listening thread.
const WAKE_TIMEOUT: Duration = Duration::from_millis(100);

/// How long, and at what interval, to retry binding an address that is in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Binds to one of `addresses`.
pub(crate) fn bind(addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    retry_bind(|| TcpListener::bind(addresses))
}

/// Calls `bind`, retrying briefly if the address is in use. This process may have just closed a socket on that
/// address, and a child process forked by another thread holds a copy of the socket until it calls `exec`.
pub fn retry_bind<T>(bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let deadline = Deadline::after(BIND_TIMEOUT);
    loop {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && !deadline.has_passed() => {
                thread::sleep(BIND_RETRY_INTERVAL);
            }
            end => return end,
        }
    }
}

/// Accepts connections until the transport stops.
pub(crate) fn run(shared: &Arc<Shared>, listener: &TcpListener) {
    let mut backoff = shared.backoff(0);
    while !shared.threads.are_stopping() {
        match listener.accept().and_then(|(socket, from)| take(shared, socket, from.ip())) {
            Ok(()) => {
                backoff.reset();
                shared.conditions.clear(Kind::NotListening);
            }
            // The caller has already closed the connection. This does not affect later ones.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if lacks_descriptor(&error) {
                    // Close some unauthenticated connections, because a peer may need their file descriptors.
                    let closed = shared.unauthenticated.close_beyond(shared.unauthenticated.len() / 2);
                    add(&shared.counters.unauthenticated_closed, closed);
                }

                raise!(
                    shared.conditions,
                    Kind::NotListening,
                    "other nodes cannot connect to this one: {error}; raise the process limits (`ulimit \
                     -n`, `ulimit -u`)"
                );
                shared.threads.sleep(backoff.next());
            }
        }
    }
}

/// Starts a thread for an incoming connection.
fn take(shared: &Arc<Shared>, socket: TcpStream, from: IpAddr) -> io::Result<()> {
    if shared.threads.are_stopping() {
        return Ok(());
    }
    add(&shared.counters.accepted, 1);
    let socket = Socket::new(socket);
    let unauthenticated = shared.unauthenticated.add_from(&socket, from)?;
    // Evict an old connection instead of refusing the new one. A legitimate caller completes its handshake
    // before its connection becomes the oldest, even if it shares its address with an attacker.
    let closed = shared.unauthenticated.close_beyond(shared.options.max_unauthenticated());
    add(&shared.counters.unauthenticated_closed, closed);
    let own = Arc::clone(shared);
    let name = shared.thread_name("caller");
    shared.threads.spawn(name, move || caller::run(&own, &socket, &unauthenticated))
}

/// Wakes the listening thread by connecting to it.
pub(crate) fn wake(listens_at: SocketAddr) {
    let ip = match listens_at.ip() {
        ip if !ip.is_unspecified() => ip,
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    // This fails if the thread has already exited, which is fine.
    let _woken = TcpStream::connect_timeout(&SocketAddr::new(ip, listens_at.port()), WAKE_TIMEOUT);
}
