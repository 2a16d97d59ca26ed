//! Encodes and decodes a state as a stream, without holding all its bytes in memory.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read, Write},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    BUFFER_BYTES, OTHER_VALUE,
    deserializer::Deserializer,
    digest::fingerprint_within,
    error::{EncodingError, Error, reason},
    fingerprint,
    input::{Input, Lent},
    keys::for_each_key,
    limits::Limits,
    not_preserved,
    residue::Residue,
    serializer::{Overflow, serialize},
    to_vec,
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
    // Returns the encoding of the decoded value, if that differs.
    let verify = move |source: &mut dyn Read| {
        let decoded = read::<T>(source, None)?;
        if fingerprint(&decoded)? == original {
            Ok(None)
        } else {
            to_vec(&decoded, usize::MAX, Limits::VALUE).map(Some)
        }
    };
    let verified = write_and_verify(output, |output| write(value, output), verify)?;
    let Some(decoded) = verified.map_err(|error| io::Error::other(not_preserved(error.into())))? else {
        return Ok(());
    };
    if fingerprint(value)? != original {
        return Err(WriteError::Changed);
    }
    let mismatch = match first_difference(&to_vec(value, usize::MAX, Limits::VALUE)?, &decoded)? {
        Some(path) if !path.is_empty() => reason(format_args!("`{path}` decodes to a different value")),
        Some(_) | None => OTHER_VALUE.into(),
    };
    Err(io::Error::other(EncodingError::RoundTripMismatch(mismatch)).into())
}

/// Returns the path of the first key in `original` that has other data in `decoded`.
fn first_difference(original: &[u8], decoded: &[u8]) -> Result<Option<String>, Error> {
    let mut differences = BTreeMap::<u64, u64>::new();
    for (encoded, sign) in [(original, 1), (decoded, u64::MAX)] {
        for_each_key(encoded, |key| {
            let difference = differences.entry(key.path.hash).or_default();
            *difference = difference.wrapping_add(key.data.wrapping_mul(sign));
        })?;
    }
    let mut first = None;
    for_each_key(original, |key| {
        if first.is_none() && differences[&key.path.hash] != 0 {
            first = Some(key.path.text());
        }
    })?;
    Ok(first)
}

/// Decodes a value, and adds to `residue` what its type may have dropped.
pub(super) fn read<T: DeserializeOwned>(
    source: &mut dyn Read,
    residue: Option<&mut Residue>,
) -> Result<T, Error> {
    let lent = Lent::default();
    let stream = BufReader::with_capacity(BUFFER_BYTES, source as _);
    Deserializer::new(Input::Stream { stream, last_lent: &lent, residue })?.read_all()
}
