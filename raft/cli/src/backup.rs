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

/// Returns whether this stands for the standard input or output.
fn is_standard(file: &Path) -> bool {
    matches!(file.to_str(), Some("-" | "/dev/stdin" | "/dev/stdout"))
}

pub(crate) fn may_be_backup(path: &Path) -> bool {
    is_standard(path) || (path.exists() && !path.is_dir())
}

fn open(file: &Path) -> Result<Backup, RecoveryError> {
    if is_standard(file) { Ok(Backup::from_reader(io::stdin())) } else { Backup::open(file) }
}

pub(crate) fn back_up(options: &Options, file: &Path) -> Result<(), Failure> {
    if is_standard(file) && io::stdout().is_terminal() {
        return Err(Failure::Usage("a backup is no text: redirect the output, or name a file".to_owned()));
    }
    let admin = options.admin()?;
    match wait(options, if is_standard(file) { admin.backup_to(io::stdout()) } else { admin.backup(file) }) {
        // Unlike other operations, this one ends with the command.
        Err(Failure::InProgress(blocker)) => {
            // Before this backup has begun, the file may belong to another one.
            if blocker.starts_with("the backup") && !is_standard(file) {
                let mut unfinished = follow_links(file).last().unwrap_or_default().into_os_string();
                unfinished.push(".unfinished");
                let _removed = std::fs::remove_file(unfinished);
            }
            return Err(Failure::Failed(format!("the backup was given up at the --timeout ({blocker})")));
        }
        end => end?,
    }
    // A pipe may be the standard output, and nothing must follow the backup there.
    let written = file.metadata().ok().filter(|it| it.is_file() && !is_standard(file));
    written.map_or(Ok(()), |it| print(format_args!("wrote {} with {}", file.display(), bytes(it.len()))))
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

/// Shows the contents of a backup. All of it is read and checked.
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
