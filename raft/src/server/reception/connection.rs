//! The connection of one visitor. Its thread also serves other connections, so nothing here may block.

use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    mem,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::{Bytes, BytesMut};

use super::{Pending, Service};
use crate::{
    env::{Instant, net::Event},
    transport::tcp::{
        ClientConnection, Codec, Socket,
        frame::{self, FrameError, Kind},
    },
};

/// The maximum number of requests of one visitor that are processed together.
const BATCH_MAX: usize = 256;

/// After this number of batches, other connections have their turn. Only a visitor whose requests are answered
/// immediately reaches it.
const BATCHES_PER_TURN: usize = 4;

/// After this number of reads for one request, other connections have their turn.
const READS_PER_TURN: usize = 8;

/// The number of rounds without pongs for a visitor that waits for a change. There may be thousands of such visitors,
/// and they expect the answer to take a while.
const WAITING_ROUNDS: u32 = 4;

/// The connection is closed if the visitor reads nothing of an answer for this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection is closed if no byte of an incomplete request arrives for this time.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The connection is closed if it is idle for this time. The client opens a new one when it has another request.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// A buffer of up to this size is kept for later requests.
const KEPT_BYTES: usize = 64 << 10;

/// The connection of one visitor.
///
/// Requests are processed in batches. All requests of a batch are passed on before any of them is answered, so that
/// they share one write to the log. They are answered together and in order, and only then is the next batch read.
pub(super) struct Connection {
    socket: Socket,
    codec: Box<dyn Codec>,
    /// Whether there may be something to read.
    is_readable: bool,
    /// Whether the visitor has closed its side of the connection. The connection ends after the bytes that have already
    /// arrived.
    is_ending: bool,
    /// Bytes that have arrived but are not decrypted yet.
    raw_input: Vec<u8>,
    /// Requests that have arrived. The last one may be incomplete.
    input: Vec<u8>,
    /// Requests that were passed on. Their answers are taken in reverse order.
    batch: Vec<Pending>,
    /// The answers that were taken from `batch`, in the same order.
    answers: Vec<Bytes>,
    /// Woken when the last request of the batch is answered.
    waker: Waker,
    /// The encoded answers that must be sent.
    output: Vec<u8>,
    /// The number of bytes of `output` that were sent.
    sent: usize,
    /// The time since which the visitor has not read anything of `output`.
    stalled_since: Option<Instant>,
    /// The time of the last received byte or answer, or of the connection's beginning.
    pub(super) last_used: Instant,
    /// Whether the connection waits for the rest of a request.
    is_incomplete: bool,
    /// Whether bytes have arrived since the last round.
    has_received: bool,
    /// The number of rounds in which the visitor has waited since the last answer.
    waited_rounds: u32,
    /// Whether a pong must be sent.
    is_pong_due: bool,
}

/// When a connection continues.
#[derive(PartialEq, Eq)]
pub(super) enum Next {
    /// After other connections have had their turn.
    GoOn,
    /// When bytes have arrived, when the visitor reads more of an answer, or when the node has answered.
    Wait,
    /// Never, because it must be closed.
    Close,
}

impl Connection {
    pub(super) fn new(visitor: ClientConnection, waker: Waker) -> Self {
        let ClientConnection { socket, codec } = visitor;
        Self {
            socket,
            codec,
            is_readable: true,
            is_ending: false,
            raw_input: Vec::new(),
            input: Vec::new(),
            batch: Vec::new(),
            answers: Vec::new(),
            waker,
            output: Vec::new(),
            sent: 0,
            stalled_since: None,
            last_used: Instant::now(),
            is_incomplete: false,
            has_received: false,
            waited_rounds: 0,
            is_pong_due: false,
        }
    }

    /// Processes an event of the socket.
    pub(super) fn note(&mut self, event: &Event) {
        self.is_readable |= event.is_readable;
        self.is_ending |= event.is_closed;
    }

    /// Returns whether the visitor waits for no answer, or only for a change. It may have begun to send a request.
    pub(super) fn is_idle(&self) -> bool {
        self.batch.iter().all(|pending| matches!(pending, Pending::Waits(_))) && self.output.is_empty()
    }

    /// Returns the memory that an incomplete request uses.
    pub(super) fn unfinished_bytes(&self) -> usize {
        if self.is_incomplete { self.input.len() + self.raw_input.len() } else { 0 }
    }

    /// Decides whether the visitor gets a pong in this round. Returns whether there is something to send.
    ///
    /// This includes an answer that is stalled. The socket reports room only when a large part of its buffer is free,
    /// which on a slow link may take longer than [`WRITE_TIMEOUT`].
    pub(super) fn round(&mut self) -> bool {
        // If the rest of a request does not arrive, the link is dead in that direction, and the visitor must notice.
        let is_receiving = mem::take(&mut self.has_received) && self.is_incomplete;
        if is_receiving || !self.batch.is_empty() {
            self.waited_rounds = self.waited_rounds.saturating_add(1);
            let quiet_rounds = if !is_receiving && self.is_idle() { WAITING_ROUNDS } else { 0 };
            self.is_pong_due = self.waited_rounds > quiet_rounds && self.output.is_empty();
        }
        self.is_pong_due || !self.output.is_empty()
    }

