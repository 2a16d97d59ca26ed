//! Runs `Replicated::query` through a node's handle.

use std::{sync::Arc, time::Duration};

use quorate_env::sync::Mutex;
use quorate_node::{
    Consistency, Handle, Rejection, RejectionReason, RequestError, Ticket, internals::HandleExt as _,
};

use crate::{Replicated, Typed};

/// Adds typed queries to the [`Handle`] of a node that runs a [`Typed`] state machine.
pub trait QueryTyped<R: Replicated> {
    /// Answers a linearizable query with [`Replicated::query`], and waits up to `timeout` for the answer.
    ///
    /// # Errors
    /// As for [`Ticket::wait_result`]. A query that panics is [rejected](RejectionReason::QueryPanicked).
    fn query_and_wait(&self, query: R::Query, timeout: Duration) -> Result<R::Answer, RequestError> {
        let answer = self.query_typed(query, Consistency::Linearizable).wait_result(timeout)?;
        answer
            .ok_or(RequestError::Rejected(Rejection { reason: RejectionReason::QueryPanicked, leader: None }))
    }

    /// Answers a query with [`Replicated::query`] at the given level, without blocking. The answer is `None` if that
    /// method panics.
    fn query_typed(&self, query: R::Query, consistency: Consistency) -> Ticket<Option<R::Answer>>;
}

impl<R: Replicated<Query: Send>> QueryTyped<R> for Handle<Typed<R>> {
    fn query_typed(&self, query: R::Query, consistency: Consistency) -> Ticket<Option<R::Answer>> {
        let (completion, ticket) = self.ticket();
        let answer = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&answer);
        let read = Box::new(move |state: &R| *shared.lock() = Some(state.query(query)));
        self.query_at(read, consistency).on_done(move |outcome| {
            completion.complete(outcome.map(|()| answer.lock().take()));
        });
        ticket
    }
}
