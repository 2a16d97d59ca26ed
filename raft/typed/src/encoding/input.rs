//! Decoder input: a slice for commands and replies, or a stream for snapshots.

use std::{
    borrow::Cow,
    cell::OnceCell,
    io::{self, BufRead as _, BufReader},
};

use cbor4ii::core::dec::{self, Reference};

use super::{BUFFER_BYTES, error::Error, residue::Residue};

/// One type for both kinds of input, so that each `Deserialize` implementation is monomorphized only once.
pub(super) enum Input<'de> {
    Slice(&'de [u8]),
    Stream {
        stream: BufReader<&'de mut dyn io::Read>,
        last_lent: &'de Lent,
        residue: Option<&'de mut Residue>,
    },
}

/// Some types can be decoded only from a string that is borrowed until the whole value is decoded. A stream
/// keeps such strings in this linked list.
#[derive(Default)]
pub(super) struct Lent {
    bytes: Box<[u8]>,
    next: OnceCell<Box<Self>>,
}

impl<'de> Input<'de> {
    pub(super) fn stream(
        source: &'de mut dyn io::Read,
        lent: &'de Lent,
        residue: Option<&'de mut Residue>,
    ) -> Self {
        Self::Stream { stream: BufReader::with_capacity(BUFFER_BYTES, source as _), last_lent: lent, residue }
    }

    #[inline]
    pub(super) fn residue(&mut self) -> Option<&mut Residue> {
        match self {
            Self::Slice(_) => None,
            Self::Stream { residue, .. } => residue.as_deref_mut(),
        }
    }

    /// Returns `bytes`, which were read from this input, as borrowed bytes if possible.
    pub(super) fn lend(&mut self, bytes: Cow<'de, [u8]>) -> Cow<'de, [u8]> {
        let Self::Stream { last_lent, .. } = self else { return bytes };
        *last_lent =
            last_lent.next.get_or_init(|| Box::new(Lent { bytes: bytes.into(), next: OnceCell::new() }));
        Cow::Borrowed(&last_lent.bytes)
    }
}

impl<'de> dec::Read<'de> for Input<'de> {
    type Error = Error;

    #[inline]
    fn fill<'short>(&'short mut self, _want: usize) -> Result<Reference<'de, 'short>, Error> {
        match self {
            Self::Slice(bytes) => Ok(Reference::Long(bytes)),
            Self::Stream { stream, .. } => {
                if stream.buffer().is_empty() {
                    refill(stream)?;
                }
                Ok(Reference::Short(stream.buffer()))
            }
        }
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        match self {
            Self::Slice(bytes) => *bytes = &bytes[count..],
            Self::Stream { stream, residue, .. } => {
                if let Some(residue) = residue {
                    residue.on_read(&stream.buffer()[..count]);
                }
                stream.consume(count);
            }
        }
    }
}

#[cold]
fn refill(stream: &mut BufReader<&mut dyn io::Read>) -> Result<(), Error> {
    loop {
        match stream.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            filled => return Ok(filled.map(drop)?),
        }
    }
}

impl Drop for Lent {
    /// Drops the items of the list in a loop. Dropping them recursively could overflow the stack.
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut lent) = next {
            next = lent.next.take();
        }
    }
}
