//! `quorate backup` and `quorate restore`.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
};

use quorate::{
    internals::env::fs::follow_links,
    recovery::{Backup, RecoveryError},
};

use crate::{
    failure::Failure,
    options::Options,
    recover::next_steps,
    table::bytes,
    terminal::{print, print_json, progress_bar, wait},
};

const PROGRESS: &str = "{spinner} {binary_bytes} copied ({elapsed})";

/// Returns whether `file` refers to stdin or stdout.
fn is_stdio(file: &Path) -> bool {
    matches!(file.to_str(), Some("-" | "/dev/stdin" | "/dev/stdout"))
}

pub(crate) fn may_be_backup(path: &Path) -> bool {
    is_stdio(path) || (path.exists() && !path.is_dir())
}

fn open(file: &Path) -> Result<Backup, RecoveryError> {
    if is_stdio(file) { Ok(Backup::from_reader(io::stdin())) } else { Backup::open(file) }
}

pub(crate) fn back_up(options: &Options, file: &Path) -> Result<(), Failure> {
    if is_stdio(file) && io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "cannot write a binary backup to a terminal; redirect the output to a file".to_owned(),
        ));
    }
    let admin = options.admin()?;
    match wait(options, if is_stdio(file) { admin.backup_to(io::stdout()) } else { admin.backup(file) }) {
        // Unlike other operations, a backup is aborted when this process exits.
        Err(Failure::InProgress(blocker)) => {
            // If this backup has not started yet, the `.unfinished` file may belong to another backup.
            if blocker.starts_with("the backup") && !is_stdio(file) {
                let mut unfinished = follow_links(file).last().unwrap_or_default().into_os_string();
                unfinished.push(".unfinished");
                let _removed = std::fs::remove_file(unfinished);
            }
            return Err(Failure::Failed(format!("aborted because --timeout expired ({blocker})")));
        }
        end => end?,
    }
    // Print a summary only for a regular file. A pipe may be stdout, where nothing may follow the backup.
    let written = file.metadata().ok().filter(|it| it.is_file() && !is_stdio(file));
    written.map_or(Ok(()), |it| print(format_args!("wrote {} ({})", file.display(), bytes(it.len()))))
}

pub(crate) fn restore(file: &Path, into: &Path, accept_loss: bool) -> Result<(), Failure> {
    let backup = open(file).map_err(Failure::of)?;
    let bar = progress_bar(PROGRESS);
    let backup = if accept_loss { backup.accept_loss() } else { backup };
    match backup.restore(into, move |bytes| bar.set_position(bytes)) {
        Ok(manifest) => print(format_args!("{manifest}\n{}", next_steps(into))),
        Err(error @ RecoveryError::LossNotAccepted(_)) => {
            print(format_args!("{error}\nTo create a new cluster without these groups, add --accept-loss"))?;
            Err(Failure::Unhealthy)
        }
        Err(error) => Err(Failure::of(error)),
    }
}

/// Reads and verifies an entire backup, and prints its manifest.
pub(crate) fn inspect(file: &Path, json: bool) -> Result<(), Failure> {
    match open(file).and_then(Backup::verify) {
        Ok(manifest) => {
            if json { print_json(&manifest) } else { print(&manifest) }?;
            manifest.missing().next().map_or(Ok(()), |_| Err(Failure::Unhealthy))
        }
        Err(error @ RecoveryError::BackupCorrupt(..)) => {
            if json { print_json(&serde_json::json!({ "error": error.to_string() })) } else { print(error) }?;
            Err(Failure::Unhealthy)
        }
        Err(error) => Err(Failure::of(error)),
    }
}
