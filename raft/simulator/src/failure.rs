//! Failure reports: the violation, the smallest plan that reproduces it, and the replay command.

use std::{
    env, fmt, fs,
    io::{self, BufWriter, Write as _},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use quorate::internals::env::thread_cpu_time;

use super::{
    plan::Plan,
    shrink::{FailedRun, shrink},
    trace,
    trace::Report,
    violation::Violation,
};

/// The shrinking budget, in runs and CPU time.
const RUNS: u64 = 2000;
const SHRINK_TIME_MAX: Duration = Duration::from_secs(30);

/// How many times to rerun a plan to reproduce a nondeterministic violation.
const ATTEMPTS: usize = 5;

const NOT_REPRODUCIBLE: &str = "this failure is not exactly reproducible from its seed; check the state machine and the workload for \
     `SystemTime`, `Instant`, random numbers, `HashMap` iteration order, statics and threads";

/// A simulation in which a guarantee was violated.
pub struct Failure {
    /// The violation caused by the shrunk plan.
    pub violation: Violation,
    /// The plan before shrinking.
    pub original: Plan,
    /// The smallest plan found that causes the violation.
    pub plan: Plan,
    /// The assumptions behind the library's guarantees that the shrunk plan breaks. If this list is not
    /// empty, the workload may be correct despite the violation. Set only by
    /// [`Simulation`](crate::Simulation).
    pub broken_assumptions: Vec<&'static str>,
    /// How many smaller plans were tried.
    pub runs: u64,
    /// Whether shrinking timed out, in which case a smaller plan may exist.
    pub is_cut_short: bool,
    /// Whether rerunning the plan reproduced exactly the same violation.
    pub is_repeatable: bool,
    /// The report for the shrunk plan, including its trace.
    pub report: Report,
    /// The directory that contains the plans and the trace, if they could be written.
    pub directory: Option<PathBuf>,
}

quorate::internals::debug_with_message!(Failure);

impl Failure {
    /// Searches for the smallest plan that still causes the violation. `run` executes a plan, and records a
    /// trace if its second argument is true. Nothing is written to the disk.
    pub fn explain(original: Plan, violation: Violation, run: &dyn Fn(&Plan, bool) -> Report) -> Self {
        // Limit CPU time rather than elapsed time, so that a busy machine shrinks the plan just as far.
        let until = thread_cpu_time() + SHRINK_TIME_MAX;
        // Skip shrinking if the failure does not reproduce, because it would only exhaust the time budget.
        let repeated = (0..ATTEMPTS).find_map(|_| FailedRun::from_report(run(&original, false)));
        let is_reproduced = repeated.is_some();
        // A broken contract does not depend on the faults of the plan.
        let runs_max =
            if is_reproduced && violation.guarantee != Violation::DATABASE_CONTRACT { RUNS } else { 0 };
        let activity = repeated.map(|failed| failed.activity).unwrap_or_default();
        let failed = FailedRun { violation, activity };
        let shrunk = shrink(original.clone(), failed, runs_max, |plan| {
            if thread_cpu_time() < until { FailedRun::from_report(run(plan, false)) } else { None }
        });
        let is_cut_short = thread_cpu_time() >= until;
        let mut report = run(&shrunk.plan, true);
        let expected = shrunk.violation;
        let is_repeatable = report.violation.as_ref() == Some(&expected);
        // A nondeterministic failure may need several runs to produce a trace that contains it.
        for _ in 0..ATTEMPTS {
            if report.violation.is_some() || !is_reproduced || is_cut_short {
                break;
            }
            report = run(&shrunk.plan, true);
        }
        let violation = report.violation.get_or_insert_with(|| {
            let message = format!("the same plan passed in one run and failed in another: {expected}");
            Violation { guarantee: Violation::DETERMINISM, message, ..expected }
        });
        let violation = violation.clone();
        Self {
            violation,
            original,
            plan: shrunk.plan,
            broken_assumptions: Vec::new(),
            runs: shrunk.runs,
            is_cut_short,
            is_repeatable,
            report,
            directory: None,
        }
    }

    /// Stores the failure in Cargo's build directory. Errors are ignored.
    pub(super) fn keep(mut self) -> Self {
        let directory = directory_of(self.original.seed);
        self.directory = match self.store(&directory) {
            Ok(()) => Some(directory),
            Err(_) => None,
        };
        self
    }

    /// Writes the plans (`plan.json`, `original.json`) and the trace (`trace.html`, `trace.txt`) to a
    /// directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn store(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        fs::write(directory.join("plan.json"), serde_json::to_vec_pretty(&self.plan)?)?;
        fs::write(directory.join("original.json"), serde_json::to_vec_pretty(&self.original)?)?;
        fs::write(directory.join("trace.html"), trace::html(&self.plan, &self.report))?;
        let mut file = BufWriter::new(fs::File::create(directory.join("trace.txt"))?);
        write!(file, "{}", self.report.trace)?;
        file.flush()
    }

    /// Returns the command that runs this program or test again with the same seed.
    #[must_use]
    pub fn replay(&self) -> String {
        let seed = self.original.seed;
        match test_name() {
            Some(test) => {
                format!("QUORATE_SEED={seed} cargo test {}{test}", target_flags().unwrap_or_default())
            }
            None => format!("QUORATE_SEED={seed} {}", env::args().collect::<Vec<_>>().join(" ")),
        }
    }
}

