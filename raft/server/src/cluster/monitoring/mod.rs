//! Tells operators what a server is doing and what is wrong with it.
//!
//! Every component raises its own problems as [conditions](crate::health), but a hung one cannot. So:
//!
//! 1. The [`watchdog`] reads the counters that other threads publish, and raises a condition for each that has stopped
//!    ([`progress`]). It also reports the [divergences](super::divergence), and the results of the [`disk_probe`].
//! 2. The [`event_log`] retains recent warnings, elections and membership changes.
//! 3. The [`reporter`] combines these with the replicas' statuses, and never blocks. It answers status requests, and
//!    `reporter/metrics.rs` renders the same facts for Prometheus.
//!
//! Each server reports only itself. `admin/health.rs` judges the cluster from the statuses of all servers.

mod disk_probe;
mod event_log;
mod progress;
mod reporter;
mod watchdog;

#[cfg(feature = "dashboard")]
pub(crate) use self::reporter::Observation;
pub(crate) use self::{event_log::EventLog, reporter::Reporter, watchdog::Watchdog};
