//! Encoding and decoding errors.

use std::{fmt::Display, io, sync::Arc};

use cbor4ii::core::error::{DecodeError, EncodeError};

/// Serde's messages may quote a whole value, so they are truncated to this many characters.
const REASON_CHARS_MAX: usize = 300;

/// Why a value cannot be encoded or decoded.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodingError {
    /// The bytes were written by another version of this library, or are not in this format at all.
    #[error("unknown encoding format {0:#04x}, possibly from another version")]
    UnknownFormat(u8),
    /// The bytes are not a valid value of the type: either the type has changed since they were encoded, or
    /// they are corrupt. The string describes the mismatch.
    #[error("the data does not match the expected type ({0}) and may be from another version")]
    TypeMismatch(Arc<str>),
    /// There are trailing bytes after the value.
    #[error("trailing bytes after the value, which may be from another version")]
    TrailingBytes,
    /// A command or query has an [unknown field](crate#unknown-fields). The string is its path: the enclosing
    /// keys and its own, joined by dots.
    #[error("unknown field `{0}`: this version ignores it, or encodes the value without that key")]
    UnknownField(Arc<str>),
    /// A stored state has data in this field, which its type [would lose](crate::Replicated::REMOVED_FIELDS).
    #[error(
        "the stored state has data in the field `{0}`, which this build would lose; run a build that has the field, \
         or to discard the data, add {0:?} to `Replicated::REMOVED_FIELDS`"
    )]
    LostField(Arc<str>),
    /// The value is [nested too deeply](crate#which-types).
    #[error(
        "the value is nested too deeply (the limit is 100 levels for a command, otherwise 128); flatten it \
         into a list or map, or send it as text or bytes"
    )]
    TooDeep,
    /// A new command or query has [too many maps or lists](crate#which-types).
    #[error(
        "the request has more than 250,000 maps, or 1,250,000 lists, maps and structs inside `tag`, `untagged`, \
         `flatten` or a `Value`; split it, or send it as text or bytes"
    )]
    TooComplex,
    /// The value's `Serialize` implementation failed with this message.
    #[error("the value's `Serialize` implementation failed: {0}")]
    NotSerialized(Arc<str>),
    /// Decoding the value would fail or return [a different value](crate#which-types). The string says
    /// which.
    #[error(
        "the value does not survive an encoding round trip ({0}); check its type for serde attributes such \
         as `untagged`, or `skip_serializing_if` without `default`"
    )]
    RoundTripMismatch(Arc<str>),
    /// The state is stored on other servers' disks and is too large to send in full.
    #[error(
        "cannot send an entire on-disk state machine to a process without a replica; read part of it with \
         `query`"
    )]
    StaysOnDisk,
    /// A reply or state is too large to send to another process. Request less data at a time, or raise
    /// `tcp.max_message_bytes` on all servers.
    #[error(
        "the value exceeds the {max} bytes that fit in a message (`tcp.max_message_bytes` minus a header); \
         request less data at a time with `Replicated::query`"
    )]
    TooLarge {
        /// The maximum size in bytes.
        max: usize,
    },
}

quorate_consensus::debug_with_message! {
    EncodingError: UnknownFormat, TypeMismatch, TrailingBytes, UnknownField, LostField, TooDeep, TooComplex, NotSerialized,
    RoundTripMismatch, StaysOnDisk, TooLarge
}

/// The serializer and deserializer error: either an I/O error from a snapshot stream, or an [`EncodingError`]
/// wrapped in an [`io::Error`]. It is one word in size, which matters because every serde call returns it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct Error(#[from] io::Error);

/// Truncates `message` for use in an [`EncodingError`].
pub(super) fn reason(message: impl Display) -> Arc<str> {
    message.to_string().chars().take(REASON_CHARS_MAX).collect::<String>().into()
}

impl From<EncodingError> for Error {
    #[cold]
    fn from(error: EncodingError) -> Self {
        Self(io::Error::other(error))
    }
}

impl From<Error> for EncodingError {
    fn from(error: Error) -> Self {
        error.0.downcast().unwrap_or_else(|error| Self::TypeMismatch(reason(error)))
    }
}

impl From<Error> for io::Error {
    /// Returns the stream's original error, which the storage needs to distinguish a full disk from a failed
    /// one.
    fn from(error: Error) -> Self {
        error.0
    }
}

impl From<EncodeError<Self>> for Error {
    #[cold]
    fn from(error: EncodeError<Self>) -> Self {
        if let EncodeError::Write(error) = error { error } else { serde::ser::Error::custom(error) }
    }
}

impl From<DecodeError<Self>> for Error {
    #[cold]
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other variants describe invalid CBOR")]
    fn from(error: DecodeError<Self>) -> Self {
        match error {
            DecodeError::Read(error) => error,
            DecodeError::Eof { .. } => serde::de::Error::custom("unexpected end of input"),
            error => serde::de::Error::custom(format_args!("invalid CBOR: {error}")),
        }
    }
}

impl serde::ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        EncodingError::NotSerialized(reason(message)).into()
    }
}

impl serde::de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        EncodingError::TypeMismatch(reason(message)).into()
    }
}
