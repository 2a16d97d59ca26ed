//! The time that the state machine and the storage have taken, so that a warning about a slow turn can name its cause.

use std::time::Duration;

/// Work that the loop does in line by calling the user's code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TimedCall {
    /// [`StateMachine::apply`](crate::StateMachine::apply), including the callbacks of clients.
    Apply,
    /// [`StateMachine::query`](crate::StateMachine::query).
    Query,
    /// [`StateMachine::snapshot`](crate::StateMachine::snapshot).
    Snapshot,
    /// [`StateMachine::restore`](crate::StateMachine::restore).
    Restore,
    /// The [`StorageWriter`](crate::StorageWriter), or the sync of a state on disk.
    Write,
}

/// The time that each kind of work took.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct CallTimes([Duration; 5]);

impl TimedCall {
    pub(crate) const ALL: [Self; 5] = [Self::Apply, Self::Query, Self::Snapshot, Self::Restore, Self::Write];

    /// Returns the name of the method.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Query => "query",
            Self::Snapshot => "snapshot",
            Self::Restore => "restore",
            Self::Write => "sync",
        }
    }

    /// Returns the name of this work for a warning, and advice on how to make it faster.
    pub(crate) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Apply => (
                "the state machine's `apply`",
                "do less in it (also the copy of a shared state that `Arc::make_mut` makes), or set \
                 `Options::apply_on` to `ApplyOn::OwnThread`",
            ),
            Self::Query => (
                "the state machine's `query`",
                "do less in it, or set `Options::apply_on` to `ApplyOn::OwnThread`",
            ),
            Self::Snapshot => (
                "the state machine's `snapshot`",
                "share the state with the writer instead of copying it (keep it in a persistent map), or set \
                 `Options::apply_on` to `ApplyOn::OwnThread`",
            ),
            Self::Restore => (
                "the state machine's `restore`",
                "set `Options::apply_on` to `ApplyOn::OwnThread` if that matters",
            ),
            Self::Write => (
                "the storage's writer",
                "have `StorageWriter::waits_for_device` return true, so that it gets its own thread",
            ),
        }
    }
}

impl CallTimes {
    pub(crate) fn add(&mut self, call: TimedCall, took: Duration) {
        self.0[call as usize] += took;
    }

    pub(crate) fn extend(&mut self, others: &Self) {
        TimedCall::ALL.iter().for_each(|call| self.add(*call, others.of(*call)));
    }

    pub(crate) fn of(&self, call: TimedCall) -> Duration {
        self.0[call as usize]
    }

    /// Returns the total time.
    pub(crate) fn sum(&self) -> Duration {
        self.0.iter().sum()
    }
}
