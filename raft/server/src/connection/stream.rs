//! A single client-to-server TCP connection, from handshake to close.
//!
//! Only received bytes prove that the server is alive. A successful write does not, because the OS accepts
//! bytes long after the link has failed. Nor does a missing response prove that the server is dead, because
//! the state machine may be slow. A server therefore sends pongs while a response is outstanding.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io::{self, ErrorKind},
    mem,
    sync::{Arc, OnceLock},
};

use crate::{
    env::{
        Instant,
        channel::{Sender, bounded},
        sync::Mutex,
        thread,
    },
    node::{RejectionReason, SizeLimit},
    protocol::{
        self, BATCH_MAX, CLIENT_IDLE_TIMEOUT, DEAD_PONGS, GroupRequest, PONG_INTERVAL, QUIET_PONGS, Replies,
        Request, Response, RpcError, STALL_TIMEOUT, SUSPECT_PONGS,
    },
    task::{block_on, sleep},
    tcp::internals::{
        ReadHalf, ServerConnection, Socket, WriteHalf,
        frame::{self, FrameError, FrameReader, Kind},
    },
};

/// Maximum number of requests queued while connecting or while the server is unresponsive.
pub(super) const QUEUED_MAX: usize = 4_096;

/// Number of bytes that fit in the socket buffers. A write does not block as long as outstanding requests
/// stay within this size.
const BUFFERED_BYTES: usize = 64 << 10;

/// The result of an RPC, before its reply is [decoded](crate::protocol::Rpc::decode).
pub(crate) type RpcResult = Result<Response, RpcError>;

pub(crate) type OnResponse = Box<dyn FnOnce(RpcResult) + Send>;

/// A request that has not been sent yet.
pub(super) struct Outgoing {
    pub(super) id: u64,
    frame: Vec<u8>,
    caller: Caller,
}

/// Per-request state, kept until the response arrives.
struct Caller {
    bytes: usize,
    is_watch: bool,
    on_response: OnResponse,
}

/// A TCP connection to a server.
///
/// If no other request is in flight, the calling thread writes its request directly, which is faster than
/// waking another thread. Otherwise the [writer thread](Self::start_writer) batches the request with any
/// others that arrive in the meantime. A third thread [receives](Self::receive) the responses.
pub(super) struct Stream {
    socket: Socket,
    writing: Mutex<WriteHalf>,
    requests: Mutex<Requests>,
    /// Wakes the writer thread, which is started when it is first needed.
    writer: OnceLock<Sender<()>>,
    /// The server's size limit for both requests and responses.
    max_request_bytes: usize,
}

#[derive(Default)]
struct Requests {
    unsent: VecDeque<Outgoing>,
    /// In-flight requests, keyed by request ID.
    sent: BTreeMap<u64, Caller>,
    sent_bytes: usize,
    /// The number of watches in `sent`.
    sent_watches: usize,
    /// Whether a thread is writing.
    is_writing: bool,
    /// When the client started waiting for the next response: the time of the last response, or of a later
    /// send that found no request in flight.
    responded_at: Option<Instant>,
    /// Total bytes received as of the last liveness check.
    received_bytes: u64,
    /// Number of consecutive liveness checks with no data received.
    silent_checks: u32,
    /// Number of silent checks during which only watches were outstanding, capped at [`QUIET_PONGS`].
    /// Silence was expected then, so these checks do not make the server suspect, even if the client has
    /// since sent other requests.
    quiet_checks: u32,
    /// Whether the reader thread is running a response callback, which may be slow. Nothing is read during
    /// that time, so silence says nothing about the server.
    is_delivering: bool,
    /// Whether the liveness check timer is running.
    has_timer: bool,
    /// The client sends no further requests. The stream is closed after its last response.
    is_retired: bool,
    /// Whether the stream has ended, so that no more responses will arrive.
    is_over: bool,
}

impl Outgoing {
    pub(super) fn new(id: u64, request: &Request, on_response: OnResponse) -> Self {
        let frame = frame::encode(Kind::Request, &protocol::encode(id, request));
        let is_watch = request.for_group().is_some_and(GroupRequest::is_watch);
        let caller = Caller { bytes: frame.len(), is_watch, on_response };
        Self { id, frame, caller }
    }

    /// Tells the caller that the request was not sent.
    pub(super) fn reject(self, error: RpcError) {
        (self.caller.on_response)(Err(error));
    }
}

impl Stream {
    /// Returns the stream and the read half to pass to [`receive`](Self::receive).
    pub(super) fn new(connection: ServerConnection) -> (Arc<Self>, ReadHalf) {
        let ServerConnection { reading, writing, socket, max_request_bytes, .. } = connection;
        // Failing to set the timeout is harmless: an unused stream just stays open longer.
        let _limit = socket.set_read_timeout(Some(CLIENT_IDLE_TIMEOUT));
        let writing = Mutex::new(writing);
        let requests = Mutex::default();
        let writer = OnceLock::new();
        (Arc::new(Self { socket, writing, requests, writer, max_request_bytes }), reading)
    }

