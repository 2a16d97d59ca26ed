//! Small tools that know nothing about Raft.

pub(crate) mod atomic_file;
pub(crate) mod backoff;
pub(crate) mod blocking_pool;
pub(crate) mod deferred;
pub(crate) mod latch;
pub(crate) mod notifier;
pub(crate) mod pipe;
pub(crate) mod push_exact;
pub(crate) mod resource_errors;
pub(crate) mod small_bytes;
