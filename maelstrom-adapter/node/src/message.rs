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

    /// Returns the `type`, or an empty string if the message has none, as is possible between nodes.
    #[must_use]
    pub fn kind(&self) -> &'a str {
        &self.envelope.kind
    }

    /// Returns the body as JSON.
    #[must_use]
    pub fn body(&self) -> &'a str {
        self.envelope.body
    }

    /// Converts the body to a `T`: a struct, or an enum with `#[serde(tag = "type")]`. It can borrow strings
    /// from the message.
    ///
    /// # Errors
    /// Returns the error to answer with: [`ErrorCode::NotSupported`] if the enum has no variant for the
    /// `type`, or else [`ErrorCode::MalformedRequest`].
    pub fn parse<T: Deserialize<'a>>(&self) -> Result<T> {
        parse(self.kind(), self.body())
    }

    /// Returns an address for the answer, which can be used now or later, or `None` if the sender does not
    /// wait for an answer.
    #[must_use]
    pub fn return_address(&self) -> Option<ReturnAddress> {
        let address = self.envelope.return_address(self.node.outbox())?;
        let is_client = !self.node.names().iter().any(|name| name == self.sender());
        Some(if is_client { address.of_client() } else { address })
    }
}

/// Converts the body of a message of type `kind`. The errors are those of [`Message::parse`].
pub(crate) fn parse<'a, T: Deserialize<'a>>(kind: &str, body: &'a str) -> Result<T> {
    serde_json::from_str(body).map_err(|error| {
        if !kind.is_empty() && is_unknown::<T>(kind) {
            Error::new(ErrorCode::NotSupported, format!("this node knows no request of type {kind:?}"))
        } else {
            Error::new(ErrorCode::MalformedRequest, format!("the request is not as it should be: {error}"))
        }
    })
}

/// Returns the type of a message with this body.
pub(crate) fn kind_of(body: &str) -> String {
    #[derive(Deserialize)]
    struct Typed {
        r#type: String,
    }
    serde_json::from_str(body).map_or_else(|_| String::new(), |Typed { r#type }| r#type)
}

/// Returns whether `T` is an enum without a variant for messages of type `kind`.
fn is_unknown<'a, T: Deserialize<'a>>(kind: &str) -> bool {
    // This tries a message that only has a type. An enum looks for the variant first, before it reports any
    // other error.
    let message = [("type", kind.to_owned())].into_iter();
    matches!(T::deserialize(MapDeserializer::new(message)), Err(Mismatch::UnknownVariant))
}

/// Why a message does not match a type, as far as this matters here.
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

/// A line from stdin: `{"src": …, "dest": …, "body": {…}}`, with the reserved fields of the body.
#[derive(Debug)]
pub(crate) struct Envelope<'a> {
    pub(crate) src: Cow<'a, str>,
    pub(crate) dest: Cow<'a, str>,
    /// Empty if it is missing or not a string.
    pub(crate) kind: Cow<'a, str>,
    /// `None` if it is missing or not an integer. Then the message cannot be answered.
    pub(crate) msg_id: Option<i64>,
    pub(crate) in_reply_to: Option<i64>,
    pub(crate) body: &'a str,
}

impl<'a> Envelope<'a> {
    /// Reads a line. Unknown fields are ignored.
    ///
    /// # Errors
    /// Describes what is wrong. The sender gets no answer.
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
        #[serde(expecting = "an object as body")]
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
    /// Returns the address for the answer, if the sender waits for one.
    pub(crate) fn return_address(&self, outbox: &Outbox) -> Option<ReturnAddress> {
        let route = route(&self.dest, &self.src);
        self.msg_id.map(|msg_id| ReturnAddress::new(outbox.clone(), route, &self.kind, msg_id))
    }
}

/// Returns the string in `json`, or `None` if it is another value.
fn unquoted(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(Cow::Borrowed(inner))
    }
}
