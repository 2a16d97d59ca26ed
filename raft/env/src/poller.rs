//! Lets one thread wait for many connections, with `epoll` or its counterpart on other systems.

use std::{io, os::fd::AsRawFd as _, sync::Arc, time::Duration};

use mio::{Events, Interest, Poll, Token, unix::SourceFd};

use super::{
    net::{Event, Simulated, Socket, TcpStream, network},
    simulated,
};

/// The maximum number of events that one call takes from the operating system.
const EVENTS: usize = 256;

const WAKER: Token = Token(usize::MAX);

/// Waits for changes of connections. It reports each change once (edge-triggered), so the caller has to read
/// or write until the connection would block.
#[derive(Debug)]
pub struct Poller(Socket<(Poll, Events)>);

/// Ends the current or the next wait of a [`Poller`].
#[derive(Debug)]
pub struct PollWaker(Socket<mio::Waker>);

impl Poller {
    /// Creates a poller, and the waker for it.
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
                let interest = Interest::READABLE | Interest::WRITABLE;
                poll.registry().register(&mut SourceFd(&stream.as_raw_fd()), Token(token), interest)
            }
            (Socket::Simulated(own), Socket::Simulated(stream)) => {
                network()?.register(own.descriptor, stream.descriptor, token)
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Waits for changes, for the waker, or for `timeout`, and replaces `events` with the changes.
    pub fn poll(&mut self, events: &mut Vec<Event>, timeout: Option<Duration>) -> io::Result<()> {
        events.clear();
        match &mut self.0 {
            Socket::Real((poll, real)) => {
                poll.poll(real, timeout)?;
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