/// Returns the `cargo test` flags that select the running test binary. Without these flags, Cargo may skip
/// the package or example that contains the test.
fn target_flags() -> Option<String> {
    let package = env::var("CARGO_PKG_NAME").ok()?;
    let program = env::current_exe().ok()?;
    if !program.parent()?.ends_with("examples") {
        return Some(format!("-p {package} "));
    }
    let (name, _hash) = program.file_name()?.to_str()?.rsplit_once('-')?;
    Some(format!("-p {package} --all-features --example {name} "))
}

/// Returns the name of the running test, if any. The test runner names each thread after its test.
fn test_name() -> Option<String> {
    thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// Returns the output directory for a failure, such as `target/failures/17`. In a test, the path includes the
/// test name (`target/failures/tests.transfers/17`), because other tests may fail at the same time.
fn directory_of(seed: u64) -> PathBuf {
    let directory = build_directory().join("failures");
    let directory = match test_name() {
        Some(test) => directory.join(test.replace("::", ".")),
        None => directory,
    };
    directory.join(seed.to_string())
}

/// Returns the Cargo build directory that contains this executable, falling back to `target`.
fn build_directory() -> PathBuf {
    if let Ok(program) = env::current_exe()
        && let Some(directory) = program.ancestors().find(|directory| directory.join("CACHEDIR.TAG").exists())
    {
        return directory.to_owned();
    }
    "target".into()
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.violation)?;
        if !self.is_repeatable {
            writeln!(f, "  {NOT_REPRODUCIBLE}")?;
        }
        for assumption in &self.broken_assumptions {
            writeln!(
                f,
                "  your code may be correct, because this run breaks an assumption of the guarantees: {assumption}"
            )?;
        }
        // Omit the event history if the traced run did not reproduce the violation: it would be misleading.
        if let Some(story) = self.report.trace.story()
            && story.has_ended()
        {
            writeln!(f, "\n{story}")?;
            self.describe_plan(f)?;
        }
        write!(f, "  run it again: {}", self.replay())
    }
}

impl Failure {
    fn describe_plan(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { original, plan, runs, .. } = self;
        let planned = original.actions.len();
        let left = plan.actions.len();
        writeln!(
            f,
            "  seed {}, {}: shrunk from {planned} actions to {left} in {runs} runs",
            plan.seed, plan.profile
        )?;
        if self.is_cut_short {
            writeln!(
                f,
                "  shrinking timed out after {SHRINK_TIME_MAX:?}; use an optimized build to shrink further"
            )?;
        }
        let what = match (left, plan.network.lost + plan.clients.lost) {
            (0, 0) => "no fault is needed",
            (0, _) => "only broken connections are needed",
            _ => "some or all of the faults above are needed",
        };
        writeln!(f, "  servers: {}, clients: {}; {what}", plan.voters, plan.clients.count)?;
        match &self.directory {
            Some(directory) => writeln!(f, "  trace: {}", directory.join("trace.html").display()),
            None => Ok(()),
        }
    }
}
