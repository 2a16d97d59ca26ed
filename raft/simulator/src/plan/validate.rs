//! Validates plans, which may be written by hand.

use std::{ops::RangeInclusive, time::Duration};

use super::{Action, Fault, NetworkConditions, Plan, Planned};
use quorate::{NodeId, consensus::ConfigError, log::DiskOptions, node::OptionsError};

/// Upper bound for every duration in a plan, so that sums cannot overflow a [`Duration`].
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);
/// The minimum interval between ticks, and between a client's requests. With shorter intervals, simulated
/// time would barely advance.
const SHORTEST: Duration = Duration::from_millis(1);
/// The valid clock drift in parts per million, from a stopped clock to one that runs at eleven times normal
/// speed.
const RATES: RangeInclusive<i32> = -1_000_000..=10_000_000;
/// The valid log segment sizes. The maximum is small because simulated disks are in memory.
const SEGMENT_BYTES: RangeInclusive<u64> = DiskOptions::SEGMENT_BYTES_MIN..=(64 << 20);
/// The maximum number of voters, and also of spares, chosen so that every machine fits in the
/// [`Fault::Partition`] bitmask.
const NODES_MAX: u64 = 32;
/// The valid bandwidth in bytes per second. Below the minimum, heartbeats would never arrive.
const BANDWIDTH: RangeInclusive<u64> = 1_000..=u64::MAX;
const PROCESSORS_MAX: u64 = 256;
const GROUPS_MAX: u64 = 1000;
/// The valid message and command sizes. No transport supports larger messages.
const MESSAGE_BYTES: RangeInclusive<u64> = 0..=(8 << 20);
const CLIENTS_MAX: u64 = 1000;

/// The error returned for an invalid plan.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// A number is out of range.
    #[error("{setting} is {value}, but must be between {min} and {max}")]
    Number {
        /// The name of the setting.
        setting: String,
        /// The invalid value.
        value: i128,
        /// The minimum.
        min: i128,
        /// The maximum.
        max: i128,
    },
    /// An interval is so short that simulated time would barely advance.
    #[error("{setting} is {time:?}, but must be at least {SHORTEST:?}")]
    TooShort {
        /// The name of the setting.
        setting: String,
        /// The invalid value.
        time: Duration,
    },
    /// A duration exceeds the supported maximum.
    #[error("{setting} is {time:?}, but must be at most {LONGEST:?}")]
    TooLong {
        /// The name of the setting.
        setting: String,
        /// The invalid value.
        time: Duration,
    },
    /// An action is scheduled after the end of the fault phase.
    #[error("actions[{number}] starts at {at:?}, after the fault phase ends; increase fault_phase")]
    AfterFaultPhase {
        /// The action's zero-based index.
        number: usize,
        /// The action's start time.
        at: Duration,
    },
    /// The node configuration is invalid.
    #[error("nodes: {0}")]
    Config(ConfigError),
    /// The runtime options are invalid.
    #[error("nodes: {0}")]
    Options(OptionsError),
}

quorate::internals::debug_with_message! {
    PlanError: Number, TooShort, TooLong, AfterFaultPhase, Config, Options
}

impl From<ConfigError> for PlanError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl From<OptionsError> for PlanError {
    fn from(error: OptionsError) -> Self {
        Self::Options(error)
    }
}

impl Plan {
    /// Checks whether the plan can be executed.
    ///
    /// # Errors
    /// Returns a [`PlanError`] that describes what is wrong, and how to correct it.
    pub fn validate(&self) -> Result<(), PlanError> {
        within("voters", self.voters, 1..=NODES_MAX)?;
        within("processors", self.processors as u64, 1..=PROCESSORS_MAX)?;
        within("spares", self.spares, 0..=NODES_MAX)?;
        within("clients.count", self.clients.count as u64, 0..=CLIENTS_MAX)?;
        within("nodes.segment_bytes", self.nodes.segment_bytes, SEGMENT_BYTES)?;
        within("clients.lost", self.clients.lost, 0..=1000)?;
        self.nodes.config(NodeId(1)).validate()?;
        self.nodes.options().validate()?;
        lasting("nodes.tick", self.nodes.tick)?;
        lasting("clients.pause", self.clients.pause)?;
        lasting("clients.timeout", self.clients.timeout)?;
        range("disks.sync", self.disks.sync_min, self.disks.sync_max)?;
        within("nodes.max_message_bytes", self.nodes.max_message_bytes as u64, MESSAGE_BYTES)?;
        short("fault_phase", self.fault_phase)?;
        lasting("liveness_phase", self.liveness_phase)?;
        if let Some(load) = self.load {
            within("load.command_bytes", load.command_bytes as u64, MESSAGE_BYTES)?;
            within("load.keys", load.keys, 0..=(1 << 20))?;
            short("load.slow_time", load.slow_time)?;
        }
        conditions("network", &self.network)?;
        for (number, group) in self.groups.iter().enumerate() {
            within(&format!("groups[{number}].voters"), group.voters.len() as u64, 0..=NODES_MAX)?;
            for voter in &group.voters {
                within(&format!("groups[{number}].voters"), *voter, 1..=self.voters + self.spares)?;
            }
        }
        for (number, planned) in self.actions.iter().enumerate() {
            self.check_action(number, planned)?;
        }
        Ok(())
    }

