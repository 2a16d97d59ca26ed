//! The rules that decoded values must obey, and the implementations of serde's traits.
//!
//! The features `prost` and `serde` both call `validate`, so they accept the same values.

#[cfg(feature = "serde")]
pub(crate) mod serde;
pub(crate) mod validate;

/// Why a message or a part of a log could not be decoded.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[cfg_attr(not(feature = "prost"), allow(dead_code, unreachable_pub, reason = "only `wire` exports it"))]
pub enum WireError {
    /// The bytes are not valid protobuf, or are incomplete.
    #[cfg(feature = "prost")]
    #[error("not a message: {0}")]
    Malformed(prost::DecodeError),
    /// The type of the message does not exist, or nodes do not send it to each other.
    #[error("messages of type {0} are not sent between nodes")]
    UnknownType(i32),
    /// The type of an entry does not exist.
    #[error("there is no entry type {0}")]
    UnknownEntryType(i32),
    /// The type of a membership change, or of its transition, does not exist.
    #[error("there is no membership change of type {0}")]
    UnknownChangeType(i32),
    /// The sender, the receiver or a member is node 0, which stands for no node.
    #[error("the sender, the receiver or a member is node 0: number nodes from 1")]
    ZeroId,
    /// The entries are not contiguous.
    #[error(transparent)]
    NotContiguous(#[from] crate::NotContiguous),
    /// A required field is missing, or has the wrong size.
    #[error("a {message} message needs {field}")]
    Missing {
        /// The type of the message.
        message: &'static str,
        /// The missing field.
        field: &'static str,
    },
}

crate::debug_with_message! {
    WireError: #[cfg(feature = "prost")] Malformed, UnknownType, UnknownEntryType, UnknownChangeType, ZeroId,
    NotContiguous, Missing
}

#[cfg(feature = "prost")]
impl From<prost::DecodeError> for WireError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Malformed(error)
    }
}

#[cfg(all(test, feature = "prost", feature = "serde"))]
mod tests;
