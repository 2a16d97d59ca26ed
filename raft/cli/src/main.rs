//! The `quorate` CLI for operators: cluster status, membership changes, backups and disaster recovery.
//!
//! `quorate --help` lists all commands. Applications get the same functionality from `quorate::Admin` for
//! running clusters, and from `quorate::log::inspect` for data directories.

mod backup;

mod compact;
mod failure;

mod inspect;

mod operations;
mod options;
mod recover;
mod secret;
mod status;
mod table;
mod terminal;
mod verify;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};

use self::{
    failure::Failure,
    options::{Command, CommandLine},
};

fn main() -> ExitCode {
    match run(CommandLine::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !matches!(failure, Failure::Unhealthy) {
                eprintln!("error: {}", terminal::printable(&failure));
            }
            failure.code()
        }
    }
}

fn run(CommandLine { command, options }: CommandLine) -> Result<(), Failure> {
    let options = &options;
    let json = options.json;
    if options.timeout.is_some() && !matches!(command, Command::Operation(_) | Command::Backup { .. }) {
        return Err(Failure::Usage("--timeout applies only to cluster changes and backups".to_owned()));
    }
    match command {
        Command::Status => status::servers(&options.admin()?, json),
        Command::Members { group } => status::members(&options.admin()?.group(group), json),
        Command::Groups => status::groups(&options.admin()?, json),
        Command::Verify { group } => verify::run(&options.admin()?, group.as_deref(), json),
        Command::Compact => compact::run(&options.admin()?, json),
        Command::Inspect { path } if backup::may_be_backup(&path) => backup::inspect(&path, json),
        Command::Inspect { path } => inspect::run(&path, json),
        _ if json => Err(Failure::Usage("this command does not support --json".to_owned())),
        Command::Operation(command) => operations::run(options, &command),
        Command::Backup { file } => backup::back_up(options, &file),
        Command::Restore { file, directory, accept_loss } => backup::restore(&file, &directory, accept_loss),
        Command::Recover { survivors, into, accept_loss } => {
            recover::run(options, &survivors, into.as_deref(), accept_loss)
        }
        Command::Secret(command) => secret::run(command),
        Command::Completions { shell } => {
            let mut completions = Vec::new();
            clap_complete::generate(shell, &mut CommandLine::command(), "quorate", &mut completions);
            terminal::print(String::from_utf8_lossy(&completions).trim_end())
        }
    }
}
