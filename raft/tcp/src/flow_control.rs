//! Flow control for large data between servers: limits how much unacknowledged data is on its way.
//!
//! The window should be as large as the link allows without building up a queue. If data filled the buffers
//! of the socket and of the network, heartbeats could be delayed for longer than the election timeout. So the
//! window grows while pieces are acknowledged almost as quickly as the quickest one, and shrinks when
//! acknowledgements take longer (as in LEDBAT, RFC 6817).
//!
//! Answers are also late if the route has become longer, or if a foreign transfer fills a queue. A small
//! window does not help then. So if answers stay late, the window shrinks to its minimum, and if they are
//! still late, their delay counts as the latency of the link. All servers that share a link do the same, so
//! their queues drain before one of them can take those of the others for latency.

use std::{collections::VecDeque, time::Duration};

use crate::env::Instant;

const MAX_WINDOW: u64 = 8 << 20;
/// The maximum size of a piece.
const MAX_PIECE: u64 = 256 << 10;
/// Bounds of [`FlowControl::delay_limit`]. The upper one is well below the default election timeout.
const MIN_DELAY_LIMIT: Duration = Duration::from_millis(100);
const MAX_DELAY_LIMIT: Duration = Duration::from_millis(200);
/// If all answers are late for this time and for [`DRAIN_ROUND_TRIPS`], the window is halved in each round
/// trip. If that happened sooner, a link with a long round trip would often be idle.
const DRAIN_TIME: Duration = Duration::from_millis(500);
const DRAIN_ROUND_TRIPS: u32 = 4;
/// If they stay late for this much longer, the delay is not ours. If this is too short, other servers on the
/// link have not drained their queues yet.
const FOREIGN_DELAY_TIME: Duration = Duration::from_secs(1);
/// After this time without data, the link may have become slower, so the window begins small again.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(1);

/// The window of one connection. Positions count the bytes from its beginning.
pub(crate) struct FlowControl {
    initial_window: u64,
    window: u64,
    /// The time of the quickest acknowledgement since the latency of the link has last grown.
    pub(super) quickest: Duration,
    /// When an acknowledgement was last almost as quick as that.
    prompt_at: Instant,
    /// Whether an acknowledgement was late since the last pause.
    was_late: bool,
    /// The end of the last piece that was sent, and that of the last one that was acknowledged.
    pub(crate) sent: u64,
    pub(crate) arrived: u64,
    unanswered: VecDeque<Piece>,
    /// When a piece was last acknowledged that had more than a few heartbeats.
    used_at: Instant,
}

struct Piece {
    end: u64,
    sent_at: Instant,
    /// Whether half of the window was used. Otherwise, a quick answer does not show that the link has room.
    fills_window: bool,
}

impl FlowControl {
    /// If a link cannot carry a quarter of `initial_window` within `TcpOptions::timeout`, it counts as
    /// broken.
    pub(crate) fn new(initial_window: u64, position: u64) -> Self {
        Self {
            initial_window,
            window: initial_window,
            quickest: Duration::MAX,
            prompt_at: Instant::now(),
            was_late: false,
            sent: position,
            arrived: position,
            unanswered: VecDeque::new(),
            used_at: Instant::now(),
        }
    }

    /// Returns whether another piece may be sent.
    pub(crate) const fn has_room(&self) -> bool {
        self.sent - self.arrived < self.window
    }

    /// Returns the size of the next piece. It is a quarter of the window, so that acknowledgements keep
    /// arriving.
    pub(crate) fn piece(&self) -> u64 {
        (self.window / 4).min(MAX_PIECE)
    }

    /// Records that a piece up to `end` was sent.
    pub(crate) fn on_sent(&mut self, end: u64, now: Instant) {
        // After a pause, the whole window is sent at once. On a link that was full, the windows of several
        // connections could then delay heartbeats for too long (as in RFC 2861).
        if self.was_late && self.unanswered.is_empty() && now - self.used_at > self.quickest {
            self.window = self.window.min(self.initial_window);
            self.was_late = false;
        }
        self.sent = end;
        let fills_window = end - self.arrived > self.window / 2;
        self.unanswered.push_back(Piece { end, sent_at: now, fills_window });
    }

