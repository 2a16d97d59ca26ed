//! A ledger stored in the embedded database [redb](https://docs.rs/redb), so it can be larger than memory.

#[path = "file.rs"]
mod file;

use std::path::Path;

use quorate::state::{self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDiskStateMachine};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    WriteTransaction,
};
use serde::{Deserialize, Serialize};

use file::CopyOnWriteFile;

const FILE_NAME: &str = "ledger.redb";

/// All postings, keyed by sequence number.
const POSTINGS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("postings");
/// The balance of each account.
const BALANCES: TableDefinition<'_, &str, i64> = TableDefinition::new("balances");
/// Quorate's metadata, committed atomically with the ledger.
const METADATA: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("metadata");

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
    /// Uncommitted changes. Declared before `database` so that it is dropped first: dropping a database
    /// blocks until its transactions finish.
    transaction: Option<WriteTransaction>,
    database: Database,
    file: CopyOnWriteFile,
}

/// A read-only view of the ledger as of one commit.
pub(crate) struct LedgerView(ReadTransaction);

impl Ledger {
    /// Opens the ledger in this directory, or creates a new one.
    pub(crate) fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let file = CopyOnWriteFile::open(&directory.join(FILE_NAME))?;
        let database = Database::builder().create_with_backend(file.clone())?;
        // Create the tables, so that read transactions find them.
        let transaction = begin(&database)?;
        transaction.open_table(POSTINGS)?;
        transaction.open_table(BALANCES)?;
        transaction.open_table(METADATA)?;
        transaction.commit()?;
        Ok(Self { transaction: None, database, file })
    }

    /// Takes the open transaction, or starts a new one.
    fn take_transaction(&mut self) -> Result<WriteTransaction, DatabaseError> {
        self.transaction.take().map_or_else(|| begin(&self.database), Ok)
    }
}

impl LedgerView {
    /// Returns the balance of an account.
    pub(crate) fn balance(&self, account: &str) -> Result<i64, DatabaseError> {
        Ok(self.0.open_table(BALANCES)?.get(account)?.map_or(0, |balance| balance.value()))
    }
}

/// Starts a transaction that commits without an fsync.
fn begin(database: &Database) -> Result<WriteTransaction, DatabaseError> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::None)?;
    Ok(transaction)
}

/// Adds a posting, and returns the new balance of its account.
fn post(transaction: &WriteTransaction, posting: &Posting) -> Result<i64, DatabaseError> {
    let account = posting.account.as_str();
    let mut balances = transaction.open_table(BALANCES)?;
    let mut balance = balances.get(account)?.map_or(0, |balance| balance.value());
    balance = balance.saturating_add(posting.amount);
    balances.insert(account, balance)?;
    let mut postings = transaction.open_table(POSTINGS)?;
    let number = postings.last()?.map_or(1, |(last, _)| last.value() + 1);
    postings.insert(number, &*state::encode(posting)?)?;
    Ok(balance)
}

impl OnDiskStateMachine for Ledger {
    type Command = Command;
    type Reply = i64;
    type Query = Query;
    type Answer = i64;
    type View = LedgerView;

    // Commands can share a transaction, because none is ever rolled back.
    const BATCH_COMMITS: bool = true;

    fn apply(&mut self, Command::Post(posting): Command) -> Result<i64, DatabaseError> {
        let transaction = self.take_transaction()?;
        post(self.transaction.insert(transaction), &posting)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<i64>, DatabaseError> {
        let transaction = self.take_transaction()?;
        transaction.open_table(METADATA)?.insert(key, metadata)?;
        transaction.commit()?;
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        let table = self.database.begin_read()?.open_table(METADATA)?;
        Ok(table.get(key)?.map(|metadata| metadata.value().to_vec()))
    }

    /// A durable commit also makes all earlier commits durable.
    fn sync(&mut self) -> Result<(), DatabaseError> {
        let mut transaction = self.database.begin_write()?;
        // Without quick repair, redb scans the whole file when recovering from a crash or opening a copy.
        transaction.set_quick_repair(true);
        Ok(transaction.commit()?)
    }

    fn view(&self) -> Result<LedgerView, DatabaseError> {
        Ok(LedgerView(self.database.begin_read()?))
    }

    fn query(view: &LedgerView, query: Query) -> Result<i64, DatabaseError> {
        match query {
            Query::Balance(account) => view.balance(&account),
        }
    }

    fn digest(LedgerView(view): &LedgerView) -> Result<Option<Digest>, DatabaseError> {
        let mut digest = Digest::default();
        for row in view.open_table(POSTINGS)?.iter()? {
            let (number, posting) = row?;
            digest += Digest::of(&(number.value(), posting.value()))?;
        }
        for row in view.open_table(BALANCES)?.iter()? {
            let (account, balance) = row?;
            digest += Digest::of(&(account.value(), balance.value()))?;
        }
        Ok(Some(digest))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        Ok(DatabaseSnapshot::Files(vec![self.file.snapshot(FILE_NAME)?]))
    }
}
