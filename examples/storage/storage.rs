//! Custom log storage backed by a database, in this case [redb](https://docs.rs/redb).
//!
//! The hard part is durability: if a node loses a vote or an acknowledged entry in a crash, the cluster can
//! lose acknowledged data. Related changes therefore share one transaction, and [`sync`](StorageWriter::sync)
//! returns only once they are durable. `tests.rs` runs the conformance suite against this storage.

use std::{error::Error, io, path::Path, sync::Arc};

use quorate_node::consensus::{
    Bytes, Entries, Entry, EntryId, HardState, LogIndex, Membership, RaftState, Ready, Snapshot, Storage,
    StorageError, StorageWriter, Term, wire,
};
use redb::{
    AccessGuard, Database, ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    WriteTransaction,
};

/// Log entries, keyed by index. The first row is a sentinel for the compacted prefix, and only its entry ID
/// is used.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// All other data, stored under the keys below.
const REST: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("rest");
const HARD_STATE: &str = "hard state";
/// The snapshot's membership and last index have their own rows, so they can be read without loading the
/// snapshot.
const MEMBERSHIP: &str = "membership";
const SNAPSHOT_INDEX: &str = "snapshot index";
const SNAPSHOT: &str = "snapshot";

/// redb's default is 1 GiB, but a node keeps its recent entries in memory itself.
const CACHE_BYTES: usize = 16 << 20;

type Attempt<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The write half of a node's log storage.
pub(crate) struct RedbLog {
    /// Changes since the last `sync`. Declared before `database` so that it is dropped first: dropping a
    /// database blocks until its transactions finish.
    staged: Option<WriteTransaction>,
    database: Arc<Database>,
}

impl RedbLog {
    /// Opens the log at `path`, or creates one for a new cluster with these members.
    pub(crate) fn open(path: &Path, initial_members: &Membership) -> Result<Self, StorageError> {
        let database = Database::builder().set_cache_size(CACHE_BYTES).create(path);
        let database = Arc::new(database.map_err(io::Error::other)?);
        let mut log = Self { staged: None, database };
        log.change(|transaction| {
            let mut log = transaction.open_table(LOG)?;
            if log.first()?.is_none() {
                log.insert(0, &*wire::encode_entry(&Entry::noop(EntryId::ZERO)))?;
                put(transaction, HARD_STATE, &wire::encode_hard_state(&HardState::default()))?;
                put(transaction, SNAPSHOT_INDEX, &0_u64.to_le_bytes())?;
                put(transaction, MEMBERSHIP, &wire::encode_membership(initial_members))?;
            }
            Ok(())
        })?;
        log.sync().map(|()| log)
    }

    /// Runs `change` in the staged transaction, which the next `sync` commits.
    fn change(&mut self, change: impl FnOnce(&WriteTransaction) -> Attempt) -> Result<(), StorageError> {
        let transaction = match self.staged.take() {
            Some(transaction) => transaction,
            None => self.database.begin_write().map_err(io::Error::other)?,
        };
        // On failure, the transaction is dropped along with all staged changes, and the node stops.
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
                log.insert(snapshot.last.index.0, &*wire::encode_entry(&Entry::noop(snapshot.last)))?;
                put_snapshot(transaction, snapshot)?;
            }
            for run in &ready.entries {
                let Some(first) = run.first_id() else { continue };
                log.get(first.index.previous().0)?.ok_or("the entries would leave a gap in the log")?;
                // Truncate the conflicting suffix, starting at the first new entry.
                log.retain_in(first.index.0.., |_, _| false)?;
                for entry in run {
                    log.insert(entry.id.index.0, &*wire::encode_entry(entry))?;
                }
            }
            let hard_state = ready.hard_state.as_ref().map(wire::encode_hard_state);
            hard_state.map_or(Ok(()), |bytes| put(transaction, HARD_STATE, &bytes))
        })
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(self.staged.take().map_or(Ok(()), WriteTransaction::commit).map_err(io::Error::other)?)
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        // Sync first, so that the reader sees any staged snapshot from the leader. Validate outside `change`,
        // whose errors discard staged changes, because the node keeps running after `Compacted`.
        self.sync()?;
        let reader = self.reader();
        let EntryId { term, index } = snapshot.last;
        if index <= reader.initial_state()?.snapshot_index {
            return Err(StorageError::Compacted(index));
        }
        if reader.term(index)? != term {
            return Err(StorageError::Other("the snapshot does not belong to this log".into()));
        }
        self.change(|transaction| {
            put_snapshot(transaction, &snapshot)?;
            let mut log = transaction.open_table(LOG)?;
            let last = index.0.saturating_sub(keep);
            // If the row is missing, the log is already compacted past it.
            let is_there = log.get(last)?.is_some();
            Ok(log.retain_in(..last, |_, _| !is_there)?)
        })?;
        self.sync()
    }
}

/// The read half of the log storage. Sees the log as of the last `sync`.
pub(crate) struct RedbReader(Arc<Database>);

impl RedbReader {
    /// Reads in one transaction, so that the result is consistent.
    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Attempt<T>) -> Result<T, StorageError> {
        Ok(read(&self.0.begin_read().map_err(io::Error::other)?)?)
    }
}

impl Storage for RedbReader {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        self.read(|transaction| {
            let required =
                |name| -> Attempt<Bytes> { Ok(get(transaction, name)?.ok_or("log metadata is missing")?) };
            let hard_state = wire::decode_hard_state(required(HARD_STATE)?)?;
            let membership = wire::decode_membership(required(MEMBERSHIP)?)?;
            let snapshot_index = LogIndex(u64::from_le_bytes(required(SNAPSHOT_INDEX)?[..].try_into()?));
            Ok(RaftState { hard_state, snapshot_index, membership })
        })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        self.read(|transaction| {
            let log = transaction.open_table(LOG)?;
            let mut entries = Vec::new();
            let mut bytes = 0;
            if first <= index_of(log.first()?)? {
                return Err(StorageError::Compacted(first).into());
            }
            for row in log.range(first.0..=last.0)? {
                let entry = entry_of(row?.1.value())?;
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
                Some(entry) => Ok(entry_of(entry.value())?.id.term),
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

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        self.read(|transaction| Ok(get(transaction, SNAPSHOT)?.map(wire::decode_snapshot).transpose()?))
    }
}

fn index_of(row: Option<(AccessGuard<'_, u64>, AccessGuard<'_, &[u8]>)>) -> Attempt<LogIndex> {
    Ok(LogIndex(row.ok_or("the log has no rows")?.0.value()))
}

fn entry_of(row: &[u8]) -> Attempt<Entry> {
    Ok(wire::decode_entry(Bytes::copy_from_slice(row))?)
}

fn get(transaction: &ReadTransaction, name: &str) -> Attempt<Option<Bytes>> {
    Ok(transaction.open_table(REST)?.get(name)?.map(|row| Bytes::copy_from_slice(row.value())))
}

fn put(transaction: &WriteTransaction, name: &str, bytes: &[u8]) -> Attempt {
    transaction.open_table(REST)?.insert(name, bytes)?;
    Ok(())
}

/// Stores the snapshot from which the state machine and membership are restored on restart.
fn put_snapshot(transaction: &WriteTransaction, snapshot: &Snapshot) -> Attempt {
    put(transaction, SNAPSHOT, &wire::encode_snapshot(snapshot)?)?;
    put(transaction, SNAPSHOT_INDEX, &snapshot.last.index.0.to_le_bytes())?;
    put(transaction, MEMBERSHIP, &wire::encode_membership(&snapshot.membership))
}
