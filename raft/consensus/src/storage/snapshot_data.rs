//! Snapshot contents, which may not fit in memory.

use core::fmt;
#[cfg(feature = "std")]
use std::{
    boxed::Box,
    io::{self, Read},
    sync::Arc,
    vec::Vec,
};

use bytes::Bytes;

use super::StorageError;

/// A serialized state machine, held in memory or in an external source. Clones share the data.
///
/// The data is opaque to the core. On-disk storage returns a file-backed source, so a snapshot can be
/// streamed from one node's disk to another's without being fully loaded into memory.
#[derive(Clone)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize), serde(from = "Bytes"))]
pub struct SnapshotData(Contents);

#[derive(Clone)]
enum Contents {
    InMemory(Bytes),
    #[cfg(feature = "std")]
    External(Arc<dyn SnapshotSource>),
}

/// A source for the contents of a snapshot.
///
/// The contents must stay unchanged and readable for the lifetime of this value, even after newer snapshots
/// are taken. A leader may take hours to send them over a slow network, and reopens them after each
/// interruption.
#[cfg(feature = "std")]
pub trait SnapshotSource: Send + Sync + 'static {
    /// The size of the contents in bytes.
    fn size(&self) -> u64;

    /// Opens a reader at the start of the contents.
    ///
    /// # Errors
    /// Fails if the contents cannot be opened. The reader must also return an error if the data is corrupt.
    fn open(&self) -> io::Result<Box<dyn Read + Send>>;
}

impl SnapshotData {
    /// Creates snapshot data backed by an external source.
    #[cfg(feature = "std")]
    pub fn from_source(source: impl SnapshotSource) -> Self {
        Self(Contents::External(Arc::new(source)))
    }

    /// The size of the contents in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        match &self.0 {
            Contents::InMemory(bytes) => bytes.len() as u64,
            #[cfg(feature = "std")]
            Contents::External(source) => source.size(),
        }
    }

    /// Opens a reader at the start of the contents.
    ///
    /// # Errors
    /// Fails if the contents are unreadable or corrupt.
    #[cfg(feature = "std")]
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        match &self.0 {
            Contents::InMemory(bytes) => Ok(Box::new(io::Cursor::new(bytes.clone()))),
            Contents::External(source) => source.open(),
        }
    }

    /// Reads all contents into memory.
    ///
    /// # Errors
    /// [`StorageError`] if the contents are unreadable or corrupt.
    pub fn to_bytes(&self) -> Result<Bytes, StorageError> {
        match &self.0 {
            Contents::InMemory(bytes) => Ok(bytes.clone()),
            #[cfg(feature = "std")]
            Contents::External(source) => {
                let mut bytes = Vec::new();
                source.open()?.read_to_end(&mut bytes)?;
                Ok(bytes.into())
            }
        }
    }
}

impl<T: Into<Bytes>> From<T> for SnapshotData {
    fn from(bytes: T) -> Self {
        Self(Contents::InMemory(bytes.into()))
    }
}

/// Empty contents.
impl Default for SnapshotData {
    fn default() -> Self {
        Self(Contents::InMemory(Bytes::new()))
    }
}

/// External sources are compared by identity, not by content.
impl PartialEq for SnapshotData {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Contents::InMemory(one), Contents::InMemory(other)) => one == other,
            #[cfg(feature = "std")]
            (Contents::External(one), Contents::External(other)) => Arc::ptr_eq(one, other),
            #[cfg(feature = "std")]
            (Contents::InMemory(_), Contents::External(_))
            | (Contents::External(_), Contents::InMemory(_)) => false,
        }
    }
}

impl Eq for SnapshotData {}

impl fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Contents::InMemory(bytes) => bytes.fmt(f),
            #[cfg(feature = "std")]
            Contents::External(source) => write!(f, "{} bytes (external)", source.size()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Repeated(u8, u64);

    impl SnapshotSource for Repeated {
        fn size(&self) -> u64 {
            self.1
        }

        fn open(&self) -> io::Result<Box<dyn Read + Send>> {
            Ok(Box::new(io::repeat(self.0).take(self.1)))
        }
    }

    #[test]
    fn snapshot_source_is_read_on_demand() {
        let data = SnapshotData::from_source(Repeated(7, 3));
        assert_eq!((data.size(), &*data.to_bytes().unwrap()), (3, &[7, 7, 7][..]));
        assert_eq!(SnapshotData::from(data.to_bytes().unwrap()), SnapshotData::from(vec![7, 7, 7]));
    }

    #[test]
    fn snapshot_source_equals_only_its_clones() {
        let data = SnapshotData::from_source(Repeated(7, 3));
        assert_eq!(data, data.clone());
        assert_ne!(data, SnapshotData::from_source(Repeated(7, 3)));
        assert_ne!(data, SnapshotData::from(vec![7, 7, 7]));
    }
}
