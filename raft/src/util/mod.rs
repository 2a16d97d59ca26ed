//! Small tools that know nothing about Raft.

pub(crate) mod atomic_file;
pub(crate) mod backoff;
pub(crate) mod blocking_pool;
pub(crate) mod codec;
pub(crate) mod hexadecimal;
pub(crate) mod latch;
pub(crate) mod notifier;
pub(crate) mod pipe;
pub(crate) mod resource_errors;
pub(crate) mod tap;

/// Returns a duration in whole milliseconds.
pub(crate) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Separates the items by commas, for a message.
pub(crate) fn list(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
