//! Stores the epoch of an [imported](crate::Export::import) cluster in a header before the data of each snapshot.
//!
//! Only a snapshot can hold it: nothing else survives compaction in every storage and reaches every new member. The
//! state machine never sees the header, and a cluster that was not imported omits it, so that releases without
//! the header can read its snapshots. `docs/disk-format.md` specifies the format.

use std::io::{self, Read, Write};

use bytes::Buf as _;

use crate::consensus::{SnapshotData, SnapshotSource, WriteSnapshotFn};

const MAGIC: &[u8] = b"quorate: a header precedes the state in this snapshot\0\xff";
const VERSION: u8 = 1;
/// The magic bytes, the version and the epoch.
const HEADER_BYTES: usize = MAGIC.len() + 1 + 8;

/// Returns a function that calls `write`, and puts a header before its output if one is needed.
pub(crate) fn prepend(epoch: u64, write: WriteSnapshotFn) -> WriteSnapshotFn {
    Box::new(move |output| {
        let mut output = HeaderWriter { output, epoch, start: Some(Vec::new()) };
        write(&mut output)?;
        output.write_start()
    })
}

/// Holds back the start of the state, which decides whether it needs a header.
struct HeaderWriter<'a> {
    output: &'a mut dyn Write,
    epoch: u64,
    /// `None` once it has been written.
    start: Option<Vec<u8>>,
}

impl HeaderWriter<'_> {
    fn write_start(&mut self) -> io::Result<()> {
        let Some(start) = self.start.take() else { return Ok(()) };
        // Clients may control the bytes of a state. One that looks like a header needs a real header before it.
        if self.epoch > 0 || start == MAGIC {
            self.output.write_all(&[MAGIC, &[VERSION], &self.epoch.to_be_bytes()].concat())?;
        }
        self.output.write_all(&start)
    }
}

impl Write for HeaderWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(start) = &mut self.start else { return self.output.write(bytes) };
        let taken = bytes.len().min(MAGIC.len() - start.len());
        start.extend_from_slice(&bytes[..taken]);
        if start.len() == MAGIC.len() {
            self.write_start()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Removes the header from `data`, and returns its epoch. Returns `None` if there is no header.
pub(crate) fn take(data: &mut SnapshotData) -> io::Result<Option<u64>> {
    if data.size() < HEADER_BYTES as u64 {
        return Ok(None);
    }
    let mut header = [0; HEADER_BYTES];
    data.open()?.read_exact(&mut header)?;
    let Some(mut fields) = header.strip_prefix(MAGIC) else { return Ok(None) };
    let version = fields.get_u8();
    if version != VERSION {
        let message = format!("the snapshot header has the unknown version {version}; run a later release");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    *data = SnapshotData::from_source(AfterHeader(data.clone()));
    Ok(Some(fields.get_u64()))
}

/// The data that follows a header.
struct AfterHeader(SnapshotData);

impl SnapshotSource for AfterHeader {
    fn size(&self) -> u64 {
        self.0.size() - HEADER_BYTES as u64
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let mut reader = self.0.open()?;
        reader.read_exact(&mut [0; HEADER_BYTES])?;
        Ok(reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &[u8] =
        b"quorate: a header precedes the state in this snapshot\0\xff\x01\0\0\0\0\0\0\x01\x02state";

    #[test]
    fn header_has_the_documented_byte_layout() {
        let mut bytes = Vec::new();
        prepend(0x0102, Box::new(|output| output.write_all(b"state")))(&mut bytes).unwrap();
        assert_eq!(bytes, VERSION_1, "changing the format requires a new version");

        let mut data = SnapshotData::from(VERSION_1.to_vec());
        assert_eq!(take(&mut data).unwrap(), Some(0x0102));
        assert_eq!(data.size(), 5);
        assert_eq!(data.to_bytes().unwrap(), "state");
    }

    #[test]
    fn data_without_a_header_is_unchanged() {
        for bytes in [&[], &VERSION_1[..HEADER_BYTES - 1], &VERSION_1[1..]] {
            let mut data = SnapshotData::from(bytes.to_vec());
            assert_eq!(take(&mut data).unwrap(), None);
            assert_eq!(data.to_bytes().unwrap(), bytes);
        }
    }

    #[test]
    fn any_state_round_trips_with_any_epoch() {
        for epoch in [0, 7] {
            for length in 0..=VERSION_1.len() {
                let state = &VERSION_1[..length];
                let write: WriteSnapshotFn =
                    Box::new(|output| state.chunks(7).try_for_each(|it| output.write_all(it)));
                let mut bytes = Vec::new();
                prepend(epoch, write)(&mut bytes).unwrap();
                let mut data = SnapshotData::from(bytes);
                assert_eq!(take(&mut data).unwrap().unwrap_or_default(), epoch);
                assert_eq!(data.to_bytes().unwrap(), state);
            }
        }
    }

    #[test]
    fn later_version_is_rejected() {
        let mut bytes = VERSION_1.to_vec();
        bytes[MAGIC.len()] = 2;
        assert!(take(&mut bytes.into()).unwrap_err().to_string().contains("version 2"));
    }
}
