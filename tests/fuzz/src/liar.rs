//! A disk that fails or returns wrong results.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate::consensus::{
    Entries, EntryId, LogIndex, MemStorage, Membership, RaftState, Snapshot, Storage, StorageError, Term,
};

use super::choices::Choices;
use harness::run_after;

/// What the disk does with one request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lie {
    /// It returns the right result.
    None,
    Fail,
    /// It reports that the requested entry is compacted.
    Compacted,
    /// It reports that the requested entry does not exist yet.
    Unavailable,
    /// It returns this number, or something that is derived from it.
    Nonsense(u64),
}

/// Returns what to do with each request. The list is repeated.
pub(crate) fn lies(choices: &mut Choices<'_>) -> Vec<Lie> {
    // The first results are right. Otherwise, the node could not be created.
    let honest = 5 + choices.count(15);
    let count = 1 + choices.count(39);
    let lies = (0..count).map(|_| match choices.below(14) {
        0..=7 => Lie::None,
        8 => Lie::Fail,
        9 => Lie::Compacted,
        10 => Lie::Unavailable,
        _ => Lie::Nonsense(choices.number(&[0])),
    });
    let lies: Vec<_> = lies.collect();
    std::iter::repeat_n(Lie::None, honest).chain(lies).collect()
}

pub(crate) struct Liar {
    truth: MemStorage,
    lies: Vec<Lie>,
    asked: AtomicUsize,
}

impl Liar {
    pub(crate) fn new(truth: MemStorage, lies: Vec<Lie>) -> Self {
        Self { truth, lies, asked: AtomicUsize::new(0) }
    }

    fn answer<T>(
        &self,
        index: LogIndex,
        truth: impl FnOnce(&MemStorage) -> Result<T, StorageError>,
        nonsense: impl FnOnce(u64) -> T,
    ) -> Result<T, StorageError> {
        let asked = self.asked.fetch_add(1, Ordering::Relaxed);
        match self.lies[asked % self.lies.len()] {
            Lie::None => truth(&self.truth),
            Lie::Fail => Err(std::io::Error::other("the disk is gone").into()),
            Lie::Compacted => Err(StorageError::Compacted(index)),
            Lie::Unavailable => Err(StorageError::Unavailable(index)),
            Lie::Nonsense(number) => Ok(nonsense(number)),
        }
    }
}

impl Storage for Liar {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        self.answer(LogIndex::ZERO, Storage::initial_state, |_| RaftState::default())
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        // There may be too many entries, too few, none, or wrong ones.
        let nonsense = |number: u64| {
            let terms: Vec<_> = (0..number % 4).map(|_| number % 5).collect();
            run_after(first.0.saturating_sub(number % 3), &terms)
        };
        self.answer(first, |truth| truth.entries(first, last, max_bytes), nonsense)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.answer(index, |truth| truth.term(index), Term)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.answer(LogIndex::ZERO, Storage::first_index, LogIndex)
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.answer(LogIndex::ZERO, Storage::last_index, LogIndex)
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let nonsense = |number| {
            (number != 0).then(|| Snapshot {
                last: EntryId::new(number, number),
                membership: Membership::default(),
                data: Bytes::new().into(),
            })
        };
        self.answer(LogIndex::ZERO, Storage::snapshot, nonsense)
    }
}
