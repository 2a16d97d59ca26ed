//! Adaptive batch size for the consecutive reads of an ordered handle's [FIFO](super::fifo).
//!
//! Batching saves a round trip per query, but expensive queries cause head-of-line blocking. A client does not know a
//! query's cost in advance, so it starts with one read per request, and doubles that while the latency stays about the
//! same, as in TCP slow start.

use std::time::Duration;

use crate::protocol::BATCH_MAX;

/// A request may take this much longer than the fastest, plus a quarter for the network's jitter.
const SLACK: Duration = Duration::from_micros(500);

/// The number of doublings that a slow or partly answered request takes back.
const SETBACK: i32 = 4;

/// The history of one run of consecutive reads.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// Below zero, this counts the requests until the next attempt to add a read.
    doublings: i32,
    fastest: Option<Duration>,
    is_in_flight: bool,
}

impl ReadAhead {
    /// Returns how many reads may join the next request.
    pub(super) fn begin(&mut self) -> usize {
        if self.is_in_flight {
            // The last request has failed, or its first read was dropped.
            self.doublings = self.doublings.min(0);
        }
        self.is_in_flight = true;
        (1 << self.doublings.max(0)) - 1
    }

    /// Records that the first read of a request was answered. `is_complete` says whether all others were too.
    pub(super) fn on_answered(&mut self, took: Duration, is_complete: bool) {
        let fastest = self.fastest.map_or(took, |fastest| fastest.min(took));
        self.fastest = Some(fastest);
        self.is_in_flight = false;
        let step = if is_complete && took <= fastest + fastest / 4 + SLACK { 1 } else { -SETBACK };
        self.doublings = (self.doublings + step).clamp(-SETBACK, BATCH_MAX.ilog2().cast_signed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of reads in each of ten requests, to a server that answers up to `max` of them.
    fn sizes(per_read: Duration, max: u32) -> [u32; 10] {
        let mut ahead = ReadAhead::default();
        std::array::from_fn(|_| {
            let size = 1 + u32::try_from(ahead.begin()).unwrap();
            ahead.on_answered(Duration::from_micros(100) + per_read * size.min(max), size <= max);
            size
        })
    }

    #[test]
    fn only_cheap_reads_fill_their_requests() {
        assert_eq!(sizes(Duration::from_micros(2), 64), [1, 2, 4, 8, 16, 32, 64, 64, 64, 64]);
        assert_eq!(sizes(Duration::from_millis(1), 64), [1, 2, 1, 1, 1, 1, 2, 1, 1, 1]);
        assert_eq!(sizes(Duration::ZERO, 1), [1, 2, 1, 1, 1, 1, 2, 1, 1, 1]);
    }
}
