//! `quorate secret`: generates a cluster secret and derives less privileged secrets from it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::{
    Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use quorate::internals::env::sync_directories_above;
use quorate::log::{FileSystem, LocalFileSystem, OpenMode};
use quorate::tcp::{Role, Secret};

use crate::{failure::Failure, terminal::print};

#[derive(Subcommand, Debug)]
pub(crate) enum SecretCommand {
    /// Create a new secret for the servers of a cluster
    New {
        /// Output file. On Unix, only its owner can read it
        file: PathBuf,
    },
    /// Derive a role's secret from a more privileged one. The result is deterministic
    Derive {
        /// Output file. On Unix, only its owner can read it
        file: PathBuf,
        /// A client can access the state machines of all groups. An admin can also use this CLI
        #[arg(long, value_parser = role())]
        role: Role,
        /// File containing the cluster secret or the admin secret
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
    },
}

fn role() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(Role::ALL.map(Role::name))
        .try_map(|name| Role::ALL.into_iter().find(|role| role.name() == name).ok_or("unknown role"))
}

pub(crate) fn run(command: SecretCommand) -> Result<(), Failure> {
    let (file, secret) = match command {
        SecretCommand::New { file } => (file, Secret::generate().map_err(Failure::of)?),
        SecretCommand::Derive { file, role, from } => {
            (file, Secret::from_file(from).and_then(|from| from.derive(role)).map_err(Failure::of)?)
        }
    };
    let name = file.display();
    write(&LocalFileSystem, &file, &secret).map_err(|error| {
        Failure::Failed(if error.kind() == io::ErrorKind::AlreadyExists {
            format!("{name} already exists and secrets are never overwritten; choose another file name")
        } else {
            format!("cannot write {name}: {error}")
        })
    })?;
    print(format_args!("Wrote {name}. Copy it to each {} over a secure connection.", secret.role().name()))
}

fn write(files: &dyn FileSystem, path: &Path, secret: &Secret) -> io::Result<()> {
    // On Unix, this creates the file with mode 600.
    let file = files.open(path, OpenMode::CreateNew)?;
    let written = file.write_all_at(secret.expose().as_bytes(), 0).and_then(|()| file.sync_all());
    let written = written.and_then(|()| sync_directories_above(files, path).map_err(|(_, error)| error));
    // Remove a partial file, which would make a retry fail.
    written.inspect_err(|_| drop(fs::remove_file(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_secret_is_durable_with_its_directory_entry() {
        let directory = tempfile::tempdir().unwrap();
        let files = observed_files::Observed::default();
        write(&files, &directory.path().join("secret"), &Secret::from_bytes("0123456789abcdef").unwrap())
            .unwrap();
        let calls = files.take_calls();
        assert!(calls.iter().any(|call| call.starts_with("sync directory")), "{calls:?}");
    }
}
