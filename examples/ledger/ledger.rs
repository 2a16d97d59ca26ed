//! A ledger in an embedded database, [redb](https://docs.rs/redb). It can be larger than the memory.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use quorate::{
    SnapshotWriter,
    typed::{self, DatabaseError, OnDiskStateMachine},
};
use redb::{
    Database, ReadTransaction, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition,
    WriteTransaction,
};
use serde::{Deserialize, Serialize};

/// Every posting, by its number.
const POSTINGS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("postings");
/// The balance of each account.
const BALANCES: TableDefinition<'_, &str, i64> = TableDefinition::new("balances");
/// The data of the library that are committed together with the ledger.
const NOTE: TableDefinition<'_, (), &[u8]> = TableDefinition::new("note");

/// The number of postings of a snapshot that are written in one transaction.
const POSTINGS_AT_ONCE: u64 = 100_000;

/// The commands of clients.
#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds a posting. The reply is the new balance of its account.
    Post(Posting),
    /// Returns the balance of an account.
    Balance(String),
}

/// A payment to or from an account.
#[derive(Serialize, Deserialize)]
pub(crate) struct Posting {
    /// The name of the account.
    pub(crate) account: String,
    /// The amount. It is negative for a payment from the account.
    pub(crate) amount: i64,
    /// The purpose of the payment.
    pub(crate) purpose: String,
}

/// The ledger. Commands that were applied since the last commit are in an open transaction.
pub(crate) struct Ledger {
    /// This field is declared before the database so that it is dropped first, because dropping a database waits for
    /// its transactions.
    transaction: Option<WriteTransaction>,
    database: Database,
}

impl Ledger {
    /// Opens the ledger in this directory, or creates a new one.
    pub(crate) fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let database = Database::create(directory.join("ledger.redb"))?;
        let transaction = Some(begin_transaction(&database)?);
        Ok(Self { database, transaction })
    }

    /// Returns the balance of an account.
    pub(crate) fn balance(&self, account: &str) -> Result<i64, DatabaseError> {
        Ok(self.transaction()?.open_table(BALANCES)?.get(account)?.map_or(0, |balance| balance.value()))
    }

    fn transaction(&self) -> Result<&WriteTransaction, DatabaseError> {
        self.transaction.as_ref().ok_or_else(|| "the last commit has failed".into())
    }

    fn tables(&self) -> Result<Tables<'_>, DatabaseError> {
        let transaction = self.transaction()?;
        Ok(Tables {
            postings: transaction.open_table(POSTINGS)?,
            balances: transaction.open_table(BALANCES)?,
        })
    }

    fn end_transaction(&mut self) -> Result<(), DatabaseError> {
        self.transaction.take().map_or(Ok(()), WriteTransaction::commit)?;
        self.transaction = Some(begin_transaction(&self.database)?);
        Ok(())
    }
}

/// The tables of an open transaction.
struct Tables<'a> {
    postings: Table<'a, u64, &'static [u8]>,
    balances: Table<'a, &'static str, i64>,
}

impl Tables<'_> {
    /// Adds a posting, and returns the new balance.
    fn post(&mut self, posting: &Posting) -> Result<i64, DatabaseError> {
        let balance = self.balances.get(&*posting.account)?.map_or(0, |balance| balance.value());
        let balance = balance.saturating_add(posting.amount);
        self.balances.insert(&*posting.account, balance)?;
        let number = self.postings.last()?.map_or(1, |(last, _)| last.value() + 1);
        self.postings.insert(number, &*typed::encode(posting)?)?;
        Ok(balance)
    }
}

/// Begins a transaction whose commit also saves the data that redb needs to open the file quickly after a crash.
/// Without these data, redb reads the whole file first, which takes minutes for a large ledger.
fn begin_transaction(database: &Database) -> Result<WriteTransaction, DatabaseError> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    Ok(transaction)
}

impl OnDiskStateMachine for Ledger {
    type Command = Command;
    type Reply = i64;

    fn apply(&mut self, command: Command) -> Result<i64, DatabaseError> {
        match command {
            Command::Post(posting) => self.tables()?.post(&posting),
            Command::Balance(account) => self.balance(&account),
        }
    }

    fn query(&self, command: &Command) -> Option<i64> {
        match command {
            Command::Post(_) => None,
            Command::Balance(account) => self.balance(account).ok(),
        }
    }

    fn commit(&mut self, metadata: &[u8]) -> Result<(), DatabaseError> {
        self.transaction()?.open_table(NOTE)?.insert((), metadata)?;
        self.end_transaction()
    }

    fn applied_metadata(&self) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.transaction()?.open_table(NOTE)?.get(())?.map(|metadata| metadata.value().to_vec()))
    }

    fn snapshot(&self) -> Result<SnapshotWriter, DatabaseError> {
        let transaction = self.database.begin_read()?;
        Ok(Box::new(move |output| write_postings(&transaction, output).map_err(io::Error::other)))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        loop {
            let mut tables = self.tables()?;
            for _ in 0..POSTINGS_AT_ONCE {
                let mut length = [0; 4];
                snapshot.read_exact(&mut length)?;
                if length == [0; 4] {
                    return Ok(());
                }
                let mut posting = vec![0; u32::from_le_bytes(length) as usize];
                snapshot.read_exact(&mut posting)?;
                tables.post(&typed::decode(&posting)?)?;
            }
            drop(tables);
            self.end_transaction()?;
        }
    }
}

/// Writes each posting with its length before it, and a 0 after the last one. The balances can be computed from the
/// postings.
fn write_postings(transaction: &ReadTransaction, output: &mut dyn Write) -> Result<(), DatabaseError> {
    // A new ledger has no tables.
    if let Ok(postings) = transaction.open_table(POSTINGS) {
        for posting in postings.iter()? {
            let (_, posting) = posting?;
            output.write_all(&u32::try_from(posting.value().len())?.to_le_bytes())?;
            output.write_all(posting.value())?;
        }
    }
    Ok(output.write_all(&[0; 4])?)
}
