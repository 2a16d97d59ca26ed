//! Mutation testing: verifies that the checks can fail by introducing one bug at a time and reporting which
//! check catches it.
//!
//! Mutants are defined as data in `catalogue/`. The repository is copied once to `target/mutants/`, which has
//! its own target directory. Most mutants are compiled into that copy together, each behind a runtime
//! [switch](switches). `tests/README.md` explains how to run this tool and add mutants.

mod catalogue;
mod checks;
mod copy;
mod history;
mod process;
mod report;
mod switches;
mod trial;

use std::{
    cmp::Reverse,
    io::{self, Write},
    path::Path,
    process::ExitCode,
};

use clap::Parser;

use catalogue::Mutant;
use checks::Budget;
use copy::WorkingCopy;
use history::History;
use report::Report;
use trial::Trials;

/// Introduces one bug at a time and reports which check catches it.
#[derive(Parser)]
struct Arguments {
    /// Only run mutants that match one of these filters: a topic, a file path, or a substring of the name.
    filters: Vec<String>,

    /// List the mutants and the bugs they introduce, without running any checks.
    #[arg(long)]
    list: bool,

    /// Run every check on each mutant, instead of stopping at the first one that fails.
    #[arg(long)]
    all: bool,

    /// Only run these checks, in this order.
    #[arg(long, value_delimiter = ',')]
    checks: Vec<String>,

    /// The number of seeds for randomized checks [default: as in `cargo test`, but more for simulations]
    #[arg(long)]
    seeds: Option<u64>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::from(2)
        }
    }
}

/// Tests the selected mutants. Returns whether all of them were caught.
fn run(arguments: &Arguments) -> Result<bool, Error> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let all = catalogue::load(&root)?;
    let mut mutants: Vec<_> = all.iter().collect();
    mutants.retain(|mutant| arguments.filters.is_empty() || mutant.matches_any(&arguments.filters));
    let mut out = io::stdout();
    if arguments.list {
        report::list(&mutants, &mut out)?;
        return Ok(true);
    }
    let budget = Budget { seeds: arguments.seeds, keep_going: arguments.all };
    let checks = checks::named(&arguments.checks)?;
    let copy = WorkingCopy::of(&root, &all)?;
    // Mutants that need their own build run last. Group them by package, because switching packages rebuilds
    // more code. Core mutants go first because they are the fastest.
    mutants.sort_by_key(|mutant| (!copy.has_switch(mutant), Reverse(mutant.package())));
    let history = History::open(root.join(history::FILE));
    try_all(&mutants, Trials::new(&copy, &checks, &budget, history, &all), &mut out)
}

fn try_all(mutants: &[&Mutant], mut trials: Trials<'_>, out: &mut impl Write) -> Result<bool, Error> {
    let mut report = Report::new(mutants);
    for mutant in mutants {
        report.mutant(mutant, &trials.of(mutant)?, out)?;
    }
    report.end(out)?;
    Ok(report.all_caught())
}

/// An error that aborts the run.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Catalogue(#[from] catalogue::CatalogueError),
    #[error("unknown check `{name}`; expected one of {known}")]
    NoSuchCheck { name: String, known: String },
    #[error("check `{check}` fails on unmodified code; fix it first\n{output}")]
    FailsUnchanged { check: &'static str, output: String },
    #[error("check `{check}` does not compile; if a mutant causes the error, fix its definition\n{output}")]
    NotBuilt { check: &'static str, output: String },
    #[error("`git ls-files` failed in {path}; mutation testing requires git and a checkout")]
    NoCheckout { path: String },
    #[error("{path}: {source}")]
    File { path: String, source: io::Error },
    #[error("cannot run cargo: {0}")]
    Cargo(io::Error),
    #[error("cannot write to stdout: {0}")]
    Output(#[from] io::Error),
}

impl Error {
    /// Returns a function that adds a path to an error.
    fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.display().to_string();
        move |source| Self::File { path, source }
    }
}
