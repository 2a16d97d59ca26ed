//! The commands that wait for room in the [window](super::window).
//!
//! Every second slot goes to the handles in turn, so that one with a long backlog delays another by about one window.
//! The other slots go to the oldest commands, because one handle may serve more callers than all its siblings together.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::fifo::FifoId;

#[derive(Default)]
pub(super) struct Backlog {
    /// The handle of each command, by number.
    handles: BTreeMap<u64, FifoId>,
    /// The numbers of each handle's commands.
    commands: BTreeMap<FifoId, BTreeSet<u64>>,
    /// The keys of `commands`, in round-robin order.
    turns: VecDeque<FifoId>,
    took_oldest: bool,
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
        if let Some(numbers) = self.handles.remove(&number).and_then(|handle| self.commands.get_mut(&handle))
        {
            numbers.remove(&number);
        }
    }

    pub(super) fn pop(&mut self) -> Option<u64> {
        self.took_oldest = !self.took_oldest;
        let oldest = self.handles.keys().next().copied();
        let number = if self.took_oldest && oldest.is_some() { oldest } else { self.take_turn() }?;
        self.remove(number);
        Some(number)
    }

    /// Returns the oldest command of the handle whose turn it is, and forgets the handles before it that have none.
    fn take_turn(&mut self) -> Option<u64> {
        loop {
            let handle = self.turns.pop_front()?;
            if let Some(&number) = self.commands.get(&handle).and_then(BTreeSet::first) {
                self.turns.push_back(handle);
                return Some(number);
            }
            self.commands.remove(&handle);
        }
    }
}
