//! Implements the library's socket API.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, Read as _},
    net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr},
    time::Duration,
};

use quorate_env::{Descriptor, Network, net::Event};

use super::{
    calls::Calls,
    kernel::{self, Kernel, Nanos},
    scheduler::block,
    tcp::{Listener, Poller, Route, Segment, Socket, State, other_end},
    threads::Key,
};

/// The SYN retransmission interval.
const SYN_INTERVAL: Nanos = 1_000_000_000;
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// Per-mille probability that a write arrives in two parts, as it can on a real network.
const SPLIT_WRITES_PER_MILLE: u32 = 50;

/// Retries `attempt` whenever `key` is signaled, until it returns a result or times out.
fn retry<T>(
    key: Key,
    timeout: Option<Duration>,
    mut attempt: impl FnMut(&mut Kernel) -> io::Result<Option<T>>,
) -> io::Result<T> {
    let deadline = kernel::with(|kernel| kernel.deadline(timeout));
    let mut may_block = timeout != Some(Duration::ZERO);
    loop {
        match kernel::with(&mut attempt)? {
            Some(result) => return Ok(result),
            None if may_block => may_block = block(Some(key), deadline),
            None => return Err(ErrorKind::WouldBlock.into()),
        }
    }
}

impl Network for Calls {
    fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let (name, port) = address.rsplit_once(':').ok_or(ErrorKind::InvalidInput)?;
        let port: u16 = port.parse().map_err(|_| ErrorKind::InvalidInput)?;
        let hosts = match name {
            "localhost" => Some(vec![Ipv4Addr::LOCALHOST.into()]),
            _ => kernel::with(|kernel| kernel.tcp.names.get(name).cloned()),
        };
        let hosts = hosts.ok_or_else(|| io::Error::other("failed to lookup address information"))?;
        Ok(hosts.into_iter().map(|host| SocketAddr::new(host, port)).collect())
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Descriptor> {
        kernel::with(|kernel| kernel.listen(address))
    }

    fn accept(&self, listener: Descriptor) -> io::Result<Descriptor> {
        retry(Key::Readable(listener), None, |kernel| {
            Ok(kernel.tcp.listeners.get_mut(&listener).ok_or(ErrorKind::NotConnected)?.backlog.pop_front())
        })
    }

    fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<Descriptor> {
        let (route, deadline, mut sent_at) = kernel::with(|kernel| {
            (kernel.route_to(address.ip()), kernel.deadline(Some(timeout)), kernel.own_time())
        });
        let back = (route.1, route.0);
        loop {
            let round_trip = kernel::with(|kernel| kernel.draw_latency(route) + kernel.draw_latency(back));
            let answered_at = sent_at + round_trip;
            if deadline.is_some_and(|deadline| deadline < answered_at) {
                block(None, deadline);
                return Err(io::Error::new(ErrorKind::TimedOut, "connection timed out"));
            }
            block(None, Some(answered_at));
            if let Some(socket) = kernel::with(|kernel| kernel.connect(route, address))? {
                return Ok(socket);
            }
            sent_at += SYN_INTERVAL;
        }
    }

    fn read(&self, socket: Descriptor, buffer: &mut [u8], timeout: Option<Duration>) -> io::Result<usize> {
        retry(Key::Readable(socket), timeout, |kernel| kernel.read(socket, buffer))
    }

    fn write(&self, socket: Descriptor, bytes: &[u8], timeout: Option<Duration>) -> io::Result<usize> {
        retry(Key::Writable(socket), timeout, |kernel| kernel.write(socket, bytes))
    }

    fn shutdown(&self, descriptor: Descriptor, how: Shutdown) -> io::Result<()> {
        kernel::with(|kernel| {
            let socket = kernel.socket(descriptor)?;
            if socket.state == State::Reset {
                return Err(ErrorKind::NotConnected.into());
            }
            if how != Shutdown::Write {
                socket.is_read_shut = true;
            }
            if how != Shutdown::Read && !socket.is_write_shut {
                socket.is_write_shut = true;
                kernel.send(descriptor, Segment::Fin);
            }
            kernel.notify_all(descriptor);
            Ok(())
        })
    }

