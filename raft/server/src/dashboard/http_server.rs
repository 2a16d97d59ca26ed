//! A single-threaded HTTP server.
//!
//! The thread never blocks on a connection. Each connection has a deadline, and the oldest is closed at the
//! connection limit. Slow or numerous clients can therefore only keep this thread busy and use a small amount
//! of memory; they do not affect the rest of the server.

use std::{
    collections::BTreeMap,
    io::{self, Read as _, Write as _},
    net::Shutdown,
    time::{Duration, Instant},
};

use bytes::{Buf as _, Bytes};
use mio::{
    Events, Interest, Poll, Token, Waker,
    net::{TcpListener, TcpStream},
};

use super::{
    http::{self, Method, REQUEST_BYTES_MAX},
    pages::Pages,
};

/// The maximum number of connections. A browser needs one or two.
const CONNECTIONS_MAX: usize = 64;

/// The maximum number of reads per readiness event when draining input after the response.
const DRAINED_MAX: usize = 16;

/// The timeout for receiving a complete request, and for each write of the response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval for closing timed-out connections and calling [`Pages::tick`].
const TICK: Duration = Duration::from_secs(1);

const LISTENER: Token = Token(usize::MAX);
const WAKER: Token = Token(usize::MAX - 1);

/// The listening socket and the open connections.
pub(super) struct HttpServer {
    poll: Poll,
    listener: TcpListener,
    /// The connections by number, oldest first.
    connections: BTreeMap<usize, Connection>,
    next_number: usize,
}

struct Connection {
    stream: TcpStream,
    /// When the connection was accepted, or when writing the response last made progress.
    since: Instant,
    /// The received data.
    request: Vec<u8>,
    /// The rest of the response, or `None` until the request is complete.
    response: Option<Bytes>,
}

impl HttpServer {
    /// Creates a server on `listener`, and a waker that stops it.
    pub(super) fn new(listener: std::net::TcpListener) -> io::Result<(Self, Waker)> {
        listener.set_nonblocking(true)?;
        let poll = Poll::new()?;
        let mut listener = TcpListener::from_std(listener);
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        Ok((Self { poll, listener, connections: BTreeMap::new(), next_number: 0 }, waker))
    }

    /// Serves requests until the waker fires.
    ///
    /// # Errors
    /// Returns an error if polling fails.
    pub(super) fn serve(mut self, mut pages: Pages) -> io::Result<()> {
        let mut events = Events::with_capacity(CONNECTIONS_MAX);
        let mut next_tick = Instant::now();
        loop {
            let now = Instant::now();
            if now >= next_tick {
                next_tick = now + TICK;
                self.connections.retain(|_, connection| connection.since.elapsed() < TIMEOUT);
                // Accept on every tick too. An earlier accept may have run out of file descriptors, and the
                // OS does not signal that pending connection again.
                self.accept();
                pages.tick();
            }
            match self.poll.poll(&mut events, Some(next_tick - Instant::now())) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            for event in &events {
                match event.token() {
                    WAKER => return Ok(()),
                    LISTENER => self.accept(),
                    Token(number) => self.handle(number, &mut pages),
                }
            }
        }
    }

    /// Accepts all pending connections.
    fn accept(&mut self) {
        while let Ok((mut stream, _)) = self.listener.accept() {
            if self.connections.len() >= CONNECTIONS_MAX {
                self.connections.pop_first();
            }
            let number = self.next_number;
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.next_number += 1;
            if self.poll.registry().register(&mut stream, Token(number), interest).is_ok() {
                let since = Instant::now();
                let request = Vec::new();
                self.connections.insert(number, Connection { stream, since, request, response: None });
            }
        }
    }

    /// Drives a connection as far as possible without blocking. An error closes only this connection.
    fn handle(&mut self, number: usize, pages: &mut Pages) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        match connection.poll(pages) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.handle(number, pages),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(()) | Err(_) => drop(self.connections.remove(&number)),
        }
    }
}

impl Connection {
    /// Drives the connection, and returns `Ok` when it is done. After a `WouldBlock` or `Interrupted` error,
    /// the next call resumes where this one stopped.
    fn poll(&mut self, pages: &mut Pages) -> io::Result<()> {
        let mut piece = [0; 2 << 10];
        while self.response.is_none() {
            let length = self.stream.read(&mut piece)?;
            if length == 0 {
                return Ok(());
            }
            self.request.extend_from_slice(&piece[..length]);
            self.request.truncate(REQUEST_BYTES_MAX);
            self.response = match http::parse(&self.request) {
                Ok(None) => None,
                Ok(Some(request)) => Some(pages.answer(&request).encode(request.method == Method::Head)),
                Err(rejection) => Some(rejection.encode(false)),
            };
        }
        while let Some(rest) = self.response.as_mut().filter(|rest| !rest.is_empty()) {
            let length = self.stream.write(rest)?;
            rest.advance(length);
            self.since = Instant::now();
            if rest.is_empty() {
                // Closing a socket with unread data can discard the last bytes written, so shut down only the
                // write half first.
                self.stream.shutdown(Shutdown::Write)?;
            }
        }
        // Limit the number of reads, in case the browser never stops sending.
        for _ in 0..DRAINED_MAX {
            if self.stream.read(&mut piece)? == 0 {
                break;
            }
        }
        Ok(())
    }
}