    fn check_action(&self, number: usize, planned: &Planned) -> Result<(), PlanError> {
        let Planned { at, group, action } = planned;
        if *at > self.fault_phase {
            return Err(PlanError::AfterFaultPhase { number, at: *at });
        }
        let setting = format!("actions[{number}]");
        within(&format!("{setting}.group"), *group as u64, 0..=self.groups.len() as u64)?;
        for time in action.clone().times() {
            short(&setting, *time)?;
        }
        if let Action::Fault { fault: Fault::DegradeNetwork(bad), .. } = action {
            conditions(&setting, bad)?;
        }
        if let Action::Fault { fault: Fault::Congestion(congestion), .. } = action {
            short(&setting, congestion.latency)?;
            short(&setting, congestion.foreign_queue)?;
        }
        if let Action::Fault { fault: Fault::ClockRate(rate), .. } = action {
            within(&setting, *rate, RATES)?;
        }
        Ok(())
    }
}

/// Checks the size of a cluster before a plan is drawn for it.
pub(crate) fn check_size(nodes: Option<u64>, groups: Option<usize>) -> Result<(), PlanError> {
    within("nodes", nodes.unwrap_or(1), 1..=NODES_MAX)?;
    within("groups", groups.unwrap_or(0) as u64, 0..=GROUPS_MAX)
}

/// Checks a range of durations, whose fields are called `…_min` and `…_max`.
fn range(setting: &str, min: Duration, max: Duration) -> Result<(), PlanError> {
    short(&format!("{setting}_max"), max)?;
    let micros = |time: Duration| i128::try_from(time.as_micros()).unwrap_or(i128::MAX);
    within(&format!("{setting}_min"), micros(min), 0..=micros(max))
}

fn within<T: Into<i128> + Ord>(setting: &str, value: T, range: RangeInclusive<T>) -> Result<(), PlanError> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(PlanError::Number {
        setting: setting.to_owned(),
        value: value.into(),
        min: min.into(),
        max: max.into(),
    })
}

/// Checks that a duration is between [`SHORTEST`] and [`LONGEST`].
fn lasting(setting: &str, time: Duration) -> Result<(), PlanError> {
    if time < SHORTEST {
        return Err(PlanError::TooShort { setting: setting.to_owned(), time });
    }
    short(setting, time)
}

/// Checks that a duration is at most [`LONGEST`]. Zero is allowed.
fn short(setting: &str, time: Duration) -> Result<(), PlanError> {
    if time > LONGEST {
        return Err(PlanError::TooLong { setting: setting.to_owned(), time });
    }
    Ok(())
}

fn conditions(setting: &str, conditions: &NetworkConditions) -> Result<(), PlanError> {
    let NetworkConditions { delay_min, delay_max, lost, doubled, overtaken, bandwidth } = conditions;
    within(&format!("{setting}.bandwidth"), bandwidth.unwrap_or(u64::MAX), BANDWIDTH)?;
    range(&format!("{setting}.delay"), *delay_min, *delay_max)?;
    let chances = [("lost", lost), ("doubled", doubled), ("overtaken", overtaken)];
    for (name, chance) in chances {
        within(&format!("{setting}.{name}"), *chance, 0..=1000)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Profile, Target};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn every_generated_plan_is_valid() {
        for profile in Profile::ALL {
            for seed in 0..200 {
                let plan = profile.draw(seed, None);
                assert_eq!(plan.validate(), Ok(()), "{profile}, seed {seed}");
            }
        }
    }

    #[test]
    fn misspelled_setting_is_rejected() {
        let json = serde_json::to_string(&Profile::Mixed.draw(1, None)).unwrap();
        let error = json.replace("lease_reads", "lease_read").parse::<Plan>().unwrap_err();
        assert!(error.to_string().contains("unknown field `lease_read`"), "{error}");
    }

    #[test]
    fn invalid_setting_is_rejected_by_name() {
        type Spoil = fn(&mut Plan);
        let rejections: [(&str, Spoil); 17] = [
            ("disks.sync_min", |plan| plan.disks.sync_min = plan.disks.sync_max + SECOND),
            ("max_message_bytes", |plan| plan.nodes.max_message_bytes = usize::MAX),
            ("voters is 0", |plan| plan.voters = 0),
            ("spares is 18446744073709551615", |plan| plan.spares = u64::MAX),
            ("network.lost is 1001", |plan| plan.network.lost = 1001),
            ("network.delay_max", |plan| plan.network.delay_max = Duration::MAX),
            ("network.bandwidth is 9", |plan| plan.network.bandwidth = Some(9)),
            ("actions[0] is -1000001", |plan| {
                plan.actions[0].action = Fault::ClockRate(-1_000_001).on(Target::Leader, SECOND);
            }),
            ("clients.pause", |plan| plan.clients.pause = Duration::ZERO),
            ("clients.timeout", |plan| plan.clients.timeout = Duration::ZERO),
            ("tick", |plan| plan.nodes.tick = Duration::ZERO),
            ("election_ticks", |plan| plan.nodes.election_ticks = 0),
            ("check_quorum", |plan| (plan.nodes.lease_reads, plan.nodes.check_quorum) = (true, false)),
            ("fault_phase", |plan| plan.fault_phase = Duration::MAX),
            ("actions[0].group is 1", |plan| plan.actions[0].group = 1),
            ("actions[0] starts at 7s", |plan| plan.fault_phase = SECOND),
            ("actions[0] is 1000000s", |plan| {
                plan.actions[0].action = Fault::Pause.on(Target::Leader, SECOND * 1_000_000);
            }),
        ];
        for (words, spoil) in rejections {
            let mut plan = Profile::Mixed.draw(1, None);
            plan.fault_phase = SECOND * 10;
            plan.groups = Vec::new();
            plan.actions = vec![Planned::new(SECOND * 7, Action::RestartClients)];
            assert_eq!(plan.validate(), Ok(()));
            spoil(&mut plan);
            let rejection = plan.validate().expect_err(words).to_string();
            assert!(rejection.contains(words), "{words}: {rejection}");
        }
    }
}
