//! Passes a download in chunks from the thread that writes it to the requests of its client.
//!
//! The client controls the speed: the thread writes the next chunk only when the client has asked for it, so neither
//! side holds more than one chunk in memory. Each chunk is kept until the client asks for the next one, because the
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

/// A download is cancelled if its client sends no request for this time.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The error that a client gets after that, and when the server stops.
pub(crate) const CANCELLED: &str =
    "the server has cancelled the download, or was restarted: start the download again";

/// One download. The thread that writes it shares this with the requests of its client.
pub(crate) struct Download {
    state: Mutex<DownloadState>,
    /// Notified when the client has asked for the next chunk, and when the download is cancelled.
    asked: Condvar,
}

struct DownloadState {
    /// The number of the chunk that the client has last asked for. The first chunk has the number 1.
    wanted: u64,
    /// That chunk, as soon as it is written. An error ends the download.
    chunk: Option<Result<Chunk, String>>,
    /// Completed when the chunk is written.
    waiting: Option<Completion<()>>,
    /// When the client last sent a request. `None` if the download was cancelled.
    asked_at: Option<Instant>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    pub(crate) is_last: bool,
}

impl Download {
    pub(crate) fn new() -> Arc<Self> {
        let state = DownloadState { wanted: 0, chunk: None, waiting: None, asked_at: Some(Instant::now()) };
        Arc::new(Self { state: Mutex::new(state), asked: Condvar::new() })
    }

    /// Has `write` produce the data, and passes them to the client in chunks of at most `max_bytes`. If `write` fails
    /// or panics, the client gets the error.
    pub(crate) fn write(
        self: Arc<Self>,
        max_bytes: usize,
        write: impl FnOnce(&mut dyn Write) -> Result<(), String>,
    ) {
        let mut chunks = Chunks { download: self, chunk: Vec::new(), max_bytes };
        let written = catch_unwind(AssertUnwindSafe(|| write(&mut chunks))).unwrap_or_else(|_| {
            Err("the server has panicked while it wrote the data: its standard error says where".to_owned())
        });
        let end = written.map(|()| Chunk { bytes: mem::take(&mut chunks.chunk).into(), is_last: true });
        // This fails if the client has gone, which needs no handling.
        let _gone = chunks.give(end);
    }

    /// Cancels the download. The thread that writes it ends, and the client gets an error.
    pub(crate) fn cancel(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.asked_at = None;
            state.chunk = Some(Err(CANCELLED.to_owned()));
            state.waiting.take()
        };
        self.asked.notify_one();
        // Drop this after the lock is released, because it wakes the client's request.
        drop(waiting);
    }

    /// Notes that the client asks for this chunk. If the chunk is not written yet, returns a ticket that is filled when
    /// it is.
    pub(crate) fn ask(&self, chunk: u64) -> Option<Ticket<()>> {
        let mut state = self.state.lock();
        state.asked_at = state.asked_at.and(Some(Instant::now()));
        // After an error, no further chunk is written.
        let may_go_on = match &state.chunk {
            Some(written) => written.is_ok(),
            None => state.wanted == 0,
        };
        if may_go_on && chunk == state.wanted + 1 {
            (state.wanted, state.chunk) = (chunk, None);
            self.asked.notify_one();
        }
        if state.chunk.is_some() {
            return None;
        }
        let (completion, ticket) = Completion::ticket();
        let earlier = state.waiting.replace(completion);
        drop(state);
        // Drop this after the lock is released, because it wakes an earlier request for the same chunk.
        drop(earlier);
        Some(ticket)
    }

    /// Returns this chunk, or `None` if it is not written yet.
    pub(crate) fn chunk(&self, chunk: u64) -> Result<Option<Chunk>, String> {
        let state = self.state.lock();
        match &state.chunk {
            Some(Err(reason)) => Err(reason.clone()),
            Some(Ok(written)) if chunk == state.wanted => Ok(Some(written.clone())),
            None if chunk == state.wanted => Ok(None),
            Some(Ok(_)) | None => Err("the chunks of a download come in their order".to_owned()),
        }
    }

    /// Lets so much time pass that the client is assumed to have gone.
    #[cfg(test)]
    pub(crate) fn expire(&self) {
        self.state.lock().asked_at = Instant::now().checked_sub(IDLE_MAX);
        self.asked.notify_one();
    }

    /// Returns whether the client has gone.
    pub(crate) fn is_over(&self) -> bool {
        self.state.lock().is_over()
    }
}

impl DownloadState {
    fn is_over(&self) -> bool {
        self.asked_at.is_none_or(|asked| asked.elapsed() >= IDLE_MAX)
    }
}

/// Divides the written data into chunks, and passes them to the client.
struct Chunks {
    download: Arc<Download>,
    chunk: Vec<u8>,
    max_bytes: usize,
}

impl Chunks {
    /// Waits until the client has asked for the next chunk, and passes this one to it.
    fn give(&self, chunk: Result<Chunk, String>) -> io::Result<()> {
        let mut state = self.wait()?;
        state.chunk = Some(chunk);
        let waiting = state.waiting.take();
        drop(state);
        waiting.into_iter().for_each(|waiting| waiting.complete(Outcome::Applied(())));
        Ok(())
    }

    fn wait(&self) -> io::Result<MutexGuard<'_, DownloadState>> {
        let mut state = self.download.state.lock();
        while state.wanted == 0 || state.chunk.is_some() {
            if state.is_over() {
                drop(state);
                // The client may come back later, and must not wait for this thread then.
                self.download.cancel();
                return Err(io::Error::other("the other side has stopped fetching the download"));
            }
            self.download.asked.wait_for(&mut state, IDLE_MAX);
        }
        Ok(state)
    }
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = self.max_bytes - self.chunk.len();
        let taken = bytes.len().min(room);
        self.chunk.extend_from_slice(&bytes[..taken]);
        if taken == room {
            let bytes = mem::take(&mut self.chunk).into();
            self.give(Ok(Chunk { bytes, is_last: false }))?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
