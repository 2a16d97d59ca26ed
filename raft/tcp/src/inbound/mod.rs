//! The threads that accept connections, perform handshakes and receive snapshots.

pub(crate) mod caller;
pub(crate) mod credentials;
pub(crate) mod exposure;
pub(crate) mod listener;
pub(crate) mod snapshots;
