//! Lets a `Server`'s poller thread step a heartbeat or its response while the main loop sleeps.
//!
//! Waking the loop would take longer than the step, once on a follower and once on the leader of each linearizable
//! read. The poller takes the loop's lock instead, and drives that one node. It does so only for a message that
//! commits nothing and needs no disk, so it never blocks and never runs application code. Everything else goes through
//! the channel.

use std::{sync::Arc, time::Duration};

use super::{
    MainLoop,
    event::{Event, LoopSender},
    running_node::{RunningNode, Tasks},
};
use crate::{
    applier::pool::ApplierPool,
    clock::{Clock, SystemClock},
    consensus::{Envelope, Message},
    env::sync::Mutex,
    writer::thread::WriterThread,
};

/// A main loop and its workers. Its thread holds the lock during each iteration.
pub(crate) struct SharedLoop {
    pub(crate) main_loop: Mutex<MainLoop<SystemClock>>,
    pub(crate) writer: WriterThread,
    pub(crate) appliers: Arc<ApplierPool>,
}

impl SharedLoop {
    /// Passes the jobs of an iteration to the workers.
    pub(super) fn schedule(&self, tasks: Tasks) {
        self.writer.schedule(tasks.writes);
        self.appliers.schedule(tasks.applies);
    }

    /// Steps a message on this thread, or returns it if the loop's own thread must do that.
    pub(super) fn try_step(&self, to_loop: &LoopSender, envelope: Envelope) -> Result<(), Envelope> {
        let Some(mut main_loop) = self.main_loop.try_lock() else { return Err(envelope) };
        let tasks = main_loop.step_if_idle(to_loop, envelope)?;
        drop(main_loop);
        self.schedule(tasks);
        Ok(())
    }
}

impl<C: Clock> MainLoop<C> {
    /// Runs an iteration for one message, if that is all there is to do. Otherwise returns the message.
    pub(super) fn step_if_idle(
        &mut self,
        to_loop: &LoopSender,
        envelope: Envelope,
    ) -> Result<Tasks, Envelope> {
        let now = self.clock.now();
        let wakes_at = self.wakes_at();
        let is_routine =
            self.nodes.running.get(&to_loop.node).is_some_and(|node| is_routine(node, &envelope));
        if !is_routine || wakes_at <= now {
            return Err(envelope);
        }
        self.nodes.try_update(to_loop.node, |node, _| node.step(envelope, &self.clock));
        let tasks = self.drive_due(now, now);
        // The loop's thread set its timeout before this iteration.
        if self.wakes_at() < wakes_at || !self.nodes.running.contains_key(&to_loop.node) {
            to_loop.send(Event::WakeUp);
        }
        Ok(tasks)
    }

    fn wakes_at(&self) -> Duration {
        if self.events.len() > 0 { Duration::ZERO } else { self.nodes.next_due() }
    }
}

/// Returns whether a message only repeats or confirms who leads, between two nodes that agree on the commit index.
fn is_routine(node: &RunningNode, envelope: &Envelope) -> bool {
    let raw = &node.driver.raw;
    let own = raw.hard_state();
    let agrees = if let Message::Heartbeat { commit, .. } = envelope.message {
        raw.leader() == Some(envelope.from) && commit == own.commit
    } else if let Message::HeartbeatResponse { .. } = envelope.message {
        // A follower that lags may need a snapshot next, whose header is read from disk.
        node.read_rounds.as_ref().is_some_and(|rounds| rounds.has_announced(envelope.from, own.commit))
    } else {
        false
    };
    agrees && envelope.term == own.term && !node.driver.is_reconfiguring()
}
