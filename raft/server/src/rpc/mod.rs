//! Serves requests from clients and other servers.
//!
//! A few [I/O threads](io_thread) serve all connections. On each wakeup, a thread processes requests from
//! many clients, so that they reach the node as a batch, and sends all responses that are ready. A
//! thread-per-connection design would need one wakeup per request and another per response.
//!
//! A [`connection`] reads a request and checks the caller's role, and [`requests`] tracks it until its response is
//! sent. [`service`] dispatches it to a controller, or to [`group_service`] for a command or read. Without a local
//! replica, the [`forwarder`] passes it on to another server. [`wakeups`] tells the I/O thread when a response is
//! ready.
//!
//! While a large request is arriving or a response is pending, the thread sends a **pong** four times per
//! second to show the client that the server is alive. This involves neither the state machine nor the main
//! loop. Pongs are unsolicited, because a ping would be queued behind the client's requests.
//!
//! The resources that a client can use are limited:
//!
//! - Requests wait for their turn and for memory; see [`admission`]. A request has a maximum size, and its
//!   transfer must not stall for more than a minute.
//! - While a connection has unsent responses, no requests are read or started for it. If the client stops
//!   reading, the connection is closed after ten seconds, or after one second under memory pressure. A
//!   [download](downloads) may wait longer.
//! - Connections are closed after ten idle minutes. At the connection limit, the longest-idle connection is
//!   closed. This is transparent to clients, which reconnect for their next request.

mod admission;
mod connection;
mod downloads;
mod forwarder;
mod group_service;
mod io_thread;
mod requests;
mod service;
mod wakeups;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

pub(crate) use self::{
    admission::AdmissionControl,
    requests::Service,
    service::{Dispatcher, RpcService},
};
use self::{
    connection::Shared,
    io_thread::{IoThread, Queue},
};
use crate::{
    env::thread,
    health::Conditions,
    task::{any, block_on_timeout},
    tcp::internals::{ClientAcceptor, Connection},
};

/// The maximum number of I/O threads, chosen to leave CPU cores for the node's own threads.
const THREADS_MAX: usize = 4;

/// How long a server waits at shutdown for clients to read their final responses.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The threads that serve clients.
pub(crate) struct RpcServer {
    /// Each thread's queue of new connections.
    queues: Vec<Arc<Queue>>,
    /// A counter that selects the thread for the next connection.
    next: AtomicUsize,
    shared: Arc<Shared>,
}

impl RpcServer {
    /// Starts the I/O threads, which exit when the `RpcServer` is dropped. Together they serve at most
    /// `max_connections`, and accept requests of at most `max_bytes`.
    pub(crate) fn start(
        service: Arc<dyn Service>,
        control: Arc<AdmissionControl>,
        max_connections: usize,
        max_bytes: usize,
        conditions: &Conditions,
    ) -> io::Result<Self> {
        let threads = (thread::available_parallelism().map_or(1, usize::from) / 2).clamp(1, THREADS_MAX);
        let shared = Arc::new(Shared { service, control, max_bytes, conditions: conditions.clone() });
        let mut server = Self { queues: Vec::new(), next: AtomicUsize::new(0), shared };
        for number in 0..threads {
            let io = IoThread::new(Arc::clone(&server.shared), (max_connections / threads).max(1))?;
            let queue = io.queue();
            thread::spawn(format!("quorate-rpc-{number}"), move || io.run())?;
            // If a later thread fails to spawn, dropping `server` stops this one.
            server.queues.push(queue);
        }
        Ok(server)
    }

    /// Waits up to [`FLUSH_TIMEOUT`] for all ready responses to be sent.
    pub(crate) fn flush(&self) {
        block_on_timeout(any(self.queues.iter().map(|queue| queue.flush()), |_| false), FLUSH_TIMEOUT);
    }
}

impl ClientAcceptor for RpcServer {
    fn accept(&self, connection: Connection) {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.queues[next % self.queues.len()].put(connection);
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        for queue in &self.queues {
            queue.close();
        }
    }
}
