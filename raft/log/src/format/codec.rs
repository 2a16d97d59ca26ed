//! Checksums, value encoding and the common file header.

use std::{io, path::Path};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    env::File,
    error::{Corruption, IoContext as _, OpenError},
};

/// The page size of the kernel's page cache, in bytes.
pub(crate) const PAGE: u64 = 4096;

/// A page of zeros, which can be copied or compared in one call. Byte-by-byte loops are slow in unoptimized
/// builds.
pub(crate) const ZEROS: &[u8] = &[0; to_usize(PAGE)];

/// Converts a size that is known to fit in `usize`: the data is in memory or limited to 4 GiB.
#[expect(clippy::cast_possible_truncation, reason = "callers only pass sizes that fit in `usize`")]
pub(crate) const fn to_usize(bytes: u64) -> usize {
    bytes as usize
}

/// Returns the checksum of `bytes`, starting from `seed`.
pub fn checksum(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// Derives a checksum seed from `numbers`, so that misplaced data fails its checksum.
pub(crate) fn seed<const N: usize>(from: u32, numbers: [u64; N]) -> u32 {
    checksum(from, numbers.map(u64::to_le_bytes).as_flattened())
}

/// Decodes `N` little-endian integers from the start of `bytes`, or returns `None` if it is too short.
pub(crate) fn integers<const N: usize>(bytes: &[u8]) -> Option<[u32; N]> {
    Some(bytes.as_chunks().0.first_chunk::<N>()?.map(u32::from_le_bytes))
}

pub(crate) fn encoded_bytes(value: &impl Serialize) -> u64 {
    postcard::serialized_size(value).unwrap_or_default() as u64
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; to_usize(encoded_bytes(value))];
    let is_encoded = postcard::to_slice(value, &mut bytes).is_ok();
    assert!(is_encoded, "log types must be encodable with postcard");
    bytes
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes_exact(bytes).ok()
}

/// A file type with the header layout `magic version length checksum value`. The checksum is seeded with the
/// version, so that a corrupt version field is not mistaken for a different format.
pub(crate) struct FileType {
    pub(crate) magic: [u8; 8],
    pub(crate) version: u32,
}

impl FileType {
    const PREFIX_BYTES: u32 = 20;
    /// The maximum size of a header value, which is enough for any cluster's membership.
    const VALUE_BYTES_MAX: u32 = 1 << 20;

    pub(crate) fn encode_header(&self, value: &impl Serialize) -> Vec<u8> {
        let value = encode(value);
        let fields =
            [self.version, u32::try_from(value.len()).unwrap_or(u32::MAX), checksum(self.version, &value)];
        [&self.magic, fields.map(u32::to_le_bytes).as_flattened(), &value].concat()
    }

    /// Reads the header at `offset`, and returns its value and end offset.
    pub(crate) fn read_header<T: DeserializeOwned>(
        &self,
        file: &dyn File,
        path: &Path,
        offset: u64,
    ) -> Result<(T, u64), OpenError> {
        let corrupt =
            || OpenError::from(Corruption::new(path, offset, "the header does not match its checksum"));
        let prefix = read(file, path, offset, Self::PREFIX_BYTES.into())?;
        let [version, length, sum] =
            prefix.strip_prefix(&self.magic).and_then(integers).ok_or_else(corrupt)?;
        let start = offset + u64::from(Self::PREFIX_BYTES);
        let bytes = read(file, path, start, length.min(Self::VALUE_BYTES_MAX).into())?;
        if checksum(version, &bytes) != sum {
            return Err(corrupt());
        }
        if version != self.version {
            return Err(OpenError::Version { path: path.to_owned(), found: version, known: self.version });
        }
        Ok((decode(&bytes).ok_or_else(corrupt)?, start + u64::from(length)))
    }
}

/// Reads `length` bytes at `offset`.
pub(crate) fn read(file: &dyn File, path: &Path, offset: u64, length: u64) -> Result<Vec<u8>, OpenError> {
    let mut bytes = vec![0; to_usize(length)];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(Corruption::new(path, offset, "the file is truncated").into())
        }
        read => read.map(|()| bytes).context("read", path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{OpenMode, file_system};

    #[test]
    fn corrupt_version_is_reported_as_corruption() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let of_version = |version| FileType { magic: *b"ANY TYPE", version };
        let read = |header: &[u8]| {
            std::fs::write(&path, header).unwrap();
            of_version(4).read_header::<u64>(&*file_system().open(&path, OpenMode::Read).unwrap(), &path, 0)
        };
        assert!(matches!(
            read(&of_version(5).encode_header(&7_u64)),
            Err(OpenError::Version { found: 5, .. })
        ));
        let mut header = of_version(4).encode_header(&7_u64);
        assert_eq!(read(&header).unwrap().0, 7);
        header[8] ^= 1;
        assert!(matches!(read(&header), Err(OpenError::Corrupt(_))));
    }
}
