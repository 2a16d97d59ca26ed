//! Loggers and log destinations.
//!
//! A `Server` or `Node` logs without any setup: it writes warnings and errors to stderr. With the `tracing` feature,
//! it sends its messages to the `tracing` subscriber instead. Use its builder's `logger` method to change this.
//! A `RawNode` always requires a [`Logger`].
//!
//! These functions create a logger:
//!
//! | function | destination |
//! |---|---|
//! | [`to_stderr`] | stderr, one line per message |
//! | `to_tracing` (`tracing` feature) | the `tracing` subscriber, falling back to the `log` crate |
//! | [`discard`] | none |
//!
//! [`Logger`] is re-exported from [`slog`](https://docs.rs/slog), so applications that already use `slog` can
//! pass their own.
//!
//! # Logging never blocks
//! A logger can block, for example if stderr is a pipe that is not being read. Servers and nodes therefore
//! queue their messages and call the logger on a background thread. If the queue is full, new messages are
//! **dropped**, with warnings the last to go. A message that makes the logger panic is dropped too. The
//! `quorate_log_lines_dropped_total` metric counts dropped messages, and a warning reports their number once
//! the logger catches up.
//!
//! Starting, stopping or dropping a server or node waits for queued messages to be written, as does
//! `Server::wait`. If the application exits any other way, call [`flush`] first. The background thread also
//! refreshes the logger's enabled levels, so a level change takes effect after the next message.
//!
//! **Panic** messages bypass the queue. Rust writes them directly to stderr, so the panicking thread blocks
//! while stderr is full. To prevent this, set a [panic hook](std::panic::set_hook) that writes to a
//! [`non_blocking`] logger.
//!
//! # Levels
//! - **Error**: the node stopped, or one of its components failed permanently.
//! - **Warning**: operator action is required. The message states the problem and the remedy. While the
//!   problem persists, the message is repeated at intervals that double from 10 seconds up to an hour. Most
//!   problems log one info message when they are resolved.
//! - **Info**: important events on a healthy server: five lines at startup, then one per leader, membership
//!   or connection change.
//! - **Debug**: every decision made by the Raft core. `slog` compiles these messages out of release builds
//!   unless the application enables its `release_max_level_debug` feature.
//!
//! Startup output of a healthy server, using [`to_stderr`] at info level:
//!
//! ```text
//! 2026-12-22T20:04:17.808Z INFO starting a new server at 10.0.0.1:7000 with data directory data/1; creating a cluster of 10.0.0.1:7000, 10.0.0.2:7000
//! 2026-12-22T20:04:17.833Z INFO created a cluster; this server is n1 of 2
//! 2026-12-22T20:04:17.841Z INFO listening at 10.0.0.1:7000 node=n1
//! 2026-12-22T20:04:21.585Z INFO following leader n2 (10.0.0.2:7000) in term 1 node=n1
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

/// Returns a logger that writes one line per message to stderr. Messages below level `least` are omitted.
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

/// Returns a logger that emits `tracing` events with the target `quorate`. The subscriber decides which
/// levels are shown.
///
/// The `node` and `peer` keys become event fields. All other key-value pairs go into the `details` field,
/// because `tracing` needs field names at compile time.
///
/// If the application uses the `log` crate, enable `tracing`'s `log` feature and do not set a subscriber.
/// `tracing` then forwards each event to `log`:
///
/// ```toml
/// quorate = { path = "../quorate/raft/server", features = ["tracing"] }
/// tracing = { version = "0.1", features = ["log"] } # only for applications that use `log`
/// ```
#[cfg(feature = "tracing")]
pub fn to_tracing() -> Logger {
    Logger::root(tracing::Tracing, o!())
}

/// Returns a logger that discards all messages, for tests and for applications that produce their own output.
pub fn discard() -> Logger {
    Logger::root(Discard, o!())
}

/// Returns the logger that a server or node uses if none is configured.
///
/// Warnings require operator action, so they must be visible even if the application does not set up logging.
/// Lower levels would only clutter its output.
pub fn default_logger() -> Logger {
    #[cfg(feature = "tracing")]
    let logger = to_tracing();
    #[cfg(not(feature = "tracing"))]
    let logger = to_stderr(Level::Warning);
    logger
}
