//! Coverage and violation statistics for a batch of simulations.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use quorate_simulator::{Count, Counts, Report, plan::Profile};

use crate::{cases::Case, coverage::expected};

/// The number of seeds after which a profile must have triggered all of its expected events.
pub(crate) const SEEDS_ENOUGH: u64 = 30;

/// Once an action kind has occurred this many times, at most half of its occurrences may be skipped.
const ACTIONS_ENOUGH: u64 = 100;

/// Coverage and violation statistics for a batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    groups: BTreeMap<Profile, Group>,
    /// The guarantees that were violated.
    guarantees: BTreeSet<&'static str>,
    violations: u64,
}

/// Coverage statistics for one profile.
#[derive(Clone, Debug, Default)]
struct Group {
    seeds: u64,
    simulated: Duration,
    requests: u64,
    counts: Counts,
}

impl Summary {
    /// Creates an empty summary.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Adds a simulation's report. Returns whether it contains the first violation of a guarantee.
    pub(crate) fn add(&mut self, case: Case, report: &Report) -> bool {
        let group = self.groups.entry(case.profile).or_default();
        group.seeds += 1;
        group.simulated += report.simulated;
        group.requests += report.requests;
        group.counts += &report.counts;
        let Some(violation) = &report.violation else { return false };
        self.violations += 1;
        self.guarantees.insert(violation.guarantee)
    }

    /// Returns how many simulations were run.
    #[must_use]
    pub(crate) fn seeds(&self) -> u64 {
        self.groups.values().map(|group| group.seeds).sum()
    }

    /// Returns the number of simulations with a violation.
    #[must_use]
    pub(crate) fn violations(&self) -> u64 {
        self.violations
    }

    /// Returns the total simulated time.
    #[must_use]
    pub(crate) fn simulated(&self) -> Duration {
        self.groups.values().map(|group| group.simulated).sum()
    }

    /// Returns the total number of injected faults.
    #[must_use]
    pub(crate) fn faults(&self) -> u64 {
        self.groups.values().map(|group| group.counts.faults()).sum()
    }

    fn requests(&self) -> u64 {
        self.groups.values().map(|group| group.requests).sum()
    }

    /// Returns one message per coverage gap: an expected event that a profile never caused, or an action kind
    /// that was mostly skipped. Ignores profiles and action kinds with too few samples.
    #[must_use]
    pub(crate) fn not_exercised(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        for (profile, group) in &self.groups {
            let seeds = group.seeds;
            if seeds < SEEDS_ENOUGH {
                continue;
            }
            for what in expected(*profile) {
                if group.counts.of(what) == 0 {
                    let name = what.name();
                    gaps.push(format!("missing coverage in profile {profile} after {seeds} seeds: {name}"));
                }
            }
        }
        gaps.extend(mostly_skipped(self.counts().actions()));
        gaps
    }

    fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for group in self.groups.values() {
            counts += &group.counts;
        }
        counts
    }

    /// Returns a table of event counts with one column per profile, followed by the counts for each action
    /// kind.
    #[must_use]
    pub(crate) fn table(&self) -> String {
        let mut lines = vec![self.row("", |profile, _| profile.to_string())];
        lines.push(self.row("seeds", |_, group| group.seeds.to_string()));
        let hours = |group: &Group| format!("{:.1}", group.simulated.as_secs_f64() / 3600.0);
        lines.push(self.row("hours simulated", |_, group| hours(group)));
        lines.push(self.row("requests", |_, group| group.requests.to_string()));
        let mut never = Vec::new();
        for &what in Count::ALL {
            let has_occurred = self.groups.values().any(|group| group.counts.of(what) > 0);
            if has_occurred {
                lines.push(self.row(what.name(), |_, group| group.counts.of(what).to_string()));
            } else {
                never.push(what.name());
            }
        }
        if !never.is_empty() {
            lines.push(format!("never: {}", never.join(", ")));
        }
        for (kind, skipped, times) in self.counts().actions() {
            let reason = skipped.map_or(String::new(), |reason| format!(", skipped because {reason}"));
            lines.push(format!("{times:>8}  {kind}{reason}"));
        }
        lines.join("\n")
    }

    fn row(&self, name: &str, cell: impl Fn(Profile, &Group) -> String) -> String {
        let cells = self.groups.iter().map(|(profile, group)| {
            let width = profile.name().len().max(10) + 1;
            format!("{:>width$}", cell(*profile, group))
        });
        format!("{name:<72}{}", cells.collect::<String>())
    }
}

