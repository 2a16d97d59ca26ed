//! Serves the requests of clients and of other servers.
//!
//! A few [I/O threads](io_thread) serve all connections. When such a thread wakes up, it processes the
//! requests of many clients, so that they reach the node together, and it sends all responses that are ready.
//! With one thread for each connection, a thread would have to wake up for each request, and again for each
//! response.
//!
//! While it receives a large request or owes a response, the thread sends a **pong** four times a second,
//! which shows the client that the server is alive. It needs neither the state machine nor the main loop for
//! that. The client does not ask with a ping, because the ping would have to wait behind the requests.
//!
//! The resources that a client can use are limited:
//!
//! - Requests wait for their turn and for memory: see [`admission`]. A request has a maximum size, and its
//!   bytes must not stop for more than a minute.
//! - Nothing is read or begun for a connection while responses wait to be sent. If its client reads nothing,
//!   it is closed after ten seconds, or after one second if the connections hold too much memory. A
//!   [download](downloads) may wait longer.
//! - Connections that are idle for ten minutes are closed. If there are too many connections, the one that
//!   was idle for longest is closed. Clients do not notice this, because they open a new connection for their
//!   next request.

mod admission;
mod connection;
mod downloads;
mod group_service;
mod io_thread;

mod requests;
mod service;
mod wakeups;
mod window;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use self::io_thread::{IoThread, Queue};
pub(crate) use self::{
    admission::AdmissionControl,
    requests::Service,
    service::{Dispatcher, RpcService},
};
use crate::{
    env::thread,
    health::Conditions,
    task::{any, block_on_timeout},
    tcp::internals::{ClientAcceptor, Connection},
};

/// The maximum number of I/O threads. The node's own threads need processors too.
const THREADS_MAX: usize = 4;

/// The longest time for which a server that stops waits until its clients have read their last responses.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The threads that serve clients.
pub(crate) struct RpcServer {
    /// The queue of each thread for new connections.
    queues: Vec<Arc<Queue>>,
    /// A counter that selects the thread for the next connection.
    next: AtomicUsize,
    shared: Arc<Shared>,
}

/// What all connections of a server use.
struct Shared {
    service: Arc<dyn Service>,
    control: Arc<AdmissionControl>,
    /// The size of the largest request.
    max_bytes: usize,
    conditions: Conditions,
}

impl RpcServer {
    /// Starts the threads, which end when this is dropped. Together they serve at most `max_connections`, and
    /// accept requests of at most `max_bytes`.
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
            // If one of the next threads cannot be started, `server` is dropped, and this one ends.
            server.queues.push(queue);
        }
        Ok(server)
    }

    /// Waits until the responses that are ready have been sent, at most for [`FLUSH_TIMEOUT`].
    pub(crate) fn flush(&self) {
        block_on_timeout(any(self.queues.iter().map(|queue| queue.flush()), |_| false), FLUSH_TIMEOUT);
    }
}

impl ClientAcceptor for RpcServer {
    fn accept(&self, connection: Connection) {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.queues[next % self.queues.len()].put(connection);
    }

    fn knows_predecessors(&self) -> bool {
        self.shared.service.knows_predecessors()
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        for queue in &self.queues {
            queue.close();
        }
    }
}
