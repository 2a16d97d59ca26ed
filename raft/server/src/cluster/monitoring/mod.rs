//! Watches a server, and reports its state.

mod disk_probe;
mod event_log;
mod progress;
mod reporter;
mod watchdog;

pub(crate) use self::{event_log::EventLog, reporter::Reporter, watchdog::Watchdog};
