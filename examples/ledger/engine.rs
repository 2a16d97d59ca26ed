//! A plain key-value engine, which has only atomic write batches and snapshots, like RocksDB or fjall. This one is
//! a table in [redb](https://docs.rs/redb). To use another engine, replace this file.

use std::{collections::BTreeMap, path::Path};

use quorate::state::DatabaseError;
use redb::{Database, Durability, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("ledger");

/// By default, redb caches up to 1 GiB for each database, and each replica has one.
const CACHE_BYTES: usize = 64 << 20;

/// The new value of each key, or `None` to delete it.
pub(crate) type Batch = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

pub(crate) struct Engine(Database);

/// The contents as of one batch.
pub(crate) struct Snapshot(ReadOnlyTable<&'static [u8], &'static [u8]>);

impl Engine {
    pub(crate) fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let engine =
            Self(Database::builder().set_cache_size(CACHE_BYTES).create(directory.join("ledger.redb"))?);
        // Create the table, so that snapshots find it.
        engine.write(Batch::new())?;
        Ok(engine)
    }

    /// Writes a batch atomically, without an fsync.
    pub(crate) fn write(&self, batch: Batch) -> Result<(), DatabaseError> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(Durability::None)?;
        let mut table = transaction.open_table(TABLE)?;
        for (key, value) in batch {
            match value {
                Some(value) => table.insert(&*key, &*value)?,
                None => table.remove(&*key)?,
            };
        }
        drop(table);
        Ok(transaction.commit()?)
    }

    /// Makes all batches durable.
    pub(crate) fn sync(&self) -> Result<(), DatabaseError> {
        let mut transaction = self.0.begin_write()?;
        // Without quick repair, redb scans the whole file after a crash.
        transaction.set_quick_repair(true);
        Ok(transaction.commit()?)
    }

    pub(crate) fn snapshot(&self) -> Result<Snapshot, DatabaseError> {
        Ok(Snapshot(self.0.begin_read()?.open_table(TABLE)?))
    }
}

impl Snapshot {
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.0.get(key)?.map(|value| value.value().to_vec()))
    }

    /// Visits all keys and values, in the order of the keys.
    pub(crate) fn scan(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), DatabaseError>,
    ) -> Result<(), DatabaseError> {
        for row in self.0.iter()? {
            let (key, value) = row?;
            visit(key.value(), value.value())?;
        }
        Ok(())
    }
}
