//! The commands that wait for room in the [window](super::window).
//!
//! The handles take turns, so that one with a long backlog delays another by about one window. A turn takes up to one
//! batch, whose replies then wake few threads. After each turn, as many of the oldest commands follow, because one
//! handle may serve more callers than all its siblings together.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{client::route::FifoId, protocol::BATCH_MAX};

#[derive(Default)]
pub(super) struct Backlog {
    /// The handle of each command, by number.
    handles: BTreeMap<u64, FifoId>,
    /// The numbers of each handle's commands.
    commands: BTreeMap<FifoId, BTreeSet<u64>>,
    /// The keys of `commands`, in round-robin order. It is the first one's turn.
    turns: VecDeque<FifoId>,
    /// How many commands the current turn has taken.
    taken: usize,
    /// How many of the oldest commands go before the current turn.
    oldest_due: usize,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.handles.len()
    }

    pub(super) fn push(&mut self, handle: FifoId, number: u64) {
        if !self.commands.contains_key(&handle) {
            self.turns.push_back(handle);
        }
        self.commands.entry(handle).or_default().insert(number);
        self.handles.insert(number, handle);
    }

    pub(super) fn remove(&mut self, number: u64) {
        if let Some(handle) = self.handles.remove(&number)
            && let Some(numbers) = self.commands.get_mut(&handle)
        {
            numbers.remove(&number);
        }
    }

    pub(super) fn pop(&mut self) -> Option<u64> {
        loop {
            if self.oldest_due > 0
                && let Some(&number) = self.handles.keys().next()
            {
                self.oldest_due -= 1;
                self.remove(number);
                return Some(number);
            }
            let handle = *self.turns.front()?;
            let numbers = self.commands.get_mut(&handle)?;
            if self.taken < BATCH_MAX
                && let Some(number) = numbers.pop_first()
            {
                self.taken += 1;
                self.handles.remove(&number);
                return Some(number);
            }
            self.turns.pop_front();
            if numbers.is_empty() {
                self.commands.remove(&handle);
            } else {
                self.turns.push_back(handle);
            }
            self.oldest_due = std::mem::take(&mut self.taken);
        }
    }
}
