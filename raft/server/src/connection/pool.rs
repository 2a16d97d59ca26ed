//! A pool of connections to the cluster's servers, shared by all groups and request types.
//!
//! A dedicated thread connects on demand and then reads responses. No other thread blocks: requests are
//! queued until a [stream](super::stream) is available. The thread closes an idle stream unless a router
//! still uses it for new requests.

use std::{
    collections::BTreeMap,
    fmt, io, mem,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    cluster_pin::ClusterPin,
    download::Download,
    seeds::expand_seed,
    stream::{OnResponse, Outgoing, QUEUED_MAX, RpcResult, Stream},
};
use crate::{
    env::{
        Instant, random_u64,
        sync::{Mutex, MutexGuard},
        thread,
    },
    metadata::ServerId,
    node::RejectionReason,
    protocol::{DOWNLOAD_TIMEOUT, REDIAL_BACKOFF_MAX, Request, Rpc, RpcError},
    task::timeout,
    tcp::{
        TcpOptions, TcpTransport,
        internals::{ConnectError, ServerConnection, Socket, TransportExt as _},
    },
    util::{backoff::Backoff, oneshot},
};

/// A write fails if it makes no progress for this long, even if the server keeps sending pongs.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Determines whether a request bypasses the reconnect backoff of a failing address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Attempt {
    /// A new request, or one for a newly reported leader. The address is dialed immediately.
    First,
    /// The request is rejected while the address is in backoff.
    Retry,
}

/// A server's liveness, as observed on its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Liveness {
    Alive,
    /// A response is outstanding, and the server has missed several pong intervals.
    Silent,
    Disconnected,
}

/// An address and the server ID expected there.
type Endpoint = (String, Option<ServerId>);

/// One connection to each server, and the addresses of the servers.
pub(crate) struct ConnectionPool {
    dialer: Arc<Dialer>,
    connections: Mutex<BTreeMap<Endpoint, Arc<Connection>>>,
    /// See [`for_groups`](Self::for_groups).
    for_groups: OnceLock<Arc<Self>>,
    /// See [`for_forwarding`](Self::for_forwarding).
    for_forwarding: OnceLock<Arc<Self>>,
}

/// State shared by all connections in a pool.
struct Dialer {
    tcp: TcpOptions,
    /// The owning server's transport, if the pool belongs to a server.
    transport: Weak<TcpTransport>,
    pin: ClusterPin,
    is_closed: AtomicBool,
    /// Returns the configured addresses. These are always kept, because the cluster may advertise addresses
    /// that this process cannot reach.
    seeds: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// The servers behind each seed, as of the last connection attempt to that seed.
    expanded_seeds: Mutex<BTreeMap<String, Vec<String>>>,
    /// The addresses that the servers have reported.
    members: Mutex<Vec<String>>,
    downloads: Mutex<Vec<Weak<Socket>>>,
}

/// Sends requests to one server, provided it belongs to the pool's cluster. Reconnects as needed.
pub(crate) struct Connection {
    pub(crate) address: String,
    /// The server that must be at the address, or `None` if any will do.
    node: Option<ServerId>,
    dialer: Arc<Dialer>,
    next_id: AtomicU64,
    state: Mutex<ConnectionState>,
}

#[derive(Default)]
struct ConnectionState {
    stream: Option<Arc<Stream>>,
    is_connecting: bool,
    /// Requests waiting for a stream.
    queue: Vec<Outgoing>,
    /// The error from the last connection attempt.
    error: Option<Arc<ConnectError>>,
    /// Time of the first failed connection attempt since the server last responded.
    failing_since: Option<Instant>,
    /// The end of the current reconnect backoff.
    redial_at: Option<Instant>,
}

impl ConnectionState {
    /// Backs off for up to a quarter of the time that the address has been failing. This lets the client
    /// reconnect quickly after a server restart, no matter how many requests failed in the meantime.
    fn on_failure(&mut self) {
        let now = Instant::now();
        let failing = now - *self.failing_since.get_or_insert(now);
        let pause = REDIAL_BACKOFF_MAX.min(failing / 4);
        self.redial_at = Some(now + Backoff::new(pause, pause, random_u64()).next());
    }

