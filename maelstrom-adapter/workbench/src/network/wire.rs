//! The line-based wire format. Node output is parsed only as far as necessary.
//!
//! Messages between nodes are forwarded unchanged. A reply to a client must match the workload's schema
//! exactly, because an unexpected field indicates a bug in the node.

use std::{borrow::Cow, ops::Range};

use maelstrom::internals::check_complexity;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::{cluster::node_names::Names, services::Service};

/// The client that sends `init`. Workload clients are `c1`, `c2` and so on.
pub(crate) const INIT_CLIENT: u32 = 0;

/// The body of a message.
pub(crate) type Body = Map<String, Value>;

/// One line of node output.
#[derive(Debug, PartialEq)]
pub(crate) struct Line {
    pub(crate) destination: Destination,
    /// The `type` of the body, if it has one.
    pub(crate) kind: Option<String>,
    /// The line's byte range within its batch.
    pub(crate) range: Range<usize>,
    /// The body's byte range within the batch.
    pub(crate) body: Range<usize>,
}

impl Line {
    /// Returns the message type used in statistics.
    pub(crate) fn kind(&self) -> &str {
        self.kind.as_deref().unwrap_or("(no type)")
    }
}

/// The receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    Node(usize),
    Service(Service),
    /// A reply to a client request.
    Client {
        client: u32,
        in_reply_to: u64,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    /// `null` if the node does not know its name yet.
    #[serde(borrow)]
    src: Option<Cow<'a, str>>,
    #[serde(borrow)]
    dest: Cow<'a, str>,
    #[serde(borrow)]
    body: &'a RawValue,
    #[serde(default, rename = "id")]
    _id: IgnoredAny,
}

#[derive(Deserialize)]
struct Kind<'a> {
    #[serde(borrow, rename = "type")]
    kind: Cow<'a, str>,
}

#[derive(Deserialize)]
struct Reference {
    in_reply_to: u64,
}

/// Parses a line from `node` that starts at offset `start` in its batch. Returns `None` if the line has no
/// sender, which happens when a node replies to a faster peer before learning its own name.
///
/// # Errors
///
/// Returns a description of the problem if the line is invalid.
pub(crate) fn parse_line(
    line: &str,
    start: usize,
    node: usize,
    names: &Names,
) -> Result<Option<Line>, String> {
    let name = names.of(node);
    let envelope: Envelope<'_> = serde_json::from_str(line).map_err(|error| {
        format!("{name} wrote a line that is not a valid message ({error}): {}", excerpt(line))
    })?;
    let Some(src) = envelope.src else { return Ok(None) };
    // A node may forward a client's request, as in Maelstrom's `raft.rb`. The leader then replies directly to
    // the client.
    let is_forwarded = names.find(&envelope.dest).is_some() && client_number(&src).is_some();
    if src != name && !is_forwarded {
        return Err(format!("{name} sent a message whose src is not its own name: {}", excerpt(line)));
    }
    let body = envelope.body.get();
    let destination = if let Some(node) = names.find(&envelope.dest) {
        Destination::Node(node)
    } else if let Some(service) = Service::named(&envelope.dest) {
        Destination::Service(service)
    } else if let Some(client) = client_number(&envelope.dest) {
        let reference: Reference = serde_json::from_str(body)
            .map_err(|error| format!("{name} sent a malformed reply ({error}): {}", excerpt(line)))?;
        Destination::Client { client, in_reply_to: reference.in_reply_to }
    } else {
        let dest = &envelope.dest;
        return Err(format!("{name} sent a message to unknown destination {dest:?}: {}", excerpt(line)));
    };
    // The clients and services deserialize their messages.
    if !matches!(destination, Destination::Node(_)) {
        check_complexity(body)
            .map_err(|error| format!("{name} sent an oversized message ({error}): {}", excerpt(line)))?;
    }
    let kind = serde_json::from_str::<Kind<'_>>(body).ok().map(|body| body.kind.into_owned());
    // `body` is a subslice of `line`.
    let body_start = start + (body.as_ptr().addr() - line.as_ptr().addr());
    let range = start..start + line.len();
    Ok(Some(Line { destination, kind, range, body: body_start..body_start + body.len() }))
}

