//! Runs reads against a replica's state, either on the state machine thread or in the background on a view.
//!
//! A background read is as consistent as any other. It first waits until the state is fresh enough and only
//! then takes its view, so the view is at least as fresh.
//!
//! A view may be expensive, because it is a clone of the state or a database connection. A queued read
//! therefore takes its view only once it gets a thread.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use super::{
    Replica, Subscriber,
    machine::{ReplicaMachine, ReplicaQuery},
};
use crate::{
    consensus::LogIndex,
    node::{
        Consistency, Handle, Outcome, RejectionReason,
        internals::{Completion, HandleExt as _},
    },
    protocol::ReadResult,
    state::UserState,
    util::{blocking_pool::BlockingPool, oneshot},
};

/// Maximum number of concurrent background reads per server.
const READ_THREADS_MAX: usize = 16;

/// Maximum number of running or queued background reads. Further reads are rejected, and their clients retry.
const BACKGROUND_READS_MAX: usize = 16_384;

/// How long an idle read thread waits before exiting.
const KEEP_ALIVE: Duration = Duration::from_millis(500);

/// How long a read thread waits for a view. A hung state machine must not starve other groups of threads.
const VIEW_TIMEOUT: Duration = Duration::from_secs(1);

/// How a read is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadOptions {
    pub(crate) consistency: Consistency,
    /// Whether to clone an in-memory state and read it on a background thread. On-disk state machines are
    /// always read in the background.
    pub(crate) in_background: bool,
}

impl ReadOptions {
    /// Returns whether a leader must confirm that the state is current.
    pub(crate) const fn needs_leader(self) -> bool {
        matches!(self.consistency, Consistency::Linearizable | Consistency::Lease)
    }
}

/// Why a read failed after reaching the state machine.
pub(crate) enum ReadFailure {
    /// Application code panicked with this payload.
    Panicked(Box<dyn Any + Send>),
    /// The database failed with this message.
    Database(String),
}

impl From<ReadFailure> for ReadResult {
    fn from(failure: ReadFailure) -> Self {
        Self::Failed(match failure {
            ReadFailure::Panicked(_) => "the state machine panicked during the read".to_owned(),
            ReadFailure::Database(reason) => reason,
        })
    }
}

type View = Result<Box<dyn Any + Send>, ReadFailure>;

/// Creates the read thread pool shared by all replicas on a server.
pub(crate) fn read_threads() -> Arc<BlockingPool> {
    BlockingPool::with_keep_alive("quorate-read".to_owned(), READ_THREADS_MAX, KEEP_ALIVE)
}

impl Replica {
    /// Passes the state to `read`. `watcher` is notified of the first change that `read` may not have seen, and the
    /// feed of `subscriber` starts exactly at the state that `read` sees.
    pub(super) async fn run_read<T: Send + 'static>(
        &self,
        options: ReadOptions,
        watcher: Option<oneshot::Sender<Duration>>,
        subscriber: Option<Weak<Subscriber>>,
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
        let query = ReplicaQuery(Box::new(move |state, machine| {
            // Register on the state machine thread, so that no change can slip in between the registration
            // and the read.
            if let Some(watcher) = watcher {
                machine.watch(watcher);
            }
            if let Some(subscriber) = &subscriber {
                machine.subscribe(subscriber);
            }
            match state.borrow_view() {
                Some(state) if !options.in_background => job.run(state),
                _ => job.spawn(state, &threads, node, subscriber),
            }
        }));
        match self.node.query_uncounted(query, self.consistency_for(options)).await {
            Outcome::Applied(()) => match result.await {
                // A replica that halted in the meantime drops the read.
                dropped @ Outcome::Rejected(_) => rejection().unwrap_or(dropped),
                outcome @ (Outcome::Applied(_) | Outcome::Unknown(_)) => outcome,
            },
            Outcome::Rejected(rejection) => Outcome::Rejected(rejection),
            Outcome::Unknown(reason) => Outcome::Unknown(reason),
        }
    }

    /// Returns the consistency level that also keeps a read from seeing a state that the group never had.
    fn consistency_for(&self, options: ReadOptions) -> Consistency {
        let accepts_any_state = matches!(
            options.consistency,
            Consistency::Local | Consistency::Sequential | Consistency::AtLeast(LogIndex::ZERO)
        );
        if accepts_any_state && !self.has_initial_state {
            Consistency::AtLeast(LogIndex(1))
        } else {
            options.consistency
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

    /// Dispatches the read to the thread pool. Called on the state machine thread.
    fn spawn(
        self,
        state: &dyn UserState,
        threads: &Arc<BlockingPool>,
        node: Handle<ReplicaMachine>,
        subscriber: Option<Weak<Subscriber>>,
    ) {
        let reads = threads.tasks();
        if reads >= BACKGROUND_READS_MAX {
            return self.completion.complete(Outcome::rejected(RejectionReason::Busy, None));
        }
        let view = (reads < READ_THREADS_MAX).then(|| take_view(state));
        // If no thread can be spawned, the job is dropped and the caller retries.
        let _detached = threads.run(Box::new(move || {
            if self.completion.is_abandoned() {
                return;
            }
            match view.or_else(|| fetch_view(&node, subscriber)) {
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

/// Requests a view from the state machine and waits for it. Returns `None` if the state machine is busy or
/// has stopped.
fn fetch_view(node: &Handle<ReplicaMachine>, subscriber: Option<Weak<Subscriber>>) -> Option<View> {
    let (sender, mut view) = oneshot::channel();
    let query = ReplicaQuery(Box::new(|state, machine| {
        if sender.is_abandoned() {
            return;
        }
        // This view includes the changes since the read was queued, so the feed must start again.
        if let Some(subscriber) = subscriber {
            machine.subscribe(&subscriber);
        }
        sender.send(take_view(state));
    }));
    // The state was fresh enough when the read was queued and never regresses, so this query may bypass
    // pending commands. Queued behind them, it could time out repeatedly.
    let _answered = node.query_urgently(query);
    match view.recv_timeout(VIEW_TIMEOUT) {
        Poll::Ready(view) => view,
        Poll::Pending => None,
    }
}
