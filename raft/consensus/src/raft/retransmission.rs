//! The timer that makes a follower retransmit its proposals and reads to the leader.
//!
//! A later request reveals or repairs the loss of an earlier one, so the timer is needed only for the last, like
//! TCP's tail loss probe (RFC 8985). It restarts on every request and response, and backs off exponentially. It also
//! allows for the round-trip time and the bytes in flight, so that a slow link carries few duplicates.

use crate::{config::Config, types::Tick};

/// The minimum timeout, in heartbeat intervals. The next tick may be imminent, so two are needed to guarantee
/// one full interval.
const HEARTBEATS_MIN: u32 = 2;

/// Decides when unanswered requests are presumed lost. Its owner ticks it only while there are such requests.
#[derive(Default)]
pub(crate) struct RetransmissionTimer {
    /// The time of the last request, response or retransmission.
    since: Tick,
    /// The number of retransmissions since the last restart.
    retransmissions: u32,
    /// The estimated round-trip time, in ticks.
    round_trip: u32,
}

impl RetransmissionTimer {
    /// Starts the timer, without backoff.
    pub(crate) fn restart(&mut self, now: Tick) {
        self.since = now;
        self.retransmissions = 0;
    }

    /// Restarts the timer after the response to a request that was first sent at `sent`.
    pub(crate) fn on_response(&mut self, sent: Tick, now: Tick) {
        // A late response may be due to loss rather than latency, so each raises the estimate by one tick only.
        let elapsed = u32::try_from(now.0 - sent.0).unwrap_or(u32::MAX);
        self.round_trip = elapsed.min(self.round_trip.saturating_add(1));
        self.restart(now);
    }

    /// Returns whether the caller must retransmit now, and if so, backs off. `transfer_ticks` is the time that
    /// a slow link needs for the data in flight.
    pub(crate) fn expire(&mut self, now: Tick, config: &Config, transfer_ticks: u32) -> bool {
        let heartbeats = HEARTBEATS_MIN.saturating_mul(2_u32.saturating_pow(self.retransmissions));
        let backoff = config.heartbeat_ticks.saturating_mul(heartbeats).min(config.election_ticks);
        // The cap leaves time for several attempts before the request times out.
        let round_trip = self.round_trip.min(config.election_ticks / 3);
        if now < self.since + backoff + round_trip + transfer_ticks {
            return false;
        }
        self.since = now;
        self.retransmissions = self.retransmissions.saturating_add(1);
        true
    }
}
