//! A stream of records. A reader notices if any record was changed, left out or reordered.
//!
//! The checksum of each record starts from that of the one before. [backup-format.md](../../../docs/backup-format.md)
//! specifies the format.

use std::io::{self, Read, Write};

use crate::storage::checksum;

const MAGIC: &[u8; 8] = b"QUORBACK";
const VERSION: u32 = 1;

/// The size of the magic bytes and the version.
pub(super) const PREFIX_BYTES: usize = 12;
/// The size of the kind, the length and the checksum.
pub(super) const HEADER_BYTES: usize = 12;

/// The maximum size of a piece of a group's state.
pub(super) const PIECE_BYTES: usize = 1 << 20;
/// The maximum size of a record. The addresses of all servers, and the members of a group, must fit into one record.
const RECORD_BYTES_MAX: u32 = 1 << 24;

/// The kind of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub(crate) enum Kind {
    /// The cluster of the backup, as a [`ClusterSummary`](super::ClusterSummary).
    Cluster = 1,
    /// The beginning of a group's state, with its [`GroupSummary`](super::GroupSummary).
    Group = 2,
    /// A piece of the state.
    State = 3,
    /// The state of the group is complete.
    Complete = 4,
    /// The state of the group is missing, and its pieces must be ignored. The content is the reason, as text.
    Missing = 5,
    /// The backup is complete. No record follows.
    End = 6,
}

impl Kind {
    const ALL: [Self; 6] =
        [Self::Cluster, Self::Group, Self::State, Self::Complete, Self::Missing, Self::End];
}

/// Records that are written to a stream, or read from one.
pub(crate) struct Records<T> {
    stream: T,
    /// The checksum of the last record.
    chain: u32,
}

/// Why the next record could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("this is not a backup file")]
    NoBackup,
    #[error("format {0} is not known here: use a later version of this program")]
    Version(u32),
    #[error("{0}")]
    Damaged(&'static str),
}

impl<W: Write> Records<W> {
    /// Starts a new stream.
    pub(crate) fn begin(mut stream: W) -> io::Result<Self> {
        let mut prefix = MAGIC.to_vec();
        prefix.extend_from_slice(&VERSION.to_le_bytes());
        stream.write_all(&prefix)?;
        Ok(Self { stream, chain: checksum(0, &prefix) })
    }

    pub(crate) fn put(&mut self, kind: Kind, content: &[u8]) -> io::Result<()> {
        let length = u32::try_from(content.len()).ok().filter(|length| *length <= RECORD_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("a record of the backup is too large"))?;
        let mut header = (kind as u32).to_le_bytes().to_vec();
        header.extend_from_slice(&length.to_le_bytes());
        self.chain = checksum(checksum(self.chain, &header), content);
        header.extend_from_slice(&self.chain.to_le_bytes());
        self.stream.write_all(&header)?;
        self.stream.write_all(content)
    }

    /// Flushes the stream. Called after the last record.
    pub(crate) fn flush(mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl<R: Read> Records<R> {
    /// Opens a stream that was written from [its beginning](Self::begin).
    pub(crate) fn open(mut stream: R) -> Result<Self, RecordError> {
        let mut prefix = [0; PREFIX_BYTES];
        stream.read_exact(&mut prefix).map_err(|error| {
            if error.kind() == io::ErrorKind::UnexpectedEof { RecordError::NoBackup } else { error.into() }
        })?;
        let version = prefix.strip_prefix(MAGIC).and_then(|version| version.try_into().ok());
        match version.map(u32::from_le_bytes) {
            None => Err(RecordError::NoBackup),
            Some(VERSION) => Ok(Self { stream, chain: checksum(0, &prefix) }),
            Some(version) => Err(RecordError::Version(version)),
        }
    }

    /// Continues to read a stream after the record with the checksum `chain`.
    pub(super) fn resume(stream: R, chain: u32) -> Self {
        Self { stream, chain }
    }

    /// Returns the checksum of the last record that was read.
    pub(super) fn chain(&self) -> u32 {
        self.chain
    }

    /// Reads a record and verifies its checksum.
    pub(crate) fn next(&mut self) -> Result<(Kind, Vec<u8>), RecordError> {
        let mut header = [0; HEADER_BYTES];
        self.stream.read_exact(&mut header).map_err(cut_short)?;
        let number =
            |at: usize| header[at..].first_chunk::<4>().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        let (kind, length, sum) = (number(0), number(4), number(8));
        if length > RECORD_BYTES_MAX {
            return Err(CHANGED);
        }
        let mut content = Vec::new();
        // Memory is allocated as data is read, so a damaged length cannot cause a large allocation.
        let read = Read::by_ref(&mut self.stream).take(u64::from(length)).read_to_end(&mut content)?;
        if read < length as usize {
            return Err(CUT_SHORT);
        }
        self.chain = checksum(checksum(self.chain, &header[..8]), &content);
        match Kind::ALL.into_iter().find(|known| *known as u32 == kind) {
            Some(kind) if self.chain == sum => Ok((kind, content)),
            _ => Err(CHANGED),
        }
    }

    /// Returns whether the stream ends here, as it must after [`Kind::End`].
    pub(super) fn is_at_end(&mut self) -> io::Result<bool> {
        Ok(Read::by_ref(&mut self.stream).take(1).read_to_end(&mut Vec::new())? == 0)
    }
}

const CHANGED: RecordError = RecordError::Damaged("a part of it does not match its checksum");
const CUT_SHORT: RecordError = RecordError::Damaged("it is cut short");

fn cut_short(error: io::Error) -> RecordError {
    if error.kind() == io::ErrorKind::UnexpectedEof { CUT_SHORT } else { error.into() }
}
