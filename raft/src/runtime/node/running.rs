//! A running node: its main loop with its side effects, in a form that any thread can run. Also stops the node.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    time::Duration,
};

use slog::{Logger, error, info};

use crate::{
    consensus::StorageWriter,
    env::sync::Mutex,
    runtime::{
        clock::Clock,
        error::{Part, StopReason},
        host::apply_queue::{ApplyQueue, Permit},
        main_loop::{
            MainLoop,
            effects::NodeEffects,
            mailbox::{RequestSender, Shared},
        },
        request::ticket::Ticket,
        scheduler::{LoopWaker, Pool, RunState, Runnable, Ticks},
    },
    util::{blocking_pool::BlockingPool, latch::LatchGuard},
};

/// The maximum number of turns that a loop takes in a row. After that, other loops get their turn.
const TURNS: usize = 16;

/// A node, until it has stopped.
pub(crate) struct RunningNode<W: StorageWriter, C> {
    calls: RunState,
    ticks: Ticks,
    pool: Arc<Pool>,
    /// A reference to this node, to register its loop for ticks again.
    own: Weak<Self>,
    /// [`RunState`] ensure that only one thread runs the loop at a time, so no thread ever waits for this lock. `None`
    /// before the start and after the end.
    parts: Mutex<Option<Parts<W, C>>>,
}

/// All parts of a running node.
pub(crate) struct Parts<W: StorageWriter, C> {
    pub(crate) main_loop: MainLoop,
    pub(crate) effects: NodeEffects<W, C>,
    pub(crate) request_sender: Arc<RequestSender>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) apply_queue: Arc<ApplyQueue>,
    /// The permit for which the loop waits, while its state machine has a backlog.
    pub(crate) permit: Option<Ticket<Permit>>,
    pub(crate) stop_timeout: Duration,
    /// The threads that wait until the other threads of stopped nodes have ended.
    pub(crate) ends: Arc<BlockingPool>,
    /// Dropped when everything has ended.
    pub(crate) alive: LatchGuard,
}

impl<W: StorageWriter, C: Clock> RunningNode<W, C> {
    pub(crate) fn new(pool: &Arc<Pool>) -> Arc<Self> {
        Arc::new_cyclic(|own| Self {
            calls: RunState::default(),
            ticks: Ticks::default(),
            pool: Arc::clone(pool),
            own: Weak::clone(own),
            parts: Mutex::new(None),
        })
    }

    pub(crate) fn start(&self, parts: Parts<W, C>) {
        *self.parts.lock() = Some(parts);
    }
}

impl<W, C> Runnable for RunningNode<W, C>
where
    W: StorageWriter + 'static,
    C: Clock + Send + 'static,
{
    fn calls(&self) -> &RunState {
        &self.calls
    }

    fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    fn ticks(&self) -> &Ticks {
        &self.ticks
    }

    fn run(&self, is_due: bool) -> bool {
        let mut parts = self.parts.lock();
        let Some(running) = &mut *parts else { return false };
        running.effects.apply_time = running.may_apply().then_some(Duration::ZERO);
        // Panics of the user's code are caught where it is called. So this catches only panics of the library itself.
        let end = catch_unwind(AssertUnwindSafe(|| running.take_turns(is_due)))
            .unwrap_or_else(|payload| Err(StopReason::panicked(Part::Core, &*payload)));
        running.apply_queue.record(running.effects.apply_time.unwrap_or_default());
        if running.permit.is_none()
            && running.effects.has_backlog()
            && let Some(own) = self.own.upgrade()
        {
            running.permit = Some(running.apply_queue.request(LoopWaker::of(own)));
        }
        let main_loop = &running.main_loop;
        if self.ticks.want(!main_loop.is_quiesced())
            && let Some(own) = self.own.upgrade()
        {
            let own: Arc<dyn Runnable> = own;
            self.pool.resume(&own, main_loop.driver().options.tick);
        }
        match end {
            Ok(Remaining::Work) => {
                // The result does not matter: this thread runs the loop already, and its caller sees the new call.
                let _is_run = self.calls.call();
                false
            }
            Ok(Remaining::CommitNotices) => true,
            Ok(Remaining::Nothing) => false,
            Err(reason) => {
                let ended = parts.take();
                drop(parts);
                if let Some(ended) = ended {
                    // This also drops the state machine. If that panics, the worker must survive, because it runs other
                    // nodes too.
                    let _panic = catch_unwind(AssertUnwindSafe(|| ended.close(reason)));
                }
                false
            }
        }
    }
}

