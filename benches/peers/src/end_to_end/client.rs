//! A common interface to the clients of all stores.

use quorate_examples::kv_store::{Answer, Command, Query, Reply, Store};
use tokio::task::JoinSet;

use super::{etcd_api, failure::LoadError, hiqlite::HiqliteClient, quorate::Batches, sqlite::ExampleClient};

/// A client. Clones share its connections.
#[derive(Clone)]
pub(super) enum Client {
    Quorate(quorate::Group<Batches>, quorate::Client<Store>),
    Etcd(etcd_api::Client),
    Sqlite(ExampleClient),
    Hiqlite(HiqliteClient),
}

impl Client {
    pub(super) async fn put(&mut self, key: String, value: String) -> Result<(), LoadError> {
        match self {
            Self::Quorate(_, client) => {
                expect_done(&client.call_async(Command::Put { key, value, expires: None }).await?)
            }
            Self::Etcd(client) => Ok(client.put(key, value).await?),
            Self::Sqlite(client) => client.put(key, value).await,
            Self::Hiqlite(client) => client.put(key, value).await,
        }
    }

    /// Like [`put`](Self::put), but with our blocking call. The task needs a thread of its own.
    pub(super) async fn put_blocking(&mut self, key: String, value: String) -> Result<(), LoadError> {
        let Self::Quorate(_, client) = self else { return self.put(key, value).await };
        expect_done(&client.call(Command::Put { key, value, expires: None })?)
    }

    /// Sets `keys`, with a single command for Quorate and with concurrent requests for etcd.
    pub(super) async fn put_all(&mut self, keys: Vec<String>, value: &str) -> Result<(), LoadError> {
        let Self::Quorate(batches, _) = self else {
            let put = |key| {
                let (mut client, value) = (self.clone(), value.to_owned());
                async move { client.put(key, value).await }
            };
            return keys.into_iter().map(put).collect::<JoinSet<_>>().join_all().await.into_iter().collect();
        };
        let put = |key| Command::Put { key, value: value.to_owned(), expires: None };
        batches
            .call_async(keys.into_iter().map(put).collect::<Vec<_>>())
            .await?
            .iter()
            .try_for_each(expect_done)
    }

    /// Reads a key linearizably, and returns the size of its value.
    pub(super) async fn read(&mut self, key: String) -> Result<Option<usize>, LoadError> {
        match self {
            Self::Quorate(_, client) => match client.query_async(Query::Get { key }).await? {
                Answer::Value(value) => Ok(value.map(|value| value.len())),
                other @ Answer::Entries(_) => {
                    Err(LoadError::Unserved(format!("unexpected response to a read: {other:?}")))
                }
            },
            Self::Etcd(client) => Ok(client.read(key).await?.map(|value| value.len())),
            Self::Sqlite(client) => Ok(client.read(key).await?.map(|value| value.len())),
            Self::Hiqlite(client) => Ok(client.read(key).await?.map(|value| value.len())),
        }
    }
}

fn expect_done(reply: &Reply) -> Result<(), LoadError> {
    if *reply == Reply::Done {
        Ok(())
    } else {
        Err(LoadError::Unserved(format!("unexpected response to a put: {reply:?}")))
    }
}
