//! The connections of a program to the servers of its cluster. All groups and all kinds of requests share
//! them.
//!
//! A separate thread connects when there is a request, and then reads the responses. No other thread blocks:
//! requests are queued until there is a [stream](super::stream). The thread closes a stream that is idle,
//! unless a router still sends its new requests there.

use serde::de::DeserializeOwned;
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
    client::CallError,
    env::{
        Instant, random_u64,
        sync::{Mutex, MutexGuard},
        thread,
    },
    metadata::ServerId,
    node::{Completion, Outcome, RejectionReason, Ticket},
    protocol::{Request, Response},
    task::timeout,
    tcp::{
        Role, TcpOptions, TcpTransport,
        internals::{ConnectError, ServerConnection, Socket, TransportExt as _},
    },
    util::backoff::Backoff,
};

/// A write fails if the server accepts no byte for this time, although it sends pongs.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A download fails if no byte arrives for this time. A server that is still preparing the data sends pongs.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest pause before a [`Attempt::Retry`] dials an address that keeps failing.
const REDIAL_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Whether a request is worth a connection to an address that keeps failing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Attempt {
    /// A new request, or one for a leader that was just named. The address is dialled at once.
    First,
    /// The request is refused until the pause of the address has ended.
    Retry,
}

/// What the connection to a server shows about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Liveness {
    Alive,
    /// It owes a response, and has been silent for longer than the interval of its pongs explains.
    Silent,
    Disconnected,
}

/// An address, and the node that a connection expects there.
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

/// What all connections of a pool have in common.
struct Dialer {
    tcp: TcpOptions,
    /// The transport of the server that owns the pool, if one does.
    transport: Weak<TcpTransport>,
    pin: Arc<ClusterPin>,
    is_closed: AtomicBool,
    /// Returns the configured addresses. They are never forgotten, because the cluster may list its servers with
    /// addresses that this process cannot reach.
    seeds: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// The servers behind each seed, as of the last connection attempt to that seed.
    expanded_seeds: Mutex<BTreeMap<String, Vec<String>>>,
    /// The addresses that the servers have reported.
    members: Mutex<Vec<String>>,
    downloads: Mutex<Vec<Weak<Socket>>>,
}

/// Sends requests to one server, if it belongs to the pool's cluster. Connects again when necessary.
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
    /// Requests that wait for a stream.
    queue: Vec<Outgoing>,
    /// Why the last attempt to connect has failed.
    error: Option<Arc<ConnectError>>,
    /// When an attempt to connect has first failed since the server last responded.
    failing_since: Option<Instant>,
    /// When the pause after the last such attempt ends.
    redial_at: Option<Instant>,
}

impl ConnectionState {
    /// Begins a pause of up to a quarter of the time for which the address has been failing. So the client
    /// finds a server quickly after a restart, however many requests have failed meanwhile.
    fn on_failure(&mut self) {
        let now = Instant::now();
        let failing = now - *self.failing_since.get_or_insert(now);
        let pause = REDIAL_BACKOFF_MAX.min(failing / 4);
        self.redial_at = Some(now + Backoff::new(pause, pause, random_u64()).next());
    }

    /// Returns the error for requests that were not sent, because the last attempt to connect has failed.
    fn rejection(&self) -> CallError {
        match self.error.as_deref() {
            Some(&ConnectError::OtherCluster { expected, found }) => {
                CallError::OtherCluster { expected, found, was_sent: false }
            }
            _ => CallError::unreachable(),
        }
    }
}

/// Why a server has not answered a request.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RpcError {
    #[error("{0}")]
    Unreachable(Arc<ConnectError>),
    #[error("no address of it is known")]
    NoAddress,
    /// The server may have executed the request.
    #[error("it has not answered")]
    NoResponse,
    #[error("{}", CallError::Forbidden { needs: *.0 })]
    Forbidden(Role),
    /// The server has said why.
    #[error("{0}")]
    Rejected(String),
}

impl RpcError {
    /// Returns whether this program and the server do not accept each other's secret or certificate.
    pub(crate) fn is_credentials_error(&self) -> bool {
        matches!(self, Self::Unreachable(error) if error.is_credentials_error())
    }
}

