//! The errors of encoding and decoding.

use std::{fmt::Display, io, sync::Arc};

use cbor4ii::core::error::{DecodeError, EncodeError};

/// Serde's messages may quote a whole value. They are cut to this number of characters.
const REASON_CHARS_MAX: usize = 300;

/// Why a value cannot be encoded or decoded.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodingError {
    /// The bytes were written by another version of this library, or are not in this format at all.
    #[error("format {0:#04x} is not known here: run a version that can read it")]
    UnknownFormat(u8),
    /// The bytes are not a valid value of the type. Either the type has changed since they were encoded, or
    /// they are damaged. The text says what does not match.
    #[error(
        "the bytes are not a value of the expected type ({0}): decode them with the version that has encoded \
         them"
    )]
    OtherType(Arc<str>),
    /// There are more bytes after the end of the value.
    #[error("bytes follow the value: decode them with the version that has encoded them")]
    TrailingBytes,
    /// A command has a field with this name, and its type in this program does not.
    #[error("the field `{0}` is not known here: run a version that has it")]
    UnknownField(Arc<str>),
    /// A new command has so many fields with an `alias`, or that this program would leave out, that it would
    /// take too long to find out whether all of them are known.
    #[error("the command has too many fields that this program encodes differently: send smaller commands")]
    TooComplex,
    /// The value is [nested too deeply](crate::typed#which-types).
    #[error("the value is nested more than 128 levels deep: store its parts in a list or a map instead")]
    TooDeep,
    /// The value's own implementation of `Serialize` has failed with this message.
    #[error("the value's own implementation of `Serialize` has failed: {0}")]
    NotSerialized(Arc<str>),
    /// Decoding the value would fail, or would return [another value](crate::typed#which-types). The text
    /// says which.
    #[error(
        "the value would not be the same after decoding ({0}): check the serde attributes of its type, such \
         as `untagged`, or `skip_serializing_if` without `default`"
    )]
    NotPreserved(Arc<str>),
    /// The state is stored on the disks of other servers, and is too large to be sent as a whole.
    #[error(
        "a state on disk is not sent as a whole to a program without a replica: read a part of it with \
         `query`"
    )]
    StaysOnDisk,
    /// A reply or a state is too large to be sent to another process.
    #[error(
        "it has more than the {max} bytes that fit into a message: ask for less at a time \
         (`Replicated::query`), or raise `tcp.max_message_bytes` on all servers"
    )]
    TooLarge {
        /// The maximum size in bytes.
        max: usize,
    },
}

quorate_consensus::debug_with_message! {
    EncodingError: UnknownFormat, OtherType, TrailingBytes, UnknownField, TooComplex, TooDeep, NotSerialized,
    NotPreserved, StaysOnDisk, TooLarge
}

/// The error of the serializers and the deserializer: that of a snapshot's stream, or an [`EncodingError`] in
/// an [`io::Error`]. Either takes only one word, which matters because each of their many calls returns it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(in crate::typed) struct Error(#[from] io::Error);

/// Returns `message` as the text of an [`EncodingError`].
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
        error.0.downcast().unwrap_or_else(|error| Self::OtherType(reason(error)))
    }
}

impl From<Error> for io::Error {
    /// Returns the original error of a stream. The storage needs it to tell a full disk from a broken one.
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
    #[expect(clippy::wildcard_enum_match_arm, reason = "all others say in which way the bytes are not CBOR")]
    fn from(error: DecodeError<Self>) -> Self {
        match error {
            DecodeError::Read(error) => error,
            DecodeError::Eof { .. } => serde::de::Error::custom("they end too early"),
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
        EncodingError::OtherType(reason(message)).into()
    }
}
