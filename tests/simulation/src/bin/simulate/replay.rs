//! Executes a plan from a file.

use std::{
    fs,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use quorate_simulator::{
    Report, Violation,
    plan::{Plan, PlanError},
    trace,
};

use crate::{
    attempt::{Simulate, Times, attempt},
    finding::{self, Known},
};

/// An error from replaying a plan.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ReplayError {
    /// The file cannot be read.
    #[error("cannot read {path} ({source}); pass the path of a saved plan.json to --plan")]
    Unreadable { path: PathBuf, source: io::Error },
    /// The file does not contain a plan.
    #[error("cannot parse plan {path} ({source}); regenerate it from its seed")]
    NotAPlan { path: PathBuf, source: serde_json::Error },
    /// The plan in the file cannot be executed.
    #[error("invalid plan {path}: {source}")]
    Unsound { path: PathBuf, source: PlanError },
    /// The result cannot be printed or stored.
    #[error("cannot write simulation results: {0}")]
    Output(#[from] io::Error),
}

/// Executes the plan in a file, prints the result to `out`, and stores the trace next to the plan. If
/// `is_traced` is true, also prints the trace. Returns `true` if there was no violation.
///
/// # Errors
/// Fails if the file does not contain a valid plan, or if the result cannot be printed or stored.
pub(crate) fn replay(
    simulate: Simulate,
    path: &Path,
    is_traced: bool,
    out: &mut dyn Write,
) -> Result<bool, ReplayError> {
    let plan = read(path)?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let known = finding::known(directory);
    let times = known.as_ref().map_or(Times::Once, |known| Times::to_see(&known.guarantee));
    let report = attempt(simulate, &plan, times, true);
    store_traces(&report, &plan, directory)?;
    if is_traced {
        write!(out, "{}", report.trace)?;
    }
    writeln!(out, "{}", report.counts)?;
    writeln!(out, "trace: {}", directory.join(finding::PAGE).display())?;
    writeln!(out, "{}", verdict(report.violation.as_ref(), known))?;
    Ok(report.violation.is_none())
}

fn verdict(violation: Option<&Violation>, known: Option<Known>) -> String {
    match (violation, known) {
        (None, None) => "no violations".to_owned(),
        (None, Some(known)) => format!("the violation no longer reproduces; previously: {}", known.message),
        (Some(violation), Some(known)) if known.guarantee != violation.guarantee => {
            format!("VIOLATION of a different guarantee: {violation}\n  previously: {}", known.message)
        }
        (Some(violation), Some(_)) => format!("VIOLATION of the same guarantee: {violation}"),
        (Some(violation), None) => format!("VIOLATION: {violation}"),
    }
}

fn store_traces(report: &Report, plan: &Plan, directory: &Path) -> io::Result<()> {
    fs::write(directory.join(finding::PAGE), trace::html(plan, report))?;
    let mut file = BufWriter::new(fs::File::create(directory.join("trace.txt"))?);
    write!(file, "{}", report.trace)?;
    file.flush()
}

fn read(path: &Path) -> Result<Plan, ReplayError> {
    let text = fs::read_to_string(path)
        .map_err(|source| ReplayError::Unreadable { path: path.to_owned(), source })?;
    let plan: Plan =
        text.parse().map_err(|source| ReplayError::NotAPlan { path: path.to_owned(), source })?;
    plan.validate().map_err(|source| ReplayError::Unsound { path: path.to_owned(), source })?;
    Ok(plan)
}
