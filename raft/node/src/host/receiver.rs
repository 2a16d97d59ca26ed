//! The receiving end of a main loop's channel.

use std::time::Duration;

use super::{
    backoff::GuessBackoff,
    event::{Event, NodeKey},
};
use crate::env::{channel::Receiver, thread};

/// About the CPU time that it costs two threads if one goes to sleep and the other wakes it.
const SPIN: Duration = Duration::from_micros(30);
/// This many spins that find an event save about as much time as one that finds none costs.
const BREAK_EVEN: u32 = 2;

/// Spins briefly before it sleeps, for as long as events arrive that soon. They do if the sender runs on another CPU and
/// needs no network or disk in between.
pub(crate) struct LoopReceiver {
    events: Receiver<(NodeKey, Event)>,
    /// `None` if the loop never spins.
    spins: Option<GuessBackoff>,
}

impl LoopReceiver {
    pub(crate) const fn new(events: Receiver<(NodeKey, Event)>, may_spin: bool) -> Self {
        Self { events, spins: if may_spin { Some(GuessBackoff::new(BREAK_EVEN)) } else { None } }
    }

    pub(crate) fn recv_timeout(&mut self, timeout: Duration) -> Option<(NodeKey, Event)> {
        if let Some(spins) = &mut self.spins
            && timeout > SPIN
            && self.events.is_empty()
            && spins.allows_guess()
        {
            let has_arrived = thread::spin_until(SPIN, || !self.events.is_empty());
            spins.record(has_arrived);
        }
        self.events.recv_timeout(timeout).ok()
    }

    pub(crate) fn try_recv(&self) -> Option<(NodeKey, Event)> {
        self.events.try_recv().ok()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}
