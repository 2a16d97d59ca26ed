//! A simulation with a violation: what was violated, the smallest plan that shows it, and how to run it
//! again.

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
    simulation::Report,
    trace,
    violation::Violation,
};

/// How many smaller plans are tried at most, and how much processor time this may take.
const RUNS: u64 = 2000;
const SHRINK_TIME_MAX: Duration = Duration::from_secs(30);

/// How often a plan is run again in the hope that a violation repeats which does not depend on the seed alone.
const ATTEMPTS: usize = 5;

const NOT_REPRODUCIBLE: &str = "this failure does not repeat exactly, so something does not depend on the seed alone. Look in the state \
    and the workload for `SystemTime`, `Instant`, random numbers, the order of a `HashMap`, statics and threads";

/// A simulation in which a guarantee was violated.
pub struct Failure {
    /// The violation, as the smallest plan shows it.
    pub violation: Violation,
    /// The complete plan of the seed.
    pub original: Plan,
    /// The smallest plan that was found to cause the violation.
    pub plan: Plan,
    /// How many smaller plans were tried.
    pub runs: u64,
    /// Whether the time for shrinking has run out, so that there may be a smaller plan.
    pub is_cut_short: bool,
    /// Whether the same plan has caused exactly the same violation again.
    pub is_repeatable: bool,
    /// The report of the smallest plan, with its trace.
    pub report: Report,
    /// Where the plans and the trace were written, if that was possible.
    pub directory: Option<PathBuf>,
}

quorate::internals::debug_with_message!(Failure);

impl Failure {
    /// Searches for the smallest plan that still causes the violation. `run` executes a plan, and records a
    /// trace if its second argument is true. Nothing is written to the disk.
    pub fn explain(original: Plan, violation: Violation, run: &dyn Fn(&Plan, bool) -> Report) -> Self {
        // Limit CPU time rather than elapsed time, so that a busy machine shrinks the plan just as far.
        let until = thread_cpu_time() + SHRINK_TIME_MAX;
        // A search among plans that all go well would use up the whole time.
        let repeated = (0..ATTEMPTS).find_map(|_| FailedRun::from_report(run(&original, false)));
        let repeats = repeated.is_some();
        let activity = repeated.map(|failed| failed.activity).unwrap_or_default();
        let failed = FailedRun { violation, activity };
        let shrunk = shrink(original.clone(), failed, if repeats { RUNS } else { 0 }, |plan| {
            if thread_cpu_time() < until { FailedRun::from_report(run(plan, false)) } else { None }
        });
        let is_cut_short = thread_cpu_time() >= until;
        let mut report = run(&shrunk.plan, true);
        let once = shrunk.violation;
        let is_repeatable = report.violation.as_ref() == Some(&once);
        for _ in 0..ATTEMPTS {
            if report.violation.is_some() || !repeats || is_cut_short {
                break;
            }
            report = run(&shrunk.plan, true);
        }
        let violation = report.violation.get_or_insert_with(|| {
            let message = format!("once the plan went well, and once not: {once}");
            Violation { guarantee: Violation::DETERMINISM, message, ..once }
        });
        let violation = violation.clone();
        let (plan, runs) = (shrunk.plan, shrunk.runs);
        Self { violation, original, plan, runs, is_cut_short, is_repeatable, report, directory: None }
    }

    /// Stores the failure in Cargo's build directory. Errors are ignored.
    pub(super) fn keep(mut self) -> Self {
        let directory = directory_of(self.original.seed);
        self.directory = self.store(&directory).is_ok().then_some(directory);
        self
    }

    /// Writes the plans (`plan.json`, `original.json`) and what happened (`trace.html`, `trace.txt`) to
    /// a directory.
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

/// Returns the flags that select this program. `cargo test` does not find the tests of all packages and
/// examples otherwise.
fn target_flags() -> Option<String> {
    let (package, program) = (env::var("CARGO_PKG_NAME").ok()?, env::current_exe().ok()?);
    if !program.parent()?.ends_with("examples") {
        return Some(format!("-p {package} "));
    }
    let (name, _hash) = program.file_name()?.to_str()?.rsplit_once('-')?;
    Some(format!("-p {package} --all-features --example {name} "))
}

/// Returns the name of the current test, if this is one. The test runner names the thread of a test after it.
fn test_name() -> Option<String> {
    thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// Returns the directory for the files of a failure, for example `target/failures/17`. In a test it is for
/// example `target/failures/tests.transfers/17`, because other tests may fail at the same time.
fn directory_of(seed: u64) -> PathBuf {
    let directory = build_directory().join("failures");
    let directory = match test_name() {
        Some(test) => directory.join(test.replace("::", ".")),
        None => directory,
    };
    directory.join(seed.to_string())
}

/// Returns Cargo's build directory: the one that contains this program, or else the default.
fn build_directory() -> PathBuf {
    let is_built_in = |directory: &&Path| directory.join("CACHEDIR.TAG").exists();
    let found =
        env::current_exe().ok().and_then(|path| path.ancestors().find(is_built_in).map(Path::to_owned));
    found.unwrap_or_else(|| "target".into())
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.violation)?;
        if !self.is_repeatable {
            writeln!(f, "  {NOT_REPRODUCIBLE}")?;
        }
        // The trace of a run in which nothing went wrong would only mislead.
        if let Some(story) = self.report.trace.story().filter(|story| story.has_ended()) {
            writeln!(f, "\n{story}")?;
            self.describe_plan(f)?;
        }
        write!(f, "  run it again: {}", self.replay())
    }
}

impl Failure {
    fn describe_plan(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { original, plan, runs, .. } = self;
        let (planned, left) = (original.actions.len(), plan.actions.len());
        writeln!(
            f,
            "  seed {}, {}: shrunk from {planned} actions to {left} in {runs} runs",
            plan.seed, plan.profile
        )?;
        if self.is_cut_short {
            writeln!(
                f,
                "  shrinking has stopped after {SHRINK_TIME_MAX:?}: with an optimized build it gets further"
            )?;
        }
        let what = match (left, plan.network.lost + plan.clients.lost) {
            (0, 0) => "no fault is needed",
            (0, _) => "only connections have to break",
            _ => "it needs the faults above, or some of them",
        };
        writeln!(f, "  servers: {}, clients: {}; {what}", plan.voters, plan.clients.count)?;
        match &self.directory {
            Some(directory) => writeln!(f, "  look at it: {}", directory.join("trace.html").display()),
            None => Ok(()),
        }
    }
}
