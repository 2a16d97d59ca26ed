//! Answers to requests.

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

/// How long Maelstrom's clients wait for an answer. After that they are gone, and Maelstrom reports a message
/// to them as an error. Clients of the workload `lin-kv` only wait for one second, or for ten times the
/// latency of the network.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The address for the answer to a request. It can be stored, and used from any thread.
#[derive(Clone, Debug)]
#[must_use = "a client waits for the answer"]
pub struct ReturnAddress {
    outbox: Outbox,
    /// `{"src":…,"dest":…,"body":`
    route: Box<[u8]>,
    /// The type of the answer: that of the request, followed by `_ok`.
    kind: Box<str>,
    in_reply_to: i64,
    /// The time after which nobody waits for the answer any more.
    end: Option<Instant>,
}

impl ReturnAddress {
    pub(crate) fn new(outbox: Outbox, route: Vec<u8>, request: &str, msg_id: i64) -> Self {
        let kind = format!("{request}_ok").into();
        Self { outbox, route: route.into(), kind, in_reply_to: msg_id, end: None }
    }

    /// Returns the same address for a client, which only waits for a limited time.
    pub(crate) fn of_client(self) -> Self {
        self.with_timeout(CLIENT_TIMEOUT)
    }

    /// Returns the same address for a sender that waits for this time from now. A later answer is not sent.
    /// By default, clients wait for five seconds, and other nodes without a limit.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { end: Instant::now().checked_add(timeout), ..self }
    }

    /// Sends the answer: an object with the fields that the request asks for, `()` if there are none, or an
    /// error.
    ///
    /// `type` and `in_reply_to` are added, unless the object has them.
    pub fn answer<T: Serialize>(&self, answer: &Result<T>) {
        if self.end.is_some_and(|end| Instant::now() >= end) {
            notice(&format!(
                "an answer of type {} is ready after the client has gone: it is not sent",
                self.kind
            ));
            return;
        }
        // The line is not written directly to the queue, because the conversion runs code of the node, which
        // could take a long time.
        let mut line = self.route.to_vec();
        if let Err(error) = self.append(&mut line, answer) {
            let error = Error::from(error);
            notice(&format!("the answer to a request cannot be sent: {error}"));
            // An error can always be written.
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
    fn an_answer_is_not_sent_to_a_client_that_has_gone() {
        let outbox = Outbox::default();
        let address = ReturnAddress::new(outbox.clone(), b"{\"body\":".to_vec(), "read", 7);
        address.clone().of_client().answer(&Ok(()));
        ReturnAddress { end: Some(Instant::now()), ..address }.answer(&Ok(()));
        outbox.close();
        let mut written = Vec::new();
        outbox.write_all_to(&mut written).unwrap();
        assert_eq!(written, b"{\"body\":{\"type\":\"read_ok\",\"in_reply_to\":7}}\n");
    }
}
