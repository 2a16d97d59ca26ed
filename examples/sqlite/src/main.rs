//! Starts three servers and a prompt for SQL, or one of these parts. Run it from the root of the repository:
//!
//! ```sh
//! cargo run --manifest-path examples/sqlite/Cargo.toml
//! ```

mod input;
mod prompt;

use std::{
    error::Error,
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::ExitCode,
    thread,
    time::Duration,
};

use clap::{Args, Parser, Subcommand};
use quorate::{
    Client, Server, ServerBuilder,
    logging::{self, Level},
    state::OnDisk,
};
use sqlite_example::Database;

const CLUSTER: [&str; 3] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"];

/// Replicated SQLite. Without a command, this starts three servers in store/sqlite, and a prompt.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
}

#[derive(Subcommand)]
enum Part {
    /// Runs one server.
    Server(ServerArguments),
    /// Reads SQL, and sends it to the servers.
    Prompt(PromptArguments),
}

#[derive(Args)]
struct ServerArguments {
    /// The directory for the data of this server. Each server needs a different one.
    #[arg(long)]
    data: PathBuf,
    /// The address at which clients and the other servers reach this one.
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// The addresses of all servers of a new cluster, including this one. Pass the same list to each of them.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', group = "others")]
    cluster: Vec<String>,
    /// The address of any server of an existing cluster, to join that cluster.
    #[arg(long, value_name = "HOST:PORT", group = "others")]
    join: Option<String>,
    /// Join without a vote: as a read replica, or to replace another server with `quorate replace`.
    #[arg(long, requires = "others")]
    learner: bool,
    /// Replace the server that had this address, because its data are lost.
    #[arg(long, requires = "others")]
    take_over: bool,
    /// A file with the secret of the cluster. Needed if the servers run on several machines.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
    /// The address of a dashboard, a web page that shows the cluster, such as 127.0.0.1:8080.
    #[arg(long, value_name = "HOST:PORT")]
    dashboard: Option<String>,
}

#[derive(Args)]
struct PromptArguments {
    /// Some servers of the cluster. One of them must be running.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    servers: Vec<String>,
    /// A file with the secret of the cluster, if it has one.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
}

fn main() -> ExitCode {
    let result = match Arguments::parse().part {
        None => run_all(),
        Some(Part::Server(arguments)) => run_server(arguments),
        Some(Part::Prompt(arguments)) => run_prompt(arguments),
    };
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_all() -> Result<(), Box<dyn Error>> {
    // Each server waits for the others, so all three are started at the same time.
    let mut starting = Vec::new();
    for (number, address) in (1..).zip(CLUSTER) {
        starting.push(thread::spawn(move || {
            let builder = server_in(format!("store/sqlite/{number}")).listen(address).cluster(CLUSTER);
            builder.start(OnDisk::new(Database::open))
        }));
    }
    let mut servers = Vec::new();
    for thread in starting {
        servers.push(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
    }
    let result = prompt::run(&Client::<OnDisk<Database>>::builder(CLUSTER).build());
    for server in &servers {
        server.stop()?;
    }
    result
}

fn server_in(data: impl AsRef<Path>) -> ServerBuilder<OnDisk<Database>> {
    // Small syncs of the WAL hardly delay those of the log.
    Server::builder(data).configure(|config| config.node.sync_state_after = Duration::from_millis(50))
}

fn run_server(arguments: ServerArguments) -> Result<(), Box<dyn Error>> {
    let mut builder =
        server_in(arguments.data).listen(arguments.listen).logger(logging::to_stderr(Level::Info));
    if !arguments.cluster.is_empty() {
        builder = builder.cluster(arguments.cluster);
    }
    if let Some(member) = arguments.join {
        builder = builder.join(member);
    }
    if arguments.learner {
        builder = builder.learner();
    }
    if arguments.take_over {
        builder = builder.take_over();
    }
    if let Some(path) = arguments.secret_file {
        builder = builder.secret_file(path)?;
    }
    if let Some(address) = arguments.dashboard {
        builder = builder.dashboard(address);
    }
    let server = builder.start(OnDisk::new(Database::open))?;
    Ok(server.run_until_signal()?)
}

fn run_prompt(arguments: PromptArguments) -> Result<(), Box<dyn Error>> {
    let mut builder = Client::<OnDisk<Database>>::builder(arguments.servers);
    if let Some(path) = arguments.secret_file {
        builder = builder.secret_file(path)?;
    }
    prompt::run(&builder.build())
}
