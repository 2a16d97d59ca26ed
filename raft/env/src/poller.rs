//! Lets one thread wait for many connections, with `epoll` or its counterpart on other systems.

use std::{io, sync::Arc, time::Duration};

use mio::{Events, Poll, Token};

use super::{
    net::{Event, Simulated, Socket, TcpStream, network},
    platform, simulated,
};

/// Maximum number of events per poll.
const EVENTS: usize = 256;

/// Upper bound on one wait. macOS rejects timeouts above `i32::MAX` seconds.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

const WAKER: Token = Token(usize::MAX);

/// Waits for readiness events on many connections. Events are edge-triggered, so the caller must read or
/// write until the connection would block.
#[derive(Debug)]
pub struct Poller(Socket<(Poll, Events)>);

/// Interrupts the current or next wait of a [`Poller`].
#[derive(Debug)]
pub struct PollWaker(Socket<mio::Waker>);

impl Poller {
    /// Creates a poller and its waker.
    pub fn new() -> io::Result<(Self, PollWaker)> {
        if let Some(env) = simulated() {
            let own = Simulated::new(env.network().create_poller());
            return Ok((Self(Socket::Simulated(Arc::clone(&own))), PollWaker(Socket::Simulated(own))));
        }
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), WAKER)?;
        Ok((Self(Socket::Real((poll, Events::with_capacity(EVENTS)))), PollWaker(Socket::Real(waker))))
    }

    /// Watches `stream` until it is closed. `token` must not be `usize::MAX`.
    pub fn register(&self, stream: &TcpStream, token: usize) -> io::Result<()> {
        match (&self.0, &stream.0) {
            (Socket::Real((poll, _)), Socket::Real(stream)) => {
                platform::register(poll.registry(), stream, Token(token))
            }
            (Socket::Simulated(own), Socket::Simulated(stream)) => {
                network()?.register(own.descriptor, stream.descriptor, token)
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Blocks until an event, a wake-up or `timeout`. Replaces the contents of `events`. May return early.
    pub fn poll(&mut self, events: &mut Vec<Event>, timeout: Option<Duration>) -> io::Result<()> {
        events.clear();
        match &mut self.0 {
            Socket::Real((poll, real)) => {
                poll.poll(real, timeout.map(|timeout| timeout.min(TIMEOUT_MAX)))?;
                events.extend(real.iter().filter(|event| event.token() != WAKER).map(|event| Event {
                    token: event.token().0,
                    is_readable: event.is_readable(),
                    is_closed: event.is_read_closed() || event.is_error(),
                }));
                Ok(())
            }
            Socket::Simulated(own) => network()?.poll(own.descriptor, events, timeout),
        }
    }
}

impl PollWaker {
    /// Wakes the poller.
    pub fn wake(&self) -> io::Result<()> {
        match &self.0 {
            Socket::Real(waker) => waker.wake(),
            Socket::Simulated(own) => network().map(|network| network.wake_poller(own.descriptor)),
        }
    }
}
