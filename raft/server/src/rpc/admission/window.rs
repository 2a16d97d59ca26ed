//! An adaptive limit on the client commands or reads in flight in one group.
//!
//! The window is enlarged by the number of requests that the group served in roughly the last [`PERIOD`]. By
//! Little's law, that many requests take about one more period to serve. The window is therefore small if
//! requests are expensive, and large if they are cheap and network-bound. Each reply makes room for two
//! requests, as in TCP slow start.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::env::{Instant, sync::Mutex};

/// The period over which served requests are counted. It must exceed the commit latency, even across regions,
/// or the window never reaches its maximum size.
const PERIOD: Duration = Duration::from_millis(500);

/// The ratio of the maximum window size to the initial size.
const GROWTH_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Window {
    pub(super) in_flight: Arc<AtomicUsize>,
    /// The moving sum of served requests, and when it was last updated.
    served: Mutex<Option<(f64, Instant)>>,
}

impl Window {
    /// Returns the number of free slots, given a maximum window size of `max`.
    #[expect(clippy::cast_possible_truncation, reason = "the fraction does not matter")]
    pub(super) fn room(&self, max: usize) -> usize {
        let served = self.served.lock().map_or(0.0, decay) as usize;
        let width = max.min(max / GROWTH_MAX + served);
        width.saturating_sub(self.in_flight.load(Ordering::Relaxed))
    }

    /// Records `count` more served requests. Rejections must not be counted, because they say nothing about
    /// cost.
    pub(crate) fn on_served(&self, count: usize) {
        let mut served = self.served.lock();
        *served = Some((served.map_or(0.0, decay) + count as f64, Instant::now()));
    }
}

/// Returns the moving sum, decayed to the current time.
fn decay((sum, updated): (f64, Instant)) -> f64 {
    sum * PERIOD.saturating_sub(updated.elapsed()).div_duration_f64(PERIOD)
}
