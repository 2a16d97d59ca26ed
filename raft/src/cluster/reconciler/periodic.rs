//! Tasks that the reconciler repeats.

use std::{
    task::{Context, Poll, ready},
    time::Duration,
};

use crate::{env::Instant, task::BoxFuture, util::backoff::Backoff};

/// A task that runs again and again, with growing pauses in between.
pub(super) struct Periodic<T> {
    running: Option<BoxFuture<T>>,
    due: Instant,
    pauses: Backoff,
}

impl<T> Periodic<T> {
    pub(super) fn new(pauses: (Duration, Duration), seed: u64) -> Self {
        Self { running: None, due: Instant::now(), pauses: Backoff::new(pauses.0, pauses.1, seed) }
    }

    pub(super) fn is_due(&self) -> bool {
        self.running.is_none() && Instant::now() >= self.due
    }

    pub(super) fn start(&mut self, task: impl Future<Output = T> + Send + 'static) {
        assert!(self.running.is_none(), "a periodic task is started only when its last run has ended");
        self.running = Some(Box::pin(task));
    }

    /// Makes the next pause the shortest again.
    pub(super) fn reset(&mut self) {
        self.pauses.reset();
    }

    /// Returns the result of the task when it has ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<T> {
        let Some(task) = &mut self.running else { return Poll::Pending };
        let end = ready!(task.as_mut().poll(context));
        (self.running, self.due) = (None, Instant::now() + self.pauses.next());
        Poll::Ready(end)
    }
}
