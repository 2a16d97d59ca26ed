//! Small tools that know nothing about Raft.

pub(crate) mod atomic_file;
pub(crate) mod backoff;
pub(crate) mod blocking_pool;
pub(crate) mod codec;
pub(crate) mod latch;
pub(crate) mod notifier;
pub(crate) mod pipe;
pub(crate) mod resource_errors;
