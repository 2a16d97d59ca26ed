//! Serves clients, and servers that want to join. The transport calls both of them visitors.
//!
//! A few threads, the [desks](desk), serve all connections. When a desk wakes up, it processes the requests of many
//! clients, so that they reach the node together, and it sends all answers that are ready. With one thread for each
//! connection, a thread would have to wake up for each request, and again for each answer.
//!
//! While a desk receives a large request or waits for an answer, it sends a **pong** four times a second, which shows
//! the visitor that the server is alive. The desk needs neither the state machine nor the main loop for that. The
//! visitor does not ask with a ping, because the ping would have to wait behind the requests.
//!
//! The resources that a client can use are limited:
//!
//! - A request has a maximum size, and its bytes must not stop for more than a minute. For each desk, all incomplete
//!   requests together use at most the memory of sixteen requests of the maximum size.
//! - A desk reads further requests of a client only after it has sent all earlier answers. So answers that a client
//!   does not read cannot accumulate, and after ten seconds the desk closes the connection.
//! - A desk closes connections that are idle for ten minutes. If there are too many connections, it closes the one that
//!   was idle for longest. Clients do not notice this, because they open a new connection for their next request.

mod answered;
mod connection;
mod desk;

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use slog::Logger;

use self::desk::{Desk, Queue};
use crate::{
    env::thread,
    transport::tcp::{self, ClientConnection},
};

/// The maximum number of threads that serve visitors. The node's own threads need processors too.
const DESKS_MAX: usize = 4;

/// Answers the requests of visitors.
pub(super) trait Service: Send + Sync {
    /// Answers a request, either immediately or later. Never blocks.
    ///
    /// A pending answer is also polled with each pong, even if it has not asked to be woken.
    fn answer(&self, request: &[u8]) -> Pending;

    /// See [`tcp::ClientAcceptor::knows_predecessors`]. A server that does not belong to a cluster has none.
    fn knows_predecessors(&self) -> bool {
        true
    }
}

/// An answer that is ready now or later.
pub(super) enum Pending {
    /// `None` after it was taken.
    Known(Option<Bytes>),
    Later(Later),
    /// The answer may have the maximum size of a message. While it is being prepared, no further request of the same
    /// visitor is read.
    Large(Later),
    /// The answer comes after a change or a timeout. Meanwhile, the visitor counts as idle, so its connection may be
    /// closed if there are too many.
    Waits(Later),
}

pub(super) type Later = Pin<Box<dyn Future<Output = Bytes> + Send>>;

/// The threads that serve visitors.
pub(super) struct Reception {
    /// The queue of each thread for new visitors.
    queues: Vec<Arc<Queue>>,
    /// A counter that selects the thread for the next visitor.
    next: AtomicUsize,
    service: Arc<dyn Service>,
}

impl Reception {
    /// Starts the threads, which end when this is dropped. Together they serve at most `max_visitors`, and accept
    /// requests of at most `max_bytes`.
    pub(super) fn start(
        service: Arc<dyn Service>,
        max_visitors: usize,
        max_bytes: usize,
        logger: &Logger,
    ) -> io::Result<Self> {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let desks = (processors / 2).clamp(1, DESKS_MAX);
        let mut reception = Self { queues: Vec::new(), next: AtomicUsize::new(0), service };
        for number in 0..desks {
            let max = (max_visitors / desks).max(1);
            let desk = Desk::new(Arc::clone(&reception.service), max, max_bytes, logger.clone())?;
            let queue = desk.queue();
            thread::Builder::new().name(format!("quorate-visits-{number}")).spawn(move || desk.run())?;
            // If one of the next threads cannot be started, `reception` is dropped, and this one ends.
            reception.queues.push(queue);
        }
        Ok(reception)
    }
}

impl tcp::ClientAcceptor for Reception {
    fn accept(&self, visitor: ClientConnection) {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        if let Some(queue) = self.queues.get(next % self.queues.len()) {
            queue.put(visitor);
        }
    }

    fn knows_predecessors(&self) -> bool {
        self.service.knows_predecessors()
    }
}

impl Drop for Reception {
    fn drop(&mut self) {
        self.queues.iter().for_each(|queue| queue.close());
    }
}

impl From<Bytes> for Pending {
    fn from(answer: Bytes) -> Self {
        Self::Known(Some(answer))
    }
}
