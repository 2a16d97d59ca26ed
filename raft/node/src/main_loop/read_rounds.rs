//! Sends the heartbeats of a read round only to a quorum, so that the other followers can sleep.

use std::{mem, time::Duration};

use crate::{
    clock::Clock,
    consensus::{Bytes, Envelope, LogIndex, Message, NodeId, RawNode},
};

/// The quorum is late once a round takes this many times as long as the last one. With a smaller factor, the timer would
/// often wake the loop between two reads.
const PATIENCE: u32 = 5;

/// The quorum is also late after this time. Voters that need longer are not chosen.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// After a quorum was late, none is chosen for this many times its delay. That limits what a lossy network can cost.
const BACKOFF: u32 = 16;

/// A leader's heartbeat rounds since its last tick.
///
/// The core sends each round to all followers, but any quorum confirms it. Only the voters that confirmed the
/// previous round therefore get their heartbeats at once. The other heartbeats are held back until that quorum is late,
/// and dropped if it confirms the round. To Raft, they are merely delayed or lost.
///
/// The quorum is forgotten at each tick and whenever it is late. Rounds then go to everyone, and the
/// fastest voters become the new quorum.
#[derive(Default)]
pub(crate) struct ReadRounds {
    /// The latest round, and when it began.
    echo: Bytes,
    began: Duration,
    /// The followers that have answered the latest round.
    answered: Vec<NodeId>,
    /// The followers that were the first to confirm a round.
    quorum: Vec<NodeId>,
    /// How long the quorum has for its next round.
    delay: Duration,
    /// No quorum is chosen before this time.
    backoff_end: Duration,
    /// The commit index in the last heartbeat to each follower.
    announced: Vec<(NodeId, LogIndex)>,
    /// The latest heartbeat for each other follower.
    held: Vec<Envelope>,
    /// When the held heartbeats must be sent, or `None` if there are none.
    due: Option<Duration>,
}

impl ReadRounds {
    /// Moves the heartbeats that a round does not need out of `messages`, and adds them back once the quorum is late.
    pub(super) fn filter(&mut self, messages: &mut Vec<Envelope>, now: Duration) {
        if self.due.is_some_and(|due| due <= now) {
            let backoff_end = now + BACKOFF * self.delay;
            return mem::replace(self, Self { backoff_end, ..Self::default() }).release(messages);
        }
        messages.retain(|envelope| {
            let Message::Heartbeat { commit, echo, .. } = &envelope.message else { return true };
            if *echo != self.echo {
                self.echo = echo.clone();
                self.began = now;
                self.answered.clear();
            }
            self.held.retain(|older| older.to != envelope.to);
            // The core announces a commit index only once, so a heartbeat with a new one must arrive.
            if !self.announced.contains(&(envelope.to, *commit)) {
                self.announced.retain(|(node, _)| *node != envelope.to);
                self.announced.push((envelope.to, *commit));
                return true;
            }
            let is_needed = self.quorum.is_empty() || self.quorum.contains(&envelope.to);
            if !is_needed {
                self.held.push(envelope.clone());
            }
            is_needed
        });
        self.due = if self.held.is_empty() { None } else { self.due.or(Some(now + self.delay)) };
    }

    /// Inspects an incoming message. Drops the held heartbeats if it confirms the latest round.
    pub(super) fn on_message(&mut self, envelope: &Envelope, raw: &RawNode, clock: &impl Clock) {
        let Message::HeartbeatResponse { echo, .. } = &envelope.message else { return };
        let voters = &raw.membership().voters;
        let is_quorum =
            |followers: &[NodeId]| voters.is_quorum(|node| node == raw.id() || followers.contains(&node));
        if *echo != self.echo || !voters.contains(envelope.from) || is_quorum(&self.answered) {
            return;
        }
        self.answered.push(envelope.from);
        if !is_quorum(&self.answered) {
            return;
        }
        self.held.clear();
        self.due = None;
        self.quorum.clear();
        let took = clock.now().saturating_sub(self.began);
        if took < DELAY_MAX && self.began >= self.backoff_end {
            self.quorum.extend(&self.answered);
            self.delay = DELAY_MAX.min(PATIENCE * took);
        }
    }

    /// Returns when heartbeats must be sent, if any are held.
    pub(super) const fn due(&self) -> Option<Duration> {
        self.due
    }

    /// Gives up on the quorum, and adds the held heartbeats to `messages` unless it has newer ones.
    pub(super) fn release(self, messages: &mut Vec<Envelope>) {
        if !has_heartbeat(messages) {
            messages.extend(self.held);
        }
    }
}

pub(super) fn has_heartbeat(messages: &[Envelope]) -> bool {
    messages.iter().any(|envelope| matches!(envelope.message, Message::Heartbeat { .. }))
}
