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

mod deserializer;
mod digest;
mod error;
mod input;
mod keys;
#[cfg(test)]
mod limit_tests;
mod limits;
mod lost_fields;
mod normalization;
#[cfg(test)]
mod normalization_tests;
mod probe;
#[cfg(test)]
mod request_tests;
mod residue;
mod serializer;
mod shorten;
mod snapshot;
#[cfg(test)]
mod tests;
mod unknown_fields;
mod watch;

use std::borrow::Borrow;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use self::{
    deserializer::Deserializer,
    digest::shape,
    error::{Error, reason},
    input::Input,
    limits::Limits,
    normalization::require_read,
    serializer::{Overflow, serialize},
    unknown_fields::{require_all_reappear, require_none_ignored},
};
pub use self::{digest::Digest, error::EncodingError, lost_fields::read_state, watch::SeenAnswer};
pub(crate) use self::{
    digest::{Fingerprint, fingerprint, full_sample, sample},
    snapshot::{WriteError, verify, write, write_verified},
};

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

/// Encodes a value and verifies that it round-trips exactly. Applications need this only to propose commands as
/// bytes, for example through a [`Handle`](quorate_node::Handle), or to store values in a database or a snapshot.
///
/// # Errors
/// [`EncodingError`] if the value [would not be preserved](super#which-types).
pub fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, EncodingError> {
    encode_within(value, usize::MAX)
}

/// Like [`encode`], but with a loose size limit: encoding may fail once the output exceeds `max_bytes`, and
/// fails before twice that. A state may be so large that encoding all of it would stall its replica.
pub fn encode_within<T: Serialize + DeserializeOwned>(
    value: &T,
    max_bytes: usize,
) -> Result<Bytes, EncodingError> {
    let bytes = to_vec(value, max_bytes, Limits::VALUE)?;
    require_decodes_to::<T>(&bytes, fingerprint(value)?, Limits::VALUE)?;
    // Commands stay in memory for a while, so release the spare capacity.
    Ok(bytes.into_boxed_slice().into())
}

/// Encodes a command if [`decode_new_command`] would admit it. Unlike [`encode`], this lets the type
/// [normalize](super#which-types) a float or a string.
///
/// # Errors
/// [`EncodingError`] if the command would not be preserved, or exceeds a limit.
pub fn encode_new_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Vec<u8>, EncodingError> {
    let bytes = to_vec(command, usize::MAX, Limits::NEW_COMMAND)?;
    let (decoded, may_have_ignored) = decode_own::<T>(&bytes, Limits::NEW_COMMAND)?;
    if fingerprint(&decoded)? != fingerprint(command)? {
        require_equal(shape(&decoded)?.0, shape(command)?.0)?;
        // The state may store the decoded command's data, and a snapshot must preserve that exactly.
        let decoded = require_storable(decoded, &bytes)?;
        if may_have_ignored {
            require_read(&bytes, decoded)?;
        }
    }
    Ok(bytes)
}

/// Encodes a query, whose type may [normalize](super#which-types) a float or a string.
pub fn encode_query<T: Serialize + DeserializeOwned>(query: &T) -> Result<Bytes, EncodingError> {
    Ok(encode_with_same_shape::<T>(query, usize::MAX, Limits::QUERY)?.into())
}

/// Encodes a reply or an answer, whose type may [normalize](super#which-types) a float or a string. `max_bytes` is as
/// for [`encode_within`]. The result has spare capacity, so that most values need only one allocation.
pub fn encode_answer<T: Serialize + DeserializeOwned>(
    answer: impl Borrow<T>,
    max_bytes: usize,
) -> Result<Vec<u8>, EncodingError> {
    encode_with_same_shape::<T>(answer, max_bytes, Limits::VALUE)
}

fn encode_with_same_shape<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
    max_bytes: usize,
    limits: Limits,
) -> Result<Vec<u8>, EncodingError> {
    let bytes = to_vec::<T>(value.borrow(), max_bytes, limits)?;
    let (original_shape, original_content) = shape::<T>(value.borrow())?;
    // Drop an owned value before decoding, so that a large reply is in memory twice rather than three times.
    drop(value);
    let (decoded, may_have_ignored) = decode_own::<T>(&bytes, limits)?;
    let (decoded_shape, decoded_content) = shape(&decoded)?;
    require_equal(decoded_shape, original_shape)?;
    if may_have_ignored && decoded_content != original_content {
        require_read(&bytes, decoded)?;
    }
    Ok(bytes)
}

/// Returns a `command` that was decoded from `bytes`, if it round-trips exactly.
fn require_storable<T: Serialize + DeserializeOwned>(command: T, bytes: &[u8]) -> Result<T, EncodingError> {
    let reencoded = to_vec(&command, usize::MAX, Limits::NEW_COMMAND)?;
    if reencoded == bytes {
        return Ok(command);
    }
    let original = fingerprint(&command)?;
    // A command can be a hundred times larger than its encoding, so keep only one copy.
    drop(command);
    require_decodes_to(&reencoded, original, Limits::NEW_COMMAND)
}

