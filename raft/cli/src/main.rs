//! The command `quorate` for operators: it shows the state of a cluster, changes its members, makes backups, and helps
//! after failures.
//!
//! `quorate --help` lists everything that it can do. Programs can do the same with `quorate::client::Admin` for running
//! clusters, and with `quorate::storage::inspect` for the directories of servers.

mod backup;
mod cluster;
mod connection;
mod failure;
mod groups;
mod inspect;
mod members;
mod operations;
mod options;
mod recover;
mod secret;
mod skip;
mod status;
pub(crate) mod terminal;
mod verify;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};

use self::{
    failure::Failure,
    options::{Command, CommandLine},
    terminal::output,
};

fn main() -> ExitCode {
    match run(CommandLine::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(text) = failure.text() {
                eprintln!("error: {text}");
            }
            failure.code()
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status { connection, json } => status::run(&connection.admin()?, json),
        Command::Members { connection, group, json } => {
            members::run(&connection.admin()?, group.as_deref(), json)
        }
        Command::Groups { connection, json } => groups::run(&connection.admin()?, json),
        Command::Promote { connection, server, waiting } => {
            operations::promote(&connection.admin()?, &server, &waiting)
        }
        Command::Demote { connection, server, waiting } => {
            operations::demote(&connection.admin()?, &server, &waiting)
        }
        Command::Remove { connection, server, choice, waiting } => {
            operations::remove(&connection.admin()?, &server, &choice, &waiting)
        }
        Command::Replace { connection, old, new, group, choice, waiting } => match group {
            Some(group) => operations::move_replica(&connection.admin()?, &group, &old, &new, &waiting),
            None => operations::replace(&connection.admin()?, &old, &new, &choice, &waiting),
        },
        Command::Transfer { connection, server, group, waiting } => {
            operations::transfer(&connection.admin()?, &server, group.as_deref(), &waiting)
        }
        Command::BalanceLeaders { connection, waiting } => {
            operations::balance_leaders(&connection.admin()?, &waiting)
        }
        Command::Verify { connection, group, json } => {
            verify::run(&connection.admin()?, group.as_deref(), json)
        }
        Command::Rebuild { connection, server, from, group, choice, waiting } => {
            verify::rebuild(&connection.admin()?, group.as_deref(), [&server, &from], &choice, &waiting)
        }
        Command::Skip { connection, index, group, choice, waiting } => {
            skip::skip(&connection.admin()?, (group.as_deref(), index), choice, &waiting)
        }
        Command::Inspect { path, json } if path.is_file() => backup::inspect(&path, json),
        Command::Inspect { path, json } => inspect::run(&path, json),
        Command::Backup { connection, file, waiting } => {
            backup::back_up(&connection.admin()?, &file, &waiting)
        }
        Command::Restore { file, directory } => backup::restore(&file, &directory),
        Command::Recover { survivors, into, accept_loss, choice } => {
            recover::run(&survivors, into.as_deref(), accept_loss, choice)
        }
        Command::Secret(command) => secret::run(command),
        Command::Completions { shell } => {
            let mut completions = Vec::new();
            clap_complete::generate(shell, &mut CommandLine::command(), "quorate", &mut completions);
            output::bytes(&completions)
        }
    }
}
