//! The requests to a store, and their effect on a key. They are the same for all stores.

use serde_json::Value;

use crate::network::wire::Body;

/// A request to a store, without its key.
pub(super) enum Request {
    Read,
    Write(Value),
    Cas { from: Value, to: Value, creates: bool },
}

impl Request {
    /// Returns the key as text, and the request.
    ///
    /// # Errors
    ///
    /// If the request is invalid, returns the answer to it.
    pub(super) fn parse(request: &Body, service: &str) -> Result<(String, Self), Body> {
        let field = |name: &str| {
            let missing = || error(12, &format!("the request to {service} lacks the field {name:?}"));
            request.get(name).cloned().ok_or_else(missing)
        };
        let parsed = match request.get("type").and_then(Value::as_str) {
            Some("read") => Self::Read,
            Some("write") => Self::Write(field("value")?),
            Some("cas") => Self::Cas {
                from: field("from")?,
                to: field("to")?,
                creates: request.get("create_if_not_exists") == Some(&Value::Bool(true)),
            },
            _ => return Err(error(10, &format!("{service} answers read, write and cas, and nothing else"))),
        };
        Ok((field("key")?.to_string(), parsed))
    }

    /// Returns the answer if the key has this value, and the new value if the request writes one.
    pub(super) fn apply(&self, held: Option<&Value>) -> (Body, Option<Value>) {
        match (self, held) {
            (Self::Read, Some(value)) => (body("read_ok", [("value", value.clone())]), None),
            (Self::Write(new), _) => (body("write_ok", []), Some(new.clone())),
            (Self::Cas { to, creates: true, .. }, None) => (body("cas_ok", []), Some(to.clone())),
            (Self::Read | Self::Cas { .. }, None) => (error(20, "key does not exist"), None),
            (Self::Cas { from, to, .. }, Some(value)) if from == value => {
                (body("cas_ok", []), Some(to.clone()))
            }
            (Self::Cas { from, .. }, Some(value)) => {
                (error(22, &format!("the value is {value}, not {from}")), None)
            }
        }
    }
}

/// Returns a body with these fields.
pub(super) fn body<const N: usize>(kind: &str, fields: [(&str, Value); N]) -> Body {
    let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value));
    std::iter::once(("type".to_owned(), kind.into())).chain(fields).collect()
}

/// Returns an error with a code of Maelstrom's protocol.
pub(super) fn error(code: i64, text: &str) -> Body {
    body("error", [("code", code.into()), ("text", text.into())])
}
