//! Connections for requests that a server answers only after a change.
//!
//! A server answers the requests of one connection in order, so such a request would delay all later ones. Therefore
//! each of them has its own connection. After the answer, the connection can be used for the next request of this kind.

use std::sync::Arc;

use super::{
    group_line::Ask,
    protocol::{Answer, GroupRequest},
};
use crate::{
    env::sync::Mutex,
    runtime::{Completion, Ticket},
};

/// The maximum number of connections that are kept for later requests.
const SPARE_MAX: usize = 64;

/// The connections that are currently unused.
#[derive(Clone, Default)]
pub(super) struct SpareLines(Arc<Mutex<Vec<Arc<dyn Ask>>>>);

/// A connection for one request at a time. After it was dropped and its last request was answered, it is available
/// again.
struct WaitingLine {
    line: Arc<dyn Ask>,
    spare: SpareLines,
}

impl SpareLines {
    /// Returns an unused connection, or a new one if there is none.
    pub(super) fn take(&self, new: impl FnOnce() -> Arc<dyn Ask>) -> Arc<dyn Ask> {
        let spare = self.0.lock().pop();
        Arc::new(WaitingLine { line: spare.unwrap_or_else(new), spare: self.clone() })
    }
}

impl Ask for WaitingLine {
    fn ask(self: Arc<Self>, request: &GroupRequest) -> Ticket<Answer> {
        let ((completion, ticket), line) = (Completion::ticket(), Arc::clone(&self.line));
        line.ask(request).on_done(move |outcome| {
            completion.complete(outcome);
            // Keep the connection until the answer arrives, even if the caller has stopped waiting.
            drop(self);
        });
        ticket
    }

    fn trouble(&self) -> Arc<str> {
        self.line.trouble()
    }

    fn generation(&self) -> u64 {
        self.line.generation()
    }

    fn for_waiting(&self) -> Arc<dyn Ask> {
        self.line.for_waiting()
    }
}

impl Drop for WaitingLine {
    fn drop(&mut self) {
        let mut spare = self.spare.0.lock();
        if spare.len() < SPARE_MAX {
            spare.push(Arc::clone(&self.line));
        }
    }
}
