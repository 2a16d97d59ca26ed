//! `cargo compare`: benchmarks Quorate against other implementations on the same workloads.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use clap::{Parser, Subcommand};
use peers::{
    COMPARISONS, Entry, Failure, Omitted, Options,
    end_to_end::{FullLoad, HiqliteProcess, MillionKeys, ServerProcess, events::EventBacklog},
    in_process::IdleNodes,
    log_replication::Workload,
    machine,
    machine::Machine,
    report::Comparison,
};
use serde::Serialize;

/// Compares Quorate with other implementations, in interleaved runs of the same workload on the same machine.
///
/// Prints a table per comparison, then one line per ratio (the factor by which Quorate is better). Writes
/// both to target/compare as JSON. See benches/README.md for what is measured and why it is fair.
#[derive(Parser)]
#[command(name = "cargo compare", after_help = comparisons())]
struct Arguments {
    /// Run only the named comparisons. Any other words select the cases that contain all of them, as in
    /// --only "log_replication batch=16 size=256".
    #[arg(long, value_name = "WORDS", default_value = "")]
    only: String,

    /// Number of rounds. Each side runs the workload once per round.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Approximate run time per side and round, in milliseconds. Each comparison has its own default.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    milliseconds: Option<u16>,

    /// Count instructions too (log_replication; needs valgrind).
    #[arg(long)]
    instructions: bool,

    #[command(subcommand)]
    part: Option<Part>,
}

/// Subcommands that run instead of a comparison. The hidden ones are for this program's child processes.
#[derive(Subcommand)]
enum Part {
    /// Saturates three Quorate servers with puts, and fails if an election occurs.
    FullLoad(FullLoad),
    /// Writes a million keys to a Quorate cluster and an etcd cluster, then kills and restarts their servers.
    MillionKeys(MillionKeys),
    /// Builds up a backlog of events on three Quorate servers, then reads it, loads the state, and frees it.
    EventBacklog(EventBacklog),
    /// Runs one library's workload for instruction counting.
    #[command(hide = true)]
    Work(Workload),
    /// Starts idle nodes and reports their resource usage.
    #[command(hide = true)]
    IdleNodes(IdleNodes),
    /// Runs an `end_to_end` server.
    #[command(hide = true)]
    Server(ServerProcess),
    /// Runs a hiqlite server.
    #[command(hide = true)]
    Hiqlite(HiqliteProcess),
}

/// The contents of a result file in `target/compare`.
#[derive(Serialize)]
struct Record<'a> {
    machine: &'a Machine,
    comparison: &'a Comparison,
}

fn main() -> ExitCode {
    // Without a subscriber, `tracing` would offer each event of the peers to `log`, which costs them time.
    let _installed = tracing::subscriber::set_global_default(tracing::subscriber::NoSubscriber::new());
    let arguments = Arguments::parse();
    let result = match &arguments.part {
        None => run(&arguments),
        Some(Part::FullLoad(load)) => load.run(),
        Some(Part::MillionKeys(keys)) => keys.run(),
        Some(Part::EventBacklog(backlog)) => backlog.run(),
        Some(Part::Work(workload)) => workload.run(),
        Some(Part::IdleNodes(idle)) => idle.run(),
        Some(Part::Server(server)) => server.run(),
        Some(Part::Hiqlite(server)) => server.run(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If stderr is unwritable, the exit code still reports the failure.
            let _ = writeln!(io::stderr(), "error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let words = || arguments.only.split_whitespace();
    let is_named = |entry: &Entry| words().any(|word| word == entry.name);
    let is_name = |word: &str| COMPARISONS.iter().any(|entry| entry.name == word);
    let any_named = COMPARISONS.iter().any(is_named);
    let options = Options {
        rounds: arguments.rounds.into(),
        turn: arguments.milliseconds.map(|milliseconds| Duration::from_millis(milliseconds.into())),
        instructions: arguments.instructions,
        words: words().filter(|word| !is_name(word)).map(str::to_owned).collect(),
        directory: machine::directory()?,
    };
    let (machine, mut out) = (Machine::current(), io::stdout());
    machine.write(&mut out)?;
    writeln!(out, "{} rounds", options.rounds)?;
    let (mut comparisons, mut omitted) = (Vec::new(), Vec::new());
    for entry in COMPARISONS.iter().filter(|entry| !any_named || is_named(entry)) {
        match (entry.compare)(&options) {
            Ok(comparison) => {
                writeln!(out)?;
                comparison.write_table(&mut out)?;
                keep(&machine, &comparison, &options.directory)?;
                comparisons.push(comparison);
            }
            Err(error) if !any_named && error.is::<Omitted>() => omitted.push((entry.name, error)),
            Err(error) => return Err(format!("{}: {error}", entry.name).into()),
        }
    }
    writeln!(out)?;
    for (name, reason) in &omitted {
        writeln!(out, "left out {name}: {reason}")?;
    }
    if comparisons.is_empty() {
        return Err("nothing was compared; see above for why".into());
    }
    comparisons.iter().try_for_each(|comparison| comparison.write_ratios(&mut out))?;
    Ok(())
}

/// Saves a comparison as JSON.
fn keep(machine: &Machine, comparison: &Comparison, directory: &Path) -> Result<(), Failure> {
    let file = File::create(directory.join(format!("{}.json", comparison.name)))?;
    Ok(serde_json::to_writer_pretty(file, &Record { machine, comparison })?)
}

fn comparisons() -> String {
    let line = |entry: &Entry| format!("  {:<16} {}\n", entry.name, entry.about);
    let lines: String = COMPARISONS.iter().map(line).collect();
    format!("Comparisons:\n{lines}")
}