    /// Returns the error for requests that were not sent because the last connection attempt failed.
    fn rejection(&self) -> RpcError {
        self.error.clone().map_or(RpcError::Unavailable, RpcError::Unreachable)
    }
}

impl ConnectionPool {
    pub(crate) fn new(
        tcp: TcpOptions,
        transport: Weak<TcpTransport>,
        pin: ClusterPin,
        seeds: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Self::with(Arc::new(Dialer {
            tcp,
            transport,
            pin,
            is_closed: AtomicBool::default(),
            seeds: Box::new(seeds),
            expanded_seeds: Mutex::default(),
            members: Mutex::default(),
            downloads: Mutex::default(),
        }))
    }

    fn with(dialer: Arc<Dialer>) -> Arc<Self> {
        Arc::new(Self {
            dialer,
            connections: Mutex::default(),
            for_groups: OnceLock::new(),
            for_forwarding: OnceLock::new(),
        })
    }

    /// Returns a separate pool for the commands and reads that a server sends to its peers. An overloaded
    /// server stops reading from these connections, and that must not delay cluster management requests.
    pub(crate) fn for_groups(&self) -> Arc<Self> {
        let new = || Self::with(Arc::clone(&self.dialer));
        Arc::clone(self.for_groups.get_or_init(new))
    }

    /// Returns a separate pool for forwarded requests. A [group request](Self::for_groups) counts against its
    /// connection's limit while it is being forwarded. If such requests filled up the connections needed to
    /// forward them, servers would deadlock.
    pub(crate) fn for_forwarding(&self) -> Arc<Self> {
        let new = || Self::with(Arc::clone(&self.dialer));
        Arc::clone(self.for_forwarding.get_or_init(new))
    }

    pub(crate) fn pin(&self) -> &ClusterPin {
        &self.dialer.pin
    }

    /// Returns the connection to whichever server is at `address`.
    pub(crate) fn to(&self, address: &str) -> Arc<Connection> {
        self.connection(address, None)
    }

    /// Returns a connection that fails unless the server at `address` is `node`. The address may have been
    /// reassigned, and another server's promise or state must not be attributed to `node`.
    pub(crate) fn to_node(&self, node: ServerId, address: &str) -> Arc<Connection> {
        self.connection(address, Some(node))
    }

    fn connection(&self, address: &str, node: Option<ServerId>) -> Arc<Connection> {
        let new = || {
            let address = address.to_owned();
            let dialer = Arc::clone(&self.dialer);
            Arc::new(Connection { address, node, dialer, next_id: 0.into(), state: Mutex::default() })
        };
        Arc::clone(self.connections.lock().entry((address.to_owned(), node)).or_insert_with(new))
    }

    /// Returns the configured addresses. A name that resolves to several servers is listed after their
    /// addresses, so that it is dialed and re-resolved when all of them fail.
    pub(crate) fn seeds(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for seed in (self.dialer.seeds)() {
            if let Some(servers) = self.dialer.expanded_seeds.lock().get(&seed) {
                addresses.extend(servers.iter().cloned());
            }
            addresses.push(seed);
        }
        addresses
    }

    /// Returns the peer addresses used by the owning server's transport.
    pub(crate) fn transport_addresses(&self) -> Vec<String> {
        self.dialer.transport.upgrade().map(|transport| transport.peer_addresses()).unwrap_or_default()
    }

    pub(crate) fn members(&self) -> Vec<String> {
        self.dialer.members.lock().clone()
    }

    /// Records the addresses of the cluster's servers. If `has_synced` is false, the list may be stale, so it
    /// extends the known addresses instead of replacing them.
    pub(crate) fn learn(&self, addresses: Vec<String>, has_synced: bool) {
        if has_synced {
            *self.dialer.members.lock() = addresses;
        } else {
            self.dialer.add_members(addresses);
        }
    }

    /// Closes all connections and prevents new ones.
    pub(crate) fn close(&self) {
        self.dialer.is_closed.store(true, Ordering::SeqCst);
        for socket in self.dialer.downloads.lock().iter().filter_map(Weak::upgrade) {
            socket.shut();
        }
        let connections: Vec<_> = self.connections.lock().values().cloned().collect();
        for connection in connections {
            if let Some(stream) = &connection.state.lock().stream {
                stream.close();
            }
        }
        for pool in self.for_groups.get().into_iter().chain(self.for_forwarding.get()) {
            pool.close();
        }
    }
}

