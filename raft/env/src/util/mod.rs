//! Small utilities that are independent of Raft.

pub mod atomic_file;
pub mod backoff;
pub mod blocking_pool;
pub mod checked_write;
pub mod codec;
pub mod hexadecimal;
pub mod latch;
pub mod notifier;
pub mod oneshot;
pub mod panics;
pub mod pipe;
pub mod resource_errors;
pub mod tap;
pub mod text;

/// Returns a duration in whole milliseconds.
pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats `items` as a comma-separated list.
pub fn list(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Returns whether `text` has the form `host:port`. The host is a DNS name, an IPv4 address, or an IPv6 address
/// in brackets.
pub fn is_address(text: &str) -> bool {
    if text.parse::<std::net::SocketAddr>().is_ok() {
        return true;
    }
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_name =
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_port = !port.starts_with('+') && port.parse::<u16>().is_ok();
    is_name && is_port
}

/// Returns the error message for a `text` that is not [an address](is_address).
pub fn invalid_address(text: &str) -> String {
    format!("invalid address `{text}`: expected a single host:port, such as db1:7000 or [::1]:7000")
}
