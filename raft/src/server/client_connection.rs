//! The connection of a client to one server.
//!
//! Only received bytes show that the server is alive. A successful write does not, because the operating system accepts
//! bytes long after the link has failed. A missing answer does not show the opposite, because the state machine may be
//! slow. So a server that owes an answer [sends pongs](super::reception) meanwhile.

use std::{
    collections::VecDeque,
    io::Write as _,
    mem,
    sync::{Arc, OnceLock, Weak},
    task::{Wake, Waker},
    time::Duration,
};

use bytes::BytesMut;

use super::{
    asking::answer_of,
    cluster_pin::ClusterPin,
    codec,
    protocol::{Answer, Request},
};
use crate::{
    env::{
        Instant,
        channel::{Sender, bounded},
        sync::Mutex,
        thread,
    },
    runtime::{Completion, Outcome, RefusalReason, UnknownReason},
    sessions::wake_after,
    transport::tcp::{
        Reading, ServerConnection, Socket, Writing,
        frame::{self, FrameReader, Kind},
    },
};

/// The interval at which a client checks a server that owes answers. Silence is counted in checks and not in time, so
/// that a pause of the client's own process does not count.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// After this number of checks without a received byte, the server is suspected to be dead. The client leaves it if
/// there is a better one.
const SUSPECT_CHECKS: u32 = 3;

/// After this number of checks without a received byte, the client closes the connection.
const DEAD_CHECKS: u32 = 12;

/// The maximum number of requests that wait for a connection, or for a server that has stopped answering.
pub(super) const QUEUED_MAX: usize = 4_096;

/// A server that is alive has stopped answering if its last answer is older than this.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of request bytes that are sent before they are answered.
///
/// A server stops reading requests while its answers are not read. So the thread that reads answers must never block
/// while it writes a request. The socket buffers can hold this number of bytes, so that writes do not block.
const WINDOW_BYTES: usize = 64 << 10;

/// A request that has not been sent yet.
pub(super) struct Asked {
    pub(super) request: BytesMut,
    pub(super) completion: Completion<Answer>,
    /// The [generation](ClusterPin::generation) of the cluster in which the request is valid, if it is not valid in all.
    generation: Option<u64>,
}

/// The connection of a client to one server.
///
/// If no other request is in progress, the caller's thread writes its request itself, because waking another thread
/// would take longer. Otherwise the [writer thread](Self::start_writer) sends the request, together with all others
/// that have arrived meanwhile. A third thread [reads](Self::hear) the answers.
pub(super) struct Connection {
    pin: Arc<ClusterPin>,
    /// The generation of the server's cluster.
    generation: u64,
    socket: Socket,
    writing: Mutex<Writing>,
    requests: Mutex<Requests>,
    /// Wakes the writer thread, which is started when it is first needed.
    writer: OnceLock<Sender<()>>,
    /// The size of the largest request that the server accepts.
    max_request_bytes: usize,
}

struct Requests {
    unsent: VecDeque<Asked>,
    /// The requests that were sent but not answered yet, with their sizes. The answers arrive in the same order.
    sent: VecDeque<(usize, Completion<Answer>)>,
    sent_bytes: usize,
    /// Whether a thread is writing. That thread also sends the requests that others add meanwhile.
    is_writing: bool,
    /// When the last answer arrived. If the server owed no answer after that, when the next request was sent.
    answered_at: Instant,
    /// The number of bytes that had been received at the last check.
    received_bytes: u64,
    /// The number of checks since a byte was received.
    silent_checks: u32,
    /// Whether the reading thread is passing an answer to its caller, whose code may take long. It does not read
    /// meanwhile, so the silence says nothing about the server.
    is_delivering: bool,
    /// Whether a timer is running that checks if the server still answers.
    is_watched: bool,
    /// The client uses another connection now. This one is closed after its last answer.
    is_retired: bool,
    /// Whether the connection has ended, so that no more answers will arrive.
    is_over: bool,
}

impl Asked {
    pub(super) fn new(request: &Request, completion: Completion<Answer>, pin: &ClusterPin) -> Self {
        let mut bytes = BytesMut::new();
        // Encoding cannot fail, because requests contain only strings, numbers and bytes.
        frame::put(&mut bytes, Kind::Request, &codec::encode(request).unwrap_or_default());
        Self { request: bytes, completion, generation: request.has_log_index().then(|| pin.generation()) }
    }

    /// Tells the caller that the request was not sent to any server.
    pub(super) fn refuse(self, reason: RefusalReason) {
        self.completion.complete(Outcome::refused(reason, None));
    }
}