    /// Sends a request. Does not block.
    pub(super) fn send(self: &Arc<Self>, outgoing: Outgoing) {
        let size = outgoing.frame.len() - frame::HEADER_LENGTH;
        let max = self.max_request_bytes;
        if size > max {
            let reason = RejectionReason::TooLarge { size, max, limit: SizeLimit::Message };
            return outgoing.reject(RpcError::OverLimit(reason));
        }
        let mut requests = self.requests.lock();
        let is_full = requests.unsent.len() >= QUEUED_MAX
            && requests.responded_at.is_some_and(|at| at.elapsed() >= STALL_TIMEOUT);
        if requests.is_over || is_full {
            drop(requests);
            return outgoing.reject(if is_full {
                RpcError::OverLimit(RejectionReason::Busy)
            } else {
                RpcError::Unavailable
            });
        }
        let is_alone = requests.unsent.is_empty() && requests.has_sent_only_watches();
        let writes_at_once = is_alone && requests.sent_bytes + outgoing.frame.len() <= BUFFERED_BYTES;
        requests.unsent.push_back(outgoing);
        drop(requests);
        if !writes_at_once || self.write_batch(WriteHalf::send) {
            self.wake_writer();
        }
    }

    /// Drops a request without completing it, unless its transmission has started.
    pub(super) fn cancel(&self, id: u64) {
        let mut requests = self.requests.lock();
        if let Some(position) = requests.unsent.iter().position(|outgoing| outgoing.id == id) {
            requests.unsent.remove(position);
        }
    }

    /// Wakes the writer thread to send the queued requests.
    fn wake_writer(self: &Arc<Self>) {
        let woken = self.writer.get_or_init(|| self.start_writer()).try_send(());
        if woken.is_err_and(|error| error.is_disconnected()) {
            while self.write_batch(WriteHalf::send) {}
        }
    }

    /// Starts the writer thread. If this fails, the returned channel is disconnected, and callers write their
    /// requests themselves.
    fn start_writer(self: &Arc<Self>) -> Sender<()> {
        let (writer, wakeups) = bounded(1);
        let stream = Arc::downgrade(self);
        let write = move || {
            // Dropping the stream closes the channel, which exits this loop.
            for () in wakeups.iter() {
                if let Some(stream) = stream.upgrade() {
                    while stream.write_batch(send_paced) {}
                }
            }
        };
        let _started = thread::spawn("quorate-client-writer", write);
        writer
    }

    /// Writes a batch of queued requests, unless another thread is writing. Returns whether the caller must
    /// arrange for more to be written.
    fn write_batch(self: &Arc<Self>, send: fn(&mut WriteHalf, &[u8]) -> io::Result<()>) -> bool {
        let mut requests = self.requests.lock();
        if requests.is_writing || requests.unsent.is_empty() {
            return false;
        }
        let bytes = requests.take_batch();
        requests.is_writing = true;
        let starts_timer = !mem::replace(&mut requests.has_timer, true);
        drop(requests);
        if starts_timer {
            self.start_silence_timer();
        }
        let mut writing = self.writing.lock();
        if send(&mut writing, &bytes).is_err() {
            self.close();
        }
        drop(writing);
        let mut requests = self.requests.lock();
        requests.is_writing = false;
        !requests.unsent.is_empty()
    }

    /// Reads responses until the stream closes. Calls `on_members` when the server announces new member
    /// addresses, and `is_used` when the stream is idle. Returns whether any response was received.
    pub(super) fn receive(
        &self,
        reading: ReadHalf,
        on_members: impl Fn(Vec<String>),
        is_used: impl Fn() -> bool,
    ) -> bool {
        let mut frames = FrameReader::new(reading, self.max_request_bytes);
        let mut partial = Replies::new();
        let mut has_responded = false;
        loop {
            let frame = match frames.read_next() {
                Ok(frame) => frame,
                Err(FrameError::Broken(error)) if is_timeout(&error) && is_used() => continue,
                Err(_) => break,
            };
            if frame.kind == Kind::Pong {
                continue;
            }
            let response = if frame.kind == Kind::Response { protocol::decode(&frame.body) } else { None };
            let Some((id, Some(mut response))) = response else { break };
            match &mut response {
                Response::Members(members) => {
                    on_members(mem::take(members));
                    continue;
                }
                Response::Partial(replies) if partial.len() + replies.len() < BATCH_MAX => {
                    partial.append(replies);
                    continue;
                }
                Response::Partial(_) => break,
                // A server sends the parts of a response consecutively.
                Response::Applied(replies) => drop(replies.splice(..0, partial.drain(..))),
                _ => {}
            }
            let Some(caller) = self.requests.lock().take_caller(id) else { break };
            has_responded = true;
            (caller.on_response)(response.into_result());
            let mut requests = self.requests.lock();
            requests.is_delivering = false;
            self.close_if_done(&requests);
        }
        self.requests.lock().is_over = true;
        self.close();
        has_responded
    }

