//! Replicated SQLite. Each command is atomic, and reads run on other threads meanwhile.
//!
//! The difficult part is that every server must get the same result from the same SQL: see [`sandbox`].

mod connection;
mod database;
pub mod sandbox;
pub mod tokens;

use std::{
    hash::{BuildHasher as _, RandomState},
    time::SystemTime,
};

use rusqlite::types::{Assign, Null, ValueRef};
use serde::{Deserialize, Serialize};

pub use self::database::{Database, View};

/// A request that may write. A query is plain [`Sql`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Runs SQL.
    Execute(Sql),
    /// Runs SQL unless a migration with this name has succeeded before. Exists since version 2.
    Migrate(String, Sql),
}

/// The rows of the last statement, or the error that has rolled back the whole command.
pub type Reply = Result<Vec<Vec<Value>>, String>;

/// The result of a query. Only SQLite knows whether a statement writes, so a query is checked at run time.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The rows of the last statement, or an SQL error.
    ReadOnly(Reply),
    /// A statement writes. Nothing has changed; send the SQL as a [`Command`].
    Writes,
}

/// Statements that are separated by semicolons, with everything that their result may depend on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sql {
    /// The statements.
    pub text: String,
    /// The values of `?1`, `?2` and so on, in all statements.
    pub parameters: Vec<Value>,
    /// The value of `'now'`, in milliseconds since 1970.
    pub now_ms: u64,
    /// Decides the results of `random()` and `randomblob()`.
    pub seed: u64,
}

impl Sql {
    /// Fixes the time and the random numbers on the client, before the command is proposed.
    pub fn new(text: impl Into<String>, parameters: impl Into<Vec<Value>>) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let now_ms = now.as_millis().try_into().unwrap_or(u64::MAX);
        Self {
            text: text.into(),
            parameters: parameters.into(),
            now_ms,
            seed: RandomState::new().hash_one(now),
        }
    }
}

/// A value of SQLite.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "these are SQLite's storage classes")]
pub enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

impl From<ValueRef<'_>> for Value {
    /// A text that is not UTF-8 becomes a blob.
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(text) => {
                str::from_utf8(text).map_or_else(|_| Self::Blob(text.into()), |text| Self::Text(text.into()))
            }
            ValueRef::Blob(bytes) => Self::Blob(bytes.into()),
        }
    }
}

impl rusqlite::ToSql for Value {
    fn to_sql(&self, target: Assign<'_>) -> rusqlite::Result<()> {
        match self {
            Self::Null => Null.to_sql(target),
            Self::Integer(number) => number.to_sql(target),
            Self::Real(number) => number.to_sql(target),
            Self::Text(text) => text.to_sql(target),
            Self::Blob(bytes) => bytes.to_sql(target),
        }
    }
}
