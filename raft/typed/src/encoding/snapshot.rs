//! Encodes and decodes a state as a stream, without holding all its bytes in memory.

use std::io::{self, Read, Write};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    Fingerprint, OTHER_VALUE,
    deserializer::Deserializer,
    digest::fingerprint_within,
    error::{EncodingError, Error},
    fingerprint,
    input::{Input, Lent},
    limits::Limits,
    not_preserved,
    residue::Residue,
    serializer::{Overflow, serialize},
};
use crate::verify::write_and_verify;

/// Why [`write_verified`] has failed.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// The value changed while it was being written.
    Changed,
    /// An error of the output, or an [`EncodingError`].
    Io(io::Error),
}

impl<E: Into<io::Error>> From<E> for WriteError {
    fn from(error: E) -> Self {
        Self::Io(error.into())
    }
}

pub(crate) fn write<T: Serialize>(value: &T, output: &mut dyn Write) -> io::Result<()> {
    let mut rest = Vec::new();
    serialize(value, &mut rest, Overflow::Stream(output), Limits::VALUE)?;
    output.write_all(&rest)?;
    output.flush()
}

/// Like [`write()`], but fails unless the bytes that were written decode to the same value.
pub(crate) fn write_verified<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
    output: &mut dyn Write,
) -> Result<(), WriteError> {
    // This comes first, so that a later change of the value is not blamed on its type.
    let original = match fingerprint_within(value, Limits::VALUE) {
        Ok(original) => original,
        Err(_) => {
            // A fingerprint sees the compact form of a type, which may be deeper than its encoding.
            write(value, &mut io::sink())?;
            fingerprint(value)?
        }
    };
    let verified = verify::<T>(original, output, |output| write(value, output));
    let is_mismatch = |error: &io::Error| error.get_ref().is_some_and(|cause| cause.is::<EncodingError>());
    if verified.as_ref().is_err_and(is_mismatch) && fingerprint(value)? != original {
        return Err(WriteError::Changed);
    }
    Ok(verified?)
}

/// Calls `write` with `output`, and fails unless the bytes decode to a value with the `original` fingerprint.
pub(crate) fn verify<T: Serialize + DeserializeOwned + 'static>(
    original: Fingerprint<T>,
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let read_back = |source: &mut dyn Read| fingerprint(&read::<T>(source, None)?);
    match write_and_verify(output, write, read_back)? {
        Ok(decoded) if decoded == original => Ok(()),
        Ok(_) => Err(io::Error::other(EncodingError::RoundTripMismatch(OTHER_VALUE.into()))),
        Err(error) => Err(io::Error::other(not_preserved(error.into()))),
    }
}

/// Decodes a value, and adds to `residue` what its type may have dropped.
pub(super) fn read<T: DeserializeOwned>(
    source: &mut dyn Read,
    residue: Option<&mut Residue>,
) -> Result<T, Error> {
    Deserializer::new(Input::stream(source, &Lent::default(), residue))?.read_all()
}
