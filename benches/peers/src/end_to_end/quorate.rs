//! Runs Quorate servers with the store from the `kv_server` example.

use std::{
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, ValueEnum};
use quorate::{
    Replicated, Server,
    admin::Admin,
    tcp::{Role, Secret},
};
use quorate_examples::kv_store;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use super::{
    client::Client,
    cluster::{Leader, SERVERS, Store},
    events::EventStore,
    failure::LoadError,
    network::{Endpoint, endpoints},
};
use crate::Failure;

/// Three processes of this program, each of which runs a [`ServerProcess`].
pub(super) struct Quorate {
    program: PathBuf,
    directory: PathBuf,
    endpoints: Vec<Endpoint>,
    secret: Secret,
    pub(super) kind: StoreKind,
}

/// The state machine of the main group.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum StoreKind {
    Example,
    Unverified,
    Events,
}

/// A server child process, equivalent to `kv_server` with a secret.
#[derive(Args)]
pub struct ServerProcess {
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    secret_file: PathBuf,
    #[arg(long)]
    listen: String,
    #[arg(long)]
    advertise: String,
    #[arg(long, value_delimiter = ',')]
    cluster: Vec<String>,
    #[arg(long, ignore_case = true)]
    kind: StoreKind,
}

/// The key-value store with batched commands. Gives an upper bound on what the library's own batching can
/// achieve.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Batches(kv_store::Store);

impl Batches {
    const GROUP: &str = "batches";
}

impl Replicated for Batches {
    type Command = Vec<kv_store::Command>;
    type Reply = Vec<kv_store::Reply>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, commands: Self::Command) -> Self::Reply {
        commands.into_iter().map(|command| self.0.apply(command)).collect()
    }

    fn query(&self, (): ()) {}
}

/// The key-value store with snapshot verification disabled.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Unverified(kv_store::Store);

impl Replicated for Unverified {
    type Command = kv_store::Command;
    type Reply = kv_store::Reply;
    type Query = kv_store::Query;
    type Answer = kv_store::Answer;

    const VERIFY_SNAPSHOTS: bool = false;

    fn apply(&mut self, command: Self::Command) -> Self::Reply {
        self.0.apply(command)
    }

    fn query(&self, query: Self::Query) -> Self::Answer {
        self.0.query(query)
    }
}

impl ServerProcess {
    /// Runs the server until it gets a signal.
    ///
    /// # Errors
    /// Returns the error of the server.
    pub fn run(&self) -> Result<(), Failure> {
        match self.kind {
            StoreKind::Example => self.run_with::<kv_store::Store>(),
            StoreKind::Unverified => self.run_with::<Unverified>(),
            StoreKind::Events => self.run_with::<EventStore>(),
        }
    }

    fn run_with<R: Replicated + Default>(&self) -> Result<(), Failure> {
        let server = Server::builder(&self.data)
            .listen(&self.listen)
            .advertise(&self.advertise)
            .cluster(&self.cluster);
        let server = server.secret_file(&self.secret_file)?.start(R::default())?;
        server.group(Batches::GROUP).start(Batches::default())?;
        Ok(server.run_until_signal()?)
    }
}

impl Quorate {
    pub(super) fn new(directory: &Path, round_trip: Duration) -> io::Result<Self> {
        let secret = Secret::generate()?;
        fs::write(directory.join("secret"), secret.expose())?;
        let endpoints = endpoints(SERVERS, round_trip)?;
        Ok(Self {
            program: env::current_exe()?,
            directory: directory.to_owned(),
            endpoints,
            secret,
            kind: StoreKind::Example,
        })
    }

    /// Returns the command line of a program whose subcommand `server` has the flags of `kv_server`.
    pub(super) fn command_line_of(&self, program: &Path, server: usize) -> Vec<OsString> {
        vec![
            program.into(),
            "server".into(),
            format!("--data={}", self.directory.join(format!("n{server}")).display()).into(),
            format!("--secret-file={}", self.directory.join("secret").display()).into(),
            format!("--listen={}", self.endpoints[server].listen).into(),
            format!("--cluster={}", self.addresses().join(",")).into(),
        ]
    }

    /// Returns a client that connects to `server` first.
    pub(super) fn connect<R: Replicated>(&self, server: usize) -> io::Result<quorate::Client<R>> {
        let mut addresses = self.addresses();
        addresses.rotate_left(server);
        let secret = self.secret.derive(Role::Client).map_err(io::Error::other)?;
        Ok(quorate::Client::<R>::builder(addresses).secret(secret).build())
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::builder(self.addresses()).secret(self.secret.clone()).build()
    }

    fn addresses(&self) -> Vec<&str> {
        self.endpoints.iter().map(|endpoint| endpoint.advertise.as_str()).collect()
    }
}

impl Store for Quorate {
    fn name(&self) -> &'static str {
        "quorate"
    }

    fn command_line(&self, server: usize) -> Vec<OsString> {
        let mut line = self.command_line_of(&self.program, server);
        line.push(format!("--advertise={}", self.endpoints[server].advertise).into());
        line.push(format!("--kind={:?}", self.kind).into());
        line
    }

    fn leader(&self, _runtime: &Runtime) -> Option<Leader> {
        let servers = self.admin().status().ok()?;
        let reports = &servers.servers;
        let leader = reports.get(&servers.leader?)?;
        let server =
            self.addresses().iter().position(|address| Some(*address) == leader.address.as_deref())?;
        let followers = reports.values().filter(|report| report.main.leader == Some(leader.id));
        (followers.count() == SERVERS).then_some(Leader { server, term: leader.main.term.0 })
    }

    fn client(&self, _runtime: &Runtime, server: usize) -> Result<Client, LoadError> {
        let client = self.connect::<kv_store::Store>(server)?;
        Ok(Client::Quorate(client.group(Batches::GROUP), client))
    }
}
