//! Replicated SQLite: compares three servers of our `sqlite` example with three `hiqlite` servers.
//!
//! Both receive the same statements from a client in another process. Both fsync the Raft log, but not
//! SQLite, before acknowledging a write. Reads are linearizable.

use std::{
    env,
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process,
    time::Duration,
};

use quorate::Replicated;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use super::{
    LoadCase,
    client::Client,
    cluster::{Cluster, Leader, Store},
    failure::LoadError,
    hiqlite::Hiqlite,
    load::{Data, Operation},
    quorate::Quorate,
    results,
};
use crate::{Failure, Options, machine, report::Comparison};

pub(super) const CREATE: &str = "CREATE TABLE IF NOT EXISTS pairs (key TEXT PRIMARY KEY, value TEXT)";
/// With an upsert, SQLite would write nothing, because the load does not change the values.
pub(super) const PUT: &str = "REPLACE INTO pairs VALUES (?1, ?2)";
pub(super) const READ: &str = "SELECT value FROM pairs WHERE key = ?1";

const ROWS: Data = Data { keys: 2_000, ..Data::SMALL };

/// Measures writes and linearizable reads of single rows.
///
/// # Errors
/// Fails if no case is selected, the example cannot be built, or the servers fail to serve requests.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let case = |operation, in_flight| LoadCase { data: ROWS, ..LoadCase::new(operation, in_flight) };
    let cases = options.select([
        case(Operation::Put, 1),
        case(Operation::Put, 16),
        case(Operation::Put, 256),
        case(Operation::Read, 64),
    ])?;
    let program = build_example()?;
    // All cases use the same rows, so they can share the clusters.
    let mut clusters = [
        Cluster::start(&options.directory, |directory| Example::new(&program, directory))?,
        Cluster::start(&options.directory, Hiqlite::new)?,
    ];
    for cluster in &mut clusters {
        cluster.fill(ROWS, 64)?;
    }
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    for case in cases {
        let costs = case.measure(&mut clusters, options)?;
        rows.extend(results::rows(&case.to_string(), &costs));
        notes.push(format!("{case}: {}", results::note(&costs)));
    }
    let peer = format!("hiqlite {}", machine::version_of("hiqlite"));
    Ok(Comparison { name: "sqlite", peer, rows, notes })
}

/// Builds the example and returns the path of its binary. It cannot be a dependency, because hiqlite needs a
/// different SQLite version, and a binary can link only one.
fn build_example() -> Result<PathBuf, Failure> {
    let this_program = env::current_exe()?;
    let target = this_program.ancestors().nth(2).ok_or("this program is not in a target directory")?;
    let status = process::Command::new("cargo")
        .args(["build", "--release", "--quiet", "--manifest-path", "examples/sqlite/Cargo.toml"])
        .arg("--target-dir")
        .arg(target)
        .current_dir(machine::repository())
        .status()?;
    if !status.success() {
        return Err("examples/sqlite cannot be built; see above for why".into());
    }
    Ok(target.join("release/sqlite-example"))
}

/// Three processes of the example.
struct Example {
    program: PathBuf,
    servers: Quorate,
}

impl Example {
    fn new(program: &Path, directory: &Path) -> io::Result<Self> {
        Ok(Self { program: program.to_owned(), servers: Quorate::new(directory, Duration::ZERO)? })
    }
}

impl Store for Example {
    fn name(&self) -> &'static str {
        self.servers.name()
    }

    fn command_line(&self, server: usize) -> Vec<OsString> {
        self.servers.command_line_of(&self.program, server)
    }

    fn leader(&self, runtime: &Runtime) -> Option<Leader> {
        self.servers.leader(runtime)
    }

    fn client(&self, _runtime: &Runtime, server: usize) -> Result<Client, LoadError> {
        let client = self.servers.connect::<RemoteDatabase>(server)?;
        client.call(Command::Execute(Sql::new(CREATE, [])))?.map_err(LoadError::Unserved)?;
        Ok(Client::Sqlite(ExampleClient(client)))
    }
}

#[derive(Clone)]
pub(super) struct ExampleClient(quorate::Client<RemoteDatabase>);

impl ExampleClient {
    pub(super) async fn put(&self, key: String, value: String) -> Result<(), LoadError> {
        self.0
            .call_async(Command::Execute(Sql::new(PUT, [key, value])))
            .await?
            .map_err(LoadError::Unserved)?;
        Ok(())
    }

    pub(super) async fn read(&self, key: String) -> Result<Option<String>, LoadError> {
        let Answer::ReadOnly(reply) = self.0.query_async(Sql::new(READ, [key])).await?;
        let rows = reply.map_err(LoadError::Unserved)?;
        Ok(rows.into_iter().flatten().next().map(|Value::Text(text)| text))
    }
}

/// Defines the client's command and reply types, which have the same encoding as the example's.
#[derive(Clone, Serialize, Deserialize)]
struct RemoteDatabase;

impl Replicated for RemoteDatabase {
    type Command = Command;
    type Reply = Result<Vec<Vec<Value>>, String>;
    type Query = Sql;
    type Answer = Answer;

    fn apply(&mut self, _command: Command) -> Self::Reply {
        Err("only the servers of the example run SQL".to_owned())
    }

    fn query(&self, _sql: Sql) -> Answer {
        Answer::ReadOnly(Err("only the servers of the example run SQL".to_owned()))
    }
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Execute(Sql),
}

#[derive(Serialize, Deserialize)]
enum Answer {
    ReadOnly(Result<Vec<Vec<Value>>, String>),
}

#[derive(Clone, Serialize, Deserialize)]
struct Sql {
    text: String,
    parameters: Vec<Value>,
    now_ms: u64,
    seed: u64,
}

#[derive(Clone, Serialize, Deserialize)]
enum Value {
    Text(String),
}

impl Sql {
    fn new(text: &str, parameters: impl IntoIterator<Item = String>) -> Self {
        let parameters = parameters.into_iter().map(Value::Text).collect();
        // No statement uses the time or the seed. These values take as many bytes as real ones.
        Self { text: text.to_owned(), parameters, now_ms: 1 << 40, seed: u64::MAX }
    }
}
