//! Runs `Replicated::query` through a node's handle.

use std::sync::Arc;

use quorate_env::sync::Mutex;
use quorate_node::{Consistency, Handle, Ticket, internals::HandleExt as _};

use crate::{Replicated, Typed};

/// Adds typed queries to the [`Handle`] of a node that runs a [`Typed`] state machine.
pub trait QueryTyped<R: Replicated> {
    /// Answers a query with [`Replicated::query`]. The answer is `None` if that method panics.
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
