//! Library internals used by the simulator, tests and benchmarks. Not part of the public API, and may change
//! in any release.

mod raw_client;

pub use self::raw_client::{Load, RawClient, Verdict};
use crate::{
    client::Pending,
    metrics::Metrics,
    server::{Server, ServerConfig},
};
pub use crate::{
    client::Waitable,
    group_api::Sealed,
    log::internals::{GroupContents, LogContents, StoredEntry, inspect_in},
    state::on_disk::snapshot::{encode_snapshot, restore_snapshot},
    util::{panics::panic_message, text::escape},
};
pub use quorate_consensus::debug_with_message;

/// Overrides the per-group limits on session count and stored reply bytes, so that a test can reach them. All
/// servers need the same limits.
pub fn set_session_limits(config: &mut ServerConfig, limits: Option<(usize, u64)>) {
    config.session_limits = limits;
}

/// Like [`Server::metrics`], but triggers no network messages, because the simulator's checks must not affect
/// a run.
pub const fn unobserved_metrics<S>(server: &Server<S>) -> &Metrics {
    server.unobserved_metrics()
}

/// Wraps a request of the simulator's client.
pub fn pending<T, E>(request: impl Waitable<T, E> + 'static) -> Pending<T, E> {
    Pending::new(request)
}

/// Session commands, for tests that send them as raw bytes.
pub mod sessions {
    pub use crate::sessions::{FormatError, SessionCommand, SessionId, SessionOptions};
}

/// The library's OS abstraction layer, which the simulator replaces.
pub use quorate_env as env;
