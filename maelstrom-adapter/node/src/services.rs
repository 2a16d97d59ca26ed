//! Clients for Maelstrom's built-in services.

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    error::{Error, ErrorCode, Result},
    node::Node,
    scheduler::later,
};

/// The default timeout for service calls. `lin-kv` clients wait one second, so this leaves the handler time
/// to respond.
const TIMEOUT: Duration = Duration::from_millis(800);

/// A client for one of Maelstrom's key-value stores. Keys and values can be any type that serializes to JSON.
///
/// # Errors
/// All methods propagate the service's errors, and return [`ErrorCode::Timeout`] after 800 ms by default. A
/// write that times out may or may not take effect.
#[derive(Clone, Debug)]
pub struct KeyValueStore {
    node: Node,
    service: &'static str,
    timeout: Duration,
}

impl Node {
    /// Returns the linearizable `lin-kv` store, in which every node sees the latest value.
    #[must_use]
    pub fn lin_kv(&self) -> KeyValueStore {
        self.store("lin-kv")
    }

    /// Returns the sequentially consistent `seq-kv` store. All nodes see the same writes in the same order,
    /// but **reads may be stale**, even long after another node's write.
    #[must_use]
    pub fn seq_kv(&self) -> KeyValueStore {
        self.store("seq-kv")
    }

    /// Returns the last-writer-wins `lww-kv` store, whose replicas exchange updates periodically. One of two
    /// concurrent writes is lost, and a read may return an older value than a previous read did.
    #[must_use]
    pub fn lww_kv(&self) -> KeyValueStore {
        self.store("lww-kv")
    }

    fn store(&self, service: &'static str) -> KeyValueStore {
        KeyValueStore { node: self.clone(), service, timeout: TIMEOUT }
    }

    /// Returns a timestamp from the `lin-tso` oracle, greater than all timestamps previously returned to any
    /// node.
    ///
    /// # Errors
    /// Returns [`ErrorCode::Timeout`] after 800 ms.
    pub fn lin_tso(&self) -> Result<u64> {
        #[derive(Deserialize)]
        struct Timestamp {
            ts: u64,
        }
        let Timestamp { ts } = self.call("lin-tso", json!({ "type": "ts" }), TIMEOUT)?;
        Ok(ts)
    }
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request<K, F, T> {
    Read {
        key: K,
    },
    Write {
        key: K,
        value: T,
    },
    Cas {
        key: K,
        from: F,
        to: T,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        create_if_not_exists: bool,
    },
}

#[derive(Deserialize)]
struct Found<T> {
    value: T,
}

impl KeyValueStore {
    /// Sets the timeout for requests to the store.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the value of a key, if the key exists.
    pub fn read<T: DeserializeOwned>(&self, key: impl Serialize) -> Result<Option<T>> {
        match self.call(Request::<_, (), ()>::Read { key }) {
            Ok(Found { value }) => Ok(Some(value)),
            Err(error) if error.code() == ErrorCode::KeyDoesNotExist => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets the value of a key.
    pub fn write(&self, key: impl Serialize, value: impl Serialize) -> Result {
        self.call(Request::<_, (), _>::Write { key, value })
    }

    /// Sets a key's value to `to` if it equals `from`. Otherwise, returns [`ErrorCode::PreconditionFailed`]
    /// or [`ErrorCode::KeyDoesNotExist`].
    pub fn cas(&self, key: impl Serialize, from: impl Serialize, to: impl Serialize) -> Result {
        self.call(Request::Cas { key, from, to, create_if_not_exists: false })
    }

    /// Like [`cas`](Self::cas), but creates the key if it does not exist. Not supported by `lww-kv`.
    pub fn cas_or_create(&self, key: impl Serialize, from: impl Serialize, to: impl Serialize) -> Result {
        self.call(Request::Cas { key, from, to, create_if_not_exists: true })
    }

    /// Replaces a key's value with the result of `change`, and returns the new value. If a concurrent write
    /// intervenes, `change` is retried with the latest value, so no update is lost. A missing key is created,
    /// except in `lww-kv`.
    ///
    /// If conflicts persist until the timeout, returns [`ErrorCode::TxnConflict`] without changing the value.
    ///
    /// ```
    /// # fn example(node: &maelstrom::Node) -> maelstrom::Result {
    /// let visitors = node.lin_kv().update("visitors", |visitors: Option<u64>| visitors.unwrap_or(0) + 1)?;
    /// # drop(visitors); Ok(()) }
    /// ```
    pub fn update<T>(&self, key: impl Serialize, change: impl Fn(Option<T>) -> T) -> Result<T>
    where
        T: Serialize + DeserializeOwned,
    {
        let end = later(Instant::now(), self.timeout);
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let store = self.clone().with_timeout(left);
            let old: Option<Value> = store.read(&key)?;
            let new = change(old.clone().map(serde_json::from_value).transpose()?);
            match store.cas_or_create(&key, &old, &new) {
                Ok(()) => return Ok(new),
                Err(error) if error.code() != ErrorCode::PreconditionFailed => return Err(error),
                Err(_) if Instant::now() < end => {}
                Err(_) => {
                    return Err(Error::new(
                        ErrorCode::TxnConflict,
                        "too many conflicting concurrent updates",
                    ));
                }
            }
        }
    }

    fn call<T: DeserializeOwned>(&self, request: impl Serialize) -> Result<T> {
        self.node.call(self.service, request, self.timeout)
    }
}
