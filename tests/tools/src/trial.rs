//! Runs all checks for one mutant.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{
    Error,
    catalogue::Mutant,
    checks::{Budget, Check, CheckResult, Program},
    copy::WorkingCopy,
    history::History,
    switches,
};

/// State shared by all trials.
pub(crate) struct Trials<'a> {
    copy: &'a WorkingCopy,
    checks: &'a [&'static Check],
    budget: &'a Budget,
    history: History,
    /// All mutants in the catalog.
    mutants: &'a [Mutant],
    /// The instrumented test binaries, keyed by check name and built on first use.
    programs: BTreeMap<&'static str, SwitchedProgram>,
    /// The baseline run time of each check or single test, with no mutant enabled.
    passed: BTreeMap<(&'static str, Option<String>), Duration>,
}

/// A test binary that contains mutants, each behind a runtime switch.
struct SwitchedProgram {
    program: Program,
    /// The names of the mutants compiled into the binary.
    mutants: BTreeSet<String>,
}

/// A check times out after this multiple of its baseline run time, plus [`LIMIT_MARGIN`].
const TIMEOUT_FACTOR: u32 = 5;
/// Added to each timeout, because a short check's run time varies with machine load.
const LIMIT_MARGIN: Duration = Duration::from_secs(30);
/// The timeout for unmodified code, which always terminates.
const LIMIT_UNCHANGED: Duration = Duration::from_secs(1800);

/// The result of one check for a mutant.
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) result: CheckResult,
    /// The check's run time, excluding the build.
    pub(crate) ran: Duration,
}

/// The results of all checks for a mutant.
pub(crate) struct Trial {
    pub(crate) findings: Vec<Finding>,
    /// The total time, including builds.
    pub(crate) took: Duration,
}

impl Trial {
    /// Returns whether the mutant compiled and a check failed.
    pub(crate) fn is_caught(&self) -> bool {
        self.is_built()
            && self
                .findings
                .iter()
                .any(|finding| matches!(finding.result, CheckResult::Failed { .. } | CheckResult::Hung))
    }

    pub(crate) fn is_built(&self) -> bool {
        !self.findings.iter().any(|finding| matches!(finding.result, CheckResult::NotBuilt { .. }))
    }
}