/// Parses the number from a client name such as `c17`.
fn client_number(name: &str) -> Option<u32> {
    let digits = name.strip_prefix('c')?;
    let is_ours = digits == "0" || !digits.starts_with(['0', '+']);
    digits.parse().ok().filter(|_| is_ours)
}

/// Returns the beginning of a line, for use in an error message.
pub(crate) fn excerpt(line: &str) -> String {
    const LENGTH: usize = 300;
    let line = line.trim_end();
    match line.char_indices().nth(LENGTH) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    }
}

/// The content of a reply.
#[derive(Debug, PartialEq)]
pub(crate) enum Answer<A> {
    Ok(A),
    Error { code: i64, text: String },
}

/// An error reply. It may have further fields (Maelstrom, doc/protocol.md).
#[derive(Deserialize)]
struct ErrorReply {
    code: i64,
    #[serde(default)]
    text: Option<String>,
}

/// Parses the body of a reply to a request of type `asked`. Unless it is an error, it must have exactly the
/// fields of `A`, in addition to `in_reply_to` and, optionally, `msg_id`.
///
/// # Errors
///
/// Returns a description of the problem if the reply is malformed.
pub(crate) fn parse_answer<A: DeserializeOwned>(body: &str, asked: &str) -> Result<Answer<A>, String> {
    let mut fields: Body = serde_json::from_str(body).map_err(|error| error.to_string())?;
    let kind = fields.get("type").and_then(Value::as_str).ok_or("the body has no type")?;
    if kind == "error" {
        let error: ErrorReply = serde_json::from_str(body).map_err(|error| error.to_string())?;
        return Ok(Answer::Error { code: error.code, text: error.text.unwrap_or_default() });
    }
    if kind.strip_suffix("_ok") != Some(asked) {
        return Err(format!("expected \"{asked}_ok\" or an error, got {kind:?}"));
    }
    fields.remove("in_reply_to");
    if let Some(msg_id) = fields.remove("msg_id").filter(|msg_id| !msg_id.is_i64() && !msg_id.is_u64()) {
        return Err(format!("msg_id must be an integer, got {msg_id}"));
    }
    A::deserialize(Value::Object(fields)).map(Answer::Ok).map_err(|error| error.to_string())
}

/// Encodes a message from `src` to node `dest`. Returns the line and the body's byte range in it.
pub(crate) fn line(src: &str, dest: &str, body: Body) -> (String, Range<usize>) {
    let dest = Value::from(dest);
    let mut line = format!("{{\"src\":\"{src}\",\"dest\":{dest},\"body\":");
    let start = line.len();
    line.push_str(&Value::Object(body).to_string());
    let range = start..line.len();
    line.push_str("}\n");
    (line, range)
}

/// Encodes a request from `client` to node `dest`. Returns the line and the body's byte range in it.
pub(crate) fn request_line(client: u32, dest: &str, msg_id: u64, mut body: Body) -> (String, Range<usize>) {
    body.insert("msg_id".to_owned(), msg_id.into());
    line(&format!("c{client}"), dest, body)
}

