//! The number of commands, or of reads, that clients may have in one group at a time.
//!
//! A window is widened by the number that the group has served in about the last [`PERIOD`]. By Little's law,
//! these take that long again. So it is narrow if requests are expensive, and wide if they are cheap
//! and only wait for the network. Each reply makes room for two requests, as in the slow start of TCP.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::env::{Instant, sync::Mutex};

/// The window reaches its maximum only if this is longer than a commit takes, also between regions.
const PERIOD: Duration = Duration::from_millis(500);

/// A window that has served nothing is this many times narrower than its maximum.
const GROWTH_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Window {
    pub(super) in_flight: Arc<AtomicUsize>,
    /// The moving sum of what was served, and when it was last updated.
    served: Mutex<Option<(f64, Instant)>>,
}

impl Window {
    /// Returns how many more fit into the window, which is at most `max` wide.
    #[expect(clippy::cast_possible_truncation, reason = "the fraction does not matter")]
    pub(super) fn room(&self, max: usize) -> usize {
        let served = self.served.lock().map_or(0.0, decay) as usize;
        let width = max.min(max / GROWTH_MAX + served);
        width.saturating_sub(self.in_flight.load(Ordering::Relaxed))
    }

    /// Records that the group has served `count` more. Refusals say nothing about the cost, and must not
    /// count.
    pub(super) fn on_served(&self, count: usize) {
        let mut served = self.served.lock();
        *served = Some((served.map_or(0.0, decay) + count as f64, Instant::now()));
    }
}

/// Returns what is left of a moving sum now.
fn decay((sum, updated): (f64, Instant)) -> f64 {
    sum * PERIOD.saturating_sub(updated.elapsed()).div_duration_f64(PERIOD)
}
