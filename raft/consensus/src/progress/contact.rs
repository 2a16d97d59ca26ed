//! What a [thrifty](crate::Config::thrifty) leader remembers about a follower, to decide what it must send at once.

use crate::{
    small_queue::SmallQueue,
    types::{LogIndex, Tick},
};

/// Tells whether the leader waits for an answer of this follower, and whether clients of this follower wait for the
/// leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Contact {
    /// When the leader has first sent something that needs an answer, after the last answer.
    asked: Option<Tick>,
    /// When the follower last answered.
    heard: Tick,
    /// The last entry of each batch of commands that the follower has forwarded, until it knows that they are
    /// committed. Oldest first.
    forwarded: SmallQueue<LogIndex>,
    /// The entries up to here are sent as fast as the window allows. Either clients of the follower wait for them to
    /// read, or they were in the log when a regular heartbeat was due.
    due_up_to: LogIndex,
    /// The latest entries and the commit index are to be sent with the next `Ready`.
    is_due: bool,
}

impl Contact {
    /// Something was sent that the follower will answer.
    pub(crate) fn on_asked(&mut self, now: Tick) {
        self.asked.get_or_insert(now);
    }

    /// The follower has answered.
    pub(crate) fn on_answered(&mut self, now: Tick) {
        debug_assert!(now >= self.heard, "an answer came at {now:?}, after one at {:?}", self.heard);
        (self.asked, self.heard) = (None, now);
    }

    /// Commands that the follower has forwarded were appended, up to `last`.
    pub(crate) fn on_forwarded(&mut self, last: LogIndex) {
        let before = self.forwarded.back().copied().unwrap_or_default();
        debug_assert!(last > before, "commands were appended up to {last}, and earlier ones up to {before}");
        self.forwarded.push_back(last);
    }

    /// Clients of the follower wait to read until it has the entry at `index`.
    pub(crate) fn on_read(&mut self, index: LogIndex) {
        self.due_up_to = self.due_up_to.max(index);
    }

    /// A regular heartbeat is due, and the log ends at `last`.
    pub(crate) fn on_due(&mut self, last: LogIndex) {
        self.is_due = true;
        // The entries may not fit into one window. If the rest waited for the next heartbeat, the follower would get
        // only one window for each heartbeat, and fall behind for ever under a greater load.
        self.due_up_to = self.due_up_to.max(last);
    }

    /// The follower was sent what fits into its window, and knows that everything up to `commit` is committed.
    pub(crate) fn on_commit_sent(&mut self, commit: LogIndex) {
        self.is_due = false;
        while self.forwarded.front().is_some_and(|last| *last <= commit) {
            self.forwarded.pop_front();
        }
    }

    /// Whether the follower seems to work: no answer has been due for `patience` ticks or more.
    pub(crate) fn is_prompt(&self, now: Tick, patience: u32) -> bool {
        self.asked.is_none_or(|asked| now < asked + patience)
    }

    /// Whether the follower has answered within the last `ticks`.
    pub(crate) fn is_responsive(&self, now: Tick, ticks: u32) -> bool {
        now <= self.heard + ticks
    }

    /// Whether the follower needs entries at once. `next` is the first one that it lacks.
    pub(crate) fn waits_for_entry(&self, next: LogIndex) -> bool {
        self.is_due || self.due_up_to >= next || self.forwarded.back().is_some_and(|last| *last >= next)
    }

    /// Whether the follower must learn at once that everything up to `commit` is committed.
    pub(crate) fn waits_for_commit(&self, commit: LogIndex) -> bool {
        self.is_due || self.forwarded.front().is_some_and(|last| *last <= commit)
    }
}
