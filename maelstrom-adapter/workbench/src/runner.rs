//! Runs one or more tests and reports their verdicts.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::{Path, PathBuf};

use crate::{
    checker::verdict,
    cluster::{Cluster, init, node_binary, process::NodeProgram},
    error::Error,
    network::Network,
    options::{DATA_DIRECTORY_FLAG, TestOptions},
    report::{
        self, console, diagram, replay,
        store::{self, Store},
        timeline,
    },
    run,
    services::Services,
    workload,
};

/// Runs the tests and prints their reports. Returns whether all of them were valid.
pub(crate) fn run(options: &TestOptions) -> Result<bool, Error> {
    options.validate()?;
    let program = NodeProgram {
        binary: node_binary::binary(options.bin.as_deref(), options.workload)?,
        arguments: options.node_arguments.clone(),
        data_directory_flag: options.data_directory_flag().map(str::to_owned),
        is_stderr_shown: options.log_stderr,
        names: options.names(),
    };
    let first_seed = options.seed.unwrap_or_else(random_seed);
    let mut verdicts = Vec::new();
    for number in 0..options.test_count {
        let seed = first_seed.wrapping_add(number);
        verdicts.push((seed, test(options, seed, &program)?));
    }
    let valid = verdicts.iter().filter(|(_, verdict)| verdict.is_valid).count();
    if verdicts.len() > 1 {
        let lines = verdicts.iter().map(|(seed, verdict)| format!("seed {seed}: {}\n", verdict.line));
        let summary = format!("valid: {valid} of {}\n", verdicts.len());
        console::print(&format!("\n{}{summary}", lines.collect::<String>()))?;
    }
    Ok(valid == verdicts.len())
}

struct Verdict {
    is_valid: bool,
    /// The verdict line from the report.
    line: String,
}

/// Fails if the node arguments specify a directory that contains data from an earlier run. Directories
/// created by the workbench are fresh for each test.
fn reject_used_directory(options: &TestOptions) -> Result<(), Error> {
    let flag = options.data_dir_flag.as_deref().unwrap_or(DATA_DIRECTORY_FLAG);
    let mut arguments = options.node_arguments.iter();
    while let Some(argument) = arguments.next() {
        let value = match argument.strip_prefix(flag) {
            Some("") => arguments.next().map(String::as_str),
            Some(rest) => rest.strip_prefix('='),
            None => None,
        };
        let is_used = |path: &PathBuf| path.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        if let Some(path) = value.map(PathBuf::from).filter(is_used) {
            return Err(Error::UsedDirectory { flag: flag.to_owned(), path });
        }
    }
    Ok(())
}

/// Runs one test and prints its report.
fn test(options: &TestOptions, seed: u64, program: &NodeProgram) -> Result<Verdict, Error> {
    reject_used_directory(options)?;
    let store = Store::create(Path::new("store"), seed)?;
    console::notice(&format!("seed {seed}, writing results to {}", store.directory().display()));

    let names = &program.names;
    let mut adapter = workload::adapter(options, names, run::random_stream(seed, 4));
    let mut cluster = Cluster::start(program.clone(), adapter.setup_request(), &store)?;
    let services = Services::new(run::random_stream(seed, 6));
    let mut network = Network::new(options, names.clone(), services, run::random_stream(seed, 1));
    if let Err(error) = init::initialize(&mut cluster, &mut network) {
        // Shut down cleanly so that the node logs are complete.
        cluster.shut_down();
        return Err(error);
    }
    let finished = run::run(options, seed, &mut cluster, &mut network, &mut *adapter);
    cluster.shut_down();

    // Save the history first, because checking it can take a long time.
    let journal = &network.journal;
    store.save("history.jsonl", |out| store::write_history(&finished, &*adapter, names, out))?;
    store.save("messages.html", |out| diagram::write_diagram(&finished, journal, names, out))?;
    store.save("messages.json", |out| store::write_messages(journal.counts(), out))?;

    let mut findings = verdict::judge(&finished, &mut *adapter, names, options.availability);
    // A panic that only leaves some outcomes unknown does not make the run invalid. A violation already shows its panic.
    if finished.violation.is_none() {
        findings.remarks.extend(cluster.find_panic());
    }
    store
        .save("timeline.html", |out| timeline::write_timeline(&finished, &*adapter, &findings, names, out))?;
    let arguments: Vec<String> = std::env::args().collect();
    let replay = replay::command(&arguments, seed);
    let report = report::report(&finished, journal.counts(), &findings, seed, &replay);
    store.save("report.txt", |out| out.write_all(report.as_bytes()))?;
    console::print(&report)?;
    let is_valid = findings.problems.is_empty();
    if is_valid {
        store.remove_data()?;
    }
    let verdict = report.lines().last().unwrap_or_default();
    Ok(Verdict { is_valid, line: verdict.trim_start_matches("verdict: ").to_owned() })
}

/// Returns a random seed, using the OS entropy that the standard library obtains for hash maps.
fn random_seed() -> u64 {
    // Nine digits are enough, and easier to copy than a full `u64`.
    RandomState::new().build_hasher().finish() % 1_000_000_000
}
