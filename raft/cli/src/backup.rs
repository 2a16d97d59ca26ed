//! `quorate backup` and `quorate restore`.

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use quorate::{
    backup::{self, BackupError, Progress},
    client::Admin,
};

use crate::{
    failure::Failure,
    recover::next_steps,
    terminal::{
        output,
        progress::{self, Spinner},
        table::bytes,
    },
};

pub(crate) fn back_up(admin: &Admin, file: &Path, waiting: &Spinner) -> Result<(), Failure> {
    let so_far = Arc::new(Mutex::new(Progress::default()));
    let read = || *so_far.lock().unwrap_or_else(PoisonError::into_inner);
    let noted = Arc::clone(&so_far);
    let note = move |progress| *noted.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    let what = format!("writing {}", file.display());
    waiting.for_end_of(admin.backup(file, note), &what, || {
        let Progress { bytes: done, groups, groups_total, .. } = read();
        Some(format!("{}, group {groups} of {groups_total}", bytes(done)))
    })?;
    output::line(format_args!("wrote {} with {} of data", file.display(), bytes(read().bytes)))
}

pub(crate) fn restore(file: &Path, into: &Path) -> Result<(), Failure> {
    let backup = backup::open(file).map_err(Failure::of)?;
    output::line(&backup)?;
    let bar = progress::bar("{bar:40} {binary_bytes} of {binary_total_bytes} ({eta} left)");
    bar.set_length(backup.summary().groups.iter().map(|group| group.bytes).sum());
    let shown = bar.clone();
    let made = backup.restore(into, move |progress| shown.set_position(progress.bytes));
    bar.finish_and_clear();
    made.map_err(Failure::of)?;
    output::line(next_steps(into))
}

/// Shows the contents of a backup. All of it is read and checked.
pub(crate) fn inspect(file: &Path, json: bool) -> Result<(), Failure> {
    match backup::open(file) {
        Ok(backup) => {
            if json { output::json(backup.summary()) } else { output::line(&backup) }?;
            if backup.summary().missing.is_empty() { Ok(()) } else { Err(Failure::Wrong) }
        }
        Err(error @ BackupError::Damaged { .. }) => {
            output::line(error)?;
            Err(Failure::Wrong)
        }
        Err(error) => Err(Failure::of(error)),
    }
}
