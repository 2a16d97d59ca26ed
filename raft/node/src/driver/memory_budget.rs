//! Limits the size of the uncommitted commands of all nodes on a host together.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// One share of a budget. All shares have the same limit and the same total.
pub(crate) struct MemoryBudget {
    max: usize,
    /// The total size of the uncommitted commands of all shares.
    used: Arc<AtomicUsize>,
    /// The part of that total that this share has added.
    taken: usize,
}

impl MemoryBudget {
    pub(crate) fn of(max: usize) -> Self {
        Self { max, used: Arc::default(), taken: 0 }
    }

    /// Returns another share of this budget, for another node.
    pub(crate) fn share(&self) -> Self {
        Self { max: self.max, used: Arc::clone(&self.used), taken: 0 }
    }

    /// Returns whether a node with `own` bytes of uncommitted commands may accept another one. A node without
    /// uncommitted commands always may, so that busy nodes do not block the others.
    pub(crate) fn has_room(&self, own: usize) -> bool {
        let others = self.used.load(Ordering::Relaxed).saturating_sub(self.taken);
        own == 0 || others.saturating_add(own) < self.max
    }

    /// Updates the size of the node's uncommitted commands.
    pub(crate) fn settle(&mut self, own: usize) {
        if own != self.taken {
            debug_assert!(self.used.load(Ordering::Relaxed) >= self.taken, "the budget includes every share");
            // If the size has become smaller, this adds a negative number in two's complement. The sum itself
            // is never negative.
            self.used.fetch_add(own.wrapping_sub(self.taken), Ordering::Relaxed);
            self.taken = own;
        }
    }
}

impl Drop for MemoryBudget {
    fn drop(&mut self) {
        self.settle(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_nodes_share_the_budget_and_an_idle_one_always_has_room() {
        let budget = MemoryBudget::of(100);
        let (mut one, mut other, quiet) = (budget.share(), budget.share(), budget.share());
        one.settle(60);
        assert!(other.has_room(39) && !other.has_room(40), "40 are left for it");
        other.settle(40);
        assert!(!one.has_room(60) && !other.has_room(40) && quiet.has_room(0));
        one.settle(10);
        assert!(other.has_room(40));
        drop(one);
        assert!(other.has_room(99) && !other.has_room(100), "what has stopped has nothing under way");
    }
}
