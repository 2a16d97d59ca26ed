//! Tests that need the real operating system. They wait for events and never assert on latency.

mod aborts;
#[cfg(unix)]
mod browser;
mod crash;
mod dashboard;
#[cfg(unix)]
mod data_dirs;
#[cfg(unix)]
mod descriptor_limit;
#[cfg(unix)]
mod descriptors;
mod errors;
mod guest;
#[cfg(target_os = "linux")]
mod idle_connections;
#[cfg(unix)]
mod messages_page;
mod no_limit;
#[cfg(target_os = "linux")]
mod other_users;
#[cfg(feature = "tls")]
mod roles;
#[cfg(target_os = "linux")]
mod signals;
mod test_cluster;
#[cfg(feature = "tls")]
mod tls;
#[cfg(all(unix, feature = "simulation"))]
mod trace_page;
#[cfg(feature = "tracing")]
mod tracing;
mod watches;
