//! The crash test binary, which also runs as each server process. See the library docs for an overview.

use std::{alloc::System, env, path::Path, process::ExitCode};

use clap::Parser as _;
use crash::{CommandLine, Report, server, soak};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// Tracks heap usage, which servers report to the soak test.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() -> ExitCode {
    let program = env::current_exe().unwrap_or_else(|_| "crash-test".into());
    match env::args().nth(1).as_deref() {
        Some("serve") => return serve(),
        Some("soak") => return run_soak(&program),
        Some("vanish") => soak::vanish(env::args().skip(2).collect()),
        _ => {}
    }
    let options = CommandLine::parse();
    let seed = options.seed();
    println!("seed {seed}; rerun with: {}", options.replay(seed));
    let say = |line: &str| {
        if options.verbose {
            println!("{line}");
        }
    };
    match crash::run(&options, seed, program, say) {
        Ok(report) => conclude(&report, &options.replay(seed)),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn serve() -> ExitCode {
    match server::run(server::Arguments::parse_from(env::args().skip(1))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run_soak(program: &Path) -> ExitCode {
    match soak::run(&soak::CommandLine::parse_from(env::args().skip(1)), program) {
        Ok(report) => {
            println!("{report}");
            if report.is_level() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn conclude(report: &Report, replay: &str) -> ExitCode {
    for violation in &report.violations {
        println!("violation in round {}: {violation}", report.rounds);
    }
    if let Some(directory) = &report.kept {
        println!("data and logs are kept in {}; rerun with: {replay}", directory.display());
    }
    println!("{report}");
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
