//! Internal parts of the library that the simulator, tests and benchmarks use. This is not part of the public
//! API, and may change in every version.

mod raw_client;

pub use self::raw_client::{Load, RawClient, Verdict};
pub use crate::{
    group_api::Sealed,
    log::internals::{GroupContents, LogContents, StoredEntry, inspect_in},
    overrides::Overrides,
    util::panics::panic_message,
};
pub use quorate_consensus::debug_with_message;

/// The commands of sessions and their responses, for tests that send them as bytes.
pub mod sessions {
    pub use crate::sessions::{
        FormatError, Reply, SessionCommand, SessionId, SessionOptions, SessionRefusal, SessionResponse,
    };
}

/// The library's access to the operating system, which the simulator replaces.
pub use quorate_env as env;
