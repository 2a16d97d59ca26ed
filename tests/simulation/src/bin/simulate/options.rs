//! Command-line options.

use std::{num::NonZeroUsize, path::PathBuf, thread, time::Duration};

use clap::{CommandFactory as _, Parser, error::ErrorKind};
use quorate_simulator::plan::Profile;

use crate::{
    batch::{Batch, Limits},
    cases::Cases,
};

/// The default number of seeds.
const SEEDS: u64 = 500;

/// Upper bound for `--jobs`, because each job needs a thread.
const JOBS_MAX: usize = 1024;

/// Simulates clusters under fault injection and checks Raft's guarantees.
#[derive(Parser, Clone, Debug)]
#[command(name = "cargo simulate", bin_name = "cargo simulate", long_about = None)]
pub(crate) struct CommandLine {
    /// Number of seeds to run [default: 500, or as many as --minutes allows].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: Option<u64>,
    /// First seed to run; seeds are consecutive.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    pub(crate) from: u64,
    /// Stop starting new seeds after this many minutes.
    #[arg(long, value_parser = minutes)]
    pub(crate) minutes: Option<f64>,
    /// Voter counts to cycle through [default: derived from the seed].
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=15))]
    pub(crate) nodes: Vec<u64>,
    /// Profiles to cycle through [default: all].
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) profile: Vec<Profile>,
    /// Number of parallel simulations [default: one per core].
    #[arg(long, value_name = "J")]
    pub(crate) jobs: Option<NonZeroUsize>,
    /// Replay a saved `plan.json` instead of running seeds.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "from", "minutes", "nodes", "profile", "jobs"])]
    pub(crate) plan: Option<PathBuf>,
    /// Print the full trace. Requires --plan or --seeds 1.
    #[arg(long)]
    pub(crate) trace: bool,
    /// Print violations without shrinking their plans, and do not stop after 20.
    #[arg(long)]
    pub(crate) keep_going: bool,
}

impl CommandLine {
    /// Checks for option conflicts that the argument parser does not detect.
    ///
    /// # Errors
    /// Returns an error that names the conflicting options.
    pub(crate) fn check(&self) -> Result<(), clap::Error> {
        if self.trace && self.plan.is_none() && self.seeds != Some(1) {
            let advice = "--trace prints millions of lines, so it requires --seeds 1 or --plan";
            return Err(Self::command().error(ErrorKind::ArgumentConflict, advice));
        }
        Ok(())
    }

    /// Returns the simulations to run.
    #[must_use]
    pub(crate) fn batch(&self) -> Batch {
        let profiles = if self.profile.is_empty() { Profile::ALL.to_vec() } else { self.profile.clone() };
        let default_seeds = if self.minutes.is_some() { None } else { Some(SEEDS) };
        let seeds = self.seeds.or(default_seeds);
        let cores = thread::available_parallelism();
        let jobs = self.jobs.or(cores.ok()).map_or(1, NonZeroUsize::get).min(JOBS_MAX);
        let time = self.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0));
        Batch {
            cases: Cases { from: self.from, profiles, voters: self.nodes.clone() },
            limits: Limits { seeds, time },
            jobs,
            keeps_going: self.keep_going,
        }
    }
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes = text.parse().ok().filter(|minutes| (0.01..=100_000.0).contains(minutes));
    minutes.ok_or_else(|| "must be a number between 0.01 and 100000".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> Result<CommandLine, clap::Error> {
        CommandLine::try_parse_from(["simulate"].into_iter().chain(flags.split_whitespace()))
    }

    #[test]
    fn seeds_are_bounded_by_number_time_or_both() {
        let limits = |flags| {
            let Limits { seeds, time } = parse(flags).unwrap().batch().limits;
            (seeds, time.map(|time| time.as_secs()))
        };
        assert_eq!(limits(""), (Some(SEEDS), None));
        assert_eq!(limits("--minutes 0.5"), (None, Some(30)));
        assert_eq!(limits("--minutes 2 --seeds 7"), (Some(7), Some(120)));
    }

    #[test]
    fn invalid_flags_are_rejected_with_advice() {
        let names = Profile::ALL[0].name();
        for (flags, advice) in [
            ("--profile sunny", names),
            ("--nodes 0", "1..=15"),
            ("--nodes 3,many", "invalid digit"),
            ("--seeds 0", "1.."),
            ("--minutes soon", "0.01"),
            ("--minutes NaN", "0.01"),
            ("--jobs 0", "zero"),
            ("--plan x.json --seeds 4", "cannot be used with"),
            ("--trace --seeds 2", "--seeds 1"),
        ] {
            let error = parse(flags).and_then(|options| options.check()).unwrap_err();
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(advice), "{flags}: {error}");
        }
    }

    #[test]
    fn replay_command_parses_to_the_same_case() {
        let Batch { cases, .. } = parse("--from 40").unwrap().batch();
        for seed in 40..50 {
            let case = cases.of_seed(seed);
            let flags = case.replay();
            let repeated = parse(flags.strip_prefix("cargo simulate ").unwrap()).unwrap().batch();
            assert_eq!((repeated.limits.seeds, repeated.cases.of_seed(seed)), (Some(1), case));
        }
    }
}
