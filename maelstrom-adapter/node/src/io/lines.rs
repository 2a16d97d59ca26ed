//! Splits a byte stream into lines of bounded length.

use std::io::{self, Read};

/// The read buffer size. For comparison, a Linux pipe holds 64 KiB.
const CHUNK_BYTES: usize = 256 << 10;

/// Splits a stream into lines.
///
/// Lines that exceed the length limit are counted and skipped without being buffered in full.
pub(crate) struct LineReader<R> {
    source: R,
    /// `buffer[..filled]` holds unprocessed input. It starts at a line boundary, unless a line is being
    /// skipped.
    buffer: Vec<u8>,
    filled: usize,
    line_bytes_max: usize,
    is_skipping: bool,
    skipped: u64,
}

impl<R: Read> LineReader<R> {
    pub(crate) fn new(source: R, line_bytes_max: usize) -> Self {
        let buffer = vec![0; CHUNK_BYTES];
        Self { source, buffer, filled: 0, line_bytes_max, is_skipping: false, skipped: 0 }
    }

    /// Blocks until more input arrives, and calls `on_line` for every complete line, without the newline.
    /// Returns `false` at EOF.
    ///
    /// Trailing input without a newline counts as a line.
    ///
    /// # Errors
    /// Returns any read error other than `Interrupted`.
    pub(crate) fn read_lines(&mut self, mut on_line: impl FnMut(&[u8])) -> io::Result<bool> {
        let count = loop {
            match self.source.read(&mut self.buffer[self.filled..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        if count == 0 {
            if self.filled > 0 && !self.is_skipping {
                on_line(&self.buffer[..self.filled]);
            }
            self.filled = 0;
            return Ok(false);
        }
        let searched = self.filled;
        self.filled += count;
        let rest = self.split(searched, on_line);
        self.keep_from(rest);
        Ok(true)
    }

    /// Returns the number of oversized lines skipped so far.
    pub(crate) fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Calls `on_line` for each complete line, and returns the offset of the remaining partial line. The
    /// first `searched` bytes must not contain a newline.
    fn split(&mut self, searched: usize, mut on_line: impl FnMut(&[u8])) -> usize {
        let mut start = 0;
        let mut from = searched;
        while let Some(offset) = position_of_newline(&self.buffer[from..self.filled]) {
            let end = from + offset;
            if self.is_skipping {
                self.is_skipping = false;
            } else {
                on_line(&self.buffer[start..end]);
            }
            start = end + 1;
            from = start;
        }
        start
    }

    /// Moves the incomplete line to the front, and makes room for more input.
    fn keep_from(&mut self, start: usize) {
        self.buffer.copy_within(start..self.filled, 0);
        self.filled -= start;
        if self.filled > self.line_bytes_max && !self.is_skipping {
            self.is_skipping = true;
            self.skipped += 1;
        }
        if self.is_skipping {
            self.filled = 0;
        }
        if self.filled == 0 && self.buffer.len() > CHUNK_BYTES {
            // Release the extra memory allocated for a long line.
            self.buffer = vec![0; CHUNK_BYTES];
        } else if self.buffer.len() - self.filled < CHUNK_BYTES / 4 {
            self.buffer.resize(self.buffer.len() * 2, 0);
        }
    }
}

fn position_of_newline(bytes: &[u8]) -> Option<usize> {
    // Search in blocks so that the compiler can vectorize the loop.
    const BLOCK: usize = 64;
    let is_newline = |byte: &u8| *byte == b'\n';
    let blocks = bytes.chunks(BLOCK).enumerate();
    let has_newline = |block: &[u8]| block.iter().fold(false, |found, byte| found | is_newline(byte));
    let (number, block) = blocks.into_iter().find(|(_, block)| has_newline(block))?;
    Some(number * BLOCK + block.iter().position(is_newline)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A reader that returns its bytes in chunks, cycling through the given lengths.
    struct Pieces {
        bytes: Vec<u8>,
        position: usize,
        lengths: Vec<usize>,
        turn: usize,
    }

    impl Read for Pieces {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let wanted = self.lengths[self.turn % self.lengths.len()];
            self.turn += 1;
            let count = wanted.min(buffer.len()).min(self.bytes.len() - self.position);
            buffer[..count].copy_from_slice(&self.bytes[self.position..self.position + count]);
            self.position += count;
            Ok(count)
        }
    }

    fn lines_of(bytes: &[u8], lengths: &[usize], bound: usize) -> (Vec<Vec<u8>>, u64) {
        let source = Pieces { bytes: bytes.to_vec(), position: 0, lengths: lengths.to_vec(), turn: 0 };
        let mut reader = LineReader::new(source, bound);
        let mut lines = Vec::new();
        while reader.read_lines(|line| lines.push(line.to_vec())).unwrap() {}
        (lines, reader.skipped())
    }

    proptest! {
        #[test]
        fn lines_are_reassembled_from_arbitrary_chunks(
            lines in prop::collection::vec("[a-z]{0,100}", 0..30),
            lengths in prop::collection::vec(1_usize..300, 1..10),
        ) {
            let bytes: Vec<u8> = lines.iter().flat_map(|line| format!("{line}\n").into_bytes()).collect();
            let (found, skipped) = lines_of(&bytes, &lengths, 1000);
            let expected: Vec<_> = lines.iter().map(|line| line.clone().into_bytes()).collect();
            prop_assert_eq!(found, expected);
            prop_assert_eq!(skipped, 0);
        }
    }

    #[test]
    fn last_line_needs_no_newline() {
        assert_eq!(lines_of(b"a\nb", &[1], 10).0, [b"a", b"b"]);
    }

    #[test]
    fn oversized_line_is_skipped() {
        let mut bytes = b"before\n".to_vec();
        bytes.extend(std::iter::repeat_n(b'x', 3 * CHUNK_BYTES));
        bytes.extend(b"\nafter\n");
        let (lines, skipped) = lines_of(&bytes, &[10_000], CHUNK_BYTES);
        assert_eq!(lines, [b"before".to_vec(), b"after".to_vec()]);
        assert_eq!(skipped, 1);
    }

    #[test]
    fn buffer_shrinks_after_long_line() {
        let long = vec![b'x'; 10 * CHUNK_BYTES];
        let bytes = [&long[..], b"\n"].concat();
        let source = Pieces { bytes, position: 0, lengths: vec![usize::MAX], turn: 0 };
        let mut reader = LineReader::new(source, 16 * CHUNK_BYTES);
        let mut found = 0;
        while reader.read_lines(|line| found += usize::from(line == long)).unwrap() {}
        assert_eq!(found, 1);
        assert_eq!(reader.buffer.len(), CHUNK_BYTES);
    }
}
