//! The clients of both stores, with the same methods.

use quorate_examples::kv_store::{Command, Reply, Store};

use super::{etcd_api, failure::LoadError};

/// A client. Clones share its connections.
#[derive(Clone)]
pub(super) enum Client {
    Quorate(quorate::Client<Store>),
    Etcd(etcd_api::Client),
}

impl Client {
    pub(super) async fn put(&mut self, key: String, value: String) -> Result<(), LoadError> {
        match self {
            Self::Quorate(client) => {
                match client.call_async(Command::Put { key, value, expires: None }).await? {
                    Reply::Done => Ok(()),
                    other => Err(LoadError::Unserved(format!("it replies {other:?} to a put"))),
                }
            }
            Self::Etcd(client) => Ok(client.put(key, value).await?),
        }
    }

    /// Reads a key linearizably, and returns the size of its value.
    pub(super) async fn read(&mut self, key: String) -> Result<Option<usize>, LoadError> {
        match self {
            Self::Quorate(client) => match client.query_async(Command::Get { key }).await? {
                Reply::Value(value) => Ok(value.map(|value| value.len())),
                other => Err(LoadError::Unserved(format!("it replies {other:?} to a read"))),
            },
            Self::Etcd(client) => Ok(client.read(key).await?.map(|value| value.len())),
        }
    }
}