    /// Returns why the connection must be closed, if the visitor has not done anything for too long.
    pub(super) fn overdue(&self, now: Instant) -> Option<&'static str> {
        let is_over = |since: Instant, timeout| now.saturating_duration_since(since) >= timeout;
        if self.stalled_since.is_some_and(|since| is_over(since, WRITE_TIMEOUT)) {
            Some("it does not read its answers")
        } else if self.is_incomplete && is_over(self.last_used, READ_TIMEOUT) {
            Some("it does not finish its request")
        } else if self.is_idle() && is_over(self.last_used, IDLE_MAX) {
            Some("it is idle")
        } else {
            None
        }
    }

    /// Does everything that is possible without blocking. `piece` is a buffer for reading.
    pub(super) fn go_on(
        &mut self,
        service: &dyn Service,
        max_bytes: usize,
        piece: &mut [u8],
    ) -> Result<Next, FrameError> {
        if mem::take(&mut self.is_pong_due) {
            let mut pong = BytesMut::new();
            frame::put(&mut pong, Kind::Pong, &[]);
            self.codec.seal(&pong, &mut self.output)?;
        }
        for _ in 0..BATCHES_PER_TURN {
            let is_answered = self.gather()?;
            if !self.send()? || !is_answered {
                return Ok(Next::Wait);
            }
            let mut reads = 0..READS_PER_TURN;
            while !self.take_batch(service, max_bytes)? {
                if reads.next().is_none() {
                    return Ok(Next::GoOn);
                }
                match self.read(piece)? {
                    Some(0) => return Ok(Next::Close),
                    Some(_) => {}
                    None => return Ok(Next::Wait),
                }
            }
        }
        Ok(Next::GoOn)
    }

    /// Passes on the complete requests that have arrived. Returns whether there were any.
    fn take_batch(&mut self, service: &dyn Service, max_bytes: usize) -> Result<bool, FrameError> {
        let mut taken = 0;
        while self.batch.len() < BATCH_MAX
            // Never keep more than one large answer in memory.
            && !matches!(self.batch.last(), Some(Pending::Large(_)))
            && let Some((kind, request, length)) = frame::first_of(&self.input[taken..], max_bytes)?
        {
            match kind {
                Kind::Request => self.batch.push(service.answer(request)),
                other => return Err(FrameError::Misplaced(other)),
            }
            taken += length;
        }
        self.input.drain(..taken);
        self.is_incomplete = self.batch.is_empty() && !(self.input.is_empty() && self.raw_input.is_empty());
        if self.input.is_empty() {
            self.input.shrink_to(KEPT_BYTES);
        }
        Ok(!self.batch.is_empty())
    }

    /// Reads bytes that have arrived, and returns their number: 0 at the end of the connection, and `None` if there are
    /// none at the moment.
    fn read(&mut self, piece: &mut [u8]) -> io::Result<Option<usize>> {
        while self.is_readable {
            match self.socket.read(piece) {
                Ok(read) => {
                    // If more bytes arrive, there is another event. But there is no second event for the end of the
                    // connection.
                    self.is_readable = read == piece.len() || self.is_ending;
                    (self.has_received, self.last_used) = (true, Instant::now());
                    self.raw_input.extend_from_slice(piece.get(..read).unwrap_or_default());
                    self.codec.open(&mut self.raw_input, &mut self.input)?;
                    return Ok(Some(read));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Writes the answers of the batch to `output` if all of them are ready. Returns whether they are.
    ///
    /// This waits for the last answer first. The others are usually ready before it, so the thread is woken only once
    /// for all of them.
    fn gather(&mut self) -> io::Result<bool> {
        while let Some(last) = self.batch.last_mut() {
            match last.poll(&mut Context::from_waker(&self.waker)) {
                Poll::Ready(answer) => self.answers.push(answer),
                Poll::Pending => return Ok(false),
            }
            self.batch.pop();
        }
        if self.answers.is_empty() {
            return Ok(true);
        }
        let length = self.answers.iter().map(|answer| frame::HEADER_LENGTH + answer.len()).sum();
        let mut frames = BytesMut::with_capacity(length);
        self.answers.drain(..).rev().for_each(|answer| frame::put(&mut frames, Kind::Answer, &answer));
        self.codec.seal(&frames, &mut self.output)?;
        (self.waited_rounds, self.last_used) = (0, Instant::now());
        Ok(true)
    }

    /// Sends as much of `output` as possible without blocking. Returns whether everything was sent.
    fn send(&mut self) -> io::Result<bool> {
        while let Some(rest) = self.output.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match self.socket.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    self.sent += sent;
                    self.stalled_since = None;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.stalled_since.get_or_insert_with(Instant::now);
                    return Ok(false);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.output.shrink_to(KEPT_BYTES);
        self.sent = 0;
        Ok(true)
    }
}

impl Pending {
    /// Polls the answer like a future. After it was ready once, it stays pending.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Bytes> {
        match self {
            Self::Known(answer) => answer.take().map_or(Poll::Pending, Poll::Ready),
            Self::Later(future) | Self::Large(future) | Self::Waits(future) => Pin::new(future).poll(context),
        }
    }
}
