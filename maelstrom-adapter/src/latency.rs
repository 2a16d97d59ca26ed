//! Measures the latency of the network, because Maelstrom's clients wait longer on a slow one and do not say so.
//!
//! The method is that of TCP's timestamps (RFC 7323). Each message has the time of its sender's clock. It also echoes the
//! latest time that the sender has received from the receiver, plus how long ago that was. The receiver subtracts the echo
//! from its own clock, and gets the time of a round trip. So the clocks need not agree, and no further message is sent.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The number of measurements whose median is used. A median ignores the messages that have waited for a paused process.
const SAMPLES: usize = 31;

/// The times in a message, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Timestamps {
    /// By the clock of the sender.
    sent: u64,
    /// By the clock of the receiver. `None` if the sender has not heard from it yet.
    echo: Option<u64>,
}

/// The latest measurements of one node. Nodes are identified by their positions in the cluster.
pub(crate) struct Latency {
    /// For each node, when it sent its latest message by its own clock, and when that arrived by this node's clock.
    heard: Vec<Option<(u64, u64)>>,
    /// In milliseconds, oldest first.
    round_trips: VecDeque<u64>,
}

impl Latency {
    /// Creates the state of a node in a cluster of `count` nodes.
    pub(crate) fn new(count: usize) -> Self {
        Self { heard: vec![None; count], round_trips: VecDeque::new() }
    }

    /// Returns the timestamps for a message that is sent directly to the node `to`.
    pub(crate) fn on_send(&self, to: usize, now: Duration) -> Timestamps {
        let (now, heard) = (milliseconds(now), self.heard.get(to).copied().flatten());
        let echo = heard.map(|(sent, arrived)| sent.saturating_add(now.saturating_sub(arrived)));
        Timestamps { sent: now, echo }
    }

    /// Is called when a message has arrived directly from the node `from`.
    pub(crate) fn on_receive(&mut self, from: usize, timestamps: Timestamps, now: Duration) {
        let (now, Some(heard)) = (milliseconds(now), self.heard.get_mut(from)) else { return };
        *heard = Some((timestamps.sent, now));
        // An echo from the future belongs to the clock of an earlier process of this node.
        let Some(round_trip) = timestamps.echo.and_then(|echo| now.checked_sub(echo)) else { return };
        if self.round_trips.len() == SAMPLES {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(round_trip);
    }

    /// Returns whether another node was heard, but the first answer is still on its way.
    pub(crate) fn is_measuring(&self) -> bool {
        self.round_trips.is_empty() && self.heard.iter().any(Option::is_some)
    }

    /// Returns how long a message and its answer usually take. This is zero until the first answer has arrived.
    pub(crate) fn round_trip(&self) -> Duration {
        let mut sorted = Vec::from(self.round_trips.clone());
        sorted.sort_unstable();
        Duration::from_millis(sorted.get(sorted.len() / 2).copied().unwrap_or_default())
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(time: u64) -> Duration {
        Duration::from_millis(time)
    }

    /// Node 0 sends a message at `now`. Node 1, whose clock is an hour ahead, answers after 70 ms.
    fn exchange([ours, theirs]: &mut [Latency; 2], now: u64, latency: u64) {
        let arrival = 3_600_000 + now + latency;
        theirs.on_receive(0, ours.on_send(1, ms(now)), ms(arrival));
        ours.on_receive(1, theirs.on_send(0, ms(arrival + 70)), ms(now + 2 * latency + 70));
    }

    #[test]
    fn round_trip_excludes_the_offset_of_clocks_and_the_delay_of_the_answer() {
        let mut nodes = [Latency::new(2), Latency::new(2)];
        assert_eq!(nodes[0].round_trip(), Duration::ZERO);
        (0..2).for_each(|round| exchange(&mut nodes, 1000 * round, 120));
        assert_eq!(nodes.map(|node| node.round_trip()), [ms(240); 2]);
    }

    #[test]
    fn round_trip_ignores_outliers_and_follows_lasting_changes() {
        let mut nodes = [Latency::new(2), Latency::new(2)];
        (0..100).for_each(|round| exchange(&mut nodes, 1000 * round, 10));
        exchange(&mut nodes, 100_000, 5000);
        assert_eq!(nodes[0].round_trip(), ms(20));
        (200..220).for_each(|round| exchange(&mut nodes, 1000 * round, 250));
        assert_eq!(nodes[0].round_trip(), ms(500));
    }

    #[test]
    fn echo_of_an_earlier_process_is_ignored() {
        let mut node = Latency::new(2);
        node.on_receive(1, Timestamps { sent: u64::MAX, echo: Some(9000) }, ms(5));
        assert_eq!(node.round_trip(), Duration::ZERO);
        assert_eq!(node.on_send(1, ms(9)).echo, Some(u64::MAX));
    }
}
