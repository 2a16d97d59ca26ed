//! The reasons for which the simulated operating system ends a run.

/// Why a [`run`](super::run) has ended before its first thread returned. Threads are named
/// `machine/process/thread`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A thread has panicked. This counts even if the panic was caught, unless its process
    /// [allows panics](super::Process::allow_panics).
    #[error("the thread {thread} has panicked: {message}")]
    Panic {
        /// The thread.
        thread: String,
        /// The message and the location of the panic.
        message: String,
    },
    /// No thread can run, and no timer is set.
    #[error("all threads wait for ever: {}", threads.join(", "))]
    Deadlock {
        /// All threads.
        threads: Vec<String>,
    },
    /// Threads keep running without ever waiting for time to pass.
    #[error("the thread {thread} keeps running without waiting")]
    Livelock {
        /// The thread that ran last.
        thread: String,
    },
    /// The [time limit](super::Config::time_limit) has passed.
    #[error("the time limit has passed, and these threads wait without a timeout: {}", threads.join(", "))]
    TimeLimit {
        /// The threads that wait without a timeout.
        threads: Vec<String>,
    },
}

quorate::internals::debug_with_message!(Failure: Panic, Deadlock, Livelock, TimeLimit);
