//! Runs many clusters in turn, to measure the cost of CPU cache misses.

use crate::{
    Failure,
    lockstep::{Applied, Lockstep},
};

/// Independent Raft groups that receive batches round-robin. With many groups, a group's data is evicted from
/// the CPU caches before its next batch arrives.
pub struct Groups<L> {
    groups: Vec<L>,
    latest: usize,
}

impl<L: Lockstep> Groups<L> {
    /// Creates `count` groups, but at least one.
    ///
    /// # Errors
    /// Returns the error of `make`.
    pub fn new(count: usize, make: impl Fn() -> Result<L, Failure>) -> Result<Self, Failure> {
        let groups = (0..count.max(1)).map(|_| make()).collect::<Result<_, _>>()?;
        Ok(Self { groups, latest: 0 })
    }

    /// Returns the groups.
    pub fn groups(&self) -> &[L] {
        &self.groups
    }
}

impl<L: Lockstep> Lockstep for Groups<L> {
    fn commit(&mut self, batch: usize, payload: &[u8]) -> Result<(), Failure> {
        let previous = self.latest;
        self.latest = (previous + 1) % self.groups.len();
        if let Ok([previous, next]) = self.groups.get_disjoint_mut([previous, self.latest]) {
            previous.lend_to(next);
        }
        self.groups[self.latest].commit(batch, payload)
    }

    fn compact(&mut self, keep: u64) -> Result<(), Failure> {
        self.groups.iter_mut().try_for_each(|group| group.compact(keep))
    }

    fn lend_to(&mut self, next: &mut Self) {
        self.groups[self.latest].lend_to(&mut next.groups[next.latest]);
    }

    /// Returns the applied totals for each node position, summed over all groups.
    fn applied(&self) -> Vec<Applied> {
        let mut sums = Vec::new();
        for group in &self.groups {
            for (position, applied) in group.applied().into_iter().enumerate() {
                match sums.get_mut(position) {
                    None => sums.push(applied),
                    Some(sum) => {
                        *sum = Applied {
                            entries: sum.entries + applied.entries,
                            bytes: sum.bytes + applied.bytes,
                        }
                    }
                }
            }
        }
        sums
    }
}