/// The work that is left after some turns.
enum Remaining {
    Work,
    /// Followers must still be told about a commit, unless an append does so first.
    CommitNotices,
    Nothing,
}

impl<W: StorageWriter + 'static, C: Clock + Send + 'static> Parts<W, C> {
    /// Returns whether the loop may call its state machine in the run that begins.
    fn may_apply(&mut self) -> bool {
        match &self.permit {
            Some(_) => self.permit.take_if(|permit| permit.is_done()).is_some(),
            None => !self.apply_queue.is_contended(self.main_loop.driver().options.tick),
        }
    }

    fn take_turns(&mut self, is_due: bool) -> Result<Remaining, StopReason> {
        let mut now = self.effects.now();
        for _ in 0..TURNS {
            if is_due && !self.main_loop.has_work() {
                self.main_loop.send_notices(&mut self.effects)?;
                return Ok(Remaining::Nothing);
            }
            now = self.take_turn(now)?;
            if !self.main_loop.has_work() && !is_due {
                return Ok(if self.main_loop.holds_notices() {
                    Remaining::CommitNotices
                } else {
                    Remaining::Nothing
                });
            }
        }
        Ok(Remaining::Work)
    }

    /// Takes a turn that begins at `begin`. Returns the time of its end.
    fn take_turn(&mut self, begin: Duration) -> Result<Duration, StopReason> {
        self.main_loop.turn(&mut self.effects)?;
        let end = self.effects.now();
        let took = end.saturating_sub(begin);
        self.shared.metrics.on_turn(took);
        self.effects.stall_detector.end_turn(took, self.main_loop.driver().raw().leader().is_some());
        Ok(end)
    }

    /// Stops the node, and ensures that no client goes on waiting.
    fn close(mut self, reason: StopReason) {
        log_end(&reason, &self.main_loop.driver().logger);
        if matches!(reason, StopReason::Requested) {
            // If the transport panics now, there is nothing left to do about it.
            let _sent = self.main_loop.send_notices(&mut self.effects);
        }
        // Leave the failure detector now. Followers may be quiesced because they rely on this node, and must wake up.
        self.effects.registration = None;
        // Publish the reason first, so that a client that learns of the stop can ask for it.
        self.shared.record_stopped(reason);
        self.permit = None;
        self.request_sender.close();
        self.main_loop.close();
        if let Some((given_out, cancellation)) = &self.effects.snapshot {
            cancellation.cancel();
            given_out.cancel();
        }
        if self.effects.has_threads() {
            // The node's threads may need some time to end, and this thread has other loops to run. So another thread
            // waits for them. If none can be started, nobody waits.
            let ends = Arc::clone(&self.ends);
            let _unseen = ends.run(Box::new(move || self.wait_for_threads()));
        }
    }

    /// Waits until the other threads of the node have ended, at most for `stop_timeout`. Commands that are applied in
    /// this time still get their outcome.
    fn wait_for_threads(self) {
        let Self { main_loop, effects, shared, stop_timeout, alive, .. } = self;
        let deadline = effects.clock.now().saturating_add(stop_timeout);
        let NodeEffects { transport, writer, applier, clients, clock, snapshot, .. } = effects;
        let time_left = || deadline.saturating_sub(clock.now());
        let (writer, applier) = (writer.close(), applier.close());
        if !applier.is_none_or(|applier| applier.join(time_left())) {
            shared.record_hung(Part::StateMachine);
            clients.give_up();
        }
        if !writer.is_none_or(|writer| writer.join(time_left())) {
            shared.record_hung(Part::Storage);
        }
        if !snapshot.is_none_or(|(given_out, _)| given_out.wait(time_left())) {
            shared.record_hung(Part::Snapshot);
        }
        // The loop reads from the storage. A caller that waits for the end may open the storage again after it.
        drop((main_loop, transport));
        drop(alive);
    }
}

/// Logs why a node stops.
fn log_end(reason: &StopReason, logger: &Logger) {
    match reason {
        StopReason::Requested => info!(logger, "{reason}"),
        StopReason::Storage(_)
        | StopReason::Restore(_)
        | StopReason::State(_)
        | StopReason::UnknownCommand { .. }
        | StopReason::CommandPanicked { .. }
        | StopReason::Removed
        | StopReason::Panicked { .. }
        | StopReason::Hung(_) => {
            error!(logger, "this node cannot continue, and has {reason}");
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