    /// Fails all remaining requests. Call this after [`receive`](Self::receive) returns.
    pub(super) fn fail_all(&self) {
        let (sent, unsent) = {
            let mut requests = self.requests.lock();
            (mem::take(&mut requests.sent), mem::take(&mut requests.unsent))
        };
        // Complete the requests without holding the lock, because callbacks may send new ones.
        for caller in sent.into_values() {
            (caller.on_response)(Err(RpcError::NoResponse));
        }
        for outgoing in unsent {
            outgoing.reject(RpcError::Unavailable);
        }
    }

    /// Returns whether the server has missed enough pong intervals to be suspected dead.
    pub(super) fn is_suspect(&self) -> bool {
        let requests = self.requests.lock();
        requests.silent_checks >= SUSPECT_PONGS + requests.quiet_checks
    }

    /// Closes the stream immediately. The reader thread then fails all outstanding requests.
    pub(super) fn close(&self) {
        self.socket.shut();
    }

    /// Closes the stream as soon as all responses have arrived.
    pub(super) fn retire(&self) {
        let mut requests = self.requests.lock();
        requests.is_retired = true;
        self.close_if_done(&requests);
    }

    fn close_if_done(&self, requests: &Requests) {
        if requests.is_retired && requests.sent.is_empty() && requests.unsent.is_empty() {
            self.close();
        }
    }

    /// Periodically checks whether the server is alive, because a failed machine does not close its
    /// connections.
    fn start_silence_timer(self: &Arc<Self>) {
        let stream = Arc::downgrade(self);
        sleep(PONG_INTERVAL).on_done(move || {
            if let Some(stream) = stream.upgrade().filter(|stream| stream.check_silence()) {
                stream.start_silence_timer();
            }
        });
    }

    /// Closes the stream if the server has been silent for too long. Returns whether to check again.
    fn check_silence(&self) -> bool {
        let mut requests = self.requests.lock();
        requests.count_check(self.socket.received_bytes());
        let is_dead = requests.silent_checks >= DEAD_PONGS;
        if is_dead {
            self.close();
        }
        requests.has_timer = !requests.sent.is_empty() && !requests.is_over && !is_dead;
        requests.has_timer
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Like [`WriteHalf::send`], but waits for the pacer before each chunk. Only the writer thread may block this
/// way.
fn send_paced(writing: &mut WriteHalf, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let size = block_on(poll_fn(|context| writing.poll_piece(context, bytes.len())));
        let (piece, rest) = bytes.split_at(size);
        writing.send(piece)?;
        bytes = rest;
    }
    Ok(())
}

impl Requests {
    fn has_sent_only_watches(&self) -> bool {
        self.sent.len() == self.sent_watches
    }

    /// Records a liveness check. `received_bytes` is the total received on the stream so far.
    fn count_check(&mut self, received_bytes: u64) {
        let has_received = received_bytes != self.received_bytes;
        self.received_bytes = received_bytes;
        if has_received || self.is_delivering || self.sent.is_empty() {
            self.silent_checks = 0;
            self.quiet_checks = 0;
            return;
        }
        self.silent_checks += 1;
        if self.has_sent_only_watches() && self.quiet_checks < QUIET_PONGS {
            self.quiet_checks += 1;
        }
    }

    /// Moves the next batch of requests to `sent` and returns their bytes. A large request forms its own
    /// batch.
    fn take_batch(&mut self) -> Vec<u8> {
        if self.sent.is_empty() {
            self.responded_at = Some(Instant::now());
        }
        let mut bytes = Vec::new();
        while let Some(next) = self.unsent.front()
            && (bytes.is_empty() || bytes.len() + next.frame.len() <= BUFFERED_BYTES)
            && let Some(Outgoing { id, frame, caller }) = self.unsent.pop_front()
        {
            self.sent_bytes += caller.bytes;
            self.sent_watches += usize::from(caller.is_watch);
            let earlier = self.sent.insert(id, caller);
            assert!(earlier.is_none(), "duplicate request ID {id} on one connection");
            // Avoid copying the first frame.
            if bytes.is_empty() { bytes = frame } else { bytes.extend(frame) }
        }
        bytes
    }

    /// Returns the caller of the request whose response has arrived.
    fn take_caller(&mut self, id: u64) -> Option<Caller> {
        let caller = self.sent.remove(&id)?;
        self.sent_bytes -= caller.bytes;
        self.sent_watches -= usize::from(caller.is_watch);
        self.responded_at = Some(Instant::now());
        self.is_delivering = true;
        Some(caller)
    }
}
