//! Per-node clocks that tick at different rates. With leases enabled, their drift stays within the required
//! bound.

use std::collections::VecDeque;

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;

/// The tick counts of all nodes.
pub(crate) struct Clocks {
    /// How often each ticks, relative to the others.
    paces: Vec<u32>,
    ticks: Vec<u64>,
    bound: Option<Bound>,
}

/// The drift bound that `Config::lease_reads` requires: while one node counts three quarters of an election
/// timeout, no other node may count a full one. A clock may drift all the way to this bound.
struct Bound {
    election_ticks: usize,
    lease_ticks: u64,
    /// For each clock, the tick counts of all clocks just before each of its recent ticks.
    past: Vec<VecDeque<Vec<u64>>>,
}

impl Clocks {
    pub(crate) fn draw(random: &mut Pcg64Mcg, count: usize, election_ticks: Option<u32>) -> Self {
        let bound = election_ticks.map(|election_ticks| Bound {
            election_ticks: usize::try_from(election_ticks).unwrap(),
            lease_ticks: u64::from(election_ticks) * 3 / 4,
            past: vec![VecDeque::new(); count],
        });
        let paces = (0..count).map(|_| random.random_range(1..=4)).collect();
        Self { paces, ticks: vec![0; count], bound }
    }

    /// Ticks one of the clocks enabled in `runs`. Returns its position, and whether the drift bound forced it
    /// to tick in place of the randomly chosen one.
    pub(crate) fn next(&mut self, random: &mut Pcg64Mcg, runs: &[bool]) -> Option<(usize, bool)> {
        let total: u32 = self.paces.iter().sum();
        let mut dice = random.random_range(0..total);
        let chosen = self.paces.iter().position(|io_mode| {
            let is_here = dice < *io_mode;
            dice = dice.saturating_sub(*io_mode);
            is_here
        })?;
        if !runs[chosen] {
            return None;
        }
        // If a lagging clock blocks `chosen`, tick that clock instead. The chain ends at the clock that is
        // furthest behind.
        let mut at = chosen;
        for _ in 0..runs.len() {
            match self.held_back_by(at, runs) {
                Some(other) => at = other,
                None => break,
            }
        }
        if self.held_back_by(at, runs).is_some() {
            return None;
        }
        self.tick(at);
        Some((at, at != chosen))
    }

    fn held_back_by(&self, at: usize, runs: &[bool]) -> Option<usize> {
        let bound = self.bound.as_ref()?;
        // With this tick, the clock would have counted a whole election timeout since then.
        let then = bound.past[at].get(bound.election_ticks.checked_sub(2)?)?;
        (0..self.ticks.len()).find(|other| {
            *other != at && runs[*other] && self.ticks[*other] - then[*other] < bound.lease_ticks
        })
    }

    fn tick(&mut self, at: usize) {
        if let Some(bound) = &mut self.bound {
            bound.past[at].push_front(self.ticks.clone());
            bound.past[at].truncate(bound.election_ticks);
        }
        self.ticks[at] += 1;
    }

    /// Records a pause that the node knows about. The node no longer relies on any earlier lease.
    pub(crate) fn on_standstill(&mut self, at: usize) {
        if let Some(bound) = &self.bound {
            self.ticks[at] += bound.lease_ticks;
        }
    }
}
