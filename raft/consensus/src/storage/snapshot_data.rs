//! The contents of a snapshot, which may be larger than the memory.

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

/// The state of a state machine as bytes, in memory or elsewhere. Clones share the bytes.
///
/// The core does not interpret them. Storage on disk returns a source that reads from its file. So a snapshot
/// can go from one disk over the network to another disk, without ever being completely in memory.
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
/// The contents must not change, and must be readable as long as this value exists, also when there are newer
/// snapshots. A leader may take hours to send them over a slow network, and opens them again after each
/// interruption.
#[cfg(feature = "std")]
pub trait SnapshotSource: Send + Sync + 'static {
    /// The size of the contents in bytes.
    fn size(&self) -> u64;

    /// Reads them from the first on.
    ///
    /// # Errors
    /// If the contents cannot be opened. The reader must also return an error if it does not find what was
    /// written.
    fn open(&self) -> io::Result<Box<dyn Read + Send>>;
}

impl SnapshotData {
    /// Creates the contents of a snapshot from a source that is not in memory.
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

    /// Reads them from the first on.
    ///
    /// # Errors
    /// If the contents cannot be read, or are damaged.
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
    /// [`StorageError`] if the contents cannot be read, or are damaged.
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

/// Contents that are not in memory are only equal if they have the same source.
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
            Contents::External(source) => write!(f, "{} bytes elsewhere", source.size()),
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
