//! Limits the size of the uncommitted commands of all nodes on a host together.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// The total size of the uncommitted commands on a host, and its limit.
pub(crate) struct MemoryBudget {
    max: usize,
    used: AtomicUsize,
}

/// The part of the budget that one node uses. By default there is no limit.
#[derive(Default)]
pub(crate) struct BudgetShare {
    budget: Option<Arc<MemoryBudget>>,
    taken: usize,
}

impl MemoryBudget {
    pub(crate) fn of(max: usize) -> Arc<Self> {
        Arc::new(Self { max, used: AtomicUsize::new(0) })
    }

    pub(crate) fn share(self: &Arc<Self>) -> BudgetShare {
        BudgetShare { budget: Some(Arc::clone(self)), taken: 0 }
    }
}

impl BudgetShare {
    /// Returns whether a node with `own` bytes of uncommitted commands may accept another one. A node without
    /// uncommitted commands always may, so that busy nodes do not block the others.
    pub(crate) fn has_room(&self, own: usize) -> bool {
        let Some(budget) = self.budget.as_ref().filter(|_| own > 0) else { return true };
        let others = budget.used.load(Ordering::Relaxed).saturating_sub(self.taken);
        others.saturating_add(own) < budget.max
    }

    /// Updates the size of the node's uncommitted commands.
    pub(crate) fn settle(&mut self, own: usize) {
        if let Some(budget) = self.budget.as_ref().filter(|_| own != self.taken) {
            debug_assert!(
                budget.used.load(Ordering::Relaxed) >= self.taken,
                "the budget includes every share"
            );
            // If the size has become smaller, this adds a negative number in two's complement. The sum itself is never
            // negative.
            budget.used.fetch_add(own.wrapping_sub(self.taken), Ordering::Relaxed);
            self.taken = own;
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.settle(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_nodes_share_the_budget_and_a_quiet_one_may_always_take_a_command() {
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
