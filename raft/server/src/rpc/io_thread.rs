//! A thread that serves many connections.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt, io, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use slog::{debug, error};

use super::{
    admission::Throttle,
    connection::{Connection, Next, Shared},
    requests::Requests,
    wakeups::Wakeups,
};
use crate::{
    env::{Instant, net::Poller, sync::Mutex},
    health::event,
    protocol::PONG_INTERVAL,
    tcp::{Role, internals::READ_BYTES},
    util::{oneshot, panics::panic_message, text::quote},
};

/// A thread and the connections that it serves.
pub(super) struct IoThread {
    poll: Poller,
    queue: Arc<Queue>,
    connections: BTreeMap<usize, Connection>,
    /// The next connection number. Numbers are never reused, so a stale wakeup cannot reach another
    /// connection.
    next_number: usize,
    shared: Arc<Shared>,
    /// The server addresses as of the last tick.
    members: Vec<String>,
    max_connections: usize,
}

/// An I/O thread's queue of newly accepted connections.
pub(super) struct Queue {
    /// `None` if the thread has exited or been told to exit.
    accepted: Mutex<Option<Vec<crate::tcp::internals::Connection>>>,
    /// Signals the end of a pending [`flush`](Self::flush).
    flush: Mutex<Option<oneshot::Sender<()>>>,
    wakeups: Arc<Wakeups>,
}

impl Queue {
    /// Passes a new connection to the thread, or closes it if the thread has exited.
    pub(super) fn put(&self, client: crate::tcp::internals::Connection) {
        if let Some(accepted) = &mut *self.accepted.lock() {
            accepted.push(client);
        }
        self.wakeups.wake_thread();
    }

    /// Returns a future that completes once the thread has sent all responses that are currently ready.
    pub(super) fn flush(&self) -> oneshot::Receiver<()> {
        let (sender, flushed) = oneshot::channel();
        // A thread that has exited has nothing to send. Dropping the sender completes the future. Hold the
        // lock, so that the thread cannot exit between the check and the assignment.
        let accepted = self.accepted.lock();
        if accepted.is_some() {
            *self.flush.lock() = Some(sender);
        }
        drop(accepted);
        self.wakeups.wake_thread();
        flushed
    }

    /// Tells the thread to close its connections and exit.
    pub(super) fn close(&self) {
        *self.accepted.lock() = None;
        self.wakeups.wake_thread();
    }
}

impl IoThread {
    pub(super) fn new(shared: Arc<Shared>, max_connections: usize) -> io::Result<Self> {
        let (poll, waker) = Poller::new()?;
        let wakeups = Arc::new(Wakeups::new(waker));
        let queue =
            Arc::new(Queue { accepted: Mutex::new(Some(Vec::new())), flush: Mutex::default(), wakeups });
        let connections = BTreeMap::new();
        let members = shared.service.members();
        Ok(Self { poll, queue, connections, next_number: 0, shared, members, max_connections })
    }

    pub(super) fn queue(&self) -> Arc<Queue> {
        Arc::clone(&self.queue)
    }

