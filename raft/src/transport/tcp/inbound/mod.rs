//! The threads that accept connections, and receive messages and snapshots on them.

pub(crate) mod caller;
pub(crate) mod credentials;
pub(crate) mod exposure;
pub(crate) mod listener;
pub(crate) mod snapshots;
