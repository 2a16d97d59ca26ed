//! Runs one simulation, and optionally runs it again to check determinism.

use std::time::Duration;

use quorate_simulator::{Report, Violation, plan::Plan};

/// Runs a plan with the workload under test. The second argument enables trace recording.
pub(crate) type Simulate = fn(Plan, bool) -> Report;

/// How many times to run a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Times {
    Once,
    /// Twice, and both runs must be identical.
    Twice,
}

impl Times {
    /// Returns the number of runs needed to detect a violation of this guarantee.
    #[must_use]
    pub(crate) fn to_see(guarantee: &str) -> Self {
        if guarantee == Violation::DETERMINISM { Self::Twice } else { Self::Once }
    }
}

/// Runs a plan. With `Times::Twice`, reruns a passing plan to check that it is deterministic.
#[must_use]
pub(crate) fn attempt(simulate: Simulate, plan: &Plan, times: Times, keeps_records: bool) -> Report {
    let mut report = simulate(plan.clone(), keeps_records);
    if times == Times::Twice && report.violation.is_none() {
        let again = simulate(plan.clone(), false);
        report.violation = difference(&report, &again);
    }
    report
}

/// Returns a determinism violation if the second run of a plan differs from the first, which passed.
fn difference(first: &Report, again: &Report) -> Option<Violation> {
    if first.trace.hash() == again.trace.hash() && again.violation.is_none() {
        return None;
    }
    let describe = |report: &Report| {
        let hash = report.trace.hash();
        let requests = report.requests;
        format!("{hash:016x} after {requests} requests and {:.6} s", report.simulated.as_secs_f64())
    };
    let message = format!("two runs produced different traces: {} vs. {}", describe(first), describe(again));
    Some(Violation {
        guarantee: Violation::DETERMINISM,
        message,
        at: Duration::ZERO,
        group: "main".to_owned(),
        node: None,
    })
}
