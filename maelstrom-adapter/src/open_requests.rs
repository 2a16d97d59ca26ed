//! The requests that are not answered yet. Each gets one answer before its client gives up: its result, or an error.

use std::{
    collections::BTreeMap,
    io,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use maelstrom::raw::ReturnAddress;
use maelstrom::{Error, ErrorCode, Result};
use parking_lot::{Condvar, Mutex};
use serde::Serialize;

/// How often the timer looks for requests whose time is up.
const TIMER_INTERVAL: Duration = Duration::from_millis(25);

/// The open requests of a node.
#[derive(Default)]
pub(crate) struct OpenRequests {
    requests: Mutex<BTreeMap<u64, Request>>,
    /// How long clients wait. This holds for the open requests too, because the first ones arrive before it is known.
    timeout: Mutex<Duration>,
    emptied: Condvar,
}

struct Request {
    client: ReturnAddress,
    arrived: Instant,
    /// Whether Raft has it as a command, so that it may take effect.
    is_proposed: bool,
}

impl OpenRequests {
    /// Starts the timer thread. It ends when the requests are dropped.
    pub(crate) fn start_timer(self: &Arc<Self>) -> io::Result<()> {
        let weak = Arc::downgrade(self);
        let timer = move || {
            while weak.upgrade().map(|requests| requests.expire(Instant::now())).is_some() {
                thread::sleep(TIMER_INTERVAL);
            }
        };
        thread::Builder::new().name("timeouts".to_owned()).spawn(timer).map(drop)
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) {
        *self.timeout.lock() = timeout;
    }

    /// Adds a request. No other request may have had this `id`.
    pub(crate) fn insert(&self, id: u64, client: ReturnAddress) {
        self.requests.lock().insert(id, Request { client, arrived: Instant::now(), is_proposed: false });
    }

    /// Returns how long it is until a request gets an error, unless it is answered.
    pub(crate) fn time_left(&self, id: u64) -> Duration {
        let timeout = *self.timeout.lock();
        self.requests
            .lock()
            .get(&id)
            .map_or(Duration::ZERO, |request| request.time_left(timeout, Instant::now()))
    }

    /// Must be called before a request is proposed. If this returns false, the client was told that the request has no
    /// effect, so it must not be proposed.
    pub(crate) fn begin_proposal(&self, id: u64) -> bool {
        self.requests.lock().get_mut(&id).map(|request| request.is_proposed = true).is_some()
    }

    /// Sends the answer to a request, unless its time was up.
    pub(crate) fn answer<A: Serialize>(&self, id: u64, answer: &Result<A>) {
        let mut requests = self.requests.lock();
        let Some(request) = requests.remove(&id) else { return };
        if requests.is_empty() {
            self.emptied.notify_all();
        }
        // The answer is encoded by code of the user, which may be slow.
        drop(requests);
        let timeout = *self.timeout.lock();
        request.answer(answer, timeout);
    }

    /// Waits until all requests are answered, but no longer than `timeout`.
    pub(crate) fn wait_until_empty(&self, timeout: Duration) {
        self.emptied.wait_while_for(&mut self.requests.lock(), |requests| !requests.is_empty(), timeout);
    }

    /// Answers the requests whose clients will soon give up.
    fn expire(&self, now: Instant) {
        let timeout = *self.timeout.lock();
        let mut requests = self.requests.lock();
        requests.retain(|_, request| {
            let is_due = request.time_left(timeout, now).is_zero();
            if is_due {
                request.answer::<()>(&Err(request.timeout_error()), timeout);
            }
            !is_due
        });
        if requests.is_empty() {
            self.emptied.notify_all();
        }
    }
}

impl Request {
    /// The error must be on its way before the client gives up, even if the timer is late.
    fn time_left(&self, timeout: Duration, now: Instant) -> Duration {
        (timeout / 100 * 88).saturating_sub(now.saturating_duration_since(self.arrived))
    }

    fn answer<A: Serialize>(&self, answer: &Result<A>, timeout: Duration) {
        let client_waits = (timeout / 100 * 97).saturating_sub(self.arrived.elapsed());
        self.client.clone().with_timeout(client_waits).answer(answer);
    }

    fn timeout_error(&self) -> Error {
        if self.is_proposed {
            Error::new(
                ErrorCode::Crash,
                "no majority has confirmed the request in time; it may still take effect",
            )
        } else {
            Error::new(
                ErrorCode::TemporarilyUnavailable,
                "no majority has confirmed the read in time; try again",
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use maelstrom::raw::{self, Handler, Message};
    use serde_json::{Value, json};

    use super::*;

    const PERCENT: Duration = Duration::from_secs(100);

    /// Keeps all requests open, and calls the test at the end of the input.
    struct Keeper(OpenRequests, fn(&OpenRequests));

    impl Handler for Keeper {
        fn init(&mut self, _: &maelstrom::Node, _: &Message<'_>) -> Result {
            Ok(())
        }

        fn receive(&mut self, message: &Message<'_>) {
            let id = message.kind().parse().unwrap();
            self.0.set_timeout(100 * PERCENT);
            self.0.insert(id, message.return_address().unwrap());
        }

        fn end(&mut self) {
            self.1(&self.0);
        }
    }

    /// Opens the requests 1 to 3, and runs `test`. Returns the id and the error code of each answer.
    fn answers(test: fn(&OpenRequests)) -> Value {
        let init = json!({"type": "init", "node_id": "n1", "node_ids": ["n1"], "msg_id": 0});
        let bodies =
            [init].into_iter().chain((1..=3).map(|id| json!({"type": id.to_string(), "msg_id": id})));
        let lines: Vec<_> =
            bodies.map(|body| json!({"src": "c1", "dest": "n1", "body": body}).to_string()).collect();
        let (output, writer) = io::pipe().unwrap();
        raw::serve(Keeper(OpenRequests::default(), test), Cursor::new(lines.join("\n") + "\n"), writer)
            .unwrap();
        let output = io::read_to_string(output).unwrap();
        let answers = output.lines().skip(1).map(|line| serde_json::from_str::<Value>(line).unwrap());
        answers.map(|answer| json!([answer["body"]["in_reply_to"], answer["body"]["code"]])).collect()
    }

    #[test]
    fn expired_request_gets_one_error_that_is_indefinite_only_if_proposed() {
        let answers = answers(|requests| {
            requests.expire(Instant::now() + 80 * PERCENT);
            requests.answer(1, &Ok(()));
            assert!(requests.begin_proposal(2));
            requests.expire(Instant::now() + 90 * PERCENT);
            assert!(!requests.begin_proposal(3));
            (1..=3).for_each(|id| requests.answer(id, &Ok(())));
        });
        assert_eq!(answers, json!([[1, null], [2, 13], [3, 11]]));
    }

    #[test]
    fn longer_timeout_holds_for_requests_that_are_open() {
        let answers = answers(|requests| {
            requests.set_timeout(250 * PERCENT);
            requests.expire(Instant::now() + 200 * PERCENT);
            requests.answer(1, &Ok(()));
            requests.expire(Instant::now() + 230 * PERCENT);
        });
        assert_eq!(answers, json!([[1, null], [2, 11], [3, 11]]));
    }
}
