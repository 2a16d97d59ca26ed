//! Shrinks the plan that caused a violation and writes the failure artifacts.

use std::{fs, io, path::Path};

use quorate_simulator::{Failure, Violation, plan::Plan};
use serde::{Deserialize, Serialize};

use crate::{
    attempt::{Simulate, Times, attempt},
    cases::Case,
};

/// File name of the shrunk plan.
pub(crate) const PLAN: &str = "plan.json";
/// File name of the shrunk plan's HTML trace.
pub(crate) const PAGE: &str = "trace.html";
/// Name of the JSON file that records the violated guarantee.
const VIOLATION: &str = "violation.json";
/// Name of the text file that describes the violation and how to reproduce it.
const REPLAY: &str = "replay.txt";

/// A violation and a shrunk plan that reproduces it.
#[derive(Debug)]
pub(crate) struct Finding {
    /// The case that caused the violation.
    pub(crate) case: Case,
    /// The violation, and the smallest plan that causes it.
    pub(crate) failure: Failure,
}

/// A violation's description, stored next to its plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Known {
    /// The name of the guarantee.
    pub(crate) guarantee: String,
    /// What went wrong, when, and on which node.
    pub(crate) message: String,
}

impl Finding {
    /// Shrinks the plan of `case`, searching for the smallest one that still causes `violation`.
    #[must_use]
    pub(crate) fn explain(simulate: Simulate, case: Case, violation: Violation) -> Self {
        let times = Times::to_see(violation.guarantee);
        let again = |plan: &Plan, keeps_records| attempt(simulate, plan, times, keeps_records);
        Self { case, failure: Failure::explain(case.plan(), violation, &again) }
    }

    /// Writes the failure artifacts to `directory`, replacing its previous contents.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub(crate) fn store(&self, directory: &Path) -> io::Result<()> {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        self.failure.store(directory)?;
        let Violation { guarantee, .. } = &self.failure.violation;
        let known = Known { guarantee: (*guarantee).to_owned(), message: self.failure.violation.to_string() };
        fs::write(directory.join(VIOLATION), serde_json::to_vec_pretty(&known)?)?;
        fs::write(directory.join(REPLAY), self.words(directory) + "\n")
    }

    /// Formats the violation report, with replay commands and paths to the artifacts in `directory`.
    #[must_use]
    pub(crate) fn words(&self, directory: &Path) -> String {
        let Failure { violation, original, plan, runs, .. } = &self.failure;
        let case = &self.case;
        let sizes = sizes(original, plan);
        format!(
            "VIOLATION in {case}: {violation}\n  shrunk in {runs} runs: {sizes}\n  trace: {}\n  run it \
             again: cargo simulate --plan {}\n  run the original: {}",
            directory.join(PAGE).display(),
            directory.join(PLAN).display(),
            case.replay()
        )
    }
}

/// Reads the violation that was saved with the plan in `directory`, if there is one.
#[must_use]
pub(crate) fn known(directory: &Path) -> Option<Known> {
    serde_json::from_str(&fs::read_to_string(directory.join(VIOLATION)).ok()?).ok()
}

/// Describes how far the plan was shrunk, as `before → after` for each dimension.
fn sizes(original: &Plan, plan: &Plan) -> String {
    let of = |plan: &Plan| {
        [
            ("actions", plan.actions.len() as u64),
            ("nodes", plan.voters + plan.spares),
            ("clients", plan.clients.count as u64),
            ("requests", plan.clients.requests),
        ]
    };
    let pairs = of(original).into_iter().zip(of(plan));
    let numbers: String =
        pairs.map(|((name, before), (_, after))| format!("{name} {before} → {after}, ")).collect();
    let [before, after] = [original, plan].map(|plan| plan.fault_phase.as_secs_f64());
    format!("{numbers}seconds {before:.1} → {after:.1}")
}