    fn local_address(&self, socket: Descriptor) -> io::Result<SocketAddr> {
        kernel::with(|kernel| match kernel.tcp.listeners.get(&socket) {
            Some(listener) => Ok(listener.address),
            None => Ok(kernel.socket(socket)?.address),
        })
    }

    fn peer_address(&self, socket: Descriptor) -> io::Result<SocketAddr> {
        kernel::with(|kernel| {
            Ok(kernel.tcp.sockets.get(&other_end(socket)).ok_or(ErrorKind::NotConnected)?.address)
        })
    }

    fn close(&self, descriptor: Descriptor) {
        kernel::with(|kernel| kernel.close(descriptor));
    }

    fn create_poller(&self) -> Descriptor {
        kernel::with(|kernel| {
            let descriptor = kernel.new_descriptor();
            let process = kernel.current_process();
            kernel.tcp.pollers.insert(descriptor, Poller { process, ..Poller::default() });
            descriptor
        })
    }

    fn register(&self, poller: Descriptor, socket: Descriptor, token: usize) -> io::Result<()> {
        kernel::with(|kernel| {
            kernel.socket(socket)?.registration = Some((poller, token));
            kernel.notify_all(socket);
            Ok(())
        })
    }

    fn poll(&self, poller: Descriptor, events: &mut Vec<Event>, timeout: Option<Duration>) -> io::Result<()> {
        // Block even if events are pending, so that a busy event loop cannot starve the other threads.
        let deadline = kernel::with(|kernel| {
            let is_idle = |poller: &Poller| poller.changed.is_empty() && !poller.is_woken;
            let is_idle = kernel.tcp.pollers.get(&poller).is_some_and(is_idle);
            kernel.deadline(if is_idle { timeout } else { Some(Duration::ZERO) })
        });
        block(Some(Key::Readable(poller)), deadline);
        kernel::with(|kernel| {
            let poller = kernel.tcp.pollers.get_mut(&poller).ok_or(ErrorKind::NotConnected)?;
            poller.is_woken = false;
            events.extend(poller.changed.drain(..).filter_map(|descriptor| {
                let socket = kernel.tcp.sockets.get(&descriptor)?;
                let (_, token) = socket.registration?;
                let is_closed = socket.has_input_ended();
                Some(Event { token, is_readable: is_closed || !socket.received.is_empty(), is_closed })
            }));
            Ok(())
        })
    }

    fn wake_poller(&self, descriptor: Descriptor) {
        kernel::with(|kernel| {
            if let Some(poller) = kernel.tcp.pollers.get_mut(&descriptor) {
                poller.is_woken = true;
                kernel.wake(Key::Readable(descriptor), 1);
            }
        });
    }
}

impl Kernel {
    /// Returns an unused, even descriptor. The next odd number is reserved for a connection's [`other_end`].
    fn new_descriptor(&mut self) -> Descriptor {
        Descriptor(self.next_sequence() * 2)
    }

    fn new_port(&mut self) -> u16 {
        self.tcp.ports_used = self.tcp.ports_used.wrapping_add(1);
        FIRST_EPHEMERAL_PORT | self.tcp.ports_used
    }

    fn socket(&mut self, descriptor: Descriptor) -> io::Result<&mut Socket> {
        let socket = self.tcp.sockets.get_mut(&descriptor).filter(|socket| socket.state != State::Closed);
        socket.ok_or_else(|| ErrorKind::NotConnected.into())
    }

    fn route_to(&self, to: IpAddr) -> Route {
        let own = self.current_machine().host;
        (own, if to.is_loopback() || to.is_unspecified() { own } else { to })
    }

    /// Returns the listener on `host` that is bound to `address`. A wildcard IP address such as `0.0.0.0`
    /// matches every IP address.
    fn listener_at(&self, host: IpAddr, address: SocketAddr) -> Option<Descriptor> {
        let matches = |listener: &Listener| {
            let (own, ip) = (listener.address.ip(), address.ip());
            listener.address.port() == address.port()
                && self.machines[self.processes[listener.process].machine].host == host
                && (own == ip || own.is_unspecified() || ip.is_unspecified())
        };
        self.tcp.listeners.iter().find(|(_, listener)| matches(listener)).map(|(descriptor, _)| *descriptor)
    }

