//! A ledger stored in a key-value [engine](crate::engine), so it can be larger than memory.
//!
//! The engine has no transactions. `apply` therefore writes to an **overlay** in memory, and `commit` writes the
//! overlay and Quorate's metadata as one batch.

use std::{
    io::{self, Read},
    mem,
    path::Path,
};

use quorate::state::{self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDiskStateMachine};
use serde::{Deserialize, Serialize};

use crate::engine::{Batch, Engine, Snapshot};

/// The prefix of the keys that hold Quorate's metadata, which is not part of the state.
const METADATA: &str = "metadata/";

/// A restore writes a batch whenever it has this many rows.
const RESTORE_ROWS: usize = 1_000;

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds a posting. The reply is the new balance of its account.
    Post(Posting),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    /// Returns the balance of an account.
    Balance(String),
}

/// A payment to or from an account.
#[derive(Serialize, Deserialize)]
pub(crate) struct Posting {
    pub(crate) account: String,
    /// Negative for a withdrawal.
    pub(crate) amount: i64,
    pub(crate) purpose: String,
}

/// The on-disk state machine.
pub(crate) struct Ledger {
    engine: Engine,
    /// The changes since the last commit.
    overlay: Batch,
}

/// A read-only view of the ledger as of one commit.
pub(crate) struct LedgerView(Snapshot);

impl Ledger {
    /// Opens the ledger in this directory, or creates a new one.
    pub(crate) fn open(directory: &Path) -> Result<Self, DatabaseError> {
        Ok(Self { engine: Engine::open(directory)?, overlay: Batch::new() })
    }

    /// Reads a value. A command must see the uncommitted changes of the earlier commands in its batch.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError> {
        match self.overlay.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.engine.snapshot()?.get(key),
        }
    }

    /// Adds `amount` to a number, and returns the sum.
    fn add(&mut self, key: &str, amount: i64) -> Result<i64, DatabaseError> {
        let sum = number(self.get(key.as_bytes())?)?.saturating_add(amount);
        self.overlay.insert(key.into(), Some(state::encode(&sum)?.into()));
        Ok(sum)
    }
}

impl LedgerView {
    /// Returns the balance of an account.
    pub(crate) fn balance(&self, account: &str) -> Result<i64, DatabaseError> {
        number(self.0.get(format!("balance/{account}").as_bytes())?)
    }

    /// Visits all rows except the metadata.
    fn rows(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), DatabaseError>,
    ) -> Result<(), DatabaseError> {
        self.0
            .scan(|key, value| if key.starts_with(METADATA.as_bytes()) { Ok(()) } else { visit(key, value) })
    }
}

fn number(value: Option<Vec<u8>>) -> Result<i64, DatabaseError> {
    Ok(value.map_or(Ok(0), |value| state::decode(&value))?)
}

impl OnDiskStateMachine for Ledger {
    type Command = Command;
    type Reply = i64;
    type Query = Query;
    type Answer = i64;
    type View = LedgerView;

    // Commands can share a batch, because none is ever rolled back.
    const BATCH_COMMITS: bool = true;

    fn apply(&mut self, Command::Post(posting): Command) -> Result<i64, DatabaseError> {
        let key = format!("posting/{:020}", self.add("postings", 1)?);
        self.overlay.insert(key.into(), Some(state::encode(&posting)?.into()));
        self.add(&format!("balance/{}", posting.account), posting.amount)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<i64>, DatabaseError> {
        self.overlay.insert(format!("{METADATA}{key}").into(), Some(metadata.to_vec()));
        self.engine.write(mem::take(&mut self.overlay))?;
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        self.get(format!("{METADATA}{key}").as_bytes())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.engine.sync()
    }

    fn view(&self) -> Result<LedgerView, DatabaseError> {
        self.engine.snapshot().map(LedgerView)
    }

    fn query(view: &LedgerView, query: Query) -> Result<i64, DatabaseError> {
        match query {
            Query::Balance(account) => view.balance(&account),
        }
    }

    fn digest(view: &LedgerView) -> Result<Option<Digest>, DatabaseError> {
        let mut digest = Digest::default();
        view.rows(|key, value| {
            digest += Digest::of(&(key, value))?;
            Ok(())
        })?;
        Ok(Some(digest))
    }

    /// Streams the rows of a view, each key and value after its length. An empty key ends the stream.
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let view = self.view()?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| {
            let mut write = |bytes: &[u8]| {
                output.write_all(&(bytes.len() as u64).to_le_bytes())?;
                output.write_all(bytes)
            };
            view.rows(|key, value| Ok(write(key).and_then(|()| write(value))?)).map_err(io::Error::other)?;
            write(&[])
        })))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut read = || -> io::Result<Vec<u8>> {
            let (mut length, mut bytes) = ([0; 8], Vec::new());
            snapshot.read_exact(&mut length)?;
            snapshot.take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let mut batch = Batch::new();
        while let key = read()?
            && !key.is_empty()
        {
            batch.insert(key, Some(read()?));
            if batch.len() == RESTORE_ROWS {
                self.engine.write(mem::take(&mut batch))?;
            }
        }
        self.engine.write(batch)
    }
}
