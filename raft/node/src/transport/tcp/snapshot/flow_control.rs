//! Flow control for snapshots: limits how much unacknowledged data is on its way.
//!
//! The window should be as large as the link allows without building up a queue. Heartbeats use the same link on
//! another connection. If a snapshot filled the buffers on the way, heartbeats could be delayed for longer than the
//! election timeout. So the window grows while pieces are acknowledged almost as quickly as the quickest one, and
//! shrinks when acknowledgements take longer.

use std::time::Duration;

/// The minimum size of the window. If a link cannot carry this much within `TcpOptions::timeout`, the connection is
/// considered broken.
const MIN_WINDOW: u64 = 16 << 10;
const MAX_WINDOW: u64 = 4 << 20;
/// The maximum size of a piece.
const MAX_PIECE: u64 = 256 << 10;
/// The maximum time that a piece may spend in queues on its way.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// Computes how much unacknowledged data of a snapshot may be on its way.
pub(crate) struct FlowControl {
    window: u64,
    /// The time of the quickest acknowledgement.
    quickest: Duration,
}

impl FlowControl {
    pub(crate) const fn new() -> Self {
        Self { window: MIN_WINDOW, quickest: Duration::MAX }
    }

    /// Returns the maximum number of unacknowledged bytes.
    pub(crate) const fn window(&self) -> u64 {
        self.window
    }

    /// Returns the size of the next piece. It is a quarter of the window, so that acknowledgements keep arriving.
    pub(crate) fn piece(&self) -> u64 {
        (self.window / 4).min(MAX_PIECE)
    }

    /// Adjusts the window when a piece of `bytes` was acknowledged, `after` it was sent.
    pub(crate) fn on_answer(&mut self, bytes: u64, after: Duration) {
        self.quickest = self.quickest.min(after);
        let wait = after - self.quickest;
        let window = if wait < MAX_WAIT / 2 {
            // This doubles the window in each round trip.
            self.window + bytes
        } else if wait > MAX_WAIT {
            self.window - bytes / 4
        } else {
            self.window
        };
        self.window = window.clamp(MIN_WINDOW, MAX_WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a link with this bandwidth and the round-trip time `delay`. Returns the size of the window at the end.
    fn window_on(bytes_per_second: u64, delay: Duration) -> u64 {
        let mut flow_control = FlowControl::new();
        for _ in 0..2000 {
            // A piece has to wait for all the data before it.
            let queue = Duration::from_micros(flow_control.window() * 1_000_000 / bytes_per_second);
            flow_control.on_answer(flow_control.piece(), queue.max(delay));
        }
        flow_control.window()
    }

    #[test]
    fn window_grows_with_the_bandwidth_delay_product() {
        let (slow, delay) = (1_000_000, Duration::from_millis(1));
        let window = window_on(slow, delay);
        assert!(
            (40_000..130_000).contains(&window),
            "{window} bytes make a queue of about a tenth of a second"
        );
        assert_eq!(window_on(1_000_000_000, delay), MAX_WINDOW);
        assert_eq!(window_on(1_000_000_000, Duration::from_millis(300)), MAX_WINDOW);
        assert!(window_on(10_000, delay) < 2 * MIN_WINDOW);
    }
}
