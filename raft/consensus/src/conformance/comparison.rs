//! Compares the answers of a storage with the expected ones.

use std::{any::Any, fmt, io};

use crate::{Entries, LogIndex, Snapshot, Storage, StorageError};

use super::subject::entry;

/// The result of a check: whether a rule is fulfilled.
pub(super) type Finding<T = ()> = Result<T, Difference>;

/// Describes an answer that was not the expected one.
#[derive(Debug)]
pub(super) struct Difference(String);

impl Difference {
    pub(super) fn panicked(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        Self(format!("it panicked: {}", text.unwrap_or("without a word")))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for Difference {
    fn from(error: io::Error) -> Self {
        Self(format!("a snapshot cannot be read: {error}"))
    }
}

impl From<StorageError> for Difference {
    fn from(error: StorageError) -> Self {
        Self(format!("an error where none should be: {error}"))
    }
}

/// Checks that `what` has the expected value.
pub(super) fn same<T: PartialEq + fmt::Debug>(what: &str, found: &T, expected: &T) -> Finding {
    if found == expected {
        return Ok(());
    }
    Err(Difference(format!("{what} is {found:?}, not {expected:?}")))
}

/// Checks that a snapshot is the one that was written, no matter where its contents are stored.
pub(super) fn same_snapshot(what: &str, found: Option<&Snapshot>, expected: &Snapshot) -> Finding {
    let Some(found) = found else { return Err(Difference(format!("{what} is not there"))) };
    same(&format!("the last entry of {what}"), &found.last, &expected.last)?;
    same(&format!("the membership of {what}"), &found.membership, &expected.membership)?;
    let bytes = found.data.to_bytes()?;
    let written = expected.data.to_bytes()?;
    same(&format!("the size of {what}"), &found.data.size(), &(written.len() as u64))?;
    holds(bytes == written, || format!("the contents of {what} are not what was written"))
}

/// Checks that the snapshot `made` is in effect with its membership.
pub(super) fn has_snapshot(reader: &impl Storage, when: &str, made: &Snapshot) -> Finding {
    let state = reader.initial_state()?;
    same(&format!("`snapshot_index` {when}"), &state.snapshot_index, &made.last.index)?;
    same(&format!("the members {when}"), &state.membership, &made.membership)?;
    same_snapshot(&format!("the snapshot {when}"), reader.snapshot()?.as_ref(), made)
}

/// Checks a condition. `otherwise` describes what was seen if it is false.
pub(super) fn holds(condition: bool, otherwise: impl FnOnce() -> String) -> Finding {
    if condition { Ok(()) } else { Err(Difference(otherwise())) }
}

/// Checks that the answer is [`StorageError::Compacted`].
pub(super) fn compacted<T: fmt::Debug>(what: &str, answer: Result<T, StorageError>) -> Finding {
    match answer {
        Err(StorageError::Compacted(_)) => Ok(()),
        other => Err(Difference(format!("{what} is {other:?}, not `Compacted`"))),
    }
}

/// Checks that the answer is [`StorageError::Unavailable`].
pub(super) fn unavailable<T: fmt::Debug>(what: &str, answer: Result<T, StorageError>) -> Finding {
    match answer {
        Err(StorageError::Unavailable(_)) => Ok(()),
        other => Err(Difference(format!("{what} is {other:?}, not `Unavailable`"))),
    }
}

/// Checks that a call was refused, with an error that does not make the node try again or ignore it.
pub(super) fn rejected(what: &str, answer: &Result<(), StorageError>) -> Finding {
    let is_rejected = !matches!(answer, Ok(()) | Err(StorageError::Full(_) | StorageError::Compacted(_)));
    holds(is_rejected, || format!("the answer to {what} is {answer:?}"))
}

/// Returns the ids of the entries, for example `1@1 2@1`, after checking their contents.
pub(super) fn ids(entries: &Entries) -> Finding<String> {
    for found in entries {
        same("an entry", found, &entry(found.id))?;
    }
    Ok(entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>().join(" "))
}

/// Returns the ids of the log's entries from `first` on.
pub(super) fn log_from(storage: &impl Storage, first: u64) -> Finding<String> {
    let last = storage.last_index()?;
    if last < LogIndex(first) {
        return Ok(String::new());
    }
    ids(&storage.entries(LogIndex(first), last, usize::MAX)?)
}

/// Returns the ids of all entries in the log, for example `1@1 2@1`. Reads them one by one, and checks that
/// ids and terms agree.
pub(super) fn log(storage: &impl Storage) -> Finding<String> {
    let first = storage.first_index()?;
    let last = storage.last_index()?;
    same("the index before the first, or the last", &(last.next() >= first), &true)?;
    for index in (first.0..=last.0).map(LogIndex) {
        let entries = storage.entries(index, index, usize::MAX)?;
        let found: Vec<_> = entries.iter().map(|entry| entry.id.index).collect();
        same("what `entries` gives for one index", &found, &vec![index])?;
        same("the term of an entry", &storage.term(index)?, &entries[0].id.term)?;
    }
    log_from(storage, first.0)
}