    fn listen(&mut self, mut address: SocketAddr) -> io::Result<Descriptor> {
        let (own, host) = self.route_to(address.ip());
        if own != host || self.is_killed(self.threads.current) {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        if address.port() == 0 {
            address.set_port(self.new_port());
        }
        if self.listener_at(host, address).is_some() {
            return Err(ErrorKind::AddrInUse.into());
        }
        self.record(|_| format!("listens at {address}"));
        let descriptor = self.new_descriptor();
        let process = self.current_process();
        self.tcp.listeners.insert(descriptor, Listener { process, address, backlog: VecDeque::new() });
        Ok(descriptor)
    }

    /// Opens a connection. Returns `None` if the other machine does not answer.
    fn connect(&mut self, route: Route, address: SocketAddr) -> io::Result<Option<Descriptor>> {
        let back = (route.1, route.0);
        if self.tcp.refusing.contains(&route) || self.is_killed(self.threads.current) {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        if !self.is_reachable(route) || !self.is_reachable(back) {
            return Ok(None);
        }
        let listening = self.listener_at(route.1, address).ok_or(ErrorKind::ConnectionRefused)?;
        self.record(|_| format!("connects to {address}"));
        let socket = self.new_descriptor();
        let process = self.current_process();
        let local_ip = if address.ip().is_loopback() { address.ip() } else { route.0 };
        let local_address = SocketAddr::new(local_ip, self.new_port());
        let listener = self.tcp.listeners.get_mut(&listening).ok_or(ErrorKind::ConnectionRefused)?;
        listener.backlog.push_back(other_end(socket));
        self.tcp.sockets.insert(other_end(socket), Socket::new(listener.process, address, back));
        self.tcp.sockets.insert(socket, Socket::new(process, local_address, route));
        self.wake(Key::Readable(listening), 1);
        Ok(Some(socket))
    }

    /// Reads from a socket, and returns the byte count. Returns `None` if the read would block.
    fn read(&mut self, descriptor: Descriptor, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let socket = self.socket(descriptor)?;
        if socket.received.is_empty() && !buffer.is_empty() {
            if socket.state == State::Reset && !socket.has_received_fin {
                return Err(ErrorKind::ConnectionReset.into());
            }
            return if socket.has_input_ended() { Ok(Some(0)) } else { Ok(None) };
        }
        // Read as much as possible: event loops take a short read to mean that the socket is drained.
        let count = socket.received.len().min(buffer.len());
        socket.received.read_exact(&mut buffer[..count])?;
        let sender = other_end(descriptor);
        if let Some(socket) = self.tcp.sockets.get_mut(&sender) {
            socket.unread_bytes -= count;
            if socket.is_write_blocked {
                socket.is_write_blocked = false;
                self.notify(sender, Key::Writable(sender));
            }
        }
        Ok(Some(count))
    }

    /// Writes as many bytes as fit in the buffer, and returns the count. Returns `None` if the write would
    /// block.
    fn write(&mut self, descriptor: Descriptor, bytes: &[u8]) -> io::Result<Option<usize>> {
        let route = self.socket(descriptor)?.route;
        let capacity = self.tcp.link(route).buffer_bytes.max(1);
        let socket = self.socket(descriptor)?;
        if socket.state == State::Reset || socket.is_write_shut {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let wanted = bytes.len();
        let count = wanted.min(capacity.saturating_sub(socket.unread_bytes));
        if count < wanted {
            socket.is_write_blocked = true;
        }
        if count == 0 {
            return if wanted == 0 { Ok(Some(0)) } else { Ok(None) };
        }
        let mut bytes = bytes[..count].to_vec();
        if count > 1 && self.random.per_mille(SPLIT_WRITES_PER_MILLE) {
            let first_length = 1 + self.random.index(count - 1);
            let first = bytes.drain(..first_length).collect();
            self.send(descriptor, Segment::Data(first));
        }
        self.send(descriptor, Segment::Data(bytes));
        Ok(Some(count))
    }
}
