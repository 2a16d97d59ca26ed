//! Tracks requests to other nodes and matches them with responses.

use std::{
    collections::HashMap,
    fmt,
    marker::PhantomData,
    sync::{
        Arc, Mutex,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    time::{Duration, Instant},
};

use serde::de::DeserializeOwned;

use crate::{
    error::{Error, ErrorCode, Result},
    io::stderr::notice,
    scheduler::later,
    sync::lock,
};

/// This node's in-flight requests.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    last_id: i64,
    waiting: HashMap<i64, Requester>,
    /// Whether stdin is closed, so that no more responses can arrive.
    is_closed: bool,
}

/// The party waiting for a response.
#[derive(Debug)]
enum Requester {
    /// A caller that holds a [`Ticket`].
    Ticket(Sender<Result<String>>),
    /// The retransmission loop of `Node::deliver`.
    Delivery,
}

impl Calls {
    /// Registers a request, and returns its message ID and ticket.
    pub(crate) fn begin<T>(self: &Arc<Self>, to: &str, timeout: Duration) -> (i64, Ticket<T>) {
        let (answer, answers) = mpsc::channel();
        let msg_id = self.insert(Requester::Ticket(answer));
        let end = later(Instant::now(), timeout);
        let ticket = Ticket {
            calls: self.clone(),
            msg_id,
            to: to.to_owned(),
            answers,
            timeout,
            end,
            answer: PhantomData,
        };
        (msg_id, ticket)
    }

    /// Registers a message that is retransmitted until acknowledged, and returns its ID.
    pub(crate) fn begin_delivery(&self) -> i64 {
        self.insert(Requester::Delivery)
    }

    fn insert(&self, requester: Requester) -> i64 {
        let mut table = lock(&self.table);
        table.last_id += 1;
        let msg_id = table.last_id;
        table.waiting.insert(msg_id, requester);
        if table.is_closed {
            table.give_up();
        }
        msg_id
    }

    /// Handles a response, or drops it if the request is no longer pending.
    pub(crate) fn end(&self, msg_id: i64, answer: Result<String>) {
        let mut table = lock(&self.table);
        let requester = table.waiting.remove(&msg_id);
        match (requester, answer) {
            (Some(Requester::Delivery), Err(error)) if is_retryable(&error) => {
                table.waiting.insert(msg_id, Requester::Delivery);
            }
            (Some(Requester::Delivery), Err(error)) => {
                notice(&format!("message was rejected and will not be retransmitted: {error}"));
            }
            // The ticket may have been dropped.
            (Some(Requester::Ticket(ticket)), answer) => drop(ticket.send(answer)),
            (Some(Requester::Delivery), Ok(_)) | (None, _) => {}
        }
    }

    pub(crate) fn is_waiting(&self, msg_id: i64) -> bool {
        lock(&self.table).waiting.contains_key(&msg_id)
    }

    /// Stops waiting for the response to this request.
    pub(crate) fn forget(&self, msg_id: i64) {
        lock(&self.table).waiting.remove(&msg_id);
    }

    /// Fails all pending and future requests, because no more responses will arrive.
    pub(crate) fn close(&self) {
        let mut table = lock(&self.table);
        table.is_closed = true;
        table.give_up();
    }
}

impl Table {
    fn give_up(&mut self) {
        for (_, requester) in self.waiting.drain() {
            if let Requester::Ticket(ticket) = requester {
                let text = "input closed before a response arrived";
                // The ticket may have been dropped.
                let _ = ticket.send(Err(Error::new(ErrorCode::Crash, text)));
            }
        }
    }
}

/// Returns whether the same request may succeed later.
fn is_retryable(error: &Error) -> bool {
    !error.is_definite() || error.code() == ErrorCode::TemporarilyUnavailable
}

/// A handle to a pending response.
#[must_use = "dropping the ticket discards the response"]
pub struct Ticket<T> {
    calls: Arc<Calls>,
    msg_id: i64,
    to: String,
    answers: Receiver<Result<String>>,
    timeout: Duration,
    end: Instant,
    answer: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Ticket<T> {
    /// Waits for the response, up to the timeout passed to [`ask`](crate::Node::ask).
    ///
    /// # Errors
    /// Returns the remote node's error, or [`ErrorCode::Timeout`]. After a timeout, the request may or may
    /// not have taken effect.
    pub fn wait(self) -> Result<T> {
        let left = self.end.saturating_duration_since(Instant::now());
        match self.answers.recv_timeout(left) {
            Ok(answer) => read(&answer?),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                let text = format!("{} did not respond within {:?}", self.to, self.timeout);
                Err(Error::new(ErrorCode::Timeout, text))
            }
        }
    }
}

fn read<T: DeserializeOwned>(answer: &str) -> Result<T> {
    match serde_json::from_str(answer) {
        // As in handler results, `()` represents a response without fields.
        Err(_) if size_of::<T>() == 0 => Ok(serde_json::from_str("null")?),
        answer => Ok(answer?),
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        self.calls.forget(self.msg_id);
    }
}

impl<T> fmt::Debug for Ticket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("msg_id", &self.msg_id).field("to", &self.to).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_is_retried_until_success_or_a_permanent_error() {
        let calls = Calls::default();
        let answers = [
            (Ok("{}".to_owned()), false),
            (Err(Error::new(ErrorCode::TemporarilyUnavailable, "no leader")), true),
            (Err(Error::new(ErrorCode::Crash, "a bug")), true),
            (Err(Error::new(ErrorCode::NotSupported, "an old version")), false),
        ];
        for (answer, goes_on) in answers {
            let msg_id = calls.begin_delivery();
            assert!(calls.is_waiting(msg_id));
            calls.end(msg_id, answer.clone());
            assert_eq!(calls.is_waiting(msg_id), goes_on, "{answer:?}");
        }
    }

    #[test]
    fn maximum_timeout_does_not_overflow() {
        let calls = Arc::new(Calls::default());
        let (msg_id, ticket) = calls.begin::<serde_json::Value>("n2", Duration::MAX);
        calls.end(msg_id, Ok("{}".to_owned()));
        assert!(ticket.wait().is_ok());
    }

    #[test]
    fn dropping_ticket_removes_pending_request() {
        let calls = Arc::new(Calls::default());
        drop(calls.begin::<()>("n2", Duration::ZERO));
        assert!(lock(&calls.table).waiting.is_empty());
    }
}
