//! `txn-list-append` and `txn-rw-register`: transactions that read and write several keys.

use std::marker::PhantomData;

use isolation::Model;
use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::keys::Keys;
use crate::{
    checker::{self, transactions::Checked},
    cluster::node_names::Names,
    history::{Findings, Operation},
    options::TestOptions,
};

/// A client request.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case", bound = "V: Held")]
pub enum Request<V> {
    /// A transaction.
    Txn {
        /// The transaction's steps, in order. Reads have no value yet.
        txn: Vec<Step<V>>,
    },
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields, bound = "V: Held")]
pub enum Reply<V> {
    /// The transaction committed.
    TxnOk {
        /// The request's steps, with read results filled in.
        txn: Vec<Step<V>>,
    },
}

/// A transaction step, encoded as an array such as `["r", 5, [1, 2]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<V> {
    /// Reads a key.
    Read {
        /// The key.
        key: u32,
        /// The value read. `None` in a request, or if the key does not exist.
        value: Option<V>,
    },
    /// Appends to a key's list or sets its register.
    Write {
        /// The key.
        key: u32,
        /// The new element or value, unique for this key.
        value: u32,
    },
}

/// The value of a key: a list (`txn-list-append`) or a number (`txn-rw-register`).
pub trait Held: Serialize + DeserializeOwned {
    /// The name of the write operation on the wire.
    const WRITE: &'static str;
}

impl Held for Vec<u32> {
    const WRITE: &'static str = "append";
}

impl Held for u32 {
    const WRITE: &'static str = "w";
}

const READ: &str = "r";

impl<V: Held> Serialize for Step<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Read { key, value } => (READ, key, value).serialize(serializer),
            Self::Write { key, value } => (V::WRITE, key, value).serialize(serializer),
        }
    }
}

impl<'de, V: Held> Deserialize<'de> for Step<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (function, key, value) = <(String, u32, Value)>::deserialize(deserializer)?;
        if function == READ {
            let value = serde_json::from_value(value).map_err(D::Error::custom)?;
            Ok(Self::Read { key, value })
        } else if function == V::WRITE {
            let value = serde_json::from_value(value).map_err(D::Error::custom)?;
            Ok(Self::Write { key, value })
        } else {
            let known = (READ, V::WRITE);
            Err(D::Error::custom(format!("unknown transaction step {function:?}; expected one of {known:?}")))
        }
    }
}

/// Generates transactions that each read and write a few keys.
pub(crate) struct Transactions<V> {
    random: Pcg64Mcg,
    keys: Keys,
    length_max: usize,
    /// The consistency models that the transactions must satisfy.
    models: Vec<Model>,
    held: PhantomData<V>,
}

impl<V> Transactions<V> {
    pub(crate) fn new(options: &TestOptions, random: Pcg64Mcg) -> Self {
        let keys = Keys::new(options.keys());
        let models = options.consistency_models.clone();
        Self { random, keys, length_max: options.max_txn_length, models, held: PhantomData }
    }

    fn step(&mut self) -> Step<V> {
        if self.random.random_bool(0.5) {
            return Step::Read { key: self.keys.read(&mut self.random), value: None };
        }
        let (key, value) = self.keys.write(&mut self.random);
        Step::Write { key, value }
    }
}

impl<V: Checked> super::Workload for Transactions<V> {
    type Request = Request<V>;
    type Reply = Reply<V>;

    fn next(&mut self, _row: usize) -> Request<V> {
        let length = self.random.random_range(1..=self.length_max);
        Request::Txn { txn: (0..length).map(|_| self.step()).collect() }
    }

    fn fits(&self, request: &Request<V>, reply: &Reply<V>) -> Result<(), String> {
        let (Request::Txn { txn: asked }, Reply::TxnOk { txn: done }) = (request, reply);
        let is_same = |(asked, done): (&Step<V>, &Step<V>)| match (asked, done) {
            (Step::Read { key: asked, .. }, Step::Read { key: done, .. }) => asked == done,
            (Step::Write { key, value }, Step::Write { key: done, value: written }) => {
                (key, value) == (done, written)
            }
            (Step::Read { .. } | Step::Write { .. }, _) => false,
        };
        if asked.len() == done.len() && asked.iter().zip(done).all(is_same) {
            Ok(())
        } else {
            Err("the reply's steps do not match the request".to_owned())
        }
    }

    fn check(&self, history: &[Operation<Request<V>, Reply<V>>], _names: &Names) -> Findings {
        checker::transactions::check(history, &self.models)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn steps_are_arrays() {
        let request = Request::Txn {
            txn: vec![Step::<Vec<u32>>::Read { key: 1, value: None }, Step::Write { key: 2, value: 9 }],
        };
        let body = json!({"type": "txn", "txn": [["r", 1, null], ["append", 2, 9]]});
        assert_eq!(serde_json::to_value(&request).unwrap(), body);
        let body = json!({"type": "txn_ok", "txn": [["r", 1, [3, 4]], ["append", 2, 9]]});
        let txn = vec![Step::Read { key: 1, value: Some(vec![3, 4]) }, Step::Write { key: 2, value: 9 }];
        assert_eq!(serde_json::from_value::<Reply<Vec<u32>>>(body.clone()).unwrap(), Reply::TxnOk { txn });
        let error = serde_json::from_value::<Reply<u32>>(body).unwrap_err().to_string();
        assert!(error.contains("expected u32"), "{error}");
    }
}
