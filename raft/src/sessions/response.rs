//! The responses to commands of sessions, and how they are stored.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionId;
use crate::state_machine::RestoreError;

/// The response to a [`SessionCommand`](super::SessionCommand).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use = "a command may have been refused"]
pub enum SessionResponse<R> {
    /// The state machine has applied the command, now or when it came for the first time. This is its response.
    Applied(R),
    /// The session was opened, and this is its id.
    Opened(SessionId),
    /// The session stays open.
    KeptAlive,
    /// The session was closed.
    Closed,
    /// The command was refused, and was not passed to the state machine.
    Refused(SessionRefusal),
    /// Time has passed.
    Done,
}

/// The reason why a committed command was not passed to the state machine.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SessionRefusal {
    /// The session no longer exists: no command came for too long, it had to make room for others, or it was closed.
    /// The command may have been applied before that.
    #[error("the session has ended: open another")]
    Expired,
    /// The client has acknowledged this sequence number, which means that it no longer waits for the response. The
    /// command was applied before, or never will be.
    #[error("the client has already acknowledged this sequence number: give each command a new one")]
    Acknowledged,
    /// The session already stores the maximum number of responses
    /// ([`SessionOptions::window`](super::SessionOptions::window)). The client can send the same command again later.
    #[error("the session has too many commands without a response: wait for earlier ones first")]
    WindowFull,
    /// The bytes are not a valid command.
    #[error("the bytes are not a session command: encode them with `SessionCommand`")]
    NotUnderstood,
    /// The command **was applied** when it came for the first time, but its response was discarded to stay within [the
    /// limit](super#limits).
    #[error(
        "the command was applied, so do not send it again, but its reply is no longer stored: reply with less, and read \
         the rest with a query"
    )]
    ResponseDiscarded,
}

quorate_consensus::debug_as_display!(SessionRefusal);

/// A response that can be stored, so that a client gets it again when it sends the same command again.
///
/// This is implemented for bytes, strings, integers, `bool`, `()`, and options and results of these types. Implement it
/// for your own types, for example with a serializer of your choice:
///
/// ```
/// use bytes::Bytes;
/// use quorate::{RestoreError, sessions::StoredResponse};
///
/// #[derive(Clone, PartialEq, Debug)]
/// enum Withdrawal {
///     Paid,
///     Short { by: u64 },
/// }
///
/// impl StoredResponse for Withdrawal {
///     fn encode(&self, out: &mut Vec<u8>) {
///         let short_by = match self {
///             Self::Paid => None,
///             Self::Short { by } => Some(*by),
///         };
///         short_by.encode(out);
///     }
///     fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
///         let short_by = Option::<u64>::decode(bytes)?;
///         Ok(short_by.map_or(Self::Paid, |by| Self::Short { by }))
///     }
/// }
///
/// let mut bytes = Vec::new();
/// Withdrawal::Short { by: 3 }.encode(&mut bytes);
/// assert_eq!(Withdrawal::decode(bytes.into())?, Withdrawal::Short { by: 3 });
/// # Ok::<(), RestoreError>(())
/// ```
pub trait StoredResponse: Clone + Send + Sync + 'static {
    /// Appends the encoded response to `out`. The library stores the length itself.
    fn encode(&self, out: &mut Vec<u8>);

    /// Returns about how many bytes the response needs, for [the limit](super#limits). By default, this encodes
    /// it.
    fn size(&self) -> usize {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.len()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// [`RestoreError`] if the bytes are not a response. The node stops, as it does if a snapshot cannot be restored.
    fn decode(bytes: Bytes) -> Result<Self, RestoreError>;
}

impl StoredResponse for () {
    fn encode(&self, _out: &mut Vec<u8>) {}

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        <[u8; 0]>::try_from(&*bytes).map(drop).map_err(RestoreError::new)
    }
}

impl StoredResponse for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn size(&self) -> usize {
        self.len()
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        Ok(bytes)
    }
}

impl StoredResponse for Vec<u8> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn size(&self) -> usize {
        self.len()
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        Ok(bytes.to_vec())
    }
}

impl StoredResponse for String {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn size(&self) -> usize {
        self.len()
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        Self::from_utf8(bytes.to_vec()).map_err(RestoreError::new)
    }
}

impl StoredResponse for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        match &*bytes {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(RestoreError::new("a response of type `bool` must be 0 or 1")),
        }
    }
}

macro_rules! whole_numbers {
    ($($number:ty),*) => { $(
        impl StoredResponse for $number {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn size(&self) -> usize {
                size_of::<Self>()
            }

            fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
                Ok(Self::from_le_bytes((&*bytes).try_into().map_err(RestoreError::new)?))
            }
        }
    )* };
}

whole_numbers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

/// `None` has no bytes. `Some` is a 1, followed by the bytes of the value.
impl<T: StoredResponse> StoredResponse for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        if let Some(value) = self {
            out.push(1);
            value.encode(out);
        }
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        match bytes.first() {
            None => Ok(None),
            Some(1) => T::decode(bytes.slice(1..)).map(Some),
            Some(_) => Err(RestoreError::new("an optional response must be empty or begin with 1")),
        }
    }
}

/// `Ok` is a 1 and `Err` is a 0, followed by the bytes of the value.
impl<T: StoredResponse, E: StoredResponse> StoredResponse for Result<T, E> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Ok(value) => {
                out.push(1);
                value.encode(out);
            }
            Err(error) => {
                out.push(0);
                error.encode(out);
            }
        }
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        match bytes.first() {
            Some(1) => T::decode(bytes.slice(1..)).map(Ok),
            Some(0) => E::decode(bytes.slice(1..)).map(Err),
            _ => Err(RestoreError::new("a response that is a result must begin with 0 or 1")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    fn comes_back<R: StoredResponse + PartialEq + Debug>(response: &R) {
        let mut bytes = Vec::new();
        response.encode(&mut bytes);
        assert_eq!(&R::decode(bytes.into()).unwrap(), response);
    }

    #[test]
    fn what_was_kept_comes_back_as_it_was() {
        comes_back(&());
        comes_back(&Bytes::from_static(b"bytes"));
        comes_back(&vec![1u8, 2, 3]);
        comes_back(&String::from("words"));
        comes_back(&true);
        comes_back(&u64::MAX);
        comes_back(&i64::MIN);
        comes_back(&None::<u64>);
        comes_back(&Some(Some(String::new())));
        comes_back(&Some(None::<u8>));
        comes_back(&Ok::<u16, String>(3));
        comes_back(&Err::<(), _>(String::from("no")));
    }

    #[test]
    fn what_was_never_kept_is_an_error() {
        let bytes = || Bytes::from_static(&[7, 7, 7]);
        assert!(<()>::decode(bytes()).is_err());
        assert!(bool::decode(bytes()).is_err());
        assert!(u64::decode(bytes()).is_err());
        assert!(Option::<u8>::decode(bytes()).is_err());
        assert!(Result::<u8, u8>::decode(bytes()).is_err());
        assert!(String::decode(Bytes::from_static(&[0xff])).is_err());
    }
}
