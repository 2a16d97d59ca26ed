//! The load-generating clients. Each runs on its own thread for the duration of a measurement.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate::{
    Client, GroupId,
    internals::{Load, RawClient},
    tcp::TcpOptions,
};

use crate::cluster::{Command, Query, Store, VALUE_BYTES};

/// The pause of the modest client between its requests.
const PAUSE: Duration = Duration::from_millis(50);

/// The number of cheap commands before a burst.
const WARM_UP: usize = 3_000;

/// State shared by the clients of one measurement.
pub(crate) struct Clients<'a> {
    pub(crate) address: &'a str,
    pub(crate) load: Load,
    pub(crate) command: &'a Bytes,
    /// The number of outstanding requests per connection.
    pub(crate) depth: usize,
    pub(crate) end: Instant,
    /// The number of replies that were received before the end.
    pub(crate) replies: AtomicU64,
}

/// The latencies and failures that the modest client observed.
#[derive(Default)]
pub(crate) struct Service {
    /// Request latencies, in ascending order.
    pub(crate) times: Vec<Duration>,
    pub(crate) failures: usize,
}

impl Clients<'_> {
    /// Sends `depth` requests on a new connection and runs `client` on it. Reconnects when `client` returns.
    pub(crate) fn run(&self, client: impl Fn(&Self, RawClient) -> io::Result<()>) {
        self.reconnect(|mut connection| {
            connection.send_load(GroupId::MAIN, self.load, self.command, self.depth)?;
            client(self, connection)
        });
    }

    fn reconnect(&self, client: impl Fn(RawClient) -> io::Result<()>) {
        while let Some(rest) = self.end.checked_duration_since(Instant::now()) {
            if RawClient::connect(self.address, &TcpOptions::default(), rest).and_then(&client).is_err() {
                thread::sleep(PAUSE);
            }
        }
    }

    /// Reads all responses and sends a new request for each, without backing off after a rejection.
    pub(crate) fn greedy(&self, mut connection: RawClient) -> io::Result<()> {
        let batch = self.depth.div_ceil(8);
        loop {
            for _ in 0..batch {
                let is_reply = connection.receive_load()?;
                if Instant::now() >= self.end {
                    return Ok(());
                }
                self.replies.fetch_add(is_reply.into(), Ordering::Relaxed);
            }
            connection.send_load(GroupId::MAIN, self.load, self.command, batch)?;
        }
    }

    /// Reads nothing, and sends more requests after each `interval` for as long as the server takes them.
    pub(crate) fn not_reading(&self, mut connection: RawClient, interval: Duration) -> io::Result<()> {
        while self.sleep(interval) {
            connection.send_load(GroupId::MAIN, self.load, self.command, self.depth)?;
        }
        Ok(())
    }

    /// Disconnects after the first response, and waits for `interval` before reconnecting.
    pub(crate) fn vanishing(&self, mut connection: RawClient, interval: Duration) -> io::Result<()> {
        let received = connection.receive_load();
        drop(connection);
        self.sleep(interval);
        received.map(drop)
    }

    /// Grows the connection's window with cheap commands, then sends a burst of expensive ones. Starts over
    /// on a new connection once a tenth of those are applied.
    pub(crate) fn bursting(&self, cheap: &Bytes) {
        self.reconnect(|mut connection| {
            for (command, sent, received) in
                [(cheap, WARM_UP, WARM_UP), (self.command, self.depth, self.depth / 10)]
            {
                connection.send_load(GroupId::MAIN, self.load, command, sent)?;
                for _ in (0..received).take_while(|_| Instant::now() < self.end) {
                    connection.receive_load()?;
                }
            }
            Ok(())
        });
    }

    /// Sends one small command or query after another, with the library's client.
    pub(crate) fn modest(&self, client: &Client<Store>) -> Service {
        let mut service = Service::default();
        while self.sleep(PAUSE) {
            let begin = Instant::now();
            let result = if service.times.len().is_multiple_of(2) {
                client.call(Command::Put(0, "y".repeat(VALUE_BYTES)))
            } else {
                client.query(Query::Get(0))
            };
            service.times.push(begin.elapsed());
            service.failures += usize::from(result.is_err());
        }
        service.times.sort_unstable();
        service
    }

    /// Sleeps, at most until the end. Returns whether the measurement continues.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        thread::sleep(time.min(self.end.saturating_duration_since(Instant::now())));
        Instant::now() < self.end
    }
}
