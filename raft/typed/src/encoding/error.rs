//! Encoding and decoding errors. Servers log decoding errors, so these name fields and types, but never values.

use std::{any::type_name, fmt::Display, io, sync::Arc};

use cbor4ii::core::error::{DecodeError, EncodeError};
use serde::de::{Expected, Unexpected};

/// Field names come from the input and may be of any length, so messages are truncated to this many characters.
const REASON_CHARS_MAX: usize = 300;

/// The start of serde's message for an `untagged` enum. The rest is the name of the type.
const NO_UNTAGGED_VARIANT: &str = "data did not match any variant of untagged enum ";

/// Why a value cannot be encoded or decoded.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodingError {
    /// The bytes were written by another version of this library, or are not in this format at all.
    #[error("unknown encoding format {0:#04x}, possibly from another version")]
    UnknownFormat(u8),
    /// The bytes are not a valid value of the type: either the type has changed since they were encoded, or
    /// they are corrupt. The string describes the mismatch, without any value from the data.
    #[error("the data does not match the expected type ({0}) and may be from another version")]
    TypeMismatch(Arc<str>),
    /// There are trailing bytes after the value.
    #[error("trailing bytes after the value, which may be from another version")]
    TrailingBytes,
    /// A command or query has an [unknown field](crate#unknown-fields). The string is its name.
    #[error("unknown field `{0}`: this version ignores it, or encodes the value without that key")]
    UnknownField(Arc<str>),
    /// A stored state has data in this field, which its type [would lose](crate::Replicated::REMOVED_FIELDS). The
    /// string is the name to list there, so it starts with a dot if the field is at the top level.
    #[error(
        "the stored state has data in the field `{name}`, which this build would lose; if a later build added it, run that \
         build, where a new field must be an `Option` or have `skip_serializing_if`; if it was renamed, keep its \
         name with `#[serde(rename)]`; if it was removed, or `#[serde(from)]` converts it, add {0:?} to \
         `Replicated::REMOVED_FIELDS`",
        name = .0.strip_prefix('.').unwrap_or(.0)
    )]
    LostField(Arc<str>),
    /// The value is [nested too deeply](crate#which-types).
    #[error(
        "the value is nested too deeply (the limit is 100 levels for a command, otherwise 128); flatten it \
         into a list or map, or send it as text or bytes"
    )]
    TooDeep,
    /// A new command or query [would take too much memory](crate#which-types).
    #[error(
        "the request would take more than 320 MiB when decoded, or has more than 250,000 maps, or more than \
         1,250,000 lists, maps and structs inside `tag`, `untagged`, `flatten` or a `Value`; split it, or send it as \
         text or bytes"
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

impl Error {
    /// Returns a decoding error with a message of this crate, which must not contain a value. `Error::custom` resolves
    /// to this method, whereas generic code reaches serde's, which drops the message.
    #[cold]
    pub(super) fn custom(message: impl Display) -> Self {
        EncodingError::TypeMismatch(reason(message)).into()
    }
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
            DecodeError::Eof { .. } => Self::custom("unexpected end of input"),
            error => Self::custom(format_args!("invalid CBOR: {error}")),
        }
    }
}

impl serde::ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        EncodingError::NotSerialized(reason(message)).into()
    }
}

/// Overrides each of serde's messages that quotes the input. The others are overridden because they would call `custom`.
impl serde::de::Error for Error {
    /// Drops the message, because a `Deserialize` implementation may have put the value into it.
    fn custom<T: Display>(message: T) -> Self {
        let message = message.to_string();
        if message.starts_with(NO_UNTAGGED_VARIANT) {
            return Self::custom(message);
        }
        Self::custom(format_args!(
            "a `Deserialize` implementation rejected a value with a `{}`",
            type_name::<T>()
        ))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format_args!("invalid type: {}, expected {expected}", without_value(found)))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format_args!("invalid value: {}, expected {expected}", without_value(found)))
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        Self::custom(format_args!("invalid length {length}, expected {expected}"))
    }

    fn unknown_variant(_found: &str, expected: &'static [&'static str]) -> Self {
        Self::custom(format_args!("unknown variant, expected {}", one_of(expected)))
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        Self::custom(format_args!("unknown field `{field}`, expected {}", one_of(expected)))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::custom(format_args!("missing field `{field}`"))
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::custom(format_args!("duplicate field `{field}`"))
    }
}

/// Returns a description of the type of `found`.
fn without_value(found: Unexpected<'_>) -> Unexpected<'_> {
    match found {
        Unexpected::Bool(_) => Unexpected::Other("boolean"),
        Unexpected::Unsigned(_) | Unexpected::Signed(_) => Unexpected::Other("integer"),
        Unexpected::Float(_) => Unexpected::Other("floating point number"),
        Unexpected::Char(_) | Unexpected::Str(_) => Unexpected::Other("string"),
        Unexpected::Bytes(_) => Unexpected::Other("byte array"),
        // Serde puts the digits of a 128-bit integer here.
        Unexpected::Other(_) => Unexpected::Other("other data"),
        Unexpected::Unit
        | Unexpected::Option
        | Unexpected::NewtypeStruct
        | Unexpected::Seq
        | Unexpected::Map
        | Unexpected::Enum
        | Unexpected::UnitVariant
        | Unexpected::NewtypeVariant
        | Unexpected::TupleVariant
        | Unexpected::StructVariant => found,
    }
}

fn one_of(names: &[&str]) -> String {
    if names.is_empty() { "none".to_owned() } else { format!("`{}`", names.join("` or `")) }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use serde::{Deserialize, Serialize, de::DeserializeOwned};

    use crate::encoding::{decode, encode};

    #[derive(Deserialize)]
    enum Color {
        Red,
    }

    #[derive(Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Unit,
    }

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Unit,
    }

    #[derive(Deserialize)]
    #[serde(try_from = "String")]
    struct Validated;

    impl TryFrom<String> for Validated {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("{text} is not valid"))
        }
    }

    /// Returns the error from decoding `value` as a `T`.
    fn error<T: DeserializeOwned>(value: &(impl Serialize + DeserializeOwned)) -> String {
        decode::<T>(&encode(value).unwrap()).map(drop).unwrap_err().to_string()
    }

    #[test]
    fn decoding_error_names_types_but_no_values() {
        let text = "pin 4711".to_owned();
        let errors = [
            (error::<u64>(&text), "invalid type: string, expected u64"),
            (error::<String>(&4711), "invalid type: integer, expected a string"),
            (error::<String>(&4711.5), "invalid type: floating point number, expected a string"),
            (error::<String>(&(4711 * 10_u128.pow(30))), "expected a string"),
            (error::<u8>(&-4711), "invalid value: integer, expected u8"),
            (error::<char>(&text), "invalid value: string, expected a character"),
            (error::<f32>(&4.711e300), "does not fit into an f32"),
            (error::<Color>(&text), "unknown variant, expected `Red`"),
            (error::<Tagged>(&serde_json::json!({ "type": text })), "unknown variant, expected `Unit`"),
            (error::<Untagged>(&text), "any variant of untagged enum Untagged"),
            (error::<Validated>(&text), "`Deserialize` implementation rejected"),
            (error::<IpAddr>(&text), "AddrParseError"),
        ];
        for (error, expected) in errors {
            assert!(error.contains(expected) && !error.contains("711"), "{error}");
        }
    }
}
