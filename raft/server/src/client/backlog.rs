//! The commands that wait for room in the [window](super::window). Their handles take turns, so that one with a long
//! backlog delays another by one window at most.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::fifo::FifoId;

#[derive(Default)]
pub(super) struct Backlog {
    /// The numbers of each handle's commands.
    commands: BTreeMap<FifoId, BTreeSet<u64>>,
    /// The keys of `commands`, in round-robin order.
    turns: VecDeque<FifoId>,
    len: usize,
}

impl Backlog {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, handle: FifoId, number: u64) {
        if !self.commands.contains_key(&handle) {
            self.turns.push_back(handle);
        }
        self.commands.entry(handle).or_default().insert(number);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, handle: FifoId, number: u64) {
        if self.commands.get_mut(&handle).is_some_and(|numbers| numbers.remove(&number)) {
            self.len -= 1;
        }
    }

    /// Takes the oldest command of the handle whose turn it is.
    pub(super) fn pop(&mut self) -> Option<u64> {
        loop {
            let handle = self.turns.pop_front()?;
            if let Some(number) = self.commands.get_mut(&handle).and_then(BTreeSet::pop_first) {
                self.turns.push_back(handle);
                self.len -= 1;
                return Some(number);
            }
            self.commands.remove(&handle);
        }
    }
}
