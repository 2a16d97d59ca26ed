//! Tests that need the real operating system. They wait until something has happened, and never assert that it was fast.

mod aborts;
mod browser;
mod crash;
mod dashboard;
mod data_dirs;
mod descriptors;
mod guest;
mod idle_connections;
mod no_limit;
mod raw_node;
#[cfg(feature = "tls")]
mod roles;
#[cfg(target_os = "linux")]
mod signals;
mod test_cluster;
mod threads;
#[cfg(feature = "tls")]
mod tls;
mod trace_page;
#[cfg(feature = "tracing")]
mod tracing;
mod unauthenticated;
