//! Internal parts of the library that the simulator, tests and benchmarks use. This is not part of the public
//! API, and may change in every version.

mod raw_client;

pub use self::raw_client::{Load, RawClient, Verdict};
pub use crate::{
    group_api::Sealed,
    log::internals::{GroupContents, LogContents, StoredEntry, inspect_in},
    util::panics::panic_message,
};
use crate::{
    metrics::Metrics,
    server::{Server, ServerConfig},
};
pub use quorate_consensus::debug_with_message;

/// Replaces the limits for the number of a group's sessions and for the bytes of their replies, so that a test can
/// reach them. All servers need the same limits.
pub fn set_session_limits(config: &mut ServerConfig, limits: Option<(usize, u64)>) {
    config.session_limits = limits;
}

/// Like [`Server::metrics`], but causes no messages. The simulator's checks must not change a run.
pub const fn unobserved_metrics<S>(server: &Server<S>) -> &Metrics {
    server.unobserved_metrics()
}

/// The commands of sessions and their responses, for tests that send them as bytes.
pub mod sessions {
    pub use crate::sessions::{
        FormatError, Reply, SessionCommand, SessionId, SessionOptions, SessionRejection, SessionResponse,
    };
}

/// The library's access to the operating system, which the simulator replaces.
pub use quorate_env as env;
