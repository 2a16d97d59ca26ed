//! Replicated SQLite. Each command is atomic, and reads run concurrently on other threads.
//!
//! The hard part is making SQL deterministic, so that every server gets the same result. See [`sandbox`].

mod connection;
mod database;
mod import;
pub mod sandbox;
pub mod tokens;

use std::{
    hash::{BuildHasher as _, RandomState},
    time::SystemTime,
};

use rusqlite::types::{Assign, Null, ValueRef};
use serde::{Deserialize, Serialize};

pub use self::{
    database::{Database, View},
    import::import,
};

/// A request that may write. A query is plain [`Sql`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Runs SQL.
    Execute(Sql),
    /// Runs SQL unless a migration with this name has already succeeded. Added in version 2.
    Migrate(String, Sql),
}

/// The rows returned by the last statement, or the error that rolled back the whole command.
pub type Reply = Result<Vec<Vec<Value>>, String>;

/// The result of a query. Only SQLite knows whether a statement writes, so a query is checked at run time.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The rows of the last statement, or an SQL error.
    ReadOnly(Reply),
    /// The query contains a write, which was not executed. Send the SQL as a [`Command`] instead.
    Writes,
}

/// Semicolon-separated SQL statements, plus all inputs that their result may depend on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sql {
    /// The statements.
    pub text: String,
    /// The values bound to `?1`, `?2` and so on, shared by all statements.
    pub parameters: Vec<Value>,
    /// The value of `'now'`, as Unix time in milliseconds.
    pub now_ms: u64,
    /// The seed for `random()` and `randomblob()`.
    pub seed: u64,
}

impl Sql {
    /// Captures the current time and a random seed on the client, so that all servers use the same values.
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

/// A SQLite value.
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
    /// Text that is not valid UTF-8 becomes a blob.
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
