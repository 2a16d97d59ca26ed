//! Loggers, and where they send their messages.
//!
//! A `Server` logs without any setup. It writes warnings and errors to the standard error. With the
//! feature `tracing`, it sends all messages to the subscriber of the crate `tracing` instead. Use
//! `ServerBuilder::logger` to change this. Lower layers, such as `Node`,
//! always require a [`Logger`].
//!
//! These functions create a logger:
//!
//! | function | where messages go |
//! |---|---|
//! | [`to_stderr`] | to the standard error, one line each |
//! | `to_tracing` (feature `tracing`) | to the subscriber of the crate `tracing`, or else to the crate `log` |
//! | [`discard`] | nowhere |
//!
//! A [`Logger`] is one of the crate [`slog`](https://docs.rs/slog). A program that uses `slog` itself passes
//! its own.
//!
//! # Logging never blocks
//! A logger can block, for example if nobody reads the pipe behind the standard error. So a server or a node
//! passes its messages to the logger on a separate thread. If too many are waiting, it **drops** further
//! ones, and warnings last. It also drops a message at which the logger panics. The metric
//! `quorate_log_lines_dropped_total` counts them, and a warning says how many are missing when the logger has
//! caught up.
//!
//! Starting, stopping and dropping a server or a node wait until the messages are written, and so does
//! `Server::wait`. If your program exits in another way, call [`flush`] first. That thread also
//! asks the logger which levels it wants, so a change of its level takes effect after the next message.
//!
//! The message of a **panic** does not pass through that thread. Rust writes it to the standard error, and
//! the thread that panics blocks while that is full. To prevent this, set a [panic
//! hook](std::panic::set_hook) that writes to a [`non_blocking`] logger.
//!
//! # Levels
//! - **Error**: the node has stopped, or a part of it has failed for good.
//! - **Warning**: an operator has to do something. The message says what is wrong and what to do. While the
//!   problem lasts, the message is repeated after 10 seconds, 20, 40, and so on up to an hour. When most
//!   problems are solved, there is one message at the level info.
//! - **Info**: important events of a healthy server. There are five lines when it starts, and later one for
//!   each change of the leader, the membership or the connections.
//! - **Debug**: every decision of the Raft core. `slog` removes these messages from release builds, unless
//!   the program depends on `slog` with the feature `release_max_level_debug`.
//!
//! This is how a healthy server starts, with [`to_stderr`] and the level info:
//!
//! ```text
//! 2026-12-22T20:04:17.808Z INFO starting a new server at 10.0.0.1:7000 with its data in data/1: it creates the cluster of 10.0.0.1:7000, 10.0.0.2:7000
//! 2026-12-22T20:04:17.833Z INFO created a cluster; this server is n1 of 2
//! 2026-12-22T20:04:17.841Z INFO listening at 10.0.0.1:7000 node=n1
//! 2026-12-22T20:04:21.585Z INFO n2 (10.0.0.2:7000) leads term 1 -> follow node=n1
//! 2026-12-22T20:04:21.597Z INFO ready for commands and reads, together with n2 (10.0.0.2:7000) node=n1
//! ```

mod pairs;
mod queue;
mod stderr;
#[cfg(feature = "tracing")]
mod tracing;

use slog::{Discard, Drain as _, o};
pub use slog::{Level, Logger};

pub use self::queue::{flush, non_blocking};
use self::stderr::Stderr;
pub use self::{
    pairs::Pairs,
    queue::{counting_drops, dropped_lines},
};

/// Returns a logger that writes messages to the standard error, one line each. Messages below the level
/// `least` are omitted.
///
/// ```
/// use quorate_env::logging::{self, Level};
///
/// let logger = logging::to_stderr(Level::Info);
/// ```
///
/// A line contains the time in UTC, the level, the message, and the key-value pairs.
pub fn to_stderr(least: Level) -> Logger {
    Logger::root(Stderr.filter_level(least).ignore_res(), o!())
}

/// Returns a logger that sends messages to the subscriber of the crate `tracing`, as events with the target
/// `quorate`. The subscriber decides which levels are shown.
///
/// The key-value pairs `node` and `peer` become fields of the event. All other pairs are in the field
/// `details`, because `tracing` needs the names of fields at compile time.
///
/// If your program uses the crate `log`, add the feature `log` of `tracing` and set no subscriber. Then
/// `tracing` passes each event on to `log`:
///
/// ```toml
/// quorate = { path = "../quorate/raft/server", features = ["tracing"] }
/// tracing = { version = "0.1", features = ["log"] } # only for programs that use `log`
/// ```
#[cfg(feature = "tracing")]
pub fn to_tracing() -> Logger {
    Logger::root(tracing::Tracing, o!())
}

/// Returns a logger that drops all messages, for tests and for programs that print something else.
pub fn discard() -> Logger {
    Logger::root(Discard, o!())
}

/// Returns the logger of a server for which none was set.
///
/// Warnings must be visible even if the program does not set up logging, because an operator has to do
/// something. Other messages would only disturb the output of such a program.
pub fn default_logger() -> Logger {
    #[cfg(feature = "tracing")]
    let logger = to_tracing();
    #[cfg(not(feature = "tracing"))]
    let logger = to_stderr(Level::Warning);
    logger
}
