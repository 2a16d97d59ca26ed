//! The errors of Maelstrom's protocol.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The result of handlers. `main` can return it too.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// Why a request has failed. A handler returns this to refuse a request, and calls to other nodes return it
/// when they fail.
///
/// An error of a handler is sent as Maelstrom's `error` message. Use `?` to pass on the errors of calls.
///
/// ```
/// use maelstrom::{Error, ErrorCode};
///
/// let error = Error::new(ErrorCode::KeyDoesNotExist, "there is no key 7");
/// assert!(error.is_definite());
/// assert_eq!(error.to_string(), "there is no key 7 (error 20)");
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    code: ErrorCode,
    text: String,
}

impl Error {
    /// Creates an error with this code. The text is for people, and should say what to do.
    #[must_use]
    pub fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Returns the kind of error.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// Returns the text for people.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the operation certainly has no effect, now or later. See [`ErrorCode::is_definite`].
    #[must_use]
    pub fn is_definite(&self) -> bool {
        self.code.is_definite()
    }

    /// Reads the error from the body of a reply of type `error`.
    pub(crate) fn from_body(body: &str) -> Self {
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        let number = body["code"].as_u64().and_then(|number| u32::try_from(number).ok());
        let text = body["text"].as_str().unwrap_or("no reason was given");
        Self::new(number.map_or(ErrorCode::Crash, ErrorCode::from), text)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (error {})", self.text, self.code.number())
    }
}

/// Shows the same text as `Display`, because this is what the program prints if `main` returns the error.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

/// Converts an error of the node's own files or sockets. It becomes [`ErrorCode::Crash`], because part of the
/// work may have been done.
impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::new(ErrorCode::Crash, error.to_string())
    }
}

/// Converts an error about unexpected JSON. It becomes [`ErrorCode::Crash`], because part of the work may
/// have been done.
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::new(ErrorCode::Crash, error.to_string())
    }
}

/// The errors of Maelstrom's protocol, with their numbers.
///
/// A *definite* error guarantees that the operation has not happened and never will. After an *indefinite*
/// error, it may have happened, and may still happen. Maelstrom's checkers rely on this difference: if a node
/// answers a write with a definite error, and the write becomes visible later, the test fails.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
#[non_exhaustive]
pub enum ErrorCode {
    /// 0, indefinite. There was no answer in time.
    Timeout,
    /// 1, definite. There is no node with this name.
    NodeNotFound,
    /// 10, definite. The node does not support requests of this type.
    NotSupported,
    /// 11, definite. The request cannot be served now. The same request may succeed later.
    TemporarilyUnavailable,
    /// 12, definite. The request is invalid, and will always be.
    MalformedRequest,
    /// 13, indefinite. An unexpected error has happened.
    Crash,
    /// 14, definite. The operation was aborted.
    Abort,
    /// 20, definite. The operation needs a key that does not exist.
    KeyDoesNotExist,
    /// 21, definite. The operation should create a key that already exists.
    KeyAlreadyExists,
    /// 22, definite. The precondition of the operation is not met, for example that of a compare-and-set.
    PreconditionFailed,
    /// 30, definite. The transaction was aborted because of a conflict with another one.
    TxnConflict,
    /// Any other number, indefinite. Numbers from 1000 on are free for your own errors.
    Other(u32),
}

impl ErrorCode {
    /// The codes with names.
    const NAMED: [Self; 11] = [
        Self::Timeout,
        Self::NodeNotFound,
        Self::NotSupported,
        Self::TemporarilyUnavailable,
        Self::MalformedRequest,
        Self::Crash,
        Self::Abort,
        Self::KeyDoesNotExist,
        Self::KeyAlreadyExists,
        Self::PreconditionFailed,
        Self::TxnConflict,
    ];

    /// Returns the number in the reply.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::Timeout => 0,
            Self::NodeNotFound => 1,
            Self::NotSupported => 10,
            Self::TemporarilyUnavailable => 11,
            Self::MalformedRequest => 12,
            Self::Crash => 13,
            Self::Abort => 14,
            Self::KeyDoesNotExist => 20,
            Self::KeyAlreadyExists => 21,
            Self::PreconditionFailed => 22,
            Self::TxnConflict => 30,
            Self::Other(number) => number,
        }
    }

    /// Returns whether the operation certainly has no effect, now or later.
    #[must_use]
    pub const fn is_definite(self) -> bool {
        !matches!(self, Self::Timeout | Self::Crash | Self::Other(_))
    }
}

impl From<ErrorCode> for u32 {
    fn from(code: ErrorCode) -> Self {
        code.number()
    }
}

impl From<u32> for ErrorCode {
    fn from(number: u32) -> Self {
        Self::NAMED.into_iter().find(|code| code.number() == number).unwrap_or(Self::Other(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_reply_with_missing_fields_is_parsed_as_a_crash() {
        let error = Error::from_body(r#"{"type":"error","in_reply_to":1,"code":22,"text":"5 is not 4"}"#);
        assert_eq!(error, Error::new(ErrorCode::PreconditionFailed, "5 is not 4"));
        for body in [r#"{"type":"error"}"#, r#"{"type":"error","code":-1,"text":7}"#] {
            let error = Error::from_body(body);
            assert_eq!((error.code(), error.is_definite()), (ErrorCode::Crash, false), "{body}");
        }
    }

    #[test]
    fn error_codes_round_trip_through_numbers() {
        for number in 0..2000 {
            assert_eq!(ErrorCode::from(number).number(), number);
        }
        assert_eq!(ErrorCode::from(30), ErrorCode::TxnConflict);
    }
}
