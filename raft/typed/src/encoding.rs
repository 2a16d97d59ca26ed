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

mod depth;
mod deserializer;
mod digest;
mod error;
mod input;
mod keys;
#[cfg(test)]
mod request_tests;
mod serializer;
#[cfg(test)]
mod tests;
mod unknown_fields;

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    io::{self, BufReader, Read, Write},
};

use bytes::Bytes;
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

pub(crate) use self::digest::{Fingerprint, fingerprint};
use self::{
    depth::Depth,
    deserializer::Deserializer,
    error::{Error, reason},
    input::{Input, Lent},
    serializer::{Overflow, serialize},
    unknown_fields::{require_all_reappear, require_none_ignored},
};
pub use self::{
    digest::{Digest, answer_hash},
    error::EncodingError,
};
use super::{clone_check::SHARED_DATA, verify::write_and_verify};

const FORMAT: u8 = 0x02;

/// The tag for a `Some` around null, which would otherwise be read as `None`. Its bytes are the letters
/// "Some".
const SOME_TAG: u64 = 0x536f_6d65;

/// The tag for a byte string that represents a `u8` array (RFC 8746).
const BYTE_LIST_TAG: u64 = 64;

/// The size of the buffers for reading and writing snapshots.
const BUFFER_BYTES: usize = 64 * 1024;

/// The reason given in [`EncodingError::RoundTripMismatch`] when decoding succeeds but yields another value.
const OTHER_VALUE: &str = "it decodes to a different value";

/// Encodes a value and verifies that it round-trips. Applications need this only to propose commands as
/// bytes, for example through a [`Handle`](quorate_node::Handle), or to store values in a database.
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

/// Decodes a command from the log. Unlike [`decode`], this fails if the type [ignores a field](super#unknown-fields): a
/// server that went on would apply the command differently from what its sender and the other servers expect.
///
/// # Errors
/// Returns the same errors as [`decode`], plus [`EncodingError::UnknownField`].
pub fn decode_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let (command, reencoded) = decode_and_reencode::<T>(bytes, Depth::new())?;
    if let Some(reencoded) = reencoded {
        let original = fingerprint(&command)?;
        require_none_ignored(bytes, &reencoded, |probe| {
            decode::<T>(probe).is_ok_and(|decoded| fingerprint(&decoded).is_ok_and(|it| it == original))
        })?;
    }
    Ok(command)
}

/// Decodes a command from a client, for [`StateMachine::check`](quorate_node::StateMachine::check). This is stricter
/// than [`decode_command`], because a command that is not in the log yet can still be rejected.
///
/// # Errors
/// [`EncodingError`] if the command has an [unknown field](super#unknown-fields), or [would not be
/// preserved](super#which-types).
pub fn decode_new_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let command = decode_forwarded_command(bytes)?;
    // A foreign client can send a value that ours would reject, and that no snapshot could store.
    let reencoded = reencode(&command)?;
    if reencoded != bytes {
        require_decodes_to::<T>(&reencoded, fingerprint(&command)?, Depth::NEW_COMMAND)?;
    }
    Ok(command)
}

/// Like [`decode_new_command`], without the round trip, which the follower has already checked.
pub fn decode_forwarded_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    decode_request(bytes, Depth::NEW_COMMAND)
}

/// Decodes a query, and rejects [unknown fields](super#unknown-fields).
pub fn decode_query<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    decode_request(bytes, Depth::new())
}

fn decode_request<T: Serialize + DeserializeOwned>(bytes: &[u8], depth: Depth) -> Result<T, EncodingError> {
    let (request, reencoded) = decode_and_reencode(bytes, depth)?;
    if let Some(reencoded) = reencoded {
        require_all_reappear(bytes, &reencoded)?;
    }
    Ok(request)
}

/// Returns a command or query, and its own encoding if that may lack a key of `bytes`.
fn decode_and_reencode<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    depth: Depth,
) -> Result<(T, Option<Vec<u8>>), Error> {
    // The application's type may swallow errors, so it cannot be relied on to reject malformed input.
    decode_noting_ignored::<IgnoredAny>(bytes, depth)?;
    let (value, may_have_ignored) = decode_noting_ignored(bytes, depth)?;
    if !may_have_ignored {
        return Ok((value, None));
    }
    let reencoded = reencode(&value)?;
    Ok((value, if reencoded == bytes { None } else { Some(reencoded) }))
}

