//! The transport over TCP as its users meet it, on loopback: whole clusters, single transports, and strangers.
//!
//! No test expects that something happens within a certain time. Each one waits until it has happened, and fails only
//! after [`PATIENCE`](wait::PATIENCE).

mod alarms;
mod broken_off_snapshots;
mod cluster;
mod clusters;
mod groups;
mod handshakes;
mod peers;
pub(crate) mod proxy;
mod recorder;
mod secret;
mod sleep;
mod slow_links;
mod snapshots;
mod strangers;
#[cfg(feature = "tls")]
mod tls;
mod twins;

use crate::wait;
