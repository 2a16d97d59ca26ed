//! The checks (test suites) that run against mutants. At least one must catch each mutant.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use serde::Deserialize;

use crate::{
    Error,
    copy::WorkingCopy,
    process::{Ended, run_bounded},
    switches,
};

/// A test suite: a test binary or one of its modules.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// The cargo arguments that select the test binary.
    target: &'static [&'static str],
    /// The test name prefix, if the binary also contains other tests.
    module: Option<&'static str>,
}

/// Limits on how much testing each mutant gets.
pub(crate) struct Budget {
    pub(crate) seeds: Option<u64>,
    /// Whether to run the remaining checks after one fails.
    pub(crate) keep_going: bool,
}

/// The build timeout. It is generous because builds do not hang and the first one can be slow.
const BUILD_MAX: Duration = Duration::from_secs(3600);

/// Seed counts for checks whose default is too low to find rare bugs.
const SEEDS: [(&str, u64); 1] = [("simulation", 70)];

const SYSTEM: &[&str] = &["-p", "system-tests", "--all-features", "--test", "system"];
const SIMULATE: &[&str] =
    &["--profile=simulation", "-p", "quorate-simulator", "--features=command", "--bin=simulate"];
const DURABILITY: &[&str] =
    &["--profile=simulation", "-p", "quorate-simulator", "--features=command", "--test=durability"];

/// The checks in the order in which they run. Those with the clearest messages come first.
const CHECKS: [Check; 20] = [
    Check { name: "scenarios", target: &["-p", "quorate-consensus", "--test", "scenarios"], module: None },
    Check { name: "paper", target: &["-p", "quorate-consensus", "--test", "paper"], module: None },
    Check { name: "scripts", target: &["-p", "quorate-consensus", "--test", "scripts"], module: None },
    Check { name: "core_unit", target: &["-p", "quorate-consensus", "--lib"], module: None },
    Check { name: "env_unit", target: &["-p", "quorate-env", "--all-features", "--lib"], module: None },
    Check { name: "log_unit", target: &["-p", "quorate-log", "--lib"], module: None },
    Check { name: "node_unit", target: &["-p", "quorate-node", "--all-features", "--lib"], module: None },
    Check { name: "tcp_unit", target: &["-p", "quorate-tcp", "--all-features", "--lib"], module: None },
    Check { name: "unit", target: &["-p", "quorate", "--all-features", "--lib"], module: None },
    Check { name: "simulated", target: SYSTEM, module: Some("simulated::") },
    Check { name: "real", target: SYSTEM, module: Some("real::") },
    Check {
        name: "formats",
        target: &["-p", "quorate", "--all-features", "--test", "formats"],
        module: None,
    },
    Check { name: "durability", target: DURABILITY, module: None },
    Check { name: "from_outside", target: &["-p", "fuzz", "--test", "from_outside"], module: None },
    Check { name: "simulation", target: SIMULATE, module: Some("tests::seeds::") },
    Check { name: "log_time", target: SIMULATE, module: Some("tests::log_time::") },
    Check { name: "plans", target: SIMULATE, module: Some("tests::plans::") },
    Check { name: "maelstrom", target: &["-p", "quorate-maelstrom", "--test", "node"], module: None },
    Check { name: "randomized", target: &["-p", "quorate-consensus", "--test", "randomized"], module: None },
    Check {
        name: "threads",
        target: &["--manifest-path", "tests/models/Cargo.toml", "--test", "threads"],
        module: None,
    },
];

/// Returns the checks with the given names, or all checks if `names` is empty.
pub(crate) fn named(names: &[String]) -> Result<Vec<&'static Check>, Error> {
    if names.is_empty() {
        return Ok(CHECKS.iter().collect());
    }
    let known = || CHECKS.map(|check| check.name).join(", ");
    let of_name = |name: &String| {
        let found = CHECKS.iter().find(|check| check.name == name);
        found.ok_or_else(|| Error::NoSuchCheck { name: name.clone(), known: known() })
    };
    names.iter().map(of_name).collect()
}

/// The result of a check.
pub(crate) enum CheckResult {
    Passed,
    Failed {
        /// The names of the failed tests that could be parsed from the output.
        tests: Vec<String>,
    },
    /// The check timed out.
    Hung,
    /// The code does not compile.
    NotBuilt {
        /// The first compiler error.
        error: String,
    },
}

impl CheckResult {
    /// Returns the first failed test, including its `@case` suffix.
    pub(crate) fn failed_test(&self) -> Option<&str> {
        let Self::Failed { tests } = self else { return None };
        tests.first()?.split(' ').next()
    }
}

impl Check {
    /// Returns whether the check is a seed sweep, which takes minutes unless a seed fails.
    pub(crate) fn is_sweep(&self) -> bool {
        SEEDS.iter().any(|(name, _)| *name == self.name)
    }

