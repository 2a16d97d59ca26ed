//! Passes a download in pieces from the thread that writes it to the requests of its visitor.
//!
//! The visitor controls the speed: the thread writes the next piece only when the visitor has asked for it, so neither
//! side holds more than one piece in memory. Each piece is kept until the visitor asks for the next one, because the
//! answer may be lost.
//!
//! `tests/exploration/threads/` tries every order in which threads can execute this.

use std::{
    io::{self, Write},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use crate::{
    env::{
        Instant,
        sync::{Condvar, Mutex, MutexGuard},
    },
    runtime::{Completion, Outcome, Ticket},
};

/// A download is cancelled if its visitor sends no request for this time.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The error that a visitor gets after that, and when the server stops.
pub(crate) const CANCELLED: &str =
    "the server has cancelled the download, or was restarted: start the download again";

/// One download. The thread that writes it shares this with the requests of its visitor.
pub(crate) struct Download {
    state: Mutex<State>,
    /// Notified when the visitor has asked for the next piece, and when the download is cancelled.
    asked: Condvar,
}

struct State {
    /// The number of the piece that the visitor has last asked for. The first piece has the number 1.
    wanted: u64,
    /// That piece, as soon as it is written. An error ends the download.
    piece: Option<Result<Piece, String>>,
    /// Completed when the piece is written.
    waiting: Option<Completion<()>>,
    /// When the visitor last sent a request. `None` if the download was cancelled.
    asked_at: Option<Instant>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    pub(crate) bytes: Bytes,
    pub(crate) is_last: bool,
}

impl Download {
    pub(crate) fn new() -> Arc<Self> {
        let state = State { wanted: 0, piece: None, waiting: None, asked_at: Some(Instant::now()) };
        Arc::new(Self { state: Mutex::new(state), asked: Condvar::new() })
    }

    /// Has `write` produce the data, and passes them to the visitor in pieces of at most `max_bytes`. If `write` fails
    /// or panics, the visitor gets the error.
    pub(crate) fn write(
        self: Arc<Self>,
        max_bytes: usize,
        write: impl FnOnce(&mut dyn Write) -> Result<(), String>,
    ) {
        let mut pieces = Pieces { download: self, piece: Vec::new(), max_bytes };
        let written = catch_unwind(AssertUnwindSafe(|| write(&mut pieces))).unwrap_or_else(|_| {
            Err("the server has panicked while it wrote the data: its standard error says where".to_owned())
        });
        let end = written.map(|()| Piece { bytes: mem::take(&mut pieces.piece).into(), is_last: true });
        // This fails if the visitor has gone, which needs no handling.
        let _gone = pieces.give(end);
    }

    /// Cancels the download. The thread that writes it ends, and the visitor gets an error.
    pub(crate) fn cancel(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.asked_at = None;
            state.piece = Some(Err(CANCELLED.to_owned()));
            state.waiting.take()
        };
        self.asked.notify_one();
        // Drop this after the lock is released, because it wakes the visitor's request.
        drop(waiting);
    }

    /// Notes that the visitor asks for this piece. If the piece is not written yet, returns a ticket that is filled when
    /// it is.
    pub(crate) fn ask(&self, piece: u64) -> Option<Ticket<()>> {
        let mut state = self.state.lock();
        state.asked_at = state.asked_at.and(Some(Instant::now()));
        // After an error, no further piece is written.
        let may_go_on = match &state.piece {
            Some(written) => written.is_ok(),
            None => state.wanted == 0,
        };
        if may_go_on && piece == state.wanted + 1 {
            (state.wanted, state.piece) = (piece, None);
            self.asked.notify_one();
        }
        if state.piece.is_some() {
            return None;
        }
        let (completion, ticket) = Completion::ticket();
        let earlier = state.waiting.replace(completion);
        drop(state);
        // Drop this after the lock is released, because it wakes an earlier request for the same piece.
        drop(earlier);
        Some(ticket)
    }

    /// Returns this piece, or `None` if it is not written yet.
    pub(crate) fn piece(&self, piece: u64) -> Result<Option<Piece>, String> {
        let state = self.state.lock();
        match &state.piece {
            Some(Err(reason)) => Err(reason.clone()),
            Some(Ok(written)) if piece == state.wanted => Ok(Some(written.clone())),
            None if piece == state.wanted => Ok(None),
            Some(Ok(_)) | None => Err("the pieces of a download come in their order".to_owned()),
        }
    }

    /// Returns whether the visitor has received all pieces. This is the case if it asks for the one after the last.
    pub(crate) fn is_complete(&self, piece: u64) -> bool {
        let state = self.state.lock();
        piece == state.wanted + 1 && matches!(&state.piece, Some(Ok(written)) if written.is_last)
    }

    /// Lets so much time pass that the visitor is assumed to have gone.
    #[cfg(test)]
    pub(crate) fn expire(&self) {
        self.state.lock().asked_at = Instant::now().checked_sub(IDLE_MAX);
        self.asked.notify_one();
    }

    /// Returns whether the visitor has gone.
    pub(crate) fn is_over(&self) -> bool {
        self.state.lock().is_over()
    }
}

impl State {
    fn is_over(&self) -> bool {
        self.asked_at.is_none_or(|asked| asked.elapsed() >= IDLE_MAX)
    }
}

/// Divides the written data into pieces, and passes them to the visitor.
struct Pieces {
    download: Arc<Download>,
    piece: Vec<u8>,
    max_bytes: usize,
}

impl Pieces {
    /// Waits until the visitor has asked for the next piece, and passes this one to it.
    fn give(&self, piece: Result<Piece, String>) -> io::Result<()> {
        let mut state = self.wait()?;
        state.piece = Some(piece);
        let waiting = state.waiting.take();
        drop(state);
        waiting.into_iter().for_each(|waiting| waiting.complete(Outcome::Applied(())));
        Ok(())
    }

    fn wait(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.download.state.lock();
        while state.wanted == 0 || state.piece.is_some() {
            if state.is_over() {
                drop(state);
                // The visitor may come back later, and must not wait for this thread then.
                self.download.cancel();
                return Err(io::Error::other("the other side has stopped fetching the download"));
            }
            self.download.asked.wait_for(&mut state, IDLE_MAX);
        }
        Ok(state)
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = self.max_bytes - self.piece.len();
        let taken = bytes.len().min(room);
        self.piece.extend_from_slice(&bytes[..taken]);
        if taken == room {
            let bytes = mem::take(&mut self.piece).into();
            self.give(Ok(Piece { bytes, is_last: false }))?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
