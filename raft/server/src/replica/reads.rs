//! Runs reads on the state of a replica: on the thread of its state machine, or in the background on a view
//! of the state.
//!
//! A read in the background is as consistent as any other. It first waits until the state is current enough,
//! and its view is taken after that, so the view contains at least as much.
//!
//! A view may be expensive: it is a clone of the state, or a connection to a database. So a read that has to
//! wait for a thread takes its view only when it has got one.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::{
    Replica,
    machine::{ReplicaMachine, ReplicaQuery},
};
use crate::{
    node::{Completion, Consistency, Handle, Outcome, RejectionReason, internals::HandleExt as _},
    protocol::ReadResult,
    state::UserState,
    util::blocking_pool::BlockingPool,
};

/// The maximum number of reads that a server runs in the background at the same time.
const READ_THREADS_MAX: usize = 16;

/// The maximum number of reads that run in the background or wait for a thread. Further ones are refused, and
/// repeated by their clients.
const BACKGROUND_READS_MAX: usize = 16_384;

/// The time for which a thread waits for another read before it ends.
const KEEP_ALIVE: Duration = Duration::from_millis(500);

/// The time for which a thread waits for a view. A state machine that hangs must not keep the threads from
/// other groups.
const VIEW_TIMEOUT: Duration = Duration::from_secs(1);

/// How a read is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadOptions {
    pub(crate) consistency: Consistency,
    /// Whether a state in memory is cloned and read on another thread. A state on disk is always read there.
    pub(crate) in_background: bool,
}

impl ReadOptions {
    /// Returns whether a leader must confirm that the state is current.
    pub(crate) const fn needs_leader(self) -> bool {
        matches!(self.consistency, Consistency::Linearizable | Consistency::Lease)
    }
}

/// Why a read that has reached the state has no result.
pub(crate) enum ReadFailure {
    /// The user's code has panicked with this payload.
    Panicked(Box<dyn Any + Send>),
    /// The database has failed, and the text says how.
    Database(String),
}

impl From<ReadFailure> for ReadResult {
    fn from(failure: ReadFailure) -> Self {
        Self::Failed(match failure {
            ReadFailure::Panicked(_) => "the state machine has panicked during the read".to_owned(),
            ReadFailure::Database(reason) => reason,
        })
    }
}

type View = Result<Box<dyn Any + Send>, ReadFailure>;

/// Returns the threads for the reads of all replicas on a server.
pub(crate) fn read_threads() -> Arc<BlockingPool> {
    BlockingPool::with_keep_alive("quorate-read".to_owned(), READ_THREADS_MAX, KEEP_ALIVE)
}

impl Replica {
    /// Passes the state to `read`. `watcher` is notified of the first change that `read` may not have seen.
    pub(crate) async fn run_read<T: Send + 'static>(
        &self,
        options: ReadOptions,
        watcher: Option<Completion<Duration>>,
        read: impl FnOnce(&dyn Any) -> T + Send + 'static,
    ) -> Outcome<Result<T, ReadFailure>> {
        let rejection = || {
            self.failed_at()
                .map(|index| Outcome::rejected(RejectionReason::StateMachineFailed { index }, None))
        };
        if let Some(rejection) = rejection() {
            return rejection;
        }
        let (completion, result) = Completion::ticket();
        let job = Job { read, completion };
        let threads = Arc::clone(&self.read_threads);
        let node = self.node.clone();
        let query = ReplicaQuery(Box::new(move |state, watchers| {
            // Register on the thread of the state machine, so that no change can happen in between.
            if let Some(watcher) = watcher {
                watchers.add(watcher);
            }
            match state.borrow_view() {
                Some(state) if !options.in_background => job.run(state),
                _ => job.spawn(state, &threads, node),
            }
        }));
        match self.node.query_uncounted(query, options.consistency).await {
            Outcome::Applied(()) => match result.await {
                // A replica that has halted meanwhile drops the read.
                dropped @ Outcome::Rejected(_) => rejection().unwrap_or(dropped),
                outcome @ (Outcome::Applied(_) | Outcome::Unknown(_)) => outcome,
            },
            Outcome::Rejected(rejection) => Outcome::Rejected(rejection),
            Outcome::Unknown(reason) => Outcome::Unknown(reason),
        }
    }
}

/// A read, and the caller that waits for it.
struct Job<F, T> {
    read: F,
    completion: Completion<Result<T, ReadFailure>>,
}

impl<F: FnOnce(&dyn Any) -> T + Send + 'static, T: Send + 'static> Job<F, T> {
    fn run(self, state: &dyn Any) {
        let result = catch_unwind(AssertUnwindSafe(|| (self.read)(state)));
        self.completion.complete(Outcome::Applied(result.map_err(ReadFailure::Panicked)));
    }

    /// Passes the read to another thread. This is called on the thread of the state machine.
    fn spawn(self, state: &dyn UserState, threads: &Arc<BlockingPool>, node: Handle<ReplicaMachine>) {
        let reads = threads.tasks();
        if reads >= BACKGROUND_READS_MAX {
            return self.completion.complete(Outcome::rejected(RejectionReason::Busy, None));
        }
        let view = (reads < READ_THREADS_MAX).then(|| take_view(state));
        // If no thread can be started, the job is dropped, and its caller tries again.
        let _detached = threads.run(Box::new(move || {
            if self.completion.is_abandoned() {
                return;
            }
            match view.or_else(|| fetch_view(&node)) {
                Some(Ok(view)) => self.run(&*view),
                Some(Err(failure)) => self.completion.complete(Outcome::Applied(Err(failure))),
                None => self.completion.complete(Outcome::rejected(RejectionReason::Busy, None)),
            }
        }));
    }
}

fn take_view(state: &dyn UserState) -> View {
    let view = catch_unwind(AssertUnwindSafe(|| state.view())).map_err(ReadFailure::Panicked)?;
    view.map_err(|error| ReadFailure::Database(format!("the database cannot be read: {error}")))
}

/// Has the state machine take a view, and waits for it. Returns `None` if the state machine is busy or has
/// stopped.
fn fetch_view(node: &Handle<ReplicaMachine>) -> Option<View> {
    let (completion, view) = Completion::ticket();
    let query = ReplicaQuery(Box::new(|state, _| {
        if !completion.is_abandoned() {
            completion.complete(Outcome::Applied(take_view(state)));
        }
    }));
    // The state was current enough when the read began to wait, and it never goes back. So this overtakes the
    // commands that wait. Behind them, it might time out again and again.
    let _answered = node.query_urgently(query);
    view.wait(VIEW_TIMEOUT).ok()?.applied()
}