    /// Runs the whole check, a single test, or a single test case (`test@case`), with `mutant` enabled.
    pub(crate) fn run(
        &self,
        copy: &WorkingCopy,
        program: &Program,
        (mutant, test): (Option<&str>, Option<&str>),
        budget: &Budget,
        limit: Duration,
    ) -> Result<(CheckResult, Ended), Error> {
        copy.clear_temporary()?;
        let mut command = Command::new(&program.executable);
        let mut parts = test.into_iter().flat_map(|test| test.split('@'));
        command.args(parts.next().or(self.module)).current_dir(&program.package);
        command.envs(parts.next().map(|case| ("QUORATE_CASE", case)));
        command.env("RUST_BACKTRACE", "0").env("TMPDIR", &copy.temporary);
        command.env(switches::VARIABLE, mutant.map(switches::key).unwrap_or_default());
        // By default, the `durability` check covers only a subset of the operations.
        command.env("QUORATE_OPERATION", "all");
        let usual = SEEDS.iter().find(|(name, _)| *name == self.name).map(|(_, seeds)| *seeds);
        if let Some(seeds) = budget.seeds.or(usual) {
            command.env("QUORATE_SEEDS", seeds.to_string());
        }
        let is_enough = |line: &str| mutant.is_some() && !budget.keep_going && failed_test(line).is_some();
        let ended = run_bounded(&mut command, limit, is_enough).map_err(Error::Cargo)?;
        let result = match ended.status {
            None => CheckResult::Hung,
            Some(status) if status.success() => CheckResult::Passed,
            Some(_) => CheckResult::Failed { tests: failed_tests(&ended.output) },
        };
        Ok((result, ended))
    }

    /// Builds the check in the working copy. Returns the compiler output if compilation fails.
    pub(crate) fn build(&self, copy: &WorkingCopy) -> Result<Result<Program, String>, Error> {
        let mut command = Command::new(env!("CARGO"));
        command
            .args(["test", "--quiet", "--no-run", "--message-format=json-render-diagnostics"])
            .args(self.target)
            .current_dir(&copy.repository)
            .env("CARGO_TARGET_DIR", &copy.target)
            // Without debug information, a mutant builds in a third of the time.
            .env("CARGO_PROFILE_DEV_DEBUG", "0");
        let built = run_bounded(&mut command, BUILD_MAX, |_| false).map_err(Error::Cargo)?;
        let is_done = built.status.is_some_and(|status| status.success());
        let program = is_done.then(|| built.output.lines().find_map(Program::parse)).flatten();
        let for_people = built.output.lines().filter(|line| !line.starts_with('{'));
        Ok(program.ok_or_else(|| for_people.collect::<Vec<_>>().join("\n")))
    }
}

/// A compiled test binary.
#[derive(Clone)]
pub(crate) struct Program {
    executable: PathBuf,
    package: PathBuf,
}

impl Program {
    /// Parses one line of cargo's JSON output. The test binary is the only artifact built with the test
    /// profile.
    fn parse(line: &str) -> Option<Self> {
        #[derive(Deserialize)]
        struct Artifact {
            manifest_path: PathBuf,
            executable: PathBuf,
            profile: Profile,
        }
        #[derive(Deserialize)]
        struct Profile {
            test: bool,
        }
        let artifact: Artifact = serde_json::from_str(line).ok()?;
        let package = artifact.manifest_path.parent().map(Path::to_path_buf)?;
        artifact.profile.test.then_some(Self { executable: artifact.executable, package })
    }

    /// Copies the binary so that later builds do not overwrite it. Returns the copy and its contents.
    pub(crate) fn keep(self, name: &str) -> Result<(Self, Vec<u8>), Error> {
        let executable = self.executable.with_file_name(format!("check-{name}"));
        let code = fs::copy(&self.executable, &executable).and_then(|_| fs::read(&executable));
        let code = code.map_err(Error::at(&executable))?;
        Ok((Self { executable, ..self }, code))
    }
}

/// Returns the name of the test whose failure this line reports.
fn failed_test(line: &str) -> Option<&str> {
    line.strip_prefix("test ")?.strip_suffix(" ... FAILED").and_then(|name| name.split(' ').next())
}

/// Returns the names of the failed tests or scripts, with the case or the seed if one was printed.
fn failed_tests(output: &str) -> Vec<String> {
    let by_libtest = output.lines().filter_map(failed_test);
    let by_scripts = output.lines().filter_map(|line| line.strip_prefix("Replay it:")?.rsplit(' ').next());
    let seed = output.lines().find_map(|line| {
        let (_, after) = line.split_once("QUORATE_SEED=")?;
        after.split_whitespace().next().map(|seed| format!(" (seed {seed})"))
    });
    let seeds = output.lines().find_map(|line| {
        let (_, after) = line.split_once("violations in ")?;
        after.split_once(" seeds").map(|(how_many, _)| format!(" (in {how_many} seeds)"))
    });
    let case = output.lines().find_map(|line| Some(format!("@{}", line.split_once("QUORATE_CASE=")?.1)));
    let seed = case.or(seed).or(seeds).unwrap_or_default();
    by_libtest.map(|test| format!("{test}{seed}")).chain(by_scripts.map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_tests_are_parsed_from_suite_output() {
        let libtest = "test a::b ... ok\ntest a::c ... FAILED\nreplay: QUORATE_SEED=7 cargo test\n";
        assert_eq!(failed_tests(libtest), ["a::c (seed 7)"]);
        let simulation = "violations in 7 of 198 seeds, each 12s long\ntest all ... FAILED\n";
        assert_eq!(failed_tests(simulation), ["all (in 7 of 198 seeds)"]);
        let servers = "to run only this: QUORATE_CASE=clients:7\ntest all ... FAILED\n";
        assert_eq!(failed_tests(servers), ["all@clients:7"]);
        let scripts = "Replay it:  cargo test -p quorate-consensus --test scripts election/behind\n";
        assert_eq!(failed_tests(scripts), ["election/behind"]);
    }

    #[test]
    fn unknown_check_error_lists_the_known_checks() {
        let error = named(&["papers".to_owned()]).unwrap_err().to_string();
        assert!(error.contains("`papers`") && error.contains("paper, scripts"), "{error}");
    }
}
