//! A queue that serves its clients in round-robin order, and each client's items in FIFO order.

use std::collections::{BTreeMap, VecDeque};

pub(super) struct FairQueue<T> {
    /// The items of each client that has any.
    items: BTreeMap<u64, VecDeque<T>>,
    /// The keys of `items`, in the order of their turns.
    turns: VecDeque<u64>,
}

impl<T> FairQueue<T> {
    pub(super) const fn new() -> Self {
        Self { items: BTreeMap::new(), turns: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(super) fn push(&mut self, client: u64, item: T) {
        let items = self.items.entry(client).or_default();
        if items.is_empty() {
            self.turns.push_back(client);
        }
        items.push_back(item);
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.items.get(self.turns.front()?)?.front()
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let client = self.turns.pop_front()?;
        let items = self.items.get_mut(&client)?;
        let item = items.pop_front();
        if items.is_empty() {
            self.items.remove(&client);
        } else {
            self.turns.push_back(client);
        }
        item
    }
}
