//! Small tools that know nothing about Raft.

pub mod atomic_file;
pub mod backoff;
pub mod blocking_pool;
pub mod codec;
pub mod hexadecimal;
pub mod latch;
pub mod notifier;
pub mod panics;
pub mod pipe;
pub mod resource_errors;
pub mod tap;

/// Returns a duration in whole milliseconds.
pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Separates the items by commas, for a message.
pub fn list(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Returns whether `text` has the form `host:port`.
pub fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}
