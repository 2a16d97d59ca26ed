//! Proves that the checks can fail: it breaks the code on purpose, with one change at a time, and shows which check
//! notices it.
//!
//! The changes are data (`catalogue/`). The repository is copied once to `target/mutants/`, which has its own target
//! directory. Most mutants are compiled into that copy together, each with a [switch](switches). `tests/README.md`
//! explains how to run this and how to add mutants.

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

/// Breaks the code on purpose, with one change at a time, and shows which check notices it.
#[derive(Parser)]
struct Arguments {
    /// Only run mutants with this topic, with this file, or with this text in their name. You can give several filters.
    filters: Vec<String>,

    /// List the mutants with the errors that they cause, and run nothing.
    #[arg(long)]
    list: bool,

    /// Run every check on each mutant, instead of stopping at the first one that fails.
    #[arg(long)]
    all: bool,

    /// Only run these checks, in this order.
    #[arg(long, value_delimiter = ',')]
    checks: Vec<String>,

    /// The number of seeds for checks that use random numbers [default: as in `cargo test`, but more for simulations]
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

/// Runs the program. Returns whether every mutant was caught.
fn run(arguments: &Arguments) -> Result<bool, Error> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let all = catalogue::load(&root)?;
    let mut mutants: Vec<_> = all.iter().collect();
    mutants.retain(|mutant| arguments.filters.is_empty() || mutant.is_meant_by(&arguments.filters));
    let mut out = io::stdout();
    if arguments.list {
        report::list(&mutants, &mut out)?;
        return Ok(true);
    }
    let budget = Budget { seeds: arguments.seeds, goes_on: arguments.all };
    let checks = checks::named(&arguments.checks)?;
    let copy = WorkingCopy::of(&root, &all)?;
    // Those that need a build of their own come last. They are sorted by package, because each change of the package builds
    // more code again. Those of the core come first: they take the least time.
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

/// Why there is no result.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Catalogue(#[from] catalogue::CatalogueError),
    #[error("there is no check `{name}`: the checks are {known}")]
    NoSuchCheck { name: String, known: String },
    #[error("without any change, the check `{check}` fails: mend that first\n{output}")]
    FailsUnchanged { check: &'static str, output: String },
    #[error("the check `{check}` does not compile. If the error is in a mutant, mend its text\n{output}")]
    NotBuilt { check: &'static str, output: String },
    #[error("`git ls-files` fails in {path}: this needs a checkout, and git")]
    NoCheckout { path: String },
    #[error("{path}: {source}")]
    File { path: String, source: io::Error },
    #[error("cargo cannot be run: {0}")]
    Cargo(io::Error),
    #[error("standard output: {0}")]
    Output(#[from] io::Error),
}

impl Error {
    /// Returns a function that adds a path to an error.
    fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.display().to_string();
        move |source| Self::File { path, source }
    }
}
