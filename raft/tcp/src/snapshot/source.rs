//! Reads snapshot data for sending.

use std::io::{self, Read};

use super::prefix::Prefix;
use crate::consensus::SnapshotData;

/// A single-pass, sequential reader of snapshot data.
pub(crate) struct Source {
    reader: Box<dyn Read + Send>,
    size: u64,
    read: Prefix,
}

impl Source {
    pub(crate) fn open(data: &SnapshotData) -> io::Result<Self> {
        Ok(Self { reader: data.open()?, size: data.size(), read: Prefix::default() })
    }

    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the number of bytes that were read.
    pub(crate) const fn position(&self) -> u64 {
        self.read.bytes
    }

    /// Returns the number of bytes that are left.
    pub(crate) const fn left(&self) -> u64 {
        self.size - self.position()
    }

    /// Fills `buffer`, which must not be larger than the rest of the data.
    ///
    /// # Errors
    /// Returns an error if the data cannot be read or does not have the declared size.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.reader.read_exact(buffer)?;
        self.read.push(buffer);
        // Some sources report corruption only at EOF, so read to EOF before sending the last chunk.
        if self.left() == 0 && self.reader.read(&mut [0])? > 0 {
            return Err(io::Error::other("the data is longer than its declared size"));
        }
        Ok(())
    }

    /// Returns the size and the checksum of the data that was read.
    pub(crate) fn prefix(&self) -> Prefix {
        self.read
    }
}
