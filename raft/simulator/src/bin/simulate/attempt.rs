//! Runs one simulation, and optionally runs it again to check determinism.

use std::time::Duration;

use quorate_simulator::{Report, Violation, plan::Plan};

/// Executes a plan with the tested workload. The second argument says whether to record a trace.
pub(crate) type Simulate = fn(Plan, bool) -> Report;

/// How many times to run a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Times {
    Once,
    /// Twice, and both runs must be identical.
    Twice,
}

impl Times {
    /// Returns how many runs are necessary to see a violation of this guarantee.
    #[must_use]
    pub(crate) fn to_see(guarantee: &str) -> Self {
        if guarantee == Violation::DETERMINISM { Self::Twice } else { Self::Once }
    }
}

/// Executes a plan.
#[must_use]
pub(crate) fn attempt(simulate: Simulate, plan: &Plan, times: Times, keeps_records: bool) -> Report {
    let mut report = simulate(plan.clone(), keeps_records);
    if times == Times::Twice && report.violation.is_none() {
        let again = simulate(plan.clone(), false);
        report.violation = difference(&report, &again);
    }
    report
}

fn difference(first: &Report, again: &Report) -> Option<Violation> {
    let words = |report: &Report| {
        let (hash, requests, simulated) = (report.trace.hash(), report.requests, report.simulated);
        format!("{hash:016x} after {requests} requests and {:.6} s", simulated.as_secs_f64())
    };
    let message = format!("two runs produced different traces: {} vs. {}", words(first), words(again));
    let is_same = first.trace.hash() == again.trace.hash() && again.violation.is_none();
    (!is_same).then_some(Violation {
        guarantee: Violation::DETERMINISM,
        message,
        at: Duration::ZERO,
        group: "main".to_owned(),
        node: None,
    })
}