impl Dialer {
    /// Looks up the servers behind `address`, if it is a seed. Blocks.
    fn refresh_seed(&self, address: &String) {
        if (self.seeds)().contains(address) {
            let servers = expand_seed(address);
            // A failed lookup returns only the name, and must not erase the known addresses.
            if servers.len() > 1 {
                self.expanded_seeds.lock().insert(address.clone(), servers);
            }
        }
    }

    fn add_members(&self, mut addresses: Vec<String>) {
        let mut members = self.members.lock();
        addresses.retain(|address| !members.contains(address));
        members.append(&mut addresses);
    }
}

impl Connection {
    /// Sends a request once.
    async fn send(self: &Arc<Self>, request: &Request) -> RpcResult {
        let (sender, result) = oneshot::channel();
        self.send_with(self.next_id(), request, Attempt::First, Box::new(|result| sender.send(result)));
        result.await.unwrap_or(Err(RpcError::NoResponse))
    }

    /// Sends an idempotent request and waits up to `limit` for the reply.
    pub(crate) async fn call<R: Rpc>(
        self: &Arc<Self>,
        request: R,
        limit: Duration,
    ) -> Result<R::Reply, RpcError> {
        let request = request.into();
        let attempts = async {
            let was_connected = self.liveness() != Liveness::Disconnected;
            match self.send(&request).await {
                // Retry once, because the server may have just closed the old stream, or restarted.
                Err(RpcError::NoResponse | RpcError::Unavailable) if was_connected => {
                    self.send(&request).await
                }
                result => result,
            }
        };
        R::decode(timeout(limit, attempts).await.ok_or_else(|| self.last_error())??)
    }

    /// Allocates a request ID.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request without blocking, and passes the outcome to `on_response`.
    pub(super) fn send_with(
        self: &Arc<Self>,
        id: u64,
        request: &Request,
        attempt: Attempt,
        on_response: OnResponse,
    ) {
        let outgoing = Outgoing::new(id, request, on_response);
        let mut state = self.state.lock();
        if let Some(stream) = state.stream.clone() {
            drop(state);
            stream.send(outgoing);
        } else if attempt == Attempt::Retry && state.redial_at.is_some_and(|time| Instant::now() < time) {
            let rejection = state.rejection();
            drop(state);
            outgoing.reject(rejection);
        } else if state.queue.len() >= QUEUED_MAX {
            drop(state);
            outgoing.reject(RpcError::OverLimit(RejectionReason::Busy));
        } else {
            state.queue.push(outgoing);
            self.connect(state);
        }
    }

    /// Cancels a request, unless its transmission has started. The callback is dropped while the connection
    /// is locked.
    pub(super) fn cancel(&self, id: u64) {
        let mut state = self.state.lock();
        state.queue.retain(|outgoing| outgoing.id != id);
        if let Some(stream) = &state.stream {
            stream.cancel(id);
        }
    }

    /// Returns the error to report for a request that received no response.
    pub(super) fn last_error(&self) -> RpcError {
        self.state.lock().error.clone().map_or(RpcError::NoResponse, RpcError::Unreachable)
    }

    pub(super) fn liveness(&self) -> Liveness {
        match &self.state.lock().stream {
            Some(stream) if stream.is_suspect() => Liveness::Silent,
            Some(_) => Liveness::Alive,
            None => Liveness::Disconnected,
        }
    }

    /// Spawns the connection thread, unless a connection attempt is already in progress.
    fn connect(self: &Arc<Self>, mut state: MutexGuard<'_, ConnectionState>) {
        if state.is_connecting {
            return;
        }
        state.is_connecting = true;
        state.redial_at = None;
        drop(state);
        if self.dialer.is_closed.load(Ordering::SeqCst) {
            return self.fail(None);
        }
        let connection = Arc::clone(self);
        if let Err(error) = thread::spawn("quorate-client", move || connection.run()) {
            self.fail(Some(ConnectError::connect_failed(&error)));
        }
    }

