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

/// What all trials share.
pub(crate) struct Trials<'a> {
    copy: &'a WorkingCopy,
    checks: &'a [&'static Check],
    budget: &'a Budget,
    history: History,
    /// The whole catalogue.
    mutants: &'a [Mutant],
    /// The programs with all switches, by the names of their checks. Each is built when it is first needed.
    programs: BTreeMap<&'static str, SwitchedProgram>,
    /// How long each check, or a single test of it, takes to pass without any mutant.
    passed: BTreeMap<(&'static str, Option<String>), Duration>,
}

/// A test program that contains mutants, each behind a switch.
struct SwitchedProgram {
    program: Program,
    /// The names of the mutants that are in its code.
    mutants: BTreeSet<String>,
}

/// A check counts as hung when it runs this many times as long as for the unchanged code, and [`LIMIT_MARGIN`] more.
const TIMEOUT_FACTOR: u32 = 5;
/// Is added to each time limit, because the time of a short check depends on how busy the machine is.
const LIMIT_MARGIN: Duration = Duration::from_secs(30);
/// The time limit for the unchanged code, which always ends.
const LIMIT_UNCHANGED: Duration = Duration::from_secs(1800);

/// The result of one check for a mutant.
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) result: CheckResult,
    /// How long the check was running, without the build.
    pub(crate) ran: Duration,
}

/// The results of all checks for a mutant.
pub(crate) struct Trial {
    pub(crate) findings: Vec<Finding>,
    /// The total time, including builds.
    pub(crate) took: Duration,
}

impl Trial {
    /// Returns whether the code was built and a check has failed.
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
    /// Returns [`Error::FailsUnchanged`] if a check fails without the mutant too, because it would seem to catch every one.
    pub(crate) fn of(&mut self, mutant: &Mutant) -> Result<Trial, Error> {
        let begin = Instant::now();
        let mut findings = Vec::new();
        for (check, test) in self.runs_for(mutant) {
            let Some(finding) = self.run(mutant, check, test.as_deref())? else { continue };
            let is_last = match &finding.result {
                CheckResult::Passed => false,
                CheckResult::NotBuilt { .. } => true,
                CheckResult::Failed { .. } | CheckResult::Hung if self.budget.goes_on => false,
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

    /// Returns what to run for a mutant. The test that has caught it in an earlier run comes first. Then come the checks that
    /// have caught most mutants in the same file.
    fn runs_for(&self, mutant: &Mutant) -> Vec<(&'static Check, Option<String>)> {
        let mut checks = self.checks.to_vec();
        if let Some(meant) = self.checks.iter().find(|check| mutant.check.as_deref() == Some(check.name)) {
            checks = vec![meant];
        }
        let has_caught = |check: &Check, mutant: &Mutant| {
            self.history.of(&mutant.name).is_some_and(|(name, _)| name == check.name)
        };
        let neighbours =
            self.mutants.iter().filter(|other| other.file == mutant.file && other.check.is_none());
        checks.sort_by_cached_key(|check| {
            Reverse((
                has_caught(check, mutant),
                neighbours.clone().filter(|other| has_caught(check, other)).count(),
            ))
        });
        let test = self.history.of(&mutant.name).and_then(|(_, test)| test).filter(|_| !self.budget.goes_on);
        let single = checks.first().filter(|check| has_caught(check, mutant)).zip(test);
        // Most changes of the library change what a seed does. Another seed of the same profile usually finds the mutant again.
        let similar = single
            .and_then(|(check, test)| Some((check, test.split_once('@').and(test.rsplit_once(':'))?.0)));
        let tests = single.into_iter().chain(similar).map(|(check, test)| (*check, Some(test.to_owned())));
        tests.chain(checks.iter().map(|check| (*check, None))).collect()
    }

    /// Runs a check, or one of its tests, with a mutant. Returns `None` if its program does not contain the mutant.
    fn run(
        &mut self,
        mutant: &Mutant,
        check: &'static Check,
        test: Option<&str>,
    ) -> Result<Option<Finding>, Error> {
        let has_switch = self.copy.has_switch(mutant);
        // Without a switch, the other mutants of the package show whether the program is built from it.
        let is_like = |other: &&Mutant| {
            if has_switch { other.name == mutant.name } else { other.package() == mutant.package() }
        };
        let mut like = self.mutants.iter().filter(is_like);
        let switched = self.switched(check)?;
        if !like.any(|other| switched.mutants.contains(&other.name)) {
            return Ok(None);
        }
        let mut program = switched.program.clone();
        // Of a sweep, only the seed that fails has to pass without the mutant.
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

    /// Returns the program of a check with all switches.
    fn switched(&mut self, check: &'static Check) -> Result<&SwitchedProgram, Error> {
        if !self.programs.contains_key(check.name) {
            let built =
                check.build(self.copy)?.map_err(|output| Error::NotBuilt { check: check.name, output })?;
            // The build of a mutant without a switch would overwrite it.
            let (program, code) = built.keep(check.name)?;
            self.programs.insert(check.name, SwitchedProgram { program, mutants: switches::names_in(&code) });
        }
        Ok(&self.programs[check.name])
    }

    /// Makes sure that a check, or one of its tests, passes without any mutant. Returns how long that takes.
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
