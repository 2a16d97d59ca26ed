//! The encoding of commands, replies and states: the byte `0x02`, and then the value in CBOR (RFC 8949).
//! `docs/wire-format.md` specifies how serde's types are written.
//!
//! The `cbor4ii` crate reads and writes the CBOR items. Its serde mapping is not used because, like all
//! others, it turns `Some(None)` into `None`, has no depth limit when encoding, and does not report ignored
//! fields.
//!
//! No mapping can preserve every value, because serde attributes can make `Serialize` and `Deserialize`
//! disagree. Each value is therefore decoded right after it is encoded, and its [`fingerprint`] is compared
//! with the original's.

#[cfg(test)]
mod cost_tests;
mod depth;
mod deserializer;
mod digest;
mod error;
mod input;
mod serializer;
#[cfg(test)]
mod tests;
mod unknown_fields;

use std::{
    borrow::Borrow,
    collections::BTreeSet,
    io::{self, BufReader, Read, Write},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use self::{
    depth::Depth,
    deserializer::{Deserializer, EMPTY_VALUES},
    digest::{Fingerprint, fingerprint},
    error::{Error, reason},
    input::{Input, Lent},
    serializer::{Overflow, serialize},
    unknown_fields::require_known,
};
pub use self::{
    digest::{Digest, answer_hash},
    error::EncodingError,
};
use super::verify::write_and_verify;

const FORMAT: u8 = 0x02;

/// The tag for a `Some` around null, which would otherwise be read as `None`. Its bytes are the letters
/// "Some".
const SOME_TAG: u64 = 0x536f_6d65;

/// The tag for a byte string that represents a `u8` array (RFC 8746).
const BYTE_LIST_TAG: u64 = 64;

/// The size of the buffers for reading and writing snapshots.
const BUFFER_BYTES: usize = 64 * 1024;

/// Finding the [unknown fields](unknown_fields) of a new command may index and decode this many times its size.
const PROBE_FACTOR: usize = 32;
/// Smaller commands count as having this size.
const PROBE_FLOOR_BYTES: usize = 8 << 10;

/// States larger than this are not probed for [unknown fields](unknown_fields), because probing costs many
/// times the state's size.
const PROBED_STATE_BYTES_MAX: u64 = 4 << 20;

/// The reason given in [`EncodingError::RoundTripMismatch`] when decoding succeeds but yields another value.
const OTHER_VALUE: &str = "it decodes to a different value";

/// Encodes a value and verifies that it round-trips. Applications need this only to propose commands as
/// bytes, for example through a [`Handle`](crate::Handle), or to store values in a database.
///
/// # Errors
/// [`EncodingError`] if the value [would not be preserved](super#which-types).
pub fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, EncodingError> {
    encode_within::<T>(value, usize::MAX)
}

/// Like [`encode`], but with a loose size limit: encoding may fail once the output exceeds `max_bytes`, and
/// fails before twice that. A state may be so large that encoding all of it would stall its replica.
pub fn encode_within<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
    max_bytes: usize,
) -> Result<Bytes, EncodingError> {
    // Commands and replies stay in memory for a while, so release the spare capacity.
    Ok(encode_to_vec::<T>(value, max_bytes)?.into_boxed_slice().into())
}

/// Like [`encode_within`], but keeps the spare capacity, for bytes that are copied elsewhere soon. Most
/// values need only one allocation.
pub fn encode_to_vec<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
    max_bytes: usize,
) -> Result<Vec<u8>, EncodingError> {
    encode_verified::<T>(value, max_bytes, Depth::new())
}

/// Like [`encode_to_vec`], with the nesting limit that [`decode_new_command`] enforces.
pub fn encode_new_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Vec<u8>, EncodingError> {
    encode_verified::<T>(command, usize::MAX, Depth::NEW_COMMAND)
}

fn encode_verified<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
    max_bytes: usize,
    depth: Depth,
) -> Result<Vec<u8>, EncodingError> {
    let mut bytes = Vec::with_capacity(128);
    serialize::<T>(value.borrow(), &mut bytes, Overflow::Grow { max_bytes })?;
    let original = fingerprint::<T>(value.borrow())?;
    // Drop an owned value before decoding, so that a large reply is in memory twice rather than three times.
    drop(value);
    require_decodes_to(&bytes, original, depth)?;
    Ok(bytes)
}

fn require_decodes_to<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    original: Fingerprint<T>,
    depth: Depth,
) -> Result<(), EncodingError> {
    let (decoded, _) =
        decode_noting_ignored::<T>(bytes, depth).map_err(|error| not_preserved(error.into()))?;
    if fingerprint(&decoded)? == original {
        Ok(())
    } else {
        Err(EncodingError::RoundTripMismatch(OTHER_VALUE.into()))
    }
}

/// Decodes a reply or a state. Fields that the type does not have are ignored, as serde does by default.
///
/// # Errors
/// Returns an [`EncodingError`] if the bytes do not encode a value of this type, or if there are trailing
/// bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    Ok(decode_noting_ignored(bytes, Depth::new())?.0)
}

/// Decodes a command. Unlike [`decode`], this rejects unknown fields: a server that ignored them would apply
/// the command differently from what its sender and the other servers expect.
///
/// # Errors
/// Returns the same errors as [`decode`], plus [`EncodingError::UnknownField`].
pub fn decode_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let (command, may_have_ignored) = decode_noting_ignored(bytes, Depth::new())?;
    if may_have_ignored {
        require_known((bytes, reencode(&command).ok().as_deref()), &command, usize::MAX, &[])?;
    }
    Ok(command)
}

