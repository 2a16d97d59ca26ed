//! The services that Maelstrom offers to nodes.

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    error::{Error, ErrorCode, Result},
    node::Node,
    scheduler::later,
};

/// The default timeout for a service. A client of the workload `lin-kv` waits for one second, so the handler
/// still has time to answer.
const TIMEOUT: Duration = Duration::from_millis(800);

/// One of Maelstrom's key-value stores. Keys and values can be anything that can be written as JSON.
///
/// # Errors
/// All methods return the error of the service. After 800 ms, they return [`ErrorCode::Timeout`]. In this
/// case, a write may take effect or not.
#[derive(Clone, Debug)]
pub struct KeyValueStore {
    node: Node,
    service: &'static str,
    timeout: Duration,
}

impl Node {
    /// Returns the store `lin-kv`, which is linearizable: every node sees the latest value.
    #[must_use]
    pub fn lin_kv(&self) -> KeyValueStore {
        self.store("lin-kv")
    }

    /// Returns the store `seq-kv`, which is sequentially consistent: all nodes see the same changes in the
    /// same order, but **some see them later**. A read may return an old value long after another node has
    /// written a new one.
    #[must_use]
    pub fn seq_kv(&self) -> KeyValueStore {
        self.store("seq-kv")
    }

    /// Returns the store `lww-kv`, in which the last writer wins. It has several copies that exchange their
    /// changes from time to time. If there are two concurrent writes, one of them is lost. A read may return
    /// an old value after a newer one.
    #[must_use]
    pub fn lww_kv(&self) -> KeyValueStore {
        self.store("lww-kv")
    }

    fn store(&self, service: &'static str) -> KeyValueStore {
        KeyValueStore { node: self.clone(), service, timeout: TIMEOUT }
    }

    /// Returns a number from the timestamp oracle `lin-tso`. It is larger than all numbers that were returned
    /// before to any node.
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
    /// Returns the same store with another timeout.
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

    /// Sets the value of a key to `to` if it is `from`. Otherwise, it returns
    /// [`ErrorCode::PreconditionFailed`] or [`ErrorCode::KeyDoesNotExist`].
    pub fn cas(&self, key: impl Serialize, from: impl Serialize, to: impl Serialize) -> Result {
        self.call(Request::Cas { key, from, to, create_if_not_exists: false })
    }

    /// Does the same as [`cas`](Self::cas), but also creates the key if it does not exist. `lww-kv` does not
    /// support this.
    pub fn cas_or_create(&self, key: impl Serialize, from: impl Serialize, to: impl Serialize) -> Result {
        self.call(Request::Cas { key, from, to, create_if_not_exists: true })
    }

    /// Replaces the value of a key by the result of `change`, and returns the new value. No concurrent write
    /// is lost: if there is one, `change` is called again with the new value. If the key does not exist, it
    /// is created, except in `lww-kv`.
    ///
    /// If other nodes change the value again and again, this returns [`ErrorCode::TxnConflict`] and changes
    /// nothing.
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
                    return Err(Error::new(ErrorCode::TxnConflict, "others always changed the value first"));
                }
            }
        }
    }

    fn call<T: DeserializeOwned>(&self, request: impl Serialize) -> Result<T> {
        self.node.call(self.service, request, self.timeout)
    }
}
