//! Encodes messages as JSON lines.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::{Error, ErrorCode};

/// Encodes the start of a message, up to its body.
pub(crate) fn route(from: &str, to: &str) -> Vec<u8> {
    let mut route = b"{\"src\":".to_vec();
    append_string(&mut route, from);
    route.extend_from_slice(b",\"dest\":");
    append_string(&mut route, to);
    route.extend_from_slice(b",\"body\":");
    route
}

/// Appends `text` as a JSON string.
fn append_string(out: &mut Vec<u8>, text: &str) {
    // This cannot fail: every string can be written as JSON, and writing to a vector always succeeds.
    let _ = serde_json::to_writer(out, text);
}

/// The fields that the library adds to a body.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reserved<'a> {
    /// The `type` to add if the body has none.
    pub(crate) kind: Option<&'a str>,
    /// The `msg_id` or `in_reply_to` field. Overrides the same field in the body.
    pub(crate) number: Option<(&'static str, i64)>,
}

/// Appends a JSON object with the reserved fields followed by `fields`. `()` is treated as an empty object.
pub(crate) fn append_body<T: Serialize + ?Sized>(
    out: &mut Vec<u8>,
    fields: &T,
    reserved: Reserved<'_>,
) -> Result<(), NotAnObject> {
    #[derive(Deserialize)]
    struct Given {
        r#type: Option<IgnoredAny>,
        msg_id: Option<IgnoredAny>,
        in_reply_to: Option<IgnoredAny>,
    }
    let start = out.len();
    let is_written = serde_json::to_writer(&mut *out, fields).is_ok();
    if out[start..] == *b"null" {
        out.truncate(start);
        out.extend_from_slice(b"{}");
    }
    let is_object = is_written && out[start..].starts_with(b"{");
    let given = if is_object { serde_json::from_slice::<Given>(&out[start..]).ok() } else { None };
    let Some(given) = given else {
        out.truncate(start);
        return Err(NotAnObject);
    };
    if let Some((name, _)) = reserved.number
        && (given.msg_id.is_some() || given.in_reply_to.is_some())
    {
        let mut fields: Map<String, Value> = serde_json::from_slice(&out[start..]).unwrap_or_default();
        fields.remove(name);
        out.truncate(start);
        let _ = serde_json::to_writer(&mut *out, &fields);
    }
    let mut added = Vec::new();
    if let Some(kind) = reserved.kind
        && given.r#type.is_none()
    {
        added.extend_from_slice(b"\"type\":");
        append_string(&mut added, kind);
        added.push(b',');
    }
    if let Some((name, number)) = reserved.number {
        added.extend_from_slice(format!("\"{name}\":{number},").as_bytes());
    }
    if out[start..] == *b"{}" {
        added.pop();
    }
    out.splice(start + 1..start + 1, added);
    Ok(())
}

/// The error returned if a message body does not serialize to a JSON object.
#[derive(Debug)]
pub(crate) struct NotAnObject;

impl From<NotAnObject> for Error {
    fn from(_: NotAnObject) -> Self {
        let text = "message body must be () or serialize to a JSON object, such as json!({ \"value\": 1 })";
        Self::new(ErrorCode::Crash, text)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    fn reply(fields: &impl Serialize) -> Option<String> {
        let mut out = b"before".to_vec();
        let reserved = Reserved { kind: Some("read_ok"), number: Some(("in_reply_to", -7)) };
        let result = append_body(&mut out, fields, reserved);
        let text = String::from_utf8(out).unwrap().split_off("before".len());
        assert_eq!(result.is_err(), text.is_empty(), "{text}");
        result.ok().map(|()| text)
    }

    #[test]
    fn type_and_in_reply_to_are_added() {
        assert_eq!(
            reply(&json!({ "value": [1] })).unwrap(),
            r#"{"type":"read_ok","in_reply_to":-7,"value":[1]}"#
        );
        assert_eq!(reply(&json!({})).unwrap(), r#"{"type":"read_ok","in_reply_to":-7}"#);
        assert_eq!(reply(&()).unwrap(), r#"{"type":"read_ok","in_reply_to":-7}"#);
    }

    #[test]
    fn reply_keeps_its_own_type_but_in_reply_to_is_overwritten() {
        let own = json!({ "type": "found", "in_reply_to": 3, "value": 1 });
        assert_eq!(reply(&own).unwrap(), r#"{"in_reply_to":-7,"type":"found","value":1}"#);
    }

    #[test]
    fn body_that_is_not_a_json_object_is_rejected() {
        assert_eq!(reply(&json!([1])), None);
        assert_eq!(reply(&"text"), None);
        assert_eq!(reply(&BTreeMap::from([((1, 2), 3)])), None, "keys must be strings");
    }

    #[test]
    fn numbers_keep_their_digits() {
        let raw = serde_json::value::RawValue::from_string(r#"1e400"#.to_owned()).unwrap();
        let fields = BTreeMap::from([("value", raw)]);
        assert_eq!(reply(&fields).unwrap(), r#"{"type":"read_ok","in_reply_to":-7,"value":1e400}"#);
    }
}