/// Like [`decode_command`], but for a command that is not in the log yet. It has a lower nesting limit, must
/// round-trip, and may cause work only in proportion to its size. Commands in the log must never be subject to
/// these limits, because a server that cannot decode one has to stop.
pub fn decode_new_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let (command, may_have_ignored) = decode_noting_ignored(bytes, Depth::NEW_COMMAND)?;
    let again = reencode(&command)?;
    if again != bytes {
        if may_have_ignored {
            require_known((bytes, Some(&again)), &command, probe_budget(bytes), &[])?;
        }
        // A foreign client can send a value that ours would refuse, and that no snapshot could store.
        require_decodes_to::<T>(&again, fingerprint(&command)?, Depth::NEW_COMMAND)?;
    }
    Ok(command)
}

/// Like [`decode_command`], but may cause work only in proportion to the query's size.
pub fn decode_query<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let (query, may_have_ignored) = decode_noting_ignored(bytes, Depth::new())?;
    if may_have_ignored {
        require_known((bytes, reencode(&query).ok().as_deref()), &query, probe_budget(bytes), &[])?;
    }
    Ok(query)
}

/// Returns the value, and whether its type may have ignored a field.
fn decode_noting_ignored<T: DeserializeOwned>(bytes: &[u8], depth: Depth) -> Result<(T, bool), Error> {
    #[cfg(test)]
    cost_tests::DECODED_BYTES.set(cost_tests::DECODED_BYTES.get() + bytes.len());
    let mut deserializer = Deserializer::new(Input::Slice(bytes))?.with_depth(depth);
    Ok((deserializer.read_all()?, deserializer.may_have_ignored))
}

fn reencode<T: Serialize>(value: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(128);
    serialize(value, &mut bytes, Overflow::Grow { max_bytes: usize::MAX })?;
    Ok(bytes)
}

fn probe_budget(bytes: &[u8]) -> usize {
    bytes.len().max(PROBE_FLOOR_BYTES).saturating_mul(PROBE_FACTOR)
}

/// Streams the encoded `value` to `output`, without holding all the bytes in memory.
pub(super) fn write<T: Serialize>(value: &T, output: &mut dyn Write) -> io::Result<()> {
    let mut rest = Vec::new();
    serialize(value, &mut rest, Overflow::Stream(output))?;
    output.write_all(&rest)?;
    output.flush()
}

/// Like [`write()`], but fails unless the bytes that were written decode to the same value.
pub(super) fn write_verified<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
    output: &mut dyn Write,
) -> io::Result<()> {
    let decode: fn(&mut dyn Read) -> _ =
        |source| fingerprint(&read::<T>(source)?).map_err(EncodingError::from);
    let decoded = write_and_verify(output, |output| write(value, output), decode)?;
    if decoded.map_err(|error| io::Error::other(not_preserved(error)))? != fingerprint(value)? {
        return Err(io::Error::other(EncodingError::RoundTripMismatch(OTHER_VALUE.into())));
    }
    Ok(())
}

/// Decodes a value from a stream, without holding all the bytes in memory.
pub(super) fn read<T: DeserializeOwned>(source: &mut dyn Read) -> Result<T, Error> {
    let lent = Lent::default();
    let stream = BufReader::with_capacity(BUFFER_BYTES, source as _);
    Deserializer::new(Input::Stream { stream, last_lent: &lent })?.read_all()
}

/// Decodes a snapshot from a stream. Also returns the names of the fields whose data the type dropped.
pub fn read_state<T: Serialize + DeserializeOwned>(
    source: &mut dyn Read,
) -> io::Result<(T, BTreeSet<String>)> {
    let mut beginning = Vec::new();
    let is_whole =
        io::copy(&mut source.take(PROBED_STATE_BYTES_MAX), &mut beginning)? < PROBED_STATE_BYTES_MAX;
    let mut source = beginning.chain(source);
    let lent = Lent::default();
    let stream = BufReader::with_capacity(BUFFER_BYTES, &mut source as _);
    let mut deserializer = Deserializer::new(Input::Stream { stream, last_lent: &lent })?;
    deserializer.dropped = Some(BTreeSet::new());
    let state = deserializer.read_all()?;
    let mut dropped = deserializer.dropped.unwrap_or_default();
    // Only probes find the fields that serde drops inside `flatten`, `tag` and `untagged`.
    if is_whole && deserializer.may_have_ignored {
        let again = reencode(&state).ok();
        let known =
            require_known((&beginning, again.as_deref()), &state, probe_budget(&beginning), EMPTY_VALUES);
        match known.map_err(Into::into) {
            // The probes found no lost field. The type serializes the skipped fields itself, as a struct does
            // with its `tag`.
            Ok(()) => dropped.clear(),
            Err(EncodingError::UnknownField(name)) => {
                dropped.insert(name.to_string());
            }
            Err(_) => {}
        }
    }
    Ok((state, dropped))
}

/// Returns the error for a value whose own encoding could not be decoded.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other error messages apply unchanged")]
fn not_preserved(error: EncodingError) -> EncodingError {
    match error {
        EncodingError::TypeMismatch(reason) => EncodingError::RoundTripMismatch(reason),
        EncodingError::TrailingBytes => {
            EncodingError::RoundTripMismatch(reason("it is only partially decoded"))
        }
        error => error,
    }
}