    /// Serves clients until the queue is closed.
    pub(super) fn run(mut self) {
        let mut events = Vec::new();
        let mut buffer = vec![0; READ_BYTES];
        let mut ready = Vec::new();
        let mut yielded = Vec::new();
        let mut last_tick = Instant::now();
        let mut flush = None;
        loop {
            if let Err(error) = self.poll.poll(&mut events, self.poll_timeout(&yielded, last_tick))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return error!(
                    self.shared.conditions.logger(),
                    "this server no longer serves clients because polling their connections failed: \
                     {error}; restart it"
                );
            }
            for event in &events {
                if let Some(connection) = self.connections.get_mut(&event.token) {
                    connection.reading.on_event(event);
                    ready.push(event.token);
                }
            }
            if !self.take_accepted(&mut ready) {
                return;
            }
            flush = flush.or_else(|| self.queue.flush.lock().take());
            self.queue.wakeups.take(&mut ready);
            ready.append(&mut yielded);
            ready.sort_unstable();
            ready.dedup();
            for number in ready.drain(..) {
                if self.serve(number, &mut buffer) {
                    yielded.push(number);
                }
            }
            if flush.is_some()
                && yielded.is_empty()
                && !self.connections.values().any(Connection::is_sending)
                && let Some(flush) = flush.take()
            {
                flush.send(());
            }
            if last_tick.elapsed() >= PONG_INTERVAL {
                last_tick = Instant::now();
                self.tick(last_tick, &mut yielded);
            }
        }
    }

    /// Returns how long to wait for events.
    fn poll_timeout(&self, yielded: &[usize], last_tick: Instant) -> Option<Duration> {
        if !yielded.is_empty() {
            Some(Duration::ZERO)
        } else if self.connections.is_empty() {
            None
        } else {
            Some(PONG_INTERVAL.saturating_sub(last_tick.elapsed()))
        }
    }

    /// Registers newly accepted connections. Returns `false` if the thread must exit.
    fn take_accepted(&mut self, ready: &mut Vec<usize>) -> bool {
        let Some(accepted) = self.queue.accepted.lock().as_mut().map(mem::take) else { return false };
        for client in accepted {
            if self.connections.len() >= self.max_connections
                && !self.close_most_idle()
                && !self.evict_for(client.reading.codec.role())
            {
                self.warn_of_lost_client(
                    &"the connection limit is reached and all connections have requests in progress; \
                         raise `ServerConfig::max_clients` and `ulimit -n`",
                );
                continue;
            }
            let number = self.next_number;
            self.next_number += 1;
            match self.poll.register(client.reading.socket(), number) {
                Ok(()) => {
                    let requests = Requests::new(
                        self.queue.wakeups.waker(number),
                        &self.shared.control,
                        self.shared.max_bytes,
                    );
                    self.connections.insert(number, Connection::new(client, requests));
                    ready.push(number);
                }
                Err(error) => self.warn_of_lost_client(&error),
            }
        }
        true
    }

    fn warn_of_lost_client(&self, why: &dyn fmt::Display) {
        event!(self.shared.conditions, "client_refused", "closed a new client connection: {why}");
    }

    /// Serves a connection as far as possible without blocking. Returns whether there is more to do
    /// immediately.
    fn serve(&mut self, number: usize, buffer: &mut [u8]) -> bool {
        let Some(connection) = self.connections.get_mut(&number) else { return false };
        let run = || connection.run(&self.shared, buffer);
        // Application code decodes commands here. A panic in it must not affect other clients.
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(next @ (Next::Wait | Next::Yield))) => return next == Next::Yield,
            Ok(Ok(Next::Close)) => {}
            Ok(Err(error)) => {
                debug!(self.shared.conditions.logger(), "closing client connection: {error}");
            }
            Err(panic) => {
                let message = quote(panic_message(&*panic));
                error!(
                    self.shared.conditions.logger(),
                    "closing client connection because a request caused a panic: {message}"
                );
            }
        }
        // Closing the file descriptor deregisters it.
        self.connections.remove(&number);
        false
    }

    /// Closes the longest-idle connection to make room for a new one. Returns `false` if all clients are
    /// waiting for responses.
    fn close_most_idle(&mut self) -> bool {
        let idle = self.connections.iter().filter(|(_, connection)| connection.is_idle());
        let longest = idle.min_by_key(|(_, connection)| connection.last_used).map(|(number, _)| *number);
        longest.and_then(|number| self.connections.remove(&number)).is_some()
    }

    /// Evicts a busy connection to make room for an admin or a server, which must be served regardless of
    /// client load. The victim must have a less privileged role, or the same role and more than its
    /// guaranteed bytes. Returns whether a connection was evicted.
    fn evict_for(&mut self, role: Role) -> bool {
        let rank = |(number, connection): (&usize, &Connection)| {
            let account = &connection.requests.account;
            let is_greedy = connection.role == role && account.uses_total();
            (connection.role < role || is_greedy).then_some((
                Reverse(connection.role),
                account.held(),
                *number,
            ))
        };
        let first = if role > Role::Client { self.connections.iter().filter_map(rank).max() } else { None };
        first.and_then(|(.., number)| self.connections.remove(&number)).is_some()
    }

    /// Closes slow connections while memory use is too high to read new requests. Returns whether memory use
    /// was too high.
    ///
    /// Connections with the most data left to transfer are closed first. The last slow connection is spared
    /// if it is making any progress, because clients on slow links could otherwise evict each other forever.
    fn reclaim(&mut self, now: Instant) -> bool {
        let mut shortage = self.shared.control.memory.excess();
        if shortage == 0 {
            return false;
        }
        let lag_of = |(number, connection): (&usize, &Connection)| Some((connection.lag(now)?, *number));
        let mut slow: Vec<_> = self.connections.iter().filter_map(lag_of).collect();
        slow.sort_unstable();
        while shortage > 0
            && let Some(((bytes, is_moving), number)) = slow.pop()
            && !(is_moving && slow.is_empty())
        {
            debug!(self.shared.conditions.logger(), "closing slow client connection to free memory");
            self.connections.remove(&number);
            self.shared.control.count(Throttle::Disconnected);
            shortage = shortage.saturating_sub(bytes);
        }
        true
    }

    /// Closes timed-out connections, and adds those with something to send to `ready`.
    fn tick(&mut self, now: Instant, ready: &mut Vec<usize>) {
        self.shared.control.sweep();
        let lacks_memory = self.reclaim(now);
        if lacks_memory
            || self.connections.values().any(|connection| connection.requests.lanes.is_overloaded())
        {
            event!(
                self.shared.conditions.after(Duration::from_secs(5)),
                "clients_throttled",
                "this server is overloaded, so client requests are delayed or rejected; check for clients \
                 that send too much or do not read their replies"
            );
        }
        let current_members = self.shared.service.members();
        let have_changed = current_members != self.members;
        self.members = current_members;
        let logger = &self.shared.conditions.logger();
        let members = &self.members;
        self.connections.retain(|number, connection| {
            let has_news = have_changed && connection.notify_members(members);
            if connection.tick(now) || has_news {
                ready.push(*number);
            }
            let reason = connection.timeout_reason(now);
            if let Some(reason) = reason {
                debug!(logger, "closing client connection: {reason}");
            }
            reason.is_none()
        });
    }
}

impl Drop for IoThread {
    fn drop(&mut self) {
        // Connections that arrive from now on are closed immediately.
        *self.queue.accepted.lock() = None;
        self.queue.flush.lock().take();
    }
}