    /// Connects to the server.
    fn dial(&self, timeout: Duration) -> Result<ServerConnection, ConnectError> {
        let Dialer { tcp, transport, pin, .. } = &*self.dialer;
        let connection = pin.connect(&self.address, tcp, timeout, transport.upgrade().as_deref())?;
        let found = connection.node;
        match self.node.map(ServerId::node_id) {
            Some(expected) if found != Some(expected) => Err(ConnectError::other_node(found, expected)),
            Some(_) | None => Ok(connection),
        }
    }

    /// Starts a download. Blocks while connecting.
    pub(crate) fn download(&self, request: &Request) -> io::Result<Download> {
        let failed = |error: &dyn fmt::Display| io::Error::other(format!("{}: {error}", self.address));
        let connection = self.dial(DOWNLOAD_TIMEOUT).map_err(|error| failed(&error))?;
        let download = Download::begin(&self.address, connection, request).map_err(|error| failed(&error))?;
        let mut downloads = self.dialer.downloads.lock();
        downloads.retain(|socket| socket.strong_count() > 0);
        downloads.push(Arc::downgrade(&download.socket));
        if self.dialer.is_closed.load(Ordering::SeqCst) {
            Err(failed(&"this server is stopping"))
        } else {
            Ok(download)
        }
    }

    /// Connects, then reads responses until the stream closes.
    fn run(self: Arc<Self>) {
        let dialer = Arc::clone(&self.dialer);
        dialer.refresh_seed(&self.address);
        let (stream, reading) = match self.dial(WRITE_TIMEOUT) {
            Ok(connection) => Stream::new(connection),
            Err(error) => return self.fail(Some(error)),
        };
        let connected = ConnectionState { stream: Some(Arc::clone(&stream)), ..ConnectionState::default() };
        let before = mem::replace(&mut *self.state.lock(), connected);
        if dialer.is_closed.load(Ordering::SeqCst) {
            stream.close();
        }
        for outgoing in before.queue {
            stream.send(outgoing);
        }

        // Keep only a weak reference, so that this thread does not keep the client alive.
        let connection = Arc::downgrade(&self);
        drop(self);
        // The remote server's member list may be stale, so only add addresses and never remove any.
        let on_members = |members| dialer.add_members(members);
        // The pool itself holds one reference.
        let is_used = || connection.strong_count() > 1;
        let has_responded = stream.receive(reading, on_members, is_used);
        if let Some(connection) = connection.upgrade() {
            let mut state = connection.state.lock();
            state.stream = None;
            if !has_responded {
                state.failing_since = before.failing_since;
                state.on_failure();
            }
        }
        stream.fail_all();
    }

    /// Records a failed connection attempt and rejects the queued requests.
    fn fail(&self, error: Option<ConnectError>) {
        let mut state = self.state.lock();
        state.is_connecting = false;
        state.error = error.map(Arc::new);
        state.on_failure();
        let reason = state.rejection();
        let queue = mem::take(&mut state.queue);
        // Complete the requests without holding the lock, because callbacks may send new ones.
        drop(state);
        for outgoing in queue {
            outgoing.reject(reason.clone());
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Keep the stream open until in-flight requests have received their responses.
        if let Some(stream) = &self.state.get_mut().stream {
            stream.retire();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Server, protocol::rpc, task::block_on};

    #[test]
    fn server_with_an_unexpected_node_id_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::builder(directory.path())
            .logger(crate::logging::discard())
            .listen("127.0.0.1:0")
            .start(())
            .unwrap();
        let (node, address) = server.addresses().remove(0);
        let address = address.unwrap();
        let pool =
            ConnectionPool::new(TcpOptions::default(), Weak::new(), ClusterPin::of_server(None), Vec::new);
        let ask = |node| block_on(pool.to_node(node, &address).call(rpc::GetServerStatus, WRITE_TIMEOUT));
        ask(ServerId::of(node)).unwrap();
        let error = ask(ServerId(9)).unwrap_err().to_string();
        assert!(error.contains("found n1 where n9 was expected"), "{error}");
    }
}
