//! The log of a node in your own database, here [redb](https://docs.rs/redb).
//!
//! The difficult part: if a node loses a vote or an acknowledged entry in a crash, the cluster can lose acknowledged
//! data. So changes that belong together are in one transaction, and [`sync`](StorageWriter::sync) only returns when
//! they are on disk. `tests.rs` checks the storage with the conformance suite.

use std::{error::Error, io, path::Path, sync::Arc};

use quorate::{
    Entries, Entry, EntryId, HardState, InitialState, LogIndex, Membership, Ready, Snapshot, Storage,
    StorageError, StorageWriter, Term, storage::Storable,
};
use redb::{
    AccessGuard, Database, ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    WriteTransaction,
};

/// The entries by their indexes. The first row represents all entries that were compacted, and only its id is used.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// All other data, by these names.
const REST: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("rest");
const HARD_STATE: &str = "hard state";
const MEMBERSHIP: &str = "membership";
/// The id of the last entry in the snapshot, and the state at that entry.
const SNAPSHOT: &str = "snapshot";
const STATE: &str = "state";

type Attempt<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Writes the log of one node.
pub(crate) struct RedbLog {
    /// The changes since the last sync. This field is declared before the database so that it is dropped first, because
    /// dropping a database waits for its transactions.
    staged: Option<WriteTransaction>,
    database: Arc<Database>,
}

impl RedbLog {
    /// Opens the log at `path`, or creates one for a new cluster with these members.
    pub(crate) fn open(path: &Path, initial_members: &Membership) -> Result<Self, StorageError> {
        let database = Arc::new(Database::create(path).map_err(io::Error::other)?);
        let mut log = Self { staged: None, database };
        log.change(|transaction| {
            let mut log = transaction.open_table(LOG)?;
            if log.first()?.is_none() {
                log.insert(0, &*Entry::noop(EntryId::ZERO).to_bytes())?;
                put(transaction, HARD_STATE, &HardState::default())?;
                put(transaction, MEMBERSHIP, initial_members)?;
            }
            Ok(())
        })?;
        log.sync().map(|()| log)
    }

    /// Makes a change in the transaction that the next sync commits.
    fn change(&mut self, change: impl FnOnce(&WriteTransaction) -> Attempt) -> Result<(), StorageError> {
        let transaction = match self.staged.take() {
            Some(transaction) => transaction,
            None => self.database.begin_write().map_err(io::Error::other)?,
        };
        // If this fails, the transaction is dropped with all changes since the last sync, and the node stops.
        change(&transaction)?;
        self.staged = Some(transaction);
        Ok(())
    }
}

impl StorageWriter for RedbLog {
    type Reader = RedbReader;

    fn reader(&self) -> RedbReader {
        RedbReader(Arc::clone(&self.database))
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.change(|transaction| {
            let mut log = transaction.open_table(LOG)?;
            if let Some(snapshot) = &ready.snapshot {
                log.retain(|_, _| false)?;
                log.insert(snapshot.last.index.0, &*Entry::noop(snapshot.last).to_bytes())?;
                put_snapshot(transaction, snapshot)?;
            }
            for run in &ready.entries {
                // They replace all entries of the log from the first new one on.
                let first = run.first().map_or(u64::MAX, |entry| entry.id.index.0);
                log.retain_in(first.., |_, _| false)?;
                for entry in run {
                    log.insert(entry.id.index.0, &*entry.to_bytes())?;
                }
            }
            ready.hard_state.map_or(Ok(()), |hard_state| put(transaction, HARD_STATE, &hard_state))
        })
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(self.staged.take().map_or(Ok(()), WriteTransaction::commit).map_err(io::Error::other)?)
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.change(|transaction| {
            put_snapshot(transaction, &snapshot)?;
            let mut log = transaction.open_table(LOG)?;
            let last = snapshot.last.index.0.saturating_sub(keep);
            // If there is no such row, the log already begins after it.
            let is_there = log.get(last)?.is_some();
            Ok(log.retain_in(..last, |_, _| !is_there)?)
        })?;
        self.sync()
    }
}

/// Reads the log as it was last synced.
pub(crate) struct RedbReader(Arc<Database>);

impl RedbReader {
    /// Reads in one transaction, so that the result is consistent.
    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Attempt<T>) -> Result<T, StorageError> {
        Ok(read(&self.0.begin_read().map_err(io::Error::other)?)?)
    }
}

impl Storage for RedbReader {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.read(|transaction| {
            let (hard_state, membership) = (get(transaction, HARD_STATE)?, get(transaction, MEMBERSHIP)?);
            Ok(InitialState { hard_state, membership })
        })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        self.read(|transaction| {
            let (log, mut entries, mut bytes) = (transaction.open_table(LOG)?, Vec::new(), 0);
            if first <= index_of(log.first()?)? {
                return Err(StorageError::Compacted(first).into());
            }
            for row in log.range(first.0..=last.0)? {
                let entry: Entry = read(row?.1.value())?;
                bytes += entry.size();
                if bytes > max_bytes && !entries.is_empty() {
                    break;
                }
                entries.push(entry);
            }
            entries.first().ok_or(StorageError::Unavailable(first))?;
            Ok(entries.try_into()?)
        })
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.read(|transaction| {
            let log = transaction.open_table(LOG)?;
            match log.get(index.0)? {
                Some(entry) => Ok(read::<Entry>(entry.value())?.id.term),
                None if index < index_of(log.first()?)? => Err(StorageError::Compacted(index).into()),
                None => Err(StorageError::Unavailable(index).into()),
            }
        })
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.read(|transaction| Ok(index_of(transaction.open_table(LOG)?.first()?)?.next()))
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.read(|transaction| index_of(transaction.open_table(LOG)?.last()?))
    }

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        self.read(|transaction| {
            let rest = transaction.open_table(REST)?;
            let state = rest.get(STATE)?.ok_or(StorageError::SnapshotTemporarilyUnavailable)?;
            let (last, membership) = (get(transaction, SNAPSHOT)?, get(transaction, MEMBERSHIP)?);
            Ok(Snapshot { last, membership, data: state.value().to_vec().into() })
        })
    }
}

fn index_of(row: Option<(AccessGuard<'_, u64>, AccessGuard<'_, &[u8]>)>) -> Attempt<LogIndex> {
    Ok(LogIndex(row.ok_or("the log has no rows")?.0.value()))
}

fn get<T: Storable>(transaction: &ReadTransaction, name: &str) -> Attempt<T> {
    read(transaction.open_table(REST)?.get(name)?.ok_or("the database is not a log")?.value())
}

fn read<T: Storable>(bytes: &[u8]) -> Attempt<T> {
    T::from_bytes(bytes).ok_or_else(|| "the database holds something else".into())
}

fn put(transaction: &WriteTransaction, name: &str, value: &impl Storable) -> Attempt {
    transaction.open_table(REST)?.insert(name, &*value.to_bytes())?;
    Ok(())
}

/// After a restart, the state machine and the membership are restored from this snapshot.
fn put_snapshot(transaction: &WriteTransaction, snapshot: &Snapshot) -> Attempt {
    put(transaction, SNAPSHOT, &snapshot.last)?;
    put(transaction, MEMBERSHIP, &snapshot.membership)?;
    transaction.open_table(REST)?.insert(STATE, &*snapshot.data.to_bytes()?)?;
    Ok(())
}
