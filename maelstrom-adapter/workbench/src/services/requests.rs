//! The request types shared by all key-value stores, and their effect on a key.

use serde_json::Value;

use super::Service;
use crate::network::wire::Body;

/// A request to a store, without its key.
pub(super) enum Request {
    Read,
    Write(Value),
    Cas { from: Value, to: Value, creates: bool },
}

impl Request {
    /// Parses a body into the serialized key and the request.
    ///
    /// # Errors
    ///
    /// Returns the error response if the request is invalid.
    pub(super) fn parse(request: &Body, service: Service) -> Result<(String, Self), Body> {
        // Maelstrom's `lww-kv` ignores `create_if_not_exists`.
        let can_create = service != Service::LwwKv;
        let service = service.name();
        let field = |name: &str| {
            let missing = || error(12, &format!("request to {service} is missing field {name:?}"));
            request.get(name).cloned().ok_or_else(missing)
        };
        let parsed = match request.get("type").and_then(Value::as_str) {
            Some("read") => Self::Read,
            Some("write") => Self::Write(field("value")?),
            Some("cas") => Self::Cas {
                from: field("from")?,
                to: field("to")?,
                creates: can_create && request.get("create_if_not_exists") == Some(&Value::Bool(true)),
            },
            _ => return Err(error(10, &format!("{service} supports only read, write and cas"))),
        };
        Ok((field("key")?.to_string(), parsed))
    }

    /// Applies the request to a key's current value. Returns the response and the value to write, if any.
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
                (error(22, &format!("expected {from}, found {value}")), None)
            }
        }
    }
}

/// Returns a body with these fields.
pub(super) fn body<const N: usize>(kind: &str, fields: [(&str, Value); N]) -> Body {
    let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value));
    std::iter::once(("type".to_owned(), kind.into())).chain(fields).collect()
}

/// Returns an error body with a Maelstrom error code.
pub(super) fn error(code: i64, text: &str) -> Body {
    body("error", [("code", code.into()), ("text", text.into())])
}
