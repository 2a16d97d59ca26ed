//! What the guide promises while no client sends anything. Nothing else fails meanwhile.

use std::time::Duration;

use quorate::NodeId;

use crate::{
    counts::Count,
    plan::{AdminOp, LeaderLoss, PowerLoss, Target, Via},
    servers::{ServerCluster, Step, clients::Caller, history::LOG_TIME, require, shared::ProbeKind},
};

/// The guide says: "The servers tell connected clients the new addresses within a quarter of a second."
const ANNOUNCEMENT: Duration = Duration::from_millis(500);

/// How long the power or the network fails.
const FAILURE: Duration = Duration::from_secs(8);

/// The time after which all servers know that they have no leader.
const DETECTION: Duration = Duration::from_secs(4);

/// The interval at which an idle leader writes timestamps. A leader that was restarted or cut off may lose this much.
const TIMESTAMP_INTERVAL: Duration = Duration::from_secs(5);

/// The time that an entry needs to reach a follower, and a tick.
const REPLICATION: Duration = Duration::from_millis(200);

impl ServerCluster {
    /// Does what the guide says under "Move to other machines".
    pub(super) fn migrate(&mut self, via: Via) -> Step {
        self.heal()?;
        let old = self.wanted();
        require(2 * old.len() <= self.hosts.len(), "there are too few spare machines")?;
        self.probe(ProbeKind::Connect(old[0]), vec![0])?;
        self.complete_operations(0, &vec![AdminOp::Add; old.len()], via)?;
        self.run_for(ANNOUNCEMENT)?;
        self.probe(ProbeKind::AddressesAnnounced, Vec::new())?;
        let removals: Vec<_> =
            old.iter().map(|at| AdminOp::Remove(Target::Node(NodeId(*at as u64 + 1)))).collect();
        self.complete_operations(0, &removals, via)?;
        self.probe(ProbeKind::Call, self.wanted_groups())?;
        self.context.count(Count::Migrations);
        self.network.is_unreliable = true;
        Ok(())
    }

    /// Checks a lease in `group`. Then checks how much time the main group loses with its leader.
    pub(super) fn quiet(&mut self, group: usize, lasts: Duration, then: LeaderLoss) -> Step {
        self.heal()?;
        let first = self.run_one_shot(0, "a command", Caller::append)?;
        if self.wanted_groups().contains(&group) {
            self.run_one_shot(group, "a lease", Caller::check_long_lease)?;
        }
        self.run_for((first.answered + lasts).saturating_sub(self.now()))?;
        let (failed, servers) = (self.now(), self.wanted());
        let (standstill, delay) = match then {
            LeaderLoss::Crash if self.voters().len() >= 3 => {
                let leader = self.resolve(0, Target::Leader)?;
                self.crash(leader, PowerLoss::None, FAILURE);
                (Duration::ZERO, REPLICATION)
            }
            LeaderLoss::NetworkFailure if self.voters().len() >= 2 => {
                servers.into_iter().for_each(|at| self.isolate(at, FAILURE));
                (FAILURE - DETECTION, TIMESTAMP_INTERVAL + REPLICATION)
            }
            _ => {
                servers.into_iter().for_each(|at| self.crash(at, PowerLoss::Whole, FAILURE));
                (FAILURE, TIMESTAMP_INTERVAL + REPLICATION)
            }
        };
        self.disturb();
        if !standstill.is_zero() {
            self.run_for(FAILURE)?;
        }
        let last = self.run_one_shot(0, "a command", Caller::append)?;
        // The commands were stamped between their requests and their replies, so only bounds of the loss are known.
        let counted = last.time.saturating_sub(first.time);
        let [least, most] = [last.sent - first.answered, last.answered - first.sent]
            .map(|passed| passed.saturating_sub(counted));
        let allowed = standstill..=last.answered - failed + delay;
        if most < *allowed.start() || least > *allowed.end() {
            let message = format!("it has lost {least:?} to {most:?} in a {then:?}, instead of {allowed:?}");
            return Err(self.violate(0, LOG_TIME, message));
        }
        self.context.count(Count::QuietPeriods);
        self.network.is_unreliable = true;
        Ok(())
    }
}