/// Decodes the [value](Response::Value) in a response, or says why there is none.
pub(crate) fn value_in<T: DeserializeOwned>(response: Response) -> Result<T, RpcError> {
    Err(RpcError::Rejected(match response {
        Response::Value(json) => match serde_json::from_slice(&json) {
            Ok(value) => return Ok(value),
            Err(error) => {
                format!("its answer is not understood ({error}): use the same release for both programs")
            }
        },
        Response::Forbidden(needs) => return Err(RpcError::Forbidden(needs)),
        Response::Failed(reason) | Response::OperationRejected(_, reason) | Response::InProgress(reason) => {
            reason
        }
        Response::Rejected { reason, .. } => reason.to_string(),
        Response::NoReplica | Response::GroupRemoved => "it runs no replica of the group".to_owned(),
        Response::NoMember => "it does not belong to a cluster yet".to_owned(),
        Response::Unknown => "it could not reach a majority of the servers".to_owned(),
        _ => "it runs a release that does not understand this program: use the same release for both"
            .to_owned(),
    }))
}

impl ConnectionPool {
    pub(crate) fn new(
        tcp: TcpOptions,
        transport: Weak<TcpTransport>,
        pin: Arc<ClusterPin>,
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

    /// Returns a pool with further connections to the same servers, for the commands and reads that a server
    /// sends to others. An overloaded server stops reading these, which must not delay the requests with
    /// which the servers run the cluster.
    pub(crate) fn for_groups(&self) -> Arc<Self> {
        let new = || Self::with(Arc::clone(&self.dialer));
        Arc::clone(self.for_groups.get_or_init(new))
    }

    /// Returns a pool for the requests that a server forwards. A request [for a group](Self::for_groups)
    /// stays charged to its connection while it is forwarded. If such requests filled the connections that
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

    /// Returns a connection that fails unless the server at `address` is `node`. Another server may have got
    /// the address, and its promise or its state must not be taken for that of `node`.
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

    /// Returns the configured addresses. A name for several servers follows their addresses, so that it is dialed
    /// and resolved again when all of them fail.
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

    /// Returns the addresses that the transport of this pool's server uses.
    pub(crate) fn transport_addresses(&self) -> Vec<String> {
        self.dialer.transport.upgrade().map(|transport| transport.peer_addresses()).unwrap_or_default()
    }

    pub(crate) fn members(&self) -> Vec<String> {
        self.dialer.members.lock().clone()
    }

    /// Records the addresses of the cluster's servers. If they may be outdated, keeps those that are known
    /// already.
    pub(crate) fn learn(&self, addresses: Vec<String>, has_synced: bool) {
        if has_synced {
            *self.dialer.members.lock() = addresses;
        } else {
            self.dialer.add_members(addresses);
        }
    }

    /// Closes all connections, and opens no more.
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
    /// Sends a request, and returns a ticket that is applied if there is a response. Does not wait.
    pub(crate) fn send(self: &Arc<Self>, request: &Request) -> Ticket<Response> {
        let (completion, ticket) = Completion::ticket();
        let on_response =
            |result: RpcResult| drop(result.map(|response| completion.complete(Outcome::Applied(response))));
        self.send_with(self.next_id(), request, Attempt::First, Box::new(on_response));
        ticket
    }

    /// Sends a request that is safe to repeat, and waits for the response at most for `limit`.
    pub(crate) async fn call(
        self: &Arc<Self>,
        request: &Request,
        limit: Duration,
    ) -> Result<Response, RpcError> {
        let attempts = async {
            let was_connected = self.liveness() != Liveness::Disconnected;
            match self.send(request).await {
                // The server may have closed the old stream at this very moment, or may have been restarted.
                Outcome::Unknown(_) | Outcome::Rejected(_) if was_connected => self.send(request).await,
                outcome => outcome,
            }
        };
        timeout(limit, attempts).await.and_then(Outcome::applied).ok_or_else(|| self.last_error())
    }

    /// Returns an id for one request.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request, and passes the outcome to `on_response`. Does not wait.
    pub(super) fn send_with(
        self: &Arc<Self>,
        id: u64,
        request: &Request,
        attempt: Attempt,
        on_response: OnResponse,
    ) {
        let outgoing = Outgoing::new(id, request, on_response, &self.dialer.pin);
        let mut state = self.state.lock();
        if let Some(outdated) = state.stream.take_if(|stream| stream.is_outdated()) {
            outdated.close();
        }
        if let Some(stream) = state.stream.clone() {
            drop(state);
            stream.send(outgoing);
        } else if attempt == Attempt::Retry && state.redial_at.is_some_and(|time| Instant::now() < time) {
            let rejection = state.rejection();
            drop(state);
            outgoing.reject(rejection);
        } else if state.queue.len() >= QUEUED_MAX {
            drop(state);
            outgoing.reject(CallError::rejected(RejectionReason::Busy));
        } else {
            state.queue.push(outgoing);
            self.connect(state);
        }
    }

    /// Drops a request whose response is no longer needed, unless writing it has begun. Its callback is
    /// dropped while the connection is locked.
    pub(super) fn cancel(&self, id: u64) {
        let mut state = self.state.lock();
        state.queue.retain(|outgoing| outgoing.id != id);
        if let Some(stream) = &state.stream {
            stream.cancel(id);
        }
    }

    /// Returns why a request has got no response.
    pub(crate) fn last_error(&self) -> RpcError {
        self.state.lock().error.clone().map_or(RpcError::NoResponse, RpcError::Unreachable)
    }

    pub(super) fn liveness(&self) -> Liveness {
        match &self.state.lock().stream {
            Some(stream) if stream.is_suspect() => Liveness::Silent,
            Some(_) => Liveness::Alive,
            None => Liveness::Disconnected,
        }
    }

    /// Starts a thread that connects, unless such a thread is running.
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

    /// Connects to the server. Also returns the [generation](ClusterPin::generation) of its cluster.
    fn dial(&self, timeout: Duration) -> Result<(ServerConnection, u64), ConnectError> {
        let Dialer { tcp, transport, pin, .. } = &*self.dialer;
        let (connection, generation) =
            pin.connect(&self.address, tcp, timeout, transport.upgrade().as_deref())?;
        match self.node.map(ServerId::node_id).filter(|node| Some(*node) != connection.node) {
            Some(expected) => Err(ConnectError::other_node(connection.node, expected)),
            None => Ok((connection, generation)),
        }
    }

    /// Begins a download. Blocks while it connects.
    pub(crate) fn download(&self, request: &Request) -> io::Result<Download> {
        let failed = |error: &dyn fmt::Display| io::Error::other(format!("{}: {error}", self.address));
        let (connection, _) = self.dial(DOWNLOAD_TIMEOUT).map_err(|error| failed(&error))?;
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

    /// Connects, and reads the responses of the server until the stream ends.
    fn run(self: Arc<Self>) {
        let dialer = Arc::clone(&self.dialer);
        dialer.refresh_seed(&self.address);
        let (stream, reading) = match self.dial(WRITE_TIMEOUT) {
            Ok((connection, generation)) => Stream::new(connection, Arc::clone(&dialer.pin), generation),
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
        // The server may lag behind the others, so no address is forgotten because of it.
        let on_members = |members| dialer.add_members(members);
        // One reference is that of the pool.
        let is_used = || connection.strong_count() > 1;
        let has_responded = stream.receive(reading, on_members, is_used);
        if let Some(connection) = connection.upgrade() {
            let mut state = connection.state.lock();
            let was_current = state.stream.take_if(|current| Arc::ptr_eq(current, &stream)).is_some();
            if was_current && !has_responded {
                state.failing_since = before.failing_since;
                state.on_failure();
            }
        }
        stream.fail_all();
    }

    /// Refuses the requests that have waited for an attempt to connect.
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
        // Close the stream only after the responses to the requests that were already sent.
        if let Some(stream) = &self.state.get_mut().stream {
            stream.retire();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Server, task::block_on};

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
        let ask = |node| {
            block_on(
                pool.to_node(node, &address)
                    .call(&crate::protocol::AdminRequest::ServerStatus.into(), WRITE_TIMEOUT),
            )
        };
        ask(ServerId::of(node)).unwrap();
        let error = ask(ServerId(9)).unwrap_err().to_string();
        assert!(error.contains("n1 is there where n9 was expected"), "{error}");
    }
}