/// Returns a message for each action kind that was skipped more than half of the time.
fn mostly_skipped<'a>(actions: impl Iterator<Item = (&'a str, Option<&'static str>, u64)>) -> Vec<String> {
    let mut kinds = BTreeMap::<_, (u64, u64)>::new();
    for (kind, reason, times) in actions {
        let (all, skipped) = kinds.entry(kind).or_default();
        *all += times;
        if reason.is_some() {
            *skipped += times;
        }
    }
    let mut messages = Vec::new();
    for (kind, (all, skipped)) in kinds {
        if all >= ACTIONS_ENOUGH && 2 * skipped > all {
            messages.push(format!("{kind} was skipped {skipped} of {all} times"));
        }
    }
    messages
}

impl fmt::Display for Summary {
    /// Formats the one-line summary that is printed at the end of a batch.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seeds = self.seeds();
        let faults = self.faults();
        let requests = self.requests();
        let hours = self.simulated().as_secs_f64() / 3600.0;
        write!(f, "seeds={seeds} simulated={hours:.1}h faults={faults} ops={requests} ")?;
        write!(f, "violations={}", self.violations)
    }
}

#[cfg(test)]
mod tests {
    use quorate_simulator::{Violation, trace::Trace};

    use super::*;

    /// Returns a report with no counted events.
    fn report(violation: Option<Violation>) -> Report {
        Report {
            simulated: Duration::from_secs(360),
            counts: Counts::default(),
            requests: 3,
            trace: Trace::new(false),
            violation,
        }
    }

    fn case(profile: Profile) -> Case {
        Case { seed: 1, profile, voters: None }
    }

    #[test]
    fn missing_coverage_of_a_profile_is_reported_after_enough_seeds() {
        let mut summary = Summary::new();
        for seeds in 1..SEEDS_ENOUGH {
            summary.add(case(Profile::Bugs), &report(None));
            assert_eq!(summary.not_exercised(), Vec::<String>::new(), "{seeds} seeds are too few to say");
        }
        summary.add(case(Profile::Bugs), &report(None));
        let told = summary.not_exercised();
        assert_eq!(told.len(), expected(Profile::Bugs).len());
        let line = "missing coverage in profile bugs after 30 seeds: failed commands skipped";
        assert!(told.iter().any(|told| told == line), "{told:?}");
    }

    #[test]
    fn mostly_skipped_action_kind_is_reported() {
        let actions =
            [("Rare", Some("no"), 99), ("Half", None, 50), ("Half", Some("no"), 50), ("Most", None, 49)];
        let told = mostly_skipped(
            actions.into_iter().chain([("Most", Some("no"), 30), ("Most", Some("never"), 21)]),
        );
        assert_eq!(told, ["Most was skipped 51 of 100 times"]);
    }

    #[test]
    fn only_the_first_violation_of_each_guarantee_counts_as_new() {
        let broken = |guarantee| {
            let violation = Violation {
                guarantee,
                message: String::new(),
                at: Duration::ZERO,
                group: "main".to_owned(),
                node: None,
            };
            report(Some(violation))
        };
        let mut summary = Summary::new();
        let news = [Some("healing"), None, Some("healing"), Some("no panic")].map(|guarantee| {
            summary.add(case(Profile::Mixed), &guarantee.map_or_else(|| report(None), broken))
        });
        assert_eq!(news, [true, false, false, true]);
        assert_eq!(summary.to_string(), "seeds=4 simulated=0.4h faults=0 ops=12 violations=3");
    }
}
