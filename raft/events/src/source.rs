//! Connects consumers to the application's command, query and answer types.

use std::{fmt, marker::PhantomData};

use quorate::{Consistency, GroupApi, state::State};

use crate::{
    EventCommand, EventError, EventPage, EventQuery, LogStatus,
    protocol::{Command, Page, Query},
};

/// Describes how to reach a log of events `E` in the state machine `S`. Define it once, as a constant: see the
/// [crate documentation](crate).
pub struct EventSource<S: State, E> {
    command: fn(EventCommand) -> S::Command,
    query: fn(EventQuery) -> S::Query,
    answer: fn(EventPage) -> S::Answer,
    page: fn(S::Answer) -> Option<EventPage>,
    event: PhantomData<fn() -> E>,
}

impl<S: State, E> EventSource<S, E> {
    /// Takes the variants of the application's types that carry the log's messages, and the inverse of `answer`.
    pub const fn new(
        command: fn(EventCommand) -> S::Command,
        query: fn(EventQuery) -> S::Query,
        answer: fn(EventPage) -> S::Answer,
        page: fn(S::Answer) -> Option<EventPage>,
    ) -> Self {
        Self { command, query, answer, page, event: PhantomData }
    }

    /// Returns the size of the log, and each consumer's backlog.
    ///
    /// # Errors
    /// If the query fails, there is no log, or its events have no epoch.
    pub fn status(&self, group: &impl GroupApi<S>) -> Result<LogStatus, EventError> {
        let answer = group.with_consistency(Consistency::Linearizable).query(self.query(Query::Status))?;
        let Page::Status { status, .. } = self.page(answer)? else { return Err(EventError::WrongAnswer) };
        Ok(status)
    }

    pub(crate) fn command(&self, command: Command) -> S::Command {
        (self.command)(EventCommand(command))
    }

    pub(crate) fn query(&self, query: Query) -> S::Query {
        (self.query)(EventQuery(query))
    }

    pub(crate) fn answer(&self, page: Page) -> S::Answer {
        (self.answer)(EventPage(page))
    }

    /// Returns the page in an answer, or the error that it reports.
    pub(crate) fn page(&self, answer: S::Answer) -> Result<Page, EventError> {
        match (self.page)(answer) {
            Some(EventPage(Page::Failed(error))) => Err(error.into()),
            Some(EventPage(page)) => Ok(page),
            None => Err(EventError::WrongAnswer),
        }
    }
}

impl<S: State, E> Clone for EventSource<S, E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: State, E> Copy for EventSource<S, E> {}

impl<S: State, E> fmt::Debug for EventSource<S, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventSource").finish_non_exhaustive()
    }
}
