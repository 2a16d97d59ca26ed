//! Server and client for hiqlite, which replicates SQLite with openraft.

use std::{
    cell::OnceCell,
    env,
    ffi::OsString,
    future, io,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use hiqlite::{LogSync, Node, NodeConfig};
use tokio::{runtime::Runtime, time::timeout};

use super::{
    client::Client,
    cluster::{Leader, SERVERS, Store},
    failure::LoadError,
    network::endpoints,
    sqlite::{CREATE, PUT, READ},
};
use crate::Failure;

/// Used only to authenticate connections, which are not encrypted.
const SECRET: &str = "the-secret-of-a-benchmark";

/// How long the client may take to find the leader.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Three processes of this program, each of which runs a [`HiqliteProcess`].
pub(super) struct Hiqlite {
    program: PathBuf,
    directory: PathBuf,
    /// The addresses at which the servers reach each other.
    raft: Vec<String>,
    /// The addresses at which clients reach them.
    api: Vec<String>,
    /// All loads use one client, so that no background tasks of earlier clients slow them down.
    client: OnceCell<hiqlite::Client>,
}

/// A hiqlite server with default settings, except that it fsyncs its log before acknowledging.
#[derive(Args)]
pub struct HiqliteProcess {
    #[arg(long)]
    id: u64,
    #[arg(long)]
    data: String,
    #[arg(long, value_delimiter = ',')]
    raft: Vec<String>,
    #[arg(long, value_delimiter = ',')]
    api: Vec<String>,
}

impl HiqliteProcess {
    /// Runs the server until it is killed.
    ///
    /// # Errors
    /// Fails if the server cannot start.
    pub fn run(&self) -> Result<(), Failure> {
        let mut nodes = Vec::new();
        for (id, (raft, api)) in (1..).zip(self.raft.iter().zip(&self.api)) {
            nodes.push(Node { id, addr_raft: raft.clone(), addr_api: api.clone() });
        }
        let config = NodeConfig {
            node_id: self.id,
            nodes,
            listen_addr_api: "127.0.0.1".into(),
            listen_addr_raft: "127.0.0.1".into(),
            data_dir: self.data.clone().into(),
            secret_raft: SECRET.to_owned(),
            secret_api: SECRET.to_owned(),
            wal_sync: LogSync::Immediate,
            ..NodeConfig::default()
        };
        Runtime::new()?.block_on(async {
            let _node = hiqlite::start_node(config).await?;
            future::pending().await
        })
    }
}

impl Hiqlite {
    pub(super) fn new(directory: &Path) -> io::Result<Self> {
        let endpoints = endpoints(2 * SERVERS, Duration::ZERO)?;
        let mut raft: Vec<_> = endpoints.into_iter().map(|endpoint| endpoint.listen).collect();
        let api = raft.split_off(SERVERS);
        Ok(Self {
            program: env::current_exe()?,
            directory: directory.to_owned(),
            raft,
            api,
            client: OnceCell::new(),
        })
    }

    async fn connect(&self) -> Result<&hiqlite::Client, LoadError> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        // The client has no TLS, no proxy and no rate limit.
        let connecting =
            hiqlite::Client::remote(self.api.clone(), false, false, SECRET.to_owned(), false, None);
        let client = timeout(CONNECT_TIMEOUT, connecting).await??;
        Ok(self.client.get_or_init(|| client))
    }
}

impl Store for Hiqlite {
    fn name(&self) -> &'static str {
        "hiqlite"
    }

    fn command_line(&self, server: usize) -> Vec<OsString> {
        vec![
            self.program.clone().into(),
            "hiqlite".into(),
            format!("--id={}", server + 1).into(),
            format!("--data={}", self.directory.join(format!("n{server}")).display()).into(),
            format!("--raft={}", self.raft.join(",")).into(),
            format!("--api={}", self.api.join(",")).into(),
        ]
    }

    fn leader(&self, runtime: &Runtime) -> Option<Leader> {
        let client = runtime.block_on(self.connect()).ok()?;
        let metrics = runtime.block_on(client.metrics_db()).ok()?;
        // The first server begins as the only voter, and the others join it.
        if metrics.membership_config.voter_ids().count() < SERVERS {
            return None;
        }
        let server = usize::try_from(metrics.current_leader? - 1).ok()?;
        Some(Leader { server, term: metrics.current_term })
    }

    fn client(&self, runtime: &Runtime, _server: usize) -> Result<Client, LoadError> {
        let client = runtime.block_on(self.connect())?;
        runtime.block_on(client.execute(CREATE, Vec::new()))?;
        Ok(Client::Hiqlite(HiqliteClient(client.clone())))
    }
}

#[derive(Clone)]
pub(super) struct HiqliteClient(hiqlite::Client);

impl HiqliteClient {
    pub(super) async fn put(&self, key: String, value: String) -> Result<(), LoadError> {
        self.0.execute(PUT, vec![key.into(), value.into()]).await?;
        Ok(())
    }

    pub(super) async fn read(&self, key: String) -> Result<Option<String>, LoadError> {
        let mut rows = loop {
            match self.0.query_consistent(READ, vec![key.clone().into()]).await {
                // A busy leader may fail to confirm its leadership in time. Our client would retry too.
                Err(hiqlite::Error::CheckIsLeaderError(_)) => {}
                result => break result?,
            }
        };
        let Some(row) = rows.first_mut() else { return Ok(None) };
        Ok(Some(row.try_get("value")?))
    }
}

impl From<hiqlite::Error> for LoadError {
    fn from(error: hiqlite::Error) -> Self {
        Self::Unserved(error.to_string())
    }
}
