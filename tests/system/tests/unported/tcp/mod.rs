//! The transport over TCP as its users meet it, on loopback: whole clusters, single transports, and strangers.
//!
//! No test expects that something happens within a certain time. Each one waits until it has happened, and fails only
//! after [`PATIENCE`](wait::PATIENCE).

mod clusters;
mod conditions;
mod duplicate_nodes;
mod groups;
mod handshakes;
mod peers;
mod quiesce;
mod secret;
mod slow_links;
mod snapshot_resume;
mod snapshots;
pub(crate) mod support;
#[cfg(feature = "tls-tests")]
mod tls;
mod unauthenticated;

use crate::wait;
