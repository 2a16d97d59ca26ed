//! `quorate secret`: creates the secret of a cluster, and derives weaker ones from it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::{
    Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use quorate::log::{FileSystem as _, LocalFileSystem, OpenMode};
use quorate::tcp::{Role, Secret};

use crate::{failure::Failure, terminal::print};

#[derive(Subcommand, Debug)]
pub(crate) enum SecretCommand {
    /// Create a new secret for the servers of a cluster
    New {
        /// The new file, which only you can read
        file: PathBuf,
    },
    /// Compute the secret of a role from a stronger one. The result is the same each time
    Derive {
        /// The new file, which only you can read
        file: PathBuf,
        /// A client can use the states of all groups. An admin can also use this command
        #[arg(long, value_parser = role())]
        role: Role,
        /// The file with the cluster's secret, or with an admin's
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
    },
}

fn role() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(Role::ALL.map(Role::name))
        .try_map(|name| Role::ALL.into_iter().find(|role| role.name() == name).ok_or("there is no such role"))
}

pub(crate) fn run(command: SecretCommand) -> Result<(), Failure> {
    let (file, secret) = match command {
        SecretCommand::New { file } => (file, Secret::generate().map_err(Failure::of)?),
        SecretCommand::Derive { file, role, from } => {
            (file, Secret::from_file(from).and_then(|from| from.derive(role)).map_err(Failure::of)?)
        }
    };
    let name = file.display();
    write(&file, &secret).map_err(|error| {
        Failure::Failed(if error.kind() == io::ErrorKind::AlreadyExists {
            format!("{name} exists, and a secret is never overwritten: choose another name")
        } else {
            format!("cannot write {name}: {error}")
        })
    })?;
    print(format_args!("Wrote {name}. Copy it to each {} over a secure connection.", secret.role().name()))
}

fn write(path: &Path, secret: &Secret) -> io::Result<()> {
    // On Unix, this creates the file with mode 600.
    let file = LocalFileSystem.open(path, OpenMode::CreateNew)?;
    let written = file.write_all_at(secret.expose().as_bytes(), 0).and_then(|()| file.sync_all());
    // An incomplete file would be in the way of the next attempt.
    written.inspect_err(|_| drop(fs::remove_file(path)))
}