impl<'a> Trials<'a> {
    pub(crate) const fn new(
        copy: &'a WorkingCopy,
        checks: &'a [&'static Check],
        budget: &'a Budget,
        history: History,
        mutants: &'a [Mutant],
    ) -> Self {
        Self { copy, checks, budget, history, mutants, programs: BTreeMap::new(), passed: BTreeMap::new() }
    }

    /// Runs the checks for one mutant.
    ///
    /// # Errors
    /// Returns [`Error::FailsUnchanged`] if a check also fails on unmodified code, because it would appear to
    /// catch every mutant.
    pub(crate) fn of(&mut self, mutant: &Mutant) -> Result<Trial, Error> {
        let begin = Instant::now();
        let mut findings = Vec::new();
        for (check, test) in self.runs_for(mutant) {
            let Some(finding) = self.run(mutant, check, test.as_deref())? else { continue };
            let is_last = match &finding.result {
                CheckResult::Passed => false,
                CheckResult::NotBuilt { .. } => true,
                CheckResult::Failed { .. } | CheckResult::Hung if self.budget.keep_going => false,
                CheckResult::Failed { .. } | CheckResult::Hung => {
                    // A test that crashes or hangs is not named in the output.
                    let failed = finding.result.failed_test().or(test.as_deref());
                    self.history.note(&mutant.name, check.name, failed).map(|()| true)?
                }
            };
            findings.push(finding);
            if is_last {
                break;
            }
        }
        Ok(Trial { findings, took: begin.elapsed() })
    }

    /// Returns the checks and tests to run for a mutant. The test that caught it previously comes first,
    /// followed by the checks that caught the most mutants in the same file.
    fn runs_for(&self, mutant: &Mutant) -> Vec<(&'static Check, Option<String>)> {
        let mut checks = self.checks.to_vec();
        if let Some(meant) = self.checks.iter().find(|check| mutant.check.as_deref() == Some(check.name)) {
            checks = vec![meant];
        }
        let has_caught = |check: &Check, mutant: &Mutant| {
            self.history.of(&mutant.name).is_some_and(|(name, _)| name == check.name)
        };
        let neighbors =
            self.mutants.iter().filter(|other| other.file == mutant.file && other.check.is_none());
        checks.sort_by_cached_key(|check| {
            Reverse((
                has_caught(check, mutant),
                neighbors.clone().filter(|other| has_caught(check, other)).count(),
            ))
        });
        let test =
            self.history.of(&mutant.name).and_then(|(_, test)| test).filter(|_| !self.budget.keep_going);
        let single = checks.first().filter(|check| has_caught(check, mutant)).zip(test);
        // Most library changes alter a seed's behavior, but another seed from the same profile usually
        // catches the mutant.
        let similar = single
            .and_then(|(check, test)| Some((check, test.split_once('@').and(test.rsplit_once(':'))?.0)));
        let tests = single.into_iter().chain(similar).map(|(check, test)| (*check, Some(test.to_owned())));
        tests.chain(checks.iter().map(|check| (*check, None))).collect()
    }

    /// Runs a check or one of its tests against a mutant. Returns `None` if the test binary does not contain
    /// the mutant.
    fn run(
        &mut self,
        mutant: &Mutant,
        check: &'static Check,
        test: Option<&str>,
    ) -> Result<Option<Finding>, Error> {
        let has_switch = self.copy.has_switch(mutant);
        // For a mutant without a switch, use the package's other mutants to tell whether the binary links
        // that package.
        let is_like = |other: &&Mutant| {
            if has_switch { other.name == mutant.name } else { other.package() == mutant.package() }
        };
        let mut like = self.mutants.iter().filter(is_like);
        let switched = self.switched(check)?;
        if !like.any(|other| switched.mutants.contains(&other.name)) {
            return Ok(None);
        }
        let mut program = switched.program.clone();
        // For a sweep, only the failing seed has to pass on unmodified code.
        let is_sweep = check.is_sweep()
            && !test.is_some_and(|test| test.rsplit('@').next().is_some_and(|case| case.contains(':')));
        let limit = if is_sweep {
            LIMIT_UNCHANGED
        } else {
            LIMIT_MARGIN + TIMEOUT_FACTOR * self.run_unchanged(check, test)?
        };
        let changed = (!has_switch).then(|| self.copy.change(mutant)).transpose()?;
        if changed.is_some() {
            program = match check.build(self.copy)? {
                Ok(program) => program,
                Err(output) => {
                    let error = output.lines().find(|line| line.starts_with("error")).unwrap_or_default();
                    let result = CheckResult::NotBuilt { error: error.to_owned() };
                    return Ok(Some(Finding { check: check.name, result, ran: Duration::ZERO }));
                }
            };
        }
        let (result, ended) =
            check.run(self.copy, &program, (Some(&mutant.name), test), self.budget, limit)?;
        drop(changed);
        if is_sweep && !matches!(result, CheckResult::Passed) {
            self.run_unchanged(check, result.failed_test().or(test))?;
        }
        Ok(Some(Finding { check: check.name, result, ran: ended.took }))
    }

    /// Returns a check's instrumented test binary, building it on first use.
    fn switched(&mut self, check: &'static Check) -> Result<&SwitchedProgram, Error> {
        if !self.programs.contains_key(check.name) {
            let built =
                check.build(self.copy)?.map_err(|output| Error::NotBuilt { check: check.name, output })?;
            // Copy the binary, because building a mutant that has no switch would overwrite it.
            let (program, code) = built.keep(check.name)?;
            self.programs.insert(check.name, SwitchedProgram { program, mutants: switches::names_in(&code) });
        }
        Ok(&self.programs[check.name])
    }

    /// Verifies that a check or one of its tests passes on unmodified code, and returns its run time.
    fn run_unchanged(&mut self, check: &'static Check, test: Option<&str>) -> Result<Duration, Error> {
        let key = (check.name, test.map(str::to_owned));
        if let Some(took) = self.passed.get(&key) {
            return Ok(*took);
        }
        let program = self.switched(check)?.program.clone();
        let (result, ended) = check.run(self.copy, &program, (None, test), self.budget, LIMIT_UNCHANGED)?;
        if !matches!(result, CheckResult::Passed) {
            let lines: Vec<_> = ended.output.lines().filter(|line| !line.ends_with(" ... ok")).collect();
            return Err(Error::FailsUnchanged { check: check.name, output: lines.join("\n") });
        }
        self.passed.insert(key, ended.took);
        Ok(ended.took)
    }
}
