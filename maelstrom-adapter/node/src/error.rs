//! Maelstrom protocol errors.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The result type for handlers and `main`.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// A request error, returned by handlers to reject a request and by failed calls to other nodes.
///
/// A handler's error is sent as a Maelstrom `error` message. Use `?` to propagate errors from calls.
///
/// ```
/// use maelstrom::{Error, ErrorCode};
///
/// let error = Error::new(ErrorCode::KeyDoesNotExist, "key 7 does not exist");
/// assert!(error.is_definite());
/// assert_eq!(error.to_string(), "key 7 does not exist (error 20)");
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    code: ErrorCode,
    text: String,
}

impl Error {
    /// Creates an error with a code and a human-readable message, which should suggest a remedy.
    #[must_use]
    pub fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Returns the error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// Returns the human-readable message.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the operation is guaranteed never to take effect. See [`ErrorCode::is_definite`].
    #[must_use]
    pub fn is_definite(&self) -> bool {
        self.code.is_definite()
    }

    /// Parses the body of an `error` response.
    pub(crate) fn from_body(body: &str) -> Self {
        // Raw values cost no memory, however large they are, and one invalid field does not hide the other.
        #[derive(Default, Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            code: Option<&'a RawValue>,
            #[serde(borrow)]
            text: Option<&'a RawValue>,
        }
        let fields: Fields<'_> = serde_json::from_str(body).unwrap_or_default();
        let number = fields.code.and_then(|code| code.get().parse::<u32>().ok());
        let text = fields.text.and_then(|text| serde_json::from_str(text.get()).ok());
        let text = text.unwrap_or_else(|| "no reason was given".to_owned());
        Self::new(number.map_or(ErrorCode::Crash, ErrorCode::from), text)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (error {})", self.text, self.code.number())
    }
}

/// Delegates to `Display`, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

/// Converts a local I/O error to [`ErrorCode::Crash`], because the request may have been partially executed.
impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::new(ErrorCode::Crash, error.to_string())
    }
}

/// Converts a JSON error to [`ErrorCode::Crash`], because the request may have been partially executed.
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::new(ErrorCode::Crash, error.to_string())
    }
}

/// A Maelstrom protocol error code.
///
/// A *definite* error guarantees that the operation has not taken effect and never will. After an
/// *indefinite* error, it may have taken effect, or may still do so. Maelstrom's checkers rely on this
/// distinction: the test fails if a write that returned a definite error later becomes visible.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
#[non_exhaustive]
pub enum ErrorCode {
    /// The request timed out (code 0, indefinite).
    Timeout,
    /// The destination node does not exist (code 1, definite).
    NodeNotFound,
    /// The node does not support this request type (code 10, definite).
    NotSupported,
    /// The request cannot be served now, but a retry may succeed (code 11, definite).
    TemporarilyUnavailable,
    /// The request is invalid, and retrying will not help (code 12, definite).
    MalformedRequest,
    /// An unexpected error occurred (code 13, indefinite).
    Crash,
    /// The operation was aborted (code 14, definite).
    Abort,
    /// The requested key does not exist (code 20, definite).
    KeyDoesNotExist,
    /// The key to be created already exists (code 21, definite).
    KeyAlreadyExists,
    /// A precondition failed, for example in a compare-and-set (code 22, definite).
    PreconditionFailed,
    /// The transaction was aborted because it conflicted with another (code 30, definite).
    TxnConflict,
    /// Any other code (indefinite). Codes of 1000 and above are available for application errors.
    Other(u32),
}

impl ErrorCode {
    /// All codes except `Other`.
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

    /// Returns the numeric code used on the wire.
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

    /// Returns whether the operation is guaranteed never to take effect.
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