impl Connection {
    /// Returns the connection, and the direction from which to [read its answers](Self::hear).
    pub(super) fn new(
        visit: ServerConnection,
        pin: Arc<ClusterPin>,
        generation: u64,
    ) -> (Arc<Self>, Reading) {
        let ServerConnection { reading, writing, socket, max_request_bytes, .. } = visit;
        // No timeout is necessary, because the connection checks whether the server is alive.
        let _limit = socket.set_read_timeout(None);
        let requests = Requests {
            unsent: VecDeque::new(),
            sent: VecDeque::new(),
            sent_bytes: 0,
            is_writing: false,
            answered_at: Instant::now(),
            received_bytes: 0,
            silent_checks: 0,
            is_delivering: false,
            is_watched: false,
            is_retired: false,
            is_over: false,
        };
        let connection = Self {
            pin,
            generation,
            socket,
            writing: Mutex::new(writing),
            requests: Mutex::new(requests),
            writer: OnceLock::new(),
            max_request_bytes,
        };
        (Arc::new(connection), reading)
    }

    /// Returns whether the server belongs to a cluster whose successor the client has followed meanwhile.
    pub(super) fn is_outdated(&self) -> bool {
        self.generation != self.pin.generation()
    }

    /// Sends a request, either now or when earlier ones have been answered.
    pub(super) fn ask(self: &Arc<Self>, asked: Asked) {
        let (size, max) = (asked.request.len().saturating_sub(frame::HEADER_LENGTH), self.max_request_bytes);
        if size > max {
            return asked.refuse(RefusalReason::TooLarge { size, max });
        }
        if asked.generation.is_some_and(|generation| generation != self.generation) {
            // The caller tries again with a request for the successor.
            return asked.refuse(RefusalReason::NoLeader);
        }
        let mut requests = self.requests.lock();
        let is_full = requests.unsent.len() >= QUEUED_MAX && requests.answered_at.elapsed() >= STALL_TIMEOUT;
        if requests.is_over || is_full {
            let reason = if requests.is_over { RefusalReason::Unreachable } else { RefusalReason::Busy };
            drop(requests);
            return asked.refuse(reason);
        }
        requests.unsent.push_back(asked);
        let is_alone = requests.sent.is_empty();
        drop(requests);
        if is_alone { self.send(WINDOW_BYTES) } else { self.wake_writer() }
    }

    /// Has the writer thread send the waiting requests.
    fn wake_writer(self: &Arc<Self>) {
        let woken = self.writer.get_or_init(|| self.start_writer()).try_send(());
        if woken.is_err_and(|error| error.is_disconnected()) {
            self.send(usize::MAX);
        }
    }

    /// Starts the writer thread. If this fails, the returned channel is disconnected, and callers write their requests
    /// themselves.
    fn start_writer(self: &Arc<Self>) -> Sender<()> {
        let (writer, calls) = bounded(1);
        let connection = Arc::downgrade(self);
        let write = move || {
            for () in calls.iter() {
                // After the connection was dropped, the channel is closed and this loop ends.
                connection.upgrade().iter().for_each(|connection| connection.send(usize::MAX));
            }
        };
        let _started = thread::Builder::new().name("quorate-client-writer".to_owned()).spawn(write);
        writer
    }

    /// Sends the waiting requests, unless another thread is already writing. Leaves a request of more than `max_bytes`
    /// to the writer thread, because it may take long on a slow link.
    fn send(self: &Arc<Self>, max_bytes: usize) {
        let mut is_mine = false;
        loop {
            let (bytes, starts_watch) = {
                let mut requests = self.requests.lock();
                if requests.is_writing && !is_mine {
                    return;
                }
                if requests.unsent.front().is_some_and(|next| next.request.len() > max_bytes) {
                    requests.is_writing = false;
                    drop(requests);
                    return self.wake_writer();
                }
                let bytes = requests.take_sendable();
                is_mine = !bytes.is_empty();
                requests.is_writing = is_mine;
                (bytes, is_mine && !mem::replace(&mut requests.is_watched, true))
            };
            if !is_mine {
                return;
            }
            if starts_watch {
                Watch::begin(self);
            }
            let mut writing = self.writing.lock();
            if writing.write_all(&bytes).and_then(|()| writing.flush()).is_err() {
                // The reading thread notices this, and tells all callers.
                self.socket.shut();
            }
        }
    }

