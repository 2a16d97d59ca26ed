//! Validation of decoded values, and serde support.
//!
//! The features `prost` and `serde` both call `validate`, so they accept the same values.

#[cfg(feature = "prost")]
use alloc::string::String;

#[cfg(feature = "serde")]
pub(crate) mod serde;
pub(crate) mod validate;

/// An error decoding a message or persistent state.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[cfg_attr(not(feature = "prost"), allow(dead_code, unreachable_pub, reason = "only `wire` exports it"))]
pub enum WireError {
    /// The bytes are not valid protobuf, or are incomplete. The string describes the problem.
    #[cfg(feature = "prost")]
    #[error("malformed message: {0}")]
    Malformed(String),
    /// The message type is unknown, or is never sent between nodes.
    #[error("unsupported message type {0}")]
    UnknownType(i32),
    /// The entry type is unknown.
    #[error("unknown entry type {0}")]
    UnknownEntryType(i32),
    /// The membership change type or transition is unknown.
    #[error("unknown membership change type {0}")]
    UnknownChangeType(i32),
    /// The sender, the receiver or a member has the reserved node ID 0.
    #[error("sender, receiver or member has node ID 0; node IDs must be nonzero")]
    ZeroId,
    /// The entries are not contiguous.
    #[error(transparent)]
    NotContiguous(#[from] crate::NotContiguous),
    /// A required field is missing, or has the wrong size.
    #[error("{message} message is missing {field}")]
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
impl WireError {
    /// Not a `From` implementation, which would make prost's version a part of the public API.
    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    pub(crate) fn malformed(error: prost::DecodeError) -> Self {
        Self::Malformed(alloc::format!("{error}"))
    }
}

#[cfg(all(test, feature = "prost", feature = "serde"))]
mod tests;
