//! Counts each library's instructions per entry with callgrind. The counts do not depend on timing, so one
//! run is enough.

use std::{env, path::Path};

use clap::{ArgAction, Args, ValueEnum};
use quorate_core_benches::{callgrind, lockstep::Case};

use crate::{
    Failure,
    cluster::{Cluster, Library},
    report::{Better, Row},
};

/// About how many entries are committed while all instructions are counted.
const ENTRIES: usize = 4_096;

/// The workload that a child process runs under callgrind.
#[derive(Args)]
pub struct Workload {
    library: Library,
    #[arg(long)]
    nodes: usize,
    #[arg(long)]
    log: u64,
    #[arg(long)]
    batch: usize,
    #[arg(long)]
    size: usize,
    #[arg(long)]
    batches: usize,
    #[arg(long, action = ArgAction::Set)]
    encoded: bool,
}

impl Workload {
    /// Commits the batches.
    ///
    /// # Errors
    /// Returns any error from the library.
    pub fn run(&self) -> Result<(), Failure> {
        let Self { nodes, log, batch, size, .. } = *self;
        let case = Case { nodes, log, is_encoded: self.encoded, ..Case::of(batch, size) };
        Cluster::new(self.library, case)?.time(case, self.batches)?;
        Ok(())
    }
}

/// Fails with installation advice if valgrind is missing.
pub(super) fn check() -> Result<(), Failure> {
    if callgrind::is_installed() {
        return Ok(());
    }
    Err(format!("--instructions needs valgrind, which is not installed; {}", callgrind::REMEDY).into())
}

/// Counts both libraries' instructions per entry.
pub(super) fn count(case: Case) -> Result<Row, Failure> {
    let program = env::current_exe()?;
    let mut row = Row::new(format!("instructions {case}"), "instructions/entry", Better::Lower);
    row.ours.push(per_entry(&program, Library::Quorate, case)?);
    row.theirs.push(per_entry(&program, Library::RaftRs, case)?);
    Ok(row)
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2⁵²")]
fn per_entry(program: &Path, library: Library, case: Case) -> Result<f64, Failure> {
    // Enough batches to amortize the warm-up cost.
    let batches = (ENTRIES / case.batch).max(64);
    let name = library.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    let options = [
        ("--nodes", case.nodes.to_string()),
        ("--log", case.log.to_string()),
        ("--batch", case.batch.to_string()),
        ("--size", case.size.to_string()),
        ("--batches", batches.to_string()),
        ("--encoded", case.is_encoded.to_string()),
    ];
    let options = options.into_iter().flat_map(|(option, value)| [option.to_owned(), value]);
    let arguments = ["work".to_owned(), name].into_iter().chain(options);
    let instructions = callgrind::count(program, arguments, Case::MEASURED_FUNCTION)?;
    Ok(instructions as f64 / (batches * case.batch) as f64)
}
