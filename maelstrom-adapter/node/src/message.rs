//! Incoming messages.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::value::MapDeserializer;
use serde_json::value::RawValue;

use crate::{
    error::{Error, ErrorCode, Result},
    io::{encode::route, stdout::Outbox},
    node::Node,
    reply::ReturnAddress,
};

/// A message from a client or another node.
#[derive(Debug)]
pub struct Message<'a> {
    pub(crate) node: &'a Node,
    pub(crate) envelope: &'a Envelope<'a>,
}

impl<'a> Message<'a> {
    /// Returns the name of the sender.
    #[must_use]
    pub fn sender(&self) -> &'a str {
        &self.envelope.src
    }

    /// Returns the message `type`, or an empty string if there is none (it is optional between nodes).
    #[must_use]
    pub fn kind(&self) -> &'a str {
        &self.envelope.kind
    }

    /// Returns the body as JSON.
    #[must_use]
    pub fn body(&self) -> &'a str {
        self.envelope.body
    }

    /// Deserializes the body into a struct, or an enum with `#[serde(tag = "type")]`. `T` may borrow strings
    /// from the message.
    ///
    /// # Errors
    /// Returns an error suitable as a response: [`ErrorCode::NotSupported`] if the enum has no variant for
    /// the `type`, and [`ErrorCode::MalformedRequest`] otherwise.
    pub fn parse<T: Deserialize<'a>>(&self) -> Result<T> {
        parse(self.kind(), self.body())
    }

    /// Returns a handle for responding now or later, or `None` if the sender does not expect a response.
    #[must_use]
    pub fn return_address(&self) -> Option<ReturnAddress> {
        let address = self.envelope.return_address(self.node.outbox())?;
        let is_client = !self.node.is_member(self.sender());
        Some(if is_client { address.with_client_timeout() } else { address })
    }
}

/// Deserializes the body of a message of type `kind`. Returns the same errors as [`Message::parse`].
pub(crate) fn parse<'a, T: Deserialize<'a>>(kind: &str, body: &'a str) -> Result<T> {
    serde_json::from_str(body).map_err(|error| {
        if !kind.is_empty() && is_unknown::<T>(kind) {
            Error::new(ErrorCode::NotSupported, format!("unsupported request type {kind:?}"))
        } else {
            Error::new(ErrorCode::MalformedRequest, format!("malformed request: {error}"))
        }
    })
}

/// Returns the body's `type` field, or an empty string if it has none.
pub(crate) fn kind_of(body: &str) -> String {
    #[derive(Deserialize)]
    struct Typed {
        r#type: String,
    }
    serde_json::from_str(body).map_or_else(|_| String::new(), |Typed { r#type }| r#type)
}

/// Returns whether `T` is an enum without a variant for messages of type `kind`.
fn is_unknown<'a, T: Deserialize<'a>>(kind: &str) -> bool {
    // Probe with a message that has only a `type` field. Serde reports an unknown variant before any other
    // error.
    let message = [("type", kind.to_owned())].into_iter();
    matches!(T::deserialize(MapDeserializer::new(message)), Err(Mismatch::UnknownVariant))
}

/// A deserialization error that only records whether the variant was unknown.
#[derive(Debug)]
enum Mismatch {
    UnknownVariant,
    Other,
}

impl serde::de::Error for Mismatch {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::Other
    }

    fn unknown_variant(_: &str, _: &'static [&'static str]) -> Self {
        Self::UnknownVariant
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Mismatch {}

/// A parsed input line (`{"src": …, "dest": …, "body": {…}}`), including the body's reserved fields.
#[derive(Debug)]
pub(crate) struct Envelope<'a> {
    pub(crate) src: Cow<'a, str>,
    pub(crate) dest: Cow<'a, str>,
    /// The `type` field. Empty if missing or not a string.
    pub(crate) kind: Cow<'a, str>,
    /// `None` if the field is missing or not an integer, in which case no response can be sent.
    pub(crate) msg_id: Option<i64>,
    pub(crate) in_reply_to: Option<i64>,
    pub(crate) body: &'a str,
}

impl<'a> Envelope<'a> {
    /// Parses a line, ignoring unknown fields.
    ///
    /// # Errors
    /// Fails if the line is not a valid message. The sender gets no response.
    pub(crate) fn parse(line: &'a [u8]) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct Line<'a> {
            #[serde(borrow)]
            src: Cow<'a, str>,
            #[serde(borrow)]
            dest: Cow<'a, str>,
            #[serde(borrow)]
            body: &'a RawValue,
        }
        #[derive(Deserialize)]
        #[serde(expecting = "an object as the message body")]
        struct Reserved<'a> {
            #[serde(borrow, rename = "type")]
            kind: Option<&'a RawValue>,
            #[serde(borrow)]
            msg_id: Option<&'a RawValue>,
            #[serde(borrow)]
            in_reply_to: Option<&'a RawValue>,
        }
        let Line { src, dest, body } = serde_json::from_slice(line)?;
        let reserved: Reserved<'a> = serde_json::from_str(body.get())?;
        let integer = |value: Option<&RawValue>| value.and_then(|value| value.get().parse().ok());
        let msg_id = integer(reserved.msg_id);
        let in_reply_to = integer(reserved.in_reply_to);
        let kind = reserved.kind.and_then(|kind| unquoted(kind.get())).unwrap_or_default();
        Ok(Self { src, dest, kind, msg_id, in_reply_to, body: body.get() })
    }
}

impl Envelope<'_> {
    /// Returns the return address, if the sender expects a response.
    pub(crate) fn return_address(&self, outbox: &Outbox) -> Option<ReturnAddress> {
        let route = route(&self.dest, &self.src);
        self.msg_id.map(|msg_id| ReturnAddress::new(outbox.clone(), route, &self.kind, msg_id))
    }
}

/// Decodes a JSON string. Returns `None` for any other JSON value.
fn unquoted(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(Cow::Borrowed(inner))
    }
}
