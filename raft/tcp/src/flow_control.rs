//! Flow control for bulk transfers between servers, which limits the unacknowledged data in flight.
//!
//! The window should be as large as the link allows without building up a queue. If data filled the socket
//! and network buffers, heartbeats could be delayed beyond the election timeout. The window therefore grows
//! while round-trip times stay close to the minimum, and shrinks when they rise (as in LEDBAT, RFC 6817).
//!
//! Round-trip times also rise if the route gets longer or cross traffic fills a queue, and then a small
//! window does not help. So if acknowledgments stay late, the window shrinks to its minimum, and if they are
//! still late, their delay becomes the new base latency. All servers that share a link do the same, so their
//! queues drain before any of them can mistake the others' queuing delay for base latency.
//!
//! Round-trip times report a queue only after it has formed, and not at all if the base latency is
//! overestimated. The window can therefore be far too large by the time a message has been sent. The next message
//! would then fill the whole window in one burst. To prevent that, the unused part of the window is capped at about
//! as much data as the link has been seen to deliver in a period shorter than an election timeout.
//!
//! The time limits below suit the default election timeout, and grow with a longer one. Operators set a longer
//! timeout for a high-latency link. On such a link, the delay of one TCP retransmission would exceed the default
//! limits, and be mistaken for a queue.

use std::{collections::VecDeque, time::Duration};

use crate::env::Instant;

const MAX_WINDOW: u64 = 8 << 20;
/// The maximum size of a piece.
const MAX_PIECE: u64 = 256 << 10;
/// Bounds of [`FlowControl::delay_limit`]. The upper one is well below the default election timeout.
const MIN_DELAY_LIMIT: Duration = Duration::from_millis(100);
const MAX_DELAY_LIMIT: Duration = Duration::from_millis(200);
/// Once all acknowledgments have been late for both this long and [`DRAIN_ROUND_TRIPS`] round trips, the
/// window is halved every round trip. Doing so sooner would often leave a high-latency link idle.
const DRAIN_TIME: Duration = Duration::from_millis(500);
const DRAIN_ROUND_TRIPS: u32 = 4;
/// If acknowledgments stay late for this long after the window has started to drain, the delay is not caused
/// by this connection. Must be long enough for other servers on the link to drain their queues.
const FOREIGN_DELAY_TIME: Duration = Duration::from_secs(1);
/// The period over which delivered data is counted, from sending to acknowledgment. It is below the default
/// election timeout. On a link with a longer round trip, the period is extended to cover timely acknowledgments.
const DELIVERY_PERIOD: Duration = Duration::from_millis(300);
/// The window is reset after being idle for this long, because the link may have become slower.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(1);

/// The election timeout that the limits above suit.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The limits grow at most by this factor, so that a queue stays far below the timeouts of a connection.
const MAX_SCALE: f64 = 4.0;

/// The send window of one connection. Positions are byte offsets from the start of the stream.
pub(crate) struct FlowControl {
    initial_window: u64,
    /// The factor for the time limits.
    scale: f64,
    window: u64,
    /// The minimum round-trip time since the link's base latency last increased.
    pub(super) quickest: Duration,
    /// When a round-trip time was last close to `quickest`.
    prompt_at: Instant,
    /// Whether any acknowledgment has been late since the last idle period.
    was_late: bool,
    /// The end positions of the last piece sent and of the last piece acknowledged.
    pub(crate) sent: u64,
    pub(crate) arrived: u64,
    unanswered: VecDeque<Piece>,
    /// The send times and start positions of recently acknowledged pieces.
    delivered: VecDeque<(Instant, u64)>,
    /// The most data that was delivered within one [`DELIVERY_PERIOD`] since the last idle period.
    max_delivered: u64,
    /// When a piece containing more than a few heartbeats was last acknowledged.
    used_at: Instant,
}

struct Piece {
    end: u64,
    sent_at: Instant,
    /// Whether more than half the window was in use when the piece was sent. If not, a fast acknowledgment
    /// does not prove that the link has spare capacity.
    fills_window: bool,
}

