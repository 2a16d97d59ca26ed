//! Faults of clocks: wrong rates, jumps, and clocks that stop.

use std::time::Duration;

use super::{Done, Fault};
use crate::{counts::Count, nodes::NodeCluster, plan::Target, workload::Workload};

/// The rate of a clock that has stopped, as its difference from the true rate in millionths.
const STOPPED: i32 = -1_000_000;

impl<W: Workload> NodeCluster<W> {
    pub(super) fn set_clock_rate(
        &mut self,
        number: usize,
        target: Target,
        rate: i32,
        lasts: Duration,
    ) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultClockRate);
        self.begin_clock_fault(number, at, rate, lasts);
        Ok(())
    }

    pub(super) fn stop_clock(&mut self, number: usize, target: Target, lasts: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultClockStop);
        self.begin_clock_fault(number, at, STOPPED, lasts);
        Ok(())
    }

    pub(super) fn jump_clock(&mut self, number: usize, target: Target, by: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultClockJump);
        self.machines[at].clock.jump(by);
        // After the jump, the next tick may be due at once.
        self.in_each_group(|cluster| cluster.wake_soon(at));
        Ok(())
    }

    fn begin_clock_fault(&mut self, number: usize, at: usize, rate: i32, lasts: Duration) {
        self.begin_fault(number, Fault::ClockRate(at, rate), lasts);
        self.apply_clock_rate(at);
    }

    /// Sets the rate of a clock to that of the latest fault that still affects it, or to its own rate if there is none.
    pub(super) fn apply_clock_rate(&mut self, at: usize) {
        let of_fault = |fault: &Fault| {
            if let Fault::ClockRate(clock, rate) = fault { (*clock == at).then_some(*rate) } else { None }
        };
        let latest = self.actions.faults.values().rev().find_map(of_fault);
        let usual = self.plan.clock_rates.get(at).copied().unwrap_or_default();
        self.set_rate(at, latest.unwrap_or(usual));
    }

    /// Sets all clocks to the true rate from now on.
    pub(super) fn true_clocks(&mut self) {
        (0..self.machines.len()).for_each(|at| self.set_rate(at, 0));
    }

    fn set_rate(&mut self, at: usize, rate: i32) {
        let now = self.now;
        self.machines[at].clock.set_rate(now, rate);
        // With another rate, the next tick is due at another time.
        self.in_each_group(|cluster| cluster.wake_soon(at));
    }
}
