//! A desk: a thread that serves many connections.

use std::{
    collections::BTreeMap,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use slog::{Logger, debug, error, info, warn};

use super::{
    Service,
    answered::Answered,
    connection::{Connection, Next},
};
use crate::{
    env::{Instant, net::Poller, sync::Mutex},
    runtime::simulated::panic_message,
    transport::tcp::ClientConnection,
    util::alarm::Alarm,
};

/// The maximum number of bytes that are read from one connection at a time.
const PIECE_BYTES: usize = 64 << 10;

/// The interval of [pongs](Connection::round), and of the checks for connections that are
/// [overdue](Connection::overdue).
const ROUND: Duration = Duration::from_millis(250);

/// All incomplete requests together may use as much memory as this number of requests of the maximum size.
const UNFINISHED_MAX: usize = 16;

/// A thread and the connections that it serves.
pub(super) struct Desk {
    poll: Poller,
    queue: Arc<Queue>,
    connections: BTreeMap<usize, Connection>,
    /// The number of the next connection. Numbers are never used again, so a late answer cannot reach another
    /// connection.
    next_number: usize,
    service: Arc<dyn Service>,
    max_connections: usize,
    max_bytes: usize,
    opened: Instant,
    /// Raised if a new client cannot be served.
    lost_clients: Alarm,
    logger: Logger,
}

/// The new visitors of a desk.
pub(super) struct Queue {
    /// `None` if the desk has ended or must end.
    newcomers: Mutex<Option<Vec<ClientConnection>>>,
    answered: Arc<Answered>,
}

impl Queue {
    /// Passes a new visitor to the desk. If the desk has ended, the connection is closed.
    pub(super) fn put(&self, visitor: ClientConnection) {
        if let Some(newcomers) = &mut *self.newcomers.lock() {
            newcomers.push(visitor);
        }
        self.answered.wake_desk();
    }

    /// Tells the desk to close its connections and to end.
    pub(super) fn close(&self) {
        *self.newcomers.lock() = None;
        self.answered.wake_desk();
    }
}

impl Desk {
    pub(super) fn new(
        service: Arc<dyn Service>,
        max_connections: usize,
        max_bytes: usize,
        logger: Logger,
    ) -> io::Result<Self> {
        let (poll, waker) = Poller::new()?;
        let answered = Arc::new(Answered::new(waker));
        let queue = Arc::new(Queue { newcomers: Mutex::new(Some(Vec::new())), answered });
        let connections = BTreeMap::new();
        let (next_number, opened, lost_clients) = (0, Instant::now(), Alarm::default());
        Ok(Self {
            poll,
            queue,
            connections,
            next_number,
            service,
            max_connections,
            max_bytes,
            opened,
            lost_clients,
            logger,
        })
    }

    pub(super) fn queue(&self) -> Arc<Queue> {
        Arc::clone(&self.queue)
    }

    /// Serves visitors until the queue is closed.
    pub(super) fn run(mut self) {
        let mut events = Vec::new();
        let (mut piece, mut ready, mut unfinished) = (vec![0; PIECE_BYTES], Vec::new(), Vec::new());
        let mut last_round = Instant::now();
        loop {
            if let Err(error) = self.poll.poll(&mut events, self.poll_timeout(&unfinished, last_round))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return error!(
                    self.logger,
                    "this server no longer serves clients, because polling their connections has failed: {error}; restart it"
                );
            }
            for event in &events {
                if let Some(connection) = self.connections.get_mut(&event.token) {
                    connection.note(event);
                    ready.push(event.token);
                }
            }
            if !self.take_newcomers(&mut ready) {
                return;
            }
            self.queue.answered.take(&mut ready);
            ready.append(&mut unfinished);
            for number in ready.drain(..) {
                if self.attend(number, &mut piece) {
                    unfinished.push(number);
                }
            }
            if last_round.elapsed() >= ROUND {
                last_round = Instant::now();
                self.round(last_round, &mut unfinished);
                if self.lost_clients.clear_if_quiet(self.opened.elapsed()).is_some() {
                    info!(self.logger, # "resolved", "for a minute, all new clients were served");
                }
            }
        }
    }

    /// Returns how long to wait for events.
    fn poll_timeout(&self, unfinished: &[usize], last_round: Instant) -> Option<Duration> {
        if !unfinished.is_empty() {
            Some(Duration::ZERO)
        } else if self.connections.is_empty() {
            None
        } else {
            Some(ROUND.saturating_sub(last_round.elapsed()))
        }
    }

    /// Takes over new visitors. Returns `false` if the desk must end.
    fn take_newcomers(&mut self, ready: &mut Vec<usize>) -> bool {
        let Some(newcomers) = self.queue.newcomers.lock().as_mut().map(std::mem::take) else { return false };
        for visitor in newcomers {
            if self.connections.len() >= self.max_connections && !self.close_most_idle() {
                self.warn_of_lost_client(
                    &"all connections have requests in progress; raise `Tuning::max_clients`, and `ulimit -n`",
                );
                continue;
            }
            let number = self.next_number;
            self.next_number += 1;
            match self.poll.register(&visitor.socket, number) {
                Ok(()) => {
                    let waker = self.queue.answered.waker(number);
                    self.connections.insert(number, Connection::new(visitor, waker));
                    ready.push(number);
                }
                Err(error) => self.warn_of_lost_client(&error),
            }
        }
        true
    }

    fn warn_of_lost_client(&mut self, why: &dyn fmt::Display) {
        if self.lost_clients.raise(self.opened.elapsed()) {
            warn!(self.logger, "closed the connection of a new client: {why}");
        }
    }

    /// Serves a connection as far as possible without blocking. Returns whether there is more to do immediately.
    fn attend(&mut self, number: usize, piece: &mut [u8]) -> bool {
        let Some(connection) = self.connections.get_mut(&number) else { return false };
        let go_on = || connection.go_on(&*self.service, self.max_bytes, piece);
        // Code of the user decodes commands and encodes replies here. If it panics, the other clients must still be
        // served.
        match catch_unwind(AssertUnwindSafe(go_on)) {
            Ok(Ok(next @ (Next::Wait | Next::GoOn))) => {
                if connection.unfinished_bytes() > PIECE_BYTES {
                    self.limit_unfinished();
                }
                return next == Next::GoOn;
            }
            Ok(Ok(Next::Close)) => {}
            Ok(Err(error)) => debug!(self.logger, "{error} -> closing the connection of a client"),
            Err(panic) => {
                let message = panic_message(&*panic);
                error!(
                    self.logger,
                    "a request or its answer has caused a panic: {message} -> closing the client's connection"
                );
            }
        }
        // A closed descriptor needs no deregistration.
        self.connections.remove(&number);
        false
    }

    /// Closes the connection that was idle for longest, to make room for a new one. Returns `false` if all visitors are
    /// waiting for answers.
    fn close_most_idle(&mut self) -> bool {
        let idle = self.connections.iter().filter(|(_, connection)| connection.is_idle());
        let longest = idle.min_by_key(|(_, connection)| connection.last_used).map(|(number, _)| *number);
        longest.and_then(|number| self.connections.remove(&number)).is_some()
    }

    /// Closes the connection with the largest incomplete request, if all incomplete requests together use too much
    /// memory.
    fn limit_unfinished(&mut self) {
        let sizes =
            self.connections.iter().map(|(number, connection)| (connection.unfinished_bytes(), *number));
        let total: usize = sizes.clone().map(|(size, _)| size).sum();
        if total > self.max_bytes.saturating_mul(UNFINISHED_MAX)
            && let Some((_, largest)) = sizes.max()
        {
            debug!(
                self.logger,
                "closing the connection of a client: unfinished requests take too much memory"
            );
            self.connections.remove(&largest);
        }
    }

    /// Closes the connections that are overdue, and adds those to `ready` that have something to send.
    fn round(&mut self, now: Instant, ready: &mut Vec<usize>) {
        let logger = &self.logger;
        self.connections.retain(|number, connection| {
            if connection.round() {
                ready.push(*number);
            }
            let reason = connection.overdue(now);
            if let Some(reason) = reason {
                debug!(logger, "closing the connection of a client: {reason}");
            }
            reason.is_none()
        });
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        // Connections that arrive from now on are closed immediately.
        *self.queue.newcomers.lock() = None;
    }
}
