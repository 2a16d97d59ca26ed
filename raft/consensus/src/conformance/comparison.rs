//! Compares storage results with expected values.

use std::{any::Any, fmt, io, path::Path};

use crate::{Entries, LogIndex, Snapshot, Storage, StorageError};

use super::subject::entry;

/// The result of checking a rule.
pub(super) type Finding<T = ()> = Result<T, Difference>;

/// Describes an unexpected result.
#[derive(Debug)]
pub(super) struct Difference(String);

impl Difference {
    pub(super) fn not_checked(directory: &Path, error: &io::Error) -> Self {
        Self(format!("not checked: cannot create or copy {}: {error}", directory.display()))
    }

    pub(super) fn panicked(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        Self(format!("storage panicked: {}", text.unwrap_or("no message")))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for Difference {
    fn from(error: io::Error) -> Self {
        Self(format!("cannot read snapshot: {error}"))
    }
}

impl From<StorageError> for Difference {
    fn from(error: StorageError) -> Self {
        Self(format!("unexpected error: {error}"))
    }
}

/// Checks that `what` has the expected value.
pub(super) fn same<T: PartialEq + fmt::Debug>(what: &str, found: &T, expected: &T) -> Finding {
    if found == expected {
        return Ok(());
    }
    Err(Difference(format!("{what} is {found:?}, expected {expected:?}")))
}

/// Checks that a snapshot is the one that was written, no matter where its contents are stored.
pub(super) fn same_snapshot(what: &str, found: Option<&Snapshot>, expected: &Snapshot) -> Finding {
    let Some(found) = found else { return Err(Difference(format!("{what} is missing"))) };
    same(&format!("the last entry of {what}"), &found.last, &expected.last)?;
    same(&format!("the membership of {what}"), &found.membership, &expected.membership)?;
    let bytes = found.data.to_bytes()?;
    let written = expected.data.to_bytes()?;
    same(&format!("the size of {what}"), &found.data.size(), &(written.len() as u64))?;
    holds(bytes == written, || format!("the contents of {what} differ from what was written"))
}

/// Checks that `made` is the current snapshot and that its membership is in effect.
pub(super) fn has_snapshot(reader: &impl Storage, when: &str, made: &Snapshot) -> Finding {
    let state = reader.initial_state()?;
    same(&format!("`snapshot_index` {when}"), &state.snapshot_index, &made.last.index)?;
    same(&format!("the membership {when}"), &state.membership, &made.membership)?;
    same_snapshot(&format!("the snapshot {when}"), reader.snapshot()?.as_ref(), made)
}

/// Checks a condition. `otherwise` builds the failure message.
pub(super) fn holds(condition: bool, otherwise: impl FnOnce() -> String) -> Finding {
    if condition { Ok(()) } else { Err(Difference(otherwise())) }
}

/// Checks that the result is [`StorageError::Compacted`].
pub(super) fn compacted<T: fmt::Debug>(what: &str, answer: Result<T, StorageError>) -> Finding {
    match answer {
        Err(StorageError::Compacted(_)) => Ok(()),
        other => Err(Difference(format!("{what} is {other:?}, expected `Compacted`"))),
    }
}

/// Checks that the result is [`StorageError::Unavailable`].
pub(super) fn unavailable<T: fmt::Debug>(what: &str, answer: Result<T, StorageError>) -> Finding {
    match answer {
        Err(StorageError::Unavailable(_)) => Ok(()),
        other => Err(Difference(format!("{what} is {other:?}, expected `Unavailable`"))),
    }
}

/// Checks that a call failed with an error that the node neither retries nor ignores.
pub(super) fn rejected(what: &str, answer: &Result<(), StorageError>) -> Finding {
    let is_rejected = !matches!(answer, Ok(()) | Err(StorageError::Full(_) | StorageError::Compacted(_)));
    holds(is_rejected, || format!("the result for {what} is {answer:?}, expected a rejection"))
}

/// Checks the entries' contents and returns their IDs, for example `1@1 2@1`.
pub(super) fn ids(entries: &Entries) -> Finding<String> {
    for found in entries {
        same("an entry", found, &entry(found.id))?;
    }
    Ok(entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>().join(" "))
}

/// Returns the IDs of the log entries starting at `first`.
pub(super) fn log_from(storage: &impl Storage, first: u64) -> Finding<String> {
    let last = storage.last_index()?;
    if last < LogIndex(first) {
        return Ok(String::new());
    }
    ids(&storage.entries(LogIndex(first), last, usize::MAX)?)
}

/// Returns the IDs of all log entries, for example `1@1 2@1`. Also reads each entry individually to check its
/// index and term.
pub(super) fn log(storage: &impl Storage) -> Finding<String> {
    let first = storage.first_index()?;
    let last = storage.last_index()?;
    same("`last_index + 1 >= first_index`", &(last.next() >= first), &true)?;
    for index in (first.0..=last.0).map(LogIndex) {
        let entries = storage.entries(index, index, usize::MAX)?;
        let found: Vec<_> = entries.iter().map(|entry| entry.id.index).collect();
        same("the result of `entries` for a single index", &found, &vec![index])?;
        same("the term of an entry", &storage.term(index)?, &entries[0].id.term)?;
    }
    log_from(storage, first.0)
}
