//! A client connection. Its I/O thread is shared with other connections, so nothing here may block.

use std::{
    io::{self, ErrorKind},
    mem,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{
    admission::{AdmissionControl, memory::Charge},
    requests::{NextStep, Requests, Service},
};
use crate::{
    env::Instant,
    health::{Conditions, event},
    protocol::{
        self, AdminRequest, ErrorResponse, NOTICE_ID, PeerRequest, QUIET_PONGS, Request, Response,
        SERVER_IDLE_TIMEOUT,
    },
    tcp,
    tcp::{
        Role,
        internals::{
            ReadHalf, WriteHalf,
            frame::{self, FrameError, Kind},
        },
    },
};

/// A connection yields to the others after this many reads or writes.
const STEPS_PER_TURN: usize = 8;

/// A connection also yields once it has run for this long, after finishing the current step.
const TURN_TIME: Duration = Duration::from_millis(1);

/// The connection is closed if the client makes no progress reading a response for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection is closed if a partially received request makes no progress for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A buffer of up to this size is kept for later requests.
const KEPT_BYTES: usize = 64 << 10;

/// Responses are encrypted in pieces of this size, so that a large response is not held in memory twice and
/// does not delay other connections.
const PIECE_BYTES: usize = 60 << 10;

/// Under memory pressure, a connection may be closed if it takes longer than this to transfer a message.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// State shared by all of a server's connections.
pub(super) struct Shared {
    pub(super) service: Arc<dyn Service>,
    pub(super) control: Arc<AdmissionControl>,
    /// The maximum request size.
    pub(super) max_bytes: usize,
    pub(super) conditions: Conditions,
}

/// The server side of a client connection.
pub(super) struct Connection {
    /// Buffers received requests, the last of which may be incomplete.
    pub(super) reading: ReadHalf,
    /// Buffers the next piece of response data, or a pong.
    writing: WriteHalf,
    /// Reschedules this connection when pacing allows the next piece to be sent to another server.
    waker: Waker,
    /// The client's authenticated role.
    pub(super) role: Role,
    /// Whether the read side has reached EOF. The connection is closed after the last response.
    has_ended: bool,
    /// The charge for the first buffered request while it is incomplete, and when it was admitted.
    admitted: Option<(Charge, Instant)>,
    /// Whether the first buffered request is waiting for memory, which suspends reading.
    is_throttled: bool,
    pub(super) requests: Requests,
    /// The responses that are being sent.
    responses: Option<Responses>,
    /// When the client stopped reading pending output.
    stalled_since: Option<Instant>,
    /// When a byte was last received or a response produced. Initially, when the connection was opened.
    pub(super) last_used: Instant,
    /// Whether the connection is waiting for the rest of a request.
    is_incomplete: bool,
    /// Whether bytes have arrived since the last tick.
    has_received: bool,
    /// The number of pongs that were sent or omitted since the last response.
    pongs: u32,
    /// Whether a pong must be sent.
    is_pong_due: bool,
    /// Whether the client has sent a group request, which subscribes it to address changes. Any group request
    /// counts, because a client need not refetch the topology after reconnecting.
    follows_members: bool,
    /// Replaces [`WRITE_TIMEOUT`] if the connection is used for a [download](super::downloads).
    download_timeout: Option<Duration>,
}

struct Responses {
    /// The bytes that are not encrypted yet.
    rest: Bytes,
    size: usize,
    since: Instant,
    _charge: Charge,
}

/// When a connection should run next.
#[derive(PartialEq, Eq)]
pub(super) enum Next {
    /// After other connections have had their turn.
    Yield,
    /// When bytes have arrived, when more of a response may be sent, or when a request is woken.
    Wait,
    /// Never: the connection must be closed.
    Close,
}

impl Connection {
    pub(super) fn new(connection: tcp::internals::Connection, requests: Requests) -> Self {
        let tcp::internals::Connection { reading, writing } = connection;
        Self {
            role: reading.codec.role(),
            reading,
            writing,
            waker: requests.connection_waker(),
            has_ended: false,
            admitted: None,
            is_throttled: false,
            requests,
            responses: None,
            stalled_since: None,
            last_used: Instant::now(),
            is_incomplete: false,
            has_received: false,
            pongs: 0,
            is_pong_due: false,
            follows_members: false,
            download_timeout: None,
        }
    }

    /// Returns whether the client has no pending requests other than watches. A partially received request
    /// does not count.
    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_idle() && !self.is_sending()
    }

    pub(super) fn is_sending(&self) -> bool {
        self.responses.is_some() || self.writing.unsent_bytes() > 0
    }

    /// If the client is slow to send a request or read its responses, returns how many of the connection's
    /// charged bytes remain to be transferred, and whether the transfer made progress recently. Otherwise
    /// returns `None`. Downloads are exempt, because there are few of them and each holds only one chunk.
    pub(super) fn lag(&self, now: Instant) -> Option<(usize, bool)> {
        let is_old = |since: Instant| now - since >= SLOW_AFTER;
        let (done, is_moving) = match (&self.responses, &self.admitted) {
            (Some(responses), _) if is_old(responses.since) => {
                (responses.size - responses.rest.len(), !self.stalled_since.is_some_and(is_old))
            }
            (None, Some((_, since))) if is_old(*since) => (self.reading.data.len(), !is_old(self.last_used)),
            _ => return None,
        };
        let account = &self.requests.account;
        if !account.uses_total() || self.download_timeout.is_some() {
            return None;
        }
        Some((account.held().saturating_sub(done), is_moving))
    }

    /// Decides whether the client gets a pong in this tick. Returns whether the connection must
    /// [run](Self::run).
    ///
    /// A connection with a stalled response must also run. The socket is reported writable only once much of
    /// its buffer is free, which on a slow link may take longer than [`WRITE_TIMEOUT`].
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        // Withhold pongs if the rest of a request stops arriving: the link is dead in that direction, and the
        // client must detect it.
        let is_receiving = mem::take(&mut self.has_received) && self.is_incomplete;
        if is_receiving || self.is_throttled || (!self.requests.is_empty() && !self.is_incomplete) {
            self.pongs = self.pongs.saturating_add(1);
            let has_only_watches = !is_receiving && !self.is_throttled && self.is_idle();
            let is_omitted = has_only_watches && self.pongs <= QUIET_PONGS;
            self.is_pong_due = !is_omitted && !self.is_sending();
        }
        self.requests.tick(now) || self.is_throttled || self.is_pong_due || self.is_sending()
    }

    /// Notifies a client that has sent group requests of changed server addresses. Otherwise an idle client
    /// would lose contact with the cluster once the last server it knows is gone. Returns whether the
    /// connection must [run](Self::run).
    pub(super) fn notify_members(&mut self, members: &[String]) -> bool {
        if self.follows_members {
            self.requests.put(NOTICE_ID, &Response::Members(members.to_vec()));
        }
        self.follows_members
    }

    /// Returns the reason to close the connection, if it has timed out.
    pub(super) fn timeout_reason(&self, now: Instant) -> Option<&'static str> {
        let is_over = |since: Instant, timeout| now - since >= timeout;
        if self
            .stalled_since
            .is_some_and(|since| is_over(since, self.download_timeout.unwrap_or(WRITE_TIMEOUT)))
        {
            Some("the client is not reading its responses")
        } else if self.is_incomplete && is_over(self.last_used, READ_TIMEOUT) {
            Some("timed out waiting for the rest of a request")
        } else if self.is_idle() && is_over(self.last_used, SERVER_IDLE_TIMEOUT) {
            Some("idle timeout")
        } else {
            None
        }
    }

    /// Drives the connection as far as possible without blocking. `buffer` is scratch space for reads.
    pub(super) fn run(&mut self, shared: &Shared, buffer: &mut [u8]) -> Result<Next, FrameError> {
        if mem::take(&mut self.is_pong_due) {
            self.writing.push(&frame::encode(Kind::Pong, &[]))?;
        }
        let begin = Instant::now();
        let mut has_read = false;
        for step in 0..STEPS_PER_TURN {
            if !self.send()? {
                return Ok(Next::Wait);
            }
            // Read slowly from a backlogged connection, to leave time for requests that can start right away.
            if (has_read && self.requests.lanes.has_backlog()) || (step > 0 && begin.elapsed() > TURN_TIME) {
                break;
            }
            if self.responses.is_some() {
                continue;
            }
            let mut has_progressed = self.take_requests(shared)?;
            if self.may_read() && !self.has_ended && self.read(buffer)? {
                self.take_requests(shared)?;
                has_progressed = true;
                has_read = true;
            }
            has_progressed |= self.requests.poll();
            if let Some((rest, charge)) = self.requests.take_output() {
                self.pongs = 0;
                self.last_used = Instant::now();
                self.responses =
                    Some(Responses { size: rest.len(), rest, since: self.last_used, _charge: charge });
            } else if !has_progressed {
                let is_done = self.has_ended && !self.is_throttled && self.requests.is_empty();
                return Ok(if is_done { Next::Close } else { Next::Wait });
            }
        }
        Ok(Next::Yield)
    }

    fn may_read(&self) -> bool {
        self.requests.has_room() && !self.is_throttled
    }

    /// Dispatches complete buffered requests while there is room. Returns whether any were dispatched.
    fn take_requests(&mut self, shared: &Shared) -> Result<bool, FrameError> {
        let mut taken = 0;
        self.is_throttled = false;
        while self.requests.has_room()
            && let Some(size) = frame::size_of_first(&self.reading.data[taken..], shared.max_bytes)?
        {
            // Charge the whole request before reading it. Otherwise partial requests could exhaust the memory
            // budget.
            let (charge, since) = self.admitted.take().unzip();
            let Some(charge) = charge.or_else(|| self.requests.admit(size, &shared.control)) else {
                self.is_throttled = true;
                break;
            };
            let Some((kind, body, length)) = frame::first_of(&self.reading.data[taken..], shared.max_bytes)?
            else {
                if since.is_none() && size > KEPT_BYTES {
                    // Leave room for the last read, so that the buffer does not double in size.
                    self.reading.data.reserve_exact(size + KEPT_BYTES);
                }
                self.admitted = Some((charge, since.unwrap_or_else(Instant::now)));
                break;
            };
            let request = if kind == Kind::Request { protocol::decode_request(body) } else { None };
            let (id, request) = request.ok_or(FrameError::Misplaced(kind))?;
            let step = request
                .map_or(NextStep::Ready(Response::NotUnderstood), |request| self.serve(request, shared));
            self.requests.add(id, charge, step);
            taken += length;
        }
        self.reading.data.drain(..taken);
        let has_rest = !self.reading.data.is_empty() || self.reading.codec.has_incomplete_record();
        self.is_incomplete = has_rest && self.may_read();
        if taken > 0 {
            self.reading
                .data
                .shrink_to(self.admitted.as_ref().map_or(0, |(charge, _)| charge.amount) + 2 * KEPT_BYTES);
        }
        Ok(taken > 0)
    }

    /// Passes a request to the service, if the client's role permits it.
    fn serve(&mut self, request: Request, shared: &Shared) -> NextStep {
        self.follows_members |= matches!(request, Request::Group { .. });
        if let Err(error) = request.authorize(self.role) {
            if let ErrorResponse::Forbidden(needs) = error {
                self.report_forbidden(needs, shared);
            }
            return NextStep::Ready(error.into());
        }
        if let Request::Admin(AdminRequest::Backup) | Request::Peer(PeerRequest::State { .. }) = request {
            self.download_timeout = Some(SERVER_IDLE_TIMEOUT);
        } else if let Request::Peer(PeerRequest::Export(_)) = request {
            // Disable the timeout, because a server taking a backup starts all its downloads at once but
            // reads them sequentially.
            self.download_timeout = Some(Duration::MAX);
        }
        shared.service.serve(request)
    }

    fn report_forbidden(&self, needs: Role, shared: &Shared) {
        shared.control.forbidden.fetch_add(1, Ordering::Relaxed);
        let caller =
            self.reading.socket().peer_addr().map_or_else(|_| "a caller".to_owned(), |from| from.to_string());
        event!(
            shared.conditions,
            "request_forbidden",
            "rejected a request from {caller}, which has the role `{}` and needs `{}`; check the caller's \
             identity and its secret or certificate",
            self.role.name(),
            needs.name()
        );
    }

    /// Reads the available bytes. Returns whether there were any.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<bool> {
        match self.reading.try_fill(buffer) {
            Ok(true) => (self.has_received, self.last_used) = (true, Instant::now()),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => self.has_ended = true,
            nothing => return nothing,
        }
        Ok(!self.has_ended)
    }

    /// Sends as much of the next piece as possible without blocking. Returns whether all of it was sent.
    fn send(&mut self) -> io::Result<bool> {
        if self.writing.unsent_bytes() == 0
            && let Some(Responses { rest, .. }) = &mut self.responses
        {
            let context = &mut Context::from_waker(&self.waker);
            let Poll::Ready(size) = self.writing.poll_piece(context, rest.len().min(PIECE_BYTES)) else {
                return Ok(false);
            };
            self.writing.push(&rest.split_to(size))?;
        }
        let unsent = self.writing.unsent_bytes();
        let is_sent = self.writing.try_flush()?;
        let stalled_since = if self.writing.unsent_bytes() == unsent { self.stalled_since } else { None };
        self.stalled_since = (!is_sent).then(|| stalled_since.unwrap_or_else(Instant::now));
        self.responses.take_if(|responses| is_sent && responses.rest.is_empty());
        Ok(is_sent)
    }
}
