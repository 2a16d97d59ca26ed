//! Streaming reader and writer for tar archives (ustar, POSIX.1-1988).
//!
//! Only the name and size vary between headers, so the reader can recompute the expected header and detect
//! any other change.

use std::io::{self, Read, Write};

const BLOCK_BYTES: usize = 512;

/// The maximum size of a member. The manifest, which has an entry for each group, must fit into one.
const MEMBER_BYTES_MAX: usize = 1 << 28;

/// A tar file ends with two empty blocks.
const END: [u8; 2 * BLOCK_BYTES] = [0; 2 * BLOCK_BYTES];

/// Why the next member of a backup could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Corrupt(&'static str),
}

impl ReadError {
    pub(super) const CHANGED: Self = Self::Corrupt("a part of it does not match its checksum");
}

/// Returns the header for a file readable only by its owner. `name` must be at most 100 bytes.
fn header(name: &str, size: usize) -> [u8; BLOCK_BYTES] {
    let mut header = [0; BLOCK_BYTES];
    let size = format!("{size:011o}");
    // Name, mode, size, blank checksum, type, magic and version.
    let fields = [
        (0, name),
        (100, "0000600"),
        (124, &size),
        (148, "        "),
        (156, "0"),
        (257, "ustar"),
        (263, "00"),
    ];
    for (offset, field) in fields {
        header[offset..][..field.len()].copy_from_slice(field.as_bytes());
    }
    let checksum: u32 = header.iter().copied().map(u32::from).sum();
    header[148..155].copy_from_slice(format!("{checksum:06o}\0").as_bytes());
    header
}

pub(super) fn write_member(output: &mut dyn Write, name: &str, content: &[u8]) -> io::Result<()> {
    if content.len() > MEMBER_BYTES_MAX {
        return Err(io::Error::other(format!("{name} is too large for a backup")));
    }
    let padding = &END[..content.len().next_multiple_of(BLOCK_BYTES) - content.len()];
    output.write_all(&[&header(name, content.len()), content, padding].concat())
}

pub(super) fn write_end(output: &mut dyn Write) -> io::Result<()> {
    output.write_all(&END)?;
    output.flush()
}

/// Returns the next member's name and content.
pub(super) fn read_member(input: &mut dyn Read) -> Result<(String, Vec<u8>), ReadError> {
    let found = read_exactly(input, BLOCK_BYTES)?;
    let text = |field| str::from_utf8(field).unwrap_or_default().trim_end_matches('\0');
    let name = text(&found[..100]);
    let size = usize::from_str_radix(text(&found[124..136]), 8);
    let size = size.ok().filter(|size| *size <= MEMBER_BYTES_MAX && found == header(name, *size));
    let size =
        size.ok_or(ReadError::Corrupt("it is not a backup, or a header does not match its checksum"))?;
    let mut content = read_exactly(input, size.next_multiple_of(BLOCK_BYTES))?;
    if content.drain(size..).any(|byte| byte != 0) {
        return Err(ReadError::CHANGED);
    }
    Ok((name.to_owned(), content))
}

/// Reads the end-of-archive marker. Trailing data is allowed, because a backup read from a device is followed
/// by the rest of the device. A second backup after the marker is rejected as ambiguous.
pub(super) fn read_end(input: &mut dyn Read, first_name: &str) -> Result<(), ReadError> {
    if read_exactly(input, END.len())? != END {
        return Err(ReadError::CHANGED);
    }
    let mut next = Vec::new();
    input.take(first_name.len() as u64).read_to_end(&mut next)?;
    if next == first_name.as_bytes() {
        Err(ReadError::Corrupt("another backup is appended to it"))
    } else {
        Ok(())
    }
}

/// Reads exactly `size` bytes. Allocates as data arrives, so that a bogus size cannot cause a large
/// allocation.
fn read_exactly(input: &mut dyn Read, size: usize) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    input.take(size as u64).read_to_end(&mut bytes)?;
    if bytes.len() == size { Ok(bytes) } else { Err(ReadError::Corrupt("it is truncated")) }
}
