//! The threads that accept connections, shake hands with callers, and receive their snapshots.

pub(crate) mod caller;
pub(crate) mod credentials;
pub(crate) mod exposure;
pub(crate) mod listener;
pub(crate) mod snapshots;
