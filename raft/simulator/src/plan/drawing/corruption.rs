//! Generates disk corruption that servers must repair automatically.

use std::time::Duration;

use super::actions::Drawing;
use crate::plan::{Action, Corruption, Fault, PowerLoss, Target, drawing::around};

impl Drawing<'_> {
    pub(super) fn corrupt(&mut self, target: Target) {
        let choice = self.random.number();
        let corruption = match self.random.below(12) {
            0 => Corruption::AllCopies { choice, are_running: self.random.per_mille(500) },
            1 if self.plan.voters >= 3 => {
                let idle = self.random.duration(Duration::ZERO, Duration::from_secs(1));
                Corruption::LastWrite { target, choice, idle }
            }
            2 => Corruption::BothZones { target, choice },
            _ => return self.scatter(target, choice),
        };
        self.add(self.at, Action::Corrupt(corruption));
    }

    /// Corrupts files on one, some or all servers. Often cuts one server's power during its repair.
    fn scatter(&mut self, target: Target, choice: u64) {
        let chance = self.pick(&[0, 400, 1_000]);
        let mut targets = vec![target];
        for machine in 1..=self.plan.voters + self.plan.spares {
            if self.random.per_mille(chance) {
                targets.push(Target::Machine(machine));
            }
        }
        let places = self.pick(&[1, 1, 2, 4]);
        let crash = self.pick(&[None, None, Some(PowerLoss::None), Some(PowerLoss::Whole)]);
        let down = around(self.random, Duration::from_millis(600));
        if self.random.per_mille(300) {
            // Cut the power mid-write shortly before the corruption, so that the last write may also be torn.
            let fault = Fault::CrashInWrite(1 + self.random.below(10));
            self.fault(self.at.saturating_sub(Duration::from_millis(300)), target, fault);
        }
        self.add(self.at, Action::Corrupt(Corruption::Scattered { targets, places, choice, crash, down }));
        if self.random.per_mille(300) {
            let fault = Fault::CrashInWrite(1 + self.random.below(150));
            self.fault(self.at, target, fault);
        }
    }
}