impl FlowControl {
    /// Creates the send window for a stream that continues at `position`. The first piece is a quarter of
    /// `initial_window`, and a link that cannot carry that much within `TcpOptions::timeout` is considered
    /// broken.
    pub(crate) fn new(initial_window: u64, position: u64, election_timeout: Duration) -> Self {
        Self {
            initial_window,
            scale: election_timeout.div_duration_f64(ELECTION_TIMEOUT).clamp(1.0, MAX_SCALE),
            window: initial_window,
            quickest: Duration::MAX,
            prompt_at: Instant::now(),
            was_late: false,
            sent: position,
            arrived: position,
            unanswered: VecDeque::new(),
            delivered: VecDeque::new(),
            max_delivered: 0,
            used_at: Instant::now(),
        }
    }

    /// Returns whether another piece may be sent.
    pub(crate) const fn has_room(&self) -> bool {
        self.sent - self.arrived < self.window
    }

    /// Returns the size of the next piece: a quarter of the window, so that acknowledgments arrive steadily.
    pub(crate) fn piece(&self) -> u64 {
        (self.window / 4).min(MAX_PIECE)
    }

    /// Records that a piece up to `end` was sent.
    pub(crate) fn on_sent(&mut self, end: u64, now: Instant) {
        // Reset the window after an idle period (as in RFC 2861). Otherwise a whole window of data would be
        // sent in one burst, and on a previously saturated link, bursts from several connections could delay
        // heartbeats for too long.
        if self.was_late && self.unanswered.is_empty() && now - self.used_at > self.quickest {
            self.window = self.window.min(self.initial_window);
            self.was_late = false;
        }
        self.sent = end;
        let fills_window = end - self.arrived > self.window / 2;
        self.unanswered.push_back(Piece { end, sent_at: now, fills_window });
    }

