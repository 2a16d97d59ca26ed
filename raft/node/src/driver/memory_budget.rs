//! Limits the total size of uncommitted commands across all nodes on a host.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// One node's share of a memory budget. All shares count against a common limit.
pub(crate) struct MemoryBudget {
    max: usize,
    /// Total size of uncommitted commands across all shares.
    used: Arc<AtomicUsize>,
    /// This share's contribution to `used`.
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

    /// Returns whether a node with `own` bytes of uncommitted commands may accept another command. A node
    /// with none always may, so that busy nodes cannot starve the others.
    pub(crate) fn has_room(&self, own: usize) -> bool {
        let others = self.used.load(Ordering::Relaxed).saturating_sub(self.taken);
        own == 0 || others.saturating_add(own) < self.max
    }

    /// Updates the size of the node's uncommitted commands.
    pub(crate) fn settle(&mut self, own: usize) {
        if own != self.taken {
            debug_assert!(
                self.used.load(Ordering::Relaxed) >= self.taken,
                "the total usage must include every share"
            );
            // If the size shrank, this adds a negative number in two's complement. The total never goes
            // negative.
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
        assert!(other.has_room(39) && !other.has_room(40), "40 bytes of the budget remain");
        other.settle(40);
        assert!(!one.has_room(60) && !other.has_room(40) && quiet.has_room(0));
        one.settle(10);
        assert!(other.has_room(40));
        drop(one);
        assert!(other.has_room(99) && !other.has_room(100), "a dropped share releases its bytes");
    }
}
