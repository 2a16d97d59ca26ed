//! Failures that abort a run on the simulated operating system.

/// The reason a [`run`](super::run) was aborted before its main thread returned. Threads are named
/// `machine/process/thread`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A thread panicked. Even a caught panic fails the run, unless the process [allows
    /// panics](super::Process::allow_panics).
    #[error("thread {thread} panicked: {message}")]
    Panic {
        /// The thread's name.
        thread: String,
        /// The panic message and location.
        message: String,
    },
    /// No thread can run, and no timer is set.
    #[error("all threads are blocked forever: {}", threads.join(", "))]
    Deadlock {
        /// The names of the blocked threads.
        threads: Vec<String>,
    },
    /// Threads keep running without ever waiting for time to pass.
    #[error("thread {thread} is spinning without blocking")]
    Livelock {
        /// The thread that ran last.
        thread: String,
    },
    /// The [time limit](super::Config::time_limit) was exceeded.
    #[error("simulated time limit exceeded; threads blocked without a timeout: {}", threads.join(", "))]
    TimeLimit {
        /// The threads that are blocked without a timeout.
        threads: Vec<String>,
    },
}

quorate_consensus::debug_with_message!(Failure: Panic, Deadlock, Livelock, TimeLimit);