/// Returns the body of `init`.
pub(crate) fn init_body(node: usize, names: &Names) -> Body {
    let fields = [
        ("type", Value::from("init")),
        ("node_id", Value::from(names.of(node))),
        ("node_ids", Value::from(names.all())),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::workload::lin_kv::Reply;

    use super::*;

    fn parse(line: &str) -> Result<Option<Line>, String> {
        parse_line(line, 0, 1, &Names::numbered(3))
    }

    #[test]
    fn replies_that_match_the_schema_are_parsed() {
        let reply = |body, asked| parse_answer::<Reply>(body, asked);
        let read = |value| Ok(Answer::Ok(Reply::ReadOk { value }));
        assert_eq!(reply(r#"{"type":"read_ok","in_reply_to":7,"value":null}"#, "read"), read(json!(null)));
        let shuffled = r#"{"value":[1],"msg_id":9,"in_reply_to":7,"type":"read_ok"}"#;
        assert_eq!(reply(shuffled, "read"), read(json!([1])));
        let written = Ok(Answer::Ok(Reply::WriteOk {}));
        assert_eq!(reply(r#"{"type":"write_ok","in_reply_to":7}"#, "write"), written);
        let error = reply(r#"{"type":"error","in_reply_to":7,"code":22,"text":"no","extra":1}"#, "cas");
        assert_eq!(error, Ok(Answer::Error { code: 22, text: "no".to_owned() }));
    }

    #[test]
    fn replies_that_violate_the_schema_are_reported() {
        let mistakes = [
            (r#"{"type":"read_ok","in_reply_to":7}"#, "read", "value"),
            (r#"{"type":"write_ok","in_reply_to":7,"key":1}"#, "write", "key"),
            (r#"{"type":"cas_ok","in_reply_to":7,"msg_id":"x"}"#, "cas", "integer"),
            (r#"{"type":"hello","in_reply_to":7}"#, "read", "hello"),
            (r#"{"type":"write_ok","in_reply_to":7}"#, "read", "read_ok"),
            (r#"{"in_reply_to":7}"#, "read", "no type"),
        ];
        for (body, asked, problem) in mistakes {
            let message = parse_answer::<Reply>(body, asked).unwrap_err();
            assert!(message.contains(problem), "{body}: {message}");
        }
    }

    #[test]
    fn malformed_lines_are_reported() {
        let mistakes = [
            "hello",
            "[]",
            r#"{"src":"n2","dest":"n0","body":{}}"#,
            r#"{"src":"n1","dest":"n3","body":{}}"#,
            r#"{"src":"n1","dest":"x","body":{}}"#,
            r#"{"src":"n1","dest":"c4","body":{"type":"read_ok"}}"#,
            r#"{"src":"n1","dest":"n0"}"#,
            r#"{"src":"n1","dest":"n0","body":{},"more":1}"#,
        ];
        for line in mistakes {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn messages_between_nodes_are_routed_without_validating_the_body() {
        let destination = |line| parse(line).map(|line| line.map(|line| (line.destination, line.kind)));
        let vote = r#"{"src":"n1","dest":"n0","body":{"a":{"type":"x"},"type":"vote","n":1e999}}"#;
        assert_eq!(destination(vote), Ok(Some((Destination::Node(0), Some("vote".to_owned())))));
        let odd = r#"{"id":5,"src":"n1","dest":"n1","body":17}"#;
        assert_eq!(destination(odd), Ok(Some((Destination::Node(1), None))));
        let reply = r#"{"src":"n1","dest":"c4","body":{"in_reply_to":7}}"#;
        assert_eq!(destination(reply), Ok(Some((Destination::Client { client: 4, in_reply_to: 7 }, None))));
        assert_eq!(destination(r#"{"src":null,"dest":"n0","body":{}}"#), Ok(None));
        let passed_on = destination(r#"{"src":"c3","dest":"n0","body":{}}"#);
        assert_eq!(passed_on, Ok(Some((Destination::Node(0), None))));
        let range = parse_line(odd, 100, 1, &Names::numbered(3)).unwrap().unwrap().body;
        assert_eq!(&odd[range.start - 100..range.end - 100], "17");
    }

    #[test]
    fn requests_are_json() {
        let (line, _) = request_line(4, "n1", 7, init_body(1, &Names::numbered(2)));
        let value: Value = serde_json::from_str(&line).unwrap();
        let body = json!({"type": "init", "msg_id": 7, "node_id": "n1", "node_ids": ["n0", "n1"]});
        assert_eq!(value, json!({"src": "c4", "dest": "n1", "body": body}));
    }
}
