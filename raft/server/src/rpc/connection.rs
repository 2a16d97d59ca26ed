//! The connection of one client. Its thread also serves other connections, so nothing here may block.

use std::{
    io::{self, ErrorKind},
    mem,
    sync::atomic::Ordering,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{
    Shared,
    admission::Charge,
    requests::{NextStep, Requests},
};
use crate::{
    env::Instant,
    health::event,
    protocol::{self, AdminRequest, NOTICE_ID, PeerRequest, Request, Response},
    tcp,
    tcp::{
        Role,
        internals::{
            ReadHalf, WriteHalf,
            frame::{self, FrameError, Kind},
        },
    },
};

/// After this number of reads or writes, other connections have their turn.
const STEPS_PER_TURN: usize = 8;

/// They also have it after the step in which this time has passed.
const TURN_TIME: Duration = Duration::from_millis(1);

/// The number of ticks without pongs for a client that only waits for changes. There may be thousands of such
/// clients, and they expect the response to take a while.
const QUIET_TICKS: u32 = 4;

/// The connection is closed if the client reads nothing of a response for this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection is closed if no byte of an incomplete request arrives for this time.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The connection is closed if it is idle for this time. The client opens a new one when it has another
/// request.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// A buffer of up to this size is kept for later requests.
const KEPT_BYTES: usize = 64 << 10;

/// Responses are encrypted in pieces of this size, so that a large one is not in memory twice, and delays no
/// other connection.
const PIECE_BYTES: usize = 60 << 10;

/// A connection that needs longer than this for a message may be closed if the connections hold too much
/// memory.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// The connection of one client.
pub(super) struct Connection {
    /// Its data are the requests that have arrived. The last one may be incomplete.
    pub(super) reading: ReadHalf,
    /// It holds the next piece of the responses, or a pong.
    writing: WriteHalf,
    /// Is woken when the next piece may be sent to another server.
    waker: Waker,
    /// The role that the client has proved.
    pub(super) role: Role,
    /// Whether all bytes of the client were read. The connection is closed after the last response.
    has_ended: bool,
    /// The charge for the first request that has arrived, and since when that has been incomplete.
    admitted: Option<(Charge, Instant)>,
    /// Whether the first request that has arrived waits for memory. Nothing is read meanwhile.
    is_throttled: bool,
    pub(super) requests: Requests,
    /// The responses that are being sent.
    responses: Option<Responses>,
    /// The time since which the client has not read anything of what waits for it.
    stalled_since: Option<Instant>,
    /// The time of the last received byte or response, or of the connection's beginning.
    pub(super) last_used: Instant,
    /// Whether the connection waits for the rest of a request.
    is_incomplete: bool,
    /// Whether bytes have arrived since the last tick.
    has_received: bool,
    /// The number of ticks in which the client has waited since the last response.
    waited_ticks: u32,
    /// Whether a pong must be sent.
    is_pong_due: bool,
    /// Whether the client has sent a request to a group. It need not ask for the topology again on a new
    /// connection.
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

/// When a connection continues.
#[derive(PartialEq, Eq)]
pub(super) enum Next {
    /// After other connections have had their turn.
    Yield,
    /// When bytes have arrived, when more of a response may be sent, or when a request is woken.
    Wait,
    /// Never, because it must be closed.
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
            waited_ticks: 0,
            is_pong_due: false,
            follows_members: false,
            download_timeout: None,
        }
    }

    /// Returns whether the client waits for no response, or only for changes. It may have begun to send a
    /// request.
    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_idle() && !self.is_sending()
    }

    pub(super) fn is_sending(&self) -> bool {
        self.responses.is_some() || self.writing.unsent_bytes() > 0
    }

    /// If the client is slow to send a request or to read its responses, returns how many of the bytes that
    /// the connection holds it has yet to transfer, and whether it has transferred any lately. Downloads do
    /// not count, because they are few, and hold one chunk each.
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
    /// It must also if a response is stalled. The socket reports room only when a large part of its buffer is
    /// free, which on a slow link may take longer than [`WRITE_TIMEOUT`].
    pub(super) fn tick(&mut self) -> bool {
        // If the rest of a request does not arrive, the link is dead in that direction, and the client must
        // notice.
        let is_receiving = mem::take(&mut self.has_received) && self.is_incomplete;
        if is_receiving || self.is_throttled || (!self.requests.is_empty() && !self.is_incomplete) {
            self.waited_ticks = self.waited_ticks.saturating_add(1);
            let quiet_ticks =
                if !is_receiving && !self.is_throttled && self.is_idle() { QUIET_TICKS } else { 0 };
            self.is_pong_due = self.waited_ticks > quiet_ticks && !self.is_sending();
        }
        self.requests.tick() || self.is_throttled || self.is_pong_due || self.is_sending()
    }

    /// Tells the client that the addresses of the servers have changed, if it uses a group. Otherwise an idle
    /// client would lose the cluster with the last server that it knows. Returns whether the connection must
    /// [run](Self::run).
    pub(super) fn notify_members(&mut self, members: &[String]) -> bool {
        if self.follows_members {
            self.requests.put(NOTICE_ID, &Response::Members(members.to_vec()));
        }
        self.follows_members
    }

    /// Returns why the connection must be closed, if the client has not done anything for too long.
    pub(super) fn timeout_reason(&self, now: Instant) -> Option<&'static str> {
        let is_over = |since: Instant, timeout| now - since >= timeout;
        if self
            .stalled_since
            .is_some_and(|since| is_over(since, self.download_timeout.unwrap_or(WRITE_TIMEOUT)))
        {
            Some("it does not read its responses")
        } else if self.is_incomplete && is_over(self.last_used, READ_TIMEOUT) {
            Some("it does not finish its request")
        } else if self.is_idle() && is_over(self.last_used, IDLE_MAX) {
            Some("it is idle")
        } else {
            None
        }
    }

    /// Does everything that is possible without blocking. `buffer` is for reading.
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
            // Requests that would only wait are read slowly, so that the thread has time for those that can
            // begin.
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
                self.waited_ticks = 0;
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

    /// Passes on the complete requests that have arrived, as long as there is room. Returns whether there
    /// were any.
    fn take_requests(&mut self, shared: &Shared) -> Result<bool, FrameError> {
        let mut taken = 0;
        self.is_throttled = false;
        while self.requests.has_room()
            && let Some(size) = frame::size_of_first(&self.reading.data[taken..], shared.max_bytes)?
        {
            // The whole request is charged before it is read. Otherwise parts of requests could use up the
            // memory.
            let (charge, since) = self.admitted.take().unzip();
            let Some(charge) = charge.or_else(|| self.requests.admit(size, &shared.control)) else {
                self.is_throttled = true;
                break;
            };
            let Some((kind, body, length)) = frame::first_of(&self.reading.data[taken..], shared.max_bytes)?
            else {
                if since.is_none() && size > KEPT_BYTES {
                    // This leaves room for the last read, so that the buffer does not double.
                    self.reading.data.reserve_exact(size + KEPT_BYTES);
                }
                self.admitted = Some((charge, since.unwrap_or_else(Instant::now)));
                break;
            };
            let request = if kind == Kind::Request { protocol::decode(body) } else { None };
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
                .shrink_to(self.admitted.as_ref().map_or(0, |(charge, _)| charge.amount()) + 2 * KEPT_BYTES);
        }
        Ok(taken > 0)
    }

    /// Passes a request to the service, if the role of the client allows it.
    fn serve(&mut self, request: Request, shared: &Shared) -> NextStep {
        self.follows_members |= matches!(request, Request::Group { .. });
        if let Some(rejection) = request.rejection_for(self.role) {
            if let Response::Forbidden(needs) = rejection {
                self.report_forbidden(needs, shared);
            }
            return NextStep::Ready(rejection);
        }
        if let Request::Admin(AdminRequest::Backup) | Request::Peer(PeerRequest::State { .. }) = request {
            self.download_timeout = Some(IDLE_MAX);
        } else if let Request::Peer(PeerRequest::Export(_)) = request {
            // A server that takes a backup begins its downloads at the same time, and reads them one after
            // the other.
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
            "refused a request of {caller}, which has the role `{}` and needs `{}`: check which program this is, and its \
             secret or certificate",
            self.role.name(),
            needs.name()
        );
    }

    /// Reads bytes that have arrived. Returns whether there were any.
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
