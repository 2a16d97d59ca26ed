//! The connection of a client to one server.

use std::{
    collections::VecDeque,
    io::{self, Read, Write as _},
    mem,
    sync::{Arc, OnceLock, Weak},
    task::{Wake, Waker},
    thread,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use crossbeam_channel::{Sender, bounded};
use parking_lot::Mutex;

use super::{
    asking::answer_of,
    codec,
    protocol::{Answer, Request},
};
use crate::{
    runtime::{Completion, Outcome, RefusalReason, UnknownReason},
    sessions::wake_after,
    transport::tcp::{
        Reading, Socket, Writing,
        frame::{self, FrameReader, Kind},
    },
};

/// If a server has not answered a request and sends nothing for this time, the client switches to another one.
const SILENCE: Duration = Duration::from_secs(3);

/// The server gets one more second for this number of request bytes, because on a slow link they may still be in
/// transit.
const BYTES_PER_SECOND: usize = 256 << 10;

/// The maximum number of request bytes that are sent before they are answered.
///
/// A server stops reading requests while its answers are not read. So the thread that reads answers must never block
/// while it writes a request. The socket buffers can hold this number of bytes, so that writes do not block.
const WINDOW_BYTES: usize = 64 << 10;

/// A request that has not been sent yet.
pub(super) struct Asked {
    pub(super) request: BytesMut,
    pub(super) completion: Completion<Answer>,
}

/// The connection of a client to one server.
///
/// If no other request is in progress, the caller's thread writes its request itself, because waking another thread
/// would take longer. Otherwise the [writer thread](Self::start_writer) sends the request, together with all others
/// that have arrived meanwhile. A third thread [reads](Self::hear) the answers.
pub(super) struct Connection {
    /// The server's address, as the client knows it.
    pub(super) address: String,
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
    /// When the server last sent something. If it had no request to answer at that time, when the next request was
    /// sent.
    heard: Instant,
    /// Whether a timer is running that checks if the server still answers.
    is_watched: bool,
    /// The client uses another connection now. This one is closed after its last answer.
    is_retired: bool,
    /// Whether the connection has ended, so that no more answers will arrive.
    is_over: bool,
}

impl Asked {
    pub(super) fn new(request: &Request, completion: Completion<Answer>) -> Self {
        let mut bytes = BytesMut::new();
        // Encoding cannot fail, because requests contain only strings, numbers and bytes.
        frame::put(&mut bytes, Kind::Request, &codec::encode(request).unwrap_or_default());
        Self { request: bytes, completion }
    }

    /// Tells the caller that the request was not sent to any server.
    pub(super) fn refuse(self, reason: RefusalReason) {
        self.completion.complete(Outcome::refused(reason, None));
    }
}

impl Connection {
    pub(super) fn new(address: String, socket: Socket, writing: Writing, max_request_bytes: usize) -> Self {
        let requests = Requests {
            unsent: VecDeque::new(),
            sent: VecDeque::new(),
            sent_bytes: 0,
            is_writing: false,
            heard: Instant::now(),
            is_watched: false,
            is_retired: false,
            is_over: false,
        };
        Self {
            address,
            socket,
            writing: Mutex::new(writing),
            requests: Mutex::new(requests),
            writer: OnceLock::new(),
            max_request_bytes,
        }
    }

    /// Sends a request, either now or when earlier ones have been answered.
    pub(super) fn ask(self: &Arc<Self>, asked: Asked) {
        let (size, max) = (asked.request.len().saturating_sub(frame::HEADER_LENGTH), self.max_request_bytes);
        if size > max {
            return asked.refuse(RefusalReason::TooLarge { size, max });
        }
        let is_alone = {
            let mut requests = self.requests.lock();
            if requests.is_over {
                drop(requests);
                return asked.refuse(RefusalReason::Unreachable);
            }
            requests.unsent.push_back(asked);
            requests.sent.is_empty()
        };
        let call = || self.writer.get_or_init(|| self.start_writer()).try_send(());
        if is_alone || call().is_err_and(|error| error.is_disconnected()) {
            self.send();
        }
    }

    /// Starts the writer thread. If this fails, the returned channel is disconnected, and callers write their requests
    /// themselves.
    fn start_writer(self: &Arc<Self>) -> Sender<()> {
        let (writer, calls) = bounded(1);
        let connection = Arc::downgrade(self);
        let write = move || {
            for () in calls {
                // After the connection was dropped, the channel is closed and this loop ends.
                connection.upgrade().iter().for_each(Self::send);
            }
        };
        let _started = thread::Builder::new().name("quorate-client-writer".to_owned()).spawn(write);
        writer
    }

    /// Sends the waiting requests, unless another thread is already writing.
    fn send(self: &Arc<Self>) {
        let mut is_mine = false;
        loop {
            let (bytes, starts_watch) = {
                let mut requests = self.requests.lock();
                if is_mine {
                    // The server cannot answer before it has the request, so measure its silence from the end of the
                    // write.
                    requests.heard = Instant::now();
                } else if requests.is_writing {
                    return;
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
                Watch::begin(self, SILENCE);
            }
            let mut writing = self.writing.lock();
            if writing.write_all(&bytes).and_then(|()| writing.flush()).is_err() {
                // The reading thread notices this, and tells all callers.
                self.socket.shut();
            }
        }
    }

    /// Reads answers until the connection ends. Passes each answer to `note` before the caller gets it.
    pub(super) fn hear(self: &Arc<Self>, reading: Reading, max_answer_bytes: usize, note: impl Fn(&Answer)) {
        let mut frames = FrameReader::new(Heard { reading, connection: self }, max_answer_bytes);
        while let Ok(frame) = frames.read_next()
            && let Ok(answer) = answer_of(&frame)
        {
            let Some(completion) = self.requests.lock().take_answered() else { break };
            note(&answer);
            completion.complete(Outcome::Applied(answer));
            self.send();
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

    /// Returns whether the server has not answered all requests yet.
    pub(super) fn owes_answers(&self) -> bool {
        !self.requests.lock().sent.is_empty()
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

    /// Closes the connection if the server has not answered in time. Returns how long to wait until the next check, or
    /// `None` if there is nothing to answer.
    fn check_silence(&self) -> Option<Duration> {
        let mut requests = self.requests.lock();
        requests.is_watched = !requests.sent.is_empty() && !requests.is_over;
        if !requests.is_watched {
            return None;
        }
        if requests.is_writing {
            // The write has its own timeout.
            return Some(SILENCE);
        }
        let patience = SILENCE + Duration::from_secs((requests.sent_bytes / BYTES_PER_SECOND) as u64);
        let remaining =
            patience.checked_sub(requests.heard.elapsed()).filter(|remaining| !remaining.is_zero());
        if remaining.is_none() {
            self.socket.shut();
            requests.is_watched = false;
        }
        remaining
    }
}

impl Requests {
    /// Takes as many requests as may be sent now, and returns their bytes. A request that is larger than the window is
    /// sent alone.
    fn take_sendable(&mut self) -> BytesMut {
        let mut bytes = BytesMut::new();
        while let Some(next) = self.unsent.front()
            && (self.sent.is_empty() || self.sent_bytes + next.request.len() <= WINDOW_BYTES)
            && let Some(Asked { request, completion }) = self.unsent.pop_front()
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
        Some(completion)
    }
}

/// Reads from the server, and notes the time. A large answer may take long, as long as its bytes keep arriving.
struct Heard<'a> {
    reading: Reading,
    connection: &'a Connection,
}

impl Read for Heard<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reading.read(buffer)?;
        self.connection.requests.lock().heard = Instant::now();
        Ok(read)
    }
}

/// Checks at intervals whether the server still answers. This is necessary because a server whose machine has failed
/// does not close its connections.
struct Watch(Weak<Connection>);

impl Watch {
    fn begin(connection: &Arc<Connection>, after: Duration) {
        wake_after(after, Waker::from(Arc::new(Self(Arc::downgrade(connection)))));
    }
}

impl Wake for Watch {
    fn wake(self: Arc<Self>) {
        if let Some(connection) = self.0.upgrade()
            && let Some(remaining) = connection.check_silence()
        {
            Self::begin(&connection, remaining);
        }
    }
}