    /// Reads answers until the connection ends.
    pub(super) fn hear(self: &Arc<Self>, reading: Reading, max_answer_bytes: usize) {
        let mut frames = FrameReader::new(reading, max_answer_bytes);
        // A caller that has seen the successor must not get an answer of the predecessor afterwards.
        while let Ok(frame) = frames.read_next()
            && !self.is_outdated()
        {
            if frame.kind == Kind::Pong {
                continue;
            }
            let Ok(answer) = answer_of(&frame) else { break };
            let Some(completion) = self.requests.lock().take_answered() else { break };
            completion.complete(Outcome::Applied(answer));
            self.requests.lock().is_delivering = false;
            self.send(WINDOW_BYTES);
            self.close_if_done();
        }
        self.requests.lock().is_over = true;
        self.socket.shut();
    }

    /// Tells all remaining callers that they will not get an answer. Call this after [`hear`](Self::hear).
    pub(super) fn end(&self) {
        let (sent, unsent) = {
            let mut requests = self.requests.lock();
            (mem::take(&mut requests.sent), mem::take(&mut requests.unsent))
        };
        // Complete the requests without holding the lock, because callbacks may send new ones.
        for (_, completion) in sent {
            completion.complete(Outcome::Unknown(UnknownReason::Disconnected));
        }
        unsent.into_iter().for_each(|asked| asked.refuse(RefusalReason::Unreachable));
    }

    /// Returns how long the server has owed an answer without giving any.
    pub(super) fn stalled_for(&self) -> Duration {
        let requests = self.requests.lock();
        if requests.sent.is_empty() { Duration::ZERO } else { requests.answered_at.elapsed() }
    }

    /// Returns whether the server has been silent for longer than the interval of its pongs explains.
    pub(super) fn is_suspect(&self) -> bool {
        self.requests.lock().silent_checks >= SUSPECT_CHECKS
    }

    /// Closes the connection at once. The reading thread notices this, and tells all callers.
    pub(super) fn close(&self) {
        self.socket.shut();
    }

    /// Closes the connection as soon as all answers have arrived. The client sends no further requests on it.
    pub(super) fn retire(&self) {
        self.requests.lock().is_retired = true;
        self.close_if_done();
    }

    fn close_if_done(&self) {
        let requests = self.requests.lock();
        if requests.is_retired && requests.sent.is_empty() && requests.unsent.is_empty() {
            self.socket.shut();
        }
    }

    /// Closes the connection if the server has been silent for too long. Returns whether to check again.
    fn check_silence(&self) -> bool {
        let mut requests = self.requests.lock();
        let received_bytes = self.socket.received_bytes();
        let has_received = mem::replace(&mut requests.received_bytes, received_bytes) != received_bytes;
        let is_silent = !has_received && !requests.is_delivering && !requests.sent.is_empty();
        requests.silent_checks = if is_silent { requests.silent_checks + 1 } else { 0 };
        let is_dead = requests.silent_checks >= DEAD_CHECKS;
        if is_dead {
            self.close();
        }
        requests.is_watched = !requests.sent.is_empty() && !requests.is_over && !is_dead;
        requests.is_watched
    }
}

impl Requests {
    /// Takes as many requests as may be sent now, and returns their bytes. A request that is larger than the window is
    /// sent alone.
    fn take_sendable(&mut self) -> BytesMut {
        if self.sent.is_empty() {
            self.answered_at = Instant::now();
        }
        let mut bytes = BytesMut::new();
        while let Some(next) = self.unsent.front()
            && (self.sent.is_empty() || self.sent_bytes + next.request.len() <= WINDOW_BYTES)
            && let Some(Asked { request, completion, .. }) = self.unsent.pop_front()
        {
            self.sent_bytes += request.len();
            self.sent.push_back((request.len(), completion));
            // The first one is not copied.
            bytes.unsplit(request);
        }
        bytes
    }

    /// Returns the completion of the request to which the next answer belongs.
    fn take_answered(&mut self) -> Option<Completion<Answer>> {
        let (size, completion) = self.sent.pop_front()?;
        self.sent_bytes -= size;
        (self.answered_at, self.is_delivering) = (Instant::now(), true);
        Some(completion)
    }
}

/// Checks at intervals whether the server is alive. This is necessary because a server whose machine has failed
/// does not close its connections.
struct Watch(Weak<Connection>);

impl Watch {
    fn begin(connection: &Arc<Connection>) {
        wake_after(CHECK_INTERVAL, Waker::from(Arc::new(Self(Arc::downgrade(connection)))));
    }
}

impl Wake for Watch {
    fn wake(self: Arc<Self>) {
        if let Some(connection) = self.0.upgrade()
            && connection.check_silence()
        {
            Self::begin(&connection);
        }
    }
}
