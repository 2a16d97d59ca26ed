//! A pipe between two threads. Data is streamed in chunks, so it is never all in memory at once.

use std::io::{self, Cursor, Read, Write};

use crate::channel::{Receiver, Sender, bounded};

/// The write end of a pipe. Dropping it signals EOF to the reader, and [`fail`](Self::fail) delivers an error
/// instead.
pub struct PipeWriter(Sender<io::Result<Vec<u8>>>);

/// The read end of a pipe. Writes fail once it is dropped.
pub struct PipeReader {
    pieces: Receiver<io::Result<Vec<u8>>>,
    piece: Cursor<Vec<u8>>,
}

/// Creates a pipe that buffers at most one chunk.
pub fn pipe() -> (PipeWriter, PipeReader) {
    let (sender, pieces) = bounded(1);
    (PipeWriter(sender), PipeReader { pieces, piece: Cursor::default() })
}

impl PipeWriter {
    /// Closes the pipe and delivers `error` to the reader.
    pub fn fail(self, error: io::Error) {
        // Sending fails only if the reader was dropped, in which case the error no longer matters.
        let _heard = self.0.send(Err(error));
    }
}

impl Write for PipeWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(Ok(bytes.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.piece.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let Ok(piece) = self.pieces.recv() else { return Ok(0) };
            self.piece = Cursor::new(piece?);
        }
    }
}
