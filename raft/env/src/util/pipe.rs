//! A pipe between two threads. The bytes are passed on in pieces, so that they are never all in memory at
//! once.

use std::io::{self, Cursor, Read, Write};

use crate::channel::{Receiver, Sender, bounded};

/// The writing end of a pipe. If it is dropped, the reader reaches the end of the data. If it
/// [fails](Self::fail), the reader gets the error.
pub struct PipeWriter(Sender<io::Result<Vec<u8>>>);

/// The reading end of a pipe. When it is dropped, writing fails.
pub struct PipeReader {
    pieces: Receiver<io::Result<Vec<u8>>>,
    piece: Cursor<Vec<u8>>,
}

/// Creates a pipe that buffers one piece at most.
pub fn pipe() -> (PipeWriter, PipeReader) {
    let (sender, pieces) = bounded(1);
    (PipeWriter(sender), PipeReader { pieces, piece: Cursor::default() })
}

impl PipeWriter {
    /// Ends the data with an error, which the reader gets.
    pub fn fail(self, error: io::Error) {
        // If the reader is gone, there is nobody to tell.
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
