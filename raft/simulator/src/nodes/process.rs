//! The process of a node: the real main loop, writer and applier.

use std::time::Duration;

use quorate::{
    StateMachine,
    internals::{
        Applier, ApplyJob, Control, Driver, LoopWaker, MainLoop, PeerEvent, Senders, SnapshotTask, WriteJob,
        Writer, channels,
    },
    storage::DiskStorage,
};

use super::leadership_guards::LeaderOnly;

/// Everything that a node's process has in memory. It is lost when the process ends.
pub(crate) struct Process<S: StateMachine> {
    /// The main loop. It is taken out during its turn.
    pub(super) main_loop: Option<MainLoop>,
    pub(super) senders: Senders,
    pub(crate) writer: Writer<DiskStorage>,
    pub(crate) applier: Applier<S>,
    /// A thread that waits until this node is the leader.
    pub(super) leader_only: LeaderOnly,
    /// The id of its log.
    pub(super) incarnation: u64,
    pub(super) disk: Queue<WriteJob>,
    pub(super) machine: Queue<ApplyJob>,
    /// The snapshot that is being written.
    pub(super) snapshot: Option<SnapshotTask>,
    /// When its next turn is planned.
    pub(super) next_turn: Option<Duration>,
    /// Until when its state machine blocks it, if entries are applied on the thread of the main loop.
    pub(super) held_up_until: Duration,
    /// Until when its state machine is busy with beginning a snapshot.
    pub(super) copying_until: Duration,
}

/// Jobs that wait while others are being executed.
pub(super) struct Queue<J> {
    pub(super) waiting: Vec<J>,
    /// The jobs that are being executed together.
    pub(super) in_progress: Vec<J>,
}

impl<S: StateMachine> Process<S> {
    /// Creates a process that begins at `now`, on its own clock.
    pub(super) fn new(
        (driver, writer, applier): (Driver, Writer<DiskStorage>, Applier<S>),
        incarnation: u64,
        now: Duration,
        wants_guard: bool,
    ) -> Self {
        // The simulation decides when the loop runs, so nobody has to be woken.
        let (senders, mailbox) = channels(&driver, &LoopWaker::NOOP);
        if wants_guard {
            senders.want_guard();
        }
        Self {
            main_loop: Some(MainLoop::new(driver, mailbox, now)),
            senders,
            writer,
            applier,
            leader_only: LeaderOnly::new(incarnation),
            incarnation,
            disk: Queue::new(),
            machine: Queue::new(),
            snapshot: None,
            next_turn: None,
            held_up_until: Duration::ZERO,
            copying_until: Duration::ZERO,
        }
    }

    /// Returns the driver, unless the loop is in its turn at this moment.
    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.main_loop.as_ref().map(MainLoop::driver)
    }

    /// Tells the loop an event of the transport. It may be dropped.
    pub(super) fn notify(&self, event: PeerEvent) {
        // The loop exists as long as the process, so this cannot fail.
        let _told = self.senders.peers.send(event);
    }

    /// Tells the loop something that must not be lost.
    pub(crate) fn control(&self, control: Control) {
        // The loop exists as long as the process, so this cannot fail.
        let _told = self.senders.control.send(control);
    }

    /// Tells all waiting clients that the node has stopped.
    pub(super) fn close(&mut self) {
        if let Some(main_loop) = &mut self.main_loop {
            main_loop.close();
        }
    }
}

impl<J> Queue<J> {
    fn new() -> Self {
        Self { waiting: Vec::new(), in_progress: Vec::new() }
    }

    /// Begins all waiting jobs together, unless others are being executed. Returns whether it did.
    pub(super) fn begin(&mut self) -> bool {
        if !self.in_progress.is_empty() || self.waiting.is_empty() {
            return false;
        }
        std::mem::swap(&mut self.waiting, &mut self.in_progress);
        true
    }
}
