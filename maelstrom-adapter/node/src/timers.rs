//! Timers, implemented as delayed messages from a node to itself.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::io::stderr::notice;
use crate::{node::Node, scheduler::later};

impl Node {
    /// Periodically delivers a message to this node's own handler.
    ///
    /// The timer first fires after `interval`, and does not fire again until the handler has returned. Start
    /// timers when `init` arrives:
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// #[serde(tag = "type", rename_all = "snake_case")]
    /// enum Request {
    ///     Init,
    ///     Tick,
    /// }
    ///
    /// fn handle(node: &maelstrom::Node, request: Request) -> maelstrom::Result {
    ///     match request {
    ///         Request::Init => node.every(Duration::from_millis(100), Request::Tick),
    ///         Request::Tick => eprintln!("{} is alive", node.name()),
    ///     }
    ///     Ok(())
    /// }
    /// # maelstrom::run_on(&b""[..], std::io::sink(), handle)?;
    /// # Ok::<(), maelstrom::Error>(())
    /// ```
    ///
    /// With a [`raw`](crate::raw) handler, this does nothing.
    pub fn every(&self, interval: Duration, message: impl Serialize) {
        if let Some(body) = self.body_to_itself(&message) {
            repeat(self.clone(), body, interval, later(Instant::now(), interval));
        }
    }

    /// Delivers a message to this node's own handler once, after `delay`. See [`every`](Self::every).
    pub fn after(&self, delay: Duration, message: impl Serialize) {
        if let Some(body) = self.body_to_itself(&message) {
            let node = self.clone();
            self.schedule().at(later(Instant::now(), delay), move || node.handle_own(body, || {}));
        }
    }

    fn body_to_itself(&self, message: &impl Serialize) -> Option<String> {
        let body = self.body(message);
        body.inspect_err(|error| notice(&format!("cannot start timer: {error}"))).ok()
    }
}

fn repeat(node: Node, body: String, interval: Duration, due: Instant) {
    let schedule = node.schedule().clone();
    schedule.at(due, move || {
        let next = node.clone();
        let message = body.clone();
        node.handle_own(message, move || {
            repeat(next, body, interval, Instant::now().max(later(due, interval)));
        });
    });
}
