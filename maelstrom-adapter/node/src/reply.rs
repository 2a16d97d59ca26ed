//! Sends responses to requests.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::io::stderr::notice;
use crate::{
    error::{Error, Result},
    io::{
        encode::{NotAnObject, Reserved, append_body},
        stdout::Outbox,
    },
};

/// How long after a client's request arrives the node may still respond.
///
/// Most workloads close a client after five seconds, and Maelstrom stops reading the stdout of a node that
/// sends a message to a closed client. The client's timer also covers the time that the request and the
/// response spend in pipes, hence the margin. `lin-kv` clients may time out earlier, but are not closed.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(4500);

/// A handle for responding to a request. It can be stored and used from any thread.
#[derive(Clone, Debug)]
#[must_use = "the sender is waiting for a response"]
pub struct ReturnAddress {
    outbox: Outbox,
    /// The encoded message prefix: `{"src":…,"dest":…,"body":`.
    route: Box<[u8]>,
    /// The response type: the request type followed by `_ok`.
    kind: Box<str>,
    in_reply_to: i64,
    /// The deadline after which the sender no longer waits for the response.
    end: Option<Instant>,
}

impl ReturnAddress {
    pub(crate) fn new(outbox: Outbox, route: Vec<u8>, request: &str, msg_id: i64) -> Self {
        let kind = format!("{request}_ok").into();
        Self { outbox, route: route.into(), kind, in_reply_to: msg_id, end: None }
    }

    /// Applies the default client timeout.
    pub(crate) fn with_client_timeout(self) -> Self {
        self.with_timeout(CLIENT_TIMEOUT)
    }

    /// Sets how long from now the sender will wait. A later response is discarded. The default is 4.5
    /// seconds for clients, and unlimited for other nodes.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { end: Instant::now().checked_add(timeout), ..self }
    }

    /// Sends the response: an object with the response fields, `()` if there are none, or an error.
    ///
    /// Sets `in_reply_to`, and adds `type` unless the object already has one.
    pub fn answer<T: Serialize>(&self, answer: &Result<T>) {
        if self.end.is_some_and(|end| Instant::now() >= end) {
            notice(&format!("dropping {} response because the client timed out", self.kind));
            return;
        }
        // Serialize outside the queue's lock, because the application's `Serialize` implementation could be
        // slow.
        let mut line = self.route.to_vec();
        if let Err(error) = self.append(&mut line, answer) {
            let error = Error::from(error);
            notice(&format!("cannot send response: {error}"));
            // Serializing an error cannot fail.
            let _ = self.append::<()>(&mut line, &Err(error));
        }
        line.extend_from_slice(b"}\n");
        self.outbox.push(&line);
    }

    fn append<T: Serialize>(&self, out: &mut Vec<u8>, answer: &Result<T>) -> Result<(), NotAnObject> {
        #[derive(Serialize)]
        struct Failure<'a> {
            code: u32,
            text: &'a str,
        }
        let number = Some(("in_reply_to", self.in_reply_to));
        match answer {
            Ok(fields) => append_body(out, fields, Reserved { kind: Some(&self.kind), number }),
            Err(error) => {
                let failure = Failure { code: error.code().number(), text: error.text() };
                append_body(out, &failure, Reserved { kind: Some("error"), number })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_deadline_leaves_time_to_reach_the_client() {
        let address = ReturnAddress::new(Outbox::default(), Vec::new(), "read", 7).with_client_timeout();
        let left = address.end.unwrap().saturating_duration_since(Instant::now());
        assert!(left <= Duration::from_millis(4500), "{left:?}");
    }

    #[test]
    fn response_is_dropped_after_client_timeout() {
        let outbox = Outbox::default();
        let address = ReturnAddress::new(outbox.clone(), b"{\"body\":".to_vec(), "read", 7);
        address.clone().with_client_timeout().answer(&Ok(()));
        ReturnAddress { end: Some(Instant::now()), ..address }.answer(&Ok(()));
        outbox.close();
        let mut written = Vec::new();
        outbox.write_all_to(&mut written).unwrap();
        assert_eq!(written, b"{\"body\":{\"type\":\"read_ok\",\"in_reply_to\":7}}\n");
    }
}