/// Returns the value, and whether its type may have ignored a field.
fn decode_noting_ignored<T: DeserializeOwned>(bytes: &[u8], depth: Depth) -> Result<(T, bool), Error> {
    let mut deserializer = Deserializer::new(Input::Slice(bytes))?.with_depth(depth);
    Ok((deserializer.read_all()?, deserializer.may_have_ignored))
}

fn reencode<T: Serialize>(value: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(128);
    serialize(value, &mut bytes, Overflow::Grow { max_bytes: usize::MAX })?;
    Ok(bytes)
}

/// Returns the size of the encoded `value`. Fails early for a large value, like [`encode_within`].
pub(super) fn encoded_size<T: Serialize>(value: &T, max_bytes: usize) -> Result<usize, Error> {
    let mut bytes = Vec::new();
    serialize(value, &mut bytes, Overflow::Grow { max_bytes })?;
    Ok(bytes.len())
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
    let decoded = write_and_decode(value, output)?;
    let original = fingerprint(value)?;
    if decoded == original {
        return Ok(());
    }
    // The encoding is not at fault if the value was changing: it then round-trips now, or has changed again.
    if write_and_decode(value, &mut io::sink())? == original || fingerprint(value)? != original {
        return Err(io::Error::other(format!("the state changed while it was being written: {SHARED_DATA}")));
    }
    Err(io::Error::other(EncodingError::RoundTripMismatch(OTHER_VALUE.into())))
}

/// Like [`write()`], but returns the fingerprint of the value that the written bytes decode to.
fn write_and_decode<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
    output: &mut dyn Write,
) -> io::Result<Fingerprint<T>> {
    let decode: fn(&mut dyn Read) -> _ =
        |source| fingerprint(&read::<T>(source)?).map_err(EncodingError::from);
    let decoded = write_and_verify(output, |output| write(value, output), decode)?;
    decoded.map_err(|error| io::Error::other(not_preserved(error)))
}

/// Decodes a value from a stream, without holding all the bytes in memory.
pub(super) fn read<T: DeserializeOwned>(source: &mut dyn Read) -> Result<T, Error> {
    let lent = Lent::default();
    let stream = BufReader::with_capacity(BUFFER_BYTES, source as _);
    Deserializer::new(Input::Stream { stream, last_lent: &lent })?.read_all()
}

/// Decodes a snapshot from a stream. Also returns the names of the fields whose data the type dropped, except inside
/// `flatten`, `tag` and `untagged`, where serde does not reveal them.
pub fn read_state<T: Serialize + DeserializeOwned + 'static>(
    source: &mut dyn Read,
) -> io::Result<(T, BTreeSet<String>)> {
    let (state, mut ignored) = read_noting_ignored::<T>(source)?;
    ignored.retain(|_, has_data| *has_data);
    if !ignored.is_empty() {
        // A type may ignore a field that it writes itself, as a struct does with its `tag`.
        let read_back: fn(&mut dyn Read) -> _ = |source| read_noting_ignored::<T>(source).map(|(_, own)| own);
        if let Ok(Ok(own)) = write_and_verify(&mut io::sink(), |output| write(&state, output), read_back) {
            ignored.retain(|name, _| !own.contains_key(name));
        }
    }
    Ok((state, ignored.into_keys().collect()))
}

/// Like [`read`], but also returns the [ignored fields](Deserializer::ignored).
fn read_noting_ignored<T: DeserializeOwned>(
    source: &mut dyn Read,
) -> Result<(T, BTreeMap<String, bool>), Error> {
    let lent = Lent::default();
    let stream = BufReader::with_capacity(BUFFER_BYTES, source as _);
    let mut deserializer = Deserializer::new(Input::Stream { stream, last_lent: &lent })?;
    deserializer.ignored = Some(BTreeMap::new());
    Ok((deserializer.read_all()?, deserializer.ignored.unwrap_or_default()))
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
