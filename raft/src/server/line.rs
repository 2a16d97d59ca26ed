//! The lines of a client: each leads to one server, and opens a [connection](super::client_connection) when necessary.
//!
//! A separate thread connects when there is a request, and then reads the answers. No other thread blocks: requests are
//! queued until there is a connection.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use super::{
    client_connection::{Asked, Connection, QUEUED_MAX},
    cluster_pin::ClusterPin,
    protocol::{Answer, Request},
};
use crate::{
    env::{
        Instant,
        sync::{Mutex, MutexGuard},
        thread,
    },
    runtime::{Completion, RefusalReason, Ticket},
    transport::{
        TcpOptions,
        tcp::{DialError, HandshakeError},
    },
};

/// A write fails if the server accepts no byte for this time, although it sends pongs.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// One line to each server, created when it is first needed.
pub(super) struct Lines {
    tcp: TcpOptions,
    pub(super) pin: Arc<ClusterPin>,
    /// The lines by the servers' addresses.
    lines: Mutex<BTreeMap<String, Arc<Line>>>,
}

/// Sends requests to one server, if it belongs to the client's cluster.
pub(super) struct Line {
    pub(super) address: String,
    tcp: TcpOptions,
    pin: Arc<ClusterPin>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connection: Option<Arc<Connection>>,
    /// When a thread began to connect to the server, if it is still doing so.
    connecting_since: Option<Instant>,
    /// Requests that wait for a connection.
    waiting: Vec<Asked>,
    /// Why the last attempt to connect has failed.
    trouble: Option<String>,
}

impl Lines {
    pub(super) fn new(tcp: TcpOptions, pin: Arc<ClusterPin>) -> Arc<Self> {
        Arc::new(Self { tcp, pin, lines: Mutex::default() })
    }

    /// Returns further lines to the same cluster, with their own connections.
    pub(super) fn separate(&self) -> Arc<Self> {
        Self::new(self.tcp.clone(), Arc::clone(&self.pin))
    }

    /// Returns the line to the server at `address`.
    pub(super) fn to(&self, address: &str) -> Arc<Line> {
        let mut lines = self.lines.lock();
        let new = || {
            let (address, tcp, pin) = (address.to_owned(), self.tcp.clone(), Arc::clone(&self.pin));
            Arc::new(Line { address, tcp, pin, state: Mutex::default() })
        };
        Arc::clone(lines.entry(address.to_owned()).or_insert_with(new))
    }

    /// Closes the connections that nobody uses.
    pub(super) fn close_unused(&self) {
        self.lines.lock().retain(|_, line| Arc::strong_count(line) > 1);
    }
}

impl Line {
    /// Sends a request. Does not wait.
    pub(super) fn send(self: &Arc<Self>, request: &Request) -> Ticket<Answer> {
        let (completion, ticket) = Completion::ticket();
        let asked = Asked::new(request, completion, &self.pin);
        let mut state = self.state.lock();
        if let Some(outdated) = state.connection.take_if(|connection| connection.is_outdated()) {
            outdated.close();
        }
        if let Some(connection) = state.connection.clone() {
            drop(state);
            connection.ask(asked);
        } else if state.waiting.len() >= QUEUED_MAX {
            drop(state);
            asked.refuse(RefusalReason::Busy);
        } else {
            state.waiting.push(asked);
            self.connect(state);
        }
        ticket
    }

    /// Returns why a request has got no answer.
    pub(super) fn trouble(&self) -> String {
        self.state.lock().trouble.clone().unwrap_or_else(|| "it has not answered".to_owned())
    }

    /// Returns how long requests have been waiting without any of them being answered.
    pub(super) fn stalled_for(&self) -> Duration {
        let state = self.state.lock();
        match &state.connection {
            Some(connection) => connection.stalled_for(),
            None => state.connecting_since.map_or(Duration::ZERO, |since| since.elapsed()),
        }
    }

    /// Returns whether there is no recent sign that the server is alive.
    pub(super) fn is_suspect(&self) -> bool {
        self.state.lock().connection.as_ref().is_none_or(|connection| connection.is_suspect())
    }

    /// Fails all requests that were not answered yet, so that their callers can try another server.
    pub(super) fn abort(&self) {
        let state = self.state.lock();
        state.connection.iter().for_each(|connection| connection.close());
        refuse_waiting(state, RefusalReason::Unreachable);
    }

    /// Starts a thread that connects, unless such a thread is running.
    fn connect(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.connecting_since.is_some() {
            return;
        }
        state.connecting_since = Some(Instant::now());
        drop(state);
        let line = Arc::clone(self);
        let thread = thread::Builder::new().name("quorate-client".to_owned());
        if let Err(error) = thread.spawn(move || line.run()) {
            self.fail_to_connect(
                format!("this program cannot start a thread: {error}"),
                RefusalReason::Unreachable,
            );
        }
    }

    /// Connects, and reads the answers of the server until the connection ends.
    fn run(self: Arc<Self>) {
        let (connection, reading) = match self.pin.connect(&self.address, &self.tcp, WRITE_TIMEOUT) {
            Ok((visit, generation)) => Connection::new(visit, Arc::clone(&self.pin), generation),
            Err(error) => return self.fail_to_connect(error.to_string(), reason_of(&error)),
        };
        let connected = State { connection: Some(Arc::clone(&connection)), ..State::default() };
        let before = mem::replace(&mut *self.state.lock(), connected);
        before.waiting.into_iter().for_each(|asked| connection.ask(asked));

        // Keep only a weak reference, so that this thread does not keep the client alive.
        let (max_bytes, line) = (self.tcp.max_message_bytes, Arc::downgrade(&self));
        drop(self);
        connection.hear(reading, max_bytes);
        if let Some(line) = line.upgrade() {
            line.state.lock().connection.take_if(|current| Arc::ptr_eq(current, &connection));
        }
        connection.end();
    }

    fn fail_to_connect(&self, trouble: String, reason: RefusalReason) {
        let mut state = self.state.lock();
        (state.connecting_since, state.trouble) = (None, Some(trouble));
        refuse_waiting(state, reason);
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        // Close the connection only after the answers to the commands that were already sent.
        self.state.get_mut().connection.iter().for_each(|connection| connection.retire());
    }
}

fn refuse_waiting(mut state: MutexGuard<'_, State>, reason: RefusalReason) {
    let waiting = mem::take(&mut state.waiting);
    drop(state);
    // Complete the requests without holding the lock, because callbacks may send new ones.
    waiting.into_iter().for_each(|asked| asked.refuse(reason));
}

fn reason_of(error: &DialError) -> RefusalReason {
    if let DialError::Handshake(HandshakeError::OtherCluster { expected, found }) = *error {
        RefusalReason::OtherCluster { expected, found }
    } else {
        RefusalReason::Unreachable
    }
}
