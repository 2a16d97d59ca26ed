//! Streaming downloads for data too large for one message: backups and state copies.
//!
//! A download is one request with many responses. A thread writes the data, and the connection takes the next
//! chunk only after sending the previous one. This provides backpressure, and closing the connection cancels
//! the download.

use std::{
    io::{self, Write},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use super::requests::NextStep;
use crate::{
    env::{
        channel::{Receiver, Sender, bounded},
        thread,
    },
    node::RejectionReason,
    protocol::Response,
    task::BoxFuture,
    util::oneshot,
};

/// The maximum number of concurrent downloads per server. Each may keep a point-in-time copy of an entire
/// state in memory.
const DOWNLOADS_MAX: usize = 16;

/// The maximum chunk size, unless the message size limit is lower.
const CHUNK_BYTES: usize = 256 << 10;

/// Counts a server's active downloads: each download thread holds a clone of the `Arc`.
#[derive(Default)]
pub(super) struct Downloads(Arc<()>);

/// Splits a download into chunks. A flush sends the current chunk early.
struct ChunkWriter {
    chunk: Vec<u8>,
    max_bytes: usize,
    /// Receives a sender from the connection whenever the connection has room for another response.
    wanted: Receiver<oneshot::Sender<Response>>,
}

impl Downloads {
    /// Starts a download with chunks of at most `max_bytes`. `write` produces the data on a dedicated thread.
    /// If it fails or panics, the client receives the error.
    pub(super) fn begin(
        &self,
        max_bytes: usize,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> NextStep {
        let running = Arc::clone(&self.0);
        let (wants, wanted) = bounded(1);
        if Arc::strong_count(&running) > DOWNLOADS_MAX + 1 {
            return NextStep::Ready(Response::rejected(RejectionReason::Busy));
        }
        let run = move || {
            let mut output = ChunkWriter { chunk: Vec::new(), max_bytes: max_bytes.min(CHUNK_BYTES), wanted };
            let panicked = "the server panicked while writing the data; see its stderr for details";
            let written = catch_unwind(AssertUnwindSafe(|| write(&mut output).and_then(|()| output.flush())));
            let written = written.unwrap_or_else(|_| Err(io::Error::other(panicked)));
            let _closed = output
                .send(written.map_or_else(|error| Response::Failed(error.to_string()), |()| Response::Done));
            drop(running);
        };
        match thread::spawn("quorate-download", run) {
            Ok(_) => NextStep::Waiting(next_response(wants)),
            Err(error) => {
                NextStep::Ready(Response::Failed(format!("the server cannot start a thread: {error}")))
            }
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "every other response ends the download")]
fn next_response(wants: Sender<oneshot::Sender<Response>>) -> BoxFuture<NextStep> {
    Box::pin(async move {
        let (sender, response) = oneshot::channel();
        // If the thread has exited, this drops the sender, which ends the download.
        drop(wants.try_send(sender));
        match response.await.unwrap_or(Response::Unknown) {
            chunk @ Response::Chunk(_) => NextStep::Chunk(chunk, next_response(wants)),
            end => NextStep::Ready(end),
        }
    })
}

impl ChunkWriter {
    /// Waits until the connection has room, and passes the response to it.
    fn send(&self, response: Response) -> io::Result<()> {
        let sender =
            self.wanted.recv().map_err(|_| io::Error::other("the receiver canceled the download"))?;
        sender.send(response);
        Ok(())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == self.max_bytes {
            self.flush()?;
        }
        let taken = bytes.len().min(self.max_bytes - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = mem::take(&mut self.chunk);
        self.send(Response::Chunk(chunk.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::task::block_on;

    fn responses(mut step: NextStep) -> Vec<Response> {
        let mut responses = Vec::new();
        loop {
            step = match step {
                NextStep::Ready(end) => return [responses, vec![end]].concat(),
                NextStep::Chunk(chunk, next) => {
                    responses.push(chunk);
                    block_on(next)
                }
                NextStep::Waiting(next) => block_on(next),
                NextStep::Queued(..) => panic!("downloads must not be queued in a lane"),
            };
        }
    }

    #[test]
    fn download_is_chunked_and_reports_panic_as_error() {
        let chunk = |bytes: &'static str| Response::Chunk(bytes.into());
        let whole = Downloads::default().begin(2, |output| output.write_all(b"abc"));
        assert_eq!(responses(whole), [chunk("ab"), chunk("c"), Response::Done]);
        let broken =
            Downloads::default().begin(2, |output| output.write_all(b"abc").map(|()| panic!("no state")));
        assert!(
            matches!(&responses(broken)[..], [_, Response::Failed(reason)] if reason.contains("panicked"))
        );
    }

    #[test]
    fn downloads_are_limited_and_end_with_their_connections() {
        let (downloads, (ends, ended)) = (Downloads::default(), mpsc::channel());
        let begin = || {
            let ends = ends.clone();
            downloads.begin(1, move |output| output.write_all(b"abc").inspect_err(|_| ends.send(()).unwrap()))
        };
        let waiting = [(); DOWNLOADS_MAX].map(|()| begin());
        assert_eq!(responses(begin()), [Response::rejected(RejectionReason::Busy)]);
        drop((waiting, ends));
        assert_eq!(ended.iter().count(), DOWNLOADS_MAX);
    }
}