    /// Records that everything up to `position` has arrived. Returns the round-trip time, if that is news.
    pub(crate) fn on_answer(&mut self, position: u64, now: Instant) -> Option<Duration> {
        let mut round_trip = None;
        while self.unanswered.front().is_some_and(|piece| piece.end <= position)
            && let Some(piece) = self.unanswered.pop_front()
        {
            let bytes = piece.end - self.arrived;
            let time = now - piece.sent_at;
            self.arrived = piece.end;
            round_trip = Some(time);
            if bytes >= self.min_window() || piece.fills_window {
                self.used_at = now;
            } else if now - self.used_at > IDLE_TIME {
                self.window = self.initial_window;
                self.quickest = time;
            }
            self.quickest = self.quickest.min(time);
            if time - self.quickest >= self.delay_limit() / 2 {
                self.on_late_answer(bytes, time, now);
                continue;
            }
            self.prompt_at = now;
            if piece.fills_window {
                // This doubles the window in each round trip.
                self.window = MAX_WINDOW.min(self.window + bytes);
            }
        }
        round_trip
    }

    /// Handles a piece of this size that has waited in a queue, or seems to have.
    fn on_late_answer(&mut self, bytes: u64, time: Duration, now: Instant) {
        self.was_late = true;
        let late_for = now - self.prompt_at;
        let drain_after = DRAIN_TIME.max(self.quickest * DRAIN_ROUND_TRIPS);
        if late_for > drain_after {
            self.shrink(bytes / 2);
        } else if time - self.quickest > self.delay_limit() {
            self.shrink(bytes / 4);
        }
        if self.window == self.min_window() && late_for > drain_after + FOREIGN_DELAY_TIME {
            self.quickest = time;
            self.prompt_at = now;
        }
    }

    /// Returns the queuing delay above which the window shrinks. The window grows below half of this delay.
    ///
    /// The limit scales with the round-trip time, because two delays that a smaller window does not cure
    /// scale with it too: the queue of a competing TCP flow oscillates, and a piece waits in the socket for
    /// up to a round trip while the kernel's congestion window is growing.
    fn delay_limit(&self) -> Duration {
        self.quickest.clamp(MIN_DELAY_LIMIT, MAX_DELAY_LIMIT)
    }

    fn shrink(&mut self, bytes: u64) {
        self.window = self.window.saturating_sub(bytes).max(self.min_window());
    }

    /// Returns the smallest window. On a slow link, even this one builds a queue, which then counts as
    /// latency. So it is much smaller than the initial window.
    const fn min_window(&self) -> u64 {
        self.initial_window / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INITIAL_WINDOW: u64 = 16 << 10;

    /// Sends over a link with this bandwidth and the round-trip time `delay`, with at most `max_pieces` at a
    /// time.
    fn send(bytes_per_second: u64, delay: Duration, max_pieces: usize) -> (FlowControl, Instant) {
        let mut flow = FlowControl::new(INITIAL_WINDOW, 0);
        let mut now = Instant::now();
        let mut free_at = now;
        let mut answers = VecDeque::new();
        for _ in 0..2000 {
            while flow.has_room() && answers.len() < max_pieces {
                free_at =
                    free_at.max(now) + Duration::from_micros(flow.piece() * 1_000_000 / bytes_per_second);
                flow.on_sent(flow.sent + flow.piece(), now);
                answers.push_back((flow.sent, free_at + delay));
            }
            let (position, at) = answers.pop_front().unwrap();
            now = at;
            flow.on_answer(position, now);
        }
        flow.on_answer(flow.sent, now);
        (flow, now)
    }

    #[test]
    fn window_grows_with_the_bandwidth_delay_product() {
        let window_on =
            |bandwidth, millis| send(bandwidth, Duration::from_millis(millis), usize::MAX).0.window;
        let window = window_on(1_000_000, 1);
        assert!((40_000..180_000).contains(&window), "{window} bytes take about a tenth of a second");
        assert_eq!(window_on(1_000_000_000, 1), MAX_WINDOW);
        assert_eq!(window_on(1_000_000_000, 300), MAX_WINDOW);
        assert!(window_on(10_000, 1) < 2 * INITIAL_WINDOW);
    }

    #[test]
    fn window_is_large_only_while_it_is_used() {
        assert_eq!(send(1_000_000_000, MIN_DELAY_LIMIT, 1).0.window, INITIAL_WINDOW);
        let (mut flow, now) = send(1_000_000_000, MIN_DELAY_LIMIT, usize::MAX);
        flow.on_sent(flow.sent + 100, now + IDLE_TIME);
        flow.on_answer(flow.sent, now + IDLE_TIME + MIN_DELAY_LIMIT);
        assert_eq!(flow.window, INITIAL_WINDOW);
    }
}