fn require_decodes_to<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    original: Fingerprint<T>,
    limits: Limits,
) -> Result<T, EncodingError> {
    let (decoded, _) = decode_own::<T>(bytes, limits)?;
    require_equal(fingerprint(&decoded)?, original)?;
    Ok(decoded)
}

fn require_equal<T>(decoded: Fingerprint<T>, original: Fingerprint<T>) -> Result<(), EncodingError> {
    if decoded == original { Ok(()) } else { Err(EncodingError::RoundTripMismatch(OTHER_VALUE.into())) }
}

/// Like [`decode_noting_ignored`], for what a value of the same type was just encoded to.
fn decode_own<T: DeserializeOwned>(bytes: &[u8], limits: Limits) -> Result<(T, bool), EncodingError> {
    decode_noting_ignored(bytes, limits).map_err(|error| not_preserved(error.into()))
}

/// Decodes a value, such as a reply. Fields that the type does not have are ignored, as serde does by default.
///
/// # Errors
/// Returns an [`EncodingError`] if the bytes do not encode a value of this type, or if there are trailing
/// bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    Ok(decode_noting_ignored(bytes, Limits::VALUE)?.0)
}

/// Decodes a command from the log. Unlike [`decode`], this fails if the type [ignores a field](super#unknown-fields): a
/// server that went on would apply the command differently from what its sender and the other servers expect.
///
/// Proving that can take a decoding for each key, so check untrusted input with [`decode_new_command`] instead.
///
/// # Errors
/// Returns the same errors as [`decode`], plus [`EncodingError::UnknownField`].
pub fn decode_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let (command, reencoded) = decode_and_reencode::<T>(bytes, Limits::VALUE)?;
    if let Some(reencoded) = reencoded {
        require_none_ignored(bytes, &reencoded, fingerprint(&command)?)?;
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
    // A foreign client can send a value that ours would reject, and that no snapshot could store.
    require_storable(decode_forwarded_command(bytes)?, bytes)
}

/// Like [`decode_new_command`], without the round trip, which the follower has already checked.
pub fn decode_forwarded_command<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    decode_request(bytes, Limits::NEW_COMMAND)
}

/// Decodes a query, and rejects [unknown fields](super#unknown-fields).
pub fn decode_query<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    decode_request(bytes, Limits::QUERY)
}

fn decode_request<T: Serialize + DeserializeOwned>(bytes: &[u8], limits: Limits) -> Result<T, EncodingError> {
    let (request, reencoded) = decode_and_reencode(bytes, limits)?;
    if let Some(reencoded) = reencoded {
        require_all_reappear(bytes, &reencoded)?;
    }
    Ok(request)
}

/// Returns a command or query, and its own encoding if that may lack a key of `bytes`.
fn decode_and_reencode<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    limits: Limits,
) -> Result<(T, Option<Vec<u8>>), Error> {
    // The application's type may swallow errors, so it cannot be relied on to reject malformed input.
    require_well_formed(bytes, limits)?;
    let (value, may_have_ignored) = decode_noting_ignored(bytes, limits)?;
    if !may_have_ignored {
        return Ok((value, None));
    }
    let reencoded = to_vec(&value, usize::MAX, limits)?;
    Ok((value, if reencoded == bytes { None } else { Some(reencoded) }))
}

fn require_well_formed(bytes: &[u8], limits: Limits) -> Result<(), Error> {
    let mut deserializer = Deserializer::new(Input::Slice(bytes))?.with_limits(limits);
    deserializer.skip()?;
    deserializer.require_end()
}

/// Returns the value, and whether its type may have ignored a field.
fn decode_noting_ignored<T: DeserializeOwned>(bytes: &[u8], limits: Limits) -> Result<(T, bool), Error> {
    let mut deserializer = Deserializer::new(Input::Slice(bytes))?.with_limits(limits);
    Ok((deserializer.read_all()?, deserializer.may_have_ignored))
}

/// Encodes a value without verifying it. `max_bytes` is as for [`encode_within`].
fn to_vec<T: Serialize>(value: &T, max_bytes: usize, limits: Limits) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(128);
    serialize(value, &mut bytes, Overflow::Grow { max_bytes }, limits)?;
    Ok(bytes)
}

/// Encodes a state without verifying it. Fails early for a large one, like [`encode_within`].
pub(super) fn state_to_vec<T: Serialize>(state: &T, max_bytes: usize) -> Result<Vec<u8>, EncodingError> {
    Ok(to_vec(state, max_bytes, Limits::VALUE)?)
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