    /// Records an acknowledgment of everything up to `position`. Returns the round-trip time if any new piece
    /// was acknowledged.
    pub(crate) fn on_answer(&mut self, position: u64, now: Instant) -> Option<Duration> {
        let mut round_trip = None;
        while self.unanswered.front().is_some_and(|piece| piece.end <= position)
            && let Some(piece) = self.unanswered.pop_front()
        {
            let bytes = piece.end - self.arrived;
            let time = now - piece.sent_at;
            self.delivered.push_back((piece.sent_at, self.arrived));
            self.arrived = piece.end;
            round_trip = Some(time);
            if bytes >= self.min_window() || piece.fills_window {
                self.used_at = now;
            } else if now - self.used_at > IDLE_TIME {
                self.window = self.initial_window;
                self.quickest = time;
                self.max_delivered = 0;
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
        if round_trip.is_some() {
            self.limit_burst(now);
        }
        round_trip
    }

    /// Limits how much data can be sent at once. A window that stays full is not affected, because
    /// acknowledgments already spread its data over the round trip.
    fn limit_burst(&mut self, now: Instant) {
        let period = self.scaled(DELIVERY_PERIOD).max(self.quickest + self.scaled(MIN_DELAY_LIMIT));
        while self.delivered.front().is_some_and(|(sent_at, _)| now - *sent_at > period) {
            self.delivered.pop_front();
        }
        if let Some((_, start)) = self.delivered.front() {
            self.max_delivered = self.max_delivered.max(self.arrived - start);
        }
        let in_flight = self.sent - self.arrived;
        self.window = self.window.min(in_flight + self.initial_window + self.max_delivered);
    }

    /// Handles a late acknowledgment for a piece of `bytes`, which suggests queuing.
    fn on_late_answer(&mut self, bytes: u64, time: Duration, now: Instant) {
        self.was_late = true;
        let late_for = now - self.prompt_at;
        let drain_after = self.scaled(DRAIN_TIME).max(self.quickest * DRAIN_ROUND_TRIPS);
        if late_for > drain_after {
            self.shrink(bytes / 2);
        } else if time - self.quickest > self.delay_limit() {
            self.shrink(bytes / 4);
        }
        if self.window == self.min_window() && late_for > drain_after + self.scaled(FOREIGN_DELAY_TIME) {
            self.quickest = time;
            self.prompt_at = now;
        }
    }

    /// Returns the queuing delay above which the window shrinks. The window grows below half of this delay.
    ///
    /// The limit scales with the round-trip time, to tolerate two delays that also scale with it and that a
    /// smaller window would not reduce. First, the queue of a competing TCP flow oscillates. Second, a piece
    /// waits in the socket for up to a round trip while the kernel's congestion window is growing.
    fn delay_limit(&self) -> Duration {
        self.quickest.clamp(self.scaled(MIN_DELAY_LIMIT), self.scaled(MAX_DELAY_LIMIT))
    }

    fn scaled(&self, limit: Duration) -> Duration {
        limit.mul_f64(self.scale)
    }

    fn shrink(&mut self, bytes: u64) {
        self.window = self.window.saturating_sub(bytes).max(self.min_window());
    }

    /// Returns the minimum window size. It is much smaller than the initial window because, on a slow link,
    /// even the minimum window builds a queue that is then counted as base latency.
    const fn min_window(&self) -> u64 {
        self.initial_window / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INITIAL_WINDOW: u64 = 16 << 10;

    /// Simulates a link with the given bandwidth and round-trip time `delay`, with at most `max_pieces` in
    /// flight.
    fn send(bytes_per_second: u64, delay: Duration, max_pieces: usize) -> (FlowControl, Instant) {
        let mut flow = FlowControl::new(INITIAL_WINDOW, 0, ELECTION_TIMEOUT);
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

    /// Sends `bytes` over an idle 10 Mbit/s link with a 95 ms round trip, starting with a base latency estimate
    /// of `base`. Returns how long the resulting window would occupy the link if it were sent in one burst.
    fn burst_after(bytes: u64, base: Duration) -> Duration {
        let transmission_time = |bytes: u64| Duration::from_micros(bytes * 1_000_000 / 1_250_000);
        let mut flow = FlowControl::new(64 << 10, 0, ELECTION_TIMEOUT);
        flow.quickest = base;
        let mut now = Instant::now();
        let mut free_at = now;
        let mut answers = VecDeque::new();
        // Until this much has been sent, traffic in the other direction delays the acknowledgments.
        let congested_bytes = bytes / 2;
        while flow.arrived < bytes {
            while flow.has_room() && flow.sent < bytes {
                free_at = free_at.max(now) + transmission_time(flow.piece());
                let delay = if flow.sent < congested_bytes { base } else { Duration::from_millis(95) };
                flow.on_sent(flow.sent + flow.piece(), now);
                answers.push_back((flow.sent, free_at + delay));
            }
            let (position, at) = answers.pop_front().unwrap();
            now = now.max(at);
            flow.on_answer(position, now);
        }
        // The last piece may exceed the window.
        transmission_time(flow.window + flow.piece())
    }

    /// If a message ends right after the window has grown, no late acknowledgment shrinks the window before the
    /// next message uses it.
    #[test]
    fn burst_is_shorter_than_the_election_timeout_even_if_the_base_latency_is_overestimated() {
        let longest_burst = |base_millis| {
            let sizes = (100_000..=2_000_000).step_by(100_000);
            sizes.map(|bytes| burst_after(bytes, Duration::from_millis(base_millis))).max().unwrap()
        };
        let election_timeout = Duration::from_millis(500);
        for base_millis in [95, 130, 165, 190] {
            let burst = longest_burst(base_millis);
            assert!(burst < election_timeout - Duration::from_millis(50), "{burst:?} at {base_millis} ms");
        }
    }

    /// With 1 % loss, most round trips include a retransmission, which doubles them.
    #[test]
    fn retransmissions_keep_the_window_small_only_with_the_default_election_timeout() {
        let window_with = |election_timeout| {
            let (mut flow, mut now) = (FlowControl::new(INITIAL_WINDOW, 0, election_timeout), Instant::now());
            for round_trip_ms in [150, 320, 320, 320].repeat(4) {
                while flow.has_room() {
                    flow.on_sent(flow.sent + flow.piece(), now);
                }
                now = now + Duration::from_millis(round_trip_ms);
                flow.on_answer(flow.sent, now);
            }
            flow.window
        };
        assert!(window_with(4 * ELECTION_TIMEOUT) > 16 * window_with(ELECTION_TIMEOUT));
    }
}
