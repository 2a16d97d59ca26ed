//! A copy of the state that is sent to a follower, and never written to this node's disk.

use std::{
    io::{self, BufWriter, Read, Write},
    sync::Arc,
};

use crate::{
    consensus::{SnapshotData, SnapshotSource, WriteSnapshotFn},
    env::{sync::Mutex, thread},
    util::pipe::pipe,
};

/// The maximum size of a copy that is kept in memory.
const IN_MEMORY_MAX: usize = 1 << 20;
/// Size of the chunks passed to the thread that sends the copy.
const PIECE_BYTES: usize = 256 << 10;

/// Returns the output of `write` as snapshot data, without storing it. `write` is called again each time the
/// data is read.
pub(crate) fn streamed(write: WriteSnapshotFn) -> io::Result<SnapshotData> {
    let mut measured = Measured { bytes: 0, kept: Some(Vec::new()) };
    write(&mut measured)?;
    Ok(match measured.kept {
        Some(bytes) => bytes.into(),
        None => {
            SnapshotData::from_source(Streamed { size: measured.bytes, write: Arc::new(Mutex::new(write)) })
        }
    })
}

/// Counts the written bytes, and keeps them as long as they fit into memory.
struct Measured {
    bytes: u64,
    kept: Option<Vec<u8>>,
}

impl Write for Measured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if self.bytes > IN_MEMORY_MAX as u64 {
            self.kept = None;
        }
        if let Some(kept) = &mut self.kept {
            kept.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Snapshot data that is generated as it is read.
struct Streamed {
    size: u64,
    /// Only one reader at a time can run the write function.
    write: Arc<Mutex<WriteSnapshotFn>>,
}

impl SnapshotSource for Streamed {
    fn size(&self) -> u64 {
        self.size
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let (writer, reader) = pipe();
        let write = Arc::clone(&self.write);
        let run = move || {
            let mut output = BufWriter::with_capacity(PIECE_BYTES, writer);
            let written = write.lock()(&mut output).and_then(|()| output.flush());
            if let Err(error) = written {
                let (pipe, _unwritten) = output.into_parts();
                pipe.fail(error);
            }
        };
        // The thread exits when everything is written or the reader is dropped.
        thread::spawn("quorate-copy", run)?;
        Ok(Box::new(reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(count: u32) -> WriteSnapshotFn {
        Box::new(move |output| (0..count).try_for_each(|number| output.write_all(&number.to_le_bytes())))
    }

    #[test]
    fn streamed_snapshot_can_be_reopened_after_a_partial_read() {
        for count in [3, 1_000_000] {
            let data = streamed(numbers(count)).unwrap();
            assert_eq!(data.size(), 4 * u64::from(count));
            let mut broken_off = data.open().unwrap();
            broken_off.read_exact(&mut [0; 4]).unwrap();
            // The first reader has locked the writer. The second one gets it when the first is dropped.
            let mut again = data.open().unwrap();
            drop(broken_off);
            assert_eq!(io::copy(&mut again, &mut io::sink()).unwrap(), data.size());
        }
    }
}
